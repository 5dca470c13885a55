//! Latency histograms with fixed buckets, so that Prometheus can aggregate them across nodes.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Upper bounds of the buckets, in microseconds. A final bucket counts longer durations.
pub const BOUNDS_US: [u64; 19] = [
    10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000,
    500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// A latency histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// Samples per bucket, not cumulative.
    pub counts: [u64; BOUNDS_US.len() + 1],
    /// The sum of all samples, in microseconds.
    pub sum_us: u64,
}

impl Histogram {
    /// Adds `count` measurements of `took_us`.
    pub fn add(&mut self, took_us: u64, count: u64) {
        self.counts[bucket(took_us)] += count;
        self.sum_us = self.sum_us.saturating_add(took_us.saturating_mul(count));
    }

    /// Returns the number of samples.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the samples added since `earlier`, a previous state of this histogram.
    #[must_use]
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        let mut counts = self.counts;
        for (count, before) in counts.iter_mut().zip(earlier.counts) {
            *count = count.saturating_sub(before);
        }
        Histogram { counts, sum_us: self.sum_us.saturating_sub(earlier.sum_us) }
    }

    /// Returns the quantile `part` in microseconds, interpolated linearly within a bucket as in
    /// Prometheus. `None` without samples.
    pub fn quantile_us(&self, part: f64) -> Option<f64> {
        let (rank, to_f64) = (self.count() as f64 * part, |count: u64| count as f64);
        let mut below = 0.0;
        for (at, count) in self.counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            let start = if at == 0 { 0 } else { BOUNDS_US[at - 1] };
            let end = BOUNDS_US.get(at).copied().unwrap_or(start);
            let within = to_f64(*count);
            if below + within >= rank {
                let share = ((rank - below) / within).clamp(0.0, 1.0);
                return Some(to_f64(start) + to_f64(end - start) * share);
            }
            below += within;
        }
        None
    }
}

/// A histogram to which any thread can add.
#[derive(Debug, Default)]
pub struct SharedHistogram {
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl SharedHistogram {
    pub fn add(&self, took: Duration) {
        self.counts[bucket(micros(took))].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(micros(took), Relaxed);
    }

    pub fn get(&self) -> Histogram {
        let counts = self.counts.each_ref().map(|count| count.load(Relaxed));
        Histogram { counts, sum_us: self.sum_us.load(Relaxed) }
    }
}

/// Returns the bucket index for a duration.
pub fn bucket(took_us: u64) -> usize {
    BOUNDS_US.partition_point(|bound| *bound < took_us)
}

/// Converts to whole microseconds, saturating.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_upper_end() {
        assert_eq!([0, 10, 11, 25, 10_000_000].map(bucket), [0, 0, 1, 1, 18]);
        assert_eq!(bucket(u64::MAX), BOUNDS_US.len());
    }

    #[test]
    fn quantiles_are_spread_within_a_bucket() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile_us(0.5), None);
        histogram.add(70, 50);
        histogram.add(200, 50);
        assert_eq!(histogram.quantile_us(0.25), Some(75.0));
        assert_eq!(histogram.quantile_us(0.5), Some(100.0));
        assert_eq!(histogram.quantile_us(1.0), Some(250.0));
        let before = histogram;
        histogram.add(60_000_000, 1);
        assert_eq!(histogram.since(&before).quantile_us(0.99), Some(10_000_000.0), "or more");
        assert_eq!((histogram.count(), histogram.sum_us), (101, 60_013_500));
    }
}
