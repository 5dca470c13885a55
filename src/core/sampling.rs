//! Latency sampling. The results are only for monitoring: no behaviour of the core depends on them
//! or on the clock that the shell provides for them.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::Instant;

/// Maximum number of operations between two samples; the mean is half of it. Timing an operation
/// costs about as much as executing it.
const GAP_MAX: u64 = 256;

/// After this long without a sample, the next operation is sampled.
const PAUSE: Duration = Duration::from_millis(10);

/// Selects which numbered operations are timed. The gaps vary, so that periodic workloads are
/// sampled evenly.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sampling {
    next: u64,
    again_at: Instant,
}

impl Sampling {
    /// Returns the number of the next operation to sample.
    #[inline]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Returns the time from which any operation is sampled.
    #[inline]
    pub fn again_at(&self) -> Instant {
        self.again_at
    }

    /// Schedules an immediate sample if none was taken for `PAUSE`.
    #[inline]
    pub fn look(&mut self, now: Instant) {
        if now >= self.again_at {
            self.next = 0;
        }
    }

    /// Schedules the next sample after operation `number`, which was timed and finished at `now`.
    pub fn go_on(&mut self, number: u64, now: Instant) {
        // Fibonacci hashing (Knuth, volume 3, 6.4): random enough here, and deterministic.
        let noise = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        *self = Sampling { next: number + 1 + noise % GAP_MAX, again_at: now.after(PAUSE) };
    }
}

/// Times a sample of the entries that are applied, and those that are marked.
#[derive(Debug, Default)]
pub struct Stopwatch {
    sampling: Sampling,
    /// In ascending order.
    marked: VecDeque<u64>,
    /// The next operation that is sampled or marked.
    next: u64,
    /// `None` if timing is disabled.
    clock: Option<fn() -> Instant>,
}

impl Stopwatch {
    /// Creates a stopwatch that reads `clock`.
    pub fn new(clock: fn() -> Instant) -> Stopwatch {
        Stopwatch { clock: Some(clock), ..Stopwatch::default() }
    }

    /// See [`Sampling::look`].
    #[inline]
    pub fn look(&mut self, now: Instant) {
        self.sampling.look(now);
        self.next = self.next.min(self.sampling.next);
    }

    /// Marks an operation to be timed.
    pub fn mark(&mut self, number: u64) {
        if self.marked.back().is_none_or(|last| *last < number) {
            self.marked.push_back(number);
        } else if let Err(position) = self.marked.binary_search(&number) {
            // A woken pop is marked before the push that precedes it in the log.
            self.marked.insert(position, number);
        }
        self.next = self.next.min(number);
    }

    /// Returns the current time, unless timing is disabled.
    pub fn now(&self) -> Option<Instant> {
        self.clock.map(|clock| clock())
    }

    /// Returns the current time if operation `number` is to be timed.
    #[inline]
    pub fn begin(&self, number: u64) -> Option<Instant> {
        if number < self.next { None } else { self.now() }
    }

    /// Finishes a measurement and returns its duration.
    pub fn end(&mut self, number: u64, began: Instant) -> Duration {
        let now = self.clock.expect("it has begun")();
        if number >= self.sampling.next {
            self.sampling.go_on(number, now);
        }
        while self.marked.pop_front_if(|first| *first <= number).is_some() {}
        self.next = self.sampling.next.min(self.marked.front().copied().unwrap_or(u64::MAX));
        now.since(began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the sampled ones of `count` operations, by their position in a periodic pattern.
    fn timed(count: u64, apart: Duration, pattern: u64) -> Vec<u64> {
        let (mut sampling, mut now) = (Sampling::default(), Instant::default());
        let mut timed = vec![0; usize::try_from(pattern).unwrap()];
        for number in 0..count {
            now = now.after(apart);
            sampling.look(now);
            if number >= sampling.next() {
                sampling.go_on(number, now);
                timed[usize::try_from(number % pattern).unwrap()] += 1;
            }
        }
        timed
    }

    #[test]
    fn all_operations_are_timed_at_low_rates_and_a_sample_at_high_rates() {
        assert_eq!(timed(1000, PAUSE, 1), [1000]);
        let many = timed(128_000, PAUSE / 100_000, 1)[0];
        assert!((900..1100).contains(&many), "{many}");
    }

    mod slow {
        use super::*;

        #[test]
        fn periodic_workloads_are_sampled_evenly() {
            for pattern in [2, 3, 16, 64, 100, 127, 128, 129, 255, 256] {
                let timed = timed(128 * pattern * 1000, PAUSE / 100_000, pattern);
                let (least, most) = (timed.iter().min().unwrap(), timed.iter().max().unwrap());
                assert!(*least > 800 && *most < 1200, "{pattern}: {least} to {most}");
            }
        }
    }
}
