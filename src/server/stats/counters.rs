//! Process-wide counts of connections, requests and bytes.

use std::time::Duration;

use kvorum_core::Instant;

/// Totals since the process started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Connections accepted.
    pub connections: u64,
    /// Connections rejected because of a limit.
    pub rejected_connections: u64,
    /// How often a connection was paused by a rate limit.
    pub rate_limit_pauses: u64,
    /// Requests served.
    pub requests: u64,
    /// Bytes received from clients, without TLS overhead.
    pub input_bytes: u64,
    /// Bytes sent to clients, without TLS overhead.
    pub output_bytes: u64,
    request_rate: Rate,
    input_rate: Rate,
    output_rate: Rate,
    memory_bytes_peak: usize,
}

impl Counters {
    /// Samples the rates and the memory use at the start of a turn.
    #[inline]
    pub fn sample(&mut self, now: Instant, memory_bytes: usize) {
        self.request_rate.note(now, self.requests);
        self.input_rate.note(now, self.input_bytes);
        self.output_rate.note(now, self.output_bytes);
        self.memory_bytes_peak = self.memory_bytes_peak.max(memory_bytes);
    }

    /// Returns the recent request rate.
    pub fn requests_per_second(&self, now: Instant) -> u64 {
        self.request_rate.per_second(now, self.requests)
    }

    /// Returns the recent rates of the input and of the output.
    pub fn bytes_per_second(&self, now: Instant) -> [u64; 2] {
        let input = self.input_rate.per_second(now, self.input_bytes);
        [input, self.output_rate.per_second(now, self.output_bytes)]
    }

    /// Returns the highest sampled memory use of the state and the buffers.
    pub fn memory_bytes_peak(&self) -> usize {
        self.memory_bytes_peak
    }
}

const RATE_PERIOD: Duration = Duration::from_secs(1);

/// The rate of a counter that only grows in turns.
///
/// Turns update it, so it needs no timer.
#[derive(Debug, Default)]
pub struct Rate {
    /// When the last period began, and the counter then.
    last: (Instant, u64),
    /// When the current period began, and the counter then.
    current: (Instant, u64),
}

impl Rate {
    /// Records the counter at the start of a turn.
    #[inline]
    pub fn note(&mut self, now: Instant, total: u64) {
        let age = now.since(self.current.0);
        if age >= RATE_PERIOD {
            // After a whole idle period, discard the older sample.
            self.last = if age >= 2 * RATE_PERIOD { (now, total) } else { self.current };
            self.current = (now, total);
        }
    }

    /// Returns the growth per second, averaged over the last one or two seconds.
    pub fn per_second(&self, now: Instant, total: u64) -> u64 {
        let span_ms = now.since(self.last.0).max(RATE_PERIOD).as_millis();
        (total - self.last.1) * 1000 / u64::try_from(span_ms).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_load_and_drops_to_zero_without_it() {
        let at = |ms| Instant::default().after(Duration::from_millis(ms));
        let mut rate = Rate::default();
        (0..=3500).for_each(|ms| rate.note(at(ms), 7 * ms));
        assert_eq!(rate.per_second(at(3500), 7 * 3500), 7000);
        rate.note(at(9000), 7 * 3500);
        assert_eq!(rate.per_second(at(9000), 7 * 3500), 0);
    }
}
