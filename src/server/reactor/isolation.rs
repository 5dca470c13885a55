//! Notifies listening clients when this node has lost contact with its cluster.
//!
//! A node without a leader refuses reads, but a subscriber, a watcher or a client-side cache sends
//! no request that could be refused. It would take the silence for an absence of changes. So after
//! a few election timeouts the node closes subscribers and watchers, which reconnect elsewhere, and
//! invalidates all cached keys. Clients that read with R = 1 have accepted stale data, and stay.

use super::Reactor;
use super::connections::enqueue;
use crate::core::{Instant, Now};

/// The number of election timeouts without a leader after which a node counts as isolated. An
/// ordinary election, even a repeated one, is over long before.
const ELECTION_TIMEOUTS: u32 = 8;

impl Reactor {
    /// Checks whether the node is isolated. The election timer keeps the loop turning meanwhile.
    #[inline]
    pub(super) fn check_isolation(&mut self, now: &Now) {
        if self.node.leader().is_some() || self.node.is_alone() {
            self.isolated_at = Instant::NEVER;
            return;
        }
        let next = now.monotonic.after(self.node.config().election_timeout * ELECTION_TIMEOUTS);
        self.isolated_at = self.isolated_at.min(next);
        if now.monotonic >= self.isolated_at {
            // Clients that start to listen later are notified in the next round.
            self.isolated_at = next;
            self.notify_listeners_of_isolation();
        }
    }

    #[cold]
    fn notify_listeners_of_isolation(&mut self) {
        let (default_quorum, mut closed) = (self.node.config().read_quorum, 0);
        for connection in self.connections.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut()) {
            if connection.is_open() && !connection.accepts_stale_reads(default_quorum) {
                let watches = self.pubsub.has_watcher(connection.id());
                closed += usize::from(connection.notify_of_isolation(watches, &mut self.pool));
                enqueue(connection, connection.id(), &mut self.queue);
            }
        }
        if closed > 0 {
            log::warn!("no leader is reachable: closed {closed} subscribers and watchers");
        }
    }
}
