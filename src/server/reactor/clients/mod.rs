//! The client side of the reactor: accepts, serves, flushes and closes connections.

mod acceptor;
mod blocked;
mod deletions;
mod evacuation;
mod eviction;
mod presence;
mod read_ahead;
mod replies;
mod retry_queue;
mod searches;
mod sentinel;
mod services;
mod shards;
mod users;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kvorum_commands::CLIENT_ID_BITS;
use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::LogIndex;
use kvorum_replica::RETRIED_BYTES_MIN;
use kvorum_state::store::search::Indexing;
use kvorum_state::store::tier::{Tier, Waiter};
use mio::event::Event;
use mio::net::TcpStream;

use super::group::{RaftGroup, Replica};
use super::poller::Poller;
use crate::admission::READ_BUFFER_BYTES;
use crate::auth::HashThread;
use crate::clock;
use crate::connection::{Connection, Connections, Holds, Next, SocketBatch};
use crate::frontends::{Frontend, Port, Protocol as _};
use crate::listener::Listener;
use crate::output::OutboxPool;
use crate::pubsub::PubSub;
use crate::request::{ClientState, ServerContext, TurnContext};
use crate::service::ServiceHandle;
use crate::shards::{Links, Verifier, tls_of};

use acceptor::{ACCEPTS_PER_TURN, Acceptor, reject};
use read_ahead::ReadAhead;
use retry_queue::RetryQueue;

/// The most connections beyond `--connections-max` that stay open to read their error reply.
pub const SURPLUS_MAX: usize = 32;

/// A turn stops serving clients after this long, so that the log and the timers run.
const TURN_MAX: Duration = Duration::from_millis(2);

/// A turn reads the clock after this many connections, and after each one with large buffers.
const CLOCK_EVERY: usize = 16;
const LARGE_BUFFER_BYTES: usize = 64 << 10;

/// Capacity that the scratch buffer for replies retains.
const SCRATCH_KEPT_BYTES: usize = 1 << 20;

/// Retry interval for backlogged requests when no event arrives.
const BACKLOG_RETRY: Duration = Duration::from_millis(50);

/// How long reading pauses when a connection's address or user exceeds its rate limit.
const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(10);

/// Interval of the check for incomplete requests that have timed out.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of the check for stalled clients, while the server waits for one to read or send.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Everything through which clients reach a node.
pub struct Endpoints {
    /// The client ports, in the order of their priority.
    pub listeners: Vec<(Port, Listener)>,
    /// The services, in the order of their numbers. One that has its own sockets has no listener.
    pub services: Vec<ServiceHandle>,
}

/// All client connections, and the state that they share.
pub struct Clients {
    /// The client ports.
    pub acceptor: Acceptor,
    /// Process-wide settings, counters and users.
    pub server: ServerContext,
    connections: Connections,
    /// The services of the ports, by their numbers.
    services: Vec<ServiceHandle>,
    /// Connections whose next request waits for capacity in the log or the core.
    backlog: RetryQueue,
    /// Connections that have exceeded a rate limit.
    rate_limited: RetryQueue,
    /// The last user change after which the backlog was retried.
    last_user_change: LogIndex,
    /// When to check for timeouts and stalled clients next.
    sweep_at: Instant,
    held_replies: Vec<deletions::HeldReply>,
    pubsub: PubSub,
    hash_thread: HashThread,
    links: Links,
    verifier: Verifier,
    /// The read buffer of all connections.
    read_buffer: Box<[u8]>,
    read_ahead: ReadAhead,
    batch: SocketBatch,
    holds: Holds,
    pool: OutboxPool,
}

impl Clients {
    /// Registers the client ports.
    pub fn new(
        Endpoints { listeners, services }: Endpoints,
        server: ServerContext,
        poller: &Poller,
    ) -> io::Result<Clients> {
        let registry = poller.registry();
        let table = server.memory_pool.as_ref().map(|pool| pool.table());
        Ok(Clients {
            services,
            acceptor: Acceptor::new(listeners, registry)?,
            connections: Connections::new(server.admission.connections_max, registry.try_clone()?),
            links: Links::new(tls_of(&server.config), Arc::clone(poller.waker())),
            verifier: Verifier::new(
                tls_of(&server.config),
                Arc::clone(poller.waker()),
                server.shards.published.clone(),
                table.transpose()?.map(|(table, group)| crate::shards::Board::new(table, group)),
            ),
            server,
            backlog: RetryQueue::new(BACKLOG_RETRY),
            rate_limited: RetryQueue::new(RATE_LIMIT_PAUSE),
            last_user_change: LogIndex(0),
            held_replies: Vec::new(),
            sweep_at: Instant::NEVER,
            pubsub: PubSub::default(),
            hash_thread: HashThread::new(Arc::clone(poller.waker())),
            read_buffer: vec![0; READ_BUFFER_BYTES].into(),
            read_ahead: ReadAhead::new(),
            batch: SocketBatch::new(),
            holds: Holds::default(),
            pool: OutboxPool::default(),
        })
    }

    /// Whether a connection is ready to be served.
    pub fn has_ready(&self) -> bool {
        !self.connections.ready().is_empty()
    }

    /// Whether a request waits for capacity in the log or the core.
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Whether a connection has output for the next [`flush`](Clients::flush).
    pub fn has_unflushed(&self) -> bool {
        !self.connections.dirty().is_empty()
    }

    /// Whether any connection may still have output to send.
    pub fn has_pending_output(&self) -> bool {
        self.connections.iter().any(Connection::has_pending_output)
    }

    /// Whether a connection with this id exists.
    pub fn is_connected(&mut self, id: u64) -> bool {
        self.connections.get_mut(id).is_some()
    }

    /// Returns the next timer deadline.
    pub fn deadline(&self) -> Instant {
        self.sweep_at
            .min(self.acceptor.deadline())
            .min(self.pubsub.deadline())
            .min(self.server.users.logins.deadline())
            .min(self.services().map(|service| service.deadline()).min().unwrap_or(Instant::NEVER))
            .min(self.server.output_memory.deadline())
            .min(self.server.searches.deadline())
            .min(self.store_deadline())
            .min(self.holds.deadline())
            .min(self.backlog.deadline())
            .min(self.rate_limited.deadline())
    }

    /// Returns a view of the whole server, for a status report.
    pub fn turn<'a>(&'a mut self, now: &'a Now, group: &'a mut RaftGroup) -> TurnContext<'a> {
        group.turn(now, &mut self.server, &self.connections, &mut self.pubsub)
    }

    // Accepting

    /// Accepts pending connections.
    pub fn accept(&mut self, now: &Now) {
        let mut attempts = ACCEPTS_PER_TURN;
        while let Some((stream, peer, port)) =
            self.acceptor.accept(now.monotonic, &mut attempts, &mut self.server.counters)
        {
            if let Err(error) = self.add(stream, peer, port, now.monotonic) {
                log::warn!("{peer}: cannot register the connection: {error}");
            }
        }
    }

    fn add(
        &mut self,
        stream: TcpStream,
        peer: SocketAddr,
        port: Port,
        now: Instant,
    ) -> io::Result<()> {
        if !port.is_local() && stream.set_nodelay(true).is_err() {
            // The client has already disconnected, as health probes do.
            return Ok(());
        }
        let ServerContext { counters, admission, users, config, .. } = &mut self.server;
        counters.connections += 1;
        let number = u64::from(config.id.0 - 1) << CLIENT_ID_BITS | counters.connections;
        let admitted = self.connections.len() - self.connections.surplus();
        let (quota, rejection) = admission.admit(peer.ip(), admitted, now);
        if let Some(reason) = rejection {
            counters.rejected_connections += 1;
            if self.connections.surplus() >= SURPLUS_MAX {
                reject(stream, port, reason);
                return Ok(());
            }
        }
        self.connections.insert(|id| {
            let access = users.protect(users.anonymous_access(), peer.ip());
            let mut client = ClientState::new(id, number, peer, now, access);
            client.address_quota = quota;
            Connection::new(stream, port, client, rejection)
        })
    }

    // Serving

    /// Records a readiness event, and queues the connection.
    #[inline]
    pub fn on_event(&mut self, id: u64, event: &Event, replica: &mut Replica) {
        let Some(connection) = self.connections.enqueue(id) else { return };
        let has_ended = event.is_read_closed() || event.is_error();
        // Treat a broken connection as writable: the write then returns the error.
        let is_writable = event.is_writable() || event.is_error();
        connection.on_event(event.is_readable(), has_ended, is_writable);
        if has_ended {
            self.unblock_if_closing(id, replica);
        }
    }

    /// Queues the connections whose pause is over. Runs before requests are served.
    pub fn resume_paused(&mut self, now: &Now, node: &Node) {
        // Retry the backlog periodically, so that its requests can time out.
        if self.backlog.restart_if_expired(now.monotonic) {
            self.retry_backlog(node.write_capacity_bytes().max(RETRIED_BYTES_MIN));
        }
        if self.rate_limited.restart_if_expired(now.monotonic) {
            while let Some(id) = self.rate_limited.pop() {
                self.connections.enqueue(id);
            }
        }
        if let Some(tier) = Tier::of(node.store()) {
            for waiter in tier.ready_waiters().iter() {
                if let Waiter::Connection(id) = *waiter {
                    self.backlog.remove(id);
                    self.connections.enqueue(id).into_iter().for_each(Connection::end_backlog);
                }
            }
        }
        let logins = &mut self.server.users.logins;
        self.hash_thread.take_results().for_each(|done| logins.on_result(done));
        for (id, answer) in logins.take_answers(now.monotonic) {
            if let Some(connection) = self.connections.enqueue(id) {
                connection.wake(answer);
            }
        }
    }

    /// Queues backlogged connections, up to `bytes_left` of requests. The limit keeps the turn
    /// short: each attempt parses its request again, even if it is then refused.
    pub fn retry_backlog(&mut self, mut bytes_left: usize) {
        while bytes_left > 0
            && let Some(id) = self.backlog.pop()
        {
            let Some(connection) = self.connections.enqueue(id) else { continue };
            bytes_left = bytes_left.saturating_sub(connection.counted_bytes());
            connection.end_backlog();
        }
    }

    /// Serves each ready connection once, until the turn's time is up or the open batch has
    /// `writes_max` entries.
    pub fn serve(&mut self, now: &Now, group: &mut RaftGroup, writes_max: Option<usize>) {
        self.server.tls.iter_mut().for_each(|tls| tls.handshakes.begin_turn());
        let script_steps_end =
            group.replica.node.state().script_steps() + group.replica.node.config().slice_steps;
        // Indexing may have used up the turn's time. With one connection served per turn, each
        // request would wait for as many long turns as there are busy connections.
        let is_indexing = Indexing::of(group.replica.node.store()).has_work();
        let began = if is_indexing { clock::monotonic() } else { now.monotonic };
        let ready = self.connections.ready().len();
        for served in 0..ready {
            if self.read_ahead.is_empty() {
                self.flush(&mut group.replica);
                let Clients { connections, batch, server, .. } = self;
                self.read_ahead.fill(
                    now,
                    ready - served,
                    connections,
                    batch,
                    server,
                    group.replica.node.store(),
                );
            }
            let Some(id) = self.connections.dequeue() else { break };
            let Some(buffer_bytes) = self.serve_one(id, now, group, script_steps_end) else {
                continue;
            };
            let reads_clock =
                served % CLOCK_EVERY == CLOCK_EVERY - 1 || buffer_bytes > LARGE_BUFFER_BYTES;
            if self.server.buffers.are_full()
                || writes_max.is_some_and(|max| group.replica.node.writers().open >= max)
                || group.replica.node.state().script_steps() >= script_steps_end
                || group.activity.is_long()
                || reads_clock && clock::monotonic().since(began) > TURN_MAX
            {
                break;
            }
        }
        if self.server.searches.started() > 0 {
            self.run_searches(&mut group.replica);
        }
        self.server.searches.expire_cursors(now.monotonic);
        self.share_index_pause(&mut group.replica);
        self.flush(&mut group.replica);
        self.evict_stalled(now.monotonic, &mut group.replica);
    }

    /// Serves a connection that was just dequeued. Returns the size of its buffers, or `None` if it
    /// is closed or rate-limited.
    #[inline]
    fn serve_one(
        &mut self,
        id: u64,
        now: &Now,
        group: &mut RaftGroup,
        script_steps_end: u64,
    ) -> Option<usize> {
        let input = self.read_ahead.take(id, group.replica.node.store());
        let mut connection = self.connections.take(id)?;
        if connection.client().is_rate_limited(now.monotonic) {
            self.server.counters.rate_limit_pauses += 1;
            connection.defer_input(input);
            connection.update_totals(&mut self.server);
            self.connections.put_back(connection);
            self.rate_limited.push(id, || now.monotonic);
            return None;
        }
        let requests_before = self.server.counters.requests;
        let mut turn = group.turn(now, &mut self.server, &self.connections, &mut self.pubsub);
        turn.script_steps_end = script_steps_end;
        let was_settled = connection.frontend().is_settled();
        let next = connection.serve(&mut turn, input, &mut self.read_buffer, &mut self.pool);
        if was_settled && matches!(next, Next::Deliver) {
            self.holds.start(&mut connection);
        }
        turn.scratch.clear();
        turn.scratch.shrink_to(SCRATCH_KEPT_BYTES);
        if connection.can_time_out() {
            self.sweep_within(now.monotonic, TIMEOUT_CHECK_INTERVAL);
        }
        let requests = self.server.counters.requests - requests_before;
        connection.client().note_requests(requests, now.monotonic);
        // The larger of before and after: input that was just consumed took time too.
        let mut buffer_bytes = connection.counted_bytes().max(connection.buffer_bytes());
        if connection.frontend().service().is_some() {
            // Its calls take time without filling a buffer.
            buffer_bytes = usize::MAX;
        }
        connection.update_totals(&mut self.server);
        if connection.is_open() {
            if connection.unpause_watches() {
                group.replica.watchers.resume(id);
            }
        } else {
            // Unsubscribe now: the client may close the socket much later.
            group.replica.watchers.forget(id);
            self.pubsub.remove(id);
            self.close_in_services(id);
        }
        self.connections.put_back(connection);
        self.unblock_if_closing(id, &mut group.replica);
        self.schedule(id, next, &mut group.replica);
        while let Some(killed) = self.server.control.killed.pop() {
            // Flush earlier replies first.
            self.connections.mark_dirty(killed).into_iter().for_each(Connection::end_hold);
            self.flush(&mut group.replica);
            self.remove(killed, &mut group.replica);
        }
        Some(buffer_bytes)
    }

    fn schedule(&mut self, id: u64, next: Next, replica: &mut Replica) {
        match next {
            Next::Wait => {}
            Next::AwaitClient => self.sweep_within(clock::monotonic(), STALL_CHECK_INTERVAL),
            Next::Deliver => _ = self.connections.mark_dirty(id),
            Next::Again => _ = self.connections.enqueue(id),
            Next::AwaitBacklog => self.backlog.push(id, clock::monotonic),
            Next::Drop => self.remove(id, replica),
        }
    }

    // Closing

    /// Drops the connections that cannot take their pushes, and logs each reason.
    fn disconnect(&mut self, connections: Vec<(u64, &str)>, replica: &mut Replica) {
        for (id, reason) in connections {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            log::warn!("{}: closed: {reason}", connection.client().peer);
            self.remove(id, replica);
        }
    }

    fn remove(&mut self, id: u64, replica: &mut Replica) {
        let Some(connection) = self.connections.remove(id) else { return };
        connection.remove_from_totals(&mut self.server);
        self.server.closed_clients.note(&connection.view());
        replica.watchers.forget(id);
        self.pubsub.remove(id);
        self.close_in_services(id);
        self.server.observers.remove_monitor(id);
        self.server.control.remove(id);
        self.server.searches.forget(id);
        replica.index_pause.forget(id);
        self.unblock_if_closing(id, replica);
    }

    fn sweep_within(&mut self, now: Instant, interval: Duration) {
        self.sweep_at = self.sweep_at.min(now.after(interval));
    }

    /// Drops connections whose request or close has timed out, and queues stalled ones.
    pub fn sweep(&mut self, now: &Now, replica: &mut Replica) {
        if self.sweep_at > now.monotonic {
            return;
        }
        self.sweep_at = Instant::NEVER;
        let mut timed_out = Vec::new();
        let (mut can_time_out, mut can_stall) = (false, false);
        self.connections.enqueue_if(|connection| {
            if connection.has_timed_out(now.monotonic) {
                timed_out.push(connection.id());
            }
            can_time_out |= connection.can_time_out();
            let must_serve = connection.check_stall(now.monotonic);
            let is_detecting = connection.frontend().is_collecting();
            can_stall |= must_serve == Some(false) || is_detecting;
            must_serve == Some(true) || is_detecting
        });
        timed_out.into_iter().for_each(|id| self.remove(id, replica));
        self.evict_for_services(now.monotonic, replica);
        if can_stall {
            self.sweep_within(now.monotonic, STALL_CHECK_INTERVAL);
        } else if can_time_out {
            self.sweep_within(now.monotonic, TIMEOUT_CHECK_INTERVAL);
        }
    }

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
