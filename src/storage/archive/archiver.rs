//! Copies a node's committed log and some of its snapshots to the archive, in steps.
//!
//! The archiver reads the data directory like a lagging member, so the node does no work for an
//! archived entry. The node only sends [`Order`]s and receives [`Progress`]. It keeps its log for
//! the archiver up to a limit. Beyond that the archive has a *gap*, and continues from the node's
//! newest snapshot.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::{Fetch, LogEnd};
use kvorum_protocol::{Batch, LogIndex, LogTimeMs, Term};

use super::directory::Directory;
use super::error::ArchiveError;
use super::inventory::Base;
use super::point::{age, continues};
use crate::disk::Disk;
use crate::snapshot::{self, Incoming, PartReader, SnapshotError, SnapshotInfo, snapshot_name};
use crate::wal::{Fetcher, Identity, WalError};

/// The delay before the archive is opened again after an error.
const RETRY_PAUSE_MS: u64 = 1000;

/// The delay before a base is copied again after an error.
const BASE_RETRY_PAUSE_MS: u64 = 30_000;

/// A new base is due when the log after the last one is this many times as large, which bounds the
/// replay of a restore.
const LOG_PER_BASE: u64 = 4;

/// A new base is also due this many times per retention period, so that old files expire.
const BASES_PER_RETENTION: u32 = 4;

/// Bases that are due only by age average at most this many bytes per millisecond (1 MB/s).
const BASE_BYTES_PER_MS: u64 = 1000;

/// The size of one read of a snapshot. The log is copied between the reads.
const BASE_PART_BYTES: usize = 1 << 20;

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

/// Opens the node's directory in the archive.
pub type Opener = Box<dyn FnMut() -> Result<Arc<dyn Disk>, ArchiveError> + Send>;

/// The state of the node's log at one moment.
#[derive(Clone, Debug)]
pub struct Order {
    /// Entries up to here may be compacted.
    pub floor: LogIndex,
    /// The last committed batch.
    pub committed: LogEnd,
    /// The last synced entry. If it is committed, no election can lose it.
    pub durable: LogIndex,
    /// The first index of each term from `floor` to `committed`.
    pub terms: Vec<(LogIndex, Term)>,
    /// The time in milliseconds since 1970.
    pub now_ms: u64,
}

impl Order {
    /// Returns the last entry that can be archived, or 0. A cluster's first entry has no log time,
    /// which a segment needs, so it waits for the second.
    #[must_use]
    pub fn last(&self) -> LogIndex {
        Some(self.committed.index.min(self.durable)).filter(|last| last.0 > 1).unwrap_or_default()
    }
}

/// The state of the archive.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// The archiver needs no entry up to here any more.
    pub copied: LogIndex,
    /// The last batch that can be restored. It lags `copied` until a new run has its base.
    pub restorable: LogEnd,
    /// The next base needs a snapshot after this index, which is that of the node's newest one.
    pub wants_snapshot_after: Option<LogIndex>,
    /// Whether the last attempt to copy the log or a base has failed.
    pub is_failing: bool,
    /// Failed attempts since the process started.
    pub failures: u64,
    /// Gaps since the archiver was created. A server adds the earlier ones.
    pub gaps: u64,
    /// The size of this node's files in the archive.
    pub bytes: u64,
}

/// The directory that is at the archive's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Located {
    /// The one from before, possibly from before a restart.
    Same,
    /// The node's first one, which was present from the start.
    First,
    /// One that replaces another, or that has appeared late.
    Other,
}

/// The archiver's connection to its node.
pub trait Feed {
    /// Checks the archive's disk before each write.
    ///
    /// # Errors
    /// The disk is absent.
    fn locate(&mut self) -> Result<Located, ArchiveError> {
        Ok(Located::Same)
    }

    /// Checks that the archive may grow by `bytes`.
    ///
    /// # Errors
    /// It shares the data's disk, and the data needs the space.
    fn claim_space(&mut self, _bytes: u64) -> Result<(), ArchiveError> {
        Ok(())
    }

    /// Returns the newest order.
    fn order(&mut self) -> Order;

    /// Receives the progress after each change.
    fn report(&mut self, progress: &Progress);
}

/// Copies a data directory to an archive. Its steps block on both disks.
pub struct Archiver {
    config: ArchiveConfig,
    local: Arc<dyn Disk>,
    open: Opener,
    /// `None` at first, and after an error in copying the log.
    directory: Option<Directory>,
    fetcher: Fetcher,
    /// Whether the node's log cannot continue the archived one.
    is_cut_off: bool,
    /// Whether history is due that an empty directory lacks.
    is_late: bool,
    /// The ends of the last gap, which a retry must not count again.
    last_gap: Option<(LogIndex, LogIndex)>,
    /// The times of the last failures, until an attempt succeeds.
    log_failed_at: Option<u64>,
    base_failed_at: Option<u64>,
    /// The index of the node's newest snapshot at the last check, or 0.
    newest_seen: LogIndex,
    /// A snapshot of the node that is damaged.
    rejected: Option<LogIndex>,
    progress: Progress,
}

impl Archiver {
    /// Creates an archiver for the data directory `local`. Does no I/O.
    #[must_use]
    pub fn new(config: ArchiveConfig, local: Arc<dyn Disk>, open: Opener) -> Archiver {
        Archiver {
            config,
            fetcher: Fetcher::new(Arc::clone(&local)),
            local,
            open,
            directory: None,
            is_cut_off: false,
            is_late: false,
            last_gap: None,
            log_failed_at: None,
            base_failed_at: None,
            newest_seen: LogIndex(0),
            rejected: None,
            progress: Progress::default(),
        }
    }

    /// Copies one write's worth of the log, and a base if one is due. Returns whether the next step
    /// has work without a new order.
    pub fn step(&mut self, feed: &mut dyn Feed) -> bool {
        let order = feed.order();
        let mut has_more = self.step_log(&order, feed);
        let mut wants_snapshot = self.is_cut_off;
        if self.is_cut_off || !self.is_base_due(&order) {
            self.base_failed_at.take_if(|_| self.directory.is_some());
        } else if may_retry(self.base_failed_at, BASE_RETRY_PAUSE_MS, &order) {
            let result = self.copy_base(feed);
            has_more |= matches!(result, Ok(true));
            wants_snapshot = matches!(result, Ok(false));
            self.base_failed_at = self.note(result.err(), self.base_failed_at, &order);
        }
        self.progress.wants_snapshot_after = wants_snapshot.then_some(self.newest_seen);
        self.report(feed);
        has_more
    }

    /// Copies the next batches, and handles errors. Returns whether more are waiting.
    fn step_log(&mut self, order: &Order, feed: &mut dyn Feed) -> bool {
        if !may_retry(self.log_failed_at, RETRY_PAUSE_MS, order) {
            return false;
        }
        let result = self.copy_log(order, feed);
        let has_more = matches!(result, Ok(true));
        self.log_failed_at = self.note(result.err(), self.log_failed_at, order);
        self.report(feed);
        has_more
    }

    /// Counts the error of an attempt, and logs the first error of a series and the end of the
    /// series. `failed_at` is the result of the previous call for this kind of attempt.
    fn note(
        &mut self,
        error: Option<ArchiveError>,
        failed_at: Option<u64>,
        order: &Order,
    ) -> Option<u64> {
        match (&error, failed_at) {
            (Some(error), None) => log::error!("archiving failed and will be retried: {error}"),
            (None, Some(_)) => log::info!("archiving has resumed"),
            (Some(_), Some(_)) | (None, None) => {}
        }
        self.progress.failures += u64::from(error.is_some());
        error.map(|_| order.now_ms)
    }

    fn report(&mut self, feed: &mut dyn Feed) {
        let progress = &mut self.progress;
        progress.is_failing = self.log_failed_at.or(self.base_failed_at).is_some();
        if let Some(directory) = &self.directory
            && let Some(end) = directory.end()
        {
            (progress.copied, progress.bytes) = (end.index, directory.bytes());
            if self.is_cut_off {
                // The archived indexes may now name other entries.
                progress.restorable.index = LogIndex(0);
            } else if directory.has_base() {
                progress.restorable = end;
            }
        }
        feed.report(progress);
    }

    // The log

    /// Returns whether more batches are waiting. After an error, the directory is closed.
    fn copy_log(&mut self, order: &Order, feed: &mut dyn Feed) -> Result<bool, ArchiveError> {
        let retention_ms = milliseconds(self.config.retention);
        let keep_from = LogTimeMs(order.now_ms.saturating_sub(retention_ms));
        let (open, located) = (self.directory.take(), feed.locate()?);
        if located != Located::Same {
            (self.is_late, self.is_cut_off) = (located == Located::Other, false);
            self.progress.restorable = LogEnd::default();
        }
        let mut directory = match open.filter(|_| located == Located::Same) {
            Some(directory) => directory,
            None => self.open_directory(keep_from)?,
        };
        directory.check_exists()?;
        directory.prune(keep_from)?;
        let mut has_more = false;
        if let Some(end) = self.position(&mut directory, order, feed)?
            && end.index < order.last()
        {
            let batches = self.fetch(&end, order)?;
            if !batches.is_empty() {
                feed.claim_space(batches.iter().map(|it| it.bytes().len() as u64).sum())?;
                directory.append(&batches, self.config.sizes.segment_bytes)?;
            }
            has_more = directory.end().is_some_and(|end| end.index < order.last());
        }
        self.directory = Some(directory);
        Ok(has_more)
    }

    fn open_directory(&mut self, keep_from: LogTimeMs) -> Result<Directory, ArchiveError> {
        let directory = Directory::open((self.open)()?, self.config.identity.cluster, keep_from)?;
        if let Some(damage) = directory.damage().filter(|_| self.log_failed_at.is_none()) {
            log::warn!("{damage}; `kvorum wal ranges` shows what can still be restored");
        }
        Ok(directory)
    }

    /// Returns the position after which to copy. Starts a new run if the node's log does not
    /// continue the current one. Returns `None` while that needs a newer snapshot.
    fn position(
        &mut self,
        directory: &mut Directory,
        order: &Order,
        feed: &mut dyn Feed,
    ) -> Result<Option<LogEnd>, ArchiveError> {
        let former = directory.end();
        if let Some(end) = former {
            // A node that runs without fsync, or on a disk that was rolled back, can lose committed
            // entries, and then writes others in their place.
            let has_diverged =
                order.committed.index <= end.index && order.committed.time > end.time;
            self.is_cut_off |= has_diverged || end.index < order.floor;
            if !self.is_cut_off {
                return Ok(former);
            }
        }
        let start = match self.newest_snapshot()? {
            _ if self.is_late && former.is_none() && order.floor == LogIndex(0) => {
                LogEnd::default()
            }
            Some(newest) if former.is_none_or(|end| age(&newest.end) > age(&end)) => newest.end,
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
                 continues from there; it resumes with the snapshot at version {}",
                start.index
            );
        }
        directory.restart(start);
        self.is_cut_off = false;
        Ok(Some(start))
    }

    /// Reads the batches after `end`. Returns none if the node's log does not continue from there.
    fn fetch(&mut self, end: &LogEnd, order: &Order) -> Result<Vec<Batch>, ArchiveError> {
        let fetch = Fetch {
            member: self.config.identity.node,
            from: end.index.next(),
            end: order.last().next(),
            bytes_max: self.config.sizes.write_bytes,
            terms: order.terms.clone(),
        };
        let fetched = self.fetcher.fetch(&fetch).or_else(|_| {
            // The last fetch may have ended in a segment that has been recycled since.
            self.fetcher = Fetcher::new(Arc::clone(&self.local));
            self.fetcher.fetch(&fetch)
        });
        match fetched {
            Ok(batches) if batches.first().is_some_and(|first| continues(end, first.header())) => {
                return Ok(batches);
            }
            Ok(_) => {}
            Err(error @ (WalError::Corrupt { .. } | WalError::Missing { .. })) => {
                log::error!("cannot archive the log: {}", error.finding());
            }
            Err(error) => return Err(error.into()),
        }
        self.is_cut_off = true;
        Ok(Vec::new())
    }

    // Bases

    /// Returns the node's newest snapshot, unless it is damaged or has just been replaced.
    fn newest_snapshot(&mut self) -> Result<Option<Base>, SnapshotError> {
        let newest = snapshot::list(&*self.local).and_then(|snapshots| {
            let newest = snapshots.into_iter().next();
            self.newest_seen = newest.as_ref().map_or(LogIndex(0), |newest| newest.index);
            let newest = newest.filter(|newest| Some(newest.index) != self.rejected);
            newest.map(|newest| Base::open(&*self.local, newest)).transpose()
        });
        match newest {
            Err(SnapshotError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
                Ok(None)
            }
            Err(error @ SnapshotError::Io { .. }) => Err(error),
            newest => Ok(newest.unwrap_or(None)),
        }
    }

    fn is_base_due(&self, order: &Order) -> bool {
        let Some(directory) = &self.directory else { return false };
        let Some(end) = directory.end() else { return false };
        let Some(base) = directory.anchor() else { return true };
        let log_bytes_max = base.base_bytes.saturating_mul(LOG_PER_BASE);
        let is_long = base.log_bytes >= log_bytes_max.max(self.config.sizes.base_log_bytes_min);
        let interval_ms = milliseconds(self.config.retention / BASES_PER_RETENTION);
        let interval_ms = interval_ms.max(base.base_bytes / BASE_BYTES_PER_MS);
        let is_old = order.now_ms.saturating_sub(base.end.time.0) >= interval_ms;
        end.index > base.end.index && (is_long || is_old)
    }

    /// Copies and verifies the node's newest snapshot, or returns false if that is too old. Keeps
    /// copying the log meanwhile, because a large snapshot takes minutes.
    fn copy_base(&mut self, feed: &mut dyn Feed) -> Result<bool, ArchiveError> {
        let newest = self.newest_snapshot()?;
        let directory = self.directory.as_ref().expect("a base is due");
        let Some(base) = newest.filter(|newest| directory.is_newer_base(&newest.end)) else {
            return Ok(false);
        };
        let archive = Arc::clone(&directory.disk);
        if archive.free_bytes().is_ok_and(|free| free < base.info.bytes) {
            let (name, full) = (snapshot_name(base.info.index), ErrorKind::StorageFull.into());
            return Err(ArchiveError::io("write", &*archive, &name)(full));
        }
        feed.claim_space(base.info.bytes)?;
        let copied = self.transfer(&base, archive, feed);
        if let Err(SnapshotError::Corrupt { .. } | SnapshotError::Values { .. }) = copied {
            self.rejected = Some(base.info.index);
        }
        let info = copied?.ok_or_else(|| {
            let cause = "it was replaced during the copy, and the data needs its space; enlarge \
                         the data's disk, or use a faster one for the archive";
            ArchiveError::io("copy", &*self.local, &base.info.name())(std::io::Error::other(cause))
        })?;
        log::info!("archived the snapshot at version {} ({} bytes)", info.index, info.bytes);
        if let Some(directory) = &mut self.directory {
            directory.add_base(Base { info, ..base });
        }
        Ok(true)
    }

    /// Copies a snapshot byte for byte, as a follower receives one, and verifies the copy. Returns
    /// `None` if the snapshot has been replaced, and the next one needs its space.
    fn transfer(
        &mut self,
        base: &Base,
        archive: Arc<dyn Disk>,
        feed: &mut dyn Feed,
    ) -> Result<Option<SnapshotInfo>, SnapshotError> {
        let mut source = PartReader::new(Arc::clone(&self.local), BASE_PART_BYTES);
        let mut copy = Incoming::create(archive, base.info.index)?;
        while copy.offset() < base.info.bytes {
            if self
                .local
                .free_bytes()
                .is_ok_and(|free| free < base.info.bytes + base.info.bytes / 4)
                && self.local.list().is_ok_and(|names| !names.contains(&base.info.name()))
            {
                return Ok(None);
            }
            let part = source.read(Some(base.info.index), copy.offset())?;
            copy.write(part.offset, &part.bytes)?;
            // After an error, this copy still holds the lock that opening the directory needs.
            if self.directory.is_some() {
                self.step_log(&feed.order(), feed);
            }
        }
        copy.finish(Some(base.cluster)).map(Some)
    }
}

/// Whether the pause after a failure has passed. The clock may have jumped in either direction.
fn may_retry(failed_at: Option<u64>, pause_ms: u64, order: &Order) -> bool {
    failed_at.is_none_or(|failed_at| order.now_ms.abs_diff(failed_at) >= pause_ms)
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
