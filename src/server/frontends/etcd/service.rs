//! The state that all connections of the etcd port share, and its steps in the reactor's turn.

use std::fmt;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use kvorum_etcd::Stats;
use kvorum_etcd::limits::Limits;
use kvorum_protocol::Response;

use super::session::{Endpoint, Session};
use super::task::Shared;
use super::wire::Buffers;
use crate::request::Turn;
use crate::workers::wal::SyncTimes;
use kvorum_core::{Instant, Node, Output, Reply, ReplyTo};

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

/// The interval at which a node logs that it is full.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The etcd port of a node.
pub struct Service {
    /// The sessions by connection id.
    sessions: HashMap<u64, Session>,
    shared: Shared,
    /// The connections that the reactor must serve.
    woken: Vec<u64>,
    /// No session has an earlier timer.
    timer: Instant,
    /// When the timers were last scanned.
    scanned_at: Instant,
    /// When this node lost its leader; `None` while it has one.
    leaderless_since: Option<Instant>,
    was_loading: bool,
    /// The earliest time at which the node logs again that it is full.
    next_warning: Instant,
    /// Whether the index of watches has changes left to look at, or history is left to release.
    has_work: bool,
    /// When to look for the oldest reader next, and whether that may release memory.
    retention_check: (Instant, bool),
}

/// The numbers for the metrics.
#[derive(Clone, Debug)]
pub struct EtcdReport {
    /// The finished calls, each count with its method and gRPC code.
    pub calls: Vec<(&'static str, u8, u64)>,
    pub watches: usize,
    pub revision: i64,
    pub compacted: i64,
    pub sizes: Stats,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Service({} sessions)", self.sessions.len())
    }
}

impl Service {
    /// Creates the service without connections.
    pub fn new() -> Service {
        Service {
            sessions: HashMap::default(),
            shared: Shared::default(),
            woken: Vec::new(),
            timer: Instant::NEVER,
            scanned_at: Instant::default(),
            leaderless_since: None,
            was_loading: false,
            next_warning: Instant::default(),
            has_work: false,
            retention_check: Default::default(),
        }
    }

    /// Sets the limits of requests.
    pub fn set_limits(&mut self, limits: Limits) {
        self.shared.limits = limits;
    }

    /// Sets the source of the disk latencies in the metrics.
    pub fn set_sync_times(&mut self, times: Arc<SyncTimes>) {
        self.shared.counts.sync_times = times;
    }

    /// Calls `action` with the service of a node that has the port, and with the rest of the turn.
    pub fn with<R>(
        turn: &mut Turn<'_>,
        action: impl FnOnce(&mut Service, &mut Turn<'_>) -> R,
    ) -> R {
        let mut service = turn.server.etcd.take().expect("the node has an etcd port");
        let result = action(&mut service, turn);
        turn.server.etcd = Some(service);
        result
    }

    /// Returns the session of a connection, which is created when it is first served.
    pub(super) fn session(
        &mut self,
        connection: u64,
        buffers: &Rc<Buffers>,
        endpoint: impl FnOnce() -> Endpoint,
    ) -> (&mut Session, &mut Shared) {
        let create = || Session::new(connection, Rc::clone(buffers), endpoint());
        (self.sessions.entry(connection).or_insert_with(create), &mut self.shared)
    }

    /// Records when a connection that was just served must be served again.
    pub(super) fn reschedule(&mut self, connection: u64, node: &Node) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        self.timer = self.timer.min(session.timer);
        if session.has_work(node) {
            self.woken.push(connection);
        }
    }

    /// Cancels the calls of a connection that is closing.
    pub fn remove(&mut self, connection: u64) {
        if let Some(session) = self.sessions.remove(&connection) {
            session.close(&mut self.shared);
        }
    }

    /// Returns the connections to serve. They may repeat.
    pub fn take_woken(&mut self) -> impl Iterator<Item = u64> {
        self.woken.drain(..)
    }

    /// Returns when [`advance`](Service::advance) has work without an event.
    pub fn deadline(&self) -> Instant {
        if self.has_work || !self.woken.is_empty() {
            return Instant::default();
        }
        let timer = self.timer.max(self.scanned_at.after(TIMER_RESOLUTION));
        let (check_at, may_release) = self.retention_check;
        let check_at = if may_release { check_at } else { Instant::NEVER };
        timer.min(check_at).min(self.shared.queue.deadline())
    }

    /// Passes a reply of the core to the calls that wait for it.
    pub fn on_reply(&mut self, reply: &Reply, out: &Output, node: &Node) {
        self.shared.queue.on_reply(reply, out, node);
        self.deliver();
    }

    /// Passes the result of reading a snapshot to its call.
    pub fn on_snapshot_part(&mut self, to: ReplyTo, response: &Response<'_>) {
        self.shared.queue.on_response(to, response);
        self.deliver();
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

    /// Submits the requests that calls share, and wakes the calls that changes or timers concern.
    pub fn advance(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        self.shared.queue.submit(turn);
        self.deliver();
        self.follow_leader(now, turn.node);
        if turn.node.is_out_of_memory() && now >= self.next_warning {
            self.next_warning = now.after(WARNING_INTERVAL);
            log::warn!(
                "alarm NOSPACE: the node is at its memory limit; delete keys, compact the etcd \
                 history, or raise --memory-max"
            );
        }
        self.dispatch(turn.node);
        self.retain_history(now, turn.node);
        if now >= self.timer.max(self.scanned_at.after(TIMER_RESOLUTION)) {
            (self.timer, self.scanned_at) = (Instant::NEVER, now);
            for (connection, session) in &mut self.sessions {
                if session.timer <= now {
                    session.wake_expired(now);
                    self.woken.push(*connection);
                }
                self.timer = self.timer.min(session.timer);
            }
        }
    }

    /// Wakes the calls that the applied entries concern.
    pub fn dispatch(&mut self, node: &Node) {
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

    /// Keeps the compacted history that watchers and long reads still need, and releases the rest.
    fn retain_history(&mut self, now: Instant, node: &mut Node) {
        let Some(view) = node.etcd() else { return self.retention_check.1 = false };
        let Shared { watches, reads, retained_from, .. } = &mut self.shared;
        if *retained_from < view.compacted() && now >= self.retention_check.0 {
            let reads = reads.iter().filter_map(Weak::upgrade).map(|revision| *revision);
            let needed = watches.positions().chain(reads).filter(|it| *it >= view.oldest());
            *retained_from = needed.fold(watches.dispatched(view), i64::min);
            self.retention_check.0 = now.after(RETENTION_INTERVAL);
        }
        self.retention_check.1 = *retained_from < view.compacted() && view.retained_bytes() > 0;
        self.has_work |= node.retain_etcd_history(*retained_from);
    }

    /// The election timer wakes the reactor while there is no leader.
    fn follow_leader(&mut self, now: Instant, node: &Node) {
        if let Some(leader) = node.leader() {
            let was_leaderless = self.leaderless_since.take().is_some();
            self.shared.counts.note_leader(leader, was_leaderless);
            self.shared.is_leaderless = false;
            if was_leaderless {
                self.wake_all();
            }
            return;
        }
        let waited = now.since(*self.leaderless_since.get_or_insert(now));
        let min = if self.shared.counts.has_seen_leader() { LEADERLESS_MIN } else { STARTING_MIN };
        if waited >= min.max(node.config().election_timeout * LEADERLESS_ELECTION_TIMEOUTS)
            && !std::mem::replace(&mut self.shared.is_leaderless, true)
        {
            self.wake_all();
        }
    }

    /// Makes each call check its permissions and the state of the node.
    pub fn wake_all(&mut self) {
        for (connection, session) in &mut self.sessions {
            session.wake_all();
            self.woken.push(*connection);
        }
    }

    /// Begins the shutdown: each connection ends its streams, and closes after its other calls.
    pub fn drain(&mut self) {
        if !std::mem::replace(&mut self.shared.is_draining, true) {
            self.wake_all();
        }
    }

    /// Whether a connection has a session, and so closes itself after [`drain`](Service::drain).
    pub fn has(&self, connection: u64) -> bool {
        self.sessions.contains_key(&connection)
    }

    /// Returns the memory of all watches, with the compacted history that they still need.
    pub fn watch_bytes(&self, node: &Node) -> usize {
        self.shared.watches.bytes() + node.etcd().map_or(0, |view| view.retained_bytes())
    }

    /// Returns the numbers for the metrics; `None` while a snapshot is loading.
    pub fn report(&self, node: &Node) -> Option<EtcdReport> {
        let (calls, view) = (self.shared.counts.finished.iter(), node.etcd()?);
        Some(EtcdReport {
            calls: calls
                .map(|((method, code), count)| (method.name(), *code as u8, *count))
                .collect(),
            watches: self.shared.watches.len(),
            revision: view.revision(),
            compacted: view.compacted(),
            sizes: view.stats(),
        })
    }
}
