//! The write path of the log: group commit, the queue of records, and the log thread.

use std::sync::Arc;
use std::time::Duration;

use kvorum_protocol::LogIndex;

use crate::clock;
use crate::workers::wal::{LogThread, SyncTimes};
use kvorum_core::{Instant, NextSegment, Node, Now, Output, Record, Writers};
use kvorum_storage::wal::WalError;
use kvorum_storage::{GROUP_BYTES_MAX, GroupCommit, LogQueue, LogTail};

/// Prefetch limit: the items of more writes would be evicted from the CPU cache before they are
/// applied.
const PREFETCHED_WRITES_MAX: usize = 256;

/// Passes the core's records to the log thread, in groups.
pub struct LogWriter {
    queue: LogQueue,
    group_commit: GroupCommit,
    thread: LogThread,
    /// The busy-polling window, derived from the last group.
    busy_poll_window: Duration,
    is_disk_full: bool,
}

/// The log thread's progress since the last check.
pub(super) struct Progress {
    /// Bytes appended since the process started.
    pub appended_bytes: u64,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// The end of the durable log, if a group has completed.
    pub durable: Option<LogTail>,
}

impl LogWriter {
    /// Creates a writer that continues the log of `node`.
    pub(super) fn new(node: &Node, thread: LogThread) -> LogWriter {
        LogWriter {
            queue: LogQueue::new(node, GROUP_BYTES_MAX),
            group_commit: GroupCommit::default(),
            thread,
            busy_poll_window: Duration::ZERO,
            is_disk_full: false,
        }
    }

    /// Whether records are queued or being written.
    pub fn is_busy(&self) -> bool {
        self.queue.is_busy()
    }

    /// Whether the log's next segment could not be created.
    pub(super) fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Returns how long the reactor should busy-poll while writes are in flight.
    pub fn busy_poll_window(&self) -> Duration {
        self.busy_poll_window
    }

    /// Returns the disk latency statistics.
    pub fn sync_times(&self) -> Arc<SyncTimes> {
        self.thread.times()
    }

    /// Returns until when group commit keeps the batch open, if it does.
    pub fn gathers_until(&self) -> Option<Instant> {
        self.group_commit.deadline()
    }

    /// Returns when the open batch must be sealed.
    pub(super) fn deadline(&self, node: &Node) -> Instant {
        self.gathers_until().unwrap_or(self.queue.growth_ends(node))
    }

    /// Returns the number of writers in one half, if group commit halves them.
    pub fn half_of_writers(&self) -> Option<usize> {
        self.group_commit.half()
    }

    /// Records for group commit that `answered` of `waiting` writes completed. `times` are the
    /// start, the end of applying, and the end of sending.
    pub fn record_replies(&mut self, waiting: usize, answered: usize, times: [Instant; 3]) {
        self.group_commit.note_answers(waiting, answered, times);
    }

    /// Reserves the log space that the core needs, and returns whether group commit waits for more
    /// writes.
    pub fn keeps_batch_open(&mut self, node: &mut Node) -> bool {
        if let Some(batch_bytes) = node.take_wanted_capacity() {
            self.thread.make_space(batch_bytes);
        }
        let may_gather = !self.is_busy() && node.records().is_empty();
        may_gather && self.group_commit.gathers(node.writers(), clock::monotonic)
    }

    /// Seals the open batch into `out`, unless it should grow while the disk is busy. Returns
    /// whether it did.
    pub fn seal(&mut self, now: &Now, node: &mut Node, out: &mut Output) -> bool {
        let waiting = node.writers().waiting;
        let is_sealed = self.queue.seal(now, node, out);
        if is_sealed {
            self.group_commit.note_seal(waiting);
        }
        is_sealed
    }

    /// Queues the records in `out`.
    pub(super) fn push(&mut self, out: &mut Output) {
        self.queue.push(&mut out.records);
    }

    /// Passes the next group of records to the log thread, unless it is busy. If the reactor would
    /// only wait for the disk now, prefetches the items that the batch changes. `writers` is the
    /// count from before the seal, and `is_idle` means that no connection is ready.
    pub fn write(&mut self, node: &mut Node, writers: Writers, is_idle: bool) {
        let Some(group) = self.queue.next_group(node.status().committed) else { return };
        let prefetches = is_idle
            && node.leads()
            && writers.open == writers.waiting
            && writers.open <= PREFETCHED_WRITES_MAX;
        let last = group.records.last().filter(|_| prefetches).cloned();
        self.thread.submit(group);
        if let Some((_, Record::Batch(batch))) = last {
            node.prefetch(&batch);
        }
    }

    /// Reports durable records to the core. Returns `None` if the log thread has made no progress.
    pub(super) fn take_progress(&mut self, node: &mut Node) -> Result<Option<Progress>, WalError> {
        let Some(status) = self.thread.status()? else { return Ok(None) };
        self.is_disk_full = status.next_segment == NextSegment::Lacking;
        let durable = self.queue.on_status(&status, node);
        if durable.is_some() {
            let timing = self.thread.timing();
            self.group_commit.note_sync(timing.sync_time);
            self.busy_poll_window = timing.window;
        }
        let (appended_bytes, log_bytes) = (status.appended_bytes, status.log_bytes);
        Ok(Some(Progress { appended_bytes, log_bytes, durable }))
    }

    /// Drops the log segments up to an index that a snapshot covers.
    pub(super) fn compact(&mut self, upto: LogIndex) {
        self.thread.release(upto);
    }

    /// Stops the log thread.
    ///
    /// # Errors
    /// The last writes may not be durable.
    pub fn stop(&mut self) -> Result<(), WalError> {
        self.thread.stop()
    }
}
