//! A node: its Raft state, log tail, state machine and pending requests.

mod applying;
mod config;
mod etcd;
mod outbox;
mod requests;
mod status;
mod watching;

use kvorum_protocol::peer::Message;
use kvorum_protocol::{Command, LogIndex, Lsn, NodeId, Op, Quorum, Term};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::authorization::{UserChanges, credentials_of};
use crate::output::{Output, Record, Refusal};
use crate::pending::compaction::Compactor;
use crate::pending::eviction::Evictor;
use crate::pending::expiry::Expiry;
use crate::pending::queues::PendingRequests;
use crate::raft::Raft;
use crate::raft::capacity::{LogCapacity, NextSegment, RECORD_OVERHEAD_BYTES};
use crate::raft::clock::Clocks;
use crate::raft::election_timer::ElectionTimer;
use crate::raft::following::Following;
use crate::raft::hash_check::StateHashes;
use crate::raft::leading::Leading;
use crate::raft::log::Log;
use crate::raft::membership::Membership;
use crate::raft::quorum::majority;
use crate::raft::recorder::EventRecorder;
use crate::raft::throttle::Throttle;
use crate::raft::versions::Versions;
use crate::recovery::Recovery;
use crate::shards::Shards;
use crate::time::{Instant, Now};
use kvorum_crash::inject_bug;
use kvorum_state::State;

use applying::Applying;
pub use config::NodeConfig;
pub(crate) use outbox::Outbox;
pub use requests::{Options, ReadContext, ReadOutcome, TransferError, Violation, WriteOutcome};
use status::ReadCounts;
pub use status::{MemberProgress, NodeStatus, Writers};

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
    pub(super) membership: Membership,
    pub(super) versions: Versions,
    pub(super) clocks: Clocks,
    /// The time of the last event.
    pub(super) now: Instant,
    pub(super) rng: SmallRng,
    pub(super) raft: Raft,
    pub(super) log: Log,
    pub(super) state: State,
    pub(super) applying: Applying,
    /// Leader state. `Some` if and only if this node is the leader.
    pub(super) leading: Option<Box<Leading>>,
    /// Follower state.
    pub(super) following: Following,
    pub(super) election_timer: ElectionTimer,
    pub(super) pending: PendingRequests,
    pub(super) user_changes: UserChanges,
    /// On a leader, the last entry that may begin an import.
    pub(super) last_import: LogIndex,
    pub(super) outbox: Outbox,
    /// The guaranteed free capacity of the log.
    pub(super) capacity: LogCapacity,
    pub(super) throttle: Throttle,
    pub(super) hashes: StateHashes,
    pub(super) expiry: Expiry,
    pub(super) evictor: Evictor,
    pub(super) compactor: Compactor,
    pub(super) shards: Shards,
    pub(super) read_counts: ReadCounts,
    pub(super) events: EventRecorder,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub(super) bug: Option<kvorum_crash::injected_bugs::Bug>,
    /// Reads from an earlier leadership, kept only by `ReadsSurviveLeadership`.
    #[cfg(feature = "seeded-bugs")]
    pub(super) kept_rounds: crate::pending::read_rounds::Rounds,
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
        let versions = Versions::new(recovery.unapplied_version());
        let mut lists = recovery.lists;
        if lists.first().is_none_or(|(index, _)| *index > recovery.log.committed.index) {
            lists.insert(0, (LogIndex(0), config.members.clone()));
        }
        let membership = Membership::new(config.id, lists);
        let voters: Vec<NodeId> = membership.list().voters().map(|member| member.id).collect();
        let is_alone = membership.is_alone();
        let mut rng = SmallRng::seed_from_u64(config.seed);
        let first_query_id = rand::RngExt::random::<u64>(&mut rng) >> 1;
        let kept_bytes_max = if is_alone { 0 } else { config.log_cache_bytes };
        let reported = credentials_of(&recovery.state.store);
        let mut node = Node {
            now: Instant::default(),
            pending: PendingRequests::new(majority(voters.len()), first_query_id),
            raft: Raft::new(config.id, voters, recovery.term, recovery.voted_for),
            log: Log::new(recovery.log, kept_bytes_max),
            state: recovery.state,
            applying: Applying::default(),
            versions,
            clocks: Clocks::default(),
            leading: None,
            following: Following::default(),
            election_timer: ElectionTimer::new(config.election_timeout),
            user_changes: UserChanges { last: LogIndex(0), reported },
            last_import: LogIndex(0),
            outbox: Outbox::default(),
            capacity: LogCapacity::new(log_capacity_bytes),
            hashes: StateHashes::new(config.checkpoint_entries, applied),
            throttle: Throttle::default(),
            expiry: Expiry::default(),
            evictor: Evictor::default(),
            compactor: Compactor::default(),
            shards: Shards::default(),
            read_counts: ReadCounts::default(),
            events: EventRecorder::default(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
            #[cfg(feature = "seeded-bugs")]
            kept_rounds: crate::pending::read_rounds::Rounds::default(),
            rng,
            membership,
            config,
        };
        if let Some(end) = snapshot {
            node.continue_after_snapshot(end);
        }
        node.state.history.set_bytes_max(node.config.history_bytes_max());
        node.state.history.set_ms_max(node.config.history_ms);
        // A log that a repair has emptied is refilled by the leader, not bootstrapped.
        if node.log.claim().index == LogIndex(0) && !node.config.joins {
            node.bootstrap();
        }
        node.follow_members();
        node.following.matched = node.log.committed();
        node
    }

    /// Appends the initial member list in term 0. This first entry is identical on every node.
    pub(super) fn bootstrap(&mut self) {
        let (id, list) = (self.config.id, self.config.members.clone());
        assert!(list.get(id).is_some(), "node {id} is not a member");
        let mut members = Vec::new();
        list.encode(&mut members);
        assert_eq!(self.raft.term(), Term(0), "an empty log knows no term");
        self.append_members(&Now::default(), &Command::new(Op::Membership(&members)), list);
    }

    // Events

    /// Reports that all records up to `upto` are durable.
    pub fn durable(&mut self, upto: Lsn) {
        self.log.mark_durable(upto);
    }

    /// Reports the guaranteed log capacity after the record at `written`, including the next
    /// segment if it is ready.
    pub fn set_log_capacity(&mut self, written: Lsn, bytes: u64, next: NextSegment) {
        let unseen_bytes = self.log.staged_bytes_after(written, RECORD_OVERHEAD_BYTES);
        self.capacity.set(bytes, unseen_bytes, next);
    }

    /// Takes the size of a batch that did not fit into the log, so that the shell can try to free
    /// space.
    pub fn take_wanted_capacity(&mut self) -> Option<usize> {
        self.capacity.take_wanted()
    }

    /// Runs the timers. A no-op before [`deadline`](Node::deadline).
    pub fn tick(&mut self, now: &Now) {
        self.now = now.monotonic;
        self.check_clock_jump(now);
        if self.raft.is_leader() {
            self.tick_leader();
        } else {
            self.tick_election();
        }
        let refusal = Refusal::QuorumTimeout;
        inject_bug!(self, TimeoutMeansRefused, refusal = Refusal::Busy);
        let rounds = self.leading.as_mut().map(|leading| &mut leading.rounds);
        self.pending.time_out(self.now, refusal, rounds, &mut self.outbox);
        self.update_read_time(now);
        inject_bug!(self, OwnClockEndsKeys, self.expire_keys_by(now.wall_ms));
        self.remove_expired(now);
        self.evict();
        self.compact_etcd();
        self.tick_shards();
        self.append_queued_writes(now);
        self.state.store.do_maintenance();
        self.applying.resume();
        if self.pending.waits.deadline() <= self.now {
            self.answer_waits(Some(self.now));
        }
    }

    /// Starts to move the items closer together in memory, in the following ticks.
    pub fn defragment(&mut self) {
        self.state.store.start_defragmentation();
    }

    // Output

    /// Wins an election and commits entries, if enough votes and acknowledgements have arrived.
    /// [`poll`](Node::poll) must follow before any request.
    pub fn decide(&mut self) {
        self.win_election();
        self.advance_commit();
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
        self.leave_as_nonvoter();
        self.update_throttle();
        self.submit_forwarded();
        if self.raft.is_leader() {
            self.begin_round();
            more |= self.release_reads(out);
            self.continue_transfer();
            self.replicate();
            self.request_hashes();
        } else {
            self.send_queries();
            self.take_parked();
            self.acknowledge();
            self.send_state_hash();
        }
        self.outbox.drain_replies(out);
        more |= self.answer_forwarded(out);
        self.outbox.drain_peer_output(self.log.durable_lsn(), out);
        out.steps.append(&mut self.shards.requests);
        self.report_users();
        more
    }

    /// Batches the writes admitted since the last call, replicates the batch, starts the quorum
    /// checks for this turn's reads, and outputs the records for the local log.
    pub fn seal(&mut self, now: &Now, out: &mut Output) {
        self.seal_open(self.raft.term(), now);
        if self.raft.is_leader() {
            self.begin_round();
            self.replicate();
        } else {
            self.send_queries();
        }
        self.outbox.drain_peer_output(self.log.durable_lsn(), out);
        self.outbox.drain_records(out);
    }

    pub(super) fn seal_open(&mut self, term: Term, now: &Now) {
        if self.log.open_bytes() == 0 {
            return;
        }
        let time = self.take_log_time(now);
        self.log.set_memory_limit(self.batch_memory_limit());
        if let Some(staged) = self.log.seal(term, time.0) {
            self.keep_record(staged);
        }
    }

    pub(super) fn keep_record(&mut self, (lsn, record): (Lsn, Record)) {
        if let Record::Batch(batch) = &record {
            self.capacity.use_up(batch.bytes().len());
            self.throttle.note_written(batch.bytes().len());
        }
        self.outbox.push_record(lsn, record);
    }

    /// Sends a message as soon as the current term and vote are durable.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        let gate = self.raft.vote_lsn();
        inject_bug!(self, VoteBeforeDurable, gate = self.early_gate(&message));
        self.outbox.send(to, message, gate, self.log.durable_lsn());
    }

    // Queries from the shell

    /// When the shell should call [`tick`](Node::tick) next, if nothing else happens.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.state.store.needs_maintenance()
            || self.applying.is_paused()
            || self.is_eviction_due()
            || self.has_answerable_read()
        {
            return self.now;
        }
        let rounds = self.leading.as_ref().map(|leading| &leading.rounds);
        let requests = self.pending.deadline(rounds, self.query_timeout());
        let requests = requests.min(self.forwarding_deadline());
        match &self.leading {
            Some(leading) => {
                let upkeep = self.expiry_deadline().min(self.compaction_deadline());
                let timers = leading.deadline(self.is_alone()).min(self.throttle.deadline());
                requests.min(timers).min(upkeep).min(self.shards_deadline())
            }
            None => {
                let votes = self.raft.vote_lsn() > self.log.durable_lsn();
                let election = self.election_timer.deadline().unwrap_or_default();
                let election = if votes { Instant::NEVER } else { election };
                requests.min(election)
            }
        }
    }

    /// Whether [`seal`](Node::seal) would output any records.
    #[must_use]
    pub fn has_records(&self) -> bool {
        !self.outbox.records().is_empty() || self.log.open_bytes() > 0
    }

    /// Returns the records waiting for `seal`. Observers need them because the node's output may
    /// already depend on them.
    #[must_use]
    pub fn records(&self) -> &[(Lsn, Record)] {
        self.outbox.records()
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
}
