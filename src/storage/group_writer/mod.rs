//! Writes groups of records to the log, in separate steps.
//!
//! A group is [staged](GroupWriter::stage), [written](GroupWriter::write) and
//! [synced](GroupWriter::sync); [`status`](GroupWriter::status) then returns the status for the
//! core. Call [`maintain`](GroupWriter::maintain) after each step, for log maintenance.
//!
//! Unless `--fsync` is `always`, a group only goes to the page cache. The core then
//! [requests](GroupWriter::request_sync) syncs, which the caller runs in the background.

use std::time::{Duration, Instant};
use std::{fmt, io};

use kvorum_core::{DirtyFlag, NextSegment, Record, SyncSetting};
use kvorum_protocol::peer::Level;
use kvorum_protocol::{LogIndex, Lsn};

use crate::dirty_flag;
use crate::wal::{LogBudget, SyncJob, WalError, Writer};

/// A background sync starts once this much is unsynced, so that each one is short.
const SYNC_BYTES: u64 = 4 << 20;

/// Writes wait for the disk beyond this much, which bounds the lag of a slow one.
const UNSYNCED_BYTES_MAX: u64 = 32 << 20;

/// Records that are written together.
#[derive(Debug)]
pub struct Group {
    /// The records, with consecutive LSNs.
    pub records: Vec<(Lsn, Record)>,
    /// The commit index, valid for the log that ends with this group. Records store it as a hint.
    pub committed: LogIndex,
}

impl Group {
    /// Returns the number of its entries.
    #[must_use]
    pub fn entries(&self) -> u64 {
        let counts = self.records.iter().map(|(_, record)| match record {
            Record::Batch(batch) => {
                batch.header().last_index().next().0 - batch.header().first_index.0
            }
            _ => 0,
        });
        counts.sum()
    }
}

/// The status of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogStatus {
    /// Every record up to here is durable according to the fsync policy.
    pub durable: Lsn,
    /// Every record up to here is synced.
    pub synced: Lsn,
    /// The number of [stored](GroupWriter::store_flag) flags, and the last one unless it has
    /// failed.
    pub flag: (u64, Option<DirtyFlag>),
    /// The last record with a position in the log, possibly not yet written.
    pub staged: Lsn,
    /// Guaranteed capacity after `staged`.
    pub room_bytes: u64,
    /// The state of the next segment, which may add capacity.
    pub next_segment: NextSegment,
    /// On-disk size of all records appended since the process started.
    pub appended_bytes: u64,
    /// Bytes of all segments that hold records.
    pub log_bytes: u64,
    /// The last [release](GroupWriter::release). `log_bytes` reflects it, except that the last
    /// sealed segment stays until the next one has been synced.
    pub released: LogIndex,
    /// The length of the active segment and of the next one.
    pub open_bytes: [u64; 2],
}

/// Writes one group at a time.
pub struct GroupWriter {
    writer: Writer,
    is_buffered: bool,
    /// The last record that has been reported as durable.
    durable: Lsn,
    /// The core waits for a sync of this record.
    requested: Lsn,
    is_syncing: bool,
    flag: (u64, Option<DirtyFlag>),
    /// Staged records are waiting for disk space.
    is_out_of_space: bool,
    /// A term or vote is staged or written, and not synced.
    has_vote: bool,
    syncs: u64,
}

impl GroupWriter {
    /// Wraps an open log.
    #[must_use]
    pub fn new(mut writer: Writer, fsync: Fsync) -> GroupWriter {
        let is_buffered = fsync != Fsync::Always;
        if is_buffered {
            writer.use_page_cache(fsync != Fsync::REPLICATED);
        }
        GroupWriter {
            is_buffered,
            durable: writer.durable(),
            requested: Lsn(0),
            is_syncing: false,
            flag: (0, None),
            writer,
            is_out_of_space: false,
            has_vote: false,
            syncs: 0,
        }
    }

    /// Stages the next group.
    ///
    /// # Panics
    /// The group does not follow the previous one.
    pub fn stage(&mut self, group: &Group) {
        let is_vote = |(_, record): &_| matches!(record, Record::TermVote { .. });
        self.has_vote |= group.records.iter().any(is_vote);
        self.writer.stage_all(&group.records, group.committed);
    }

    /// Stores the commit index with the next group or mark.
    pub fn set_commit(&mut self, index: LogIndex) {
        self.writer.set_commit(index);
    }

    /// Writes as many staged records as fit. Call `sync` next.
    ///
    /// # Errors
    /// A fatal log error.
    pub fn write(&mut self) -> Result<(), WalError> {
        let written =
            if self.is_buffered { self.writer.write() } else { self.writer.write_for_sync() };
        self.is_out_of_space = match written {
            Ok(_) => false,
            Err(error) if !error.is_fatal() => {
                if !self.is_out_of_space {
                    log::error!("{error}");
                }
                true
            }
            Err(error) => return Err(error),
        };
        Ok(())
    }

    /// Whether a write that lacked space should be retried now.
    #[must_use]
    pub fn has_space_again(&self) -> bool {
        self.is_out_of_space && !self.writer.lacks_next_segment()
    }

    /// Whether [`sync`](GroupWriter::sync) waits for the disk.
    #[must_use]
    pub fn needs_sync(&self) -> bool {
        !self.is_buffered || self.has_vote || self.writer.unsynced_bytes() > UNSYNCED_BYTES_MAX
    }

    /// Syncs the written records if the policy requires it, even while later ones wait for space.
    ///
    /// Terms and votes are always synced. A relaxed `--fsync` may lose writes, but must not allow
    /// two leaders in a term; and peers reject a node that has forgotten a term.
    ///
    /// # Errors
    /// A fatal log error.
    pub fn sync(&mut self) -> Result<(), WalError> {
        if self.needs_sync() {
            self.writer.sync()?;
            self.syncs += 1;
            // The vote may be among the records that did not fit.
            self.has_vote &= self.is_out_of_space;
        }
        self.durable = self.writer.written();
        Ok(())
    }

    /// Asks for a background sync of the records up to `upto`, which need not be staged yet.
    pub fn request_sync(&mut self, upto: Lsn) {
        self.requested = upto;
    }

    /// Starts a background sync if one is due. The caller runs it, and then calls
    /// [`finish_sync`](GroupWriter::finish_sync).
    pub fn begin_sync(&mut self) -> Option<SyncJob> {
        let is_due = self.writer.durable() < self.requested
            || self.writer.unsynced_bytes() >= SYNC_BYTES
            || self.writer.awaits_sync();
        let job = (is_due && !self.is_syncing).then(|| self.writer.sync_job())??;
        self.is_syncing = true;
        Some(job)
    }

    /// Takes the result of a background sync.
    ///
    /// # Errors
    /// A fatal log error.
    pub fn finish_sync(&mut self, job: &SyncJob, result: io::Result<()>) -> Result<(), WalError> {
        self.is_syncing = false;
        self.writer.finish_sync(job, result)
    }

    /// Stores the dirty flag. Without it, the member only confirms synced entries.
    pub fn store_flag(&mut self, flag: DirtyFlag) {
        let disk = &**self.writer.disk();
        let stored = dirty_flag::store(disk, flag);
        if let Some(error) =
            stored.as_ref().err().filter(|_| matches!(self.flag, (0, _) | (_, Some(_))))
        {
            let directory = disk.path("");
            log::warn!(
                "cannot store the dirty flag in {}: {error}; {}; meanwhile, writes wait for syncs",
                directory.display(),
                crate::disk::advice(error)
            );
        }
        self.flag = (self.flag.0 + 1, stored.is_ok().then_some(flag));
    }

    /// Runs log maintenance, and returns when it is next due.
    ///
    /// # Errors
    /// A fatal log error.
    pub fn maintain(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        let writer_at = self.writer.maintain(now)?;
        Ok(writer_at.into_iter().chain(self.has_space_again().then_some(now)).min())
    }

    /// Allows the log to drop entries up to `index`, which snapshots cover and no member needs.
    pub fn release(&mut self, index: LogIndex) {
        self.writer.release(index);
    }

    /// See [`Writer::set_budget`].
    pub fn set_budget(&mut self, budget: LogBudget) {
        self.writer.set_budget(budget);
    }

    /// Tries to make space for a waiting batch of `batch_bytes`.
    pub fn make_space(&mut self, now: Instant, batch_bytes: usize) {
        self.writer.make_space(now, batch_bytes);
    }

    /// Returns the number of syncs of records.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Returns the status of the log.
    #[must_use]
    pub fn status(&self) -> LogStatus {
        LogStatus {
            durable: self.durable,
            synced: self.writer.durable().min(self.durable),
            flag: self.flag,
            staged: self.writer.staged(),
            room_bytes: self.writer.room(),
            next_segment: self.writer.next_segment(),
            appended_bytes: self.writer.appended_bytes(),
            log_bytes: self.writer.log_bytes(),
            released: self.writer.released(),
            open_bytes: self.writer.open_bytes(),
        }
    }

    /// Closes the log: writes and syncs the remaining records, and marks the end. A certain
    /// member then needs no dirty flag.
    ///
    /// # Errors
    /// Writes since the last sync may not be durable, although a relaxed `--fsync` acknowledged
    /// them.
    pub fn close(self) -> Result<(), WalError> {
        let disk = std::sync::Arc::clone(self.writer.disk());
        self.writer.close()?;
        if self.flag.1.is_some_and(|it| it.is_certain && it.level > Level::Always) {
            // If the flag stays, the next start is only uncertain.
            _ = dirty_flag::store(&*disk, DirtyFlag::default());
        }
        Ok(())
    }
}

/// When a write counts as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// After fdatasync.
    Always,
    /// Once it is written; fdatasync follows at this interval in milliseconds. 0 is
    /// [`Fsync::REPLICATED`].
    EveryMs(u64),
    /// Once it is written; the operating system decides when it reaches the disk.
    Never,
}

impl Fsync {
    /// Once all voters have written it, or a majority has synced it; fdatasync follows at once.
    pub const REPLICATED: Fsync = Fsync::EveryMs(0);

    /// Returns the setting of the core.
    #[must_use]
    pub fn setting(self) -> SyncSetting {
        let (level, interval) = match self {
            Fsync::Always => (Level::Always, None),
            Fsync::REPLICATED => (Level::Replicated, None),
            Fsync::EveryMs(ms) => (Level::Relaxed, Some(Duration::from_millis(ms))),
            Fsync::Never => (Level::Relaxed, None),
        };
        SyncSetting { level, interval }
    }
}

impl fmt::Display for Fsync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fsync::Always => f.write_str("always"),
            &Fsync::REPLICATED => f.write_str("replicated"),
            Fsync::EveryMs(ms) => write!(f, "{ms}"),
            Fsync::Never => f.write_str("never"),
        }
    }
}

#[cfg(test)]
mod tests;
