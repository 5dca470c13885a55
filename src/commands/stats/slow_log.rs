//! The slow log (`SLOWLOG`).

use std::collections::VecDeque;
use std::time::Duration;

use super::latency::LatencyMonitor;

/// The hard limit on entries, regardless of `slowlog-max-len`.
pub const SLOW_LOG_LENGTH_MAX: usize = 4096;

/// Reading the clock costs about as much as a constant-time command, so such a command is timed
/// only if it has more arguments than this, or if the threshold is below [`LOW_THRESHOLD_US`].
const UNTIMED_ARGUMENTS_MAX: usize = 64;
const LOW_THRESHOLD_US: u64 = 1000;

/// The arguments of a slow log entry: redacted, and shortened as in Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowCommand(pub(crate) Vec<Vec<u8>>);

/// One slow log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Slow {
    pub(crate) id: u64,
    /// The Unix time of the command, in seconds.
    pub(crate) unix_time_s: u64,
    pub(crate) took_us: u64,
    pub(crate) arguments: Vec<Vec<u8>>,
    pub(crate) address: String,
    pub(crate) name: String,
}

/// The most recent slow commands.
#[derive(Debug)]
pub struct SlowLog {
    entries: VecDeque<Slow>,
    next_id: u64,
    /// The threshold in microseconds. `None` disables the slow log.
    pub(crate) threshold_us: Option<u64>,
    /// A fast command with at most this many arguments is not timed.
    pub(crate) untimed_arguments_max: usize,
    /// The history of slow commands for `LATENCY`, which has its own threshold.
    pub latency: LatencyMonitor,
    /// The maximum number of entries.
    pub length_max: usize,
}

impl Default for SlowLog {
    /// Redis's defaults.
    fn default() -> SlowLog {
        SlowLog {
            entries: VecDeque::new(),
            next_id: 0,
            threshold_us: Some(10_000),
            untimed_arguments_max: UNTIMED_ARGUMENTS_MAX,
            latency: LatencyMonitor::default(),
            length_max: 128,
        }
    }
}

impl SlowLog {
    /// Sets the threshold in microseconds. `None` disables the slow log.
    pub fn set_threshold(&mut self, threshold_us: Option<u64>) {
        let is_low = threshold_us.is_some_and(|threshold| threshold < LOW_THRESHOLD_US);
        self.untimed_arguments_max = if is_low { 0 } else { UNTIMED_ARGUMENTS_MAX };
        self.threshold_us = threshold_us;
    }

    /// Returns the shortest duration that gets an entry.
    #[must_use]
    pub fn threshold(&self) -> Option<Duration> {
        self.threshold_us.map(Duration::from_micros)
    }

    /// Records a command if it reached a threshold. `client` returns its sender's address and name.
    pub fn note(
        &mut self,
        took: Duration,
        unix_time_s: u64,
        command: impl FnOnce() -> Option<SlowCommand>,
        client: impl FnOnce() -> [String; 2],
    ) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.latency.note(took_us / 1000, unix_time_s);
        if self.threshold_us.is_none_or(|threshold| took_us < threshold) {
            return;
        }
        let Some(SlowCommand(arguments)) = command() else { return };
        let id = self.next_id;
        self.next_id += 1;
        let [address, name] = client();
        self.entries.push_front(Slow { id, unix_time_s, took_us, arguments, address, name });
        self.shorten();
    }

    /// Drops the oldest entries beyond the length limit.
    pub fn shorten(&mut self) {
        self.entries.truncate(self.length_max.min(SLOW_LOG_LENGTH_MAX));
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// The newest one first.
    pub(crate) fn entries(&self) -> &VecDeque<Slow> {
        &self.entries
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::command::Call;
    use kvorum_protocol::resp::Args;

    use super::*;

    fn note(log: &mut SlowLog, took_us: u64, words: &[&[u8]]) {
        let mut call = Vec::new();
        Call::encode(0, words.iter().copied(), &mut call);
        let command = || Some(SlowCommand::of(Args::new().load(Call::written(&call))));
        log.note(Duration::from_micros(took_us), 7, command, Default::default);
    }

    #[test]
    fn only_slow_commands_are_kept_and_only_so_many() {
        let mut log = SlowLog { threshold_us: Some(10), length_max: 2, ..SlowLog::default() };
        for took_us in [9, 10, 11, 12] {
            note(&mut log, took_us, &[b"GET"]);
        }
        let kept: Vec<_> = log.entries().iter().map(|slow| (slow.id, slow.took_us)).collect();
        assert_eq!(kept, [(2, 12), (1, 11)]);
        log.threshold_us = None;
        note(&mut log, u64::MAX, &[b"GET"]);
        assert_eq!(log.entries().len(), 2);
        log.clear();
        assert!(log.entries().is_empty());
    }

    #[test]
    fn long_commands_are_shortened() {
        let (mut log, long) = (SlowLog::default(), [b'x'; 130]);
        let words: Vec<&[u8]> = std::iter::repeat_n(&long[..], 40).collect();
        note(&mut log, 10_000, &words);
        let arguments = &log.entries()[0].arguments;
        assert_eq!(arguments.len(), 32);
        assert!(arguments[0].ends_with(b"x... (2 more bytes)"));
        assert_eq!(arguments[31], b"... (9 more arguments)");
    }
}
