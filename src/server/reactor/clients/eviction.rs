//! Closes the connections of clients that do not read, to enforce `--client-output-max`.

use std::time::Duration;

use kvorum_core::Instant;

use super::{Clients, Replica};
use crate::connection::Connection;
use crate::service::stalled_bytes_max;

/// An evicted client with more unread output than this is dropped without its final error reply.
const EVICTED_BYTES_MAX: usize = 4 << 20;

/// A client that is stalled for this long loses its memory to a response that waits for it.
const STALL_MAX: Duration = Duration::from_secs(5);

impl Clients {
    /// Evicts stalled clients, largest output first, while the total exceeds the limit.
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
        for (_, id) in candidates {
            self.connections.enqueue(id);
        }
    }

    /// Evicts clients that have long been stalled, if a service needs their memory. The smallest
    /// stay.
    pub(super) fn evict_for_services(&mut self, now: Instant, replica: &mut Replica) {
        if !self.services().any(|service| service.awaits_output_memory()) {
            return;
        }
        self.connections.enqueue_if(|connection| connection.probe_stall(now, &mut self.pool));
        let mut total = 0;
        for (bytes, id) in
            self.candidates(|it| it.stalled_since().is_some_and(|at| now.since(at) > STALL_MAX))
        {
            total += bytes;
            if total > stalled_bytes_max(self.server.buffers.output_max) {
                self.evict(now, (bytes, id), "would exceed", replica);
                self.services().for_each(|mut service| service.on_eviction(bytes));
            }
        }
    }

    /// Returns the unread bytes and the ids of the selected connections, in ascending order.
    fn candidates(&self, select: impl Fn(&Connection) -> bool) -> Vec<(usize, u64)> {
        let mut candidates: Vec<_> = (self.connections.iter())
            .filter(|it| !it.is_abandoned() && select(it))
            .map(|it| (it.unread_bytes().max(it.counted_unread_bytes()), it.id()))
            .collect();
        candidates.sort_unstable();
        candidates
    }

    fn evict(
        &mut self,
        now: Instant,
        (bytes, id): (usize, u64),
        verb: &str,
        replica: &mut Replica,
    ) {
        let Some(connection) = self.connections.enqueue(id) else { return };
        let message = format!(
            "closed: the client is not reading its replies: {bytes} bytes are buffered for it, \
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
