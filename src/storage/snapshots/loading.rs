//! The way of an installed snapshot into memory. The node has given up its old state for it, so a
//! load that fails is repeated until it succeeds, or until a newer snapshot takes its place.

use std::time::Duration;

use kvorum_protocol::LogIndex;

use crate::core::state::State;
use crate::core::{Instant, Node, Now};
use crate::snapshot::{SnapshotError, SnapshotInfo};
use crate::storage::SnapshotJob;

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The snapshot that the node waits for, and when to load it: never while that is being done.
#[derive(Default)]
pub(super) struct Loading(Option<(SnapshotInfo, Instant)>);

impl Loading {
    pub(super) fn begin(&mut self, snapshot: SnapshotInfo) {
        self.0 = Some((snapshot, Instant::default()));
    }

    pub(super) fn goes_on(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn deadline(&self) -> Instant {
        self.0.as_ref().map_or(Instant::NEVER, |(_, due_at)| *due_at)
    }

    pub(super) fn next_job(&mut self, now: &Now, node: &Node) -> Option<SnapshotJob> {
        let (snapshot, due_at) = self.0.as_mut().filter(|(_, due_at)| *due_at <= now.monotonic)?;
        *due_at = Instant::NEVER;
        Some(SnapshotJob::Load(snapshot.clone(), node.store().secret()))
    }

    /// The snapshot of `index` was loaded, or not. Answers its state if a newer one has come since.
    pub(super) fn take_done(
        &mut self,
        now: &Now,
        index: LogIndex,
        loaded: Result<State, SnapshotError>,
        node: &mut Node,
    ) -> Option<State> {
        let Some((snapshot, _)) = self.0.take_if(|(snapshot, _)| snapshot.index == index) else {
            return loaded.ok();
        };
        match loaded {
            Ok(state) => node.loaded(state),
            Err(error) => {
                log::error!("no reads here until the snapshot is loaded, trying again: {error}");
                self.0 = Some((snapshot, now.monotonic.after(RETRY_PAUSE)));
            }
        }
        None
    }
}
