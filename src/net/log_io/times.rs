//! How long the disk takes for the log, for whoever wants to know, on any thread.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::net::histogram::{BOUNDS_US, Histogram, bucket, micros};

/// Written by the log thread alone.
#[derive(Debug)]
pub struct SyncTimes {
    start: Instant,
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
    /// When the write began that is under way, in microseconds since the start; 0 without one.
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
    /// The disk gets something to do.
    pub fn begin(&self) -> Instant {
        let now = Instant::now();
        self.busy_since_us.store(micros(now - self.start).max(1), Relaxed);
        now
    }

    /// It has done it. Answers how long that took; only what it has synced is counted.
    pub fn end(&self, began_at: Instant, has_synced: bool) -> Duration {
        self.busy_since_us.store(0, Relaxed);
        let took = began_at.elapsed();
        if has_synced {
            self.counts[bucket(micros(took))].fetch_add(1, Relaxed);
            self.sum_us.fetch_add(micros(took), Relaxed);
        }
        took
    }

    /// What was measured so far.
    pub fn histogram(&self) -> Histogram {
        let counts = std::array::from_fn(|at| self.counts[at].load(Relaxed));
        Histogram { counts, sum_us: self.sum_us.load(Relaxed) }
    }

    /// How long the disk has been busy with what it has now.
    pub fn busy_for(&self) -> Duration {
        match self.busy_since_us.load(Relaxed) {
            0 => Duration::ZERO,
            since => self.start.elapsed().saturating_sub(Duration::from_micros(since)),
        }
    }
}
