//! The event loop of the DNS thread. Each ready socket gets a bounded amount of work per iteration.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use kvorum_consul::dns::{Code, Responder, Transport, Update};
use kvorum_http::Listen;
use mio::{Events, Interest, Poll, Token, Waker};
use slab::Slab;

use super::tcp::Connection;
use super::udp::{self, Datagrams};
use crate::service::{is_remote, spawn_thread};

/// The most TCP connections. A further one replaces the one that has been idle longest.
pub const CONNECTIONS_MAX: usize = 256;

/// A connection is closed this long after its last complete query.
const IDLE_MAX: Duration = Duration::from_secs(5);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

// The lower tokens are the slots of the connections.
const WAKER: usize = CONNECTIONS_MAX;
const LISTENER: usize = WAKER + 1;
const FIRST_UDP: usize = LISTENER + 1;

/// The number of replies, by response code.
type Counts = [AtomicU64; Code::BadVers as usize + 1];

/// The state that the thread shares with the reactor.
pub struct Shared {
    pub waker: Waker,
    pub is_stopped: AtomicBool,
    /// Whether only loopback clients are served.
    is_protected: bool,
    pub udp: Counts,
    pub tcp: Counts,
}

/// A responder that follows the reactor's updates, and counts its replies.
pub struct Answers {
    responder: Responder,
    updates: Receiver<Update>,
    shared: Arc<Shared>,
}

impl Answers {
    fn update(&mut self) {
        let queued = self.updates.try_iter().take(super::UPDATES_MAX);
        queued.for_each(|update| self.responder.update(update));
    }

    pub fn reply(&mut self, query: &[u8], client: IpAddr, transport: Transport) -> Option<&[u8]> {
        self.update();
        let is_refused = is_remote(client) && self.shared.is_protected;
        let (code, reply) = match is_refused {
            true => self.responder.refuse(query),
            false => self.responder.answer(query, transport),
        }?;
        let counts =
            if let Transport::Tcp = transport { &self.shared.tcp } else { &self.shared.udp };
        counts[code as usize].fetch_add(1, Ordering::Relaxed);
        Some(reply)
    }
}

/// Binds the UDP sockets, and starts the thread.
pub fn spawn(
    listener: impl Listen,
    addresses: &[SocketAddr],
    datacenter: String,
    is_protected: bool,
    updates: Receiver<Update>,
) -> io::Result<Arc<Shared>> {
    let poll = Poll::new()?;
    listener.register(poll.registry(), Token(LISTENER))?;
    let mut sockets = addresses.iter().copied().map(udp::bind).collect::<io::Result<Vec<_>>>()?;
    for (token, socket) in (FIRST_UDP..).zip(&mut sockets) {
        poll.registry().register(socket, Token(token), Interest::READABLE)?;
    }
    let (waker, (is_stopped, udp, tcp)) =
        (Waker::new(poll.registry(), Token(WAKER))?, Default::default());
    let shared = Arc::new(Shared { waker, is_stopped, is_protected, udp, tcp });
    let handle = Arc::clone(&shared);
    spawn_thread("kvorum-dns", move || {
        let answers =
            Answers { responder: Responder::new(datacenter, rand::random()), updates, shared };
        let sockets = sockets.into_iter().map(Datagrams::new).collect();
        Worker { poll, listener, sockets, connections: Slab::new(), answers }.run();
    })?;
    Ok(handle)
}

struct Worker<L> {
    poll: Poll,
    listener: L,
    sockets: Vec<Datagrams>,
    connections: Slab<Connection>,
    answers: Answers,
}

impl<L: Listen> Worker<L> {
    fn run(mut self) {
        let (mut events, mut ready) = (Events::with_capacity(CONNECTIONS_MAX), Vec::new());
        let mut swept_at = Instant::now();
        while !self.answers.shared.is_stopped.load(Ordering::Acquire) {
            let idle = (!self.connections.is_empty()).then_some(SWEEP_INTERVAL);
            let timeout = if ready.is_empty() { idle } else { Some(Duration::ZERO) };
            if let Err(error) = self.poll.poll(&mut events, timeout) {
                assert_eq!(error.kind(), ErrorKind::Interrupted, "epoll_wait failed: {error}");
            }
            ready.extend(events.iter().map(|event| event.token().0));
            ready.sort_unstable();
            ready.dedup();
            ready.retain(|token| self.serve(*token));
            if idle.is_some() && swept_at.elapsed() >= SWEEP_INTERVAL {
                swept_at = Instant::now();
                self.connections.retain(|_, it| swept_at - it.used_at < IDLE_MAX);
            }
        }
    }

    /// Returns whether the source of an event may have more work.
    fn serve(&mut self, token: usize) -> bool {
        match token {
            WAKER => {
                self.answers.update();
                false
            }
            LISTENER => self.accept().is_ok(),
            FIRST_UDP.. => self.sockets[token - FIRST_UDP].serve(&mut self.answers),
            slot => match self.connections.get_mut(slot).map(|it| it.step(&mut self.answers)) {
                Some(Err(error)) if error.kind() != ErrorKind::WouldBlock => {
                    self.connections.remove(slot);
                    false
                }
                result => matches!(result, Some(Ok(()))),
            },
        }
    }

    fn accept(&mut self) -> io::Result<()> {
        let Some((socket, client)) = self.listener.accept()? else { return Ok(()) };
        if self.connections.len() == CONNECTIONS_MAX
            && let Some((slot, _)) = self.connections.iter().min_by_key(|(_, it)| it.used_at)
        {
            self.connections.remove(slot);
        }
        let token = Token(self.connections.vacant_key());
        if let Ok(connection) = Connection::new(socket, client.ip(), self.poll.registry(), token) {
            self.connections.insert(connection);
        }
        Ok(())
    }
}
