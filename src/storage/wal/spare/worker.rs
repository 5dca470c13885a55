//! The background thread that creates and removes segments, one job at a time.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use super::prepare::{Preparation, Released, Spare, ignore_missing, prepare};
use crate::disk::Disk;
use crate::on_demand::{OnDemand, ThreadOptions};
use crate::wal::layout::segment_name;
use crate::wal::zeros::{Demand, Pace};

/// A panic in the worker also panics the caller.
const RUNS_ON: &str = "the segment thread outlives its handle";

/// A job for the worker.
pub enum Job {
    /// Make a spare.
    Prepare(Preparation),
    /// Remove a released segment.
    Remove(Released),
}

/// A finished job and its result, which includes the spare for `Prepare`.
pub type FinishedJob = (Job, io::Result<Option<Spare>>);

/// A handle to the worker thread.
pub struct Worker {
    demand: Arc<Demand>,
    thread: OnDemand<Job>,
    outcomes: Receiver<FinishedJob>,
}

impl Worker {
    pub fn new(disk: Arc<dyn Disk>, demand: Arc<Demand>) -> Worker {
        let (done, outcomes) = channel();
        let theirs = Arc::clone(&demand);
        let thread = OnDemand::new(ThreadOptions::named("kvorum-segments"), move |mut job| {
            let outcome = execute(&*disk, &mut job, Pace::Background(&theirs));
            _ = done.send((job, outcome));
        });
        Worker { demand, thread, outcomes }
    }

    /// Sets whether the segment is urgent, and wakes a paused worker if so.
    pub fn set_urgent(&self, is_urgent: bool) {
        let was_throttled = self.demand.throttle.is_on();
        self.demand.throttle.set(!is_urgent);
        if is_urgent && was_throttled {
            self.thread.unpark();
        }
    }

    pub fn start(&self, job: Job) {
        self.thread.submit(job);
    }

    /// Returns the outcome of the job in flight, if it has finished.
    pub fn collect(&self) -> Option<FinishedJob> {
        match self.outcomes.try_recv() {
            Err(TryRecvError::Empty) => None,
            outcome => Some(outcome.expect(RUNS_ON)),
        }
    }

    /// Waits for the job in flight.
    pub fn wait(&self) -> FinishedJob {
        self.outcomes.recv().expect(RUNS_ON)
    }
}

impl Drop for Worker {
    /// Waits for the job in flight, because the directory stays locked while the worker uses it.
    fn drop(&mut self) {
        self.set_urgent(true);
        self.thread.join();
    }
}

/// Does a job on this thread.
pub fn execute(disk: &dyn Disk, job: &mut Job, pace: Pace<'_>) -> io::Result<Option<Spare>> {
    match job {
        Job::Prepare(order) => prepare(disk, order, pace).map(Some),
        Job::Remove(released) => {
            let name = segment_name(released.sequence);
            ignore_missing(match pace {
                Pace::Full => disk.remove(&name),
                Pace::Background(demand) => disk.remove_gradually(&name, &demand.throttle),
            })?;
            // Sync each removal separately, so that a crash cannot leave a gap.
            disk.sync_dir()?;
            Ok(None)
        }
    }
}
