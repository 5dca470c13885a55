//! The latency monitor, which keeps the recent spikes for `LATENCY`.

use std::collections::VecDeque;

/// The number of spikes that are kept, as in Redis.
const SPIKES_MAX: usize = 160;

/// The slowest command within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spike {
    pub(crate) unix_time_s: u64,
    pub(crate) took_ms: u64,
}

/// The commands that reached `latency-monitor-threshold`.
#[derive(Debug, Default)]
pub struct LatencyMonitor {
    /// The threshold. 0 disables the monitor.
    pub threshold_ms: u64,
    /// The oldest one first.
    pub(crate) spikes: VecDeque<Spike>,
    /// The highest spike since the last reset.
    pub(crate) max_ms: u64,
}

impl LatencyMonitor {
    pub(crate) fn note(&mut self, took_ms: u64, unix_time_s: u64) {
        if self.threshold_ms == 0 || took_ms < self.threshold_ms {
            return;
        }
        self.max_ms = self.max_ms.max(took_ms);
        let same_second = self.spikes.pop_back_if(|last| last.unix_time_s == unix_time_s);
        let took_ms = same_second.map_or(took_ms, |last| last.took_ms.max(took_ms));
        if self.spikes.len() == SPIKES_MAX {
            self.spikes.pop_front();
        }
        self.spikes.push_back(Spike { unix_time_s, took_ms });
    }

    /// Removes all spikes.
    pub fn clear(&mut self) {
        *self = LatencyMonitor { threshold_ms: self.threshold_ms, ..LatencyMonitor::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_keeps_its_highest_spike() {
        let mut monitor = LatencyMonitor::default();
        monitor.note(900, 1);
        monitor.threshold_ms = 10;
        for (took_ms, second) in [(9, 1), (30, 2), (20, 2), (10, 3)] {
            monitor.note(took_ms, second);
        }
        let spikes = monitor.spikes.iter().map(|spike| (spike.unix_time_s, spike.took_ms));
        assert_eq!(spikes.collect::<Vec<_>>(), [(2, 30), (3, 10)]);
        (4..1000).for_each(|second| monitor.note(10, second));
        assert_eq!((monitor.spikes.len(), monitor.max_ms), (SPIKES_MAX, 30));
    }
}
