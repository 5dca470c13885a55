//! Sends the state of the log to the archive thread twice a second, and tracks the archive's lag.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::{Instant, Node, Now};
use kvorum_storage::archive::{ArchiveConfig, Order, Progress};
use kvorum_storage::disk::Disk;

use crate::clock;
use crate::workers::archive::{ArchiveStatus, ArchiveThread};

/// The time between orders. Each order with new entries costs two syncs of the archive disk.
const ORDER_INTERVAL: Duration = Duration::from_millis(500);

/// The longest that a shutdown waits for the archive.
const FINISH_MAX: Duration = Duration::from_secs(1);

/// The archive thread and its schedule.
pub struct ArchiveDriver {
    pub thread: ArchiveThread,
    order_at: Instant,
    /// Since when the archive has lacked committed entries.
    behind_since: Option<Instant>,
}

impl ArchiveDriver {
    /// Starts archiving the data directory `local` to `archive`.
    pub fn start(
        archive: PathBuf,
        config: ArchiveConfig,
        local: Arc<dyn Disk>,
    ) -> io::Result<ArchiveDriver> {
        Ok(ArchiveDriver {
            thread: ArchiveThread::start(archive, config, local)?,
            order_at: Instant::default(),
            behind_since: None,
        })
    }

    /// Returns the time of the next order.
    pub fn deadline(&self) -> Instant {
        self.order_at
    }

    /// Sends an order, and returns the archive's status.
    #[cold]
    pub fn step(&mut self, now: &Now, node: &Node) -> ArchiveStatus {
        self.order_at = now.monotonic.after(ORDER_INTERVAL);
        let order = order(now, node);
        let last = order.last();
        let progress = self.thread.submit(order);
        let restorable = progress.restorable;
        let is_behind = restorable.index < last;
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now.monotonic));
        // The first bound is tight after an idle period, and the second under constant load.
        let behind_for = self.behind_since.map_or(Duration::ZERO, |at| now.monotonic.since(at));
        let age = Duration::from_millis(now.wall_ms.saturating_sub(restorable.time.0));
        ArchiveStatus { index: restorable.index, lag: behind_for.min(age), progress }
    }

    /// Archives the rest of the log, unless that fails or takes until `deadline`.
    pub fn finish(&self, node: &Node, deadline: Instant) {
        let now = clock::now();
        let order = order(&now, node);
        let last = order.last();
        self.thread.submit(order);
        let is_done = |progress: &Progress| progress.restorable.index >= last;
        let progress = self.thread.wait(deadline.since(now.monotonic).min(FINISH_MAX), is_done);
        if !is_done(&progress) {
            log::warn!(
                "stopping: the archive lacks entries up to version {last}; the next start \
                 archives them"
            );
        }
    }
}

fn order(now: &Now, node: &Node) -> Order {
    Order {
        floor: node.raft().log().floor(),
        committed: node.raft().log().committed_end(),
        durable: node.raft().log().synced(),
        terms: node.raft().log().committed_terms(),
        now_ms: now.wall_ms,
    }
}
