//! The server's event loop. One thread sleeps until a socket, the log thread, a signal or a timer
//! has an event, and then runs a [turn](kvorum_replica::Replica::turn) of the replica.
//!
//! The replica orders the steps of the turn, and the [`Reactor`] does their I/O as its [`Host`].
//! [`Clients`] has the connections, and [`RaftGroup`] has the replica with its threads and peers.
//!
//! Events are edge-triggered: a connection that is not drained stays in the ready queue, and the
//! next turn does not sleep.

mod admin;
mod clients;
mod evidence_file;
mod group;
mod health;
mod poller;
mod shutdown;
mod stored_version;
mod usage_file;
mod write_load;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::{Disagreement, Instant, Now};
use kvorum_protocol::peer::Rejection;
use kvorum_protocol::{LogIndex, Member};
use kvorum_replica::{Host, LogJob};
use kvorum_state::store::tier::Tier;
use kvorum_storage::disk::Disk;
use kvorum_storage::wal::WalError;
use mio::unix::SourceFd;
use mio::{Events, Interest, Token};

use crate::admin::StatusResponder;
use crate::auth::Access;
use crate::request::ServerContext;
use crate::signals::{Control, ControlReceiver};
use crate::stats::latencies::Group;
use crate::{busy_poll, clock, peer};

pub use clients::SURPLUS_MAX;
pub use group::GroupParts;
pub use health::has_formed;

use admin::Admin;
use clients::Clients;
pub use clients::Endpoints;
use evidence_file::EvidenceFiles;
pub use evidence_file::{EVIDENCE_NAME, store_copied};
use group::{RaftGroup, Replica};
use health::HealthMonitor;
use poller::Poller;
use stored_version::StoredVersion;
use write_load::WriteLoad;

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
    events: Events,
    clients: Clients,
    /// Commands from the signal thread. Dropping it ends signal handling, so a field whose
    /// destructor uses the disk must precede it.
    signals: ControlReceiver,
    group: RaftGroup,
    admin: Admin,
    health: HealthMonitor,
    disk: Arc<dyn Disk>,
    stored_version: StoredVersion,
    write_load: WriteLoad,
    /// Whether the reactor sleeps until the current sync ends; see [`write_load`].
    sleeps_through_sync: bool,
    is_stopping: bool,
}

/// The components of a reactor.
pub struct Parts {
    /// The client ports and the services.
    pub endpoints: Endpoints,
    /// Process-wide settings and counters.
    pub server: ServerContext,
    /// The core and its storage.
    pub group: GroupParts,
    /// Commands from the signal thread.
    pub signals: ControlReceiver,
    /// The channel to the HTTP thread; `None` without `--http-listen`.
    pub responder: Option<StatusResponder>,
}

impl Reactor {
    /// Registers the sockets and starts the background threads. Serves nothing yet.
    ///
    /// # Errors
    /// A system call fails.
    pub fn new(parts: Parts) -> io::Result<Reactor> {
        let Parts { endpoints, mut server, mut group, signals, responder } = parts;
        let poller = Poller::new(WAKER)?;
        let (registry, waker) = (poller.registry(), poller.waker());
        registry.register(&mut SourceFd(&signals.descriptor()), SIGNALS, Interest::READABLE)?;
        server.values.waker.get_or_init(|| Arc::clone(waker));
        let window_max = busy_poll::window_max(server.config.busy_poll_us);
        let stored_version = StoredVersion::new(Arc::clone(&group.disk));
        let health = HealthMonitor::new(EvidenceFiles::load(&group.disk, &mut group.node)?);
        let disk = Arc::clone(&group.disk);
        usage_file::load(&*disk, group.node.store());
        let group = RaftGroup::start(group, &poller, window_max, signals.activity())?;
        server.sync_times = group.log.times();
        if let Some(tier) = Tier::of(group.replica.node.store())
            && let Err(error) = tier.open_ring()
        {
            log::info!("cannot use io_uring: {error}; threads read the cold values");
        }
        let clients = Clients::new(endpoints, server, &poller)?;
        if let Some(responder) = &responder {
            responder.begin(Arc::clone(waker), group.log.times(), signals.activity());
        }
        let admin = Admin::new(responder);
        Ok(Reactor {
            poller,
            events: Events::with_capacity(1024),
            signals,
            clients,
            group,
            admin,
            health,
            disk,
            stored_version,
            write_load: WriteLoad::default(),
            sleeps_through_sync: false,
            is_stopping: false,
        })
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
        if let Some(peers) = &mut self.group.peers {
            peers.delay_election(clock::monotonic(), &mut self.group.replica.node);
        }
        loop {
            let node = &self.group.replica.node;
            let is_member =
                !node.raft().membership().is_alone() && node.status().durable > LogIndex(0);
            let is_delayed = self.group.peers.as_ref().is_some_and(|it| it.awaits_election(node));
            if node.is_ready() || is_member && !is_delayed {
                if node.replicated().is_blank() {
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
            self.turn()?;
        }
    }

    /// Warns if the node is open to remote clients, or if no user can authenticate.
    pub fn warn_about_access(&mut self) {
        self.clients.server.users.reload(&self.group.replica.node);
        self.clients.server.warn_about_access();
    }

    /// Writes a single node's addresses to the log, and waits for the commit.
    ///
    /// # Errors
    /// A fatal error.
    pub fn update_own_addresses(&mut self, own: &Member) -> Result<(), Fatal> {
        if !self.group.replica.node.move_lone(&clock::now(), &own.client, &own.peer) {
            return Ok(());
        }
        while self.group.replica.node.raft().membership().committed().0
            < self.group.replica.node.raft().membership().index()
            && !self.is_stopping
        {
            self.turn()?;
        }
        log::info!("other nodes can now join this node at {}", own.peer);
        Ok(())
    }

    /// Serves until a stop signal or removal from the cluster, then shuts down. A damaged value
    /// file and the order of a rebuild cause the same shutdown, and then a restart.
    ///
    /// # Errors
    /// A fatal error.
    pub fn run(&mut self) -> Result<(), Fatal> {
        while !self.must_exit() {
            self.turn()?;
        }
        let damage = self.damage().filter(|_| !self.is_stopping).cloned();
        let rebuild = self.clients.server.shards.rebuild.take().filter(|_| !self.is_stopping);
        self.shut_down()?;
        if let Some(order) = rebuild {
            self.clients.server.values.audit.get().inspect(|audit| audit.finish());
            crate::restart::restart(Some(&order));
        }
        if let Some(damage) = damage {
            kvorum_values::Host::abort(&*self.clients.server.values, &damage);
        }
        if self.group.removal.is_removed() { Err(Fatal::Removed) } else { Ok(()) }
    }

    /// Returns the term, and the last index that the log has ever had.
    pub fn log_end(&self) -> (u64, u64) {
        let raft = self.group.replica.node.raft();
        (raft.term().0, raft.log().end().index.max(raft.log().lost_until()).0)
    }

    fn must_exit(&self) -> bool {
        self.is_stopping
            || self.group.removal.must_exit()
            || self.damage().is_some()
            || self.clients.server.shards.rebuild.is_some()
    }

    fn damage(&self) -> Option<&kvorum_values::Damage> {
        self.tier()?.damage()
    }

    fn tier(&self) -> Option<Tier<'_>> {
        Tier::of(self.group.replica.node.store())
    }

    /// Waits for an event or a timer, and runs one turn.
    fn turn(&mut self) -> Result<(), Fatal> {
        if let Some(tier) = self.tier() {
            tier.submit_reads();
        }
        if self.sleeps_through_sync {
            let timeout = self.timeout().unwrap_or(Duration::MAX);
            self.group.log.await_status(timeout.min(write_load::SLEEP_MAX));
        }
        let has_writes = self.group.replica.has_writes_in_flight();
        let window = self.poller.busy_poll_window(has_writes, self.group.busy_poll_window);
        let awaits_log = self.group.replica.awaits_log() || self.clients.has_backlog();
        let has_log_status = awaits_log && !self.group.log.request_wake();
        let window = window.filter(|_| !has_log_status);
        let window = window.map(|window| window.min(self.timeout().unwrap_or(Duration::MAX)));
        if !self.poller.busy_poll(&mut self.events, window)? {
            let timeout = if has_log_status { Some(Duration::ZERO) } else { self.timeout() };
            self.poller.wait(
                &mut self.events,
                timeout,
                self.group.replica.group_commit.deadline(),
            )?;
        }
        let now = clock::now();
        self.group.activity.begin_turn(now.monotonic);
        let state = self.group.replica.node.state();
        self.clients
            .server
            .begin_turn(now.monotonic, state.bytes() + state.store.key_index_bytes());
        self.clients.server.refresh_settings(now.monotonic, &mut self.group.replica.node);
        let is_idle = self.events.is_empty() && !has_log_status;
        self.dispatch_events(&now);
        if self.group.replica.has_expired_timer(&now)
            && !self.group.replica.node.raft().membership().is_alone()
        {
            // This thread may have been descheduled since the poll. Receive pending peer messages
            // before checking timeouts, so that live peers do not appear silent.
            self.poll_again(&now)?;
        }
        Replica::turn(self, now, is_idle)?;
        let (replica, requests) = (&self.group.replica, self.clients.server.counters.requests);
        // Halved writers keep the reactor busy during the sync.
        self.sleeps_through_sync =
            self.write_load.is_write_only(now.monotonic, requests, &replica.node)
                && replica.log.is_busy()
                && replica.group_commit.half().is_none();
        Ok(())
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
        let pool = self.clients.server.memory_pool.as_ref();
        let deadline = pool.map_or(deadline, |pool| deadline.min(pool.deadline));
        if deadline == Instant::NEVER && !self.admin.is_enabled() {
            return None;
        }
        let now = clock::monotonic();
        self.clients.server.end_turn(now);
        (deadline < Instant::NEVER).then(|| deadline.since(now))
    }

    fn dispatch_events(&mut self, now: &Now) {
        let mut has_signals = false;
        for event in &self.events {
            match event.token() {
                CLIENT_LISTENERS => self.clients.acceptor.on_event(now.monotonic),
                WAKER => {}
                SIGNALS => has_signals = true,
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
                Token(id) => self.clients.on_event(id as u64, event, &mut self.group.replica),
            }
        }
        if has_signals {
            self.on_signals();
        }
    }

    fn on_signals(&mut self) {
        let (server, mut has_new_secret) = (&mut self.clients.server, false);
        for command in self.signals.take() {
            match (command, &mut self.group.peers) {
                (Control::AnnounceStop, _) => self.admin.is_stopping = true,
                (Control::Stop, _) => {
                    self.admin.is_stopping = true;
                    self.is_stopping = true;
                }
                (Control::UseSecret(secret), Some(peers)) => {
                    log::info!("reloaded the cluster secret; new peer connections use it");
                    peers.authentication.set_secret(secret);
                }
                (Control::UseSecret(_), None) => {}
                (Control::UsePassword(password), _) => {
                    log::info!("reloaded the password of the `default` user");
                    server.discovery.own.password = Some(password.hash.to_string());
                    server.users.set_own_password(password);
                }
                (Control::UseMachinePassword(password), _) => {
                    let former = server.shards.logins.machine_password.replace(password);
                    has_new_secret |= former != server.shards.logins.machine_password;
                }
                (Control::UseCertificates(loaded), peers) => {
                    log::info!("reloaded the TLS certificate; new connections use it");
                    let tls = server.tls.iter_mut().zip(loaded.clients);
                    tls.for_each(|(tls, config)| tls.set_config(config));
                    peers.iter_mut().for_each(|peers| peers.set_security(loaded.peers.clone()));
                }
            }
        }
        if has_new_secret {
            log::info!("reloaded the secret of the machines; the previous one is no longer valid");
            self.clients.close_groups(&mut self.group.replica, None);
        }
    }

    /// Passes the core's replies to their connections, and flushes them.
    fn deliver_replies(&mut self) {
        let replica = &mut self.group.replica;
        self.clients.queue_replies(replica, |node, reply| self.admin.on_reply(node, reply));
        self.clients.flush(replica);
    }
}

impl Host for Reactor {
    type Credentials = Access;
    type Error = Fatal;

    fn replica(&mut self) -> &mut Replica {
        &mut self.group.replica
    }

    fn poll_log(&mut self) -> Result<bool, Fatal> {
        let has_progress = self.group.take_log_progress()?;
        if has_progress && self.admin.is_enabled() {
            self.clients.server.latencies.advance(clock::monotonic());
        }
        Ok(has_progress)
    }

    fn write_log(&mut self, job: LogJob) {
        match job {
            LogJob::Reserve(batch_bytes) => self.group.log.make_space(batch_bytes),
            LogJob::Append(group) => self.group.log.submit(group),
            LogJob::Sync(upto) => self.group.log.request_sync(upto),
            LogJob::Commit(index) => self.group.log.set_commit(index),
            LogJob::Flag(flag) => self.group.log.store_flag(flag),
            LogJob::Release(upto) => self.group.log.release(upto),
            LogJob::Budget(budget) => self.group.log.set_budget(budget),
        }
    }

    fn volumes(&mut self) -> Option<kvorum_replica::budget::Volumes> {
        self.group.measure_disks(self.clients.server.shards.logins.machine_secret_hash())
    }

    fn receive(&mut self, now: &Now) -> Result<(), Fatal> {
        self.group.receive(now)?;
        self.clients.receive_presence(now, &mut self.group);
        self.clients.receive_from_groups(now, &mut self.group);
        Ok(())
    }

    fn serve(&mut self, now: &mut Now, writes_max: Option<usize>) -> Result<(), Fatal> {
        let Reactor { clients, group, admin, health, .. } = self;
        clients.resume_paused(now, &group.replica.node);
        if !group.replica.waiters.is_idle() {
            clients.answer_ended(&mut group.replica);
        }
        health.follow(now, clients, group);
        clients.accept(now);
        admin.answer_queries(now, clients, group);
        clients.advance_services(now, group);
        group.run_commands(|group| clients.serve(now, group, writes_max));
        group.skip_long_command(now);
        clients.check_passwords(now, group);
        clients.advance_services(now, group);
        Ok(())
    }

    fn send(&mut self, now: &Now) -> Result<(), Fatal> {
        let Reactor { clients, group, .. } = self;
        group.route_output(now);
        clients.follow_users(&mut group.replica);
        if let Some(peers) = &mut group.peers {
            peers.authentication.follow(&clients.server.users);
        }
        clients.follow_store(now, &mut group.replica);
        clients.note_write_indexes(&group.replica.node, &group.replica.out.forwarded);
        clients.notify_before_replies(now, &mut group.replica);
        Ok(())
    }

    fn reply(&mut self, now: &Now) -> Result<(), Fatal> {
        self.clients.note_applied(now, &mut self.group.replica);
        self.deliver_replies();
        self.clients.evict_if_full(now.monotonic, &mut self.group.replica);
        Ok(())
    }

    fn notify(&mut self, now: &Now) -> Result<(), Fatal> {
        let Reactor { clients, group, admin, .. } = self;
        clients.send_presence(now, group);
        group.flush_peers(now);
        self.stored_version.follow(&group.replica.node);
        admin.report_events(now, &mut group.replica.node);
        clients.follow_cluster(now, group);
        clients.follow_password(now, group);
        clients.follow_limits(now, group);
        clients.maintain_store(now, group);
        clients.release_replies(&group.replica.node);
        if !group.replica.watchers.is_empty() {
            // A watch that lags may read cold values.
            group.run_commands(|group| clients.notify_watchers(now, &mut group.replica));
        }
        clients.services().for_each(|mut service| service.on_applied(&group.replica.node));
        clients.notify_observers(now, &mut group.replica);
        group.request_snapshots(now);
        Ok(())
    }

    fn end_turn(&mut self, now: &Now) -> Result<(), Fatal> {
        self.group.advance_snapshots(now, &mut self.clients);
        self.group.defragmenter.check(
            now.monotonic,
            &mut self.group.replica.node,
            self.clients.server.searches.bytes(),
        );
        self.clients.release_holds(now.monotonic);
        if !self.group.replica.out.replies.is_empty() || self.clients.has_unflushed() {
            self.clients.follow_store(now, &mut self.group.replica);
            self.deliver_replies();
        }
        self.clients.sweep(now, &mut self.group.replica);
        if let Some(pool) = &mut self.clients.server.memory_pool {
            pool.publish(now.monotonic, &self.group.replica.node);
        }
        Ok(())
    }

    fn flush_peers(&mut self, now: &Now) {
        self.group.flush_peers(now);
    }

    fn has_ready(&self) -> bool {
        self.clients.has_ready()
    }

    fn has_backlog(&self) -> bool {
        self.clients.has_backlog()
    }

    fn retry_backlog(&mut self, bytes: usize) {
        self.clients.retry_backlog(bytes);
    }

    fn clock(&mut self, _: &Now) -> impl Fn() -> Instant + 'static {
        clock::monotonic
    }

    fn read_clocks(&mut self, _: &Now) -> Now {
        clock::now()
    }

    fn write_stamp(&self) -> u32 {
        self.clients.server.latencies.stamp(Group::Write)
    }

    fn run_commands<R>(&mut self, section: impl FnOnce(&mut Replica) -> R) -> R {
        self.group.run_commands(|group| section(&mut group.replica))
    }

    fn skip_long_command(&mut self, now: &mut Now) -> bool {
        self.group.skip_long_command(now)
    }

    fn poll_again(&mut self, now: &Now) -> Result<(), Fatal> {
        self.poller.wait(&mut self.events, Some(Duration::ZERO), None)?;
        self.dispatch_events(now);
        Ok(())
    }
}

/// An error that stops the process.
#[derive(Debug)]
pub enum Fatal {
    /// The log cannot be trusted any more.
    Log(WalError),
    /// Another member reports that this node's log has lost acknowledged data.
    DataLost(Rejection),
    /// This node's state differs from the majority's.
    Outvoted(Disagreement),
    /// The cluster has removed this node.
    Removed,
    /// The poll itself failed.
    Poll(io::Error),
    /// During shutdown, the disk did not complete the last writes within this time.
    LogStuck(Duration),
}
