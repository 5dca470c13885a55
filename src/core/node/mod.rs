//! The [`Node`], which composes the state machine, the requests and the duties into a turn.

mod applying;
#[cfg(test)]
mod clock_tests;
mod events;
mod health;
mod members;
mod peers;
mod requests;
mod shards;
mod shortcuts;
mod status;
mod values;

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::LogIndex;
use kvorum_state::store::search::Indexing;
use kvorum_state::store::tier::Tier;

use crate::conditions::Condition;
use crate::config::NodeConfig;
use crate::duties::compaction::Compactor;
use crate::duties::documents::DocumentDeleter;
use crate::duties::eviction::Evictor;
use crate::duties::expiry::Expiry;
use crate::duties::hash_check::{Disagreement, StateHashes};
use crate::duties::key_indexes::KeyIndexes;
use crate::output::Output;
use crate::raft::{ClockJump, Raft, Stored, majority};
use crate::recovery::Recovery;
use crate::refusal::Refusal;
use crate::replicated::{ReplicatedState, ReportedUsers};
use crate::requests::Requests;
use crate::shards::Shards;
use crate::time::{Instant, Now};

pub use events::{ClientEvents, ClusterEvents, HostEvents, SettingEvents, StorageEvents};
pub use shortcuts::Shortcuts;
pub use status::{NodeStatus, Writers};

/// The deterministic core of one node.
///
/// It uses no I/O, clock, thread or global randomness: time is an argument, and random numbers come
/// from a seed. There are four kinds of methods:
///
/// - **requests**: [`write`](Node::write) and [`read`](Node::read) admit or answer a request;
/// - **events**: [`receive`](Node::receive), [`tick`](Node::tick) and the methods of
///   [`storage`](Node::storage), [`cluster`](Node::cluster), [`host`](Node::host),
///   [`settings`](Node::settings) and [`clients`](Node::clients) only change state;
/// - **output**: [`poll`](Node::poll) commits, applies, replies and sends, and [`seal`](Node::seal)
///   batches the writes of the turn;
/// - **getters**, such as [`raft`](Node::raft) and [`replicated`](Node::replicated).
///
/// Redundant calls of event, output and getter methods are harmless.
///
/// In each turn, the shell passes in events and requests as they arrive, calls `poll` until it
/// returns false, and calls `seal` once for all writes of the turn. It delivers their output in
/// order. `tick` is due at [`deadline`](Node::deadline), which any call may move earlier.
///
/// The monotonic clock of [`Now`] drives all timeouts. The wall clock may jump; it is only an input
/// to log time (`raft/clock.rs`).
///
/// Invariant: no message is sent before the current term and vote are durable, and acknowledgements
/// count only for durable entries. Every promise made by this node therefore survives a crash.
pub struct Node {
    replicated: ReplicatedState,
    requests: Requests,
    expiry: Expiry,
    evictor: Evictor,
    compactor: Compactor,
    documents: DocumentDeleter,
    key_indexes: KeyIndexes,
    hashes: StateHashes,
    shards: Shards,
    lookahead: values::Lookahead,
    probe: health::Probe,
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
        let (flag, is_restored) = (recovery.flag, recovery.state.metadata.is_restored());
        let stored =
            Stored { log, log_capacity_bytes, term, voted_for, lists, snapshot, flag, is_restored };
        let mut raft = Raft::new(config.for_raft(), stored);
        let first_query_id = raft.random() >> 1;
        let mut node = Node {
            requests: Requests::new(majority(raft.voters().len()), first_query_id),
            expiry: Expiry::default(),
            evictor: Evictor::default(),
            compactor: Compactor::default(),
            documents: DocumentDeleter::default(),
            key_indexes: KeyIndexes::default(),
            hashes: StateHashes::new(config.checkpoint_entries, applied),
            shards: Shards::default(),
            lookahead: values::Lookahead::default(),
            probe: health::Probe::default(),
            replicated: ReplicatedState::new(config, raft, recovery.state, recovered_version),
        };
        node.shards.note_start(recovery.is_copy.then_some(term), recovery.last_gap);
        // A log that a repair has emptied is refilled by the leader, not bootstrapped.
        if node.raft().log().claim().index == LogIndex(0) && !node.config().joins {
            node.bootstrap();
        }
        node.follow_raft();
        node
    }

    /// Runs the timers and the background work. Call it in every turn, and by
    /// [`deadline`](Node::deadline) at the latest.
    pub fn tick(&mut self, now: &Now) {
        // Health comes first, because Raft's timers act on it: an unfit leader hands over.
        if self.replicated.raft.health().is_due(now.monotonic) {
            self.probe.run(&mut self.replicated, &mut self.shards);
            let is_stalled = self.requests.forwarding.is_stalled(&self.replicated);
            self.replicated.raft.health_mut().set_cause(Condition::ForwardingStalled, is_stalled);
            self.requests.refuse_stalled_reads(&self.replicated);
        }
        self.replicated.raft.tick(now);
        self.follow_raft();
        let refusal = Refusal::QuorumTimeout;
        inject_bug!(self.replicated, TimeoutMeansRefused, refusal = Refusal::Busy);
        self.requests.time_out(&self.replicated, refusal);
        // The leader's duties follow the timers, which may have changed the role.
        self.replicated.raise_version();
        self.replicated.update_read_time(now);
        inject_bug!(self.replicated, OwnClockEndsKeys, self.replicated.expire_keys_by(now.wall_ms));
        if Tier::is_enabled(self.store()) {
            self.maintain_values();
        }
        // Leases pause while tiering lags, so this must see the progress of this turn.
        self.expiry.remove_expired(&mut self.replicated, now);
        let has_indexes = Indexing::of(self.store()).is_active();
        if has_indexes {
            self.replicated.maintain_indexes();
        }
        self.evictor.evict(&mut self.replicated);
        if has_indexes {
            self.replicated.throttle_indexes(self.evictor.is_running(&self.replicated));
        }
        self.compactor.compact_etcd(&mut self.replicated);
        self.documents.delete_documents(&mut self.replicated);
        self.shards.tick(&mut self.replicated);
        self.requests.forwarding.retry_now(&self.replicated);
        self.replicated.state.store.do_maintenance();
        self.key_indexes.maintain(&mut self.replicated);
        // Applying yields after each slice, so that a long backlog does not starve the clients.
        self.replicated.applying.resume();
        if self.requests.waits.deadline() <= self.replicated.raft.now() {
            self.requests.answer_waits(&self.replicated, Some(self.replicated.raft.now()));
        }
    }

    /// Wins an election and commits entries, if enough votes and acknowledgements have arrived.
    /// [`poll`](Node::poll) must follow before any request.
    pub fn decide(&mut self) {
        if self.config().fsync.may_confirm() {
            let demands_sync = self.store().demands_sync();
            self.replicated.raft.sync_state_mut().set_demanded(demands_sync);
            self.requests.request_syncs(&mut self.replicated);
        }
        self.replicated.raft.decide();
        self.follow_raft();
    }

    /// Commits, applies, replies and sends. Returns true if more output is pending; the caller must
    /// then deliver `out` and poll again.
    pub fn poll(&mut self, out: &mut Output) -> bool {
        self.requests.answer_waits(&self.replicated, None);
        self.requests.replies.drain_replies(out);
        self.decide();
        // A write whose W is not a majority can be completed by an acknowledgement or by applying,
        // so these writes are answered on both sides of that step.
        self.requests.answer_other_writes(&self.replicated, out);
        self.requests.settle_queries(&self.replicated);
        let mut more = self.apply_committed(out);
        self.requests.answer_other_writes(&self.replicated, out);
        // Forwarded writes are admitted after applying, because their members may have answered
        // those entries already.
        if !more && self.requests.has_due_writes(&self.replicated) {
            self.requests.append_queued_writes(&mut self.replicated, &mut self.shards);
        }
        // A removed leader steps down only now, when it has answered its committed writes.
        self.replicated.raft.leave_as_nonvoter();
        self.follow_raft();
        self.replicated.raft.update_throttle();
        self.requests.submit_forwarded(&mut self.replicated);
        if self.replicated.raft.is_leader() {
            // One heartbeat round confirms all reads that have arrived so far.
            self.requests.begin_round(&mut self.replicated);
            more |= self.requests.release_reads(&mut self.replicated, out);
            self.replicated.raft.continue_transfer();
            self.requests.admission.announce_users(&mut self.replicated);
            self.replicated.replicate();
            self.hashes.request_hashes(&mut self.replicated);
        } else {
            self.requests.send_queries(&mut self.replicated);
            self.replicated.raft.acknowledge();
            self.follow_raft();
            self.hashes.send_state_hash(&mut self.replicated);
        }
        // The output is collected last, because every step above can add replies and messages.
        self.requests.replies.drain_replies(out);
        more |= self.requests.forwarding.answer_forwarded(&mut self.replicated, out);
        more |= self.requests.answer_dry_runs(&mut self.replicated, &mut self.shards, out);
        out.take_peer_output(self.replicated.raft.ready());
        self.replicated.applying.report_reads(&mut out.timed);
        out.steps.append(&mut self.shards.requests);
        if !self.replicated.is_loading() {
            self.replicated.reported_users = ReportedUsers::of(&self.replicated.state.store);
        }
        more
    }

    /// Batches the writes admitted since the last call, replicates the batch, starts the quorum
    /// checks for this turn's reads, and outputs the records for the local log.
    pub fn seal(&mut self, now: &Now, out: &mut Output) {
        self.replicated.seal_open(now);
        if self.replicated.raft.is_leader() {
            self.requests.begin_round(&mut self.replicated);
            self.requests.admission.announce_users(&mut self.replicated);
            self.replicated.replicate();
        } else {
            self.requests.send_queries(&mut self.replicated);
        }
        let ready = self.replicated.raft.ready();
        out.take_peer_output(ready);
        out.records.append(&mut ready.records);
    }

    /// When the shell should call [`tick`](Node::tick) next, if nothing else happens.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.replicated.state.store.needs_maintenance()
            || Indexing::of(self.store()).has_work()
            || self.replicated.applying.is_due()
            || Tier::of(self.store()).is_some_and(Tier::has_work)
            || self.evictor.is_due(&self.replicated)
            || self.requests.has_answerable_read(&self.replicated)
        {
            return self.replicated.raft.now();
        }
        let requests = self
            .requests
            .deadline(self.replicated.raft.is_leader(), self.replicated.config.query_timeout());
        let first = requests
            .min(self.requests.forwarding_deadline(&self.replicated))
            .min(self.key_indexes.deadline(&self.replicated))
            .min(self.replicated.raft.deadline());
        if !self.replicated.raft.is_leader() {
            return first;
        }
        let duties =
            self.expiry.deadline(&self.replicated).min(self.compactor.deadline(&self.replicated));
        first
            .min(duties)
            .min(Evictor::deadline(&self.replicated))
            .min(self.documents.deadline(&self.replicated))
            .min(self.shards.deadline(&self.replicated))
    }

    /// Takes the last jump of the local clock, if log time follows that clock.
    pub fn take_clock_jump(&mut self) -> Option<ClockJump> {
        self.replicated.raft.clocks_mut().take_jump()
    }

    /// Reports that commands have kept the node busy for `took`, until `now`. No waiting request
    /// times out for as long again: it could not be served meanwhile, and the other members may
    /// still be applying the same entry.
    pub fn note_long_command(&mut self, now: &Now, took: Duration) {
        self.requests.suspend_timeouts(now.monotonic.after(took));
        self.replicated.raft.note_long_command(now.monotonic, took);
    }

    /// Takes the unreported state mismatch, if any. Unless it is a [`Disagreement::Split`], the
    /// node must not send any further reply or message.
    #[inline]
    pub fn take_disagreement(&mut self) -> Option<Disagreement> {
        self.hashes.take_disagreement()
    }
}
