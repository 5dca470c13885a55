//! What a message does: the rules on terms that all of them share (Raft paper, section 5.1), then
//! the one that is for it.

use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::core::node::{Node, Violation};
use crate::core::raft::log::EntryId;
use crate::core::seeded::seeded;
use crate::core::time::Now;

/// No cluster holds so many elections between two messages: a term that is this much higher is
/// damage or an attack, and would soon leave no higher ones.
const TERM_JUMP_MAX: u64 = 1 << 32;

impl Node {
    /// A message came from another member. The shell has checked that it is one, and who it says:
    /// it may be one that this node's list does not name yet, or a learner there that has become a
    /// voter (Raft thesis, section 4.1).
    ///
    /// # Errors
    /// When no correct node sends such a message: its connection is to be closed.
    pub fn receive(&mut self, now: &Now, from: NodeId, message: Message) -> Result<(), Violation> {
        self.now = now.monotonic;
        if from == self.config.id {
            return Err(Violation("it comes from this node itself"));
        }
        if matches!(message, Message::PreVoteRequest { term: Term(0), .. }) {
            return Err(Violation("it asks for a pre-vote in term 0"));
        }
        let term = message.term();
        if term.0.saturating_sub(self.raft.term().0) > TERM_JUMP_MAX {
            return Err(Violation("its term is far beyond every term so far"));
        }
        match message {
            Message::PreVoteRequest { term, last, last_term } => {
                self.on_pre_vote_request(from, term, last, last_term);
                return Ok(());
            }
            Message::PreVoteReply { term, granted: true } => {
                self.on_pre_vote_granted(from, term);
                return Ok(());
            }
            // A node that was cut off must not unseat a leader that works.
            Message::VoteRequest { is_transfer: false, .. } if self.has_live_leader() => {
                return Ok(());
            }
            _ => {}
        }
        if term > self.raft.term() {
            self.enter_term(term);
        }
        if term < self.raft.term() {
            self.answer_old_term(from, message);
            return Ok(());
        }
        if let Message::ReadIndexRequest { .. } = message {
            // What the read may see depends on it, and the last turn may be long ago.
            self.look_at_log_time(now);
        }
        if let Message::PublishRequest { id, call, .. } = &message {
            return self.on_publish_request(now, from, *id, call);
        }
        self.receive_in_term(from, message)
    }

    /// A sender of an earlier term learns of the current one, if it waits for an answer.
    fn answer_old_term(&mut self, from: NodeId, message: Message) {
        seeded!(self, CountsStaleAcks, self.count_ack(from, &message));
        let term = self.raft.term();
        match message {
            Message::Append(_) | Message::Heartbeat { .. } | Message::SnapshotChunk(_) => {
                let none = LogIndex(0);
                self.send(from, Message::Ack { term, round: 0, matched: none, durable: none });
            }
            Message::VoteRequest { .. } => {
                self.send(from, Message::VoteReply { term, granted: false });
            }
            Message::DurableRequest { id, .. } => self.on_durable_request(from, id),
            _ => {}
        }
    }

    fn receive_in_term(&mut self, from: NodeId, message: Message) -> Result<(), Violation> {
        match message {
            Message::Append(append) => {
                self.follow(from)?;
                self.on_append(from, append)?;
            }
            Message::Heartbeat { commit, round, .. } => {
                self.follow(from)?;
                self.on_heartbeat(commit, round);
            }
            // Also when this node is no voter by its own list: the candidate may have a newer one,
            // and only the votes of that one's voters count.
            Message::VoteRequest { last, last_term, .. } => {
                self.on_vote_request(from, last, last_term);
            }
            Message::VoteReply { granted, .. } => self.on_vote_reply(from, granted),
            Message::AppendReject { prev, hint, hint_term, is_repaired, .. } => {
                if is_repaired {
                    self.on_repaired(from);
                }
                self.on_append_reject(from, prev, hint, hint_term);
            }
            Message::Ack { round, matched, durable, .. } => {
                self.on_ack(from, round, matched, durable)?;
            }
            Message::TimeoutNow { .. } => self.on_timeout_now(from),
            Message::ReadIndexRequest { id, .. } => self.on_read_index_request(from, id),
            Message::ReadIndexReply { term, id, index } => self.asks.answer(id, from, term, index),
            Message::DurableRequest { id, .. } => self.on_durable_request(from, id),
            Message::DurableReply { id, last, last_term, .. } => {
                self.asks.answer(id, from, last_term, last);
            }
            Message::SnapshotChunk(chunk) => {
                self.follow(from)?;
                self.on_snapshot_chunk(from, chunk)?;
            }
            Message::SnapshotAck { index, file, offset, .. } => {
                self.on_snapshot_ack(from, index, file, offset);
            }
            Message::StateHashRequest { index, .. } => {
                self.follow(from)?;
                self.on_state_hash_request(index);
            }
            Message::StateHashReply { index, hash, .. } => {
                self.on_state_hash_reply(from, index, hash);
            }
            Message::StateDiffers { index, hash, is_majority, .. } => {
                self.follow(from)?;
                self.on_state_differs(index, hash, is_majority)?;
            }
            Message::Clock { wall_ms, .. } => self.on_clock(from, wall_ms),
            Message::KeysRead { hashes, .. } => self.state.store.note_reported_reads(&hashes),
            Message::PublishReply { id, index, .. } => self.on_publish_reply(id, index),
            Message::PublishRequest { .. } => unreachable!("it needs the time"),
            // Granted ones never come here, and the others have only brought their term.
            Message::PreVoteReply { .. } | Message::PreVoteRequest { .. } => {}
        }
        Ok(())
    }

    fn on_durable_request(&mut self, from: NodeId, id: u64) {
        let EntryId { term: last_term, index: last } = self.log.durable_claim();
        let term = self.raft.term();
        self.send(from, Message::DurableReply { term, id, last, last_term });
    }
}
