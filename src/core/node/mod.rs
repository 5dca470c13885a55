//! A node: its Raft state, log tail, state machine and pending requests.

mod applying;
#[cfg(test)]
mod clock_tests;
mod config;
mod etcd;
pub(crate) mod hash_check;
mod members;
mod moved;
mod peers;
mod requests;
mod snapshots;
mod status;
mod watching;

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::{LogIndex, LogTimeMs, Lsn, Quorum, Term};
use kvorum_state::State;

use crate::node::applying::Applying;
use crate::node::hash_check::StateHashes;
use crate::node::status::ReadCounts;
use crate::output::{Output, Replies};
use crate::raft::{ClockJump, NextSegment, Raft, Stored, majority};
use crate::recovery::Recovery;
use crate::refusal::Refusal;
use crate::requests::authorization::{UserChanges, credentials_of};
use crate::requests::compaction::Compactor;
use crate::requests::eviction::Evictor;
use crate::requests::expiry::Expiry;
use crate::requests::queues::PendingRequests;
use crate::shards::Shards;
use crate::time::{Instant, Now};

pub use config::NodeConfig;
pub use requests::{Options, ReadContext, ReadOutcome, WriteOutcome};
pub use status::{NodeStatus, Writers};

/// `poll` stops once its replies hold this many bytes of values. The shell then polls again.
pub(super) const POLL_VALUES_BYTES_SOFT: usize = 4 << 20;

/// The deterministic core of one node.
///
/// It uses no I/O, clock, thread or global randomness: time is an argument, and random numbers come
/// from a seed. There are four kinds of methods:
///
/// - **requests**: [`write`](Node::write) and [`read`](Node::read) admit or answer a request;
/// - **events**: [`durable`](Node::durable), [`set_log_capacity`](Node::set_log_capacity),
///   [`receive`](Node::receive), [`tick`](Node::tick) and similar methods only change state;
/// - **output**: [`poll`](Node::poll) commits, applies, replies and sends, and [`seal`](Node::seal)
///   batches the writes of the turn;
/// - **getters**, mostly in `status`.
///
/// Redundant calls of event, output and getter methods are harmless.
///
/// In each turn, the shell passes in events and requests as they arrive, calls `poll` until it
/// returns false, and calls `seal` once for all writes of the turn. It delivers their output in
/// order. `tick` is due at [`deadline`](Node::deadline), which any call may move earlier.
///
/// The monotonic clock of [`Now`] drives all timeouts. The wall clock may jump; it is only an input
/// to log time (`raft/clock.rs`), which never decreases.
///
/// Invariant: no message is sent before the current term and vote are durable, and acknowledgements
/// count only for durable entries. Every promise made by this node therefore survives a crash.
pub struct Node {
    pub(super) config: NodeConfig,
    pub(super) raft: Raft,
    pub(super) state: State,
    pub(super) applying: Applying,
    /// The cluster version that this leader has proposed in its term, or 0.
    pub(super) raised_version: u16,
    /// The highest cluster version among the entries that recovery did not apply, or 0.
    pub(super) recovered_version: u16,
    pub(super) pending: PendingRequests,
    pub(super) user_changes: UserChanges,
    /// On a leader, the last entry that may begin an import.
    pub(super) last_import: LogIndex,
    pub(super) outbox: Replies,
    pub(super) hashes: StateHashes,
    pub(super) expiry: Expiry,
    pub(super) evictor: Evictor,
    pub(super) compactor: Compactor,
    pub(super) shards: Shards,
    pub(super) read_counts: ReadCounts,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub(super) bug: Option<kvorum_crash::injected_bugs::Bug>,
    /// Reads from an earlier leadership, kept only by `ReadsSurviveLeadership`.
    #[cfg(feature = "seeded-bugs")]
    pub(super) kept_rounds: crate::requests::read_rounds::Rounds,
}

impl Node {
    /// Creates a node from its recovered state. It is a follower until its first
    /// [`tick`](Node::tick).
    ///
    /// # Panics
    /// When it must bootstrap a cluster of which it is not a member.
    #[must_use]
    pub fn new(config: NodeConfig, mut recovery: Recovery, log_capacity_bytes: u64) -> Node {
        let snapshot = recovery.void_log();
        let applied = recovery.log.committed.index;
        let recovered_version = recovery.unapplied_version();
        let mut lists = recovery.lists;
        if lists.first().is_none_or(|(index, _)| *index > recovery.log.committed.index) {
            lists.insert(0, (LogIndex(0), config.members.clone()));
        }
        let (log, term, voted_for) = (recovery.log, recovery.term, recovery.voted_for);
        let stored = Stored { log, log_capacity_bytes, term, voted_for, lists, snapshot };
        let mut raft = Raft::new(config.for_raft(), stored);
        let first_query_id = raft.random() >> 1;
        let reported = credentials_of(&recovery.state.store);
        let mut node = Node {
            pending: PendingRequests::new(majority(raft.voters().len()), first_query_id),
            raft,
            state: recovery.state,
            applying: Applying::default(),
            raised_version: 0,
            recovered_version,
            user_changes: UserChanges { last: LogIndex(0), reported, announced: None },
            last_import: LogIndex(0),
            outbox: Replies::default(),
            hashes: StateHashes::new(config.checkpoint_entries, applied),
            expiry: Expiry::default(),
            evictor: Evictor::default(),
            compactor: Compactor::default(),
            shards: Shards::default(),
            read_counts: ReadCounts::default(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
            #[cfg(feature = "seeded-bugs")]
            kept_rounds: crate::requests::read_rounds::Rounds::default(),
            config,
        };
        node.state.history.set_bytes_max(node.config.history_bytes_max());
        node.state.history.set_ms_max(node.config.history_ms);
        // A log that a repair has emptied is refilled by the leader, not bootstrapped.
        if node.raft.log().claim().index == LogIndex(0) && !node.config.joins {
            node.bootstrap();
        }
        node.follow_raft();
        node
    }

    /// Appends the initial member list in term 0. This first entry is identical on every node.
    pub(super) fn bootstrap(&mut self) {
        let (id, list) = (self.config.id, self.config.members.clone());
        assert!(list.get(id).is_some(), "node {id} is not a member");
        assert_eq!(self.raft.term(), Term(0), "an empty log knows no term");
        self.append_members(&Now::default(), list);
    }

    /// Reports that all records up to `upto` are durable.
    pub fn durable(&mut self, upto: Lsn) {
        self.raft.log_mut().mark_durable(upto);
    }

    /// Reports the guaranteed log capacity after the record at `written`, including the next
    /// segment if it is ready.
    pub fn set_log_capacity(&mut self, written: Lsn, bytes: u64, next: NextSegment) {
        self.raft.log_mut().set_capacity(written, bytes, next);
    }

    /// Takes the size of a batch that did not fit into the log, so that the shell can try to free
    /// space.
    pub fn take_wanted_capacity(&mut self) -> Option<usize> {
        self.raft.log_mut().take_wanted_capacity()
    }

    /// Runs the timers. A no-op before [`deadline`](Node::deadline).
    pub fn tick(&mut self, now: &Now) {
        self.raft.tick(now);
        self.follow_raft();
        let refusal = Refusal::QuorumTimeout;
        inject_bug!(self, TimeoutMeansRefused, refusal = Refusal::Busy);
        self.pending.time_out(self.raft.now(), refusal, &mut self.outbox);
        self.update_read_time(now);
        inject_bug!(self, OwnClockEndsKeys, self.expire_keys_by(now.wall_ms));
        self.remove_expired(now);
        self.evict();
        self.compact_etcd();
        self.tick_shards();
        self.append_queued_writes(now);
        self.state.store.do_maintenance();
        self.applying.resume();
        if self.pending.waits.deadline() <= self.raft.now() {
            self.answer_waits(Some(self.raft.now()));
        }
    }

    /// Starts to move the items closer together in memory, in the following ticks.
    pub fn defragment(&mut self) {
        self.state.store.start_defragmentation();
    }

    /// Wins an election and commits entries, if enough votes and acknowledgements have arrived.
    /// [`poll`](Node::poll) must follow before any request.
    pub fn decide(&mut self) {
        self.raft.decide();
        self.follow_raft();
    }

    /// Commits, applies, replies and sends. Returns true if more output is pending; the caller must
    /// then deliver `out` and poll again.
    pub fn poll(&mut self, out: &mut Output) -> bool {
        self.answer_waits(None);
        self.outbox.drain_replies(out);
        self.decide();
        self.answer_other_writes(out);
        self.settle_queries();
        let mut more = self.apply_committed(out);
        self.answer_other_writes(out);
        self.answer_forwards(out);
        self.raft.leave_as_nonvoter();
        self.follow_raft();
        self.raft.update_throttle();
        self.submit_forwarded();
        if self.raft.is_leader() {
            self.begin_round();
            more |= self.release_reads(out);
            self.raft.continue_transfer();
            self.announce_users();
            self.raft.replicate();
            self.request_hashes();
        } else {
            self.send_queries();
            self.raft.acknowledge();
            self.follow_raft();
            self.send_state_hash();
        }
        self.outbox.drain_replies(out);
        more |= self.answer_forwarded(out);
        out.take_peer_output(self.raft.ready());
        out.steps.append(&mut self.shards.requests);
        self.report_users();
        more
    }

    /// Batches the writes admitted since the last call, replicates the batch, starts the quorum
    /// checks for this turn's reads, and outputs the records for the local log.
    pub fn seal(&mut self, now: &Now, out: &mut Output) {
        self.seal_open(now);
        if self.raft.is_leader() {
            self.begin_round();
            self.announce_users();
            self.raft.replicate();
        } else {
            self.send_queries();
        }
        let ready = self.raft.ready();
        out.take_peer_output(ready);
        out.records.append(&mut ready.records);
    }

    /// Seals the open batch, unless it is empty.
    pub(super) fn seal_open(&mut self, now: &Now) {
        if self.raft.log().open_bytes() == 0 {
            return;
        }
        let limit = self.batch_memory_limit();
        self.raft.seal(now, self.cluster_version(), limit);
    }

    /// When the shell should call [`tick`](Node::tick) next, if nothing else happens.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.state.store.needs_maintenance()
            || self.applying.is_paused()
            || self.is_eviction_due()
            || self.has_answerable_read()
        {
            return self.raft.now();
        }
        let requests = self.pending.deadline(self.raft.is_leader(), self.query_timeout());
        let first = requests.min(self.forwarding_deadline()).min(self.raft.deadline());
        if !self.raft.is_leader() {
            return first;
        }
        let duties = self.expiry_deadline().min(self.compaction_deadline());
        first.min(duties).min(self.shards_deadline())
    }

    /// Sets the memory limit; see [`NodeConfig::memory_max`].
    pub fn set_memory_max(&mut self, bytes: Option<u64>) {
        self.config.memory_max = bytes;
        self.state.history.set_bytes_max(self.config.history_bytes_max());
    }

    /// Checks that the cluster has enough voters for `quorum`.
    ///
    /// # Errors
    /// [`Refusal::QuorumTooLarge`] if it does not.
    #[inline]
    pub fn check_quorum(&self, quorum: Option<Quorum>) -> Result<(), Refusal> {
        quorum.map_or(Ok(()), |quorum| self.quorum_size(quorum).map(|_| ()))
    }

    #[inline]
    pub(super) fn quorum_size(&self, quorum: Quorum) -> Result<usize, Refusal> {
        let voters = self.raft.voters().len();
        quorum.size(voters).ok_or_else(|| Refusal::QuorumTooLarge {
            voters: u8::try_from(voters).expect("bounded by VOTERS_MAX"),
        })
    }

    /// The log time that the next batch would get if this node sealed it now.
    #[must_use]
    pub fn log_time_now(&self, now: &Now) -> LogTimeMs {
        self.raft.log_time(now, self.cluster_version())
    }

    /// Updates the time that reads observe.
    pub(crate) fn update_read_time(&mut self, now: &Now) {
        self.state.read_time = self.log_time_now(now);
    }

    /// Takes the last jump of the local clock, if log time follows that clock.
    pub fn take_clock_jump(&mut self) -> Option<ClockJump> {
        self.raft.clocks_mut().take_jump()
    }

    /// Reports that commands have kept the node busy for `took`, until `now`. No waiting request
    /// times out for as long again: it could not be served meanwhile, and the other members may
    /// still be applying the same entry.
    pub fn note_long_command(&mut self, now: &Now, took: Duration) {
        self.pending.suspend_timeouts(now.monotonic.after(took));
    }
}
