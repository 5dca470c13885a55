//! The monitoring thread. It has its own poll, so HTTP clients and the reactor never block each
//! other.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_core::Refusal;
use kvorum_http::{CONNECTIONS_MAX, Exchange, HttpServer, Policy, Refused, Request, Response};
use mio::Waker;

use super::history::{History, Reading, STEP};
use super::pages::{self, View};
use super::query::{Querier, StatusResponder, Topic, query_channel};
use crate::listener::Listener;
use crate::threads;
use crate::workers::wal::SyncTimes;

/// Delay before retrying a sample that could not be taken.
const SAMPLE_RETRY: Duration = Duration::from_millis(100);

/// Accepts only GET and HEAD without a body.
pub struct ReadOnly;

impl Policy for ReadOnly {
    fn admit(&self, head: &Request) -> Result<(), Response> {
        match head.body_bytes {
            _ if !head.is_read() => Err(Response::refusal(Refused::Method)),
            0 => Ok(()),
            _ => Err(Response::refusal(Refused::Body)),
        }
    }
}

/// Passes requests from another HTTP port to the monitoring thread.
pub struct MonitorHandle {
    requests: SyncSender<Exchange>,
    waker: Arc<Waker>,
}

impl MonitorHandle {
    /// Answers a request as the monitoring endpoint would.
    pub fn forward(&self, exchange: Exchange) {
        // A dropped exchange answers itself, and a missed wake-up only delays the response.
        if self.requests.try_send(exchange).is_ok() {
            let _ = self.waker.wake();
        }
    }
}

/// The state of the monitoring thread.
struct Monitor {
    http: HttpServer<ReadOnly>,
    forwarded: Receiver<Exchange>,
    /// The requests that wait for the reactor.
    waiting: Vec<Exchange>,
    querier: Querier,
    history: History,
    /// When the certificate that is being served expires, in seconds since 1970.
    certificate_expiry_s: Option<Arc<AtomicU64>>,
    start: Instant,
    /// The start time, in seconds since 1970.
    start_unix_s: u64,
}

/// Starts the monitoring thread, which serves `listener` if there is one. Returns the reactor's
/// side of the query channel, and a handle for the console.
///
/// # Errors
/// A system call fails.
pub fn open(
    listener: Option<Listener>,
    certificate_expiry_s: Option<Arc<AtomicU64>>,
) -> io::Result<(StatusResponder, MonitorHandle)> {
    let http = HttpServer::new(listener, Arc::new(ReadOnly))?;
    let (responder, querier) = query_channel(http.waker());
    let (requests, forwarded) = sync_channel(CONNECTIONS_MAX);
    let handle = MonitorHandle { requests, waker: http.waker() };
    let monitor = Monitor {
        http,
        forwarded,
        waiting: Vec::new(),
        querier,
        history: History::default(),
        certificate_expiry_s,
        start: Instant::now(),
        start_unix_s: unix_s(),
    };
    // The thread runs until the process exits.
    threads::spawn("kvorum-http", move || monitor.run())?;
    Ok((responder, handle))
}

fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Monitor {
    fn run(mut self) {
        while let Some(arrived) = self.http.receive(Some(self.deadline())) {
            let now = Instant::now();
            self.querier.receive(now);
            self.take_sample(now);
            for exchange in arrived.into_iter().chain(self.forwarded.try_iter()) {
                for topic in pages::topics(&exchange.request.path) {
                    self.querier.query(*topic, now);
                }
                self.waiting.push(exchange);
            }
            self.answer(now);
        }
    }

    /// Returns the next timer deadline.
    fn deadline(&self) -> Instant {
        let now = Instant::now();
        let samples = self.history.due().unwrap_or(now + STEP);
        let topics = [Topic::Report, Topic::Read].into_iter();
        let answers = topics.filter_map(|topic| self.querier.waits_until(topic, now));
        // No need to spin for an overdue sample: the reactor's answer wakes the poll.
        answers.fold(samples.max(now + SAMPLE_RETRY), Instant::min)
    }

    /// Answers the requests that need not wait any longer.
    fn answer(&mut self, now: Instant) {
        let is_ready = |exchange: &mut Exchange| {
            let mut topics = pages::topics(&exchange.request.path).iter();
            topics.all(|topic| self.querier.waits_until(*topic, now).is_none())
        };
        let ready: Vec<Exchange> = self.waiting.extract_if(.., is_ready).collect();
        let mut view = None;
        for exchange in ready {
            let view = view.get_or_insert_with(|| self.view(now));
            let response = pages::answer(&exchange.request, view, &self.history);
            exchange.respond(response);
        }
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
            disk_space: self.querier.status.as_ref().and_then(|(_, it)| it.report.disk_space),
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
            Some(reading) => self.history.add(reading),
            None => self.querier.query(Topic::Report, now),
        }
    }
}
