//! What becomes of a group of records on the disk, step by step.
//!
//! A group is [staged](GroupWriter::stage), [written](GroupWriter::write) and
//! [synced](GroupWriter::sync); [`news`](GroupWriter::news) are for the core then. After each step
//! comes [`tend`](GroupWriter::tend), for what the log needs beside its records.

use std::time::{Duration, Instant};

use kvorum_protocol::{LogIndex, Lsn};

use super::Group;
use crate::config::Fsync;
use crate::core::{NextSegment, Record};
use crate::wal::{WalError, Writer};

/// How the log stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogNews {
    /// Every record up to here counts as durable, by the configured meaning of the word.
    pub durable: Lsn,
    /// The last record that has its place in the log, though it may not be written yet: the room
    /// below is what comes behind it.
    pub staged: Lsn,
    /// Bytes that the log takes with certainty from there on.
    pub room_bytes: u64,
    /// Whether more may come.
    pub next_segment: NextSegment,
    /// Bytes of all records since the process began, as they take room in the log.
    pub appended_bytes: u64,
    /// Bytes of all segments that hold records.
    pub log_bytes: u64,
}

/// Writes groups, one after the other.
pub struct GroupWriter {
    writer: Writer,
    fsync: Fsync,
    /// With an interval between syncs: since when something is written and not synced.
    unsynced_since: Option<Instant>,
    /// Something is staged that the disk had no room for.
    lacks_room: bool,
    /// A term or vote is staged or written, and not synced.
    has_vote: bool,
    syncs: u64,
}

impl GroupWriter {
    /// Goes on with a log.
    #[must_use]
    pub fn new(writer: Writer, fsync: Fsync) -> GroupWriter {
        let (lacks_room, has_vote) = (false, false);
        GroupWriter { writer, fsync, unsynced_since: None, lacks_room, has_vote, syncs: 0 }
    }

    /// Takes a group, which is to be written next.
    ///
    /// # Panics
    /// When it does not follow what was staged before.
    pub fn stage(&mut self, group: &Group) {
        let is_vote = |(_, record): &_| matches!(record, Record::TermVote { .. });
        self.has_vote |= group.records.iter().any(is_vote);
        self.writer.stage_all(&group.records, group.committed);
    }

    /// Writes what is staged, as far as there is room. What is written is to be synced next.
    ///
    /// # Errors
    /// Final.
    pub fn write(&mut self) -> Result<(), WalError> {
        self.lacks_room = match self.writer.write() {
            Ok(_) => false,
            Err(error) if !error.is_fatal() => {
                if !self.lacks_room {
                    log::error!("{error}");
                }
                true
            }
            Err(error) => return Err(error),
        };
        Ok(())
    }

    /// Whether there may be room now for what has lacked it, so that it is to be written again.
    #[must_use]
    pub fn has_room_again(&self) -> bool {
        self.lacks_room && !self.writer.lacks_next_segment()
    }

    /// Syncs what is written, if that is asked for; also what stands before a rest that lacks room.
    ///
    /// Terms and votes are synced always. Whoever relaxes --fsync gives up writes, not the rule
    /// that a term has one leader; and a node that has forgotten a term is not let in again.
    ///
    /// # Errors
    /// Final.
    pub fn sync(&mut self) -> Result<(), WalError> {
        if self.has_vote || self.fsync == Fsync::Always {
            self.writer.sync()?;
            self.syncs += 1;
            // It may stand in the rest.
            self.has_vote &= self.lacks_room;
        }
        Ok(())
    }

    /// What is to be done beside groups, and when again.
    ///
    /// # Errors
    /// Final.
    pub fn tend(&mut self, now: Instant) -> Result<Option<Instant>, WalError> {
        let sync_at = self.sync_late(now)?;
        // Behind the sync, because only what is durable is marked.
        let writer_at = self.writer.tend(now)?;
        let write_at = self.has_room_again().then_some(now);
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

    /// Snapshots cover everything up to `index`, and nobody else needs it: the log may give it up.
    pub fn release(&mut self, index: LogIndex) {
        self.writer.release(index);
    }

    /// A batch of this length waits for room, which the log makes if it can.
    pub fn make_room(&mut self, now: Instant, batch_bytes: usize) {
        self.writer.make_room(now, batch_bytes);
    }

    /// How often it has synced records.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.syncs
    }

    /// How the log stands.
    #[must_use]
    pub fn news(&self) -> LogNews {
        let durable = match self.fsync {
            Fsync::Always => self.writer.durable(),
            Fsync::EveryMs(_) | Fsync::Never => self.writer.written(),
        };
        LogNews {
            durable,
            staged: self.writer.staged(),
            room_bytes: self.writer.room(),
            next_segment: self.writer.next_segment(),
            appended_bytes: self.writer.appended_bytes(),
            log_bytes: self.writer.log_bytes(),
        }
    }

    /// Ends the log: writes and syncs what is left, and marks the end.
    ///
    /// # Errors
    /// What was written since the last sync may not be durable. With `--fsync never` or some
    /// milliseconds it was acknowledged nevertheless.
    pub fn close(self) -> Result<(), WalError> {
        self.writer.close().map(drop)
    }
}

#[cfg(test)]
mod tests;
