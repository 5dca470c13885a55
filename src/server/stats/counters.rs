//! Process-wide counts of connections, requests and bytes.

use kvorum_core::Instant;

use super::rate::Rate;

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
    memory_bytes_peak: usize,
}

impl Counters {
    /// Samples the request rate and the memory use at the start of a turn.
    #[inline]
    pub fn sample(&mut self, now: Instant, memory_bytes: usize) {
        self.request_rate.note(now, self.requests);
        self.memory_bytes_peak = self.memory_bytes_peak.max(memory_bytes);
    }

    /// Returns the recent request rate.
    pub fn requests_per_second(&self, now: Instant) -> u64 {
        self.request_rate.per_second(now, self.requests)
    }

    /// Returns the highest sampled memory use of the state and the buffers.
    pub fn memory_bytes_peak(&self) -> usize {
        self.memory_bytes_peak
    }
}
