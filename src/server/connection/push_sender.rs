//! Delivers pushes to connections: watch events, pub/sub messages, invalidations and `MONITOR`
//! output.

use kvorum_commands::acl::User;
use kvorum_commands::{ConnectionState, Push};
use kvorum_core::{Node, Refusal};
use kvorum_protocol::{KeyChange, Response};
use kvorum_replica::watch::{Backpressure, Listeners};

use crate::connection::{Connection, Connections};
use crate::output::{Fanout, OutboxPool};
use crate::pubsub::Recipients;
use crate::shards::refusal_response;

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
        let Some(connection) = self.connections.get_mut(id) else {
            return Backpressure::Open;
        };
        if connection.accepts_pushes(self.is_over_output_max) {
            return Backpressure::Open;
        }
        connection.pause_watches();
        Backpressure::Full
    }

    fn is_spent(&self) -> bool {
        self.bytes_left == 0
    }

    fn answer(&mut self, id: u64, tag: u32, response: &Response<'_>) {
        self.send(id, |connection, pool| connection.send_watch_event(pool, tag, response));
    }

    fn report_collection(&mut self, id: u64, tag: u32, change: &KeyChange<'_>) {
        self.send(id, |connection, pool| connection.send_collection_change(pool, tag, change));
    }

    fn is_aware(&mut self, id: u64) -> bool {
        self.connections.get_mut(id).is_some_and(|it| it.client().routing.is_aware())
    }

    fn refuse(&mut self, id: u64, tag: u32, refusal: Refusal, node: &Node) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let (routing, mut text) = (connection.client().routing, Vec::new());
        self.answer(id, tag, &refusal_response(refusal, routing, node, &mut text));
    }
}

impl<'a> PushSender<'a> {
    /// Creates a sender with a full budget.
    pub fn new(
        connections: &'a mut Connections,
        pool: &'a mut OutboxPool,
        is_over_output_max: bool,
    ) -> PushSender<'a> {
        let (bytes_left, disconnected) = (TURN_BYTES, Vec::new());
        PushSender { connections, pool, is_over_output_max, bytes_left, disconnected }
    }

    /// Returns the connections that the caller must close, each with the reason.
    pub fn into_disconnected(self) -> Vec<(u64, &'static str)> {
        self.disconnected
    }

    /// Appends encoded `parts` to a connection's output, unless its buffer is full. Returns whether
    /// it did.
    pub fn offer(&mut self, id: u64, parts: &[&[u8]]) -> bool {
        let connection = self.connections.get_mut(id);
        let accepts = connection.is_some_and(|it| it.accepts_pushes(self.is_over_output_max));
        if accepts {
            self.send(id, |connection, pool| connection.append(pool, parts));
        }
        accepts
    }

    /// Calls `write` for a connection, regardless of backpressure. Does nothing if it is gone.
    fn send(&mut self, id: u64, write: impl FnOnce(&mut Connection, &mut OutboxPool)) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let before = connection.unread_bytes();
        write(connection, self.pool);
        let written = connection.unread_bytes() - before;
        let cost = if connection.is_dirty() { written } else { written + WRITE_BYTES };
        self.bytes_left = self.bytes_left.saturating_sub(cost);
        self.connections.mark_dirty(id);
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
            self.disconnect(id, "the client is not reading its pub/sub messages or invalidations");
        }
    }
}

impl Recipients for PushSender<'_> {
    fn push(&mut self, id: u64, push: &Push<'_>) {
        self.push_with(id, |connection, pool| connection.push(pool, push));
    }

    fn push_shared(&mut self, id: u64, push: &Push<'_>, fanout: &mut Fanout<'_>) {
        self.push_with(id, |connection, pool| connection.push_shared(pool, push, fanout));
    }

    fn is_open(&mut self, id: u64) -> bool {
        self.connections.get_mut(id).is_some_and(|connection| connection.is_open())
    }

    fn passes(&mut self, id: u64, test: impl FnOnce(&User) -> bool) -> bool {
        self.connections.get_mut(id).is_some_and(|it| it.client().access.passes(test))
    }

    fn state(&mut self, id: u64) -> Option<&ConnectionState> {
        Some(self.connections.get_mut(id)?.frontend().resp()?.state())
    }

    fn disconnect(&mut self, id: u64, reason: &'static str) {
        self.disconnected.push((id, reason));
    }
}
