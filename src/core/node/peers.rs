//! Passes the messages of other members to their handlers, and reacts to Raft's transitions.

use kvorum_protocol::NodeId;
use kvorum_protocol::peer::Message;

use crate::node::Node;
use crate::raft::{Transition, Violation};
use crate::time::Now;

impl Node {
    /// Reports that the process of `member` is dead: its connection broke and reconnecting was
    /// refused. Must not be called for possible network failures.
    pub fn member_lost(&mut self, now: &Now, member: NodeId) {
        self.raft.member_lost(now, member);
        self.follow_raft();
    }

    /// Reports a new connection to `member`. Messages sent earlier may have been lost.
    pub fn member_connected(&mut self, now: &Now, member: NodeId) {
        self.raft.member_connected(now, member);
        self.follow_raft();
    }

    /// Handles a peer message. The shell has validated it and identified the sender. The sender may
    /// be missing from this node's member list, or be listed as a learner although it has become a
    /// voter (Raft thesis, section 4.1).
    ///
    /// # Errors
    /// When no correct node would send the message. The shell must close the connection.
    pub fn receive(&mut self, now: &Now, from: NodeId, message: Message) -> Result<(), Violation> {
        let is_current = self.raft.accept(now, from, &message)?;
        self.follow_raft();
        if !is_current {
            return Ok(());
        }
        let result = self.dispatch(now, from, message);
        self.follow_raft();
        result
    }

    /// Handles a message of the current term.
    fn dispatch(&mut self, now: &Now, from: NodeId, message: Message) -> Result<(), Violation> {
        match message {
            Message::ReadIndexRequest { id, .. } => {
                // The read index depends on the log time, and the last tick may be long ago.
                self.update_read_time(now);
                self.on_read_index_request(from, id);
            }
            Message::ReadIndexReply { term, id, index } => {
                self.pending.queries.answer(id, from, term, index)
            }
            Message::DurableReply { id, last, last_term, .. } => {
                self.pending.queries.answer(id, from, last_term, last);
            }
            Message::StateHashRequest { index, .. } => {
                self.raft.follow(from)?;
                self.on_state_hash_request(index);
            }
            Message::StateHashReply { index, hash, .. } => {
                self.on_state_hash_reply(from, index, hash);
            }
            Message::StateDiffers { index, hash, is_majority, .. } => {
                self.raft.follow(from)?;
                self.on_state_differs(index, hash, is_majority)?;
            }
            Message::KeysRead { hashes, .. } => self.state.store.note_reported_reads(&hashes),
            Message::PublishReply { id, index, .. } => self.on_publish_reply(id, index),
            Message::PublishRequest { id, call, .. } => {
                self.on_publish_request(now, from, id, &call)?;
            }
            Message::Forward(forward) => self.on_forward(now, from, forward),
            Message::ForwardReport(report) => self.on_forward_report(from, report),
            other => self.raft.step(from, other)?,
        }
        Ok(())
    }

    /// Reacts to the transitions that the last call of Raft has made.
    #[inline]
    pub(super) fn follow_raft(&mut self) {
        while let Some(transition) = self.raft.next_transition() {
            self.on_transition(transition);
        }
    }

    #[cold]
    fn on_transition(&mut self, transition: Transition) {
        match transition {
            Transition::NewTerm => {
                self.hashes.begin_term();
                self.pending.forwarding.report = None;
                self.pending.queries.repeat();
            }
            Transition::LeaderLost => self.pending.queries.repeat(),
            Transition::Connected => {
                self.probe_now();
                self.pending.queries.repeat();
            }
            Transition::Elected => {
                let first_index = self.push_first_entry();
                self.expiry.begin_leadership();
                self.evictor.begin_leadership();
                self.compactor.begin_leadership();
                self.begin_shard_leadership(first_index);
                self.begin_leadership();
            }
            Transition::SteppedDown { term, open } => {
                self.hashes.end_leadership();
                self.hand_over_requests(term, open);
            }
            Transition::Members { majority } => self.pending.writes.set_majority(majority),
        }
    }
}
