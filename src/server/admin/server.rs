//! The HTTP thread. It has its own poll, so HTTP clients and the reactor never block each other.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mio::{Events, Interest, Poll, Token, Waker};
use slab::Slab;

use super::connection::Connection;
use super::disk_monitor::DiskMonitor;
use super::history::{History, Reading, STEP};
use super::pages::{self, View};
use super::query::{Querier, StatusResponder, Topic, query_channel};
use crate::config::Config;
use crate::core::Refusal;
use crate::server::listener::{Accepted, Listener};
use crate::server::workers::wal::SyncTimes;

/// The connection limit. Beyond it the longest-waiting connection is closed, since a real client
/// sends its request at once.
pub const CONNECTIONS_MAX: usize = 128;

const WAKER: Token = Token(usize::MAX);
const LISTENER: Token = Token(usize::MAX - 1);

/// Delay before accepting again after an error.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Delay before retrying a sample that could not be taken.
const SAMPLE_RETRY: Duration = Duration::from_millis(100);

/// The state of the HTTP thread.
struct HttpServer {
    poll: Poll,
    listener: Listener,
    /// When to accept next; `None` while no connection is known to be pending.
    accept_at: Option<Instant>,
    connections: Slab<Connection>,
    querier: Querier,
    history: History,
    disk: DiskMonitor,
    /// When the certificate that is being served expires, in seconds since 1970.
    certificate_expiry_s: Option<Arc<AtomicU64>>,
    start: Instant,
    /// The start time, in seconds since 1970.
    start_unix_s: u64,
}

/// Starts serving `listener`. Returns the reactor's side of the query channel.
///
/// # Errors
/// A system call fails.
pub fn open(
    listener: Listener,
    config: &Config,
    certificate_expiry_s: Option<Arc<AtomicU64>>,
) -> io::Result<StatusResponder> {
    let poll = Poll::new()?;
    let http_waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
    listener.register(poll.registry(), LISTENER)?;
    let (responder, querier) = query_channel(http_waker);
    let server = HttpServer {
        poll,
        listener,
        accept_at: None,
        connections: Slab::new(),
        querier,
        history: History::default(),
        disk: DiskMonitor::start(config)?,
        certificate_expiry_s,
        start: Instant::now(),
        start_unix_s: unix_s(),
    };
    // The thread runs until the process exits.
    thread::Builder::new().name("kvorum-http".into()).spawn(move || server.run())?;
    Ok(responder)
}

fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl HttpServer {
    fn run(mut self) {
        let mut events = Events::with_capacity(256);
        loop {
            let timeout = self.deadline().saturating_duration_since(Instant::now());
            match self.poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    log::error!(
                        "HTTP endpoint: poll failed: {error}; restart the node to restore it"
                    );
                    return;
                }
                _ => {}
            }
            let now = Instant::now();
            if events.iter().any(|event| event.token() == LISTENER) {
                self.accept_at = Some(now);
            }
            self.accept(now);
            self.querier.receive(now);
            self.take_sample(now);
            let touched = events.iter().filter(|event| event.token() < LISTENER);
            let touched: Vec<usize> = touched.map(|event| event.token().0).collect();
            for key in touched {
                self.advance(key, now);
            }
            self.answer(now);
        }
    }

    /// Returns the next timer deadline.
    fn deadline(&self) -> Instant {
        let now = Instant::now();
        let samples = self.history.due().unwrap_or(now + STEP);
        let connections = self.connections.iter().map(|(_, connection)| connection.deadline);
        let topics = [Topic::Report, Topic::Read].into_iter();
        let answers = topics.filter_map(|topic| self.querier.waits_until(topic, now));
        // No need to spin for an overdue sample: the reactor's answer wakes the poll.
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
                    // On failure the client is already gone, or its response is slightly delayed.
                    let _ = connection.source().set_nodelay(true);
                    if self.connections.len() == CONNECTIONS_MAX {
                        let oldest = self.connections.iter().min_by_key(|(_, other)| other.since);
                        oldest.map(|(key, _)| key).into_iter().for_each(|key| self.close(key));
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
                Ok(Accepted::Empty) => {
                    self.accept_at = None;
                    return;
                }
                Err(error) => {
                    log::warn!("HTTP endpoint: cannot accept a connection: {error}");
                    self.accept_at = Some(now + ACCEPT_RETRY);
                    return;
                }
            }
        }
    }

    fn close(&mut self, key: usize) {
        let mut connection = self.connections.remove(key);
        let _ = self.poll.registry().deregister(connection.source());
    }

    /// Lets a connection read and send, and queries the reactor for its request.
    fn advance(&mut self, key: usize, now: Instant) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.advance(now).is_err() {
            return self.close(key);
        }
        if let Some(request) = &connection.request {
            for topic in pages::topics(&request.path) {
                self.querier.query(*topic, now);
            }
        }
    }

    /// Answers the requests that need not wait any longer, and closes timed-out connections.
    fn answer(&mut self, now: Instant) {
        let mut view = None;
        loop {
            let mut ready = self.connections.iter().filter(|(_, connection)| {
                let topics = connection.request.iter().flat_map(|asked| pages::topics(&asked.path));
                let mut waits = topics.map(|topic| self.querier.waits_until(*topic, now));
                connection.request.is_some() && waits.all(|until| until.is_none())
            });
            let Some((key, _)) = ready.next() else { break };
            let view = view.get_or_insert_with(|| self.view(now));
            let connection = &mut self.connections[key];
            let request = connection.request.as_ref().expect("filtered above");
            let response = pages::answer(request, view, &self.history);
            connection.answer(&response, now);
            // The next request may already be buffered.
            self.advance(key, now);
        }
        let late = self.connections.iter().filter(|(_, connection)| connection.deadline <= now);
        let late: Vec<usize> = late.map(|(key, _)| key).collect();
        late.into_iter().for_each(|key| self.close(key));
    }

    /// Returns the state from which the current responses are built.
    fn view(&self, now: Instant) -> View {
        View {
            has_started: self.querier.has_started(),
            silent_for: self.querier.silent_for(Topic::Report, now),
            is_busy: self.querier.is_busy(),
            reading: self.reading(),
            read: match self.querier.silent_for(Topic::Read, now) {
                Some(_) => Err(Refusal::ReadTimeout),
                None => self.querier.read,
            },
            disk_busy_for: self.querier.times().map(SyncTimes::busy_for).unwrap_or_default(),
            disk_space: self.disk.disk_space(),
            certificate_expiry_s: self.certificate_expiry_s.as_ref().map(|it| it.load(Relaxed)),
            uptime: now - self.start,
            start_unix_s: self.start_unix_s,
        }
    }

    /// Returns the reactor's last status.
    fn reading(&self) -> Option<Reading> {
        let (at, status) = self.querier.status.clone()?;
        let syncs = self.querier.times().map(SyncTimes::histogram).unwrap_or_default();
        Some(Reading { at, unix_s: unix_s(), status, syncs })
    }

    fn take_sample(&mut self, now: Instant) {
        let due = self.history.due();
        if due.is_some_and(|due| due > now) {
            return;
        }
        let current = self.reading().filter(|reading| due.is_none_or(|due| reading.at >= due));
        match current {
            Some(reading) => {
                self.history.add(reading);
                self.disk.refresh();
            }
            None => self.querier.query(Topic::Report, now),
        }
    }
}
