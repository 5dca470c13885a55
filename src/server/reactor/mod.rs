//! The server's event loop. All client work happens in [`Reactor::turn`], on one thread:
//!
//! 1. sleep until a socket, the log thread, a signal or a timer has an event;
//! 2. process log completions and peer messages; apply committed entries and reply;
//! 3. read each ready connection once, a few at a time, and serve all its buffered requests;
//! 4. seal the turn's writes into one batch, unless group commit expects more, and pass it to the
//!    log thread and the peers;
//! 5. send watch events, and do background work.
//!
//! The state belongs to two parts: [`Clients`] has the connections, and [`RaftGroup`] has the core
//! with its log, peers and snapshots. This file orders their steps and passes output between them.
//!
//! Events are edge-triggered: a connection that is not drained stays in the ready queue, and the
//! next turn does not sleep.

mod admin;
mod clients;
mod fatal;
mod group;
mod poller;
mod shutdown;
mod stored_version;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_protocol::{LogIndex, Member};
use mio::unix::SourceFd;
use mio::{Events, Interest, Token};

use crate::admin::StatusResponder;
use crate::auth::sha256;
use crate::frontends::Port;
use crate::listener::Listener;
use crate::request::ServerContext;
use crate::startup::signals::{Control, ControlReceiver};
use crate::{busy_poll, clock, peer};
use kvorum_core::{Instant, Node, Now};

pub use admin::ShutdownReason;
pub use clients::{READ_BUFFER_BYTES, SURPLUS_MAX};
pub use fatal::Fatal;
pub use group::GroupParts;

use admin::Admin;
use clients::Clients;
use group::RaftGroup;
use poller::Poller;
use stored_version::StoredVersion;

const CLIENT_LISTENERS: Token = Token(usize::MAX);
const WAKER: Token = Token(usize::MAX - 1);
const SIGNALS: Token = Token(usize::MAX - 2);
const PEER_LISTENER: Token = Token(usize::MAX - 3);

/// How long connections wait in the accept queue for the node to become ready, instead of getting a
/// no-leader error from a single node. Bounded, because a node with a stuck disk must respond too.
const ACCEPT_DELAY_MAX: Duration = Duration::from_secs(5);

/// The poll timeout during shutdown.
const SHUTDOWN_POLL: Duration = Duration::from_millis(10);

/// The event loop, which owns all server state.
pub struct Reactor {
    poller: Poller,
    /// Commands from the signal thread.
    signals: ControlReceiver,
    clients: Clients,
    group: RaftGroup,
    admin: Admin,
    stored_version: StoredVersion,
    is_stopping: bool,
}

/// The components of a reactor.
pub struct Parts {
    /// The client ports, in the order of their priority.
    pub listeners: Vec<(Port, Listener)>,
    /// Process-wide settings and counters.
    pub server: ServerContext,
    /// The core and its storage.
    pub group: GroupParts,
    /// Commands from the signal thread.
    pub signals: ControlReceiver,
    /// The channel to the HTTP thread; `None` without `--http-listen`.
    pub responder: Option<StatusResponder>,
}

/// The group commit decision for one turn. When the reactor is the bottleneck, the writers are
/// split into halves, so that the disk writes one half while the reactor answers the other.
#[derive(Clone, Copy)]
struct Halving {
    /// The number of writers in one half; `None` if they are not halved.
    half: Option<usize>,
    /// Whether this turn has already answered one half.
    has_answered_half: bool,
}

impl Reactor {
    /// Registers the sockets and starts the background threads. Serves nothing yet.
    ///
    /// # Errors
    /// A system call fails.
    pub fn new(parts: Parts) -> io::Result<Reactor> {
        let Parts { listeners, mut server, group, signals, responder } = parts;
        let poller = Poller::new(WAKER)?;
        let (registry, waker) = (poller.registry(), poller.waker());
        registry.register(&mut SourceFd(&signals.descriptor()), SIGNALS, Interest::READABLE)?;
        let window_max = busy_poll::window_max(server.config.busy_poll_us);
        let stored_version = StoredVersion::new(Arc::clone(&group.disk));
        let group = RaftGroup::start(group, &poller, window_max, signals.activity())?;
        server.etcd.iter_mut().for_each(|etcd| etcd.set_sync_times(group.log.sync_times()));
        let clients = Clients::new(listeners, server, &poller)?;
        if let Some(responder) = &responder {
            responder.begin(Arc::clone(waker), group.log.sync_times(), signals.activity());
        }
        let admin = Admin::new(responder);
        Ok(Reactor { poller, signals, clients, group, admin, stored_version, is_stopping: false })
    }

    /// Runs until a single node is the leader and has applied its log. A cluster member runs until
    /// its member list is durable, so that a restart does not depend on other members. Returns
    /// false if the node was stopped or removed first.
    ///
    /// # Errors
    /// A fatal error.
    pub fn run_until_ready(&mut self) -> Result<bool, Fatal> {
        self.signals.begin();
        self.clients.acceptor.delay_until(clock::monotonic().after(ACCEPT_DELAY_MAX));
        let mut events = Events::with_capacity(16);
        loop {
            let node = &self.group.node;
            if node.is_ready() || !node.is_alone() && node.status().durable > LogIndex(0) {
                if node.is_blank() {
                    let opens_at = clock::monotonic().after(super::shards::CLUSTER_PORT_DELAY);
                    self.clients.acceptor.delay_cluster_port(opens_at);
                    self.clients.server.shards.logins.note_blank_start(clock::monotonic());
                }
                self.clients.acceptor.open();
                return Ok(true);
            }
            if self.must_exit() {
                return Ok(false);
            }
            self.turn(&mut events)?;
        }
    }

    /// Warns if the node is open to remote clients, or if no user can authenticate.
    pub fn warn_about_access(&mut self) {
        self.clients.server.users.reload(&self.group.node);
        self.clients.server.warn_about_access();
    }

    /// Writes a single node's addresses to the log, and waits for the commit.
    ///
    /// # Errors
    /// A fatal error.
    pub fn update_own_addresses(&mut self, own: &Member) -> Result<(), Fatal> {
        if !self.group.node.move_lone(&clock::now(), &own.client, &own.peer) {
            return Ok(());
        }
        let mut events = Events::with_capacity(16);
        while self.group.node.committed_members().0 < self.group.node.members_index()
            && !self.is_stopping
        {
            self.turn(&mut events)?;
        }
        log::info!("other nodes can now join this node at {}", own.peer);
        Ok(())
    }

    /// Serves until a stop signal or removal from the cluster, then shuts down.
    ///
    /// # Errors
    /// A fatal error.
    pub fn run(&mut self) -> Result<(), Fatal> {
        let mut events = Events::with_capacity(1024);
        while !self.must_exit() {
            self.turn(&mut events)?;
        }
        self.shut_down(&mut events)?;
        if self.group.removal.is_removed() { Err(Fatal::Removed) } else { Ok(()) }
    }

    fn must_exit(&self) -> bool {
        self.is_stopping || self.group.removal.must_exit()
    }

    /// Runs one iteration of the event loop.
    fn turn(&mut self, events: &mut Events) -> Result<(), Fatal> {
        let (mut now, is_idle) = self.wait_for_events(events)?;
        let halving = self.apply_committed(events, &mut now)?;
        self.serve_clients(&mut now, halving);
        self.replicate_writes(&mut now, halving)?;
        self.notify_and_maintain(&now, is_idle);
        Ok(())
    }

    /// Step 1. Returns the turn's time, and whether the poll ended without an event.
    fn wait_for_events(&mut self, events: &mut Events) -> Result<(Now, bool), Fatal> {
        let has_writes = self.group.has_writes_in_flight();
        let window = self.poller.busy_poll_window(has_writes, self.group.log.busy_poll_window());
        let window = window.map(|window| window.min(self.timeout().unwrap_or(Duration::MAX)));
        if !self.poller.busy_poll(events, window)? {
            let timeout = self.timeout();
            self.poller.wait(events, timeout, self.group.log.gathers_until())?;
        }
        self.group.activity.begin_turn();
        let now = clock::now();
        self.clients.server.begin_turn(now.monotonic, self.group.node.state().bytes());
        let is_idle = events.is_empty();
        self.dispatch_events(events, &now);
        if self.group.has_expired_timer(&now) && !self.group.node.is_alone() {
            // This thread may have been descheduled since the poll. Receive pending peer messages
            // before checking timeouts, so that live peers do not appear silent.
            self.poll_again(events, &now)?;
        }
        Ok((now, is_idle))
    }

    /// Step 2. Passes all input to the core, applies committed entries, and sends their replies.
    fn apply_committed(&mut self, events: &mut Events, now: &mut Now) -> Result<Halving, Fatal> {
        let halving = self.begin_group_commit(events, now)?;
        self.group.receive(now)?;
        self.clients.receive_presence(now, &mut self.group);
        self.clients.receive_from_groups(now, &mut self.group);
        self.group.tick(now);
        if !self.group.node.leads() && !self.group.log.is_busy() {
            // Write the leader's new entries while the committed ones are applied.
            self.submit(now);
        }
        self.drain_output(now);
        self.group.skip_long_command(now);
        Ok(halving)
    }

    /// Step 3. Accepts connections, and serves status queries and ready connections.
    fn serve_clients(&mut self, now: &mut Now, halving: Halving) {
        let Reactor { clients, group, admin, .. } = self;
        clients.resume_paused(now, &group.node);
        clients.serve_blocked(now, &mut group.node);
        if group.isolation.check(now, &group.node) {
            clients.notify_of_isolation(&group.node);
        }
        clients.accept(now);
        admin.answer_queries(now, clients, group);
        clients.advance_etcd(now, group);
        let writes_max = halving.half.filter(|_| !group.log.is_busy());
        group.run_commands(|group| clients.serve(now, group, writes_max));
        group.skip_long_command(now);
        clients.check_passwords(now, group);
        clients.advance_etcd(now, group);
    }

    /// Step 4. Passes the turn's writes to the log thread and the peers.
    fn replicate_writes(&mut self, now: &mut Now, halving: Halving) -> Result<(), Fatal> {
        if !self.group.node.is_alone() {
            // Send the quorum checks of reads in the turn that admitted them.
            self.drain_output(now);
        }
        // Do not answer both halves of the writers in one turn: they would merge. A log completion
        // since the first check wakes the next poll.
        if !halving.has_answered_half {
            self.on_log_progress(now)?;
        }
        self.group.skip_long_command(now);
        self.submit(now);
        self.clients.send_presence(now, &mut self.group);
        self.group.flush_peers(now);
        Ok(())
    }

    /// Step 5. Sends watch events and `MONITOR` lines, advances snapshots, and checks timeouts.
    fn notify_and_maintain(&mut self, now: &Now, is_idle: bool) {
        self.stored_version.follow(&self.group.node);
        self.admin.report_events(now, &mut self.group.node, &mut self.clients.server);
        self.clients.follow_cluster(now, &mut self.group);
        self.clients.maintain_store(now, &mut self.group);
        self.clients.notify_watchers(now, &self.group.node);
        self.clients.server.etcd.iter_mut().for_each(|etcd| etcd.dispatch(&self.group.node));
        self.clients.notify_observers(now, &mut self.group.node);
        self.group.advance_snapshots(now, is_idle, &mut self.clients);
        self.group.defragmenter.check(now.monotonic, &mut self.group.node);
        if !self.group.out.replies.is_empty() || self.clients.has_unflushed() {
            self.clients.follow_store(now, &mut self.group);
            self.deliver_replies();
        }
        self.clients.sweep(now);
    }

    // Polling

    /// Returns the poll timeout; `None` if no timer is set.
    fn timeout(&mut self) -> Option<Duration> {
        if self.clients.has_ready() || self.group.has_work() {
            return Some(Duration::ZERO);
        }
        if self.is_stopping {
            return Some(SHUTDOWN_POLL);
        }
        let deadline = self.group.deadline().min(self.clients.deadline());
        if deadline == Instant::NEVER && !self.admin.is_enabled() {
            return None;
        }
        let now = clock::monotonic();
        self.clients.server.end_turn(now);
        (deadline < Instant::NEVER).then(|| deadline.since(now))
    }

    /// Adds the events that have occurred since the turn's poll, without waiting.
    fn poll_again(&mut self, events: &mut Events, now: &Now) -> Result<(), Fatal> {
        self.poller.wait(events, Some(Duration::ZERO), None)?;
        self.dispatch_events(events, now);
        Ok(())
    }

    fn dispatch_events(&mut self, events: &Events, now: &Now) {
        for event in events {
            match event.token() {
                CLIENT_LISTENERS => self.clients.acceptor.on_event(now.monotonic),
                WAKER => {}
                SIGNALS => self.on_signals(),
                PEER_LISTENER => {
                    if let Some(peers) = &mut self.group.peers {
                        peers.on_pending_connection(now);
                    }
                }
                Token(id) if peer::is_peer(id as u64) => {
                    if let Some(peers) = &mut self.group.peers {
                        peers.on_event(id as u64, event);
                    }
                }
                Token(id) => self.clients.on_event(id as u64, event),
            }
        }
    }

    fn on_signals(&mut self) {
        let server = &mut self.clients.server;
        for command in self.signals.take() {
            match (command, &mut self.group.peers) {
                (Control::AnnounceStop, _) => self.admin.is_stopping = true,
                (Control::Stop, _) => (self.admin.is_stopping, self.is_stopping) = (true, true),
                (Control::UseSecret(secret), Some(peers)) => {
                    log::info!("reloaded the cluster secret; new peer connections use it");
                    peers.set_secret(secret);
                }
                (Control::UseSecret(_), None) => {}
                (Control::UsePassword(password), _) => {
                    log::info!("reloaded the password of the `default` user; new logins need it");
                    server.users.set_password(sha256(&password));
                }
                (Control::UseCertificates(loaded), peers) => {
                    log::info!("reloaded the TLS certificate; new connections use it");
                    let tls = server.tls.iter_mut().zip(loaded.clients);
                    tls.for_each(|(tls, config)| tls.set_config(config));
                    peers.iter_mut().for_each(|peers| peers.set_security(loaded.peers.clone()));
                }
            }
        }
    }

    // The log and the core's output

    /// Processes log completions at the start of a turn, so that durable writes do not time out.
    /// But when group commit halves the writers, they wait until one half is read: the disk then
    /// writes that half while the other is answered.
    fn begin_group_commit(&mut self, events: &mut Events, now: &mut Now) -> Result<Halving, Fatal> {
        let half = self.group.log.half_of_writers();
        if half.is_some() && self.clients.has_ready() && !self.group.has_expired_timer(now) {
            return Ok(Halving { half, has_answered_half: false });
        }
        let applied = self.group.node.applied();
        self.on_log_progress(now)?;
        if self.group.skip_long_command(now) {
            // The timers must see the messages that arrived during the command.
            self.poll_again(events, now)?;
        }
        let has_answered_half = half.is_some() && self.group.node.applied() > applied;
        Ok(Halving { half, has_answered_half })
    }

    /// Reports durable records to the core, and delivers its output.
    fn on_log_progress(&mut self, now: &Now) -> Result<(), Fatal> {
        if !self.group.take_log_progress()? {
            return Ok(());
        }
        if self.admin.is_enabled() {
            self.clients.server.latencies.advance(clock::monotonic());
        }
        if self.group.node.is_alone() {
            // The disk writes the next group while this one is applied and answered.
            self.submit(now);
        }
        self.drain_output(now);
        self.clients.retry_backlog(self.group.node.write_capacity_bytes());
        Ok(())
    }

    /// Seals the open batch, unless it should still grow, and passes the queued records to the log
    /// thread, unless it is busy.
    fn submit(&mut self, now: &Now) {
        let RaftGroup { log, node, out, .. } = &mut self.group;
        let writers = node.writers();
        if log.keeps_batch_open(node) {
            return;
        }
        if log.seal(now, node, out) {
            self.deliver(now);
            // Send before waking the log thread: the path to a follower's disk is longer.
            self.group.flush_peers(now);
        }
        self.group.log.write(&mut self.group.node, writers, !self.clients.has_ready());
    }

    /// Applies committed entries and delivers the core's output.
    fn drain_output(&mut self, now: &Now) {
        let node = &mut self.group.node;
        let (waiting, applied_before) = (node.writers().waiting, node.applied());
        let began = (waiting > 0).then(clock::monotonic);
        let is_full = |node: &Node| {
            node.is_full_of_reads(LogIndex(0)) || node.is_forwarding_full() || node.is_throttled()
        };
        let was_full = self.clients.has_backlog() && is_full(node);
        node.decide();
        while self.group.run_commands(|group| group.node.poll(&mut group.out)) {
            self.deliver(now);
        }
        let answered = waiting.saturating_sub(self.group.node.writers().waiting);
        let applying = began.filter(|_| answered > 0).map(|began| (began, clock::monotonic()));
        self.deliver(now);
        if let Some((began, applied)) = applying {
            self.group.log.record_replies(waiting, answered, [began, applied, clock::monotonic()]);
        }
        let node = &self.group.node;
        if was_full && !is_full(node) {
            self.clients.retry_backlog(clients::RETRIED_BYTES_MIN);
        }
        // Applied entries may have freed memory for the writers that wait for it.
        if node.config().memory_max.is_some() && node.applied() > applied_before {
            self.clients.retry_backlog(node.write_capacity_bytes());
        }
    }

    /// Routes the core's output to the log, peers, snapshots, other groups and clients.
    fn deliver(&mut self, now: &Now) {
        self.group.route_output(now);
        self.clients.follow_users(&mut self.group);
        self.clients.follow_store(now, &mut self.group);
        self.clients.note_forwarded(&self.group.node, &self.group.out.forwarded);
        self.clients.notify_before_replies(now, &mut self.group.node);
        self.clients.server.waiters.note_applied(&self.group.node);
        self.clients.note_applied(now, &mut self.group.out.timed);
        self.deliver_replies();
    }

    /// Passes the core's replies to their connections, and flushes them.
    fn deliver_replies(&mut self) {
        let RaftGroup { node, out, .. } = &mut self.group;
        self.clients.queue_replies(node, out, |reply| self.admin.on_reply(reply));
        out.clear();
        self.clients.flush();
    }
}
