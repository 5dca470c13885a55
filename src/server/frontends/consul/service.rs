//! The state that all connections of the Consul port share, and its steps in the reactor's turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use kvorum_consul::{Response, Settings, Waits};
use kvorum_core::{Instant, Node, Refusal};
use kvorum_protocol::ErrorCode;
use kvorum_state::consul::{self, Check, Session, Status};

use super::cache::Cache;
use super::checks::Checks;
use super::connection::Connection;
use super::queue::Queue;
use super::scope::Shared;
use super::status_log::StatusLog;
use crate::service::{Client, Host, Served, Service, ServiceReport};

/// The subject of a blocking query is remembered for at least this long after the query.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

/// The Consul port of a node.
pub struct Consul {
    connections: HashMap<u64, Connection>,
    shared: Shared,
    checks: Checks,
    status_log: StatusLog,
    /// The connections that the reactor must serve.
    woken: Vec<u64>,
    /// The timer of each connection that has one.
    timers: BTreeSet<(Instant, u64)>,
    sweep_at: Instant,
    /// The limit for which the cache may hold refusals.
    output_max: usize,
    had_leader: bool,
    is_searching: bool,
    /// The earliest time at which the node asks again for a database.
    next_database_request: Instant,
}

impl Consul {
    /// Creates the service without connections.
    pub fn new(settings: Settings) -> Consul {
        let (queue, waits) = (Queue::default(), Waits::new(settings.database));
        Consul {
            connections: HashMap::default(),
            shared: Shared {
                settings,
                queue,
                waits,
                cache: Cache::default(),
                pieces: Vec::new(),
                blocked: 0,
                responses: BTreeMap::new(),
                logged_statuses: BTreeSet::new(),
                has_database: false,
                is_draining: false,
                is_evacuating: false,
            },
            checks: Checks::default(),
            status_log: StatusLog::default(),
            woken: Vec::new(),
            timers: BTreeSet::new(),
            sweep_at: Instant::default(),
            output_max: 0,
            had_leader: false,
            is_searching: false,
            next_database_request: Instant::default(),
        }
    }

    fn find_database(&mut self, host: &mut Host<'_>) {
        if !self.shared.has_database
            && let Some(database) = host.find_consul_database(&mut self.next_database_request)
        {
            self.shared.has_database = true;
            self.shared.settings.database = database;
            self.shared.waits.database = database;
            self.wake_all();
        }
    }

    fn deliver(&mut self) {
        for (id, reply) in self.shared.queue.replies.drain(..) {
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.on_reply(reply);
                self.woken.push(id);
            }
        }
    }

    fn advance_long_responses(&mut self, host: &mut Host<'_>) {
        let Shared { cache, is_draining, .. } = &mut self.shared;
        let (used, limit) = host.output_usage();
        let (now, memory) = (host.now(), host.output_memory());
        if std::mem::replace(&mut self.output_max, limit) != limit {
            cache.clear();
        }
        if *is_draining {
            memory.drain(now, &mut self.woken);
        }
        memory.advance(now, used, limit, &|variant| cache.body_len(variant), &mut self.woken);
        if memory.len() == 0 {
            cache.trim();
        }
    }

    /// Makes each request check its permissions and the state of the node.
    fn wake_all(&mut self) {
        self.woken.extend(self.connections.keys());
    }
}

impl Service for Consul {
    fn serve(
        &mut self,
        host: &mut Host<'_>,
        client: &mut Client<'_>,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Served {
        let (id, mut rest) = (client.id(), input);
        let connection =
            self.connections.entry(id).or_insert_with(|| Connection::new(client, &self.shared));
        if connection.timer != Instant::NEVER {
            self.timers.remove(&(connection.timer, id));
        }
        let pause = loop {
            if let Err(pause) = connection.serve(host, client, &mut self.shared, &mut rest, out) {
                break pause;
            }
        };
        if connection.timer != Instant::NEVER {
            self.timers.insert((connection.timer, id));
        }
        Served { consumed: input.len() - rest.len(), pause }
    }

    fn take_pieces(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.shared.pieces)
    }

    fn rejection(&self, _first: &[u8], code: ErrorCode, reason: &str) -> Vec<u8> {
        let mut out = Vec::new();
        Response::text(if code == ErrorCode::Busy { 429 } else { 400 }, reason)
            .encode(false, &mut out);
        out
    }

    fn held_bytes(&self, connection: u64) -> (usize, usize) {
        self.connections.get(&connection).map_or((0, 0), Connection::held_bytes)
    }

    fn close(&mut self, id: u64) {
        if let Some(connection) = self.connections.remove(&id) {
            self.timers.remove(&(connection.timer, id));
            connection.close(&mut self.shared, id);
        }
    }

    fn on_reply(&mut self, tag: u32, result: Result<&kvorum_protocol::Response<'_>, Refusal>) {
        self.shared.queue.on_reply(tag, result);
        self.deliver();
    }

    fn on_applied(&mut self, node: &Node) {
        self.checks.follow(node);
        if node.replicated().is_readable() {
            self.shared.waits.follow(node.state(), &mut self.woken);
        }
        self.is_searching = node.replicated().is_readable() && self.shared.waits.is_searching();
    }

    fn has_watchers(&self) -> bool {
        self.shared.blocked > 0
    }

    fn on_users_changed(&mut self) {
        self.shared.cache.clear();
        self.wake_all();
    }

    fn advance(&mut self, host: &mut Host<'_>) {
        self.find_database(host);
        let (now, has_leader) = (host.now(), host.node().raft().receives_changes());
        self.shared.is_evacuating = host.node().raft().health().is_evacuating();
        self.checks.advance(host, &mut self.shared);
        if host.node().replicated().is_readable() {
            self.status_log.follow(host.node(), now, self.checks.is_running);
        }
        self.advance_long_responses(host);
        self.shared.queue.submit_barrier(host);
        self.deliver();
        self.on_applied(host.node());
        if std::mem::replace(&mut self.had_leader, has_leader) && !has_leader {
            self.wake_all();
        }
        while self.timers.first().is_some_and(|(timer, _)| *timer <= now) {
            self.woken.extend(self.timers.pop_first().map(|(_, id)| id));
        }
        if now >= self.sweep_at {
            self.sweep_at = now.after(SWEEP_INTERVAL);
            self.shared.waits.sweep();
            self.shared.logged_statuses.clear();
            self.shared.cache.clear();
        }
    }

    fn take_woken(&mut self) -> std::vec::Drain<'_, u64> {
        self.woken.drain(..)
    }

    fn deadline(&self) -> Instant {
        if self.is_searching || !self.woken.is_empty() {
            return Instant::default();
        }
        let timer = self.timers.first().map_or(Instant::NEVER, |(timer, _)| *timer);
        timer.min(self.checks.deadline())
    }

    fn drain(&mut self) {
        if !std::mem::replace(&mut self.shared.is_draining, true) {
            self.wake_all();
        }
    }

    fn evacuate(&mut self) {
        self.wake_all();
    }

    fn report(&self, node: &Node, report: &mut ServiceReport) {
        self.checks.report(report);
        report.watch_bytes += self.shared.waits.bytes() + self.shared.cache.bytes();
        for ((method, route, status), count) in &self.shared.responses {
            let labels = format!(
                "method=\"{method}\",route=\"{}\",code=\"{status}\"",
                route.trim_end_matches('/')
            );
            report.samples.push(("kvorum_consul_requests_total", labels, (*count).into()));
        }
        let registry = &node.store().registry;
        let mut gauge =
            |name, labels, value: usize| report.samples.push((name, labels, value as i128));
        gauge("kvorum_consul_blocking_queries", String::new(), self.shared.blocked);
        gauge("kvorum_consul_sessions", String::new(), registry.all::<Session>().count());
        gauge("kvorum_consul_instances", String::new(), registry.all::<consul::Service>().count());
        let mut counts = [0; Status::ALL.len()];
        registry.all::<Check>().for_each(|it| counts[it.status() as usize] += 1);
        for (status, count) in Status::ALL.into_iter().zip(counts) {
            gauge("kvorum_consul_checks", format!("status=\"{}\"", status.name()), count);
        }
    }
}
