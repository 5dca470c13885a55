//! Closes the client connections during shutdown.

use super::Clients;

impl Clients {
    /// Stops taking requests on all connections. Their pending replies are still sent.
    pub fn close_all(&mut self) {
        self.connections.enqueue_if(|connection| {
            connection.close();
            true
        });
    }
}
