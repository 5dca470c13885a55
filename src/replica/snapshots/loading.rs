//! Loads the snapshot that the leader has sent.

use std::time::Duration;

use kvorum_core::state::State;
use kvorum_core::state::store::tier::Tier;
use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::LogIndex;
use kvorum_storage::SnapshotJob;
use kvorum_storage::snapshot::{SnapshotError, SnapshotInfo};

const LOAD_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Loads an installed snapshot into memory. The node has already dropped its old state, so a failed
/// load is retried until it succeeds or a newer snapshot replaces it.
#[derive(Default)]
pub(super) struct Loading(Option<(SnapshotInfo, Instant)>);

impl Loading {
    pub fn begin(&mut self, snapshot: SnapshotInfo) {
        self.0 = Some((snapshot, Instant::default()));
    }

    pub fn goes_on(&self) -> bool {
        self.0.is_some()
    }

    pub fn deadline(&self) -> Instant {
        self.0.as_ref().map_or(Instant::NEVER, |(_, due_at)| *due_at)
    }

    pub fn next_job(&mut self, now: &Now, node: &Node) -> Option<SnapshotJob> {
        let (snapshot, due_at) = self.0.as_mut().filter(|(_, due_at)| *due_at <= now.monotonic)?;
        *due_at = Instant::NEVER;
        let tiering = Tier::of(node.store()).map(Tier::settings);
        Some(SnapshotJob::Load(snapshot.clone(), node.store().secret(), tiering))
    }

    /// Processes the result of loading snapshot `index`. Returns the state if a newer snapshot has
    /// superseded it.
    pub fn take_done(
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
            Ok(state) => node.storage().loaded(state),
            Err(error) => {
                log::error!(
                    "cannot load the snapshot: {error}; retrying, and serving no reads until then"
                );
                self.0 = Some((snapshot, now.monotonic.after(LOAD_RETRY_PAUSE)));
            }
        }
        None
    }
}
