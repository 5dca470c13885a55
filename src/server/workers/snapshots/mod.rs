//! Snapshot I/O on background threads. The [`SnapshotThread`] executes the jobs of `storage`,
//! [`reads`] serves snapshot parts to clients, and [`streams`] converts snapshots for clients.

mod reads;
mod streams;

use std::sync::Arc;
use std::sync::mpsc::Receiver;

use kvorum_storage::disk::Throttle;
use kvorum_storage::{OnDemand, SnapshotDone, SnapshotJob, SnapshotWork, ThreadOptions};
use mio::Waker;

use crate::threads;

pub(super) use reads::lower_priority;
pub use reads::{SnapshotReads, SnapshotRequest};
pub use streams::{ExportRequest, Streams};

/// The message for a reader whose snapshot is closed.
const EVICTED: &str = "a backup or an export was aborted, because writes need the disk space of \
    its snapshot; repeat it over a faster link or with fewer writes, or enlarge the disk";

/// Snapshots are less urgent than requests.
const THREAD: ThreadOptions =
    ThreadOptions { niceness: 5, ..ThreadOptions::named("kvorum-snapshot") };

/// The reactor's handle of the thread. Dropping it ends the thread without joining it, because the
/// disk may be stuck.
///
/// Its queue is bounded: the reactor counts submitted chunks until `SnapshotDone::Took`, and a
/// leader sends at most one flow-control window beyond the acknowledged offset.
pub struct SnapshotThread {
    jobs: OnDemand<SnapshotJob>,
    results: Receiver<SnapshotDone>,
    throttle: Arc<Throttle>,
}

impl SnapshotThread {
    /// Creates the handle. `waker` interrupts the reactor's poll when there are results.
    pub fn new(mut work: SnapshotWork, waker: Arc<Waker>) -> SnapshotThread {
        let (report, results) = threads::results(waker);
        let throttle = work.throttle();
        let jobs = OnDemand::new(THREAD, move |job| work.handle(job, &mut &report));
        SnapshotThread { jobs, results, throttle }
    }

    /// Sets whether the jobs pause between disk operations, starting with the current job.
    pub fn set_throttled(&self, is_throttled: bool) {
        self.throttle.set(is_throttled);
    }

    /// Queues a job. Jobs run in order.
    pub fn submit(&self, job: SnapshotJob) {
        self.jobs.submit(job);
    }

    /// Returns the results since the last call.
    pub fn take_results(&self) -> impl Iterator<Item = SnapshotDone> + '_ {
        self.results.try_iter()
    }
}

impl Drop for SnapshotThread {
    /// Lets the queued jobs finish quickly, because they keep the data directory locked.
    fn drop(&mut self) {
        self.throttle.set(false);
    }
}
