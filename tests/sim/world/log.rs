//! The simulated log writer thread. It runs the server's [`GroupWriter`] in virtual time, so any
//! event can occur between a write and the end of its sync.

use std::time::{Duration, Instant};

use kvorum_core::{DirtyFlag, Fetch, NextSegment, Record};
use kvorum_protocol::{LogIndex, Lsn, Op};
use kvorum_storage::Fsync;
use kvorum_storage::wal::{LogBudget, SyncJob, WalError, Writer};
use kvorum_storage::{Group, GroupWriter, LogStatus};

use super::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use super::trace::words_of_record;
use super::{Checked, Death, Event, Input, Observation, Place, Process, ProcessEvent, Test, World};
use crate::memory_disk::Moment;

#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// Mean time of a sync.
    pub sync: Time,
    /// How often a sync takes up to `slow_sync` instead.
    pub slow_share: f64,
    pub slow_sync: Time,
    pub segment_bytes: u64,
    pub batch_bytes_max: usize,
    /// The size limit of one write.
    pub group_bytes_max: usize,
}

pub struct LogThread {
    writer: GroupWriter,
    /// The origin of the writer's time.
    epoch: Instant,
    /// The staged records that are not yet durable.
    records: Vec<(Lsn, Record)>,
    /// Whether the thread is blocked in a sync.
    is_syncing: bool,
    /// The index up to which the log can be dropped.
    release: Option<LogIndex>,
    /// The length of a batch that waits for disk space.
    wanted_bytes: Option<usize>,
    /// The status that the thread has published.
    status: LogStatus,
    /// The last status that the process has read.
    reported: Option<LogStatus>,
    /// The time of the next scheduled maintenance.
    maintain_at: Option<Time>,
    /// The duration of the latest sync.
    pub sync_time: Time,
}

/// The next action of the thread.
enum Next {
    /// A sync begins.
    Sync,
    /// It sleeps until this time, or until its next job.
    Rest(Option<Time>),
}

impl LogThread {
    pub fn new(writer: Writer, fsync: Fsync, epoch: Instant) -> LogThread {
        let writer = GroupWriter::new(writer, fsync);
        LogThread {
            status: writer.status(),
            writer,
            epoch,
            records: Vec::new(),
            is_syncing: false,
            release: None,
            wanted_bytes: None,
            reported: None,
            maintain_at: None,
            sync_time: 0,
        }
    }

    pub fn status(&self) -> LogStatus {
        self.status
    }

    /// Returns the status if it has changed since the last call.
    pub fn take_progress(&mut self) -> Option<LogStatus> {
        (self.reported.replace(self.status) != Some(self.status)).then_some(self.status)
    }

    /// Writes as much of a group as fits, and begins a sync.
    fn write(&mut self, group: Group) -> Result<(), WalError> {
        assert!(self.records.is_empty(), "one group at a time");
        self.writer.stage(&group);
        self.records = group.records;
        self.writer.write()?;
        self.is_syncing = true;
        Ok(())
    }

    /// Ends the sync, and returns the records that have become durable.
    fn synced(&mut self) -> Result<Vec<(Lsn, Record)>, WalError> {
        self.is_syncing = false;
        self.writer.sync()?;
        self.status = self.writer.status();
        let count = self.records.partition_point(|(lsn, _)| *lsn <= self.status.durable);
        Ok(self.records.drain(..count).collect())
    }

    pub fn set_commit(&mut self, index: LogIndex) {
        self.writer.set_commit(index);
    }

    pub fn request_sync(&mut self, upto: Lsn) {
        self.writer.request_sync(upto);
    }

    /// Ends the log as a clean stop does.
    pub fn close(self) -> Result<(), WalError> {
        self.writer.close()
    }

    pub fn release(&mut self, index: LogIndex) {
        self.release = Some(index);
    }

    pub fn set_budget(&mut self, budget: LogBudget) {
        self.writer.set_budget(budget);
    }

    pub fn make_space(&mut self, batch_bytes: usize) {
        self.wanted_bytes = Some(batch_bytes);
    }

    /// Drops and prepares segments, and retries a write that has waited for space.
    fn maintain(&mut self, now: Time) -> Result<Next, WalError> {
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
        self.status = self.writer.status();
        let at = at.map(|at| {
            let nanos = at.saturating_duration_since(self.epoch).as_nanos();
            Time::try_from(nanos).expect("runs are short")
        });
        Ok(Next::Rest(at))
    }
}

impl<T: Test> World<T> {
    pub(super) fn write_log(&mut self, place: Place, group: Group) -> Checked {
        if let Err(error) = self.process(place).log.write(group) {
            return self.fail_log(place, &error);
        }
        self.begin_sync(place);
        Ok(())
    }

    fn begin_sync(&mut self, place: Place) {
        let duration = match self.process(place).log.writer.needs_sync() {
            true => {
                let next_segment = self.process(place).log.writer.status().next_segment;
                let fills_up =
                    self.machines[place].fills_at_roll && next_segment == NextSegment::Coming;
                self.draw_sync_time_with(place, fills_up)
            }
            false => self.chance.between(5, 100) * MICROSECOND,
        };
        self.process(place).log.sync_time = duration;
        self.schedule_for(place, duration, ProcessEvent::Synced);
    }

    pub(super) fn draw_sync_time(&mut self, place: Place) -> Time {
        self.draw_sync_time_with(place, false)
    }

    fn draw_sync_time_with(&mut self, place: Place, fills_up: bool) -> Time {
        let DiskOptions { sync, slow_share, slow_sync, .. } = self.setup.disk;
        let mut duration = 20 * MICROSECOND + self.chance.wait(sync);
        if fills_up {
            self.fill_disk(place);
        }
        // A slow sync lets much happen before the node detects that its disk is full.
        if fills_up || self.chance.happens(slow_share) {
            duration += self.chance.between(0, slow_sync);
        }
        duration + self.machines[place].stalled_until.saturating_sub(self.now)
    }

    pub(super) fn finish_background_sync(
        &mut self,
        place: Place,
        job: &SyncJob,
        began: Moment,
    ) -> Checked {
        self.machines[place].disk.begin_syncs_at(began);
        let result = job.run();
        self.machines[place].disk.end_syncs();
        self.note_node(place, || "background sync".to_owned());
        match self.process(place).log.writer.finish_sync(job, result) {
            Ok(()) => self.maintain_log(place),
            Err(error) => self.fail_log(place, &error),
        }
    }

    pub(super) fn store_flag(&mut self, place: Place, flag: DirtyFlag) -> Checked {
        self.note_node(place, || format!("stores {flag:?}"));
        self.process(place).log.writer.store_flag(flag);
        self.maintain_log(place)
    }

    pub(super) fn finish_sync(&mut self, place: Place) -> Checked {
        match self.process(place).log.synced() {
            Ok(records) => T::observe(self, place, Observation::Synced(&records))?,
            Err(error) => return self.fail_log(place, &error),
        }
        self.note_node(place, || "sync".to_owned());
        // The remaining records wait for disk space. An optional one would delay the next vote.
        let mut remaining = self.process(place).log.records.iter().map(|(_, it)| it);
        if let Some(record) = remaining.find(|it| is_optional(it)).map(words_of_record) {
            return self.machines[place].ensure(false, "no vote waits for disk space", record);
        }
        self.wake(place);
        self.maintain_log(place)
    }

    pub(super) fn maintain_log(&mut self, place: Place) -> Checked {
        let now = self.now;
        let log = &mut self.process(place).log;
        let next = log.maintain(now);
        let has_progress = log.reported != Some(log.status);
        let job = log.writer.begin_sync();
        match next {
            Ok(Next::Sync) => self.begin_sync(place),
            Ok(Next::Rest(Some(at))) => {
                let at = at.max(now + MILLISECOND);
                if log.maintain_at.is_none_or(|scheduled| scheduled <= now || at < scheduled) {
                    log.maintain_at = Some(at);
                    self.schedule_for(place, at - now, ProcessEvent::MaintainLog);
                }
            }
            Ok(Next::Rest(None)) => {}
            Err(error) => return self.fail_log(place, &error),
        }
        if let Some(job) = job {
            let (duration, began) =
                (self.draw_sync_time(place), self.machines[place].disk.moment());
            let duration = duration + self.machines[place].lags_until.saturating_sub(self.now);
            self.schedule_for(place, duration, ProcessEvent::SyncedInBackground(job, began));
        }
        if has_progress {
            self.wake(place);
        }
        Ok(())
    }

    /// Stops a process whose log has failed.
    fn fail_log(&mut self, place: Place, error: &WalError) -> Checked {
        self.note_node(place, || format!("stops: {error}"));
        let machine = &self.machines[place];
        machine.ensure(machine.is_doomed, "the log fails only with its disk", error)?;
        let down = self.chance.wait(500 * MILLISECOND);
        self.kill(place, Death::Process, down);
        Ok(())
    }

    /// Reads entries for a lagging member.
    pub(super) fn read_log(&mut self, place: Place, fetch: &Fetch) -> Checked {
        let Process { replica, fetcher, .. } = self.process(place);
        let read = fetcher.fetch(fetch);
        let is_compacted = fetch.from <= replica.node.raft().log().floor();
        self.note_node(place, || format!("reads {fetch:?}: {:?}", read.as_ref().map(Vec::len)));
        let machine = &self.machines[place];
        let may_fail = machine.is_doomed || machine.is_damaged || is_compacted;
        match &read {
            Ok(batches) => T::observe(self, place, Observation::Fetched(fetch, batches))?,
            Err(error) => machine.ensure(may_fail, "an intact log can be read", error)?,
        }
        self.give(place, Input::Fetched(fetch.member, fetch.from, read.unwrap_or_default()));
        Ok(())
    }

    /// Makes a disk full for a while.
    pub fn fill_disk(&mut self, place: Place) {
        self.exhaust_disk(place);
        let until = self.now + self.chance.wait(3 * SECOND);
        self.queue.push(until, Event::FreeSpace(place));
    }

    /// Makes a disk full until its space is freed.
    pub fn exhaust_disk(&mut self, place: Place) {
        self.note_node(place, || "disk is full".to_owned());
        self.machines[place].is_full = true;
        self.machines[place].fills_at_roll = false;
        self.machines[place].disk.set_space(Some(0));
    }

    pub fn free_space(&mut self, place: Place) {
        self.note_node(place, || "disk has space".to_owned());
        self.machines[place].is_full = false;
        self.machines[place].fills_at_roll = false;
        self.machines[place].disk.set_space(None);
    }
}

/// Whether a node can refuse a record. It cannot refuse the first entry of a term.
fn is_optional(record: &Record) -> bool {
    let Record::Batch(batch) = record else { return false };
    batch.entries().any(|(_, command)| !matches!(command.op, Op::Noop | Op::Raise { .. }))
}
