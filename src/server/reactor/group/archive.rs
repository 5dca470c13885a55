//! Sends the state of the log to the archive thread twice a second, and tracks the archive's lag.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_bucket::Address;
use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::LogIndex;
use kvorum_storage::archive::{Order, Role};
use kvorum_storage::disk::Disk;

use crate::clock;
use crate::workers::archive::{ArchiveSettings, ArchiveStatus, ArchiveThread};

/// The time between orders. Each order with new entries costs two syncs of the archive disk.
const ORDER_INTERVAL: Duration = Duration::from_millis(500);

/// The archive counts as lagging when a committed entry has waited this long, or for two uploads.
const LAG_MAX: Duration = Duration::from_secs(60);

/// A node that was the leader this recently uploads the rest of its log when it stops. Its
/// successor may be stopping too.
const HANDOVER_MAX: Duration = Duration::from_secs(5);

/// The lag is tracked for this many orders. The entries of further ones count as equally old.
const WAITING_MAX: usize = 1024;

/// The longest that a shutdown waits for the archive.
const FINISH_MAX: Duration = Duration::from_secs(1);

/// The archive thread and its schedule.
pub struct ArchiveDriver {
    pub thread: ArchiveThread,
    order_at: Instant,
    /// The last entries of the orders that cannot be restored yet, with their monotonic times.
    waiting: VecDeque<(LogIndex, u64)>,
    lag_max: Duration,
    is_shared: bool,
    role: Role,
    led_at: Option<Instant>,
}

impl ArchiveDriver {
    /// Starts archiving the data directory `local`.
    pub fn start(settings: ArchiveSettings, local: Arc<dyn Disk>) -> io::Result<ArchiveDriver> {
        Ok(ArchiveDriver {
            lag_max: LAG_MAX.max(2 * settings.interval),
            is_shared: Address::is_one(&settings.path),
            thread: ArchiveThread::start(settings, local)?,
            order_at: Instant::default(),
            waiting: VecDeque::new(),
            role: Role::Follower,
            led_at: None,
        })
    }

    /// Returns the time of the next order.
    pub fn deadline(&self) -> Instant {
        self.order_at
    }

    /// Sends an order, and returns the archive's status. `snapshot` is the node's newest one.
    #[cold]
    pub fn step(&mut self, now: &Now, node: &Node, snapshot: LogIndex) -> ArchiveStatus {
        self.order_at = now.monotonic.after(ORDER_INTERVAL);
        let raft = node.raft();
        self.role = if raft.is_leader() && raft.log().committed_end().term == raft.term() {
            self.led_at = Some(now.monotonic);
            Role::Leader
        } else if self.role != Role::Follower && (raft.is_leader() || node.leader().is_none()) {
            Role::FormerLeader
        } else {
            Role::Follower
        };
        let order = Order { snapshot, role: self.role, ..order(now, node) };
        let (last, now_ms) = (order.last(), order.now_ms);
        let progress = self.thread.submit(order);
        let restorable = progress.restorable;
        let is_full = self.waiting.len() == WAITING_MAX;
        match self.waiting.back_mut() {
            Some((index, _)) if is_full || *index >= last => *index = last,
            _ => self.waiting.push_back((last, now_ms)),
        }
        self.waiting.retain(|(index, _)| *index > restorable.index);
        // A follower knows the lag only as of its last listing of the bucket.
        let seen_at_ms = progress.seen_at_ms.unwrap_or(now_ms);
        let lag_ms = self.waiting.front().map_or(0, |(_, at_ms)| seen_at_ms.saturating_sub(*at_ms));
        let lag = Duration::from_millis(lag_ms);
        ArchiveStatus { index: restorable.index, lag, is_lagging: lag >= self.lag_max, progress }
    }

    /// Archives the rest of the log and saves the ages of the files, unless that fails or takes
    /// until `deadline`.
    pub fn finish(&self, node: &Node, deadline: Instant) {
        let now = clock::now();
        let has_led = self.led_at.is_some_and(|at| now.monotonic.since(at) < HANDOVER_MAX);
        let role = match self.role {
            Role::Leader if node.raft().is_leader() => Role::Leader,
            Role::Follower if !has_led && !node.raft().is_leader() => Role::Follower,
            _ => Role::FormerLeader,
        };
        let order = Order { role, is_final: true, ..order(&now, node) };
        let last = order.last();
        self.thread.submit(order);
        let progress = self.thread.wait(deadline.since(now.monotonic).min(FINISH_MAX));
        // A follower leaves a bucket to its leader.
        if progress.restorable.index < last && (!self.is_shared || role != Role::Follower) {
            log::warn!(
                "stopping: the archive lacks entries up to version {last}; the next start \
                 archives them"
            );
        }
    }
}

fn order(now: &Now, node: &Node) -> Order {
    let committed = node.raft().log().committed_end();
    Order {
        floor: node.raft().log().floor(),
        committed,
        state_hash: (node.applied() == committed.index).then(|| node.state().hash()),
        durable: node.raft().log().synced(),
        terms: node.raft().log().committed_terms(),
        now_ms: now.monotonic.0 / 1_000_000,
        wall_ms: now.wall_ms,
        ..Order::default()
    }
}
