//! The client steps of a turn: accepting, serving and closing connections.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use kvorum_protocol::ErrorCode;
use mio::net::TcpStream;
use mio::{Interest, Token};
use slab::Slab;

use super::{RESP_LISTENER, Reactor};
use crate::core::{Instant, Now};
use crate::server::clock;
use crate::server::connection::detect_protocol::{
    TOO_MANY_CONNECTIONS, TOO_MANY_FROM_ADDRESS, refusal,
};
use crate::server::connection::quotas::{QuotaHandle, network};
use crate::server::connection::{Connection, Next};
use crate::server::listener::{Accepted, Listener};
use crate::server::request::execute::ClientState;
use crate::server::request::turn::Turn;

/// Accepts per turn, so that a connection storm does not starve existing clients.
const ACCEPTS_PER_TURN: usize = 64;

/// A turn stops serving clients after this long, so that the log and the timers run.
const TURN_MAX: Duration = Duration::from_millis(2);

/// Capacity that the scratch buffer for replies retains.
const SCRATCH_KEPT_BYTES: usize = 1 << 20;

/// A turn reads the clock after this many connections, and after each with large buffers.
const CLOCK_EVERY: usize = 16;
const MUCH_BYTES: usize = 64 << 10;

/// Retry interval for backlogged requests when no event arrives.
pub const BACKLOG_RETRY: Duration = Duration::from_millis(50);

/// How long reading pauses when a connection's address or user exceeds its rate limit.
const SLOWED_FOR: Duration = Duration::from_millis(10);

/// Interval of the check for incomplete requests that have timed out.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of the check for stalled clients, while the server waits for one to read or send.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A client with more unread output than this is dropped without its final error reply.
const FAREWELL_BYTES_MAX: usize = 4 << 20;

/// Delay before accepting again after an error.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The most connections beyond `--connections-max` that stay open to read their error reply.
pub const SURPLUS_MAX: usize = 32;

/// Connections by slot. A slot is empty while its connection is being served.
pub type Connections = Slab<Option<Box<Connection>>>;

impl Reactor {
    /// Adds a RESP-only listener.
    ///
    /// # Errors
    /// A system call fails.
    pub fn serve_resp(&mut self, mut listener: Listener) -> io::Result<()> {
        self.server.resp_port = Some(listener.local_addr()?.port());
        self.poll.registry().register(listener.source(), RESP_LISTENER, Interest::READABLE)?;
        self.resp_listener = Some(listener);
        Ok(())
    }

    pub(super) fn accept(&mut self, now: &Now) {
        if self.stopping || self.accept_at.is_none_or(|at| at > now.monotonic) {
            return;
        }
        for _ in 0..ACCEPTS_PER_TURN {
            // The main port has priority over the RESP port.
            let (accepted, speaks_resp) = match (self.listener.accept(), &mut self.resp_listener) {
                (Ok(Accepted::Nobody), Some(listener)) => (listener.accept(), true),
                (accepted, _) => (accepted, false),
            };
            match accepted {
                Ok(Accepted::Connection(stream, peer)) => {
                    if let Err(error) = self.adopt(stream, peer, speaks_resp, now) {
                        log::warn!("{peer}: can not be served: {error}");
                    }
                }
                Ok(Accepted::OutOfDescriptors(stream)) => {
                    self.server.connections_rejected += 1;
                    refuse(stream, speaks_resp, "the process is out of file descriptors");
                    self.listener.restore_spare();
                    self.resp_listener.iter_mut().for_each(Listener::restore_spare);
                }
                Ok(Accepted::Nobody) => {
                    self.accept_at = None;
                    return;
                }
                Err(error) => {
                    log::warn!("accept: {error}");
                    self.accept_at = Some(now.monotonic.after(ACCEPT_RETRY));
                    return;
                }
            }
        }
    }

    fn adopt(
        &mut self,
        stream: TcpStream,
        peer: SocketAddr,
        speaks_resp: bool,
        now: &Now,
    ) -> io::Result<()> {
        if stream.set_nodelay(true).is_err() {
            // The client has already disconnected, as health probes do.
            return Ok(());
        }
        self.server.connections_total += 1;
        let is_full = self.connections.len() - self.surplus >= self.server.connections_max;
        let share = self.server.address_quotas.join(network(peer.ip()), now.monotonic);
        let refused = if is_full {
            Some(TOO_MANY_CONNECTIONS)
        } else {
            let is_beyond = share.as_ref().is_some_and(QuotaHandle::exceeds_connection_limit);
            is_beyond.then_some(TOO_MANY_FROM_ADDRESS)
        };
        if let Some(why) = refused {
            self.server.connections_rejected += 1;
            if self.surplus >= SURPLUS_MAX {
                refuse(stream, speaks_resp, why);
                return Ok(());
            }
        }
        self.generation = self.generation.wrapping_add(1);
        let slot = self.connections.vacant_entry();
        let id = u64::from(self.generation) << 32 | slot.key() as u64;
        let number = self.server.connections_total;
        let access = self.server.users.anonymous_access();
        let mut client = ClientState::new(id, number, peer, now.monotonic, access);
        client.address_quota = share;
        let mut connection = Box::new(match speaks_resp {
            true => Connection::of_resp(stream, client),
            false => Connection::new(stream, client),
        });
        connection.rejection = refused;
        connection.is_surplus = refused.is_some();
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(connection.source(), token(id), interest)?;
        slot.insert(Some(connection));
        self.surplus += usize::from(refused.is_some());
        Ok(())
    }

    /// Serves each queued connection once, until the turn's time is up or the open batch has
    /// `writes_max` entries.
    pub(super) fn serve_queue(&mut self, now: &Now, writes_max: Option<usize>) {
        self.server.tls.iter_mut().for_each(|it| it.handshakes.begin_turn());
        let script_steps_end = self.node.state().script_steps() + self.node.config().slice_steps;
        let queued = self.queue.len();
        for served in 0..queued {
            self.read_ahead(now, queued - served);
            let Some(id) = self.queue.pop_front() else { break };
            let input = self.read_ahead.take(id, self.node.store());
            let Some(mut connection) = take_connection(&mut self.connections, id) else { continue };
            connection.queued = false;
            if connection.client().is_rate_limited(now.monotonic) {
                self.server.slowed_total += 1;
                connection.defer_input(input);
                self.server.count_buffers(&mut connection);
                self.connections[slot_of(id)] = Some(connection);
                self.slowed.push(id);
                self.slowed_until.get_or_insert(now.monotonic.after(SLOWED_FOR));
                continue;
            }
            let requests_before = self.server.requests_total;
            let mut turn = Turn {
                now,
                node: &mut self.node,
                server: &mut self.server,
                peers: self.peers.as_ref(),
                clients: &self.connections,
                outbox_end: 0,
                script_steps_end,
                pubsub: &mut self.pubsub,
                snapshot_requests: &mut self.snapshot_requests,
                scratch: &mut self.scratch,
            };
            let next = connection.serve(&mut turn, input, &mut self.shared, &mut self.pool);
            if connection.unfinished_since.is_some() {
                self.sweep_within(now.monotonic, SWEEP_INTERVAL);
            }
            self.scratch.clear();
            self.scratch.shrink_to(SCRATCH_KEPT_BYTES);
            let requests = self.server.requests_total - requests_before;
            connection.client().note_requests(requests, now.monotonic);
            // The larger of before and after: input that was just consumed took time too.
            let held_bytes = connection.counted_bytes.max(connection.buffer_bytes());
            self.server.count_buffers(&mut connection);
            if connection.is_open() {
                self.pubsub.resume_watches(&mut connection);
            } else {
                // Unsubscribe now: the client may close the socket much later.
                self.pubsub.remove(id);
            }
            self.connections[slot_of(id)] = Some(connection);
            self.settle(id, next);
            for killed in std::mem::take(&mut self.server.control.killed) {
                // Flush earlier replies first.
                self.send_dirty();
                self.drop_connection(killed);
            }
            let looks_up = served % CLOCK_EVERY == CLOCK_EVERY - 1 || held_bytes > MUCH_BYTES;
            if self.server.buffers_are_full()
                || writes_max.is_some_and(|max| self.node.writers().open >= max)
                || self.node.state().script_steps() >= script_steps_end
                || self.activity.is_long()
                || looks_up && clock::monotonic().since(now.monotonic) > TURN_MAX
            {
                break;
            }
        }
        self.send_dirty();
        self.shed(now.monotonic);
    }

    /// Requeues rate-limited connections when their pause is over.
    pub(super) fn resume_slowed(&mut self, now: &Now) {
        if self.slowed_until.is_none_or(|until| until > now.monotonic) {
            return;
        }
        self.slowed_until = None;
        for id in std::mem::take(&mut self.slowed) {
            self.enqueue(id);
        }
    }

    fn sweep_within(&mut self, now: Instant, interval: Duration) {
        let at = now.after(interval);
        self.sweep_at = Some(self.sweep_at.map_or(at, |sweep_at| sweep_at.min(at)));
    }

    pub(super) fn settle(&mut self, id: u64, next: Next) {
        match next {
            Next::Wait => {}
            Next::AwaitClient => self.sweep_within(clock::monotonic(), LOOK_INTERVAL),
            Next::Deliver => {
                if let Some(connection) = connection_mut(&mut self.connections, id) {
                    mark_dirty(connection, id, &mut self.dirty);
                }
            }
            Next::Again => self.enqueue(id),
            Next::AwaitBacklog => {
                self.await_backlog.push_back(id);
                if self.backlog_at.is_none() {
                    self.backlog_at = Some(clock::monotonic().after(BACKLOG_RETRY));
                }
            }
            Next::Drop => self.drop_connection(id),
        }
    }

    fn enqueue(&mut self, id: u64) {
        if let Some(connection) = connection_mut(&mut self.connections, id) {
            enqueue(connection, id, &mut self.queue);
        }
    }

    pub(super) fn drop_connection(&mut self, id: u64) {
        let Some(mut connection) = take_connection(&mut self.connections, id) else { return };
        self.connections.remove(slot_of(id));
        self.server.forget_buffers(&connection);
        self.pubsub.remove(id);
        self.server.observers.remove_monitor(id);
        self.surplus -= usize::from(connection.is_surplus);
        // Closing the descriptor would do; a failure here means that it is gone already.
        let _ = self.poll.registry().deregister(connection.source());
    }

    /// Drops connections whose request or close has timed out, and requeues stalled ones.
    pub(super) fn sweep(&mut self, now: &Now) {
        if self.sweep_at.is_none_or(|at| at > now.monotonic) {
            return;
        }
        self.sweep_at = None;
        let (mut overdue, mut stuck) = (Vec::new(), Vec::new());
        let (mut is_unfinished, mut is_watched) = (false, false);
        for connection in self.connections.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut()) {
            if connection.has_timed_out(now.monotonic) {
                overdue.push(connection.id());
            }
            is_unfinished |= connection.unfinished_since.is_some();
            match connection.check_stall() {
                Some(true) => stuck.push(connection.id()),
                Some(false) => is_watched = true,
                None => {}
            }
        }
        for id in overdue {
            self.drop_connection(id);
        }
        for id in stuck {
            self.enqueue(id);
        }
        if is_watched {
            self.sweep_within(now.monotonic, LOOK_INTERVAL);
        } else if is_unfinished {
            self.sweep_within(now.monotonic, SWEEP_INTERVAL);
        }
    }

    /// Evicts stalled clients, largest output first, while the total exceeds `--client-output-max`.
    fn shed(&mut self, now: Instant) {
        if !self.server.is_over_output_max() {
            return;
        }
        let output_bytes_max = self.server.output_bytes_max();
        let is_urgent = self.server.buffers_are_full();
        let all = self.connections.iter().filter_map(|(_, slot)| slot.as_deref());
        let greedy = all.filter(|connection| !connection.is_abandoned());
        let greedy = greedy.filter(|connection| is_urgent || connection.is_stalled());
        let mut greedy: Vec<(usize, u64)> =
            greedy.map(|connection| (connection.unread_bytes(), connection.id())).collect();
        greedy.sort_unstable();
        while self.server.is_over_output_max()
            && let Some((unread_bytes, id)) = greedy.pop()
        {
            let Some(connection) = connection_mut(&mut self.connections, id) else { continue };
            let message = format!(
                "closed: {unread_bytes} bytes of its requests and replies wait until it reads, and \
                 those of all clients are over {output_bytes_max} (--client-output-max)"
            );
            log::warn!("{}: {message}", connection.client().peer);
            connection.abandon(now, &message, &mut self.pool);
            self.server.count_buffers(connection);
            if connection.unread_bytes() > FAREWELL_BYTES_MAX {
                self.drop_connection(id);
            }
            self.enqueue(id);
        }
        // Buffer space is available again for the remaining clients.
        for (_, id) in greedy {
            self.enqueue(id);
        }
    }
}

/// Rejects a connection with one best-effort, non-blocking write.
fn refuse(mut stream: TcpStream, speaks_resp: bool, why: &str) {
    let mut first = [b'*'; 1024];
    let count = stream.read(&mut first).unwrap_or_default().max(usize::from(speaks_resp));
    // A client that does not get the line sees that it is closed.
    let _ = stream.write(refusal(&first[..count], ErrorCode::Busy, why).as_bytes());
}

#[inline]
pub(super) fn token(id: u64) -> Token {
    const { assert!(usize::BITS == 64, "tokens hold a generation and a slot") };
    #[allow(clippy::cast_possible_truncation)]
    Token(id as usize)
}

#[inline]
pub(super) fn slot_of(id: u64) -> usize {
    (id & 0xffff_ffff) as usize
}

#[inline]
pub(super) fn connection_mut(connections: &mut Connections, id: u64) -> Option<&mut Connection> {
    connections.get_mut(slot_of(id))?.as_deref_mut().filter(|connection| connection.id() == id)
}

pub(super) fn take_connection(connections: &mut Connections, id: u64) -> Option<Box<Connection>> {
    let slot = connections.get_mut(slot_of(id))?;
    slot.take_if(|connection| connection.id() == id)
}

#[inline]
pub(super) fn enqueue(connection: &mut Connection, id: u64, queue: &mut VecDeque<u64>) {
    if !connection.queued {
        connection.queued = true;
        queue.push_back(id);
    }
}

/// Marks a connection as having output to flush.
#[inline]
pub(super) fn mark_dirty(connection: &mut Connection, id: u64, dirty: &mut Vec<u64>) {
    if !connection.dirty {
        connection.dirty = true;
        dirty.push(id);
    }
}
