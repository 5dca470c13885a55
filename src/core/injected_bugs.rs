//! Effects of injected bugs that need more than one line.

use kvorum_protocol::peer::Message;
use kvorum_protocol::{Batch, Command, LogIndex, LogTimeMs, Lsn, NodeId};

use crate::Node;
use crate::raft::RaftRole;
use crate::raft::leading::Leading;
use kvorum_crash::injected_bugs::{Bug, ODD_NODE};
use kvorum_state::State;
use kvorum_state::history::Position;

impl Node {
    /// Switches a bug on.
    pub fn seed_bug(&mut self, bug: Bug) {
        self.bug = Some(bug);
        self.log.bug = self.bug;
        self.membership.bug = self.bug;
        self.seed_state();
        if bug == Bug::SessionsLostAtRestart {
            self.state.sessions.forget_all();
        }
    }

    /// Injects the bug into a newly created state.
    pub(crate) fn seed_state(&mut self) {
        let has_it = |bug: &Bug| !bug.is_of_one_node() || self.config.id == ODD_NODE;
        self.state.bug = self.bug.filter(has_it);
        self.state.store.bug = self.state.bug;
    }

    /// Corrupts the state by deleting a key without a log entry.
    pub fn lose_key(&mut self, key: &[u8]) {
        self.state.store.delete(key);
    }

    /// Expires keys by this node's clock.
    pub(crate) fn expire_keys_by(&mut self, wall_ms: u64) {
        self.state.store.advance(self.log.applied(), LogTimeMs(wall_ms));
    }

    /// Returns the LSN that a message waits for if votes do not wait for durability.
    pub(crate) fn early_gate(&self, message: &Message) -> Lsn {
        match message {
            Message::VoteReply { .. } => Lsn(0),
            _ => self.raft.vote_lsn(),
        }
    }

    /// Whether this node is a candidate.
    pub(crate) fn is_candidate(&self) -> bool {
        self.raft.role() == RaftRole::Candidate
    }

    /// Makes a follower forget the outcome of a session write.
    pub(crate) fn forget_outcome(&mut self, command: &Command<'_>) {
        if let Some(name) = command.session
            && !self.raft.is_leader()
        {
            self.state.sessions.forget(name);
        }
    }

    /// Truncates the entries after an Append, even if they match the leader's log.
    pub(crate) fn truncate_after(&mut self, matched: LogIndex, batches: &[Batch]) {
        let last = batches.last().map_or(matched, |batch| batch.header().last_index());
        let first = last.max(self.log.committed()).next();
        if self.log.batch_with(first).is_some_and(|batch| batch.header().first_index == first) {
            let truncated = self.log.truncate(first);
            self.keep_record(truncated);
            self.revert_members();
            self.following.matched = self.following.matched.min(self.log.end().index);
        }
    }

    /// Counts an acknowledgement regardless of its term.
    pub(crate) fn count_ack(&mut self, from: NodeId, message: &Message) {
        if let Message::Ack { round, matched, durable, .. } = *message {
            let _ = self.on_ack(from, round, matched, durable);
        }
    }

    /// Keeps the pending reads when leadership is lost.
    pub(crate) fn keep_rounds(&mut self) {
        if let Some(leading) = &mut self.leading {
            self.kept_rounds = std::mem::take(&mut leading.rounds);
        }
    }

    /// Passes the kept reads to the next leadership.
    pub(crate) fn with_kept_rounds(&mut self, mut leading: Leading) -> Leading {
        leading.rounds = std::mem::take(&mut self.kept_rounds);
        leading
    }

    /// Keeps the old history despite the gap.
    pub(crate) fn with_history_of(&mut self, mut former: State) -> State {
        self.state.history = std::mem::take(&mut former.history);
        former
    }

    /// Returns the first position at or after `told` that the history still has.
    pub(crate) fn position_from(&self, told: LogIndex) -> Option<Position> {
        let mut following = (told.0..=self.applied().max(told).0).map(LogIndex);
        following.find_map(|told| self.state.history.position(told, self.applied()))
    }
}
