//! The thread that writes and syncs the log, so that the reactor never waits for the disk.
//!
//! It owns only the [`GroupWriter`]. The reactor submits a turn's records ([`LogThread::submit`])
//! and reads the result from [`LogThread::status`]. At most one group is in flight, and the next
//! one grows meanwhile, so batches grow with the disk's latency.
//!
//! Unless `--fsync` is `always`, it writes to the page cache, and a second thread runs the syncs.
//!
//! Linux AIO cannot replace the thread: `io_submit` blocks while the file system is frozen for a
//! volume snapshot, even with `RWF_NOWAIT`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum_core::DirtyFlag;
use kvorum_protocol::{LogIndex, Lsn};
use kvorum_storage::wal::{LogBudget, SyncJob, WalError, Writer};
use kvorum_storage::{Group, GroupWriter, LogStatus};
use mio::Waker;

use crate::busy_poll::{BusyPoll, Window};
use crate::clock;
use crate::stats::histogram::{Histogram, SharedHistogram, micros};
use crate::threads;
use kvorum_config::Fsync;

/// The timing of the last group.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncTiming {
    /// The time to write and sync it.
    pub sync_time: Duration,
    /// How long threads [busy-poll](crate::busy_poll) after it.
    pub window: Duration,
}

/// A finished background sync, its result and its duration.
struct Synced(SyncJob, std::io::Result<()>, Duration);

/// State shared by the reactor and the log thread.
#[derive(Default)]
struct Mailbox {
    group: Option<Group>,
    /// Entries up to this index may be dropped.
    release: Option<LogIndex>,
    /// A batch of this length waits for space.
    wanted_bytes: Option<usize>,
    budget: Option<LogBudget>,
    /// The records up to this one must be synced.
    sync: Option<Lsn>,
    synced: Option<Synced>,
    committed: Option<LogIndex>,
    flag: Option<DirtyFlag>,
    status: Option<Result<LogStatus, WalError>>,
    timing: SyncTiming,
    /// The thread sleeps on `group_signal`.
    thread_waits: bool,
    /// The reactor must be woken for the next status.
    reactor_waits: bool,
    /// The reactor sleeps on `status_signal`.
    reactor_sleeps: bool,
    stop: bool,
}

#[derive(Default)]
struct Shared {
    mailbox: Mutex<Mailbox>,
    group_signal: Condvar,
    status_signal: Condvar,
}

const NO_PANIC: &str = "neither side panics while it holds the mailbox";

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Mailbox> {
        self.mailbox.lock().expect(NO_PANIC)
    }

    /// Leaves a task for the log thread.
    fn order(&self, change: impl FnOnce(&mut Mailbox)) {
        let mut mailbox = self.lock();
        change(&mut mailbox);
        if mailbox.thread_waits {
            drop(mailbox);
            self.group_signal.notify_one();
        }
    }

    /// Leaves a status for the reactor. An error always wakes it.
    fn post(&self, waker: &Waker, status: Result<LogStatus, WalError>) {
        let mut mailbox = self.lock();
        let wakes = std::mem::take(&mut mailbox.reactor_waits) || status.is_err();
        mailbox.status = Some(status);
        let is_asleep = mailbox.reactor_sleeps;
        drop(mailbox);
        if is_asleep {
            self.status_signal.notify_one();
        }
        if wakes && let Err(error) = waker.wake() {
            log::error!("cannot wake the reactor: {error}");
        }
    }
}

/// The reactor's handle of the thread.
pub struct LogThread {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    times: Arc<SyncTimes>,
}

impl LogThread {
    /// Starts the thread. `waker` interrupts the reactor's poll [on request](Self::request_wake).
    /// `window_max` limits the [polling window](SyncTiming::window).
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        writer: Writer,
        fsync: Fsync,
        window_max: Duration,
        waker: Arc<Waker>,
    ) -> std::io::Result<LogThread> {
        let shared = Arc::new(Shared::default());
        let theirs = Arc::clone(&shared);
        let log = GroupWriter::new(writer, fsync);
        let times = Arc::new(SyncTimes::default());
        let syncer = (fsync != Fsync::Always).then(|| start_syncer(Arc::clone(&shared)));
        let log_loop = LogLoop {
            log,
            syncer: syncer.transpose()?,
            shared: theirs,
            waker,
            reported: None,
            times: Arc::clone(&times),
            window: Window::new(window_max),
            busy_poll: BusyPoll::default(),
        };
        let run = move || log_loop.run();
        let thread = threads::spawn("kvorum-log", run)?;
        Ok(LogThread { shared, thread: Some(thread), times })
    }

    /// Returns the disk latency statistics.
    pub fn times(&self) -> Arc<SyncTimes> {
        Arc::clone(&self.times)
    }

    /// Submits a group. The previous one must have been reported durable.
    pub fn submit(&mut self, group: Group) {
        self.shared.order(|mailbox| {
            assert!(mailbox.group.is_none(), "one group at a time");
            mailbox.group = Some(group);
        });
    }

    /// Allows the log to drop entries up to `index`, which snapshots cover and no member needs.
    pub fn release(&mut self, index: LogIndex) {
        self.shared.order(|mailbox| mailbox.release = Some(index));
    }

    /// Asks the log to make space for a waiting batch of `batch_bytes`.
    pub fn make_space(&mut self, batch_bytes: usize) {
        self.shared.order(|mailbox| mailbox.wanted_bytes = Some(batch_bytes));
    }

    /// Limits the space that the log takes beyond its records.
    pub fn set_budget(&mut self, budget: LogBudget) {
        self.shared.order(|mailbox| mailbox.budget = Some(budget));
    }

    /// Requests a background sync of the records up to `upto`.
    pub fn request_sync(&mut self, upto: Lsn) {
        self.shared.order(|mailbox| mailbox.sync = Some(upto));
    }

    /// Passes the commit index for the next mark. The thread wakes for that anyway.
    pub fn set_commit(&mut self, index: LogIndex) {
        self.shared.lock().committed = Some(index);
    }

    /// Stores the dirty flag.
    pub fn store_flag(&mut self, flag: DirtyFlag) {
        self.shared.order(|mailbox| mailbox.flag = Some(flag));
    }

    /// Requests a wake-up for the next status, before the reactor sleeps. Returns false if a status
    /// is ready, so that the reactor must not sleep.
    pub fn request_wake(&mut self) -> bool {
        let mut mailbox = self.shared.lock();
        mailbox.reactor_waits = mailbox.status.is_none();
        mailbox.reactor_waits
    }

    /// Sleeps until a status is ready, or for `timeout`.
    pub fn await_status(&mut self, timeout: Duration) {
        let mut mailbox = self.shared.lock();
        mailbox.reactor_sleeps = true;
        let waited = self
            .shared
            .status_signal
            .wait_timeout_while(mailbox, timeout, |it| it.status.is_none());
        waited.expect(NO_PANIC).0.reactor_sleeps = false;
    }

    /// Returns the log's status, if it has changed. Cancels a requested wake-up.
    ///
    /// # Errors
    /// A fatal log error: the process must stop.
    pub fn status(&mut self) -> Result<Option<LogStatus>, WalError> {
        let mut mailbox = self.shared.lock();
        mailbox.reactor_waits = false;
        mailbox.status.take().transpose()
    }

    /// Returns the timing of the last group.
    pub fn timing(&self) -> SyncTiming {
        self.shared.lock().timing
    }

    /// Closes the log, and waits until the remaining records are synced and the end is marked.
    ///
    /// # Errors
    /// Writes since the last sync may not be durable, although a relaxed `--fsync` acknowledged
    /// them.
    pub fn stop(&mut self) -> Result<(), WalError> {
        let Some(thread) = self.thread.take() else { return Ok(()) };
        self.shared.lock().stop = true;
        self.shared.group_signal.notify_one();
        // The thread panics only on a broken invariant, which ends the process.
        let _ = thread.join();
        match self.shared.lock().status.take() {
            Some(Err(error)) => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for LogThread {
    /// Stops the thread without joining it, because the disk may be stuck. Acknowledged writes are
    /// already durable according to the fsync policy.
    fn drop(&mut self) {
        self.shared.lock().stop = true;
        self.shared.group_signal.notify_one();
    }
}

/// Starts the thread that runs background syncs. It ends with the sender.
fn start_syncer(shared: Arc<Shared>) -> std::io::Result<Sender<SyncJob>> {
    let (sender, jobs) = channel::<SyncJob>();
    let run = move || {
        for job in jobs {
            let (start, result) = (Instant::now(), job.run());
            let synced = Synced(job, result, start.elapsed());
            shared.order(|mailbox| mailbox.synced = Some(synced));
        }
    };
    threads::spawn("kvorum-sync", run).map(|_| sender)
}

/// The thread's side.
struct LogLoop {
    log: GroupWriter,
    syncer: Option<Sender<SyncJob>>,
    shared: Arc<Shared>,
    waker: Arc<Waker>,
    reported: Option<LogStatus>,
    times: Arc<SyncTimes>,
    window: Window,
    busy_poll: BusyPoll,
}

/// A task for the log thread.
enum Task {
    Group(Group),
    /// Drop entries up to this index.
    Release(LogIndex),
    /// Make space for a batch of this length.
    MakeSpace(usize),
    Budget(LogBudget),
    Sync(Lsn),
    Synced(Synced),
    Flag(DirtyFlag),
    /// The deadline that `maintain` returned has passed.
    Maintain,
    Stop,
}

impl LogLoop {
    fn run(mut self) {
        let served = self.serve();
        let ended = served.and_then(|()| self.log.close());
        if let Err(error) = ended {
            self.shared.post(&self.waker, Err(error));
        }
    }

    fn serve(&mut self) -> Result<(), WalError> {
        // Tend first: the first group may not fit until the next segment exists.
        let mut wake_at = self.log.maintain(Instant::now())?;
        self.publish_status();
        loop {
            let mut entries = 0;
            let is_due = match self.next_task(wake_at) {
                Task::Stop => return Ok(()),
                Task::Release(index) => {
                    self.log.release(index);
                    false
                }
                Task::MakeSpace(batch_bytes) => {
                    self.log.make_space(Instant::now(), batch_bytes);
                    false
                }
                Task::Budget(budget) => {
                    self.log.set_budget(budget);
                    false
                }
                Task::Sync(upto) => {
                    self.log.request_sync(upto);
                    false
                }
                Task::Synced(Synced(job, result, took)) => {
                    self.log.finish_sync(&job, result)?;
                    self.times.syncing_since_us.store(0, Relaxed);
                    self.times.add(took);
                    false
                }
                Task::Flag(flag) => {
                    self.log.store_flag(flag);
                    false
                }
                Task::Maintain => self.log.has_space_again(),
                Task::Group(group) => {
                    self.log.stage(&group);
                    entries = group.entries();
                    true
                }
            };
            let timing = if is_due { self.write(entries)? } else { SyncTiming::default() };
            (wake_at, _) = self.measure(|log| log.maintain(Instant::now()))?;
            self.publish_status();
            if let Some((syncer, job)) = self.syncer.as_ref().zip(self.log.begin_sync()) {
                self.times
                    .syncing_since_us
                    .store(micros(self.times.start.elapsed()).max(1), Relaxed);
                syncer.send(job).expect("the thread runs as long as its sender exists");
            }
            self.busy_poll.wait(timing.window, || self.shared.lock().group.is_some().then_some(()));
        }
    }

    /// Writes and syncs the staged records, and notifies the reactor.
    fn write(&mut self, entries: u64) -> Result<SyncTiming, WalError> {
        let (start, bytes_before) = (clock::monotonic(), self.log.status().appended_bytes);
        let ((), sync_time) = self.measure(|log| log.write().and_then(|()| log.sync()))?;
        let bytes = self.log.status().appended_bytes - bytes_before;
        let timing = SyncTiming {
            sync_time,
            window: self.window.after_group(start, sync_time, bytes, entries),
        };
        self.shared.lock().timing = timing;
        self.publish_status();
        Ok(timing)
    }

    /// Runs and times a disk operation. Records a sync in `times`.
    fn measure<T>(
        &mut self,
        act: impl FnOnce(&mut GroupWriter) -> Result<T, WalError>,
    ) -> Result<(T, Duration), WalError> {
        let (syncs, began_at) = (self.log.syncs(), self.times.begin());
        let done = act(&mut self.log)?;
        Ok((done, self.times.end(began_at, self.log.syncs() > syncs)))
    }

    /// Sends the log's status to the reactor, if it has changed.
    fn publish_status(&mut self) {
        let status = self.log.status();
        if self.reported != Some(status) {
            self.reported = Some(status);
            self.shared.post(&self.waker, Ok(status));
        }
    }

    fn next_task(&mut self, wake_at: Option<Instant>) -> Task {
        let mut mailbox = self.shared.lock();
        loop {
            if let Some(index) = mailbox.committed.take() {
                self.log.set_commit(index);
            }
            // These come first, because back-to-back groups would starve them.
            if let Some(batch_bytes) = mailbox.wanted_bytes.take() {
                return Task::MakeSpace(batch_bytes);
            }
            if let Some(budget) = mailbox.budget.take() {
                return Task::Budget(budget);
            }
            if let Some(index) = mailbox.release.take() {
                return Task::Release(index);
            }
            if let Some(synced) = mailbox.synced.take() {
                return Task::Synced(synced);
            }
            if let Some(upto) = mailbox.sync.take() {
                return Task::Sync(upto);
            }
            if let Some(flag) = mailbox.flag.take() {
                return Task::Flag(flag);
            }
            if let Some(group) = mailbox.group.take() {
                return Task::Group(group);
            }
            if mailbox.stop {
                return Task::Stop;
            }
            let Some(wake_at) = wake_at else {
                mailbox.thread_waits = true;
                mailbox = self.shared.group_signal.wait(mailbox).expect(NO_PANIC);
                mailbox.thread_waits = false;
                continue;
            };
            let left = wake_at.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Task::Maintain;
            }
            mailbox.thread_waits = true;
            let waited = self.shared.group_signal.wait_timeout(mailbox, left);
            (mailbox, _) = waited.expect(NO_PANIC);
            mailbox.thread_waits = false;
        }
    }
}

/// Sync latencies. Only the log thread writes them.
#[derive(Debug)]
pub struct SyncTimes {
    start: Instant,
    syncs: SharedHistogram,
    /// Their moving average in microseconds; 0 before the first.
    recent_us: AtomicU64,
    /// When the current disk operation began, in microseconds since `start`; 0 when idle.
    busy_since_us: AtomicU64,
    /// The same for the background sync.
    syncing_since_us: AtomicU64,
}

impl Default for SyncTimes {
    fn default() -> SyncTimes {
        SyncTimes {
            start: Instant::now(),
            syncs: SharedHistogram::default(),
            recent_us: AtomicU64::new(0),
            busy_since_us: AtomicU64::new(0),
            syncing_since_us: AtomicU64::new(0),
        }
    }
}

impl SyncTimes {
    /// Marks the start of a disk operation.
    pub fn begin(&self) -> Instant {
        let now = Instant::now();
        self.busy_since_us.store(micros(now - self.start).max(1), Relaxed);
        now
    }

    /// Marks its end, and returns its duration. Only syncs enter the histogram.
    pub fn end(&self, began_at: Instant, has_synced: bool) -> Duration {
        self.busy_since_us.store(0, Relaxed);
        let took = began_at.elapsed();
        if has_synced {
            self.add(took);
        }
        took
    }

    /// Records the duration of a sync.
    fn add(&self, took: Duration) {
        self.syncs.add(took);
        let (recent, new) = (self.recent_us.load(Relaxed), micros(took).max(1));
        self.recent_us.store(if recent == 0 { new } else { (7 * recent + new) / 8 }, Relaxed);
    }

    /// Returns the duration of the recent syncs, if there were any.
    pub fn recent(&self) -> Option<Duration> {
        Some(Duration::from_micros(self.recent_us.load(Relaxed))).filter(|it| !it.is_zero())
    }

    /// Returns the histogram of sync latencies.
    pub fn histogram(&self) -> Histogram {
        self.syncs.get()
    }

    /// Returns how long the oldest current disk operation has been running.
    pub fn busy_for(&self) -> Duration {
        let starts = [&self.busy_since_us, &self.syncing_since_us].map(|it| it.load(Relaxed));
        match starts.into_iter().filter(|since| *since != 0).min() {
            None => Duration::ZERO,
            Some(since) => self.start.elapsed().saturating_sub(Duration::from_micros(since)),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{Lsn, NodeId, Term};
    use mio::{Events, Poll, Token};

    use super::*;
    use kvorum_core::{Record, Recovery};
    use kvorum_storage::disk::FileDisk;
    use kvorum_storage::wal::{self, Identity, WalConfig};

    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn an_idle_log_marks_its_synced_records() {
        for fsync in [Fsync::Always, Fsync::EveryMs(20)] {
            let temp = tempfile::tempdir().unwrap();
            let disk = Arc::new(FileDisk::open(temp.path(), false).unwrap());
            let config = WalConfig {
                segment_bytes_min: 1 << 20,
                segment_bytes_max: 1 << 20,
                batch_bytes_max: 64 << 10,
                ..WalConfig::new(Identity::random(NodeId(1), None))
            };
            let (writer, _) = wal::open(disk, config, &mut Recovery::new(1)).unwrap();
            let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(1));
            let waker = Waker::new(poll.registry(), Token(0)).unwrap();
            let mut log = LogThread::start(writer, fsync, Duration::ZERO, Arc::new(waker)).unwrap();
            let vote = Record::TermVote { term: Term(1), voted_for: Some(NodeId(1)) };
            log.submit(Group { records: vec![(Lsn(1), vote)], committed: LogIndex(0) });
            let deadline = Instant::now() + PATIENCE;
            let mut durable = Lsn(0);
            while durable == Lsn(0) && Instant::now() < deadline {
                if log.request_wake() {
                    poll.poll(&mut events, Some(PATIENCE)).unwrap();
                    assert!(!events.is_empty(), "the thread wakes the reactor");
                }
                durable = log.status().unwrap().map_or(durable, |status| status.durable);
            }
            assert_eq!(durable, Lsn(1), "with {fsync}");
            let is_marked = || {
                let mut text = Vec::new();
                wal::dump(temp.path(), &mut text).unwrap();
                String::from_utf8(text).unwrap().contains(" MARK ")
            };
            while !is_marked() {
                assert!(Instant::now() < deadline, "no mark with {fsync}");
                poll.poll(&mut events, Some(Duration::from_millis(20))).unwrap();
            }
            log.stop().unwrap();
        }
    }
}
