//! The HTTP/1.1 server of the monitoring endpoint and of the console.
//!
//! One thread polls all connections of a port, so a slow client occupies only a slot. The server
//! yields each complete request as an [`Exchange`], which any thread may answer later. A connection
//! has one exchange at a time.

mod connection;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use kvorum_tls::ServerConfig;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use slab::Slab;

use crate::request::Request;
use crate::response::Response;
use connection::Connection;

/// The connection limit of a port. Beyond it, the address with the most connections loses its
/// longest-waiting one, since a real client sends its request at once.
pub const CONNECTIONS_MAX: usize = 128;

/// The most connections accepted between two polls, so that a flood cannot starve the open ones.
const ACCEPTS_MAX: usize = 32;

/// Delay before accepting again after an error.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

const WAKER: Token = Token(usize::MAX);
const LISTENER: Token = Token(usize::MAX - 1);

/// A listening socket.
pub trait Listen: Send + 'static {
    /// Registers it for readiness events.
    ///
    /// # Errors
    /// A system call fails.
    fn register(&self, registry: &Registry, token: Token) -> io::Result<()>;

    /// Accepts a connection. Returns `None` if it had to close that at once.
    ///
    /// # Errors
    /// `WouldBlock` if no connection is pending.
    fn accept(&mut self) -> io::Result<Option<(TcpStream, SocketAddr)>>;
}

/// Decides which connections and requests a port accepts.
pub trait Policy {
    /// Checks a request before its body is read, and must limit the length of that body.
    ///
    /// # Errors
    /// The response, after which the connection closes.
    fn admit(&self, head: &Request) -> Result<(), Response>;

    /// Returns the configuration for a client that starts TLS.
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        None
    }
}

/// The slot and the serial number of a connection.
type ConnectionId = (usize, u64);

/// A response on its way to the server's thread.
type Answer = (ConnectionId, Response);

/// A request that awaits its response. Dropping it responds with 503.
pub struct Exchange {
    /// The request.
    pub request: Request,
    /// The client's address.
    pub peer: SocketAddr,
    connection: ConnectionId,
    response: Option<Response>,
    responses: Sender<Answer>,
    waker: Arc<Waker>,
}

impl Exchange {
    /// Sends the response, unless the connection has closed.
    pub fn respond(mut self, response: Response) {
        self.response = Some(response);
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let response = self.response.take().unwrap_or_else(|| {
            Response::text("503 Service Unavailable", "the request was not executed; try again\n")
        });
        // Both fail only if the server has stopped.
        let _ = self.responses.send((self.connection, response));
        let _ = self.waker.wake();
    }
}

/// The connections of one port.
pub struct HttpServer<P> {
    policy: Arc<P>,
    poll: Poll,
    events: Events,
    waker: Arc<Waker>,
    listener: Option<Box<dyn Listen>>,
    /// When to accept next; `None` while no connection is known to be pending.
    accept_at: Option<Instant>,
    connections: Slab<Connection>,
    /// The number of connections so far.
    accepted: u64,
    responses: (Sender<Answer>, Receiver<Answer>),
}

impl<P: Policy> HttpServer<P> {
    /// Creates a server. Without a listener it only waits for its waker and for deadlines.
    ///
    /// # Errors
    /// A system call fails.
    pub fn new(listener: Option<impl Listen>, policy: Arc<P>) -> io::Result<HttpServer<P>> {
        let poll = Poll::new()?;
        listener.iter().try_for_each(|listener| listener.register(poll.registry(), LISTENER))?;
        Ok(HttpServer {
            policy,
            waker: Arc::new(Waker::new(poll.registry(), WAKER)?),
            poll,
            events: Events::with_capacity(2 * CONNECTIONS_MAX),
            listener: listener.map(|listener| Box::new(listener) as _),
            accept_at: None,
            connections: Slab::new(),
            accepted: 0,
            responses: channel(),
        })
    }

    /// Returns a handle that makes [`receive`](HttpServer::receive) return.
    pub fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    /// Waits for any event, at most until `deadline`, serves the connections, and returns the new
    /// requests. Returns `None` if the server has failed.
    pub fn receive(&mut self, deadline: Option<Instant>) -> Option<Vec<Exchange>> {
        let timeouts = self.connections.iter().map(|(_, connection)| connection.deadline);
        let deadline = timeouts.chain(self.accept_at).chain(deadline).min();
        let timeout = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        if let Err(error) = self.poll.poll(&mut self.events, timeout)
            && error.kind() != io::ErrorKind::Interrupted
        {
            log::error!("HTTP endpoint: poll failed: {error}; restart the node to restore it");
            return None;
        }
        let (now, mut touched) = (Instant::now(), Vec::new());
        for event in &self.events {
            match event.token() {
                LISTENER => self.accept_at = Some(now),
                WAKER => {}
                Token(slot) => touched.push(slot),
            }
        }
        for ((slot, serial), response) in self.responses.1.try_iter() {
            let connection = self.connections.get_mut(slot);
            if let Some(connection) = connection.filter(|connection| connection.serial == serial) {
                connection.answer(&response, now);
                touched.push(slot);
            }
        }
        let arrived = touched.into_iter().filter_map(|slot| self.advance(slot, now)).collect();
        // Closing a socket also removes it from the poll.
        self.connections.retain(|_, connection| connection.deadline > now);
        self.accept(now);
        Some(arrived)
    }

    /// Lets a connection read and send, and returns its next request.
    fn advance(&mut self, slot: usize, now: Instant) -> Option<Exchange> {
        let connection = self.connections.get_mut(slot)?;
        let Ok(request) = connection.advance(&*self.policy, now) else {
            self.connections.remove(slot);
            return None;
        };
        Some(Exchange {
            request: request?,
            peer: connection.peer,
            connection: (slot, connection.serial),
            response: None,
            responses: self.responses.0.clone(),
            waker: Arc::clone(&self.waker),
        })
    }

    fn accept(&mut self, now: Instant) {
        for _ in 0..ACCEPTS_MAX {
            let is_due = self.accept_at.is_some_and(|at| at <= now);
            let Some(listener) = self.listener.as_mut().filter(|_| is_due) else { return };
            match listener.accept() {
                Ok(Some((socket, peer))) => self.add(socket, peer, now),
                Ok(None) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.accept_at = None,
                Err(error) => {
                    log::warn!("HTTP endpoint: cannot accept a connection: {error}");
                    self.accept_at = Some(now + ACCEPT_RETRY);
                }
            }
        }
    }

    /// Registers a connection. The next poll reports it, because its socket is writable.
    fn add(&mut self, socket: TcpStream, peer: SocketAddr, now: Instant) {
        // On failure the client is already gone, or its response is slightly delayed.
        let _ = socket.set_nodelay(true);
        if self.connections.len() == CONNECTIONS_MAX {
            self.evict();
        }
        self.accepted += 1;
        let mut connection = Connection::new(socket, peer, self.accepted, now);
        let (slot, interest) =
            (self.connections.vacant_entry(), Interest::READABLE | Interest::WRITABLE);
        if self.poll.registry().register(connection.source(), Token(slot.key()), interest).is_ok() {
            slot.insert(connection);
        }
    }

    fn evict(&mut self) {
        let mut counts: HashMap<_, usize> = HashMap::new();
        for (_, connection) in &self.connections {
            *counts.entry(connection.peer.ip()).or_default() += 1;
        }
        let rank = |it: &Connection| (Reverse(counts[&it.peer.ip()]), it.since, it.serial);
        if let Some((slot, _)) = self.connections.iter().min_by_key(|(_, it)| rank(it)) {
            self.connections.remove(slot);
        }
    }
}
