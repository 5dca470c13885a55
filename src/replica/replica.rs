//! The state of a replica, its inputs and its invariants.

use std::time::Duration;

use kvorum_core::state::store::search::Indexing;
use kvorum_core::{AdmissionState, Instant, Node, Now, Output};
use kvorum_storage::{GroupCommit, LogQueue, LogStatus, LogTail, SnapshotDone};

use crate::blocking::{Credentials, Waiters};
use crate::disk::DiskBudget;
use crate::index_pause::IndexPause;
use crate::snapshots::Snapshots;
use crate::watch::Watchers;

/// One member of a Raft group: the core, and the queues between it and the disk and the clients.
/// It does no I/O and reads no clock.
///
/// # Driving a replica
///
/// Put it into a type that implements [`Host`](crate::Host), and repeat:
///
/// 1. Sleep until a client, a peer or the disk has an event, or until the
///    [`deadline`](Replica::deadline). Do not sleep while [`Snapshots::has_work`].
/// 2. Read the clocks, and call [`Replica::turn`]. An extra turn is harmless.
///
/// The turn calls the host for input and output. In these calls the host passes messages and
/// requests to the fields below, but only the turn ticks, polls and seals the node.
pub struct Replica<C = ()> {
    /// The core: Raft and the state machine.
    pub node: Node,
    /// The core's output that is not delivered yet. It is empty between turns.
    pub out: Output,
    /// The records that are not durable yet.
    pub log: LogQueue,
    /// Decides when the open batch is sealed.
    pub group_commit: GroupCommit,
    /// Takes and installs snapshots.
    pub snapshots: Snapshots,
    /// Divides the disk.
    pub disk: DiskBudget,
    /// The clients' key watches.
    pub watchers: Watchers,
    /// The clients' blocked commands.
    pub waiters: Waiters<C>,
    /// The replies that wait for the search indexes.
    pub index_pause: IndexPause,
    /// The state in which the backlogged requests were last attempted.
    pub(crate) admission: AdmissionState,
}

impl<C: Credentials> Replica<C> {
    /// Creates a replica without clients.
    pub fn new(node: Node, log: LogQueue, snapshots: Snapshots) -> Replica<C> {
        Replica {
            node,
            out: Output::default(),
            log,
            group_commit: GroupCommit::default(),
            snapshots,
            disk: DiskBudget::default(),
            watchers: Watchers::default(),
            waiters: Waiters::default(),
            index_pause: IndexPause::default(),
            admission: AdmissionState::default(),
        }
    }

    /// Returns when the next turn must run if no event occurs.
    pub fn deadline(&self) -> Instant {
        self.node
            .deadline()
            .min(self.group_commit.deadline().unwrap_or(self.log.growth_ends(&self.node)))
            .min(self.snapshots.deadline())
            .min(self.disk.deadline())
            .min(self.watchers.deadline())
            .min(self.waiters.deadline())
            .min(self.index_pause.deadline())
    }

    /// Whether a timer of the core has expired.
    pub fn has_expired_timer(&self, now: &Now) -> bool {
        self.node.deadline() <= now.monotonic
    }

    /// Whether a write waits for the disk or for its reply.
    pub fn has_writes_in_flight(&self) -> bool {
        self.log.is_busy() || self.node.writers().waiting > 0
    }

    /// Whether a new status of the log needs a turn of its own. Otherwise it can wait for the turn
    /// of the next acknowledgement or heartbeat.
    pub fn awaits_log(&self) -> bool {
        !self.node.awaits_only_acks() || self.log.has_waiting()
    }

    /// Takes the log writer's status. If a group has become durable, calls `sync_time` for its disk
    /// time. Returns the new end of the synced log, if it has advanced.
    pub fn on_log_status(
        &mut self,
        status: &LogStatus,
        sync_time: impl FnOnce() -> Duration,
    ) -> Option<LogTail> {
        self.snapshots.note_log(status.appended_bytes, status.log_bytes);
        self.snapshots.note_released(status.released);
        self.disk.open_segment_bytes = status.open_bytes;
        if status.durable > self.node.raft().log().durable_lsn() {
            self.group_commit.note_sync(sync_time());
        }
        self.log.on_status(status, &mut self.node)
    }

    /// Takes the result of a snapshot job.
    pub fn on_snapshot_done(&mut self, now: &Now, done: SnapshotDone) {
        self.snapshots.take_done(now, done, &mut self.node, &mut self.out.replies);
    }

    /// Checks the invariants that hold between turns. It visits every waiter, so only tests call
    /// it.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), &'static str> {
        let Replica { node, out, .. } = self;
        if !(out.records.is_empty() && out.messages.is_empty() && out.replies.is_empty()) {
            return Err("a turn delivers all of its output");
        }
        if node.applied() > node.status().committed {
            return Err("only committed entries are applied");
        }
        Indexing::of(node.store()).check_invariants()?;
        self.waiters.check_invariants(node)
    }

    /// Enables an injected bug outside the node.
    #[cfg(feature = "seeded-bugs")]
    pub fn seed_bug(&mut self, bug: kvorum_crash::injected_bugs::Bug) {
        self.waiters.bug = Some(bug);
        self.index_pause.bug = Some(bug);
        self.snapshots.seed_bug(bug);
    }
}
