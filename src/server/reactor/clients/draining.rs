//! Closes the client connections during shutdown.

use super::Clients;
use crate::reactor::group::Replica;

impl Clients {
    /// Whether there are no connections.
    pub fn is_empty(&self) -> bool {
        self.connections.len() == 0
    }

    /// Closes each connection whose input is executed up to the end of a request. A blocked
    /// connection closes too, because its later requests could wait forever. A connection of the
    /// etcd port announces the shutdown to its client, and then closes itself.
    pub fn close_drained(&mut self, replica: &Replica) {
        self.server.etcd.iter_mut().for_each(|etcd| etcd.drain());
        self.connections.enqueue_if(|connection| {
            if self.server.etcd.as_ref().is_some_and(|etcd| etcd.has(connection.id())) {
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
