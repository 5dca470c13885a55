//! The server in one loop. Everything that this process does for its clients happens in
//! [`Reactor::turn`], on one thread:
//!
//! 1. sleep until a socket, the log thread, a signal or a timer has something to say;
//! 2. take what the log has made durable, and what other members say; apply and answer it;
//! 3. read every ready connection once, a few at a time, and serve all the requests that are there;
//! 4. seal the writes of the turn into one batch, unless [`Pacing`] expects more, and hand it to
//!    the log thread and the members;
//! 5. tell whoever watches keys what has happened to them.
//!
//! Events are edge-triggered: what is not drained is remembered in `queue`, and the next turn
//! does not sleep.

mod connections;
mod finish;
mod isolation;
mod long_commands;
mod read_ahead;
mod sleep;
mod snapshots;
mod users;
mod voice;
mod windows;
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

use super::listener::Listener;
use super::peer::{self, Peers, PeersConfig};
use super::signals::{Order, Orders};
use super::watchdog::{Activity, Watchdog};
use super::{busy_poll, clock};
use crate::config::Fsync;
use crate::core::{Disagreement, Instant, Node, Now, Output, SessionBounds};
use crate::disk::Disk;
use crate::net::clients::{Audience, HashThread, OutboxPool, Server, reason_of, sha256};
use crate::net::http::Informant;
use crate::net::log_io::{Fetched, LogReader, LogThread};
use crate::net::snapshots::{SnapshotReads, SnapshotThread, Streams, Wish};
use crate::storage::{GROUP_BYTES_MAX, LogQueue, Pacing, SnapshotWork, Snapshots, SnapshotsConfig};
use crate::wal::Writer;

pub use connections::{Connections, SURPLUS_MAX};
pub use finish::Fatal;
pub use voice::Voice;
pub use windows::Ending;

use connections::{BACKLOG_RETRY, connection_mut, enqueue, soil};
use read_ahead::ReadAhead;
use sleep::Wakefulness;

const LISTENER: Token = Token(usize::MAX);
const LOG: Token = Token(usize::MAX - 1);
const SIGNALS: Token = Token(usize::MAX - 2);
const PEER_LISTENER: Token = Token(usize::MAX - 3);
const RESP_LISTENER: Token = Token(usize::MAX - 4);

/// What a turn reads of one connection. Also its share: the others come next.
const READ_BUFFER_BYTES: usize = 128 << 10;

/// Requests that wait for room in the log are tried again without it, so many bytes at a time.
const RETRIED_BYTES_MIN: usize = 4 << 20;

/// Clients that come before the node is ready wait at the port, where a lone node would tell them
/// that it has no leader. But only so long: a node whose disk is stuck has to answer, too.
const OPENING_DELAY_MAX: Duration = Duration::from_secs(5);

/// The one thread that owns everything.
pub struct Reactor {
    poll: Poll,
    /// Interrupts the poll.
    waker: Arc<Waker>,
    listener: Listener,
    /// When to accept again; `None` while nobody is known to wait.
    accept_at: Option<Instant>,
    /// Nobody is accepted before this.
    opens_at: Instant,
    orders: Orders,
    activity: Arc<Activity>,
    _watchdog: Watchdog,
    connections: Connections,
    /// Distinguishes the connections that a slot has held, so that neither a late event nor a late
    /// answer reaches a stranger.
    generation: u32,
    /// The port for RESP alone.
    resp_listener: Option<Listener>,
    /// How many of the connections are there only to be refused.
    surplus: usize,
    /// Connections with something to do, each at most once.
    queue: VecDeque<u64>,
    /// Connections whose next request waits for the log or for the core, each at most once.
    await_backlog: VecDeque<u64>,
    /// When they try again without news. `Some` while there are any.
    backlog_at: Option<Instant>,
    /// Connections that are not read for a while, and until when.
    slowed: Vec<u64>,
    slowed_until: Option<Instant>,
    /// Connections with fresh answers, or with what is told them unasked, each at most once.
    dirty: Vec<u64>,
    sweep_at: Option<Instant>,
    audience: Audience,
    node: Node,
    out: Output,
    /// Records on their way to the thread that writes them.
    log: LogQueue,
    pacing: Pacing,
    wakefulness: Wakefulness,
    log_thread: LogThread,
    /// The other members, and who reads the log back for them; `None` for a lone node.
    peers: Option<Peers>,
    reader: Option<LogReader>,
    snapshots: Snapshots,
    snapshot_thread: SnapshotThread,
    /// What clients want of the snapshots, since the last turn, and who reads them.
    wishes: Vec<Wish>,
    snapshot_reads: SnapshotReads,
    streams: Streams,
    hash_thread: HashThread,
    server: Server,
    /// Tells what others want to know through windows; `None`: there are none.
    informant: Option<Informant>,
    /// The read buffer of all connections.
    shared: Box<[u8]>,
    read_ahead: ReadAhead,
    scratch: Vec<u8>,
    pool: OutboxPool,
    stopping: bool,
    /// See [`Node::members_version`], at the last look.
    members_version: u64,
    /// When this node found that the cluster has removed it.
    retired_at: Option<Instant>,
    /// When this node counts as isolated; `NEVER` while it has a leader.
    isolated_at: Instant,
}

/// What the loop is put together from.
pub struct Parts {
    /// The client port.
    pub listener: Listener,
    /// The core.
    pub node: Node,
    /// Goes on with the log.
    pub writer: Writer,
    /// When its writes count as durable.
    pub fsync: Fsync,
    /// Settings and counters.
    pub server: Server,
    /// The other members; `None` where nobody can reach this node.
    pub peers: Option<PeersConfig>,
    /// What there is of snapshots.
    pub snapshots: SnapshotsConfig,
    /// Where they are written and read.
    pub disk: Arc<dyn Disk>,
    /// What signals ask for.
    pub orders: Orders,
}

impl Reactor {
    /// Registers everything; nothing is served yet.
    ///
    /// # Errors
    /// What the operating system refuses.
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
            audience: Audience::default(),
            log: LogQueue::new(&node, GROUP_BYTES_MAX),
            node,
            out: Output::default(),
            pacing: Pacing::default(),
            wakefulness: Wakefulness::default(),
            log_thread,
            peers,
            reader,
            snapshots,
            snapshot_thread,
            wishes: Vec::new(),
            snapshot_reads,
            streams,
            hash_thread,
            server,
            informant: None,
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

    /// Runs until a lone node leads and has applied what its log holds. That of several has its
    /// member list in the log then: when it starts again it needs no other. False when a signal has
    /// said stop before.
    ///
    /// # Errors
    /// What makes the process stop.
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

    /// A lone node says in the log where others find it, and waits until that is committed.
    ///
    /// # Errors
    /// What makes the process stop.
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

    /// Serves until a signal says stop; then everything admitted is durable and answered.
    ///
    /// # Errors
    /// What makes the process stop.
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
            // This thread may have been kept from running since the poll. Before the silence of
            // others is judged by the clock, what they have said until then has to be heard.
            match self.poll.poll(events, Some(Duration::ZERO)) {
                Ok(()) => self.note_events(events, &now),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(Fatal::Poll(error)),
            }
        }
        // What is durable comes first: it must not be given up for having waited. But of writers
        // that are halved, one half is read first: the disk has it while the other is answered.
        let half = self.pacing.half();
        let mut has_answered_half = false;
        if half.is_none() || self.queue.is_empty() || self.node.deadline() <= now.monotonic {
            let applied = self.node.applied();
            self.hear_log(&now)?;
            self.skip_long_command(&mut now);
            has_answered_half = half.is_some() && self.node.applied() > applied;
        }
        self.hear_peers(&now)?;
        self.hear_of_snapshots(&now);
        self.look_for_removal(&now);
        self.node.tick(&now);
        if let Some(jump) = self.node.take_clock_jump() {
            log::warn!("{jump}");
        }
        if !self.node.leads() && !self.log.is_busy() {
            // The disk writes what the leader has sent, while what it has decided is applied.
            self.submit(&now);
        }
        self.speak(&now);
        self.skip_long_command(&mut now);
        self.retry_backlog(&now);
        self.resume_slowed(&now);
        self.heed_users(&now);
        self.check_isolation(&now);
        self.accept(&now);
        self.answer_windows(&now);
        self.watched(|this| this.serve_queue(&now, half.filter(|_| !this.log.is_busy())));
        self.skip_long_command(&mut now);
        self.hash_passwords(&now);
        if !self.node.is_alone() {
            // What reads ask the other members leaves in their own turn.
            self.speak(&now);
        }
        // Halves that are answered in a row come back as one. News since the first look at the log
        // end the next poll.
        if !has_answered_half {
            self.hear_log(&now)?;
        }
        self.skip_long_command(&mut now);
        self.submit(&now);
        self.flush_peers(&now);
        self.tell_audience(&now);
        self.tell_observers(&now);
        self.take_snapshot(&now, is_idle);
        self.sweep(&now);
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
                    // A broken connection is "writable": the write then says how it ended.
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
                    let security = self.server.security.iter_mut().zip(loaded.clients);
                    security.for_each(|(security, tls)| security.set_config(tls));
                    peers.iter_mut().for_each(|peers| peers.set_security(loaded.peers.clone()));
                }
            }
        }
    }

    // Core, log and peers

    /// Tells the core what other members say, and what was read back for them.
    fn hear_peers(&mut self, now: &Now) -> Result<(), Fatal> {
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

    /// Sends what the turn has to say to them, with one write for each connection.
    fn flush_peers(&mut self, now: &Now) {
        if let Some(peers) = &mut self.peers {
            peers.flush(now, &mut self.node);
        }
    }

    /// Delivers what the core has to say.
    fn speak(&mut self, now: &Now) {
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
            self.pacing.note_answers(waiting, answered, [began, applied, clock::monotonic()]);
        }
        if reads_lack_room && !is_full_of_reads(&self.node) {
            self.end_backlog(RETRIED_BYTES_MIN);
        }
        // Writers that wait for memory can go on when entries are applied.
        if self.node.config().memory_max.is_some() && self.node.applied() > applied_before {
            self.end_backlog(self.node.write_room_bytes());
        }
    }

    /// Lets those try again whose request the core could not take, as many as `room_bytes` are for:
    /// each attempt reads the request anew, and a large one that comes in vain makes the turn long.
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

    /// The same from time to time without news: their patience may be over.
    fn retry_backlog(&mut self, now: &Now) {
        if self.backlog_at.is_some_and(|at| at <= now.monotonic) {
            self.backlog_at = Some(now.monotonic.after(BACKLOG_RETRY));
            self.end_backlog(self.node.write_room_bytes().max(RETRIED_BYTES_MIN));
        }
    }

    /// Brings everything that the core has said to where it belongs.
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
        self.tell_first();
        self.server.observers.note_applied(&mut self.out.timed);
        self.deliver_replies();
    }

    /// Brings answers to their connections, and sends them.
    fn deliver_replies(&mut self) {
        let applied = self.node.applied();
        for reply in &self.out.replies {
            let id = reply.to.connection;
            let Some(connection) = connection_mut(&mut self.connections, id) else {
                if reply.to == users::LOGINS {
                    self.server.users.logins.end_catch_up();
                }
                self.hear_for_windows(reply);
                continue;
            };
            let response = self.out.response(&reply.answer, self.node.members());
            self.server.latencies.complete(reply.to.stamp);
            if let Some(reason) = reason_of(&response) {
                self.server.latencies.refused[reason] += 1;
            }
            let item = self.out.values.item(&reply.answer);
            connection.complete(reply.to.tag, &response, item, applied, &mut self.pool);
            soil(connection, id, &mut self.dirty);
        }
        self.out.clear();
        self.send_dirty();
    }

    /// Sends to all connections with something fresh.
    fn send_dirty(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            let Some(connection) = connection_mut(&mut self.connections, id) else { continue };
            connection.dirty = false;
            let next = connection.deliver(&mut self.pool);
            self.server.count_buffers(connection);
            self.audience.has_read(connection);
            self.settle(id, next);
        }
        self.dirty = dirty;
    }
}
