//! Snapshot I/O on background threads. The [`SnapshotThread`] executes the jobs of `storage`,
//! [`reads`] serves snapshot parts to clients, and [`streams`] converts snapshots for clients.

mod reads;
mod streams;

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use kvorum_storage::disk::Throttle;
use kvorum_storage::{SnapshotDone, SnapshotJob, SnapshotWork};
use mio::Waker;

use crate::threads;

pub(super) use reads::lower_priority;
pub use reads::{SnapshotReads, SnapshotRequest};
pub use streams::{Format, Streams};

/// The thread's `nice(1)` value: snapshots are less urgent than requests.
const NICENESS: i32 = 5;

/// The reactor's handle of the thread. Dropping it ends the thread without joining it, because the
/// disk may be stuck.
///
/// Its queue is bounded: the reactor counts submitted chunks until `SnapshotDone::Took`, and a
/// leader sends at most one flow-control window beyond the acknowledged offset.
pub struct SnapshotThread {
    jobs: Sender<SnapshotJob>,
    results: Receiver<SnapshotDone>,
    throttle: Arc<Throttle>,
}

impl SnapshotThread {
    /// Starts the thread. `waker` interrupts the reactor's poll when there are results.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(mut work: SnapshotWork, waker: Arc<Waker>) -> io::Result<SnapshotThread> {
        let (jobs, waiting) = channel();
        let (done, results) = channel();
        let throttle = work.throttle();
        let run = move || {
            // On Linux this affects only this thread. A failure is harmless.
            if let Err(error) = rustix::process::nice(NICENESS) {
                log::debug!("cannot lower the priority of the snapshot writer: {error}");
            }
            for job in waiting {
                work.handle(job, &mut |result| {
                    // The reactor is gone when the process exits.
                    let _ = done.send(result);
                    if let Err(error) = waker.wake() {
                        log::error!("cannot wake the reactor: {error}");
                    }
                });
            }
        };
        threads::spawn("kvorum-snapshot", run)?;
        Ok(SnapshotThread { jobs, results, throttle })
    }

    /// Sets whether the jobs pause between disk operations, starting with the current job.
    pub fn set_throttled(&self, is_throttled: bool) {
        self.throttle.set(is_throttled);
    }

    /// Queues a job. Jobs run in order.
    pub fn submit(&self, job: SnapshotJob) {
        self.jobs.send(job).expect("the thread runs until this is dropped");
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
