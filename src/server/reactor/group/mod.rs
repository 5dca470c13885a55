//! This node's member of a Raft group: the replica, and the I/O for its log, peers and snapshots.

mod archive;
mod defragmenter;
mod snapshots;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::conditions::Condition;
use kvorum_core::{
    Disagreement, Instant, Node, Now, Options, RaftRole, ReadContext, ReadOutcome, Refusal, ReplyTo,
};
use kvorum_protocol::limits::RETIREMENT;
use kvorum_protocol::peer::Reason;
use kvorum_protocol::{LogIndex, Quorum};
use kvorum_replica::barrier_read;
use kvorum_replica::budget::Volumes;
use kvorum_replica::snapshots::{Snapshots, SnapshotsConfig};
use kvorum_state::store::tier::Tier;
use kvorum_storage::disk::Disk;
use kvorum_storage::wal::{LogBudget, Writer};
use kvorum_storage::{GROUP_BYTES_MAX, LogQueue, LogTail};

use super::clients::Clients;
use super::poller::Poller;
use super::{Fatal, PEER_LISTENER};
use crate::auth::Access;
use crate::clock;
use crate::connection::Connections;
use crate::disks::Disks;
use crate::peer::{Peers, PeersConfig};
use crate::pubsub::PubSub;
use crate::request::{GroupContext, ServerContext, TurnContext};
use crate::workers::archive::{ArchiveSettings, ArchiveStatus};
use crate::workers::wal::{Fetched, LogReader, LogThread};
use crate::workers::watchdog::{Activity, Watchdog};
use kvorum_config::Fsync;

use archive::ArchiveDriver;
use defragmenter::Defragmenter;
use snapshots::SnapshotDriver;

/// Commands that block a turn for this long are logged.
const LONG_COMMAND_LOGGED_MIN: Duration = Duration::from_secs(1);

/// A replica whose blocked commands carry their clients' permissions.
pub type Replica = kvorum_replica::Replica<Access>;

/// The components of a Raft group.
pub struct GroupParts {
    /// The core.
    pub node: Node,
    /// The log writer.
    pub writer: Writer,
    /// The fsync policy.
    pub fsync: Fsync,
    /// Peer configuration; `None` without a peer port.
    pub peers: Option<PeersConfig>,
    /// Snapshot settings and existing snapshots.
    pub snapshots: SnapshotsConfig,
    /// The disk that holds the snapshots.
    pub disk: Arc<dyn Disk>,
    /// The figures of the file systems.
    pub disks: Disks,
    /// The archive's place and settings; `None` without `--archive-dir`.
    pub archive: Option<ArchiveSettings>,
}

/// The replica of one Raft group, with its threads and peer connections.
pub struct RaftGroup {
    /// Signals long commands to other threads.
    pub activity: Arc<Activity>,
    _watchdog: Watchdog,
    /// The state that needs no I/O.
    pub replica: Replica,
    /// Writes the log.
    pub log: LogThread,
    /// How long to busy-poll while writes are in flight, derived from the last sync.
    pub busy_poll_window: Duration,
    /// The peer connections; `None` without a peer port.
    pub peers: Option<Peers>,
    /// Reads the log and snapshots for lagging members; `None` without a peer port.
    reader: Option<LogReader>,
    snapshots: SnapshotDriver,
    disks: Disks,
    /// `None` without `--archive-dir`.
    archive: Option<ArchiveDriver>,
    /// Tracks whether the cluster has removed this node.
    pub removal: Removal,
    /// Decides when to defragment the store.
    pub defragmenter: Defragmenter,
    context: GroupContext,
    /// The buffer in which replies are built.
    scratch: Vec<u8>,
}

impl RaftGroup {
    /// Starts the group's threads and registers its peer port. `window_max` limits busy polling.
    pub fn start(
        parts: GroupParts,
        poller: &Poller,
        window_max: Duration,
        activity: Arc<Activity>,
    ) -> io::Result<RaftGroup> {
        let GroupParts { node, mut writer, fsync, peers, snapshots, disk, disks, archive } = parts;
        // A short spare must not be replaced before the disk is known to hold a longer one.
        writer.set_budget(LogBudget::default());
        let waker = || Arc::clone(poller.waker());
        let context = GroupContext::new(writer.identity());
        let log = LogThread::start(writer, fsync, window_max, waker())?;
        let queue = LogQueue::new(&node, GROUP_BYTES_MAX);
        let scheduler = Snapshots::new(snapshots, &clock::now());
        let start_archive = |settings| ArchiveDriver::start(settings, Arc::clone(&disk));
        let archive = archive.map(start_archive).transpose()?;
        let snapshots = SnapshotDriver::start(context.cluster_id, disk, poller.waker())?;
        let start_reader = |peers: &PeersConfig| LogReader::start(Arc::clone(&peers.disk), waker());
        let reader = peers.as_ref().map(start_reader).transpose()?;
        let start_peers =
            |config| Peers::start(config, poller.registry().try_clone()?, PEER_LISTENER, waker());
        let peers = peers.map(start_peers).transpose()?;
        let links = peers.as_ref().map(Peers::shared_links);
        let values = Tier::of(node.store()).map(|tier| Arc::clone(tier.files()));
        let watchdog = Watchdog::start(Arc::clone(&activity), links, node.config(), values)?;
        Ok(RaftGroup {
            activity,
            _watchdog: watchdog,
            replica: Replica::new(node, queue, scheduler),
            log,
            busy_poll_window: Duration::ZERO,
            peers,
            reader,
            snapshots,
            disks,
            archive,
            removal: Removal::default(),
            defragmenter: Defragmenter::new(),
            context,
            scratch: Vec::new(),
        })
    }

    /// Whether this node has the leader role.
    pub fn is_leader(&self) -> bool {
        matches!(self.replica.node.status().role, RaftRole::Leader { .. })
    }

    fn is_disk_full(&self) -> bool {
        self.replica.node.raft().health().conditions().has(Condition::LogDiskFull)
    }

    /// Returns the status of the archive; `None` without `--archive-dir`.
    pub fn archive_status(&self) -> Option<&ArchiveStatus> {
        self.context.archive.as_ref()
    }

    /// Whether the next turn has work without an event.
    pub fn has_work(&self) -> bool {
        self.peers.as_ref().is_some_and(Peers::has_work) || self.replica.snapshots.has_work()
    }

    /// Returns the next timer deadline.
    pub fn deadline(&self) -> Instant {
        self.replica
            .deadline()
            .min(self.archive.as_ref().map_or(Instant::NEVER, ArchiveDriver::deadline))
            .min(self.peers.as_ref().map_or(Instant::NEVER, Peers::deadline))
            .min(self.removal.deadline())
            .min(self.defragmenter.deadline())
    }

    // Input

    /// Publishes the last budget of the disks, and returns the figures for the next one.
    pub fn measure_disks(&mut self, secret_hash: Option<u32>) -> Option<Volumes> {
        let budget = self.replica.disk.get();
        let volumes = self.disks.refresh(&self.replica.node, budget);
        self.context.disk = self.disks.data();
        let limits = self.disks.host_limits(budget, secret_hash);
        self.replica.node.host().set_host_limits(limits);
        volumes
    }

    /// Reports the log thread's progress to the core. Returns whether there was any.
    pub fn take_log_progress(&mut self) -> Result<bool, Fatal> {
        let Some(status) = self.log.status().map_err(Fatal::Log)? else { return Ok(false) };
        let durable = self.replica.on_log_status(&status, || {
            let timing = self.log.timing();
            self.busy_poll_window = timing.window;
            timing.sync_time
        });
        if let Some((tail, peers)) = durable.zip(self.peers.as_mut()) {
            peers.set_durable(LogTail {
                last: tail.last.max(self.replica.node.raft().log().lost_until()),
                ..tail
            });
        }
        Ok(true)
    }

    /// Passes peer messages, and the results of the log reader and the snapshot thread, to the
    /// core.
    pub fn receive(&mut self, now: &Now) -> Result<(), Fatal> {
        for fetched in self.reader.iter_mut().flat_map(LogReader::take_results) {
            match fetched {
                Fetched::Log { member, from, batches } => {
                    self.replica.node.storage().fetched(now, member, from, batches);
                }
                Fetched::Snapshot { member, part } => {
                    self.replica.node.storage().snapshot_fetched(now, member, part);
                }
            }
        }
        self.receive_from_peers(now)?;
        self.snapshots.take_results(now, &mut self.replica, &mut self.context);
        if self.removal.is_in_log(&self.replica.node) {
            self.retire(now);
        }
        Ok(())
    }

    fn receive_from_peers(&mut self, now: &Now) -> Result<(), Fatal> {
        let Some(peers) = &mut self.peers else { return Ok(()) };
        peers.receive(now, &mut self.replica.node);
        match peers.take_fatal_rejection() {
            Some(rejection) if rejection.reason == Reason::Removed => {
                log::info!("{rejection}");
                self.retire(now);
            }
            Some(rejection) => return Err(Fatal::DataLost(rejection)),
            None => {}
        }
        match self.replica.node.take_disagreement() {
            Some(split @ Disagreement::Split { .. }) => {
                log::error!("{split}");
                Ok(())
            }
            Some(outvoted) => Err(Fatal::Outvoted(outvoted)),
            None => Ok(()),
        }
    }

    /// Leaves the cluster. Until the process exits, clients are redirected to the remaining
    /// members.
    fn retire(&mut self, now: &Now) {
        self.replica.node.retire(now);
        if let Some(peers) = self.peers.take() {
            // Redirected clients need these to recognize the cluster.
            self.context.incarnations.extend(peers.incarnations());
        }
        self.removal.record(now.monotonic);
    }

    // Output

    /// Passes the core's messages to the peers, and its fetches to the log reader.
    pub fn route_output(&mut self, now: &Now) {
        let out = &mut self.replica.out;
        if let Some(peers) = &mut self.peers {
            for (to, message) in &out.messages {
                peers.send(now, *to, message);
            }
        }
        if let Some(reader) = &mut self.reader {
            out.fetches.drain(..).for_each(|fetch| reader.submit(fetch));
            out.snapshot_fetches.drain(..).for_each(|fetch| reader.submit_snapshot(fetch));
        }
    }

    /// Flushes the queued peer messages, with one write per connection.
    pub fn flush_peers(&mut self, now: &Now) {
        if let Some(peers) = &mut self.peers {
            peers.flush(now, &mut self.replica.node);
        }
    }

    /// Advances the archive, and requests the snapshots that it or a client needs.
    pub fn request_snapshots(&mut self, now: &Now) {
        let is_disk_full = self.is_disk_full();
        let Replica { node, snapshots, disk, .. } = &mut self.replica;
        if let Some(archive) = self.archive.as_mut().filter(|it| it.deadline() <= now.monotonic) {
            if let Some((data, budget)) = self.context.disk.zip(disk.get()) {
                archive.thread.set_budget(data.device, budget.archive);
            }
            let newest = snapshots.facts();
            let progress =
                &self.context.archive.insert(archive.step(now, node, newest.index)).progress;
            // On a full data disk, new writes matter more than a gap in the archive.
            snapshots.note_archived((!is_disk_full).then_some(progress.copied));
            let is_needed = progress.wants_snapshot_after.is_some_and(|it| newest.index <= it);
            if is_needed && !newest.in_progress {
                snapshots.save();
            }
        }
        self.snapshots.start_requests(now, &mut self.replica, &mut self.context);
    }

    /// Starts the snapshot jobs, and advances the clients' backups and exports.
    pub fn advance_snapshots(&mut self, now: &Now, clients: &mut Clients) {
        let is_disk_full = self.is_disk_full();
        self.snapshots.update_throttle(now, &mut self.replica, is_disk_full);
        self.snapshots.advance(now, &mut self.replica, &mut self.context, clients);
    }

    /// Archives the rest of the log, until `deadline` at the latest.
    pub fn finish_archive(&self, deadline: Instant) {
        if let Some(archive) = &self.archive {
            archive.finish(&self.replica.node, deadline);
        }
    }

    // Commands

    /// Returns the context in which a connection is served, without limits on output or scripts.
    #[inline]
    pub fn turn<'a>(
        &'a mut self,
        now: &'a Now,
        server: &'a mut ServerContext,
        clients: &'a Connections,
        pubsub: &'a mut PubSub,
    ) -> TurnContext<'a> {
        TurnContext {
            now,
            node: &mut self.replica.node,
            group: &mut self.context,
            peers: self.peers.as_ref(),
            server,
            clients,
            waiters: &mut self.replica.waiters,
            index_pause: &mut self.replica.index_pause,
            watchers: &mut self.replica.watchers,
            pubsub,
            outbox_end: usize::MAX,
            script_steps_end: u64::MAX,
            run: None,
            scratch: &mut self.scratch,
        }
    }

    /// Starts a linearizable read whose result is unused. When it succeeds, this node has
    /// applied all earlier writes. Returns `None` if the result comes later, as a reply to `to`.
    #[cold]
    pub fn read_barrier(
        &mut self,
        now: &Now,
        to: ReplyTo,
        timeout: Option<Duration>,
    ) -> Option<Result<(), Refusal>> {
        let options = Options { quorum: Some(Quorum::Majority), timeout };
        let context = ReadContext { to, after: LogIndex(0), hash: None, options };
        match self.replica.node.read(now, &context, &barrier_read(), &mut self.scratch) {
            Ok(ReadOutcome::Ready(..)) => Some(Ok(())),
            Ok(ReadOutcome::Waiting { .. }) => None,
            Ok(ReadOutcome::Later) => Some(Err(Refusal::Busy)),
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// Runs a section that executes commands. Meanwhile the
    /// [watchdog](crate::workers::watchdog) has the peer connections, so the section must
    /// not use them.
    #[inline]
    pub fn run_commands<R>(&mut self, section: impl FnOnce(&mut RaftGroup) -> R) -> R {
        if let Some(peers) = &mut self.peers {
            peers.lend_links(self.replica.node.raft().keepalive());
        }
        self.activity.set_in_commands(true);
        let result = section(self);
        self.activity.set_in_commands(false);
        if let Some(peers) = &mut self.peers {
            peers.reclaim_links();
        }
        result
    }

    /// Advances the turn's time if a long command has run since `now`. Otherwise the rest of the
    /// turn would give old timestamps to heartbeats, deadlines and log entries. Returns whether
    /// one has run.
    #[inline]
    pub fn skip_long_command(&mut self, now: &mut Now) -> bool {
        if !self.activity.take_long() {
            return false;
        }
        let before = std::mem::replace(now, clock::now());
        let took = now.monotonic.since(before.monotonic);
        self.replica.node.note_long_command(now, took);
        if took >= LONG_COMMAND_LOGGED_MIN {
            let seconds = took.as_secs_f64();
            log::warn!("long commands blocked all clients of this node for {seconds:.1} s");
        }
        true
    }
}

// Tracks this node's removal from the cluster. A removed node redirects its clients for a while,
// and then exits.

/// Whether and when the cluster has removed this node.
#[derive(Default)]
pub struct Removal {
    /// The membership version at the last check.
    members_version: u64,
    removed_at: Option<Instant>,
}

impl Removal {
    /// Whether the member list has changed, and no longer has this node. A leader continues until
    /// it has a successor.
    fn is_in_log(&mut self, node: &Node) -> bool {
        let version = node.raft().membership().version();
        if version == self.members_version || node.leads() {
            return false;
        }
        self.members_version = version;
        node.raft().membership().is_removed()
    }

    /// Starts the redirect period, unless it has already started.
    fn record(&mut self, now: Instant) {
        self.removed_at.get_or_insert(now);
    }

    /// Returns the end of the redirect period.
    fn deadline(&self) -> Instant {
        self.removed_at.map_or(Instant::NEVER, |at| at.after(RETIREMENT))
    }

    /// Whether this node has been removed.
    pub fn is_removed(&self) -> bool {
        self.removed_at.is_some()
    }

    /// Whether the redirect period has elapsed.
    pub fn must_exit(&self) -> bool {
        self.is_removed() && clock::monotonic() >= self.deadline()
    }
}
