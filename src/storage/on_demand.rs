//! A background thread that exists only while it has jobs. A machine runs many mostly idle members,
//! and each has several kinds of rare work.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The properties of a thread.
#[derive(Clone, Copy, Debug)]
pub struct ThreadOptions {
    /// Its name.
    pub name: &'static str,
    /// Its `nice(1)` value, relative to the thread that submits the jobs.
    pub niceness: i32,
    /// It ends after this long without a job.
    pub idle_max: Duration,
}

impl ThreadOptions {
    /// Returns the options of a thread with normal priority.
    #[must_use]
    pub const fn named(name: &'static str) -> ThreadOptions {
        ThreadOptions { name, niceness: 0, idle_max: Duration::from_secs(2) }
    }
}

type Handler<J> = Box<dyn FnMut(Option<J>) + Send>;

/// Runs jobs in order. After it is dropped, the thread finishes the queued jobs and ends.
pub struct OnDemand<J>(Arc<Shared<J>>);

struct Shared<J> {
    options: ThreadOptions,
    state: Mutex<State<J>>,
    changed: Condvar,
}

struct State<J> {
    jobs: VecDeque<J>,
    /// `None` while a thread has it.
    handler: Option<Handler<J>>,
    is_running: bool,
    thread: Option<JoinHandle<()>>,
    is_closed: bool,
}

impl<J: Send + 'static> OnDemand<J> {
    /// Creates a queue whose `handler` gets each job.
    pub fn new(options: ThreadOptions, mut handler: impl FnMut(J) + Send + 'static) -> Self {
        OnDemand::with_idle_call(options, move |job| job.into_iter().for_each(&mut handler))
    }

    /// Like `new`, but the `handler` also gets `None` before an idle thread ends.
    pub fn with_idle_call(
        options: ThreadOptions,
        handler: impl FnMut(Option<J>) + Send + 'static,
    ) -> Self {
        let (jobs, handler) = (VecDeque::new(), Some(Box::new(handler) as Handler<J>));
        let state = State { jobs, handler, is_running: false, thread: None, is_closed: false };
        OnDemand(Arc::new(Shared { options, state: state.into(), changed: Condvar::new() }))
    }

    /// Queues a job. If the process may start no further thread, the caller runs it.
    pub fn submit(&self, job: J) {
        let mut state = self.0.lock();
        state.jobs.push_back(job);
        if std::mem::replace(&mut state.is_running, true) {
            drop(state);
            return self.0.changed.notify_one();
        }
        let (shared, options) = (Arc::clone(&self.0), self.0.options);
        state.thread = spawn(options, Box::new(move || shared.run(options.idle_max)));
        if state.thread.is_none() {
            drop(state);
            self.0.run(Duration::ZERO);
        }
    }
}

fn spawn(options: ThreadOptions, run: Box<dyn FnOnce() + Send>) -> Option<JoinHandle<()>> {
    let spawned = Builder::new().name(options.name.into()).spawn(move || {
        if options.niceness != 0 {
            // On Linux this affects only this thread. A failure is harmless.
            _ = rustix::process::nice(options.niceness);
        }
        run();
    });
    spawned.ok()
}

impl<J> OnDemand<J> {
    /// Ends a pause of the running job.
    pub fn unpark(&self) {
        self.0.lock().thread.iter().for_each(|it| it.thread().unpark());
    }

    /// Discards the jobs that have not started.
    pub fn clear(&self) {
        self.0.lock().jobs.clear();
    }

    /// Waits for the queued jobs.
    pub fn join(&mut self) {
        // The thread has already reported any panic.
        self.close().into_iter().for_each(|thread| _ = thread.join());
    }

    fn close(&mut self) -> Option<JoinHandle<()>> {
        let mut state = self.0.lock();
        state.is_closed = true;
        self.0.changed.notify_one();
        state.thread.take()
    }
}

impl<J> Shared<J> {
    fn lock(&self) -> MutexGuard<'_, State<J>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, idle_max: Duration) {
        let mut handler = self.lock().handler.take().expect("one thread runs at a time");
        loop {
            let is_idle = |state: &mut State<J>| state.jobs.is_empty() && !state.is_closed;
            let waited = self.changed.wait_timeout_while(self.lock(), idle_max, is_idle);
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let (job, is_closed) = (state.jobs.pop_front(), state.is_closed);
            drop(state);
            let is_last = job.is_none();
            if !(is_last && is_closed) {
                handler(job);
            }
            let mut state = self.lock();
            if is_last && state.jobs.is_empty() {
                state.handler = Some(handler);
                state.is_running = false;
                return;
            }
        }
    }
}

impl<J> Drop for OnDemand<J> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<J> fmt::Debug for OnDemand<J> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.options.name)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;

    #[test]
    fn jobs_keep_their_order_while_threads_end_and_start() {
        let (done, results) = channel();
        let options = ThreadOptions { idle_max: Duration::ZERO, ..ThreadOptions::named("test") };
        let queue =
            OnDemand::new(options, move |job| done.send((job, thread::current().id())).unwrap());
        for job in 0..1000 {
            queue.submit(job);
            while job % 100 == 0 && queue.0.lock().is_running {
                thread::yield_now();
            }
        }
        drop(queue);
        let (jobs, threads): (Vec<_>, HashSet<_>) = results.into_iter().unzip();
        assert_eq!(jobs, Vec::from_iter(0..1000));
        assert!(threads.len() > 10);
    }
}
