//! The simulated log writer thread. It runs the server's [`GroupWriter`] in virtual time, so any
//! event can occur between a write and the end of its sync.

use std::time::{Duration, Instant};

use kvorum::config::Fsync;
use kvorum::core::Record;
use kvorum::storage::{Group, GroupWriter, LogStatus};
use kvorum::wal::{WalError, Writer};
use kvorum_protocol::{LogIndex, Lsn};

use crate::world::queue::Time;

pub struct LogThread {
    writer: GroupWriter,
    /// The writer knows time only as differences.
    epoch: Instant,
    /// With the writer, and not known to be durable.
    records: Vec<(Lsn, Record)>,
    /// Something is written, and its sync is under way: there is time for nothing else.
    is_syncing: bool,
    /// What may be given up when there is time.
    release: Option<LogIndex>,
    /// The length of a batch that waits for room.
    wanted_bytes: Option<usize>,
    /// How the log stands, as the process can know it.
    news: LogStatus,
}

/// What the thread does next.
pub enum Next {
    /// A sync begins.
    Sync,
    /// Nothing before this time, unless it is asked.
    Rest(Option<Time>),
}

impl LogThread {
    pub fn new(writer: Writer, epoch: Instant) -> LogThread {
        let writer = GroupWriter::new(writer, Fsync::Always);
        let news = writer.status();
        let (records, release, wanted_bytes) = (Vec::new(), None, None);
        LogThread { writer, epoch, records, is_syncing: false, release, wanted_bytes, news }
    }

    pub fn status(&self) -> LogStatus {
        self.news
    }

    /// The same at this moment, whether it was told or not.
    pub fn present(&self) -> LogStatus {
        self.writer.status()
    }

    /// Writes a group, as far as there is room. A sync begins.
    pub fn write(&mut self, group: Group) -> Result<(), WalError> {
        assert!(self.records.is_empty(), "one group at a time");
        self.writer.stage(&group);
        self.records = group.records;
        self.writer.write()?;
        self.is_syncing = true;
        Ok(())
    }

    /// The sync is through. Answers with the records that are durable now.
    pub fn synced(&mut self) -> Result<Vec<(Lsn, Record)>, WalError> {
        self.is_syncing = false;
        self.writer.sync()?;
        self.news = self.writer.status();
        let count = self.records.partition_point(|(lsn, _)| *lsn <= self.news.durable);
        Ok(self.records.drain(..count).collect())
    }

    /// After a sync: what the disk had no room for.
    pub fn lacking(&self) -> impl Iterator<Item = &Record> {
        self.records.iter().map(|(_, record)| record)
    }

    /// Snapshots cover everything up to `index`, and nobody needs it.
    pub fn release(&mut self, index: LogIndex) {
        self.release = Some(index);
    }

    pub fn make_space(&mut self, batch_bytes: usize) {
        self.wanted_bytes = Some(batch_bytes);
    }

    /// What happens beside the groups.
    pub fn maintain(&mut self, now: Time) -> Result<Next, WalError> {
        if self.is_syncing {
            return Ok(Next::Rest(None));
        }
        if let Some(index) = self.release.take() {
            self.writer.release(index);
        }
        let now = self.epoch + Duration::from_nanos(now);
        if let Some(batch_bytes) = self.wanted_bytes.take() {
            self.writer.make_space(now, batch_bytes);
        }
        if self.writer.has_space_again() {
            self.writer.write()?;
            self.is_syncing = true;
            return Ok(Next::Sync);
        }
        let at = self.writer.maintain(now)?;
        self.news = self.writer.status();
        let at = at.map(|at| {
            let nanos = at.saturating_duration_since(self.epoch).as_nanos();
            Time::try_from(nanos).expect("worlds are short")
        });
        Ok(Next::Rest(at))
    }
}
