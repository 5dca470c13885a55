//! One connection that moves between the members of a cluster.

use std::time::{Duration, Instant};

use kvorum_protocol::Request;
use kvorum_protocol::binary::RequestHead;

use crate::connection::Connection;
use crate::reply::Reply;

/// Keeps the connection to the server that replied last, and replaces it after a failure or a
/// redirect. The caller picks each server, for example with a [`RetryState`].
///
/// [`RetryState`]: crate::route::RetryState
#[derive(Debug, Default)]
pub struct Link {
    /// The connection, and the time of its last reply.
    kept: Option<(Connection, Instant)>,
}

impl Link {
    /// Returns the address of the connected server.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        self.kept.as_ref().map(|(connection, _)| connection.address())
    }

    /// Closes the connection.
    pub fn close(&mut self) {
        self.kept = None;
    }

    /// Pings a connection that was idle for `idle_max`, and closes it if that fails. The server may
    /// have died meanwhile, which would leave the outcome of the next write unknown.
    /// Returns the reply to the ping, if there is one.
    pub fn probe(&mut self, idle_max: Duration, deadline: Instant) -> Option<Reply> {
        let (mut connection, _) =
            self.kept.take_if(|(_, used_at)| used_at.elapsed() >= idle_max)?;
        let reply = connection.call(RequestHead::default(), &Request::Ping, deadline).ok()?;
        self.kept = Some((connection, Instant::now()));
        Some(reply)
    }

    /// Runs `exchange` on the connection to `address`, which `open` creates if necessary.
    ///
    /// # Errors
    /// The error of either function. The connection is then closed.
    pub fn call<T, E>(
        &mut self,
        address: &str,
        open: impl FnOnce() -> Result<Connection, E>,
        exchange: impl FnOnce(&mut Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        let kept = self.kept.take().filter(|(connection, _)| connection.address() == address);
        let mut connection = kept.map_or_else(open, |(connection, _)| Ok(connection))?;
        let reply = exchange(&mut connection)?;
        self.kept = Some((connection, Instant::now()));
        Ok(reply)
    }
}
