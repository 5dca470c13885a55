//! The client ports, and the timer that decides when to accept from them.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use kvorum_commands::Mode;
use kvorum_core::Instant;
use kvorum_protocol::ErrorCode;
use mio::Registry;
use mio::net::TcpStream;

use crate::frontends::Port;
use crate::listener::{Accepted, Listener};
use crate::reactor::CLIENT_LISTENERS;
use crate::stats::Counters;

/// Accepts per turn, so that a connection storm does not starve existing clients.
pub const ACCEPTS_PER_TURN: usize = 64;

/// Delay before accepting again after an error.
const RETRY: Duration = Duration::from_millis(100);

/// Accepts connections from all client ports.
pub struct Acceptor {
    /// In the order of their priority.
    listeners: Vec<(Port, Listener)>,
    registry: Registry,
    /// Whether the last attempt to open the Memcached port again has failed.
    has_lost_port: bool,
    /// When to accept next; `NEVER` while no connection is known to be pending.
    deadline: Instant,
    /// No connection is accepted before this time.
    opens_at: Instant,
    /// The cluster port accepts no connection before this time.
    cluster_port_opens_at: Instant,
}

impl Acceptor {
    /// Registers the listeners.
    pub(super) fn new(
        listeners: Vec<(Port, Listener)>,
        registry: &Registry,
    ) -> io::Result<Acceptor> {
        for (_, listener) in &listeners {
            listener.register(registry, CLIENT_LISTENERS)?;
        }
        let (opens_at, cluster_port_opens_at) = (Instant::default(), Instant::default());
        Ok(Acceptor {
            listeners,
            registry: registry.try_clone()?,
            has_lost_port: false,
            deadline: Instant::NEVER,
            opens_at,
            cluster_port_opens_at,
        })
    }

    /// Leaves new connections in the kernel's accept queue until `opens_at`.
    pub fn delay_until(&mut self, opens_at: Instant) {
        self.opens_at = opens_at;
    }

    /// Like [`delay_until`](Acceptor::delay_until), for the cluster port, if there is one.
    pub fn delay_cluster_port(&mut self, opens_at: Instant) {
        if self.listeners.iter().any(|(port, _)| matches!(port, Port::Resp(Mode::Cluster))) {
            self.cluster_port_opens_at = opens_at;
        }
    }

    /// Ends the delay of all ports.
    pub fn open(&mut self) {
        self.opens_at = Instant::default();
        self.deadline = Instant::default();
    }

    /// Closes the ports, so that a connection attempt fails at once.
    pub fn close(&mut self) {
        self.listeners.clear();
    }

    /// Closes the Memcached port, or opens it again.
    pub(super) fn set_memcached_open(&mut self, is_open: bool) {
        let port = self.listeners.iter_mut().find(|it| matches!(it.0, Port::Memcached(_)));
        let result =
            port.map_or(Ok(()), |it| it.1.set_open(is_open, &self.registry, CLIENT_LISTENERS));
        if let (false, Err(error)) =
            (std::mem::replace(&mut self.has_lost_port, result.is_err()), result)
        {
            log::error!("cannot open --memcached-listen again: {error}; free that port");
        }
    }

    /// Records that a connection is pending.
    pub fn on_event(&mut self, now: Instant) {
        self.deadline = now.max(self.opens_at);
    }

    /// Returns when to accept next.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the next pending connection, using up at most `attempts`. Rejects and counts those
    /// for which the process has no file descriptor.
    #[inline]
    pub(super) fn accept(
        &mut self,
        now: Instant,
        attempts: &mut usize,
        counters: &mut Counters,
    ) -> Option<(TcpStream, SocketAddr, Port)> {
        while self.deadline <= now && *attempts > 0 {
            *attempts -= 1;
            match self.accept_any(now) {
                Ok((Accepted::Connection(stream, peer), port)) => {
                    return Some((stream, peer, port));
                }
                Ok((Accepted::Rejected, _)) => counters.rejected_connections += 1,
                Ok((Accepted::Empty, _)) if now < self.cluster_port_opens_at => {
                    self.deadline = self.cluster_port_opens_at;
                }
                Ok((Accepted::Empty, _)) => self.deadline = Instant::NEVER,
                Err(error) => {
                    log::warn!("cannot accept a connection: {error}");
                    self.deadline = now.after(RETRY);
                }
            }
        }
        None
    }

    /// Accepts from the first port with a pending connection.
    fn accept_any(&mut self, now: Instant) -> io::Result<(Accepted, Port)> {
        let is_open = |port: &Port| {
            !matches!(port, Port::Resp(Mode::Cluster)) || self.cluster_port_opens_at <= now
        };
        for (port, listener) in self.listeners.iter_mut().filter(|it| is_open(&it.0)) {
            let reason = "the process is out of file descriptors";
            match listener.accept(|stream| reject(stream, port.clone(), reason))? {
                Accepted::Empty => {}
                accepted => return Ok((accepted, port.clone())),
            }
        }
        Ok((Accepted::Empty, Port::Main))
    }
}

/// Rejects a connection with one best-effort, non-blocking write.
pub fn reject(mut stream: TcpStream, port: Port, reason: &str) {
    let mut first = [0; 1024];
    let count = stream.read(&mut first).unwrap_or_default();
    // If the write fails, the client still sees the close.
    let _ = stream.write(&port.rejection(&first[..count], ErrorCode::Busy, reason));
}
