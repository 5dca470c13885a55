//! The thread that answers over HTTP: a poll of its own, so that nothing that comes to this port
//! ever waits for the reactor, or makes it wait.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mio::{Events, Interest, Poll, Token, Waker};
use slab::Slab;

use super::connection::Connection;
use super::files::Files;
use super::history::{History, Moment, STEP};
use super::inquiry::{Informant, Inquirer, Topic, inquiry};
use super::pages::{self, View};
use crate::config::Config;
use crate::core::Refusal;
use crate::net::listener::{Accepted, Listener};
use crate::net::log_io::SyncTimes;

/// Connections at once. When more come, the one goes that has waited longest: whoever has something
/// to ask does so at once.
pub const CONNECTIONS_MAX: usize = 128;

const BELL: Token = Token(usize::MAX);
const LISTENER: Token = Token(usize::MAX - 1);

/// When accepting fails for a reason that only time can mend.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A sample that is due and can not be taken is tried again after this.
const SAMPLE_RETRY: Duration = Duration::from_millis(100);

/// Everything that the thread has.
struct Windows {
    poll: Poll,
    listener: Listener,
    /// When to accept again; `None` while nobody is known to wait.
    accept_at: Option<Instant>,
    connections: Slab<Connection>,
    inquirer: Inquirer,
    history: History,
    files: Files,
    /// When the certificate that is being served expires, in seconds since 1970.
    certificate_expiry_s: Option<Arc<AtomicU64>>,
    start: Instant,
    /// The same in seconds since 1970.
    start_unix_s: u64,
}

/// Begins to answer at `listener`; the reactor gets the other end of the inquiry.
///
/// # Errors
/// What the operating system refuses.
pub fn open(
    mut listener: Listener,
    config: &Config,
    certificate_expiry_s: Option<Arc<AtomicU64>>,
) -> io::Result<Informant> {
    let poll = Poll::new()?;
    let bell = Arc::new(Waker::new(poll.registry(), BELL)?);
    poll.registry().register(listener.source(), LISTENER, Interest::READABLE)?;
    let (informant, inquirer) = inquiry(bell);
    let windows = Windows {
        poll,
        listener,
        accept_at: None,
        connections: Slab::new(),
        inquirer,
        history: History::default(),
        files: Files::start(config)?,
        certificate_expiry_s,
        start: Instant::now(),
        start_unix_s: unix_s(),
    };
    // It ends with the process.
    thread::Builder::new().name("kvorum-http".into()).spawn(move || windows.run())?;
    Ok(informant)
}

fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Windows {
    fn run(mut self) {
        let mut events = Events::with_capacity(256);
        loop {
            let timeout = self.deadline().saturating_duration_since(Instant::now());
            match self.poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    log::error!("no more metrics and health until this node starts again: {error}");
                    return;
                }
                _ => {}
            }
            let now = Instant::now();
            if events.iter().any(|event| event.token() == LISTENER) {
                self.accept_at = Some(now);
            }
            self.accept(now);
            self.inquirer.listen(now);
            self.take_sample(now);
            let touched = events.iter().filter(|event| event.token() < LISTENER);
            let touched: Vec<usize> = touched.map(|event| event.token().0).collect();
            for key in touched {
                self.advance(key, now);
            }
            self.answer(now);
        }
    }

    /// When there is something to do although nothing happens.
    fn deadline(&self) -> Instant {
        let now = Instant::now();
        let samples = self.history.due().unwrap_or(now + STEP);
        let connections = self.connections.iter().map(|(_, connection)| connection.deadline);
        let topics = [Topic::Report, Topic::Read].into_iter();
        let answers = topics.filter_map(|topic| self.inquirer.waits_until(topic, now));
        // The answer to what a sample needs rings the bell.
        let samples = samples.max(now + SAMPLE_RETRY);
        connections.chain(answers).chain(self.accept_at).fold(samples, Instant::min)
    }

    fn accept(&mut self, now: Instant) {
        if self.accept_at.is_none_or(|at| at > now) {
            return;
        }
        loop {
            match self.listener.accept() {
                Ok(Accepted::Connection(stream, _)) => {
                    let mut connection = Connection::new(stream, now);
                    // It is gone already, as probes are, or the answer waits a moment longer.
                    let _ = connection.source().set_nodelay(true);
                    if self.connections.len() == CONNECTIONS_MAX {
                        let oldest = self.connections.iter().min_by_key(|(_, other)| other.since);
                        oldest.map(|(key, _)| key).into_iter().for_each(|key| self.end(key));
                    }
                    let interest = Interest::READABLE | Interest::WRITABLE;
                    let key = self.connections.insert(connection);
                    let source = self.connections[key].source();
                    if self.poll.registry().register(source, Token(key), interest).is_err() {
                        self.connections.remove(key);
                        continue;
                    }
                    self.advance(key, now);
                }
                Ok(Accepted::OutOfDescriptors(stream)) => {
                    drop(stream);
                    self.listener.restore_spare();
                }
                Ok(Accepted::Nobody) => {
                    self.accept_at = None;
                    return;
                }
                Err(error) => {
                    log::warn!("accept for HTTP: {error}");
                    self.accept_at = Some(now + ACCEPT_RETRY);
                    return;
                }
            }
        }
    }

    fn end(&mut self, key: usize) {
        let mut connection = self.connections.remove(key);
        let _ = self.poll.registry().deregister(connection.source());
    }

    /// Lets a connection read and send. What it asks for is asked of the reactor.
    fn advance(&mut self, key: usize, now: Instant) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.advance(now).is_err() {
            return self.end(key);
        }
        if let Some(request) = &connection.request {
            for topic in pages::topics(&request.path) {
                self.inquirer.ask(*topic, now);
            }
        }
    }

    /// Answers whoever need not wait any more, and ends those whose time is over.
    fn answer(&mut self, now: Instant) {
        let mut view = None;
        loop {
            let mut ready = self.connections.iter().filter(|(_, connection)| {
                let topics = connection.request.iter().flat_map(|asked| pages::topics(&asked.path));
                let mut waits = topics.map(|topic| self.inquirer.waits_until(*topic, now));
                connection.request.is_some() && waits.all(|until| until.is_none())
            });
            let Some((key, _)) = ready.next() else { break };
            let view = view.get_or_insert_with(|| self.view(now));
            let connection = &mut self.connections[key];
            let request = connection.request.as_ref().expect("it was chosen for that");
            let response = pages::answer(request, view, &self.history);
            connection.answer(&response, now);
            // Its next request may be there already.
            self.advance(key, now);
        }
        let late = self.connections.iter().filter(|(_, connection)| connection.deadline <= now);
        let late: Vec<usize> = late.map(|(key, _)| key).collect();
        late.into_iter().for_each(|key| self.end(key));
    }

    /// What all answers of this moment tell.
    fn view(&self, now: Instant) -> View {
        View {
            has_begun: self.inquirer.has_begun(),
            silent_for: self.inquirer.silent_for(Topic::Report, now),
            is_busy: self.inquirer.is_busy(),
            moment: self.moment(),
            read: match self.inquirer.silent_for(Topic::Read, now) {
                Some(_) => Err(Refusal::ReadTimeout),
                None => self.inquirer.read,
            },
            disk_busy_for: self.inquirer.times().map(SyncTimes::busy_for).unwrap_or_default(),
            room: self.files.room(),
            certificate_ends_s: self.certificate_expiry_s.as_ref().map(|it| it.load(Relaxed)),
            runs_for: now - self.start,
            start_unix_s: self.start_unix_s,
        }
    }

    /// The last facts that the reactor has told.
    fn moment(&self) -> Option<Moment> {
        let (at, sight) = self.inquirer.sight.clone()?;
        let syncs = self.inquirer.times().map(SyncTimes::histogram).unwrap_or_default();
        Some(Moment { at, unix_s: unix_s(), sight, syncs })
    }

    fn take_sample(&mut self, now: Instant) {
        let due = self.history.due();
        if due.is_some_and(|due| due > now) {
            return;
        }
        let told = self.moment().filter(|moment| due.is_none_or(|due| moment.at >= due));
        match told {
            Some(moment) => {
                self.history.add(moment);
                self.files.look();
            }
            None => self.inquirer.ask(Topic::Report, now),
        }
    }
}
