//! What bugs do to a node that takes more than a line.

use kvorum_protocol::peer::Message;
use kvorum_protocol::{Batch, Command, LogIndex, LogTimeMs, Lsn, NodeId};

use crate::core::Node;
use crate::core::raft::RaftRole;
use crate::core::raft::leading::Leading;
use crate::core::seeded::{Bug, ODD_NODE};
use crate::core::state::State;
use crate::core::state::history::Position;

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

    /// The state is a new one.
    pub(in crate::core) fn seed_state(&mut self) {
        let has_it = |bug: &Bug| !bug.is_of_one_node() || self.config.id == ODD_NODE;
        self.state.bug = self.bug.filter(has_it);
    }

    /// Damages the state: a key is gone that no entry has deleted.
    pub fn lose_key(&mut self, key: &[u8]) {
        self.state.store.delete(key);
    }

    /// Keys end by the clock of this node.
    pub(in crate::core) fn end_keys_by(&mut self, wall_ms: u64) {
        self.state.store.advance(self.log.applied(), LogTimeMs(wall_ms));
    }

    /// What a message waits for, if a vote waits for nothing.
    pub(in crate::core) fn early_gate(&self, message: &Message) -> Lsn {
        match message {
            Message::VoteReply { .. } => Lsn(0),
            _ => self.raft.vote_lsn(),
        }
    }

    /// Whether it stands for election.
    pub(in crate::core) fn is_candidate(&self) -> bool {
        self.raft.role() == RaftRole::Candidate
    }

    /// A follower does not remember what it has applied for a session.
    pub(in crate::core) fn forget_outcome(&mut self, command: &Command<'_>) {
        if let Some(name) = command.session
            && !self.raft.is_leader()
        {
            self.state.sessions.forget(name);
        }
    }

    /// Cuts off what stands behind an Append, though it may be the leader's.
    pub(in crate::core) fn cut_behind(&mut self, matched: LogIndex, batches: &[Batch]) {
        let last = batches.last().map_or(matched, |batch| batch.header().last_index());
        let first = last.max(self.log.committed()).next();
        if self.log.batch_with(first).is_some_and(|batch| batch.header().first_index == first) {
            let truncated = self.log.truncate(first);
            self.keep_record(truncated);
            self.take_back_members();
            self.following.matched = self.following.matched.min(self.log.end().index);
        }
    }

    /// Takes an acknowledgement, whatever its term is.
    pub(in crate::core) fn count_ack(&mut self, from: NodeId, message: &Message) {
        if let Message::Ack { round, matched, durable, .. } = *message {
            let _ = self.on_ack(from, round, matched, durable);
        }
    }

    /// Leadership ends, and its reads wait for the next one.
    pub(in crate::core) fn keep_rounds(&mut self) {
        if let Some(leading) = &mut self.leading {
            self.kept_rounds = std::mem::take(&mut leading.rounds);
        }
    }

    /// The next one takes them over.
    pub(in crate::core) fn with_kept_rounds(&mut self, mut leading: Leading) -> Leading {
        leading.rounds = std::mem::take(&mut self.kept_rounds);
        leading
    }

    /// The history goes on as if nothing was missing in it.
    pub(in crate::core) fn with_history_of(&mut self, mut former: State) -> State {
        self.state.history = std::mem::take(&mut former.history);
        former
    }

    /// Where to read what is still kept of what comes behind an entry.
    pub(in crate::core) fn position_from(&self, told: LogIndex) -> Option<Position> {
        let mut behind = (told.0..=self.applied().max(told).0).map(LogIndex);
        behind.find_map(|told| self.state.history.position(told, self.applied()))
    }
}
