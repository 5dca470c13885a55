//! The thread that drives all attempts, and the reactor's handle of it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use kvorum_consul::target::Networks;
use kvorum_state::consul::Probe;
use mio::{Events, Poll, Token, Waker};

use super::attempt::{Attempt, AttemptResult, Context, Step};
use super::resolver::{Resolver, share};
use crate::service::spawn_thread;

/// The longest attempt, whatever its `Timeout`.
const TIMEOUT_MAX: Duration = Duration::from_mins(5);

/// A timeout that is noticed this late may be the fault of this process, and is not a result.
const LATENESS_MAX: Duration = Duration::from_secs(1);

const WAKER: Token = Token(0);

/// The node and the id of a check.
pub type Key = (String, String);

pub type Finished = (Job, AttemptResult);

/// The parameters of one attempt.
#[derive(Clone)]
pub struct Job {
    pub key: Key,
    pub probe: Arc<Probe>,
    /// Whether the check comes from the machine of the only member.
    pub is_local: bool,
    /// Whether the check's last attempt has timed out. The prober updates it.
    pub is_slow: bool,
}

pub struct Prober {
    jobs: Sender<Job>,
    finished: Receiver<Finished>,
    waker: Arc<Waker>,
    in_flight: usize,
    in_flight_max: usize,
}

impl Prober {
    pub fn start(networks: &Networks, descriptors: usize) -> io::Result<Prober> {
        let (poll, lookups_max) = (Poll::new()?, descriptors / 5);
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let ((jobs, inbox), (outbox, finished)) = (channel(), channel());
        let resolver = Resolver::new(Arc::clone(&waker), lookups_max);
        let context =
            Context { poll, resolver, networks: networks.clone(), tls: Default::default() };
        let (attempts, deadlines) = Default::default();
        let worker = Worker { context, outbox, attempts, deadlines, last_token: WAKER };
        spawn_thread("kvorum-checks", move || worker.run(&inbox))?;
        Ok(Prober { jobs, finished, waker, in_flight: 0, in_flight_max: descriptors - lookups_max })
    }

    pub fn is_busy(&self) -> bool {
        self.in_flight > 0
    }

    pub fn admits(&self, is_slow: bool) -> bool {
        self.in_flight < share(self.in_flight_max, is_slow)
    }

    pub fn submit(&mut self, job: Job) -> io::Result<()> {
        self.jobs.send(job).map_err(io::Error::other)?;
        self.in_flight += 1;
        let _ = self.waker.wake();
        Ok(())
    }

    pub fn take(&mut self) -> Option<Finished> {
        self.finished.try_recv().ok().inspect(|_| self.in_flight -= 1)
    }
}

impl Drop for Prober {
    /// Ends the thread, by closing its channel before it is woken.
    fn drop(&mut self) {
        self.jobs = channel().0;
        let _ = self.waker.wake();
    }
}

struct Worker {
    context: Context,
    outbox: Sender<Finished>,
    attempts: BTreeMap<Token, (Job, Instant, Attempt)>,
    deadlines: BTreeSet<(Instant, Token)>,
    /// Tokens are not reused, because a lookup can outlast its attempt.
    last_token: Token,
}

impl Worker {
    fn run(mut self, inbox: &Receiver<Job>) {
        let mut events = Events::with_capacity(1024);
        loop {
            let timeout = match inbox.try_recv() {
                // Polling between two starts keeps a burst from using up the first one's time.
                Ok(job) => {
                    self.start(job);
                    Some(Duration::ZERO)
                }
                Err(TryRecvError::Empty) => self.deadlines.first().map(|it| it.0 - Instant::now()),
                Err(TryRecvError::Disconnected) => return,
            };
            // Only a signal makes it fail, which leaves no events.
            let _ = self.context.poll.poll(&mut events, timeout);
            let now = Instant::now();
            for event in &events {
                self.step(event.token(), Attempt::on_ready);
            }
            while let Some((token, addresses)) = self.context.resolver.take() {
                self.step(token, |attempt, context| attempt.on_resolved(context, addresses));
            }
            while let Some(&(deadline, token)) = self.deadlines.first().filter(|it| it.0 <= now) {
                self.step(token, |attempt, _| match now - deadline < LATENESS_MAX {
                    true => Ok(Some(attempt.on_timeout())),
                    false => Err(io::Error::other("the process has stalled")),
                });
            }
        }
    }

    fn start(&mut self, job: Job) {
        self.last_token.0 += 1;
        let token = self.last_token;
        let deadline =
            Instant::now() + TIMEOUT_MAX.min(Duration::from_millis(job.probe.timeout_ms));
        match Attempt::new(token, &job.probe, job.is_local, job.is_slow) {
            Some(attempt) => {
                self.deadlines.insert((deadline, token));
                self.attempts.insert(token, (job, deadline, attempt));
                self.step(token, Attempt::start);
            }
            None => {
                drop(self.outbox.send((
                    job,
                    Err(io::Error::other("its target or source address is malformed")),
                )))
            }
        }
    }

    /// Advances an attempt if it still exists, and passes its outcome to the reactor.
    fn step(&mut self, token: Token, advance: impl FnOnce(&mut Attempt, &mut Context) -> Step) {
        if let Some((_, _, attempt)) = self.attempts.get_mut(&token)
            && let Some(outcome) = advance(attempt, &mut self.context).transpose()
            && let Some((mut job, deadline, _)) = self.attempts.remove(&token)
        {
            self.deadlines.remove(&(deadline, token));
            if outcome.is_ok() {
                job.is_slow = Instant::now() >= deadline;
            }
            let _ = self.outbox.send((job, outcome));
        }
    }
}
