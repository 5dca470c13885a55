//! Delivers pushes to connections: watch events, pub/sub messages, invalidations and `MONITOR`
//! output.

use kvorum_commands::Push;
use kvorum_protocol::Response;

use super::connections::{connection_mut, mark_dirty};
use super::{Connections, Reactor};
use crate::core::Now;
use crate::server::connection::Connection;
use crate::server::connection::outbox::OutboxPool;
use crate::server::pubsub::frames::Fanout;
use crate::watch::{Backpressure, Listeners};

/// The push budget per turn, so that pushes do not starve the log, peers and requests. A connection
/// with no other output costs an extra [`WRITE_BYTES`] for its write call. So one turn reaches
/// about a thousand connections, and the rest follow in later turns.
const TURN_BYTES: usize = 4 << 20;
const WRITE_BYTES: usize = 4 << 10;

/// Output buffer limit for pushes that cannot be skipped. A client above it is closed, as in Redis.
const UNREAD_BYTES_MAX: usize = 32 << 20;

/// Writes pushes to connections, within the turn's budget.
pub struct PushSender<'a> {
    connections: &'a mut Connections,
    pool: &'a mut OutboxPool,
    dirty: &'a mut Vec<u64>,
    /// Total client output is over its limit, so only clients with an empty buffer get more.
    is_over_output_max: bool,
    bytes_left: usize,
    /// Connections to be closed, and why.
    disconnected: Vec<(u64, &'static str)>,
}

impl Listeners for PushSender<'_> {
    fn backpressure(&mut self, id: u64) -> Backpressure {
        if self.is_spent() {
            return Backpressure::NextTurn;
        }
        let Some(connection) = connection_mut(self.connections, id) else {
            return Backpressure::Open;
        };
        if connection.accepts_pushes(self.is_over_output_max) {
            return Backpressure::Open;
        }
        connection.has_paused_watches = true;
        Backpressure::Full
    }

    fn is_spent(&self) -> bool {
        self.bytes_left == 0
    }

    fn answer(&mut self, id: u64, tag: u32, response: &Response<'_>) {
        self.send(id, |connection, pool| connection.stream_response(pool, tag, response));
    }
}

impl PushSender<'_> {
    /// Lets `write` write to a connection, regardless of backpressure. Does nothing if it is closed.
    pub fn send(&mut self, id: u64, write: impl FnOnce(&mut Connection, &mut OutboxPool)) {
        let Some(connection) = connection_mut(self.connections, id) else { return };
        let before = connection.unread_bytes();
        write(connection, self.pool);
        let written = connection.unread_bytes() - before;
        let cost = if connection.dirty { written } else { written + WRITE_BYTES };
        self.bytes_left = self.bytes_left.saturating_sub(cost);
        mark_dirty(connection, id, self.dirty);
    }

    /// Sends a push that a RESP client must not miss. Closes the client if its buffer is full.
    pub fn push(&mut self, id: u64, push: &Push<'_>) {
        self.push_with(id, |connection, pool| connection.push(pool, push));
    }

    /// Like [`push`](PushSender::push), for a message that several subscribers share.
    pub fn push_shared(&mut self, id: u64, push: &Push<'_>, fanout: &mut Fanout<'_>) {
        self.push_with(id, |connection, pool| connection.push_shared(pool, push, fanout));
    }

    fn push_with(&mut self, id: u64, push: impl FnOnce(&mut Connection, &mut OutboxPool)) {
        let mut is_full = false;
        self.send(id, |connection, pool| {
            is_full = connection.unread_bytes() > UNREAD_BYTES_MAX;
            if !is_full {
                push(connection, pool);
            }
        });
        if is_full {
            self.disconnect(id, "its client does not read what it listens to");
        }
    }

    /// Whether a connection exists and is not closing.
    pub fn is_open(&mut self, id: u64) -> bool {
        connection_mut(self.connections, id).is_some_and(|connection| connection.is_open())
    }

    /// Schedules a connection to be closed.
    pub fn disconnect(&mut self, id: u64, why: &'static str) {
        self.disconnected.push((id, why));
    }
}

impl Reactor {
    /// Sends watch events for the entries applied in this turn.
    pub(super) fn notify_watchers(&mut self, now: &Now) {
        if self.pubsub.watchers.is_empty() {
            return;
        }
        let mut sender = PushSender {
            connections: &mut self.connections,
            pool: &mut self.pool,
            dirty: &mut self.dirty,
            is_over_output_max: self.server.is_over_output_max(),
            bytes_left: TURN_BYTES,
            disconnected: Vec::new(),
        };
        self.pubsub.watchers.listen(now.monotonic, &self.node, &mut sender);
        self.send_dirty();
    }

    /// Sends this turn's commands to monitors, and flushes them to the audit log.
    pub(super) fn notify_observers(&mut self, now: &Now) {
        self.server.observers.end_turn();
        if self.server.observers.monitors.is_empty() {
            return;
        }
        let is_over_output_max = self.server.is_over_output_max();
        let (connections, pool, dirty) = (&mut self.connections, &mut self.pool, &mut self.dirty);
        self.server.observers.monitors.send(now.wall_ms, |id, lines| {
            let Some(connection) = connection_mut(connections, id) else { return false };
            let accepts_pushes = connection.accepts_pushes(is_over_output_max);
            if accepts_pushes {
                connection.append(pool, |out| lines.iter().for_each(|line| out.extend(*line)));
                mark_dirty(connection, id, dirty);
            }
            accepts_pushes
        });
        self.send_dirty();
    }

    /// Notifies subscribers and tracking clients of applied entries. These pushes are flushed
    /// together with the replies, and precede them.
    pub(super) fn notify_before_replies(&mut self) {
        if self.pubsub.is_idle() {
            return;
        }
        let mut sender = PushSender {
            connections: &mut self.connections,
            pool: &mut self.pool,
            dirty: &mut self.dirty,
            is_over_output_max: false,
            bytes_left: TURN_BYTES,
            disconnected: Vec::new(),
        };
        self.pubsub.notify_before_replies(&mut self.node, &mut sender);
        for (id, why) in sender.disconnected {
            let Some(connection) = connection_mut(&mut self.connections, id) else { continue };
            log::warn!("{}: closed: {why}", connection.client().peer);
            self.drop_connection(id);
        }
    }
}
