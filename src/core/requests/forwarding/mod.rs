//! Serves writes on any node, and keeps requests alive while leadership changes.
//!
//! A request takes part if its [`forwards`](crate::ReplyTo::forwards) flag is set. A node that is
//! not the leader keeps such requests here. A leader executes them like any other, and moves the
//! unanswered ones here when it steps down (`handover`).
//!
//! # Exactly once
//!
//! A write is sent in one term, and only the leader of that term may append it, at most once
//! (`leader`). The sender recognizes the entry when it applies it, and takes the reply from there
//! (`writes`). Terms never decrease along the log. So once the sender applies an entry of a later
//! term, each write that it has not seen will never be committed, and it sends these again. The
//! state machine needs no record of forwarded writes.
//!
//! | state of a write | event | result |
//! |---|---|---|
//! | unsent | the node has caught up with a leader, and no earlier term has a sent write | sent |
//! | unsent | timeout, or the leader cannot take forwarded writes | error: not applied |
//! | sent | its entry is applied | its reply, once W is reached (`replication`) |
//! | sent | a later write is applied, or a report covers it | error: the leader has refused it |
//! | sent | an entry of a later term is applied | unsent |
//! | sent | timeout, or a snapshot replaces the log | error: outcome unknown; never sent again |
//!
//! Nothing here survives a crash, and neither do the clients' connections. The next process has
//! another origin, so it does not mistake the entries of this one for its own.
//!
//! # Order
//!
//! Writes are applied in order of arrival. A read sees its connection's earlier writes and none of
//! its later ones (`reads`).

mod handover;
mod leader;
mod reads;
mod replication;
mod writes;

use std::time::Duration;

use kvorum_protocol::SessionSequence;
use kvorum_protocol::cluster_version::FORWARDING;
use kvorum_protocol::peer::ForwardReport;

use crate::node::Node;
use crate::output::{Output, Replies, ReplyTo};
use crate::refusal::Refusal;
use crate::requests::forwarding::reads::Reads;
use crate::requests::forwarding::replication::Replication;
use crate::requests::forwarding::writes::Writes;
use crate::requests::read_queue::{OwnedRead, TimeoutScan};
use crate::time::{Instant, Now};

pub(crate) use handover::UnansweredRead;
pub(crate) use leader::Origins;
pub(crate) use reads::empty_read;
pub(crate) use writes::Match;

/// The interval at which a leader retries writes for which it has no capacity.
const ADMISSION_RETRY: Duration = Duration::from_millis(2);

/// The requests that this node forwards, or holds until there is a leader.
pub(crate) struct Forwarding {
    /// The id of this process in the entries that it forwards.
    origin: u64,
    writes: Writes,
    reads: Reads,
    replication: Replication,
    timeouts: TimeoutScan,
    /// The leader's latest report on the writes of this term.
    pub(crate) report: Option<ForwardReport>,
    /// The earliest time at which a leader appends further queued writes.
    retry_at: Instant,
}

impl Forwarding {
    /// Creates empty queues. `random` differs in each process.
    pub(crate) fn new(random: u64) -> Forwarding {
        Forwarding {
            origin: SessionSequence::FORWARDED | random,
            writes: Writes::default(),
            reads: Reads::default(),
            replication: Replication::default(),
            timeouts: TimeoutScan::default(),
            report: None,
            retry_at: Instant::default(),
        }
    }

    /// Whether no read or write waits to be executed.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty() && self.reads.is_empty()
    }

    /// Whether an applied entry may be one of this node's writes.
    #[inline]
    pub(crate) fn has_sent(&self) -> bool {
        self.writes.has_sent()
    }

    /// Returns the time of the next timeout.
    pub(crate) fn deadline(&self) -> Instant {
        self.timeouts.deadline()
    }

    /// Drops the reads that `keep` rejects.
    pub(crate) fn retain_reads(&mut self, mut keep: impl FnMut(ReplyTo, &OwnedRead) -> bool) {
        self.reads.retain(|held| keep(held.to, &held.read));
    }

    /// Fails the requests whose deadline has passed.
    #[inline]
    pub(crate) fn time_out(&mut self, now: Instant, outbox: &mut Replies) {
        if self.deadline() > now {
            return;
        }
        let earliest = (self.writes.fail_until(now, Refusal::QuorumTimeout, outbox))
            .min(self.reads.fail_until(now, Refusal::ReadTimeout, outbox))
            .min(self.replication.fail_until(now, Refusal::QuorumTimeout, outbox));
        self.timeouts.again(earliest, now);
    }
}

impl Node {
    /// Whether this node may hold requests until it has a leader.
    #[inline]
    pub(crate) fn may_hold_requests(&self) -> bool {
        !self.raft.membership().is_alone()
            && !self.raft.election().is_retired()
            && self.members().get(self.config.id).is_some()
    }

    /// Whether this node forwards writes while it is not the leader. It does unless a member is
    /// known to run a release without forwarding.
    #[inline]
    #[must_use]
    pub fn forwards_writes(&self) -> bool {
        self.may_hold_requests()
            && (self.state.metadata.version >= FORWARDING
                || self.oldest_members(FORWARDING).all(|(_, known)| known.is_none()))
    }

    /// Whether a request that [forwards](crate::ReplyTo::forwards) may have to be retried later. A
    /// new leader takes none until it has executed those that it held as a follower.
    #[inline]
    #[must_use]
    pub fn is_forwarding_full(&self) -> bool {
        let Forwarding { writes, reads, .. } = &self.pending.forwarding;
        match self.raft.is_leader() {
            true => !self.pending.forwarding.is_idle(),
            false => writes.is_full() || reads.is_full(),
        }
    }

    /// Returns the number of writes that this node has yet to forward or to see applied.
    #[must_use]
    pub fn forwarded_writes(&self) -> usize {
        self.pending.forwarding.writes.len()
    }

    /// Whether a connection has a forwarded write that is not applied yet.
    #[must_use]
    pub fn has_forwarded_writes(&self, connection: u64) -> bool {
        self.awaited_write(connection).is_some()
    }

    /// Appends the queued writes of this leader and of the other members.
    pub(crate) fn append_queued_writes(&mut self, now: &Now) {
        if self.has_queued_writes() {
            self.append_own_writes(now);
            self.append_forwarded_writes(now);
            let delay = if self.has_queued_writes() { ADMISSION_RETRY } else { Duration::ZERO };
            self.pending.forwarding.retry_at = self.raft.now().after(delay);
        }
    }

    /// Whether the next tick of this leader has forwarded writes to append.
    #[inline]
    #[must_use]
    pub fn has_queued_writes(&self) -> bool {
        self.raft.is_leader()
            && (self.pending.origins.has_queued()
                || self.pending.forwarding.writes.may_send(self.raft.term()))
    }

    /// Returns when the next tick or poll has writes to append or a probe to send.
    #[inline]
    pub(crate) fn forwarding_deadline(&self) -> Instant {
        match self.raft.is_leader() {
            true if self.has_queued_writes() => self.pending.forwarding.retry_at,
            true => Instant::NEVER,
            false => self.probe_deadline(),
        }
    }

    /// Sends the new writes to the leader, and starts the confirmation of the new reads.
    pub(crate) fn submit_forwarded(&mut self) {
        if !self.raft.is_leader() {
            self.send_writes();
            self.send_probe();
        }
        self.start_barrier();
    }

    /// Answers the requests that need no further entry. Returns true if `out` fills up first.
    pub(crate) fn answer_forwarded(&mut self, out: &mut Output) -> bool {
        self.take_barrier_replies(out);
        self.answer_reported_refusals(out);
        self.answer_replicated(out);
        self.answer_confirmed_reads(out)
    }

    /// Fails all requests, because this node will not apply their entries.
    pub(crate) fn fail_forwarded(&mut self) {
        let (refusal, all) = (self.raft.election().not_leader(), Instant::NEVER);
        let Forwarding { writes, reads, replication, .. } = &mut self.pending.forwarding;
        writes.fail_until(all, Refusal::LeaderChanged, &mut self.outbox);
        reads.fail_until(all, refusal, &mut self.outbox);
        replication.fail_until(all, Refusal::LeaderChanged, &mut self.outbox);
    }
}
