//! Copies a node's committed log and some of its snapshots to the archive, in steps.
//!
//! The archiver reads the data directory like a lagging member, so the node does no work for an
//! archived entry. The node only sends [`Order`]s and receives [`Progress`]. It keeps its log for
//! the archiver up to a limit. Beyond that the archive has a *gap*, and continues from the node's
//! newest snapshot.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, LogIndex};

use super::bucket::{BucketConfig, SharedBucket};
use super::destination::{Destination, Permits};
use super::directory::{Opener, OwnDirectory};
use super::error::ArchiveError;
use super::feed::{Feed, Located, Order, Progress, Role};
use super::inventory::Base;
use super::local::Local;
use super::point::{Checkpoint, continues};
use super::retention::{Mark, Retention};
use crate::disk::Disk;
use crate::snapshot::{Reader, SnapshotError};
use crate::wal::{Identity, WalError};

/// The delay before the archive is opened again after an error is this fraction of the time since
/// the first one, within bounds. Requests to a bucket cost money.
const RETRY_PAUSE_DIVISOR: u64 = 16;
const RETRY_PAUSE_MS_MIN: u64 = 1000;
const RETRY_PAUSE_MS_MAX: u64 = 15_000;

/// The delay before a base is copied again after an error.
const BASE_RETRY_PAUSE_MS: u64 = 30_000;

/// A new base is due when the log after the last one is this many times as large, which bounds the
/// replay of a restore.
const LOG_PER_BASE: u64 = 4;

/// A new base is also due this many times per retention period, so that old files expire.
const BASES_PER_RETENTION: u64 = 4;

/// Bases that are due only by age average at most this many bytes per millisecond (1 MB/s).
const BASE_BYTES_PER_MS: u64 = 1000;

/// The checkpoints of this many orders are kept, because the synced log can lag the state.
const CHECKPOINTS_MAX: usize = 16;

/// The settings of an archiver.
pub struct ArchiveConfig {
    /// The node whose data is archived.
    pub identity: Identity,
    /// How far back every point can be restored.
    pub retention: Duration,
    /// The sizes of writes and files.
    pub sizes: ArchiveSizes,
}

/// The sizes of writes and files. The default is for servers.
#[derive(Clone, Copy, Debug)]
pub struct ArchiveSizes {
    /// The most log bytes per write, unless one batch is larger.
    pub write_bytes: usize,
    /// A segment is closed at this size.
    pub segment_bytes: u64,
    /// The log size after a base from which the next one can be due by size.
    pub base_log_bytes_min: u64,
}

impl Default for ArchiveSizes {
    fn default() -> ArchiveSizes {
        ArchiveSizes {
            write_bytes: 8 << 20,
            segment_bytes: 64 << 20,
            base_log_bytes_min: 256 << 20,
        }
    }
}

/// Copies a data directory to an archive. Its steps block on the disks and on the network.
pub struct Archiver {
    config: ArchiveConfig,
    local: Local,
    retention: Retention,
    destination: Box<dyn Destination>,
    /// The destination's last answer; `None` at first, and after an error in copying the log.
    permits: Option<Permits>,
    /// Whether the node's log cannot continue the archived one.
    is_cut_off: bool,
    /// Whether an empty archive should already have had the earlier writes.
    is_late: bool,
    /// The ends of the last gap, which a retry must not count again.
    last_gap: Option<(LogIndex, LogIndex)>,
    /// The last failures, until an attempt succeeds.
    log_failure: Option<Failure>,
    base_failure: Option<Failure>,
    /// The newest one last.
    checkpoints: VecDeque<Checkpoint>,
    progress: Progress,
}

struct Failure {
    at_ms: u64,
    /// The time of the first error of the series.
    since_ms: u64,
    message: Arc<str>,
}

impl Failure {
    fn is_retry_due(&self, order: &Order) -> bool {
        let pause_ms = self.at_ms.saturating_sub(self.since_ms) / RETRY_PAUSE_DIVISOR;
        order.has_passed(pause_ms.clamp(RETRY_PAUSE_MS_MIN, RETRY_PAUSE_MS_MAX), Some(self.at_ms))
    }
}

/// The result of an attempt to copy a base.
enum Copied {
    Base,
    /// The node's newest snapshot is too old.
    NeedsSnapshot,
    /// Another member has taken over.
    Abandoned,
}

impl Archiver {
    /// Creates an archiver from the data directory `local` to the node's own directory in an
    /// archive. Does no I/O.
    #[must_use]
    pub fn new(config: ArchiveConfig, local: Arc<dyn Disk>, open: Opener) -> Archiver {
        let directory =
            OwnDirectory::new(open, config.identity.cluster, config.sizes.segment_bytes);
        Archiver::to(config, local, Box::new(directory))
    }

    /// Like `new`, for a bucket that all members of the group share.
    #[must_use]
    pub fn to_bucket(
        config: ArchiveConfig,
        local: Arc<dyn Disk>,
        bucket: BucketConfig,
    ) -> Archiver {
        let bucket = SharedBucket::new(bucket, config.identity.cluster, config.sizes.write_bytes);
        Archiver::to(config, local, Box::new(bucket))
    }

    fn to(
        config: ArchiveConfig,
        local: Arc<dyn Disk>,
        destination: Box<dyn Destination>,
    ) -> Archiver {
        Archiver {
            local: Local::new(local, config.identity.node),
            retention: Retention::new(config.retention, Vec::new()),
            config,
            destination,
            permits: None,
            is_cut_off: false,
            is_late: false,
            last_gap: None,
            log_failure: None,
            base_failure: None,
            checkpoints: VecDeque::new(),
            progress: Progress::default(),
        }
    }

    /// Continues with the last value of [`Progress::marks`] from before a restart.
    pub fn remember(&mut self, marks: Arc<[Mark]>) {
        self.retention.marks = marks.to_vec();
        self.progress.marks = marks;
    }

    /// Copies one write's worth of the log, and a base if one is due. Returns whether the next step
    /// has work without a new order.
    pub fn step(&mut self, feed: &mut dyn Feed) -> bool {
        let order = feed.order();
        let mut has_more = self.step_log(&order, feed);
        let mut wants_snapshot = self.is_cut_off;
        if self.is_cut_off || !self.is_base_due() {
            self.base_failure.take_if(|_| self.permits.is_some());
        } else if order
            .has_passed(BASE_RETRY_PAUSE_MS, self.base_failure.as_ref().map(|it| it.at_ms))
        {
            let result = self.copy_base(feed);
            has_more |= matches!(result, Ok(Copied::Base));
            wants_snapshot = matches!(result, Ok(Copied::NeedsSnapshot));
            let before = self.base_failure.take();
            self.base_failure = self.note(result.err(), before, &feed.order());
        }
        self.progress.wants_snapshot_after = wants_snapshot.then_some(self.local.newest_seen);
        self.report(feed);
        has_more
    }

    /// Copies the next batches, and handles errors. Returns whether more work is waiting.
    fn step_log(&mut self, order: &Order, feed: &mut dyn Feed) -> bool {
        let checkpoint = order.checkpoint().filter(|it| self.checkpoints.back() != Some(it));
        self.checkpoints.extend(checkpoint);
        self.checkpoints.drain(..self.checkpoints.len().saturating_sub(CHECKPOINTS_MAX));
        if self.retention.advance(order) || self.progress.marks.is_empty() {
            self.progress.marks = self.retention.marks[..].into();
        }
        if self.log_failure.as_ref().is_some_and(|it| !it.is_retry_due(order)) {
            return false;
        }
        let result = self.copy_log(order, feed);
        if result.is_err() {
            self.permits = None;
            self.destination.close();
        }
        let (has_more, before) = (matches!(result, Ok(true)), self.log_failure.take());
        self.log_failure = self.note(result.err(), before, order);
        self.report(feed);
        has_more
    }

    /// Counts the error of an attempt, and logs the first error of a series and the end of the
    /// series. `before` is the result of the previous call for this kind of attempt.
    fn note(
        &mut self,
        error: Option<ArchiveError>,
        before: Option<Failure>,
        order: &Order,
    ) -> Option<Failure> {
        let since_ms = before.as_ref().map_or(order.now_ms, |it| it.since_ms);
        match (&error, before) {
            (Some(error), None) => log::error!("archiving failed and will be retried: {error}"),
            (None, Some(_)) => log::info!("archiving has resumed"),
            (Some(_), Some(_)) | (None, None) => {}
        }
        self.progress.failures += u64::from(error.is_some());
        error.map(|error| Failure {
            at_ms: order.now_ms,
            since_ms,
            message: error.to_string().into(),
        })
    }

    fn report(&mut self, feed: &mut dyn Feed) {
        let progress = &mut self.progress;
        let failure = self.log_failure.as_ref().or(self.base_failure.as_ref());
        progress.failure = failure.map(|it| Arc::clone(&it.message));
        progress.seen_at_ms = None;
        if let Some(end) = self.permits.and_then(|_| self.destination.end()) {
            progress.copied = end.index;
            self.destination.describe(progress);
            if self.is_cut_off {
                // The archived indexes may now name other entries.
                progress.restorable.index = LogIndex(0);
            }
        }
        feed.report(progress);
    }

    // The log

    /// Returns whether more work is waiting.
    fn copy_log(&mut self, order: &Order, feed: &mut dyn Feed) -> Result<bool, ArchiveError> {
        let located = feed.locate()?;
        if located != Located::Same {
            self.is_late = located == Located::Other;
            self.is_cut_off = false;
            self.progress.restorable = LogEnd::default();
            self.destination.close();
        }
        let before = self.destination.end();
        let permits = self.destination.prepare(order, &mut self.local, &mut self.retention)?;
        self.permits = Some(permits);
        self.progress.failures += u64::from(permits.has_failed);
        self.is_late |= permits.is_late;
        self.progress.gaps += u64::from(permits.has_new_gap);
        if permits.has_new_gap || self.destination.end().is_none() {
            self.progress.restorable = LogEnd::default();
        }
        // Another member may have continued the archive.
        let is_unchanged = before.is_none_or(|_| before == self.destination.end());
        self.is_cut_off &= (permits.log || permits.bases) && is_unchanged;
        // A new run needs a base.
        if !permits.log || self.is_cut_off && !permits.bases {
            return Ok(permits.has_more);
        }
        let Some(end) = self.position(order, feed)?.filter(|end| end.index < order.last()) else {
            return Ok(permits.has_more);
        };
        let batches = self.fetch(&end, order)?;
        if let Some(last) = batches.last().map(|batch| batch.header().last_index()) {
            feed.claim_space(batches.iter().map(|it| it.bytes().len() as u64).sum())?;
            let is_within = |it: &&Checkpoint| end.index < it.index && it.index <= last;
            self.destination.append(&batches, self.checkpoints.iter().rfind(is_within).copied())?;
            self.retention.note(self.destination.end());
        }
        Ok(permits.has_more || self.destination.end().is_some_and(|end| end.index < order.last()))
    }

    /// Returns the position after which to copy. Starts a new run if the node's log does not
    /// continue the current one. Returns `None` while that needs a newer snapshot.
    fn position(
        &mut self,
        order: &Order,
        feed: &mut dyn Feed,
    ) -> Result<Option<LogEnd>, ArchiveError> {
        let former = self.destination.end();
        // A leader has all committed entries of its history.
        let has_diverged = former.is_some_and(|end| {
            order.has_diverged_from(&end)
                || order.role == Role::Leader && order.committed.index < end.index
        });
        let mut branch = None;
        if let Some(end) = former {
            self.is_cut_off |= has_diverged || end.index < order.floor;
            if !self.is_cut_off {
                return Ok(former);
            }
            branch = self.local.next_batch(&end, order)?.filter(|next| !continues(&end, next));
        }
        let start = match self.local.newest_snapshot()? {
            _ if self.is_late && former.is_none() && order.floor == LogIndex(0) => {
                LogEnd::default()
            }
            // The runs overlap, which shows a reader that the new one is no continuation.
            _ if has_diverged && order.committed.index == order.last() => order.committed,
            // So they must if the other history has already passed the archive's end.
            newest if let Some(next) = branch => {
                let index = LogIndex(next.first_index.0 - 1);
                // Without a snapshot there, only the index and the checksum are known.
                let before =
                    LogEnd { index, term: next.term, time: next.log_time, crc: next.prev_crc };
                newest.map(|it| it.end).filter(|end| end.index == index).unwrap_or(before)
            }
            Some(newest) if former.is_none_or(|end| newest.end.index > end.index) => newest.end,
            None if former.is_none() && order.floor == LogIndex(0) => LogEnd::default(),
            _ => {
                self.is_cut_off = true;
                return Ok(None);
            }
        };
        let end = former.map_or(LogIndex(0), |end| end.index);
        let is_gap = end > LogIndex(0) || self.is_late && start.index > LogIndex(0);
        if is_gap && self.last_gap.replace((end, start.index)) != Some((end, start.index)) {
            self.progress.gaps += 1;
            // The count must be durable before the new run is.
            feed.report(&self.progress);
            log::warn!(
                "the archive has a gap after version {end}, because this node's log no longer \
                 continues from there; it resumes after version {}",
                start.index
            );
        }
        self.destination.restart(start);
        self.is_cut_off = false;
        Ok(Some(start))
    }

    /// Reads the batches after `end`. Returns none if the node's log does not continue from there.
    fn fetch(&mut self, end: &LogEnd, order: &Order) -> Result<Vec<Batch>, ArchiveError> {
        match self.local.fetch(end, order, self.config.sizes.write_bytes) {
            Ok(batches) if batches.first().is_some_and(|first| continues(end, first.header())) => {
                return Ok(batches);
            }
            Ok(_) => {}
            Err(error @ WalError::Missing { .. }) => log::warn!(
                "cannot archive the log: {}, usually because the data disk has needed its space; \
                 enlarge that disk, or use a faster archive",
                error.finding()
            ),
            Err(error @ WalError::Corrupt { .. }) => {
                log::error!("cannot archive the log: {}", error.finding());
            }
            Err(error) => return Err(error.into()),
        }
        self.is_cut_off = true;
        Ok(Vec::new())
    }

    // Bases

    fn is_base_due(&self) -> bool {
        let end = self.permits.filter(|it| it.bases).and_then(|_| self.destination.end());
        let Some(end) = end else { return false };
        let Some(base) = self.destination.anchor() else { return true };
        let log_bytes_max = base.base_bytes.saturating_mul(LOG_PER_BASE);
        let is_long = base.log_bytes >= log_bytes_max.max(self.config.sizes.base_log_bytes_min);
        let interval_ms = self.retention.period_ms / BASES_PER_RETENTION;
        let interval_ms = interval_ms.max(base.base_bytes / BASE_BYTES_PER_MS);
        let is_old = self.retention.age_ms(&base.end) >= interval_ms;
        let is_deferred = self.permits.is_some_and(|it| it.defers_base);
        end.index > base.end.index && (is_long || is_old) && !is_deferred
    }

    /// Copies the node's newest snapshot.
    fn copy_base(&mut self, feed: &mut dyn Feed) -> Result<Copied, ArchiveError> {
        let newest = self.local.newest_snapshot()?;
        let Some(base) = newest.filter(|newest| self.destination.is_newer_base(&newest.end)) else {
            return Ok(Copied::NeedsSnapshot);
        };
        let copied = self.transfer(&base, feed);
        if let Err(ArchiveError::Snapshot(
            SnapshotError::Corrupt { .. } | SnapshotError::Values { .. },
        )) = copied
        {
            self.local.rejected = Some(base.info.index);
        }
        if let Ok(Copied::Base) = copied {
            let (index, bytes) = (base.info.index, base.info.bytes);
            log::info!("archived the snapshot at version {index} ({bytes} bytes)");
            if self.permits.is_some() {
                self.destination.add_base(base);
            }
        }
        copied
    }

    /// Verifies a snapshot and copies it byte for byte. Keeps copying the log meanwhile, because a
    /// large snapshot takes minutes.
    fn transfer(&mut self, base: &Base, feed: &mut dyn Feed) -> Result<Copied, ArchiveError> {
        let (local, name, bytes) =
            (Arc::clone(&self.local.disk), base.info.name(), base.info.bytes);
        feed.claim_space(bytes)?;
        let mut source = Reader::open(&*local, &name, Some(base.cluster))?;
        let mut copy = self.destination.create_base(base)?;
        copy.write(source.chunk_bytes(), &mut || {})?;
        let mut has_more = true;
        while has_more {
            if local.free_bytes().is_ok_and(|free| free < bytes + bytes / 4)
                && local.list().is_ok_and(|names| !names.contains(&name))
            {
                let cause = "it was replaced during the copy, and the data needs its space; \
                             enlarge the data's disk, or use a faster archive";
                return Err(ArchiveError::io("copy", &*local, &name)(std::io::Error::other(cause)));
            }
            has_more = source.next_chunk()?.is_some();
            copy.write(source.chunk_bytes(), &mut || _ = self.step_log(&feed.order(), feed))?;
            if self.permits.is_some() || self.destination.reopens_during_copy() {
                self.step_log(&feed.order(), feed);
            }
            if self.permits.is_some_and(|it| !it.bases) {
                return Ok(Copied::Abandoned);
            }
        }
        copy.finish().map(|()| Copied::Base)
    }
}
