//! Decides when the disk jobs of snapshots are slowed down in favour of the log.

use std::time::Duration;

use kvorum_core::delays::Delay;
use kvorum_core::state::store::tier::{STEP_BYTES, Tier};
use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::limits::STRAY_BYTES_MAX;

use super::Snapshots;

/// Disk jobs are throttled for this long after a write to the log.
const THROTTLE_AFTER_WRITE: Duration = Duration::from_millis(500);

/// A snapshot runs at full speed once the log has grown by 1/N of its growth between snapshots.
const THROTTLED_GROWTH_ONE_IN: u64 = 4;

/// It also runs at full speed while this many bytes of overwritten items wait for the disk.
const THROTTLED_STRAY_BYTES_MAX: usize = STRAY_BYTES_MAX / 8;

/// It also runs at full speed after this long, so that a waiting backup does not time out.
const THROTTLED_TIME_MAX: Duration = Duration::from_secs(120);

/// The recent writes to the log.
#[derive(Default)]
pub(super) struct Throttle {
    /// The bytes that were appended at the last check.
    checked_bytes: u64,
    /// When the log counts as idle.
    log_idle_at: Instant,
}

impl Throttle {
    /// Records the bytes appended since startup, and returns whether the log has grown recently.
    fn is_log_busy(&mut self, now: Instant, appended_bytes: u64) -> bool {
        if std::mem::replace(&mut self.checked_bytes, appended_bytes) < appended_bytes {
            self.log_idle_at = now.after(THROTTLE_AFTER_WRITE);
        }
        now < self.log_idle_at
    }
}

/// Whether writes wait for memory that a running snapshot may hold.
pub(super) fn delays_writes(now: &Now, node: &Node) -> bool {
    node.replicated().delays().is_recent(Delay::Freeing, now.monotonic)
}

impl Snapshots {
    /// Whether the log has grown much during the current snapshot.
    pub(super) fn lags_behind_log(&self, node: &Node) -> bool {
        self.appended_bytes - self.begun_at_bytes
            > self.log_bytes_max(node) / THROTTLED_GROWTH_ONE_IN
    }

    /// Whether the disk jobs should leave most of the disk's time to the log: clients are writing,
    /// but not so fast that a slow snapshot would cost much disk space or memory. Call it in every
    /// turn.
    pub fn should_throttle(&mut self, now: &Now, node: &Node) -> bool {
        let is_log_busy = self.throttle.is_log_busy(now.monotonic, self.appended_bytes);
        let lags = || {
            let queued = node.store().stray_bytes() + self.chunks * self.sizes.chunk_bytes;
            self.lags_behind_log(node)
                || self.pauses_log(now.monotonic)
                || delays_writes(now, node)
                || queued > THROTTLED_STRAY_BYTES_MAX
                || Tier::is_enabled(node.store()) && queued > STEP_BYTES
                // That pass cannot proceed during a snapshot.
                || node.store().maintenance.is_defragmenting()
                || now.monotonic.since(self.begun_at) > THROTTLED_TIME_MAX
        };
        is_log_busy && !(self.is_taking() && lags())
    }
}
