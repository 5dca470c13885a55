//! Message dispatch: applies the term rules common to all messages (Raft paper, section 5.1), then
//! calls the handler.

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::raft::local::Local;
use crate::raft::log::EntryId;
use crate::raft::uncertainty::Ballot;
use crate::raft::{ANNOUNCEMENT_ID, Raft};
use crate::time::Now;

/// A larger jump in terms indicates corruption or an attack, and could soon exhaust the term range.
const TERM_JUMP_MAX: u64 = 1 << 32;

/// A peer protocol violation. The shell must close the sender's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub &'static str);

impl Local {
    fn on_durable_request(&mut self, from: NodeId, id: u64) {
        // Its log may lack a write that the read must see.
        if self.uncertainty.since_start.is_some() {
            return;
        }
        let EntryId { term: last_term, index: last } = self.log.durable_claim();
        let term = self.election.term();
        self.send(from, Message::DurableReply { term, id, last, last_term });
    }
}

impl Raft {
    /// Applies the rules for terms to a message of any kind. Returns whether the message is of the
    /// current term and still has to be handled, by [`step`](Raft::step) or by the application.
    pub(crate) fn accept(
        &mut self,
        now: &Now,
        from: NodeId,
        message: &Message,
    ) -> Result<bool, Violation> {
        self.local.now = now.monotonic;
        if from == self.local.config.id {
            return Err(Violation("it comes from this node itself"));
        }
        if matches!(message, Message::PreVoteRequest { term: Term(0), .. }) {
            return Err(Violation("it asks for a pre-vote in term 0"));
        }
        let term = message.term();
        if term.0.saturating_sub(self.local.election.term().0) > TERM_JUMP_MAX {
            return Err(Violation("its term is implausibly high"));
        }
        self.local.events.on_message(self.local.election.term(), from);
        self.local.uncertainty.note_contact(from, now.monotonic);
        match *message {
            Message::PreVoteRequest { term, last, last_term } => {
                self.on_pre_vote_request(from, term, last, last_term);
                return Ok(false);
            }
            Message::PreVoteReply { term, granted: true } => {
                self.local.on_pre_vote_granted(from, term, Ballot::default());
                return Ok(false);
            }
            // A node that was partitioned must not depose a working leader.
            Message::VoteRequest { is_transfer: false, .. } if self.has_live_leader() => {
                return Ok(false);
            }
            _ => {}
        }
        if term > self.local.election.term() {
            self.enter_term(from, term);
        }
        if term < self.local.election.term() {
            self.answer_old_term(from, message);
            return Ok(false);
        }
        Ok(true)
    }

    /// Handles a message that was [accepted](Raft::accept).
    pub(crate) fn step(&mut self, from: NodeId, message: Message) -> Result<(), Violation> {
        match message {
            Message::Append(append) => {
                self.follow(from)?;
                self.following.on_append(&mut self.local, from, append)?;
            }
            Message::Heartbeat { commit, round, .. } => {
                self.follow(from)?;
                self.following.on_heartbeat(&mut self.local, commit, round);
            }
            // Vote even as a non-voter: the candidate may have a newer member list, and it counts
            // only the votes of that list's voters.
            Message::VoteRequest { last, last_term, .. } => {
                self.local.on_vote_request(from, last, last_term);
            }
            Message::VoteReply { granted: true, .. } => {
                self.local.on_vote_granted(from, Ballot::default())
            }
            Message::VoteReply { granted: false, .. } => self.local.on_vote_rejected(from),
            Message::AppendReject { prev, hint, hint_term, is_repaired, .. } => {
                let Some(leading) = &mut self.leading else { return Ok(()) };
                if is_repaired {
                    leading.on_repaired(from);
                }
                leading.on_append_reject(&self.local, from, prev, hint, hint_term);
            }
            Message::Ack { round, matched, durable, .. } => {
                let Some(leading) = &mut self.leading else { return Ok(()) };
                leading.on_ack(&mut self.local, from, round, matched, durable)?;
            }
            Message::TimeoutNow { .. } => self.on_timeout_now(from),
            Message::DurableRequest { id, .. } => self.local.on_durable_request(from, id),
            Message::DurableReply { id: ANNOUNCEMENT_ID, last, .. } => {
                self.follow(from)?;
                self.following.announced = self.following.announced.max(last);
            }
            Message::SnapshotChunk(chunk) => {
                self.follow(from)?;
                self.following.on_snapshot_chunk(&mut self.local, from, chunk)?;
            }
            Message::SnapshotAck { index, file, offset, .. } => {
                let Some(leading) = &mut self.leading else { return Ok(()) };
                leading.on_snapshot_ack(&self.local, from, index, file, offset);
            }
            Message::Grant(grant) => self.on_grant(from, grant),
            Message::Clock { wall_ms, .. } => self.local.on_clock(from, wall_ms),
            // A rejected pre-vote matters only for its term. The rest is for the application.
            _ => {}
        }
        Ok(())
    }

    /// Replies with the current term to a request from an earlier term.
    fn answer_old_term(&mut self, from: NodeId, message: &Message) {
        inject_bug!(self.local, CountsStaleAcks, self.count_ack(from, message));
        let term = self.local.election.term();
        match *message {
            Message::Append(_) | Message::Heartbeat { .. } | Message::SnapshotChunk(_) => {
                let none = LogIndex(0);
                self.local
                    .send(from, Message::Ack { term, round: 0, matched: none, durable: none });
            }
            Message::VoteRequest { .. } => {
                self.local.send(from, Message::VoteReply { term, granted: false });
            }
            Message::DurableRequest { id, .. } => self.local.on_durable_request(from, id),
            _ => {}
        }
    }
}
