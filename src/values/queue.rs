//! A queue of jobs for several threads.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// Locks a mutex. A panic ends the process, so poisoning is ignored.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub struct Queue<T> {
    /// `None` once the queue is closed.
    jobs: Mutex<Option<VecDeque<T>>>,
    changed: Condvar,
}

impl<T> Queue<T> {
    pub fn new() -> Queue<T> {
        Queue { jobs: Mutex::new(Some(VecDeque::new())), changed: Condvar::new() }
    }

    /// Appends a job, or drops it if the queue is closed.
    pub fn push(&self, job: T) {
        if let Some(jobs) = &mut *lock(&self.jobs) {
            jobs.push_back(job);
        }
        self.changed.notify_one();
    }

    /// Takes the job at a position, which wraps around.
    pub fn take(&self, position: usize) -> Option<T> {
        let mut jobs = lock(&self.jobs);
        let jobs = jobs.as_mut()?;
        jobs.remove(position.checked_rem(jobs.len())?)
    }

    pub fn first(&self) -> Option<T>
    where
        T: Clone,
    {
        lock(&self.jobs).as_ref()?.front().cloned()
    }

    /// Waits for a job. Returns false once the queue is closed.
    pub fn wait(&self) -> bool {
        let is_idle =
            |jobs: &mut Option<VecDeque<T>>| jobs.as_ref().is_some_and(VecDeque::is_empty);
        self.changed.wait_while(lock(&self.jobs), is_idle).is_ok_and(|jobs| jobs.is_some())
    }

    pub fn close(&self) {
        // Dropping a job may push another one, so the lock is released first.
        let _jobs = lock(&self.jobs).take();
        self.changed.notify_all();
    }
}
