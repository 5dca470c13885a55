//! Message dispatch: applies the term rules common to all messages (Raft paper, section 5.1), then
//! calls the handler.

use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::node::{Node, Violation};
use crate::raft::log::EntryId;
use crate::time::Now;
use kvorum_crash::inject_bug;

/// A larger jump in terms indicates corruption or an attack, and could soon exhaust the term range.
const TERM_JUMP_MAX: u64 = 1 << 32;

impl Node {
    /// Handles a peer message. The shell has validated it and identified the sender. The sender may
    /// be missing from this node's member list, or be listed as a learner although it has become a
    /// voter (Raft thesis, section 4.1).
    ///
    /// # Errors
    /// When no correct node would send the message. The shell must close the connection.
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
            return Err(Violation("its term is implausibly high"));
        }
        self.events.on_message(self.raft.term(), from);
        match message {
            Message::PreVoteRequest { term, last, last_term } => {
                self.on_pre_vote_request(from, term, last, last_term);
                return Ok(());
            }
            Message::PreVoteReply { term, granted: true } => {
                self.on_pre_vote_granted(from, term);
                return Ok(());
            }
            // A node that was partitioned must not depose a working leader.
            Message::VoteRequest { is_transfer: false, .. } if self.has_live_leader() => {
                return Ok(());
            }
            _ => {}
        }
        if term > self.raft.term() {
            self.enter_term(from, term);
        }
        if term < self.raft.term() {
            self.answer_old_term(from, message);
            return Ok(());
        }
        if let Message::ReadIndexRequest { .. } = message {
            // The read index depends on the current log time, and the last tick may be long ago.
            self.update_read_time(now);
        }
        self.receive_in_term(now, from, message)
    }

    /// Replies with the current term to a request from an earlier term.
    fn answer_old_term(&mut self, from: NodeId, message: Message) {
        inject_bug!(self, CountsStaleAcks, self.count_ack(from, &message));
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

    fn receive_in_term(
        &mut self,
        now: &Now,
        from: NodeId,
        message: Message,
    ) -> Result<(), Violation> {
        match message {
            Message::Append(append) => {
                self.follow(from)?;
                self.on_append(from, append)?;
            }
            Message::Heartbeat { commit, round, .. } => {
                self.follow(from)?;
                self.on_heartbeat(commit, round);
            }
            // Vote even as a non-voter: the candidate may have a newer member list, and it counts
            // only the votes of that list's voters.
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
            Message::ReadIndexReply { term, id, index } => {
                self.pending.queries.answer(id, from, term, index)
            }
            Message::DurableRequest { id, .. } => self.on_durable_request(from, id),
            Message::DurableReply { id, last, last_term, .. } => {
                self.pending.queries.answer(id, from, last_term, last);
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
            Message::PublishRequest { id, call, .. } => {
                self.on_publish_request(now, from, id, &call)?;
            }
            Message::Forward(forward) => self.on_forward(now, from, forward),
            Message::ForwardReport(report) => self.on_forward_report(from, report),
            // Handled earlier. A rejected pre-vote matters only for its term.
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
