//! The state that all connections of the etcd port share, and its steps in the reactor's turn.

use std::rc::Weak;
use std::time::Duration;

use foldhash::HashMap;
use http::StatusCode;
use kvorum_core::conditions::Condition;
use kvorum_core::{Instant, Node, Refusal};
use kvorum_etcd::limits::Limits;
use kvorum_protocol::{ErrorCode, Response};

use super::session::Session;
use super::task::Shared;
use super::wire;
use crate::service::{Client, Host, Served, Service, ServiceReport};

/// The shortest interval between two scans for expired timers.
const TIMER_RESOLUTION: Duration = Duration::from_millis(20);

/// Calls with `hasleader` fail after this many election timeouts without a leader, as in etcd, but
/// no sooner than with etcd's default timeout.
const LEADERLESS_ELECTION_TIMEOUTS: u32 = 3;
const LEADERLESS_MIN: Duration = Duration::from_secs(3);

/// A node that has just started lets such calls wait this long, since the others may start later.
const STARTING_MIN: Duration = Duration::from_secs(30);

/// The interval at which the node looks for the oldest reader, while that is before the compaction.
const RETENTION_INTERVAL: Duration = Duration::from_millis(100);

/// The etcd port of a node.
pub struct Etcd {
    /// The sessions by connection id.
    sessions: HashMap<u64, Session>,
    shared: Shared,
    /// The connections that the reactor must serve.
    woken: Vec<u64>,
    /// No session has an earlier timer.
    timer: Instant,
    /// When the timers were last scanned.
    scanned_at: Instant,
    was_leaderless: bool,
    was_loading: bool,
    /// Whether the index of watches has changes left to look at, or history is left to release.
    has_work: bool,
    /// When to look for the oldest reader next, and whether that may release memory.
    retention_check: (Instant, bool),
}

impl Etcd {
    /// Creates the service without connections.
    pub fn new(limits: Limits) -> Etcd {
        Etcd {
            sessions: HashMap::default(),
            shared: Shared { limits, ..Shared::default() },
            woken: Vec::new(),
            timer: Instant::NEVER,
            scanned_at: Instant::default(),
            was_leaderless: false,
            was_loading: false,
            has_work: false,
            retention_check: Default::default(),
        }
    }

    fn deliver(&mut self) {
        let mut unclaimed = Vec::new();
        for (call, reply) in self.shared.queue.take_replies() {
            let Some(session) = self.sessions.get_mut(&call.connection) else {
                unclaimed.push(reply);
                continue;
            };
            unclaimed.extend(session.deliver(call.number, reply));
            if self.woken.last() != Some(&call.connection) {
                self.woken.push(call.connection);
            }
        }
        unclaimed.into_iter().for_each(|reply| self.shared.queue.discard(reply));
    }

    /// Keeps the compacted history that watchers and long reads still need, and releases the rest.
    fn retain_history(&mut self, host: &mut Host<'_>) {
        let now = host.now();
        let Some(view) = host.node().etcd() else { return self.retention_check.1 = false };
        let Shared { watches, reads, retained_from, .. } = &mut self.shared;
        if *retained_from < view.compacted() && now >= self.retention_check.0 {
            let reads = reads.iter().filter_map(Weak::upgrade).map(|revision| *revision);
            let needed = watches.positions().chain(reads).filter(|it| *it >= view.oldest());
            *retained_from = needed.fold(watches.dispatched(view), i64::min);
            self.retention_check.0 = now.after(RETENTION_INTERVAL);
        }
        self.retention_check.1 = *retained_from < view.compacted() && view.retained_bytes() > 0;
        self.has_work |= host.retain_etcd_history(*retained_from);
    }

    fn follow_leader(&mut self, node: &Node) {
        let was_leaderless = std::mem::replace(&mut self.was_leaderless, node.leader().is_none());
        if let Some(leader) = node.leader() {
            self.shared.counts.note_leader(leader, was_leaderless);
            self.shared.is_leaderless = false;
            if was_leaderless {
                self.wake_all();
            }
            return;
        }
        let waited = node.raft().health().duration(Condition::NoLeader);
        let min = if self.shared.counts.has_seen_leader() { LEADERLESS_MIN } else { STARTING_MIN };
        if waited >= min.max(node.config().election_timeout * LEADERLESS_ELECTION_TIMEOUTS)
            && !std::mem::replace(&mut self.shared.is_leaderless, true)
        {
            self.wake_all();
        }
    }

    /// Makes each call check its permissions and the state of the node.
    fn wake_all(&mut self) {
        for (connection, session) in &mut self.sessions {
            session.wake_all();
            self.woken.push(*connection);
        }
    }
}

impl Service for Etcd {
    fn offers_http_2(&self) -> bool {
        true
    }

    fn serve(
        &mut self,
        host: &mut Host<'_>,
        client: &mut Client<'_>,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Served {
        let session = self.sessions.entry(client.id()).or_insert_with(|| Session::new(client));
        let served = session.serve(&mut self.shared, client, host, input, out);
        self.timer = self.timer.min(session.timer);
        if session.has_work(host.node()) {
            self.woken.push(client.id());
        }
        served
    }

    fn rejection(&self, first: &[u8], code: ErrorCode, reason: &str) -> Vec<u8> {
        let is_busy = code == ErrorCode::Busy;
        let status =
            if is_busy { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::BAD_REQUEST };
        wire::rejection(first, status, reason)
    }

    fn held_bytes(&self, connection: u64) -> (usize, usize) {
        let buffers = self.sessions.get(&connection).map(|session| &session.buffers);
        buffers.map_or((0, 0), |buffers| (buffers.input.get(), buffers.output.get()))
    }

    fn close(&mut self, connection: u64) {
        if let Some(session) = self.sessions.remove(&connection) {
            session.close(&mut self.shared);
        }
    }

    fn on_reply(&mut self, tag: u32, result: Result<&Response<'_>, Refusal>) {
        self.shared.queue.on_reply(tag, result);
        self.deliver();
    }

    fn on_applied(&mut self, node: &Node) {
        let view = node.etcd();
        if std::mem::replace(&mut self.was_loading, view.is_none()) && view.is_some() {
            self.wake_all();
        }
        self.has_work = view.is_some_and(|view| {
            self.shared.watches.dispatch(view, |call| {
                if let Some(session) = self.sessions.get_mut(&call.connection) {
                    session.wake(call.number);
                    self.woken.push(call.connection);
                }
            })
        });
    }

    fn has_watchers(&self) -> bool {
        self.shared.watches.len() > 0
    }

    fn on_users_changed(&mut self) {
        self.wake_all();
    }

    fn advance(&mut self, host: &mut Host<'_>) {
        let now = host.now();
        self.shared.unlogged.drain(..).for_each(|add| add(host));
        self.shared.queue.submit(host);
        self.deliver();
        self.follow_leader(host.node());
        self.on_applied(host.node());
        self.retain_history(host);
        if now >= self.timer.max(self.scanned_at.after(TIMER_RESOLUTION)) {
            self.timer = Instant::NEVER;
            self.scanned_at = now;
            for (connection, session) in &mut self.sessions {
                if session.timer <= now {
                    session.wake_expired(now);
                    self.woken.push(*connection);
                }
                self.timer = self.timer.min(session.timer);
            }
        }
    }

    fn take_woken(&mut self) -> std::vec::Drain<'_, u64> {
        self.woken.drain(..)
    }

    fn deadline(&self) -> Instant {
        if self.has_work || !self.woken.is_empty() || !self.shared.unlogged.is_empty() {
            return Instant::default();
        }
        let timer = self.timer.max(self.scanned_at.after(TIMER_RESOLUTION));
        let (check_at, may_release) = self.retention_check;
        let check_at = if may_release { check_at } else { Instant::NEVER };
        timer.min(check_at).min(self.shared.queue.deadline())
    }

    fn drain(&mut self) {
        if !std::mem::replace(&mut self.shared.is_draining, true) {
            self.wake_all();
        }
    }

    fn evacuate(&mut self) {
        self.sessions.values_mut().for_each(|session| session.is_evacuated = true);
        self.wake_all();
    }

    fn report(&self, node: &Node, report: &mut ServiceReport) {
        report.watch_bytes += self.shared.watches.bytes();
        let Some(view) = node.etcd() else { return };
        report.watch_bytes += view.retained_bytes();
        for ((method, code), count) in &self.shared.counts.finished {
            let labels = format!("method=\"{}\",code=\"{}\"", method.name(), *code as u8);
            report.samples.push(("kvorum_etcd_requests_total", labels, (*count).into()));
        }
        let sizes = view.stats();
        let gauges = [
            ("kvorum_etcd_watches", self.shared.watches.len() as i128),
            ("kvorum_etcd_revision", view.revision().into()),
            ("kvorum_etcd_compacted_revision", view.compacted().into()),
            ("kvorum_etcd_keys", sizes.keys.into()),
            ("kvorum_etcd_leases", sizes.leases.into()),
            ("kvorum_etcd_bytes", sizes.bytes.into()),
        ];
        report.samples.extend(gauges.map(|(name, value)| (name, String::new(), value)));
    }
}
