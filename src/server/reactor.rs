//! The server's event loop. All client work happens in [`Reactor::turn`], on one thread:
//!
//! 1. sleep until a socket, the log thread, a signal or a timer has an event;
//! 2. process log completions and peer messages; apply committed entries and reply;
//! 3. read each ready connection once, a few at a time, and serve all its buffered requests;
//! 4. seal the turn's writes into one batch, unless [`GroupCommit`] expects more, and pass it to
//!    the log thread and the peers;
//! 5. send watch events.
//!
//! Events are edge-triggered: a connection that is not drained stays in `queue`, and the next turn
//! does not sleep.

mod admin;
mod connections;
mod finish;
mod isolation;
mod long_commands;
mod push;
mod read_ahead;
mod sleep;
mod snapshots;
mod users;
mod writing;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use kvorum_protocol::peer::Reason;
use kvorum_protocol::{LogIndex, Member};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use slab::Slab;

use crate::config::Fsync;
use crate::core::{Disagreement, Instant, Node, Now, Output, SessionBounds};
use crate::disk::Disk;
use crate::server::admin::StatusResponder;
use crate::server::auth::{HashThread, sha256};
use crate::server::busy_poll;
use crate::server::clock;
use crate::server::connection::outbox::OutboxPool;
use crate::server::listener::Listener;
use crate::server::peer::{self, Peers, PeersConfig};
use crate::server::pubsub::PubSub;
use crate::server::request::context::ServerContext;
use crate::server::startup::signals::{Order, Orders};
use crate::server::stats::latencies::reason_of;
use crate::server::workers::snapshots::{SnapshotReads, SnapshotRequest, SnapshotThread, Streams};
use crate::server::workers::wal::{Fetched, LogReader, LogThread};
use crate::server::workers::watchdog::{Activity, Watchdog};
use crate::storage::{
    GROUP_BYTES_MAX, GroupCommit, LogQueue, SnapshotWork, Snapshots, SnapshotsConfig,
};
use crate::wal::Writer;

pub use admin::Ending;
pub use connections::{Connections, SURPLUS_MAX};
pub use finish::Fatal;
pub use push::PushSender;

use connections::{BACKLOG_RETRY, connection_mut, enqueue, mark_dirty};
use read_ahead::ReadAhead;
use sleep::Wakefulness;

const LISTENER: Token = Token(usize::MAX);
const LOG: Token = Token(usize::MAX - 1);
const SIGNALS: Token = Token(usize::MAX - 2);
const PEER_LISTENER: Token = Token(usize::MAX - 3);
const RESP_LISTENER: Token = Token(usize::MAX - 4);

/// The most that one turn reads from a connection, which also keeps turns fair.
const READ_BUFFER_BYTES: usize = 128 << 10;

/// Minimum bytes of backlogged requests per retry, even if the log has no space.
const RETRIED_BYTES_MIN: usize = 4 << 20;

/// How long connections wait in the accept queue for the node to become ready, instead of getting a
/// no-leader error from a single node. Bounded, because a node with a stuck disk must respond too.
const OPENING_DELAY_MAX: Duration = Duration::from_secs(5);

/// The event loop, which owns all server state.
pub struct Reactor {
    poll: Poll,
    /// Interrupts the poll.
    waker: Arc<Waker>,
    listener: Listener,
    /// When to accept next; `None` while no connection is known to be pending.
    accept_at: Option<Instant>,
    /// No connection is accepted before this time.
    opens_at: Instant,
    orders: Orders,
    activity: Arc<Activity>,
    _watchdog: Watchdog,
    connections: Connections,
    /// Distinguishes successive connections in one slot, so that a late event or reply cannot reach
    /// the wrong connection.
    generation: u32,
    /// The RESP-only port.
    resp_listener: Option<Listener>,
    /// The number of connections that were accepted only to be rejected.
    surplus: usize,
    /// Connections with pending work, each at most once.
    queue: VecDeque<u64>,
    /// Connections whose next request waits for the log or for the core, each at most once.
    await_backlog: VecDeque<u64>,
    /// When the backlog is retried if no event comes first. `Some` while it is not empty.
    backlog_at: Option<Instant>,
    /// Rate-limited connections, which are not read before `slowed_until`.
    slowed: Vec<u64>,
    slowed_until: Option<Instant>,
    /// Connections with new replies or pushes to send, each at most once.
    dirty: Vec<u64>,
    sweep_at: Option<Instant>,
    pubsub: PubSub,
    node: Node,
    out: Output,
    /// Records queued for the log thread.
    log: LogQueue,
    group_commit: GroupCommit,
    wakefulness: Wakefulness,
    log_thread: LogThread,
    /// Peer connections, and the log reader for lagging members; `None` without a peer port.
    peers: Option<Peers>,
    reader: Option<LogReader>,
    snapshots: Snapshots,
    snapshot_thread: SnapshotThread,
    /// Clients' snapshot requests since the last turn.
    snapshot_requests: Vec<SnapshotRequest>,
    snapshot_reads: SnapshotReads,
    streams: Streams,
    hash_thread: HashThread,
    server: ServerContext,
    /// Answers status queries from the HTTP thread. `None` without `--http-listen`.
    responder: Option<StatusResponder>,
    /// The read buffer of all connections.
    shared: Box<[u8]>,
    read_ahead: ReadAhead,
    scratch: Vec<u8>,
    pool: OutboxPool,
    stopping: bool,
    /// [`Node::members_version`] at the last check.
    members_version: u64,
    /// When this node found that the cluster has removed it.
    retired_at: Option<Instant>,
    /// When this node counts as isolated; `NEVER` while it has a leader.
    isolated_at: Instant,
}

/// The components of a reactor.
pub struct Parts {
    /// The client port.
    pub listener: Listener,
    /// The core.
    pub node: Node,
    /// The log writer.
    pub writer: Writer,
    /// The fsync policy.
    pub fsync: Fsync,
    /// Settings and counters.
    pub server: ServerContext,
    /// Peer configuration; `None` without a peer port.
    pub peers: Option<PeersConfig>,
    /// Snapshot settings and existing snapshots.
    pub snapshots: SnapshotsConfig,
    /// The disk that holds the snapshots.
    pub disk: Arc<dyn Disk>,
    /// Commands from the signal thread.
    pub orders: Orders,
}

impl Reactor {
    /// Registers the sockets and starts the background threads. Serves nothing yet.
    ///
    /// # Errors
    /// A system call fails.
    pub fn new(parts: Parts) -> io::Result<Reactor> {
        let Parts { mut listener, node, writer, fsync, server, peers, snapshots, disk, orders } =
            parts;
        let poll = Poll::new()?;
        poll.registry().register(listener.source(), LISTENER, Interest::READABLE)?;
        let waker = Arc::new(Waker::new(poll.registry(), LOG)?);
        let mut source = SourceFd(&orders.descriptor());
        poll.registry().register(&mut source, SIGNALS, Interest::READABLE)?;
        let window_max = busy_poll::window_max(server.config.busy_poll_us);
        let log_thread = LogThread::start(writer, fsync, window_max, Arc::clone(&waker))?;
        let snapshots = Snapshots::new(snapshots, &clock::now());
        let (cluster, sessions) = (server.cluster_id, SessionBounds::default());
        let work = SnapshotWork::new(Arc::clone(&disk), cluster, sessions);
        let snapshot_thread = SnapshotThread::start(work, Arc::clone(&waker))?;
        let streams = Streams::new(Arc::clone(&disk), Arc::clone(&waker));
        let snapshot_reads = SnapshotReads::new(disk, Arc::clone(&waker));
        let hash_thread = HashThread::new(Arc::clone(&waker));
        let read =
            |peers: &PeersConfig| LogReader::start(Arc::clone(&peers.disk), Arc::clone(&waker));
        let reader = peers.as_ref().map(read).transpose()?;
        let start = |config| {
            let registry = poll.registry().try_clone()?;
            Peers::start(config, registry, PEER_LISTENER, Arc::clone(&waker))
        };
        let peers = peers.map(start).transpose()?;
        let (activity, links) = (orders.activity(), peers.as_ref().map(Peers::shared_links));
        let watchdog = Watchdog::start(Arc::clone(&activity), links, node.config().heartbeat)?;
        Ok(Reactor {
            poll,
            waker,
            listener,
            accept_at: None,
            opens_at: Instant::default(),
            orders,
            activity,
            _watchdog: watchdog,
            connections: Slab::with_capacity(server.connections_max),
            generation: 0,
            resp_listener: None,
            surplus: 0,
            queue: VecDeque::new(),
            await_backlog: VecDeque::new(),
            backlog_at: None,
            slowed: Vec::new(),
            slowed_until: None,
            dirty: Vec::new(),
            sweep_at: None,
            pubsub: PubSub::default(),
            log: LogQueue::new(&node, GROUP_BYTES_MAX),
            node,
            out: Output::default(),
            group_commit: GroupCommit::default(),
            wakefulness: Wakefulness::default(),
            log_thread,
            peers,
            reader,
            snapshots,
            snapshot_thread,
            snapshot_requests: Vec::new(),
            snapshot_reads,
            streams,
            hash_thread,
            server,
            responder: None,
            shared: vec![0; READ_BUFFER_BYTES].into(),
            read_ahead: ReadAhead::new(),
            scratch: Vec::new(),
            pool: OutboxPool::default(),
            stopping: false,
            members_version: 0,
            retired_at: None,
            isolated_at: Instant::NEVER,
        })
    }

    /// Runs until a single node is the leader and has applied its log. A cluster member runs until
    /// its member list is durable, so that a restart needs no other. Returns false if the node was
    /// stopped or removed first.
    ///
    /// # Errors
    /// A fatal error.
    pub fn run_until_ready(&mut self) -> Result<bool, Fatal> {
        self.orders.begin();
        self.opens_at = clock::monotonic().after(OPENING_DELAY_MAX);
        let mut events = Events::with_capacity(16);
        let has_members = |node: &Node| node.status().durable > LogIndex(0);
        while !(self.node.is_ready() || !self.node.is_alone() && has_members(&self.node)) {
            if self.stopping || self.is_retired() {
                return Ok(false);
            }
            self.turn(&mut events)?;
        }
        self.opens_at = Instant::default();
        self.accept_at = Some(self.opens_at);
        Ok(true)
    }

    /// Writes a single node's addresses to the log, and waits for the commit.
    ///
    /// # Errors
    /// A fatal error.
    pub fn move_lone(&mut self, own: &Member) -> Result<(), Fatal> {
        let now = clock::now();
        if !self.node.move_lone(&now, &own.client, &own.peer) {
            return Ok(());
        }
        let mut events = Events::with_capacity(16);
        while self.node.committed_members().0 < self.node.members_index() && !self.stopping {
            self.turn(&mut events)?;
        }
        log::info!("from now on others can join this node at {}", own.peer);
        Ok(())
    }

    /// Serves until a stop signal, then makes all admitted writes durable and answers them.
    ///
    /// # Errors
    /// A fatal error.
    pub fn run(&mut self) -> Result<(), Fatal> {
        let mut events = Events::with_capacity(1024);
        while !self.stopping && !self.is_retired() {
            self.turn(&mut events)?;
        }
        self.finish(&mut events)?;
        if self.retired_at.is_some() { Err(Fatal::Removed) } else { Ok(()) }
    }

    fn turn(&mut self, events: &mut Events) -> Result<(), Fatal> {
        match self.await_events(events) {
            Err(error) if error.kind() == ErrorKind::Interrupted => events.clear(),
            Err(error) => return Err(Fatal::Poll(error)),
            Ok(()) => {}
        }
        self.activity.begin_turn();
        let mut now = clock::now();
        self.server.begin_turn(now.monotonic, self.node.state().bytes());
        let is_idle = events.is_empty();
        self.note_events(events, &now);
        if self.node.deadline() <= now.monotonic && !self.node.is_alone() {
            // This thread may have been descheduled since the poll. Receive pending peer messages
            // before checking timeouts, so that live peers do not appear silent.
            self.poll_again(events, &now)?;
        }
        // Process log completions first, so that durable writes do not time out. But when writers
        // are halved, read one half first: the disk writes it while the other is answered.
        let half = self.group_commit.half();
        let mut has_answered_half = false;
        if half.is_none() || self.queue.is_empty() || self.node.deadline() <= now.monotonic {
            let applied = self.node.applied();
            self.on_log_progress(&now)?;
            if self.skip_long_command(&mut now) {
                // The timers below must see the messages that arrived during the command.
                self.poll_again(events, &now)?;
            }
            has_answered_half = half.is_some() && self.node.applied() > applied;
        }
        self.on_peer_input(&now)?;
        self.on_snapshot_results(&now);
        self.look_for_removal(&now);
        self.node.tick(&now);
        if let Some(jump) = self.node.take_clock_jump() {
            log::warn!("{jump}");
        }
        if !self.node.leads() && !self.log.is_busy() {
            // Write the leader's new entries while the committed ones are applied.
            self.submit(&now);
        }
        self.drain_output(&now);
        self.skip_long_command(&mut now);
        self.retry_backlog(&now);
        self.resume_slowed(&now);
        self.on_user_changes(&now);
        self.check_isolation(&now);
        self.accept(&now);
        self.answer_admin(&now);
        self.watched(|this| this.serve_queue(&now, half.filter(|_| !this.log.is_busy())));
        self.skip_long_command(&mut now);
        self.hash_passwords(&now);
        if !self.node.is_alone() {
            // Send the quorum checks of reads in the turn that admitted them.
            self.drain_output(&now);
        }
        // Do not answer both halves of the writers in one turn: they would merge. A log completion
        // since the first check wakes the next poll.
        if !has_answered_half {
            self.on_log_progress(&now)?;
        }
        self.skip_long_command(&mut now);
        self.submit(&now);
        self.flush_peers(&now);
        self.notify_watchers(&now);
        self.notify_observers(&now);
        self.take_snapshot(&now, is_idle);
        self.sweep(&now);
        Ok(())
    }

    /// Adds the events that have occurred since the turn's poll, without waiting.
    fn poll_again(&mut self, events: &mut Events, now: &Now) -> Result<(), Fatal> {
        match self.poll.poll(events, Some(Duration::ZERO)) {
            Ok(()) => self.note_events(events, now),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(Fatal::Poll(error)),
        }
        Ok(())
    }

    fn note_events(&mut self, events: &Events, now: &Now) {
        for event in events {
            match event.token() {
                LISTENER | RESP_LISTENER => self.accept_at = Some(now.monotonic.max(self.opens_at)),
                LOG => {}
                SIGNALS => self.obey(),
                PEER_LISTENER => {
                    if let Some(peers) = &mut self.peers {
                        peers.on_caller(now);
                    }
                }
                Token(id) if peer::is_peer(id as u64) => {
                    if let Some(peers) = &mut self.peers {
                        peers.on_event(id as u64, event);
                    }
                }
                Token(id) => {
                    let id = id as u64;
                    let Some(connection) = connection_mut(&mut self.connections, id) else {
                        continue;
                    };
                    let ended = event.is_read_closed() || event.is_error();
                    // Treat a broken connection as writable: the write then returns the error.
                    let writable = event.is_writable() || event.is_error();
                    connection.on_event(event.is_readable(), ended, writable);
                    enqueue(connection, id, &mut self.queue);
                }
            }
        }
    }

    fn obey(&mut self) {
        for order in self.orders.take() {
            match (order, &mut self.peers) {
                (Order::Stop, _) => self.stopping = true,
                (Order::UseSecret(secret), Some(peers)) => {
                    log::info!("new connections with members use the cluster secret as it is now");
                    peers.set_secret(secret);
                }
                (Order::UseSecret(_), None) => {}
                (Order::UsePassword(password), _) => {
                    log::info!("new logins as `default` need the password as it is now");
                    self.server.users.set_password(sha256(&password));
                }
                (Order::UseCertificates(loaded), peers) => {
                    log::info!("new connections use the certificate as it is now");
                    let security = self.server.tls.iter_mut().zip(loaded.clients);
                    security.for_each(|(security, tls)| security.set_config(tls));
                    peers.iter_mut().for_each(|peers| peers.set_security(loaded.peers.clone()));
                }
            }
        }
    }

    // Core, log and peers

    /// Passes peer messages and log reader results to the core.
    fn on_peer_input(&mut self, now: &Now) -> Result<(), Fatal> {
        for fetched in self.reader.iter_mut().flat_map(LogReader::take_results) {
            match fetched {
                Fetched::Log { member, from, batches } => {
                    self.node.fetched(now, member, from, batches);
                }
                Fetched::Snapshot { member, part } => {
                    self.node.snapshot_fetched(now, member, part);
                }
            }
        }
        let Some(peers) = &mut self.peers else { return Ok(()) };
        peers.receive(now, &mut self.node);
        match peers.take_verdict() {
            Some(refusal) if refusal.reason == Reason::Removed => {
                log::info!("{refusal}");
                self.retire(now);
            }
            Some(refusal) => return Err(Fatal::Forgot(refusal)),
            None => {}
        }
        match self.node.take_disagreement() {
            Some(outvoted @ Disagreement::Outvoted { .. }) => Err(Fatal::Outvoted(outvoted)),
            Some(split) => {
                log::error!("{split}");
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Flushes the turn's peer messages, with one write per connection.
    fn flush_peers(&mut self, now: &Now) {
        if let Some(peers) = &mut self.peers {
            peers.flush(now, &mut self.node);
        }
    }

    /// Applies committed entries and delivers the core's output.
    fn drain_output(&mut self, now: &Now) {
        let waiting = self.node.writers().waiting;
        let began = (waiting > 0).then(clock::monotonic);
        let is_full_of_reads = |node: &Node| node.is_full_of_reads(LogIndex(0));
        let reads_lack_room = !self.await_backlog.is_empty() && is_full_of_reads(&self.node);
        let applied_before = self.node.applied();
        self.node.decide();
        while self.watched(|this| this.node.poll(&mut this.out)) {
            self.deliver(now);
        }
        let answered = waiting.saturating_sub(self.node.writers().waiting);
        let applying = began.filter(|_| answered > 0).map(|began| (began, clock::monotonic()));
        self.deliver(now);
        if let Some((began, applied)) = applying {
            self.group_commit.note_answers(waiting, answered, [began, applied, clock::monotonic()]);
        }
        if reads_lack_room && !is_full_of_reads(&self.node) {
            self.end_backlog(RETRIED_BYTES_MIN);
        }
        // Writers that wait for memory can go on when entries are applied.
        if self.node.config().memory_max.is_some() && self.node.applied() > applied_before {
            self.end_backlog(self.node.write_room_bytes());
        }
    }

    /// Requeues backlogged connections, up to `room_bytes` of requests. The limit keeps the turn
    /// short: each attempt parses its request again, even if it is then refused.
    fn end_backlog(&mut self, mut room_bytes: usize) {
        while room_bytes > 0
            && let Some(id) = self.await_backlog.pop_front()
        {
            let Some(connection) = connection_mut(&mut self.connections, id) else { continue };
            room_bytes = room_bytes.saturating_sub(connection.counted_bytes);
            connection.end_backlog();
            enqueue(connection, id, &mut self.queue);
        }
        if self.await_backlog.is_empty() {
            self.backlog_at = None;
        }
    }

    /// Retries the backlog periodically, so that its requests can time out.
    fn retry_backlog(&mut self, now: &Now) {
        if self.backlog_at.is_some_and(|at| at <= now.monotonic) {
            self.backlog_at = Some(now.monotonic.after(BACKLOG_RETRY));
            self.end_backlog(self.node.write_room_bytes().max(RETRIED_BYTES_MIN));
        }
    }

    /// Routes the core's output to the log, peers, snapshots and clients.
    fn deliver(&mut self, now: &Now) {
        self.log.push(&mut self.out.records);
        if let Some(peers) = &mut self.peers {
            for (to, message) in &self.out.messages {
                peers.send(now, *to, message);
            }
        }
        if let Some(reader) = &mut self.reader {
            self.out.fetches.drain(..).for_each(|fetch| reader.submit(fetch));
            self.out.snapshot_fetches.drain(..).for_each(|fetch| reader.submit_snapshot(fetch));
        }
        for (from, chunk) in self.out.snapshot_parts.drain(..) {
            self.snapshots.keep_part(from, chunk);
        }
        self.notify_before_replies();
        self.server.observers.note_applied(&mut self.out.timed);
        self.deliver_replies();
    }

    /// Passes replies to their connections, and flushes them.
    fn deliver_replies(&mut self) {
        let applied = self.node.applied();
        for reply in &self.out.replies {
            let id = reply.to.connection;
            let Some(connection) = connection_mut(&mut self.connections, id) else {
                if reply.to == users::LOGINS {
                    self.server.users.logins.end_catch_up();
                }
                self.on_admin_reply(reply);
                continue;
            };
            let response = self.out.response(&reply.answer, self.node.members());
            self.server.latencies.complete(reply.to.stamp);
            if let Some(reason) = reason_of(&response) {
                self.server.latencies.refused[reason] += 1;
            }
            let item = self.out.values.item(&reply.answer);
            connection.complete(reply.to.tag, &response, item, applied, &mut self.pool);
            mark_dirty(connection, id, &mut self.dirty);
        }
        self.out.clear();
        self.send_dirty();
    }

    /// Flushes all dirty connections.
    fn send_dirty(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            let Some(connection) = connection_mut(&mut self.connections, id) else { continue };
            connection.dirty = false;
            let next = connection.deliver(&mut self.pool);
            self.server.count_buffers(connection);
            self.pubsub.resume_watches(connection);
            self.settle(id, next);
        }
        self.dirty = dirty;
    }
}
