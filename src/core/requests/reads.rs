//! The read path on leaders and followers.

use std::time::Duration;

use kvorum_commands::lists_keys;
use kvorum_crash::inject_bug;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::LONG_REPLY_BYTES_MIN;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId, Quorum, Read};
use kvorum_state::State;

use crate::node::{Node, POLL_VALUES_BYTES_SOFT, ReadContext, ReadOutcome};
use crate::output::{Answer, Output, Reply};
use crate::raft::{Condition, EntryId, Needed, RaftRole};
use crate::refusal::Refusal;
use crate::requests::lookup::{as_string, look_up, look_up_into, value_bytes};
use crate::requests::read_index::Kind;
use crate::requests::read_queue::{OwnedRead, PendingRead};
use crate::requests::read_rounds::FollowerQuery;
use crate::time::{Instant, Now};
use crate::values::value_response;

/// Maximum number of pending reads across all connections.
pub(crate) const WAITING_READS_MAX: usize = 1 << 18;

/// No further read is queued once the keys and held values of pending reads reach this size.
pub(crate) const WAITING_READS_BYTES_SOFT: usize = 32 << 20;

impl Node {
    /// Answers a read, or defers it until its quorum is reached and [`ReadContext::after`] is
    /// applied, so that it sees that write and no later write of its connection. Replies are built
    /// in `scratch`.
    ///
    /// # Errors
    /// The reason for rejecting the read.
    #[inline(always)]
    pub fn read<'a>(
        &'a mut self,
        now: &Now,
        asker: &ReadContext,
        read: &Read<'_>,
        scratch: &'a mut Vec<u8>,
    ) -> Result<ReadOutcome<'a>, Refusal> {
        if self.checks_slots() && !self.admit_read_to_slots(read)? {
            return Ok(ReadOutcome::Later);
        }
        if !self.is_plain_get(asker, read)
            && let Some(deferred) = self.defer(now, asker, read)
        {
            return deferred;
        }
        if let Read::Get(key) = read {
            let hash = asker.hash.unwrap_or_else(|| self.state.store.hash(key));
            let found = self.state.found(hash, key);
            self.read_counts.count(found.is_some());
            let found = as_string(found)?;
            return Ok(ReadOutcome::Ready(value_response(found), found));
        }
        scratch.clear();
        match look_up(&self.state, read, asker.to.connection, asker.hash, scratch)? {
            Some(response) => Ok(ReadOutcome::Ready(response, None)),
            None => Ok(self.defer_long_reply(now, asker, read)),
        }
    }

    /// Repeats a read in the next poll, before any further entry, because only an [`Output`] can
    /// carry its long reply.
    #[cold]
    fn defer_long_reply(
        &mut self,
        now: &Now,
        asker: &ReadContext,
        read: &Read<'_>,
    ) -> ReadOutcome<'static> {
        let deadline = now.monotonic.after(self.config.quorum_timeout);
        let (to, read, arrival) = (asker.to, OwnedRead::new(read), self.raft.log().next_index());
        let read = PendingRead { to, read, condition: None, deadline, arrival };
        self.pending.reads.push(self.raft.log().applied(), read);
        ReadOutcome::Waiting { value_bytes: LONG_REPLY_BYTES_MIN }
    }

    /// Whether the next poll can answer a pending read.
    #[inline]
    pub(crate) fn has_answerable_read(&self) -> bool {
        self.pending.reads.first_index().is_some_and(|index| index <= self.raft.log().applied())
            && !self.is_loading()
    }

    /// Whether a read is a GET that need not wait. The fast path around [`defer`](Node::defer).
    #[inline]
    fn is_plain_get(&self, asker: &ReadContext, read: &Read<'_>) -> bool {
        let is_local = match asker.options.quorum.unwrap_or(self.config.read_quorum) {
            Quorum::Count(1) => !self.raft.voters().is_empty(),
            Quorum::Majority => {
                self.raft.election().is_lone_voter()
                    && self.is_ready()
                    && !self.state.store.has_deadlines()
            }
            Quorum::All | Quorum::Count(_) => false,
        };
        let is_applied = asker.after.max(self.first_readable()) <= self.raft.log().applied()
            && !self.applying.is_paused();
        matches!(read, Read::Get(_))
            && is_local
            && is_applied
            && !self.is_loading()
            && self.pending.forwarding.is_idle()
    }

    /// Defers or rejects a read. Returns `None` if it can be answered now.
    pub(crate) fn defer(
        &mut self,
        now: &Now,
        asker: &ReadContext,
        read: &Read<'_>,
    ) -> Option<Result<ReadOutcome<'static>, Refusal>> {
        if self.is_loading() || !self.has_order_for(read) {
            return Some(Ok(ReadOutcome::Later));
        }
        let quorum = asker.options.quorum.unwrap_or(self.config.read_quorum);
        let voters = match self.quorum_size(quorum) {
            Ok(voters) => voters,
            Err(refusal) => return Some(Err(refusal)),
        };
        let mut after = asker.after;
        if asker.to.forwards {
            if let Some(outcome) = self.hold_read(now, asker, read, quorum) {
                return Some(Ok(outcome));
            }
            after = self.last_entry_up_to(after);
        }
        let is_local = quorum == Quorum::Count(1);
        // A leader that is the only voter needs no confirmation.
        let is_confirmed =
            is_local || (self.raft.election().is_lone_voter() && self.raft.is_leader());
        after = after.max(self.first_readable());
        // Another member may already have applied and returned later entries.
        if !is_local && self.is_between_slices() {
            after = after.max(self.raft.log().committed());
        }
        if !is_confirmed || (!is_local && !self.is_ready()) {
            let timeout = asker.options.timeout.unwrap_or(self.config.quorum_timeout);
            let deadline = now.monotonic.after(timeout);
            let RaftRole::Leader { first_index } = self.raft.election().role() else {
                return Some(self.queue_on_follower(quorum, voters, asker, read, deadline));
            };
            inject_bug!(self, ReadsBeforeNoop, first_index = LogIndex(0));
            after = after.max(first_index);
            if quorum != Quorum::Majority {
                // Every entry on a voter that still follows this leader came from this log.
                after = after.max(LogIndex(self.raft.log().next_index().0 - 1));
            }
            inject_bug!(self, ReadsWithoutRound, is_confirmed = true);
            if !is_confirmed {
                let needed = match quorum {
                    Quorum::Majority => Needed::Majority,
                    Quorum::All | Quorum::Count(_) => Needed::Count(voters),
                };
                inject_bug!(self, ReadsOneVoterLess, needed = Needed::Count(voters - 1));
                let Some(time) = self.time_for(read, asker.hash) else {
                    return Some(Ok(ReadOutcome::Later));
                };
                after = after.max(time);
                return Some(self.hold(needed, after, asker, read, deadline));
            }
        }
        if !is_local {
            let Some(time) = self.time_for(read, asker.hash) else {
                return Some(Ok(ReadOutcome::Later));
            };
            after = after.max(time);
        }
        if after > self.raft.log().applied() {
            let timeout = asker.options.timeout.unwrap_or(self.config.quorum_timeout);
            return Some(self.wait_for(after, asker, read, now.monotonic.after(timeout), None));
        }
        None
    }

    /// Whether the ordered key index that a read needs is ready. If not, starts building it.
    #[inline]
    pub fn has_order_for(&mut self, read: &Read<'_>) -> bool {
        match read {
            Read::Get(_) | Read::GetMany(_) | Read::Exists(_) | Read::Length(_) => true,
            Read::Call(call) => self.has_order_of(*call),
            Read::Transaction(reads) => reads.calls(true).all(|call| self.has_order_of(call)),
        }
    }

    fn has_order_of(&mut self, call: Call<'_>) -> bool {
        let State { store, metadata, .. } = &mut self.state;
        !lists_keys(call) || store.order(metadata.db_index(call.database()))
    }

    fn wait_for(
        &mut self,
        after: LogIndex,
        asker: &ReadContext,
        read: &Read<'_>,
        deadline: Instant,
        condition: Option<Condition>,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        if self.is_full_of_reads(after) {
            return Ok(ReadOutcome::Later);
        }
        let (to, arrival) = (asker.to, self.raft.log().next_index());
        let read = PendingRead { to, read: OwnedRead::new(read), condition, deadline, arrival };
        let value_bytes = value_bytes(&self.state, &read.read.borrow());
        self.pending.reads.push(after, read);
        Ok(ReadOutcome::Waiting { value_bytes })
    }

    /// Executes a read on a cluster's leader, and holds the reply until `needed` voters have
    /// confirmed the leadership.
    fn hold(
        &mut self,
        needed: Needed,
        after: LogIndex,
        asker: &ReadContext,
        read: &Read<'_>,
        deadline: Instant,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        let condition = Condition::after(self.raft.round(), needed);
        if after > self.raft.log().applied() {
            return self.wait_for(after, asker, read, deadline, Some(condition));
        }
        if self.is_full_of_reads(after) {
            return Ok(ReadOutcome::Later);
        }
        let before = self.pending.rounds.value_bytes();
        let state = &self.state;
        let take =
            |values: &mut _| look_up_into(state, read, asker.to.connection, asker.hash, values);
        let answer = self.pending.rounds.hold(
            condition,
            (asker.to, read),
            (deadline, self.raft.log().next_index()),
            take,
        );
        if let Read::Get(_) = read {
            self.read_counts.count(answer != Answer::NotFound);
        }
        let value_bytes = self.pending.rounds.value_bytes() - before;
        Ok(ReadOutcome::Waiting { value_bytes })
    }

    /// Queues a read on a follower until the leader, or R voters, report the index to wait for.
    fn queue_on_follower(
        &mut self,
        quorum: Quorum,
        voters: usize,
        asker: &ReadContext,
        read: &Read<'_>,
        deadline: Instant,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        inject_bug!(self, ReadsOneVoterLess, voters = voters - 1);
        let kind = match quorum {
            Quorum::Majority => Kind::Leader,
            Quorum::All | Quorum::Count(_) => Kind::Voters(voters),
        };
        if kind == Kind::Leader && self.raft.leader().is_none() {
            return Err(self.raft.election().not_leader());
        }
        if self.is_full_of_reads(asker.after) {
            return Ok(ReadOutcome::Later);
        }
        self.pending.queries.push(kind, asker.to, read, (asker.after, deadline));
        Ok(ReadOutcome::Waiting { value_bytes: value_bytes(&self.state, read) })
    }

    /// Whether the limit on pending reads would make [`read`](Node::read) return
    /// [`Later`](ReadOutcome::Later) for a read that waits for `after`.
    #[inline]
    #[must_use]
    pub fn is_full_of_reads(&self, after: LogIndex) -> bool {
        if self.is_loading() {
            return true;
        }
        if self.raft.membership().is_alone() && after <= self.raft.log().applied() {
            return false;
        }
        let len = self.pending.reads.len() + self.pending.queries.len() + self.pending.rounds.len();
        let key_bytes = self.pending.reads.key_bytes() + self.pending.queries.key_bytes();
        let bytes = key_bytes + self.pending.rounds.value_bytes();
        len >= WAITING_READS_MAX || bytes >= WAITING_READS_BYTES_SOFT
    }

    /// Starts a heartbeat round if reads are waiting for one.
    pub(crate) fn begin_round(&mut self) {
        if self.pending.rounds.needs_round(self.raft.round()) {
            self.raft.begin_round();
        }
    }

    /// Releases the confirmed reads. Returns true if `out` fills up first.
    pub(crate) fn release_reads(&mut self, out: &mut Output) -> bool {
        if self.pending.rounds.is_empty() {
            return false;
        }
        let mut answers: Vec<FollowerQuery> = Vec::new();
        let more = self.pending.rounds.release(
            out,
            POLL_VALUES_BYTES_SOFT,
            |condition| self.raft.is_confirmed(condition),
            |query| answers.push(query),
        );
        if !answers.is_empty() {
            // The follower cannot apply the read index until it learns that it is committed.
            self.raft.announce_commit();
        }
        let term = self.raft.term();
        for FollowerQuery { by, id, index } in answers {
            self.raft.send(by, Message::ReadIndexReply { term, id, index });
        }
        more
    }

    pub(crate) fn on_read_index_request(&mut self, from: NodeId, id: u64) {
        let RaftRole::Leader { first_index } = self.raft.election().role() else { return };
        // All entries committed by earlier leaders precede the no-op.
        let index = self.raft.log().committed().max(first_index);
        inject_bug!(self, ReadsBeforeNoop, index = self.raft.log().committed());
        // The follower retries if it gets no reply.
        let Some(time) = self.time_for_any() else { return };
        let index = index.max(time);
        let condition = Condition::after(self.raft.round(), Needed::Majority);
        self.pending.rounds.hold_query(condition, FollowerQuery { by: from, id, index });
    }

    /// Answers the reads that have waited for the applied index; true when `out` is full first, or
    /// [`steps`](Node::steps) reach `steps_end`.
    pub(crate) fn answer_reads(&mut self, steps_end: u64, out: &mut Output) -> bool {
        if self.has_answerable_read() && self.has_unreported_users() {
            return true;
        }
        while self.steps() < steps_end
            && let Some(waiting) = self.pending.reads.take(self.raft.log().applied())
        {
            let (state, read) = (&self.state, waiting.read.borrow());
            if let Some(condition) = waiting.condition
                && !self.raft.is_confirmed(condition)
            {
                self.pending.rounds.hold(
                    condition,
                    (waiting.to, &read),
                    (waiting.deadline, waiting.arrival),
                    |values| look_up_into(state, &read, waiting.to.connection, None, values),
                );
                continue;
            }
            let answer = look_up_into(state, &read, waiting.to.connection, None, &mut out.values);
            out.replies.push(Reply { to: waiting.to, answer });
            if out.values.total_bytes() >= POLL_VALUES_BYTES_SOFT {
                return true;
            }
        }
        self.steps() >= steps_end
    }

    /// Returns the initial retry timeout of a query.
    pub(crate) fn query_timeout(&self) -> Duration {
        self.config.heartbeat * 3
    }

    /// Sends the queries of this turn.
    pub(crate) fn send_queries(&mut self) {
        let (timeout, term, leader) = (self.query_timeout(), self.raft.term(), self.raft.leader());
        let mut sent = Vec::new();
        self.pending.queries.send(self.raft.now(), timeout, |kind, id| {
            let can_send = kind != Kind::Leader || leader.is_some();
            if can_send {
                sent.push((kind, id));
            }
            can_send
        });
        for (kind, id) in sent {
            if kind == Kind::Leader {
                let leader = leader.expect("it was checked");
                self.raft.send(leader, Message::ReadIndexRequest { term, id });
                continue;
            }
            for voter in self.raft.voters().to_vec() {
                if voter == self.config.id {
                    let EntryId { term: last_term, index: last } = self.raft.log().durable_claim();
                    self.pending.queries.answer(id, voter, last_term, last);
                } else {
                    self.raft.send(voter, Message::DurableRequest { term, id });
                }
            }
        }
    }

    /// Moves the reads of completed queries to the queue of reads that wait for an index.
    pub(crate) fn settle_queries(&mut self) {
        loop {
            let applied = self.raft.log().applied();
            let applied_term = self.raft.log().terms().term_at(applied).expect("it is in the log");
            inject_bug!(self, FollowerReadsAtOnce, applied_term = kvorum_protocol::Term(u64::MAX));
            // Once an entry of a later term is applied, a missing entry of an earlier term is lost.
            let is_here = |kind, term, index| match kind {
                Kind::Leader => true,
                Kind::Voters(_) => applied >= index || applied_term > term,
            };
            let Some((kind, reads, index)) = self.pending.queries.take_ready(is_here) else {
                return;
            };
            let index = if kind == Kind::Leader { index } else { applied };
            inject_bug!(self, FollowerReadsAtOnce, index = applied);
            for read in reads {
                let at = read.after.max(index).max(self.first_readable());
                let (to, deadline) = (read.to, read.deadline);
                let read =
                    PendingRead { to, read: read.read, condition: None, deadline, arrival: at };
                self.pending.reads.push(at, read);
            }
        }
    }
}
