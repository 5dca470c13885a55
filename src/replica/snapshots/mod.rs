//! Schedules snapshots, takes them in slices, and then drops older snapshots and the log that
//! they cover.
//!
//! A snapshot begins on request, or when the log has grown by the size of the data set. Each turn
//! then copies a slice, first of the sessions and then of the key table, for
//! [`SnapshotWork`](kvorum_storage::SnapshotWork) to write. Copying takes a fixed share of the
//! time under load, and all of it when the node is idle. A small disk needs earlier snapshots
//! (`space`). With tiering, they can leave the cold values in their files (`incremental`). They
//! wait for a member that catches up (`catch_up`), and after a mass deletion (`undo`).

mod catch_up;
mod compaction;
mod config;
mod disk_budget;
mod incremental;
mod loading;
mod space;
mod stopped;
mod throttle;
mod undo;
mod walking;

use std::fmt::Display;
use std::time::Duration;

use kvorum_core::state::store::ColdItems;
use kvorum_core::state::store::tier::Tier;
use kvorum_core::{Answer, Instant, Node, Now, Refusal, Reply, ReplyTo};
use kvorum_protocol::facts::SnapshotFacts;
use kvorum_protocol::limits::{LOG_BYTES_BETWEEN_SNAPSHOTS_MAX, STRAY_BYTES_MAX};
use kvorum_protocol::peer::SnapshotChunk;
use kvorum_protocol::{LogIndex, NodeId};
use kvorum_storage::disk::is_out_of_space;
use kvorum_storage::snapshot::{SnapshotError, SnapshotInfo};
use kvorum_storage::{SnapshotDone, SnapshotJob};

use catch_up::CatchUp;
use compaction::Compaction;
use disk_budget::estimated_bytes;
use incremental::Incremental;
use loading::Loading;
use space::Space;
use stopped::StoppedMembers;
use throttle::{Throttle, delays_writes};
use undo::Undo;
use walking::Walking;

pub use config::{SnapshotSizes, SnapshotsConfig, Trigger, log_bytes_min};
pub use incremental::IncrementalConfig;

/// The most chunks in flight to the disk.
const CHUNKS_MAX: usize = 4;

/// Under load, the pause after a slice is this multiple of the slice's duration.
const PAUSE_FACTOR: u32 = 5;

/// An incremental snapshot that lags takes slices of this many times the size, and half of the
/// time. The log and the retired segments would otherwise grow to the size of the data meanwhile.
const URGENT_FACTOR: usize = 8;

/// Delay before retrying a failed snapshot.
const RETRY_PAUSE: Duration = Duration::from_secs(20);

/// The delay if it has not fitted on the disk. That check is cheap.
const SPACE_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The progress of the current snapshot.
enum Phase {
    /// No snapshot is in progress.
    Idle,
    /// The sessions or the table are being walked.
    Walking(Walking),
    /// The snapshot at this index is fully submitted, and is being synced.
    Finishing(LogIndex),
}

/// Statistics on local snapshots and the log, since the process started.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotCounts {
    /// Completed snapshots.
    pub finished: u64,
    /// Failed attempts.
    pub failed: u64,
    /// Duration of the last snapshot.
    pub took: Duration,
    /// Size of the last snapshot.
    pub bytes: u64,
    /// Length of the whole log.
    pub log_bytes: u64,
    /// Bytes appended to the log.
    pub appended_bytes: u64,
}

/// The snapshots of a node.
pub struct Snapshots {
    /// Jobs not yet submitted.
    jobs: Vec<SnapshotJob>,
    trigger: Trigger,
    sizes: SnapshotSizes,
    phase: Phase,
    loading: Loading,
    space: Space,
    incremental: Incremental,
    stopped: StoppedMembers,
    catch_up: CatchUp,
    /// Whether the log uses more than its share of the budget, for a member that catches up.
    borrows: bool,
    undo: Undo,
    /// A snapshot is due, but the state is not ready for it.
    is_delayed: bool,
    /// The estimated size of the current snapshot, and the part that is written.
    expected_bytes: u64,
    written_bytes: u64,
    /// Its estimated size as a full snapshot.
    expected_full_bytes: u64,
    /// Snapshots on disk, newest first.
    kept: Vec<SnapshotInfo>,
    /// Chunks that are not written yet.
    chunks: usize,
    /// Clients that wait for the current snapshot, and for the next one.
    waiting: Vec<ReplyTo>,
    wanted: Vec<ReplyTo>,
    /// Whether a background snapshot is requested.
    is_wanted: bool,
    /// When the last one was finished, in seconds since 1970, and whether the last attempt failed.
    saved_at_s: u64,
    has_failed: bool,
    counts: SnapshotCounts,
    begun_at: Instant,
    /// Bytes of log after the newest snapshot that already existed when it began, or at startup.
    backlog_bytes: u64,
    /// Bytes appended since startup, and how many of them precede the newest snapshot's beginning.
    appended_bytes: u64,
    covered_bytes: u64,
    /// The appended bytes when the current snapshot began, and how many of them were not applied.
    begun_at_bytes: u64,
    unapplied_bytes: u64,
    /// Length of the whole log, covered or not.
    log_bytes: u64,
    throttle: Throttle,
    retry_at: Instant,
    compaction: Compaction,
}

impl Snapshots {
    /// Resumes from the snapshots found at startup.
    #[must_use]
    pub fn new(config: SnapshotsConfig, now: &Now) -> Snapshots {
        let SnapshotsConfig { trigger, sizes, incremental, mut kept, log_bytes } = config;
        // A crash has left the older ones, which are no fallback beside an incremental one.
        let count = if kept.iter().any(SnapshotInfo::is_incremental) { 1 } else { kept.len() };
        Snapshots {
            jobs: kept.drain(count..).map(SnapshotJob::Remove).collect(),
            incremental: Incremental::new(incremental, kept.first()),
            expected_full_bytes: 0,
            sizes,
            trigger,
            phase: Phase::Idle,
            loading: Loading::default(),
            space: Space::new(kept.iter().map(|it| it.bytes).fold(log_bytes, u64::max)),
            stopped: StoppedMembers::default(),
            catch_up: CatchUp::default(),
            borrows: false,
            undo: Undo::default(),
            is_delayed: false,
            expected_bytes: 0,
            written_bytes: 0,
            kept,
            chunks: 0,
            waiting: Vec::new(),
            wanted: Vec::new(),
            is_wanted: false,
            saved_at_s: now.wall_ms / 1000,
            has_failed: false,
            counts: SnapshotCounts::default(),
            begun_at: Instant::default(),
            backlog_bytes: log_bytes,
            appended_bytes: 0,
            covered_bytes: 0,
            begun_at_bytes: 0,
            unapplied_bytes: 0,
            log_bytes,
            throttle: Throttle::default(),
            retry_at: Instant::default(),
            compaction: Compaction::default(),
        }
    }

    fn newest(&self) -> LogIndex {
        self.kept.first().map_or(LogIndex(0), |newest| newest.index)
    }

    /// Returns the size of the log that the newest snapshot does not cover.
    fn uncovered_bytes(&self) -> u64 {
        self.backlog_bytes + self.appended_bytes - self.covered_bytes
    }

    /// Returns the snapshot status for clients.
    pub fn facts(&self) -> SnapshotFacts {
        SnapshotFacts {
            index: self.newest(),
            in_progress: self.is_taking() || self.is_asked_for(),
            saved_at_s: self.saved_at_s,
            has_failed: self.has_failed,
        }
    }

    /// Returns the statistics.
    pub fn counts(&self) -> SnapshotCounts {
        let (log_bytes, appended_bytes) = (self.log_bytes, self.appended_bytes);
        SnapshotCounts { log_bytes, appended_bytes, ..self.counts }
    }

    /// Whether a snapshot is in progress.
    pub fn is_taking(&self) -> bool {
        !matches!(self.phase, Phase::Idle)
    }

    /// Whether the current snapshot has this index. A result may belong to an aborted one.
    fn is_current(&self, index: LogIndex) -> bool {
        match &self.phase {
            Phase::Idle => false,
            Phase::Walking(walking) => walking.index == index,
            Phase::Finishing(finishing) => *finishing == index,
        }
    }

    /// Takes the pending disk jobs, which must run in order.
    pub fn take_jobs(&mut self) -> impl Iterator<Item = SnapshotJob> + '_ {
        self.jobs.drain(..)
    }

    /// Records the bytes appended since startup, and the log's length.
    pub fn note_log(&mut self, appended_bytes: u64, log_bytes: u64) {
        self.appended_bytes = appended_bytes;
        self.log_bytes = log_bytes;
    }

    /// Requests a snapshot of at least the current state. `to` receives its index once it is
    /// durable.
    pub fn demand(&mut self, to: ReplyTo) {
        self.wanted.push(to);
    }

    /// Requests a background snapshot, without a reply.
    pub fn save(&mut self) {
        self.is_wanted = true;
    }

    fn is_asked_for(&self) -> bool {
        self.is_wanted || !self.wanted.is_empty()
    }

    /// Queues a chunk of the leader's snapshot for writing.
    pub fn store_chunk(&mut self, from: NodeId, chunk: SnapshotChunk) {
        self.jobs.push(SnapshotJob::Part(from, chunk));
    }

    /// Whether the walk can continue, so that the next turn must not sleep.
    pub fn has_work(&self) -> bool {
        matches!(self.phase, Phase::Walking(_)) && self.chunks < CHUNKS_MAX
    }

    /// Returns the next timer deadline.
    pub fn deadline(&self) -> Instant {
        let is_wanted = matches!(self.phase, Phase::Idle) && self.is_asked_for();
        let retry =
            if is_wanted && !self.loading.goes_on() { self.retry_at } else { Instant::NEVER };
        let oldest = self.kept.last().map_or(LogIndex(0), |oldest| oldest.index);
        retry.min(self.compaction.deadline(oldest)).min(self.loading.deadline())
    }

    /// Does one turn's snapshot work. `is_idle` means that the turn had no requests. `clock` reads
    /// the monotonic clock, to time a slice. Returns the index up to which the log can be released,
    /// if it has advanced.
    pub fn step(
        &mut self,
        now: &Now,
        clock: impl Fn() -> Instant,
        is_idle: bool,
        node: &mut Node,
        replies: &mut Vec<Reply>,
    ) -> Option<LogIndex> {
        self.is_delayed = false;
        if matches!(self.phase, Phase::Idle) && self.is_due(now, node) {
            self.begin(now, node, replies);
            self.is_delayed =
                node.applied() < node.status().committed || node.applied() > self.newest();
        }
        self.jobs.extend(self.loading.next_job(now, node));
        let is_free = is_idle || self.is_taking() && self.pauses_log(now.monotonic);
        self.walk(now, clock, is_free, node, replies);
        self.compact(now, node)
    }

    /// Processes a job's result. Call it before draining the core's output.
    pub fn take_done(
        &mut self,
        now: &Now,
        done: SnapshotDone,
        node: &mut Node,
        replies: &mut Vec<Reply>,
    ) {
        match done {
            SnapshotDone::Took { offset } => {
                self.chunks -= 1;
                self.written_bytes = offset;
            }
            SnapshotDone::Written(snapshot) => {
                log::info!(
                    "saved the snapshot at index {} ({} bytes)",
                    snapshot.index,
                    snapshot.file_bytes()
                );
                if self.is_current(snapshot.index) {
                    let answer = Answer::Number(snapshot.index.0);
                    replies.extend(self.waiting.drain(..).map(|to| Reply { to, answer }));
                    self.phase = Phase::Idle;
                    self.counts.finished += 1;
                    self.counts.took = now.monotonic.since(self.begun_at);
                    self.counts.bytes = snapshot.file_bytes();
                    self.incremental.on_success();
                    self.backlog_bytes = self.unapplied_bytes;
                    self.covered_bytes = self.begun_at_bytes;
                }
                self.succeed(now);
                self.add(snapshot, node);
                self.resize_reserve(now.monotonic);
                self.compaction.at = now.monotonic;
            }
            SnapshotDone::NoSpace { index, available, error } if self.is_current(index) => {
                self.lack_space(now, (available, &error), SPACE_RETRY_PAUSE, node, replies);
            }
            SnapshotDone::Failed { index, error } if self.is_current(index) => match &error {
                SnapshotError::Io { source, .. } if is_out_of_space(source) => {
                    let shortage = (self.written_bytes, &error);
                    self.lack_space(now, shortage, RETRY_PAUSE, node, replies);
                }
                _ => self.fail_with(now, &error, node, replies),
            },
            SnapshotDone::Failed { index, error } | SnapshotDone::NoSpace { index, error, .. } => {
                log::debug!("ignoring an error of the aborted snapshot at index {index}: {error}");
            }
            SnapshotDone::Kept { index, file, offset } => {
                node.storage().snapshot_kept(index, file, offset)
            }
            SnapshotDone::Loaded(index, loaded) => {
                let surplus =
                    self.loading.take_done(now, index, loaded.map(|loaded| loaded.1), node);
                self.jobs.extend(surplus.map(|state| SnapshotJob::Drop(Box::new(state))));
            }
            SnapshotDone::Arrived(snapshot, head) => {
                self.begin_again(now.monotonic, node);
                self.expected_full_bytes = snapshot.bytes;
                self.succeed(now);
                self.incremental.on_arrival();
                if let Some(former) = node.install(now, *head) {
                    self.jobs.push(SnapshotJob::Drop(Box::new(former)));
                    self.loading.begin(snapshot.clone());
                }
                // Loading may need the space of the former snapshot.
                self.add(snapshot, node);
                self.jobs.extend(self.loading.next_job(now, node));
                self.backlog_bytes = 0;
                self.covered_bytes = self.appended_bytes;
                self.compaction.at = now.monotonic;
            }
            SnapshotDone::Lost { from, error } => {
                log::error!("cannot store the snapshot from node {from}: {error}");
            }
        }
    }

    /// Records that the current or a recent state is on disk.
    fn succeed(&mut self, now: &Now) {
        self.saved_at_s = now.wall_ms / 1000;
        self.has_failed = false;
        self.space.on_success(self.expected_full_bytes);
    }

    /// How much the log may grow before the next snapshot.
    fn log_bytes_max(&self, node: &Node) -> u64 {
        if self.incremental.tier(node).is_none() {
            return self.full_log_bytes_max(node);
        }
        // A byte of a key file costs more to write than a byte of the log costs to replay.
        let newest = self.kept.first().and_then(|newest| newest.keys_bytes);
        let keys = newest.map_or_else(|| self.next_file_bytes(node), |bytes| 2 * bytes);
        let grown = keys.saturating_mul(self.trigger.log_percent) / 100;
        grown.max(self.incremental.config.log_bytes_min).min(self.log_allowance() / 2)
    }

    /// Like `log_bytes_max`, for full snapshots. Members and the archive may lag by about that
    /// much.
    fn full_log_bytes_max(&self, node: &Node) -> u64 {
        let live = node.status().memory_bytes as u64;
        let grown = live.saturating_mul(self.trigger.log_percent) / 100;
        // With a fixed limit, the bytes written would grow with the square of data that only the
        // disk limits.
        let max =
            if Tier::is_enabled(node.store()) { u64::MAX } else { LOG_BYTES_BETWEEN_SNAPSHOTS_MAX };
        grown.min(max).max(self.trigger.log_bytes_min).min(self.log_allowance() / 2)
    }

    fn is_due(&self, now: &Now, node: &Node) -> bool {
        if now.monotonic < self.retry_at {
            return false;
        }
        let has_grown = || {
            let uncovered = self.uncovered_bytes();
            uncovered > self.log_bytes_max(node)
                && !(self.keeps_deleted_data(node) && uncovered <= self.undo_log_bytes_max(node))
        };
        self.is_asked_for()
            || self.space.wants_snapshot()
            || (has_grown() || self.is_log_overgrown() || self.is_outdated(node))
                && !self.catch_up.holds_snapshot()
    }

    /// Whether the present files should stay, because they can undo a mass deletion.
    fn keeps_deleted_data(&self, node: &Node) -> bool {
        self.space.may_keep_retired_files() && self.undo.has_deletion(node)
    }

    /// Returns the limit of the log of a node without tiering, which applies meanwhile.
    fn undo_log_bytes_max(&self, node: &Node) -> u64 {
        let max = LOG_BYTES_BETWEEN_SNAPSHOTS_MAX.max(self.trigger.log_bytes_min);
        self.full_log_bytes_max(node).min(max)
    }

    /// Whether the newest snapshot should be written again, even if the state is the same.
    #[inline]
    fn is_outdated(&self, node: &Node) -> bool {
        let is_log_full = || node.raft().log().capacity().is_last();
        // After a mistaken deletion, `space` decides how long the old files stay.
        let frees_much = || {
            self.incremental.has_much_retired(node, is_log_full())
                && (self.space.wants_snapshot()
                    || !self.space.has_shrunk() && !self.keeps_deleted_data(node))
        };
        (self.incremental.has_changed(node) || frees_much())
            && !self.kept.is_empty()
            && !node.replicated().is_loading()
    }

    fn begin(&mut self, now: &Now, node: &mut Node, replies: &mut Vec<Reply>) {
        self.space.on_begin();
        self.expected_bytes = self.next_file_bytes(node);
        self.written_bytes = 0;
        self.expected_full_bytes = estimated_bytes(node);
        if node.applied() == LogIndex(0)
            || node.applied() == self.newest() && !self.is_outdated(node)
        {
            if self.space.is_freeing() {
                self.keep_newest(1);
            }
            let answer = Answer::Number(node.applied().0);
            replies.extend(self.wanted.drain(..).map(|to| Reply { to, answer }));
            self.is_wanted = false;
            self.succeed(now);
            return;
        }
        let Some(head) = node.storage().snapshot_walk().begin() else { return };
        self.undo = Undo::new(node);
        let bytes = self.expected_bytes;
        let index = head.end.index;
        let secret = node.store().secret();
        let is_incremental = self.incremental.on_begin(node);
        if is_incremental {
            node.storage().snapshot_walk().write_back();
        }
        self.jobs.push(SnapshotJob::Begin { head: Box::new(head), bytes, secret, is_incremental });
        self.waiting = std::mem::take(&mut self.wanted);
        self.is_wanted = false;
        self.begun_at = now.monotonic;
        self.begun_at_bytes = self.appended_bytes;
        // A cut-off leader can have many such entries. Only a later snapshot frees their segments.
        let log = node.raft().log();
        let unapplied = log.uncommitted_bytes() + log.unapplied_bytes();
        self.unapplied_bytes = unapplied.saturating_sub(log.staged_bytes()) as u64;
        self.phase = Phase::Walking(Walking::new(index, &self.sizes, now.monotonic));
    }

    fn walk(
        &mut self,
        now: &Now,
        clock: impl Fn() -> Instant,
        is_idle: bool,
        node: &mut Node,
        replies: &mut Vec<Reply>,
    ) {
        let lags =
            self.is_taking() && self.incremental.tier(node).is_some() && self.lags_behind_log(node);
        let Phase::Walking(walking) = &mut self.phase else { return };
        let delays_writes = delays_writes(now, node);
        let is_urgent = lags || delays_writes;
        if self.chunks >= CHUNKS_MAX {
            if node.store().stray_bytes() > STRAY_BYTES_MAX {
                self.fail_with(now, &"the disk cannot keep up with the write rate", node, replies);
            }
            return;
        }
        let stray_bytes = node.store().stray_bytes() - ColdItems::memory_bytes(node.store());
        if stray_bytes >= self.sizes.chunk_bytes || delays_writes {
            self.chunks += send_strays(&mut self.jobs, node);
        }
        if let Some(items) = node.storage().snapshot_walk().take_cold_items() {
            self.chunks += 1;
            return self.jobs.push(SnapshotJob::ColdItems(items));
        }
        if !is_idle && now.monotonic < walking.slice_at {
            return;
        }
        let begun = clock();
        let (factor, pause_factor) = if is_urgent { (URGENT_FACTOR, 1) } else { (1, PAUSE_FACTOR) };
        if let Some(job) = walking.slice(&self.sizes, factor, node) {
            self.chunks += 1;
            self.jobs.push(job);
        }
        let ended = clock();
        walking.slice_at = ended.after(ended.since(begun) * pause_factor);
        if walking.is_complete() {
            self.chunks += send_strays(&mut self.jobs, node);
            while let Some(items) = node.storage().snapshot_walk().take_cold_items() {
                self.chunks += 1;
                self.jobs.push(SnapshotJob::ColdItems(items));
            }
            let index = walking.index;
            self.jobs.push(SnapshotJob::Finish);
            self.jobs.push(SnapshotJob::Drop(Box::new(node.storage().snapshot_walk().end())));
            self.phase = Phase::Finishing(index);
        }
    }

    /// Aborts the current snapshot, if any. Its clients keep waiting.
    fn abort(&mut self, node: &mut Node) {
        if self.is_taking() {
            self.jobs.push(SnapshotJob::Abort);
        }
        if matches!(self.phase, Phase::Walking(_)) {
            self.jobs.push(SnapshotJob::Drop(Box::new(node.storage().snapshot_walk().end())));
        }
        self.phase = Phase::Idle;
    }

    /// Aborts the current snapshot without a failure. The next one serves all waiting clients.
    fn begin_again(&mut self, at: Instant, node: &mut Node) {
        self.abort(node);
        self.wanted.append(&mut self.waiting);
        self.retry_at = at;
    }

    /// Handles a snapshot for which only `available` bytes were free. It fails if that lasts.
    fn lack_space(
        &mut self,
        now: &Now,
        (available, error): (u64, &SnapshotError),
        pause: Duration,
        node: &mut Node,
        replies: &mut Vec<Reply>,
    ) {
        let (now, is_known) = (now.monotonic, self.space.snapshot_bytes_max().is_some());
        self.space.on_shortage(now, available);
        if self.space.awaits_space(now) {
            self.begin_again(now.after(SPACE_RETRY_PAUSE / 8), node);
        } else {
            if !is_known {
                log::error!("snapshot failed, so the log cannot be compacted: {error}");
                self.counts.failed += 1;
            }
            self.fail(now.after(pause), node, replies);
        }
        self.resize_reserve(now);
    }

    fn fail_with(&mut self, now: &Now, cause: &dyn Display, node: &mut Node, out: &mut Vec<Reply>) {
        log::error!("snapshot failed, so the log cannot be compacted: {cause}");
        self.counts.failed += 1;
        self.fail(now.monotonic.after(RETRY_PAUSE), node, out);
    }

    /// Fails the current snapshot, and sends an error to all waiting clients.
    fn fail(&mut self, retry_at: Instant, node: &mut Node, replies: &mut Vec<Reply>) {
        self.abort(node);
        self.has_failed = true;
        self.is_wanted = false;
        self.retry_at = retry_at;
        let answer = Answer::Refused(Refusal::SnapshotFailed);
        let waiting = self.waiting.drain(..).chain(self.wanted.drain(..));
        replies.extend(waiting.map(|to| Reply { to, answer }));
    }
}

/// Submits the items that changed before the walk reached them. Returns the number of chunks.
fn send_strays(jobs: &mut Vec<SnapshotJob>, node: &mut Node) -> usize {
    let mut chunks = 0;
    while let Some((items, strays)) = node.storage().snapshot_walk().take_strays() {
        jobs.push(SnapshotJob::Items(items, strays));
        chunks += 1;
    }
    chunks
}

#[cfg(test)]
mod tests;
