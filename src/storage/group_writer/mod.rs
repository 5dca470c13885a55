//! Writes groups of records to the log, in separate steps.
//!
//! A group is [staged](GroupWriter::stage), [written](GroupWriter::write) and
//! [synced](GroupWriter::sync); [`status`](GroupWriter::status) then returns the status for the
//! core. Call [`maintain`](GroupWriter::maintain) after each step, for log maintenance.

use std::fmt;
use std::time::{Duration, Instant};

use kvorum_core::{NextSegment, Record};
use kvorum_protocol::{LogIndex, Lsn};

use crate::wal::{LogBudget, WalError, Writer};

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
    /// The length of the active segment and of the next one.
    pub open_bytes: u64,
}

/// Writes one group at a time.
pub struct GroupWriter {
    writer: Writer,
    fsync: Fsync,
    /// With a sync interval: the time of the oldest unsynced write.
    unsynced_since: Option<Instant>,
    /// Staged records are waiting for disk space.
    is_out_of_space: bool,
    /// A term or vote is staged or written, and not synced.
    has_vote: bool,
    syncs: u64,
}

impl GroupWriter {
    /// Wraps an open log.
    #[must_use]
    pub fn new(writer: Writer, fsync: Fsync) -> GroupWriter {
        let (is_out_of_space, has_vote) = (false, false);
        GroupWriter { writer, fsync, unsynced_since: None, is_out_of_space, has_vote, syncs: 0 }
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

    /// Writes as many staged records as fit. Call `sync` next.
    ///
    /// # Errors
    /// A fatal log error.
    pub fn write(&mut self) -> Result<(), WalError> {
        let written = match self.fsync {
            Fsync::Always => self.writer.write_for_sync(),
            Fsync::EveryMs(_) | Fsync::Never => self.writer.write(),
        };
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

    /// Syncs the written records if the policy requires it, even while later ones wait for space.
    ///
    /// Terms and votes are always synced. A relaxed `--fsync` may lose writes, but must not allow
    /// two leaders in a term; and peers reject a node that has forgotten a term.
    ///
    /// # Errors
    /// A fatal log error.
    pub fn sync(&mut self) -> Result<(), WalError> {
        if self.has_vote || self.fsync == Fsync::Always {
            self.writer.sync()?;
            self.syncs += 1;
            // The vote may be among the records that did not fit.
            self.has_vote &= self.is_out_of_space;
        }
        Ok(())
    }

    /// Runs log maintenance, and returns when it is next due.
    ///
    /// # Errors
    /// A fatal log error.
    pub fn maintain(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        let sync_at = self.sync_late(now)?;
        // After the sync, because only durable records are marked.
        let writer_at = self.writer.maintain(now)?;
        let write_at = self.has_space_again().then_some(now);
        Ok([sync_at, writer_at, write_at].into_iter().flatten().min())
    }

    fn sync_late(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        let Fsync::EveryMs(ms) = self.fsync else { return Ok(None) };
        if self.writer.durable() < self.writer.written() {
            let due = *self.unsynced_since.get_or_insert(now) + Duration::from_millis(ms);
            if now < due {
                return Ok(Some(due));
            }
            self.writer.sync()?;
            self.syncs += 1;
        }
        self.unsynced_since = None;
        Ok(None)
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
        let durable = match self.fsync {
            Fsync::Always => self.writer.durable(),
            Fsync::EveryMs(_) | Fsync::Never => self.writer.written(),
        };
        LogStatus {
            durable,
            staged: self.writer.staged(),
            room_bytes: self.writer.room(),
            next_segment: self.writer.next_segment(),
            appended_bytes: self.writer.appended_bytes(),
            log_bytes: self.writer.log_bytes(),
            open_bytes: self.writer.open_bytes(),
        }
    }

    /// Closes the log: writes and syncs the remaining records, and marks the end.
    ///
    /// # Errors
    /// Writes since the last sync may not be durable, although a relaxed `--fsync` acknowledged
    /// them.
    pub fn close(self) -> Result<(), WalError> {
        self.writer.close().map(drop)
    }
}

/// When a write counts as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// After fdatasync.
    Always,
    /// Once it is written; fdatasync follows at this interval in milliseconds, at least 1.
    EveryMs(u64),
    /// Once it is written; the operating system decides when it reaches the disk.
    Never,
}

impl fmt::Display for Fsync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fsync::Always => f.write_str("always"),
            Fsync::EveryMs(ms) => write!(f, "{ms}"),
            Fsync::Never => f.write_str("never"),
        }
    }
}

#[cfg(test)]
mod tests;
