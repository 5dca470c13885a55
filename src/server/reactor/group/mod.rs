//! This node's member of a Raft group: the core, and the I/O that it needs for its log, peers and
//! snapshots.

mod archive;
mod defragmenter;
mod isolation;
mod log_writer;
mod removal;
mod snapshots;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvorum_protocol::peer::Reason;
use kvorum_protocol::{LogIndex, Quorum};

use super::clients::Clients;
use super::poller::Poller;
use super::{Fatal, PEER_LISTENER};
use crate::clock;
use crate::config::Fsync;
use crate::connection::Connections;
use crate::peer::{Peers, PeersConfig};
use crate::pubsub::PubSub;
use crate::request::{GroupContext, ServerContext, Turn, barrier_read};
use crate::workers::wal::{Fetched, LogReader, LogThread};
use crate::workers::watchdog::{Activity, Watchdog};
use kvorum_core::{
    Disagreement, Instant, Node, Now, Options, Output, RaftRole, ReadContext, ReadOutcome, Refusal,
    ReplyTo,
};
use kvorum_storage::archive::ArchiveConfig;
use kvorum_storage::disk::Disk;
use kvorum_storage::wal::Writer;
use kvorum_storage::{LogTail, SnapshotCounts, SnapshotsConfig};

use archive::ArchiveDriver;
use defragmenter::Defragmenter;
use isolation::Isolation;
use log_writer::LogWriter;
use removal::Removal;
use snapshots::SnapshotDriver;

/// Commands that block a turn for this long are logged.
const LONG_COMMAND_LOGGED_MIN: Duration = Duration::from_secs(1);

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
    /// The archive's directory and settings; `None` without `--archive-dir`.
    pub archive: Option<(PathBuf, ArchiveConfig)>,
}

/// The core of one Raft group, with its log, peers and snapshots.
pub struct RaftGroup {
    /// Signals long commands to other threads.
    pub activity: Arc<Activity>,
    _watchdog: Watchdog,
    /// The core.
    pub node: Node,
    /// The core's output that is not delivered yet.
    pub out: Output,
    /// The write path of the log.
    pub log: LogWriter,
    /// The peer connections; `None` without a peer port.
    pub peers: Option<Peers>,
    /// Reads the log and snapshots for lagging members; `None` without a peer port.
    reader: Option<LogReader>,
    snapshots: SnapshotDriver,
    /// `None` without `--archive-dir`.
    archive: Option<ArchiveDriver>,
    /// Tracks whether the cluster has removed this node.
    pub removal: Removal,
    /// Tracks how long this node has been without a leader.
    pub isolation: Isolation,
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
        let GroupParts { node, writer, fsync, peers, snapshots, disk, archive } = parts;
        let waker = || Arc::clone(poller.waker());
        let context = GroupContext::new(writer.identity());
        let log = LogWriter::new(&node, LogThread::start(writer, fsync, window_max, waker())?);
        let start_archive = |(path, config)| ArchiveDriver::start(path, config, Arc::clone(&disk));
        let archive = archive.map(start_archive).transpose()?;
        let snapshots = SnapshotDriver::start(snapshots, context.cluster_id, disk, poller.waker())?;
        let start_reader = |peers: &PeersConfig| LogReader::start(Arc::clone(&peers.disk), waker());
        let reader = peers.as_ref().map(start_reader).transpose()?;
        let start_peers =
            |config| Peers::start(config, poller.registry().try_clone()?, PEER_LISTENER, waker());
        let peers = peers.map(start_peers).transpose()?;
        let links = peers.as_ref().map(Peers::shared_links);
        let watchdog = Watchdog::start(Arc::clone(&activity), links, node.config().heartbeat)?;
        Ok(RaftGroup {
            activity,
            _watchdog: watchdog,
            node,
            out: Output::default(),
            log,
            peers,
            reader,
            snapshots,
            archive,
            removal: Removal::default(),
            isolation: Isolation::default(),
            defragmenter: Defragmenter::new(),
            context,
            scratch: Vec::new(),
        })
    }

    /// Whether this node has the leader role.
    pub fn is_leader(&self) -> bool {
        matches!(self.node.status().role, RaftRole::Leader { .. })
    }

    /// Whether a write waits for the disk or for its reply.
    pub fn has_writes_in_flight(&self) -> bool {
        self.log.is_busy() || self.node.writers().waiting > 0
    }

    /// Whether the next turn has work without an event.
    pub fn has_work(&self) -> bool {
        self.peers.as_ref().is_some_and(Peers::has_work) || self.snapshots.has_work()
    }

    /// Whether a timer of the core has expired.
    pub fn has_expired_timer(&self, now: &Now) -> bool {
        self.node.deadline() <= now.monotonic
    }

    /// Returns the next timer deadline.
    pub fn deadline(&self) -> Instant {
        self.node
            .deadline()
            .min(self.log.deadline(&self.node))
            .min(self.snapshots.deadline())
            .min(self.archive.as_ref().map_or(Instant::NEVER, ArchiveDriver::deadline))
            .min(self.peers.as_ref().map_or(Instant::NEVER, Peers::deadline))
            .min(self.removal.deadline())
            .min(self.defragmenter.deadline())
    }

    /// Returns the snapshot and log statistics.
    pub fn snapshot_counts(&self) -> SnapshotCounts {
        self.snapshots.counts()
    }

    // Input

    /// Reports the log thread's progress to the core. Returns whether there was any.
    pub fn take_log_progress(&mut self) -> Result<bool, Fatal> {
        let Some(progress) = self.log.take_progress(&mut self.node).map_err(Fatal::Log)? else {
            return Ok(false);
        };
        self.snapshots.record_log_size(progress.appended_bytes, progress.log_bytes);
        if let Some((tail, peers)) = progress.durable.zip(self.peers.as_mut()) {
            peers.set_durable(LogTail { last: tail.last.max(self.node.lost_until()), ..tail });
        }
        Ok(true)
    }

    /// Passes peer messages, and the results of the log reader and the snapshot thread, to the
    /// core.
    pub fn receive(&mut self, now: &Now) -> Result<(), Fatal> {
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
        self.receive_from_peers(now)?;
        self.snapshots.take_results(now, &mut self.node, &mut self.out, &mut self.context);
        if self.removal.is_in_log(&self.node) {
            self.retire(now);
        }
        Ok(())
    }

    fn receive_from_peers(&mut self, now: &Now) -> Result<(), Fatal> {
        let Some(peers) = &mut self.peers else { return Ok(()) };
        peers.receive(now, &mut self.node);
        match peers.take_fatal_rejection() {
            Some(rejection) if rejection.reason == Reason::Removed => {
                log::info!("{rejection}");
                self.retire(now);
            }
            Some(rejection) => return Err(Fatal::DataLost(rejection)),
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

    /// Leaves the cluster. Until the process exits, clients are redirected to the remaining
    /// members.
    fn retire(&mut self, now: &Now) {
        self.node.retire(now);
        if let Some(peers) = self.peers.take() {
            // Redirected clients need these to recognize the cluster.
            self.context.incarnations.extend(peers.incarnations());
        }
        self.removal.record(now.monotonic);
    }

    /// Runs the core's timers.
    pub fn tick(&mut self, now: &Now) {
        if self.node.has_queued_writes() {
            self.run_commands(|group| group.node.tick(now));
        } else {
            self.node.tick(now);
        }
        if let Some(jump) = self.node.take_clock_jump() {
            log::warn!("{jump}");
        }
    }

    // Output

    /// Routes the core's output, except its replies, to the log, the peers and the snapshots.
    pub fn route_output(&mut self, now: &Now) {
        self.log.push(&mut self.out);
        if let Some(peers) = &mut self.peers {
            for (to, message) in &self.out.messages {
                peers.send(now, *to, message);
            }
        }
        if let Some(reader) = &mut self.reader {
            self.out.fetches.drain(..).for_each(|fetch| reader.submit(fetch));
            self.out.snapshot_fetches.drain(..).for_each(|fetch| reader.submit_snapshot(fetch));
        }
        self.snapshots.store_chunks(&mut self.out);
    }

    /// Flushes the queued peer messages, with one write per connection.
    pub fn flush_peers(&mut self, now: &Now) {
        if let Some(peers) = &mut self.peers {
            peers.flush(now, &mut self.node);
        }
    }

    /// Advances the archive, the current snapshot and the clients' snapshot requests, and compacts
    /// the log that snapshots cover.
    pub fn advance_snapshots(&mut self, now: &Now, is_idle: bool, clients: &mut Clients) {
        let RaftGroup { node, out, context, .. } = self;
        if let Some(archive) = self.archive.as_mut().filter(|it| it.deadline() <= now.monotonic) {
            let progress = context.archive.insert(archive.step(now, node)).progress;
            // On a full data disk, new writes matter more than a gap in the archive.
            let archived = Some(progress.copied).filter(|_| !self.log.is_disk_full());
            self.snapshots.serve_archive(archived, progress.wants_snapshot_after);
        }
        if let Some(upto) = self.snapshots.step(now, is_idle, node, out, context, clients) {
            self.log.compact(upto);
        }
    }

    /// Archives the rest of the log, until `deadline` at the latest.
    pub fn finish_archive(&self, deadline: Instant) {
        if let Some(archive) = &self.archive {
            archive.finish(&self.node, deadline);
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
    ) -> Turn<'a> {
        Turn {
            now,
            node: &mut self.node,
            group: &mut self.context,
            peers: self.peers.as_ref(),
            server,
            clients,
            pubsub,
            outbox_end: usize::MAX,
            script_steps_end: u64::MAX,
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
        let asker = ReadContext { to, after: LogIndex(0), hash: None, options };
        match self.node.read(now, &asker, &barrier_read(), &mut self.scratch) {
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
            peers.lend_links(self.node.keepalive());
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
        self.node.note_long_command(now, took);
        if took >= LONG_COMMAND_LOGGED_MIN {
            let seconds = took.as_secs_f64();
            log::warn!("long commands blocked all clients of this node for {seconds:.1} s");
        }
        true
    }
}
