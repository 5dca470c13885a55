//! Prepares the next segment (the *spare*) in advance, under its final name, by zero-filling a new
//! file or recycling a released segment. A rollover then costs at most two single-block syncs, and
//! a full disk is detected a whole segment early.

mod prepare;
mod worker;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::ReserveUse;
use super::layout::segment_name;
use super::zeros::{Demand, Pace};
use crate::disk::{Disk, advice, is_out_of_descriptors};
use prepare::{NoInodes, TooLittleSpace, check_space};
pub(super) use prepare::{Preparation, Released, SPARE_TMP_NAME, Spare, prepare};
use worker::{FinishedJob, Job, Worker, execute};

/// The initial retry delay. It doubles after each failure, because an attempt may write a whole
/// segment before failing. A failed free-space check is cheap and keeps this delay.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The polling interval for a job in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The last attempt failed.
struct Failure {
    reason: io::ErrorKind,
    is_out_of_descriptors: bool,
    pause: Duration,
    /// `None` until `maintain` supplies the time.
    retry_at: Option<Instant>,
}

/// Creates spares, in the background or synchronously, one job at a time.
pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    worker: Option<Worker>,
    /// Without a worker, its throttle is always off, because the writer waits for each job.
    demand: Arc<Demand>,
    job_in_flight: bool,
    ready: Option<Spare>,
    /// Released segments, processed oldest first so that a crash leaves no gap.
    released: VecDeque<Released>,
    /// The most bytes of released segments to keep for recycling.
    pub kept_bytes_max: u64,
    /// See [`LogBudget::replaces_oversized`](super::LogBudget::replaces_oversized).
    pub replaces_oversized: bool,
    reserve: ReserveUse,
    failure: Option<Failure>,
    /// The time of the last [`maintain`](Spares::maintain), also used to date failures until the
    /// next one. The caller supplies the clock so that it can be simulated.
    maintained_at: Option<Instant>,
}

impl Spares {
    pub fn new(
        disk: Arc<dyn Disk>,
        ready: Option<Spare>,
        kept_bytes_max: u64,
        in_background: bool,
    ) -> Spares {
        let demand = Arc::new(Demand::default());
        let worker = in_background.then(|| Worker::new(Arc::clone(&disk), Arc::clone(&demand)));
        let released = VecDeque::new();
        Spares {
            disk,
            worker,
            demand,
            job_in_flight: false,
            ready,
            released,
            kept_bytes_max,
            replaces_oversized: false,
            reserve: ReserveUse::default(),
            failure: None,
            maintained_at: None,
        }
    }

    /// Returns the spare if it has at least `bytes`. A shorter spare predates an increase of the
    /// configured limits and will be replaced.
    pub fn ready(&self, bytes: u64) -> Option<&Spare> {
        self.ready.as_ref().filter(|spare| spare.bytes >= bytes)
    }

    /// Whether the disk has space for a spare of `bytes`, once the released segments and
    /// `replaced_bytes` are removed.
    pub fn has_space_for(&self, bytes: u64, replaced_bytes: u64) -> bool {
        let own_bytes = self.released_bytes() + replaced_bytes;
        check_space(&*self.disk, bytes, own_bytes, self.reserve.kept_bytes).is_ok()
    }

    /// Whether the last attempt failed.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns whether the last attempt ran out of file descriptors, which is not a disk fault.
    pub fn is_out_of_descriptors(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.is_out_of_descriptors)
    }

    /// Sets how new segments treat the reserve.
    pub fn use_reserve(&mut self, reserve: ReserveUse) {
        let is_new = std::mem::replace(&mut self.reserve, reserve) != reserve;
        self.failure.iter_mut().filter(|_| is_new).for_each(|failure| failure.retry_at = None);
    }

    /// Releases a segment that is no longer needed. Segments must be released in order.
    pub fn release(&mut self, released: Released) {
        // The segment can be recycled, so retry immediately.
        if let Some(failure) = &mut self.failure {
            failure.retry_at = None;
        }
        self.released.push_back(released);
    }

    /// Collects finished jobs and starts due ones. `sequence` and `bytes` describe the next
    /// segment, and `is_urgent` means that it is needed soon. A spare of `usual_bytes` stays until
    /// a longer one exists. Returns the deadline for the next call.
    pub fn maintain(
        &mut self,
        now: Instant,
        sequence: u64,
        (usual_bytes, bytes): (u64, u64),
        is_urgent: bool,
    ) -> Option<Instant> {
        self.maintained_at = Some(now);
        self.collect();
        // Terms and votes may need the spare, so it stays unless a shorter one has space.
        if self.replaces_oversized
            && self.ready(bytes + 1).is_some_and(|spare| self.has_space_for(bytes, spare.bytes))
            && let Some(spare) = self.ready.take()
        {
            self.report_replacement(spare.sequence, spare.bytes);
        }
        self.set_urgent(is_urgent && self.ready(bytes).is_none() || self.has_failed());
        loop {
            if self.job_in_flight {
                return Some(now + POLL_INTERVAL);
            }
            let retry_at = self.failure.as_ref().and_then(|failure| failure.retry_at);
            if let Some(retry_at) = retry_at.filter(|retry_at| now < *retry_at) {
                return Some(retry_at);
            }
            let Some(mut job) = self.next_job(sequence, bytes) else {
                self.failure = None;
                return None;
            };
            if let Job::Prepare(order) = &mut job {
                // Another file takes the name of any current spare, so that one must not be used.
                order.promised = self.ready.take().filter(|spare| spare.bytes >= usual_bytes);
            }
            self.start(job);
            self.collect();
        }
    }

    /// Logs that an oversized segment is replaced.
    pub fn report_replacement(&self, sequence: u64, bytes: u64) {
        let path = self.disk.path(&segment_name(sequence));
        log::info!("replacing the log segment {} ({bytes} bytes) to free space", path.display());
    }

    /// Sets whether a new file is only allocated, because zero-filling is not worthwhile.
    pub fn skip_zeros(&mut self, skips: bool) {
        self.demand.skips_zeros.store(skips, Relaxed);
    }

    fn set_urgent(&self, is_urgent: bool) {
        if let Some(worker) = &self.worker {
            worker.set_urgent(is_urgent);
        }
    }

    fn next_job(&mut self, sequence: u64, bytes: u64) -> Option<Job> {
        let wants_spare = self.ready(bytes).is_none();
        // A much longer segment dates from a large batch, or from a time with more free space.
        // A stopped member would replace a longer spare again, so it recycles none.
        let bytes_max =
            if self.replaces_oversized { bytes } else { self.kept_bytes_max.max(2 * bytes) };
        match self.released.front() {
            Some(oldest) if oldest.bytes > bytes_max => self.released.pop_front().map(Job::Remove),
            Some(oldest) if wants_spare && oldest.bytes >= bytes => {
                Some(self.preparation(sequence, bytes))
            }
            // Keep other segments for recycling if they are long enough: the log will need as many
            // again before the next snapshot.
            Some(oldest) if oldest.bytes < bytes || self.released_bytes() > self.kept_bytes_max => {
                self.released.pop_front().map(Job::Remove)
            }
            _ if wants_spare => Some(self.preparation(sequence, bytes)),
            _ => None,
        }
    }

    /// Makes a spare from the oldest segment that was released, if that is long enough.
    fn preparation(&mut self, sequence: u64, bytes: u64) -> Job {
        let recycle = self.released.pop_front_if(|oldest| oldest.bytes >= bytes);
        let bytes = recycle.map_or(bytes, |released| released.bytes);
        Job::Prepare(Preparation {
            recycle,
            reserve: self.reserve,
            ..Preparation::new(sequence, bytes)
        })
    }

    fn released_bytes(&self) -> u64 {
        self.released.iter().map(|released| released.bytes).sum()
    }

    fn start(&mut self, mut job: Job) {
        self.job_in_flight = true;
        if let Some(worker) = &self.worker {
            worker.start(job);
        } else {
            let outcome = execute(&*self.disk, &mut job, Pace::Background(&self.demand));
            self.finish((job, outcome));
        }
    }

    fn collect(&mut self) {
        if !self.job_in_flight {
            return;
        }
        if let Some(outcome) = self.worker.as_ref().and_then(Worker::collect) {
            self.finish(outcome);
        }
    }

    fn finish(&mut self, (job, outcome): FinishedJob) {
        self.job_in_flight = false;
        match outcome {
            Ok(spare) => {
                if spare.is_some() {
                    self.ready = spare;
                }
                self.failure = None;
            }
            Err(error) => self.take_back(job, &error),
        }
    }

    /// Records a failed job, and takes back its segments.
    fn take_back(&mut self, job: Job, error: &io::Error) {
        let (sequence, released) = match job {
            Job::Prepare(order) => {
                self.ready = order.promised;
                (order.sequence, order.recycle)
            }
            Job::Remove(released) => (released.sequence, Some(released)),
        };
        self.fail(sequence, error);
        // Push to the front to preserve the order.
        released.into_iter().for_each(|released| self.released.push_front(released));
    }

    fn fail(&mut self, sequence: u64, error: &io::Error) {
        let reason = error.kind();
        let is_out_of_descriptors = is_out_of_descriptors(error);
        let before = self.failure.as_ref();
        let should_log = before.is_none_or(|before| {
            (before.reason, before.is_out_of_descriptors) != (reason, is_out_of_descriptors)
        });
        if should_log {
            let path = self.disk.path(&segment_name(sequence));
            let advice = match error.get_ref().is_some_and(|it| it.is::<NoInodes>()) {
                true => "delete the files of other programs",
                false => advice(error),
            };
            log::warn!(
                "cannot create the log segment {}: {error}; {advice}; retrying",
                path.display()
            );
        }
        let was_cheap =
            error.get_ref().is_some_and(|it| it.is::<TooLittleSpace>() || it.is::<NoInodes>());
        let pause = match before {
            Some(before) if !was_cheap => (before.pause * 2).min(RETRY_PAUSE_MAX),
            _ => RETRY_PAUSE_MIN,
        };
        let retry_at = self.maintained_at.map(|now| now + pause);
        self.failure = Some(Failure { reason, is_out_of_descriptors, pause, retry_at });
    }

    /// Returns a spare that was taken but could not be started.
    pub fn give_back(&mut self, spare: Spare) {
        self.ready = Some(spare);
    }

    /// Takes a spare of at least `bytes`, waiting for it or creating it synchronously. The caller
    /// decides how often to retry.
    pub fn take(&mut self, sequence: u64, bytes: u64) -> io::Result<Spare> {
        self.set_urgent(true);
        while self.job_in_flight {
            let worker = self.worker.as_ref().expect("only a worker leaves a job in flight");
            let outcome = worker.wait();
            self.finish(outcome);
        }
        if let Some(spare) = self.ready.take_if(|spare| spare.bytes >= bytes) {
            return Ok(spare);
        }
        // `maintain` has not run since the last take, or it failed, or the spare is too short.
        let mut job = self.preparation(sequence, bytes);
        // As in `maintain`.
        self.ready = None;
        match execute(&*self.disk, &mut job, Pace::Full) {
            Ok(spare) => {
                self.failure = None;
                Ok(spare.expect("a preparation makes a spare"))
            }
            Err(error) => {
                self.take_back(job, &error);
                Err(error)
            }
        }
    }
}
