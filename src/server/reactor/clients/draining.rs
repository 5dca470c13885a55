//! Closes the client connections during shutdown.

use super::Clients;
use crate::frontends::Frontend;
use crate::reactor::group::Replica;

impl Clients {
    /// Whether there are no connections.
    pub fn is_empty(&self) -> bool {
        self.connections.len() == 0
    }

    /// Closes each connection whose input is executed up to the end of a request. A blocked
    /// connection closes too, because its later requests could wait forever. A connection of a
    /// service announces the shutdown to its client, and then closes itself.
    pub fn close_drained(&mut self, replica: &Replica) {
        self.services().for_each(|mut service| service.drain());
        self.connections.enqueue_if(|connection| {
            if matches!(connection.frontend(), Frontend::Service(it) if it.has_begun) {
                return false;
            }
            let is_drained = connection.socket_facts().input_bytes == 0;
            let closes =
                connection.is_open() && (is_drained || replica.waiters.has(connection.id()));
            if closes {
                connection.close();
            }
            closes
        });
    }

    /// Stops taking requests on all connections. Their pending replies are still sent.
    pub fn close_all(&mut self) {
        self.connections.enqueue_if(|connection| {
            connection.close();
            true
        });
    }
}
