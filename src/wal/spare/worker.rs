//! The thread that makes segments and removes old ones, one job at a time, beside the writes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::{self, JoinHandle};

use super::making::{Released, Spare, prepare, remove_if_there};
use crate::disk::Disk;
use crate::wal::layout::segment_name;
use crate::wal::zeros::{Demand, Pace};

/// A panic there is a broken invariant here, too.
const RUNS_ON: &str = "the thread that prepares segments runs on";

/// What there is to do.
pub enum Job {
    /// Make a spare.
    Prepare { sequence: u64, bytes: u64, recycle: Option<Released> },
    /// Give the space of a segment back.
    Remove(Released),
}

/// A job that was tried, and the spare if it was to make one.
pub type Outcome = (Job, io::Result<Option<Spare>>);

/// The thread, from outside.
pub struct Worker {
    demand: Arc<Demand>,
    /// `None` only while it is being dropped.
    jobs: Option<Sender<Job>>,
    outcomes: Receiver<Outcome>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// `None` when no thread can be had: the work is then done on the spot.
    pub fn spawn(disk: Arc<dyn Disk>, demand: Arc<Demand>) -> Option<Worker> {
        let (jobs, waiting) = channel::<Job>();
        let (done, outcomes) = channel();
        let theirs = Arc::clone(&demand);
        let work = move || {
            for job in waiting {
                let outcome = execute(&*disk, &job, Pace::Background(&theirs));
                if done.send((job, outcome)).is_err() {
                    break;
                }
            }
        };
        let thread = thread::Builder::new().name("kvorum-segments".into()).spawn(work);
        let thread = thread.ok()?;
        Some(Worker { demand, jobs: Some(jobs), outcomes, thread: Some(thread) })
    }

    /// Ends a pause, if there is to be none.
    pub fn hurry(&self, hurries: bool) {
        let did = self.demand.hurries.swap(hurries, Ordering::Relaxed);
        if let Some(thread) = self.thread.as_ref().filter(|_| hurries && !did) {
            thread.thread().unpark();
        }
    }

    pub fn start(&self, job: Job) {
        let jobs = self.jobs.as_ref().expect("the worker is not being dropped");
        jobs.send(job).expect(RUNS_ON);
    }

    /// What has become of a job, if it is over.
    pub fn collect(&self) -> Option<Outcome> {
        match self.outcomes.try_recv() {
            Err(TryRecvError::Empty) => None,
            outcome => Some(outcome.expect(RUNS_ON)),
        }
    }

    /// Waits for the job in flight.
    pub fn wait(&self) -> Outcome {
        self.outcomes.recv().expect(RUNS_ON)
    }
}

impl Drop for Worker {
    /// Waits for the job in flight: the directory's lock is given back when all its users are
    /// gone.
    fn drop(&mut self) {
        self.jobs = None;
        self.hurry(true);
        if let Some(thread) = self.thread.take() {
            // A panic there was reported there.
            let _ = thread.join();
        }
    }
}

/// Does a job on this thread.
pub fn execute(disk: &dyn Disk, job: &Job, pace: Pace<'_>) -> io::Result<Option<Spare>> {
    match job {
        Job::Prepare { sequence, bytes, recycle } => {
            prepare(disk, *sequence, *bytes, *recycle, pace).map(Some)
        }
        Job::Remove(released) => {
            remove_if_there(disk, &segment_name(released.sequence))?;
            // Each removal by itself, so that a crash can not leave a gap.
            disk.sync_dir()?;
            Ok(None)
        }
    }
}
