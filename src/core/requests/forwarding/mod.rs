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
//! its later ones (`reads`). Reads with different quorums may execute in either order.

mod handover;
mod leader;
mod reads;
mod replication;
mod stall;
mod writes;

use std::time::Duration;

use kvorum_protocol::SessionSequence;
use kvorum_protocol::peer::ForwardReport;

use crate::output::{Output, Replies, ReplyTo};
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::requests::Requests;
use crate::requests::forwarding::reads::Reads;
use crate::requests::forwarding::replication::Replication;
use crate::requests::forwarding::writes::Writes;
use crate::requests::read_queue::{OwnedRead, TimeoutScan};
use crate::shards::Shards;
use crate::time::Instant;

pub(crate) use handover::UnansweredRead;
pub(crate) use leader::Origins;
pub(crate) use reads::{empty_read, last_entry_up_to};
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
    open_probe: Option<stall::OpenProbe>,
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
            open_probe: None,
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

    /// Makes the next poll of a leader append the queued writes.
    #[inline]
    pub(crate) fn retry_now(&mut self, replicated: &ReplicatedState) {
        self.retry_at = replicated.raft.now();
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
    pub(crate) fn time_out(&mut self, replicated: &ReplicatedState, replies: &mut Replies) {
        let now = replicated.raft.now();
        if self.deadline() > now {
            return;
        }
        if replicated.client_pause().is_some() {
            self.writes.postpone(now.after(replicated.config.quorum_timeout));
        }
        let report = replicated.raft.leader().map(|leader| replicated.report_of(leader).capacity);
        let delay = report.and_then(|it| it.delay());
        let unknown = delay.map_or(Refusal::QuorumTimeout, Refusal::DelayedAtLeader);
        let earliest = (self.writes.fail_until(now, unknown, replies))
            .min(self.reads.fail_until(now, Refusal::ReadTimeout, replies))
            .min(self.replication.fail_until(now, Refusal::QuorumTimeout, replies));
        self.timeouts.again(earliest, now);
    }

    /// Whether a request that [forwards](crate::ReplyTo::forwards) may have to be retried later.
    #[inline]
    pub(crate) fn is_forwarding_full(&self, replicated: &ReplicatedState) -> bool {
        let Forwarding { writes, reads, .. } = &self;
        match replicated.raft.is_leader() {
            true => !self.is_idle(),
            false => writes.is_full() || reads.is_full(),
        }
    }

    /// Returns the number of the oldest write that this node has yet to see applied or refused.
    pub(crate) fn first_forwarded_write(&self) -> u64 {
        self.writes.first_number()
    }

    /// Returns the number of writes that this node has yet to forward or to see applied.
    pub(crate) fn forwarded_writes(&self) -> usize {
        self.writes.len()
    }

    /// Returns an upper bound on the size of those writes of one connection.
    #[inline]
    pub(crate) fn forwarded_bytes(&self, connection: u64) -> usize {
        self.writes.pipeline_bytes(connection).min(self.writes.bytes())
    }

    /// Answers the requests that need no further entry. Returns true if `out` fills up first.
    pub(crate) fn answer_forwarded(
        &mut self,
        replicated: &mut ReplicatedState,
        out: &mut Output,
    ) -> bool {
        self.take_barrier_replies(out);
        self.answer_reported_refusals(replicated, out);
        self.answer_replicated(replicated, out);
        self.answer_confirmed_reads(replicated, out)
    }

    /// Fails all requests, because this node will not apply their entries.
    pub(crate) fn fail_all(&mut self, replicated: &ReplicatedState, replies: &mut Replies) {
        let (refusal, all) = (replicated.raft.election().not_leader(), Instant::NEVER);
        let Forwarding { writes, reads, replication, .. } = self;
        writes.fail_until(all, Refusal::LeaderChanged, replies);
        reads.fail_until(all, refusal, replies);
        replication.fail_until(all, Refusal::LeaderChanged, replies);
    }
}

impl Requests {
    /// Appends the queued writes of this leader and of the other members.
    pub(crate) fn append_queued_writes(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
    ) {
        let now = &replicated.raft.last_now();
        let Requests { forwarding, admission, replies, origins, .. } = self;
        forwarding.append_own_writes(replicated, shards, admission, replies, now);
        origins.append_forwarded_writes(replicated, shards, admission, now);
        self.forwarding.retry_at = now.monotonic.after(ADMISSION_RETRY);
    }

    /// Whether this poll must append queued writes: once for each tick and each arrival.
    #[inline]
    pub(crate) fn has_due_writes(&self, replicated: &ReplicatedState) -> bool {
        self.has_queued_writes(replicated) && self.forwarding.retry_at <= replicated.raft.now()
    }

    /// Whether this leader has forwarded writes to append.
    #[inline]
    pub(crate) fn has_queued_writes(&self, replicated: &ReplicatedState) -> bool {
        replicated.raft.is_leader()
            && (self.origins.has_queued()
                || self.forwarding.writes.may_send(replicated.raft.term()))
    }

    /// Returns when the next tick or poll has writes to append or a probe to send.
    #[inline]
    pub(crate) fn forwarding_deadline(&self, replicated: &ReplicatedState) -> Instant {
        match replicated.raft.is_leader() {
            true if self.has_queued_writes(replicated) => self.forwarding.retry_at,
            true => Instant::NEVER,
            false => self.forwarding.probe_deadline(replicated, &self.waits),
        }
    }

    /// Sends the new writes to the leader, and starts the confirmation of the new reads.
    pub(crate) fn submit_forwarded(&mut self, replicated: &mut ReplicatedState) {
        if !replicated.raft.is_leader() {
            self.forwarding.send_writes(replicated, &mut self.replies);
            self.forwarding.send_probe(replicated, &self.waits);
        }
        self.start_barriers(replicated);
    }
}
