//! Effects of injected bugs that need more than one line.

use kvorum_crash::injected_bugs::{Bug, ODD_NODE};
use kvorum_protocol::{Command, LogIndex, LogTimeMs};
use kvorum_state::State;
use kvorum_state::history::Position;

use crate::replicated::ReplicatedState;

impl ReplicatedState {
    /// Switches a bug on.
    pub(crate) fn seed_bug(&mut self, bug: Bug) {
        self.bug = Some(bug);
        self.raft.seed_bug(bug);
        self.seed_state();
        if bug == Bug::SessionsLostAtRestart {
            self.state.sessions.forget_all();
        }
    }

    /// Injects the bug into a newly created state.
    pub(super) fn seed_state(&mut self) {
        let has_it = |bug: &Bug| !bug.is_of_one_node() || self.config.id == ODD_NODE;
        self.state.bug = self.bug.filter(has_it);
        self.state.store.bug = self.state.bug;
    }

    /// Expires keys by this node's clock.
    pub(crate) fn expire_keys_by(&mut self, wall_ms: u64) {
        self.state.store.clock.advance(self.raft.log().applied(), LogTimeMs(wall_ms));
    }

    /// Makes a follower forget the outcome of a session write.
    pub(crate) fn forget_outcome(&mut self, command: &Command<'_>) {
        if let Some(name) = command.session
            && !self.raft.is_leader()
        {
            self.state.sessions.forget(name);
        }
    }

    /// Keeps the old history despite the gap.
    pub(super) fn with_history_of(&mut self, mut former: State) -> State {
        self.state.history = std::mem::take(&mut former.history);
        former
    }

    /// Returns the first position at or after `index` that the history still has.
    pub(super) fn position_from(&self, index: LogIndex) -> Option<Position> {
        let mut following = (index.0..=self.applied().max(index).0).map(LogIndex);
        following.find_map(|index| self.state.history.position(index, self.applied()))
    }
}
