//! Loads an installed snapshot into memory. The node has already dropped its old state, so a failed
//! load is retried until it succeeds or a newer snapshot replaces it.

use std::time::Duration;

use kvorum_core::state::State;
use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::LogIndex;

use crate::SnapshotJob;
use crate::snapshot::{SnapshotError, SnapshotInfo};

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The snapshot to load, and the time of the next attempt: `NEVER` while one is running.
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

    /// Processes the result of loading snapshot `index`. Returns the state if a newer snapshot has
    /// superseded it.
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
                log::error!(
                    "cannot load the snapshot: {error}; retrying, and serving no reads until then"
                );
                self.0 = Some((snapshot, now.monotonic.after(RETRY_PAUSE)));
            }
        }
        None
    }
}
