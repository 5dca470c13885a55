//! A node: its Raft state, log tail, state machine and pending requests.

mod applying;
mod config;
mod requests;
mod status;
mod watching;

use std::collections::{BTreeMap, VecDeque};

use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::{Command, LogIndex, Lsn, NodeId, Op, Quorum, Term};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::injected_bugs::inject_bug;
use crate::output::{Answer, Fetch, Output, Record, Refusal, Reply, ReplyTo, SnapshotFetch};
use crate::pending::eviction::Evictor;
use crate::pending::forwards::Forwards;
use crate::pending::lease_clock::LeaseClock;
use crate::pending::read_index::Asks;
use crate::pending::read_queue::PendingReads;
use crate::pending::replica_wait::Waits;
use crate::pending::write_queue::PendingWrites;
use crate::raft::Raft;
use crate::raft::capacity::{LogCapacity, NextSegment, RECORD_OVERHEAD_BYTES};
use crate::raft::clock::Clocks;
use crate::raft::following::Following;
use crate::raft::hash_check::{Checkpoints, Disagreement};
use crate::raft::leading::Leading;
use crate::raft::log::Log;
use crate::raft::membership::Membership;
use crate::raft::quorum::majority;
use crate::raft::recorder::EventRecorder;
use crate::raft::versions::Versions;
use crate::recovery::Recovery;
use crate::sampling::Stopwatch;
use crate::state::State;
use crate::time::{Instant, Now};

use applying::Applying;
pub use config::NodeConfig;
pub use requests::{Asker, Options, ReadOutcome, TransferError, Violation, WriteOutcome};
pub use status::{MemberProgress, NodeStatus, Writers};

/// `poll` stops once its replies hold this many bytes of values. The shell then polls again.
pub(super) const POLL_VALUES_BYTES_SOFT: usize = 4 << 20;

/// Maximum number of messages waiting for the term and vote to become durable. Beyond it the oldest
/// are dropped, which Raft tolerates.
const GATED_MAX: usize = 1024;

/// The deterministic core of one node.
///
/// It uses no I/O, clock, thread or global randomness: time is an argument, and random numbers come
/// from a seed. There are four kinds of methods:
///
/// - **requests**: [`write`](Node::write) and [`read`](Node::read) admit or answer a request;
/// - **events**: [`durable`](Node::durable), [`set_log_room`](Node::set_log_room),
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
    pub(super) writes: PendingWrites,
    pub(super) reads: PendingReads,
    pub(super) asks: Asks,
    pub(super) waits: Waits,
    pub(super) forwards: Forwards,
    /// Records made since the last `seal`.
    pub(super) records: Vec<(Lsn, Record)>,
    /// Messages held, in order, until the record at the given LSN is durable.
    pub(super) gated: VecDeque<(Lsn, NodeId, Message)>,
    /// Messages and fetches made since the last `poll` or `seal`.
    pub(super) messages: Vec<(NodeId, Message)>,
    pub(super) fetches: Vec<Fetch>,
    pub(super) snapshot_fetches: Vec<SnapshotFetch>,
    /// Members with an outstanding log fetch, and with an outstanding snapshot fetch.
    pub(super) fetching: Vec<NodeId>,
    pub(super) fetching_snapshot: Vec<NodeId>,
    /// Snapshot chunks received since the last `poll`.
    pub(super) snapshot_parts: Vec<(NodeId, SnapshotChunk)>,
    /// Replies produced outside `poll`.
    pub(super) replies: Vec<Reply>,
    /// The leader to redirect clients to once this node is removed and receives no more messages.
    pub(super) successor: Option<NodeId>,
    /// This node has been removed from the cluster.
    pub(super) is_retired: bool,
    /// When to start an election; `None` before the first tick.
    pub(super) election_deadline: Option<Instant>,
    /// The current term and vote were not yet durable at the last tick.
    pub(super) votes_soon: bool,
    /// The guaranteed free capacity of the log.
    pub(super) capacity: LogCapacity,
    pub(super) checkpoints: Checkpoints,
    /// A state hash mismatch not yet reported to the shell.
    pub(super) disagreement: Option<Disagreement>,
    /// This leader's last entry that removes expired keys.
    pub(super) removal: LogIndex,
    /// Removal of expired keys is deferred because the log is full.
    pub(super) removes_later: bool,
    /// No waiting request times out before this: see [`Node::note_long_command`].
    pub(super) timeouts_resume_at: Instant,
    /// The time of the last tick.
    pub(super) ticked_at: Instant,
    /// For [`time_writes`](Node::time_writes).
    pub(super) stopwatch: Stopwatch,
    pub(super) lease_clock: LeaseClock,
    /// This leader's last eviction entry.
    pub(super) eviction: LogIndex,
    pub(super) evictor: Evictor,
    /// The cluster version that this leader has proposed in its term, or 0.
    pub(super) raised: u16,
    /// Held command replies of writes whose W is not a majority, by entry index, each with the
    /// index at which the write took effect.
    pub(super) kept_replies: BTreeMap<LogIndex, (LogIndex, Vec<u8>)>,
    /// A hash mismatch without a majority has been reported. It is reported only once.
    pub(super) split_told: bool,
    pub(super) reads_found: u64,
    pub(super) reads_missed: u64,
    pub(super) events: EventRecorder,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub(super) bug: Option<crate::injected_bugs::Bug>,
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
    pub fn new(config: NodeConfig, mut recovery: Recovery, log_room_bytes: u64) -> Node {
        let snapshot = recovery.void_log();
        let applied = recovery.log.committed.index;
        let checkpoints = Checkpoints::new(config.checkpoint_entries, applied);
        let mut lists = recovery.lists;
        if lists.first().is_none_or(|(index, _)| *index > recovery.log.committed.index) {
            lists.insert(0, (LogIndex(0), config.members.clone()));
        }
        let membership = Membership::new(config.id, lists);
        let voters: Vec<NodeId> = membership.list().voters().map(|member| member.id).collect();
        let is_alone = membership.is_alone();
        let mut rng = SmallRng::seed_from_u64(config.seed);
        let kept_bytes_max = if is_alone { 0 } else { config.log_cache_bytes };
        let mut node = Node {
            now: Instant::default(),
            writes: PendingWrites::new(majority(voters.len())),
            raft: Raft::new(config.id, voters, recovery.term, recovery.voted_for),
            log: Log::new(recovery.log, kept_bytes_max),
            state: recovery.state,
            applying: Applying::default(),
            versions: Versions::default(),
            clocks: Clocks::default(),
            leading: None,
            following: Following::default(),
            reads: PendingReads::default(),
            asks: Asks::new(rand::RngExt::random::<u64>(&mut rng) >> 1),
            waits: Waits::default(),
            forwards: Forwards::default(),
            records: Vec::new(),
            gated: VecDeque::new(),
            messages: Vec::new(),
            fetches: Vec::new(),
            snapshot_fetches: Vec::new(),
            fetching: Vec::new(),
            fetching_snapshot: Vec::new(),
            snapshot_parts: Vec::new(),
            replies: Vec::new(),
            successor: None,
            is_retired: false,
            election_deadline: None,
            votes_soon: false,
            capacity: LogCapacity::new(log_room_bytes),
            checkpoints,
            disagreement: None,
            removal: LogIndex(0),
            eviction: LogIndex(0),
            evictor: Evictor::default(),
            removes_later: false,
            timeouts_resume_at: Instant::default(),
            ticked_at: Instant::default(),
            stopwatch: Stopwatch::default(),
            lease_clock: LeaseClock::default(),
            raised: 0,
            kept_replies: BTreeMap::new(),
            split_told: false,
            reads_found: 0,
            reads_missed: 0,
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
            node.go_on_behind_snapshot(end);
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
    pub fn set_log_room(&mut self, written: Lsn, bytes: u64, next: NextSegment) {
        let unseen_bytes = self.log.staged_bytes_behind(written, RECORD_OVERHEAD_BYTES);
        self.capacity.set(bytes, unseen_bytes, next);
    }

    /// Takes the size of a batch that did not fit into the log, so that the shell can try to free
    /// space.
    pub fn take_wanted_room(&mut self) -> Option<usize> {
        self.capacity.take_wanted()
    }

    /// Runs the timers. A no-op before [`deadline`](Node::deadline).
    pub fn tick(&mut self, now: &Now) {
        self.now = now.monotonic;
        self.look_at_clock(now);
        if self.raft.is_leader() {
            self.tick_leader();
        } else {
            self.tick_election();
        }
        if self.now >= self.timeouts_resume_at {
            self.refuse_late_requests();
        }
        self.look_at_log_time(now);
        inject_bug!(self, OwnClockEndsKeys, self.end_keys_by(now.wall_ms));
        self.end_due_keys(now);
        self.evict();
        self.state.store.do_maintenance();
        self.applying.is_paused = false;
        if self.waits.deadline() <= self.now {
            self.answer_waits(Some(self.now));
        }
    }

    /// Fails the requests that have exceeded their timeout.
    fn refuse_late_requests(&mut self) {
        let timeout = Refusal::QuorumTimeout;
        inject_bug!(self, TimeoutMeansRefused, timeout = Refusal::Busy);
        let (now, replies) = (self.now, &mut self.replies);
        self.writes.time_out(now, |to| refuse(replies, to, timeout));
        self.reads.time_out(now, |to| refuse(replies, to, Refusal::ReadTimeout));
        self.asks.time_out(now, |to| refuse(replies, to, Refusal::ReadTimeout));
        if let Some(leading) = &mut self.leading {
            leading.rounds.time_out(now, |to| refuse(replies, to, Refusal::ReadTimeout));
        }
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
        out.replies.append(&mut self.replies);
        self.decide();
        self.answer_other_writes(out);
        self.settle_asks();
        let mut more = self.apply_committed(out);
        self.answer_other_writes(out);
        self.answer_forwards(out);
        self.leave_as_nonvoter();
        if self.raft.is_leader() {
            self.begin_round();
            more |= self.release_reads(out);
            self.go_on_transferring();
            self.replicate();
            self.ask_for_hashes();
        } else {
            self.ask();
            self.take_parked();
            self.acknowledge();
            self.tell_hash();
        }
        self.send_gated(out);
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
            self.ask();
        }
        self.send_gated(out);
        out.records.append(&mut self.records);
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
        }
        self.records.push((lsn, record));
    }

    /// Sends a message as soon as the current term and vote are durable.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        let gate = self.raft.vote_lsn();
        inject_bug!(self, VoteBeforeDurable, gate = self.early_gate(&message));
        if gate <= self.log.durable_lsn() {
            self.messages.push((to, message));
            return;
        }
        // Acknowledgements are cumulative, so only the latest one is kept.
        if matches!(message, Message::Ack { .. }) {
            self.gated.retain(|(_, _, waits)| !matches!(waits, Message::Ack { .. }));
        }
        if self.gated.len() == GATED_MAX {
            self.gated.pop_front();
        }
        self.gated.push_back((gate, to, message));
    }

    pub(super) fn send_gated(&mut self, out: &mut Output) {
        let durable = self.log.durable_lsn();
        out.messages.append(&mut self.messages);
        while let Some((_, to, message)) = self.gated.pop_front_if(|gated| gated.0 <= durable) {
            out.messages.push((to, message));
        }
        out.fetches.append(&mut self.fetches);
        out.snapshot_fetches.append(&mut self.snapshot_fetches);
        out.snapshot_parts.append(&mut self.snapshot_parts);
    }

    // Queries from the shell

    /// When the shell should call [`tick`](Node::tick) next, if nothing else happens.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.state.store.needs_maintenance() || self.applying.is_paused || self.is_eviction_due()
        {
            return self.now;
        }
        let requests = self.writes.deadline().min(self.reads.deadline());
        let requests = requests.min(match &self.leading {
            Some(leading) => leading.rounds.deadline(),
            None => self.asks.deadline(self.ask_patience()),
        });
        let requests = requests.max(self.timeouts_resume_at);
        let requests = requests.min(self.waits.deadline()).min(self.forwards.deadline());
        match &self.leading {
            Some(leading) => requests.min(leading.deadline(self.is_alone())).min(self.ends_at()),
            None => {
                let votes = self.raft.vote_lsn() > self.log.durable_lsn();
                let election = self.election_deadline.unwrap_or_default();
                let election = if votes { Instant::NEVER } else { election };
                requests.min(election)
            }
        }
    }

    /// Whether [`seal`](Node::seal) would output any records.
    #[must_use]
    pub fn has_records(&self) -> bool {
        !self.records.is_empty() || self.log.open_bytes() > 0
    }

    /// Returns the records waiting for `seal`. Observers need them because the node's output may
    /// already depend on them.
    #[must_use]
    pub fn records(&self) -> &[(Lsn, Record)] {
        &self.records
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

pub(super) fn refuse(replies: &mut Vec<Reply>, to: ReplyTo, refusal: Refusal) {
    replies.push(Reply { to, answer: Answer::Refused(refusal) });
}
