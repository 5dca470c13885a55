//! The leader's entries that delete the documents of a dropped index.
//!
//! At most one such entry is in flight. It names each key with its version, so a key that a client
//! has written since stays.

use std::time::Duration;

use kvorum_commands::deletion_step;
use kvorum_protocol::{Command, LogIndex, Op};
use kvorum_state::store::search::{DocumentWalk, WalkState};

use crate::replicated::ReplicatedState;
use crate::time::Instant;

/// The delay before retrying a step that lacks cold values, or capacity in the log.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// The leader's progress in the first pending deletion.
#[derive(Default)]
pub(crate) struct DocumentDeleter {
    walk: Option<Box<DocumentWalk>>,
    /// This leader's last entry.
    last_entry: LogIndex,
    retry_at: Instant,
}

impl DocumentDeleter {
    /// Returns when the leader must next tick for a deletion.
    #[inline]
    pub(crate) fn deadline(&self, replicated: &ReplicatedState) -> Instant {
        let can_step = DocumentWalk::is_needed(&replicated.state.store)
            && replicated.may_remove(self.last_entry);
        if can_step { self.retry_at } else { Instant::NEVER }
    }

    /// Takes the next step, if one is due.
    #[inline]
    pub(crate) fn delete_documents(&mut self, replicated: &mut ReplicatedState) {
        if self.deadline(replicated) <= replicated.raft.now() && !self.step(replicated) {
            self.retry_at = replicated.raft.now().after(RETRY_PAUSE);
        }
    }

    /// Returns false if the next step must wait.
    #[cold]
    fn step(&mut self, replicated: &mut ReplicatedState) -> bool {
        let store = &replicated.state.store;
        let walk = self.walk.take().filter(|it| DocumentWalk::is_needed_for(store, it.entry()));
        self.walk = walk.or_else(|| DocumentWalk::start(store).map(Box::new));
        let Some(walk) = &mut self.walk else { return false };
        match walk.step(store) {
            WalkState::Running => return true,
            WalkState::Fetching => return false,
            WalkState::Ready => {}
        }
        let mut scratch = Vec::new();
        let step = Op::Call(deletion_step(walk.entry(), &walk.found, &mut scratch));
        let Some(index) = replicated.push_own(&Command::new(step)) else { return false };
        self.last_entry = index;
        if std::mem::take(&mut walk.found).is_empty() {
            self.walk = None;
        }
        true
    }
}
