//! The interface for client requests.

use kvorum_protocol::Quorum;
use kvorum_protocol::command::{Call, CallBuilder};
use kvorum_protocol::{Command, Copies, LogIndex, Op, Read, Request};
use kvorum_state::document_limit::OVERSIZED_WRITE_BYTES_MIN;
use kvorum_state::store::{Item, KeyHash};

use crate::node::Node;
use crate::options::{Options, ReadContext, ReadOutcome, WriteOutcome};
use crate::output::{Output, ReplyTo};
use crate::refusal::Refusal;
use crate::replicated::limits::admission::may_be_refused;
use crate::requests::admission::{AdmissionState, write_capacity_bytes};
use crate::requests::authorization::Principal;
use crate::requests::local_reads::ReadScope;
use crate::requests::lookup::{as_string, returned_bytes};
use crate::requests::replica_wait::Wait;
use crate::time::{Instant, Now};

impl Node {
    /// Whether a connection has a forwarded write that is not applied yet.
    #[must_use]
    pub fn has_forwarded_writes(&self, connection: u64) -> bool {
        self.requests.forwarding.awaited_write(connection).is_some()
    }

    /// Whether any connection has a pending [`wait`](Node::wait).
    #[must_use]
    pub fn has_waits(&self) -> bool {
        self.requests.waits.count() > 0
    }

    /// Like [`write_as`](Node::write_as), for a write that no user change affects.
    #[inline]
    pub fn write(
        &mut self,
        now: &Now,
        to: ReplyTo,
        command: &Command<'_>,
        options: &Options,
    ) -> WriteOutcome {
        self.write_as(now, to, command, options, None)
    }

    /// Starts a linearizable read of nothing. Once it is answered, [`etcd`](Node::etcd) includes
    /// every write that was acknowledged before `now`, which must have been read after the requests
    /// had arrived.
    ///
    /// # Errors
    /// The reason for rejecting the read.
    #[inline]
    pub fn etcd_barrier(
        &mut self,
        now: &Now,
        to: ReplyTo,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        self.requests.etcd_barrier(&mut self.replicated, &mut self.shards, now, to)
    }

    /// Like [`etcd_barrier`](Node::etcd_barrier), and also waits until the keys that have expired
    /// by now are gone.
    ///
    /// # Errors
    /// The reason for rejecting the read.
    pub fn key_barrier<'a>(
        &'a mut self,
        now: &Now,
        to: ReplyTo,
        scratch: &'a mut Vec<u8>,
    ) -> Result<ReadOutcome<'a>, Refusal> {
        // This read depends on all keys, and takes constant time.
        let mut call = Vec::new();
        let read = Read::Call(CallBuilder::new(0, b"DBSIZE", &mut call).finish());
        let quorum = self.requests.barrier_quorum(&mut self.replicated, now, ReadScope::Of(&read));
        let options = Options { quorum: Some(quorum), timeout: None };
        let context = ReadContext { to, after: LogIndex(0), hash: None, options };
        self.read(now, &context, &read, scratch)
    }

    /// Whether another member can have answered an entry that this node has not applied, and a
    /// leader is known that a read barrier can ask.
    #[must_use]
    pub fn may_lag(&self) -> bool {
        !self.raft().membership().is_alone() && self.leader().is_some()
    }

    /// Whether a limit may refuse a connection's write on the applied state.
    #[inline]
    #[must_use]
    pub fn may_refuse(&self, connection: u64, command: &Command<'_>) -> bool {
        let forwarded_bytes = || self.requests.forwarding.forwarded_bytes(connection) as u64;
        self.replicated.gauges().are_checked()
            && may_be_refused(&self.replicated, command, forwarded_bytes())
            || matches!(command.op, Op::Call(_) | Op::Transaction(_))
                && command.op.value_bytes() >= OVERSIZED_WRITE_BYTES_MIN
                && self.replicated.document_limit().0.may_refuse(&command.op)
    }

    /// Estimates the size of the stored values that a call would return now.
    #[must_use]
    pub fn returned_bytes(&self, call: Call<'_>) -> Option<usize> {
        returned_bytes(self.state(), call)
    }

    /// Returns the last user change for which this node has held writes as the leader, or 0.
    #[inline]
    #[must_use]
    pub fn last_user_change(&self) -> LogIndex {
        self.requests.admission.last_user_change()
    }

    /// Whether this leader holds the writes of clients until it has applied a user change.
    #[inline]
    #[must_use]
    pub fn awaits_user_change(&self) -> bool {
        self.requests.admission.awaits_user_change(&self.replicated)
    }

    /// Refuses the pending reads for which `is_denied` returns true. The shell calls this after a
    /// poll that has changed the users, and before the next one.
    #[inline]
    pub fn refuse_reads(
        &mut self,
        out: &mut Output,
        is_denied: impl FnMut(ReplyTo, &Read<'_>) -> bool,
    ) {
        self.requests.refuse_reads(out, is_denied)
    }

    /// Whether a request that [forwards](crate::ReplyTo::forwards) may have to be retried later. A
    /// new leader takes none until it has executed those that it held as a follower.
    #[inline]
    #[must_use]
    pub fn is_forwarding_full(&self) -> bool {
        self.requests.forwarding.is_forwarding_full(&self.replicated)
    }

    /// Returns the inputs of admission.
    #[must_use]
    pub fn admission_state(&self) -> AdmissionState {
        let has_full_queue = self.is_full_of_reads(LogIndex(0)) || self.is_forwarding_full();
        let first_forwarded = self.requests.forwarding.first_forwarded_write();
        AdmissionState::of(&self.replicated, first_forwarded, has_full_queue)
    }

    /// Returns the number of writes that this node has yet to forward or to see applied.
    #[must_use]
    #[inline]
    pub fn forwarded_writes(&self) -> usize {
        self.requests.forwarding.forwarded_writes()
    }

    /// Whether the caller may execute a read of named keys on the [state](Node::state) itself,
    /// because [`read`](Node::read) would do so at once.
    #[inline(always)]
    #[must_use]
    pub fn may_read_now(&self, quorum: Option<Quorum>, after: LogIndex) -> bool {
        !self.shards.checks_slots(&self.replicated)
            && self.requests.may_read_now(&self.replicated, quorum, after)
    }

    /// Like [`may_read_now`](Node::may_read_now) for keys of one slot, even in a sharded store.
    #[inline]
    pub fn admit_read_now(&mut self, slot: u16, quorum: Option<Quorum>, after: LogIndex) -> bool {
        let Node { replicated, requests, shards, .. } = self;
        requests.may_read_now(replicated, quorum, after)
            && (!shards.checks_slots(replicated) || shards.admit_read_now(replicated, slot))
    }

    /// Executes a GET that [need not wait](Node::may_read_now).
    ///
    /// # Errors
    /// The key holds a collection.
    #[inline(always)]
    pub fn get_now(&mut self, hash: KeyHash, key: &[u8]) -> Result<Option<&Item>, Refusal> {
        let found = as_string(self.replicated.state.found(hash, key))?;
        self.replicated.read_counts.count(found.is_some());
        Ok(found)
    }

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
        context: &ReadContext,
        read: &Read<'_>,
        scratch: &'a mut Vec<u8>,
    ) -> Result<ReadOutcome<'a>, Refusal> {
        self.requests.read(&mut self.replicated, &mut self.shards, now, context, read, scratch)
    }

    /// Returns the start time of a read, unless timing is disabled.
    #[must_use]
    pub fn begin_read(&self) -> Option<Instant> {
        self.replicated.applying.stopwatch.now()
    }

    /// Reports the duration of a read that was answered at once, like that of a deferred one.
    pub fn end_read(&self, read: &Read<'_>, to: ReplyTo, began: Instant) {
        self.replicated.applying.end_request(&Request::Read(*read), to, began);
    }

    /// Whether the limit on pending reads would make [`read`](Node::read) return
    /// [`Later`](ReadOutcome::Later) for a read that waits for `after`.
    #[inline]
    #[must_use]
    pub fn is_full_of_reads(&self, after: LogIndex) -> bool {
        self.requests.is_full_of_reads(&self.replicated, after)
    }

    /// Returns how many bytes of writes the disk, the other members and the memory limit allow now.
    #[must_use]
    #[inline]
    pub fn write_capacity_bytes(&self) -> usize {
        write_capacity_bytes(&self.replicated)
    }

    /// Admits a write into the log, or returns why it was not admitted. The caller has authorized
    /// it for `principal`.
    #[inline]
    pub fn write_as(
        &mut self,
        now: &Now,
        to: ReplyTo,
        command: &Command<'_>,
        options: &Options,
        principal: Option<Principal<'_>>,
    ) -> WriteOutcome {
        self.requests.write_as(
            &mut self.replicated,
            &mut self.shards,
            now,
            to,
            (command, principal),
            options,
        )
    }

    /// Returns the durable copies of an entry if they satisfy `wait`. Otherwise returns `None`, and
    /// the reply arrives in [`Output::replies`] once they do or the wait times out.
    ///
    /// # Errors
    /// This node neither leads nor forwards, or too many waits are pending.
    #[inline]
    pub fn wait(&mut self, now: &Now, to: ReplyTo, wait: Wait) -> Result<Option<Copies>, Refusal> {
        let copies = self.requests.wait(&self.replicated, now, to, wait);
        self.requests.request_syncs(&mut self.replicated);
        copies
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::peer::{ForwardReport, Message};
    use kvorum_protocol::{Member, MemberList, NodeId, Role, Term};

    use super::*;
    use crate::{Answer, Instant, NodeConfig, Output, Recovery};

    #[test]
    fn the_refusal_of_a_forwarded_write_lets_the_writes_after_it_be_retried() {
        let now = Now { monotonic: Instant::default(), wall_ms: 1 };
        let member = |id| Member::parse(&format!("{id}=a:{id}/b:{id}"), Role::Voter).unwrap();
        let members = MemberList::new((1..=3).map(member).collect()).unwrap();
        let mut node = Node::new(NodeConfig::new(NodeId(1), members), Recovery::new(7), 1 << 30);
        let (term, leader, mut out) = (Term(1), NodeId(2), Output::default());
        let last_index = LogIndex(0);
        node.receive(&now, leader, Message::Heartbeat { term, commit: last_index, round: 0 })
            .unwrap();
        let stored = node.raft().log().last_lsn();
        node.storage().mark_durable(stored);
        let to = ReplyTo { forwards: true, ..ReplyTo::new(1, 0) };
        node.write(&now, to, &Command::new(Op::Delete { key: b"k" }), &Options::default());
        node.decide();
        node.poll(&mut out);
        let origin = out.messages.iter().find_map(|(_, message)| match message {
            Message::Forward(forward) => Some(forward.origin),
            _ => None,
        });
        let (before, origin) = (node.admission_state(), origin.unwrap());
        let (resend_from, durable) = (None, Vec::new());
        let report = ForwardReport {
            term,
            origin,
            resend_from,
            processed: 1,
            last_index,
            refusal: 1,
            durable,
        };
        node.receive(&now, leader, Message::ForwardReport(report)).unwrap();
        node.decide();
        node.poll(&mut out);
        assert_eq!(out.replies[0].answer, Answer::Refused(Refusal::MemoryLimit));
        assert_ne!(node.admission_state(), before);
    }
}
