//! Disk latency statistics of the log, readable from any thread.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::stats::histogram::{BOUNDS_US, Histogram, bucket, micros};

/// Sync latencies. Only the log thread writes them.
#[derive(Debug)]
pub struct SyncTimes {
    start: Instant,
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
    /// When the current disk operation began, in microseconds since `start`; 0 when idle.
    busy_since_us: AtomicU64,
}

impl Default for SyncTimes {
    fn default() -> SyncTimes {
        SyncTimes {
            start: Instant::now(),
            counts: Default::default(),
            sum_us: AtomicU64::new(0),
            busy_since_us: AtomicU64::new(0),
        }
    }
}

impl SyncTimes {
    /// Marks the start of a disk operation.
    pub fn begin(&self) -> Instant {
        let now = Instant::now();
        self.busy_since_us.store(micros(now - self.start).max(1), Relaxed);
        now
    }

    /// Marks its end, and returns its duration. Only syncs enter the histogram.
    pub fn end(&self, began_at: Instant, has_synced: bool) -> Duration {
        self.busy_since_us.store(0, Relaxed);
        let took = began_at.elapsed();
        if has_synced {
            self.counts[bucket(micros(took))].fetch_add(1, Relaxed);
            self.sum_us.fetch_add(micros(took), Relaxed);
        }
        took
    }

    /// Returns the histogram of sync latencies.
    pub fn histogram(&self) -> Histogram {
        let counts = std::array::from_fn(|at| self.counts[at].load(Relaxed));
        Histogram { counts, sum_us: self.sum_us.load(Relaxed) }
    }

    /// Returns how long the current disk operation has been running.
    pub fn busy_for(&self) -> Duration {
        match self.busy_since_us.load(Relaxed) {
            0 => Duration::ZERO,
            since => self.start.elapsed().saturating_sub(Duration::from_micros(since)),
        }
    }
}
