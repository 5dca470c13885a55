//! Closes the connections of clients that do not read, to enforce `--client-output-max`.

use kvorum_core::Instant;

use super::{Clients, Replica};
use crate::connection::Connection;
use crate::output::Unread;

/// An evicted client with more unread output than this is dropped without its final error reply.
const EVICTED_BYTES_MAX: usize = 4 << 20;

impl Clients {
    /// Evicts stalled clients, largest output first, while the total exceeds the limit.
    ///
    /// `OutputMemory` chooses its evictions in advance, for a response that waits. These cannot be
    /// chosen in advance: an evicted client may keep a part of its output, so the total is measured
    /// again after each one.
    pub(super) fn evict_stalled(&mut self, now: Instant, replica: &mut Replica) {
        if !self.server.buffers.is_over_output_max() {
            return;
        }
        let is_urgent = self.server.buffers.are_full();
        let mut candidates =
            self.candidates(|it| is_urgent || it.is_stalled() || it.is_flow_controlled());
        while self.server.buffers.is_over_output_max()
            && let Some(largest) = candidates.pop()
        {
            self.evict(now, largest, "exceeds", replica);
        }
        // Buffer space is available again for the remaining clients.
        for client in candidates {
            self.connections.enqueue(client.connection);
        }
    }

    /// Evicts clients between two deliveries of the core, if the buffers are full. One turn can
    /// answer any number of requests that were admitted earlier.
    #[inline]
    pub fn evict_if_full(&mut self, now: Instant, replica: &mut Replica) {
        if self.server.buffers.are_full() {
            self.evict_stalled(now, replica);
        }
    }

    /// Evicts clients that have long been stalled, if a service needs their memory.
    pub(super) fn evict_for_services(&mut self, now: Instant, replica: &mut Replica) {
        if !self.server.output_memory.awaits_memory() {
            return;
        }
        self.connections.enqueue_if(|connection| connection.probe_stall(now, &mut self.pool));
        let mut clients = self.candidates(|it| it.stalled_since().is_some());
        let limit = self.server.buffers.output_max;
        self.server.output_memory.choose_evictions(now, limit, &mut clients);
        clients.into_iter().for_each(|client| self.evict(now, client, "would exceed", replica));
    }

    /// Returns the selected connections, in ascending order.
    fn candidates(&self, select: impl Fn(&Connection) -> bool) -> Vec<Unread> {
        let mut candidates: Vec<_> = (self.connections.iter())
            .filter(|it| !it.is_abandoned() && select(it))
            .map(|it| Unread {
                bytes: it.unread_bytes().max(it.counted_unread_bytes()),
                connection: it.id(),
                stalled_since: it.stalled_since(),
            })
            .collect();
        candidates.sort_unstable();
        candidates
    }

    fn evict(
        &mut self,
        now: Instant,
        Unread { bytes, connection: id, stalled_since }: Unread,
        verb: &str,
        replica: &mut Replica,
    ) {
        let Some(connection) = self.connections.enqueue(id) else { return };
        let cause = match stalled_since {
            Some(_) => "is not reading its replies",
            None => "is not reading its replies as fast as they are produced",
        };
        let message = format!(
            "closed: the client {cause}: {bytes} bytes are buffered for it, \
             and the total for all clients {verb} {} (--client-output-max)",
            self.server.buffers.output_max
        );
        log::warn!("{}: {message}", connection.client().peer);
        connection.abandon(now, &message, &mut self.pool);
        connection.update_totals(&mut self.server);
        if connection.unread_bytes() > EVICTED_BYTES_MAX {
            self.remove(id, replica);
        }
        self.close_in_services(id);
    }
}
