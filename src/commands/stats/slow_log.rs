//! The slow log (`SLOWLOG`), and the logs of large requests and replies (`COMMANDLOG`).

use std::collections::VecDeque;
use std::ops::Index;
use std::time::Duration;

use super::latency::LatencyMonitor;
use crate::effects::LogKind;

/// The limit on the entries of a log. A higher setting is lowered to it.
pub const SLOW_LOG_LENGTH_MAX: usize = 4096;

/// Reading the clock costs about as much as a constant-time command, so such a command is timed
/// only if it has more arguments than this, or if the threshold is below [`LOW_THRESHOLD_US`].
const UNTIMED_ARGUMENTS_MAX: usize = 64;
const LOW_THRESHOLD_US: u64 = 1000;

const LARGE_BYTES_DEFAULT: u64 = 1 << 20;

/// The arguments of a log entry: redacted, and shortened as in Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowCommand(pub(crate) Vec<Vec<u8>>);

/// One entry of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    /// The Unix time of the command, in seconds.
    pub(crate) unix_time_s: u64,
    /// The duration or the size, in the unit of its [`LogKind`].
    pub(crate) value: u64,
    pub(crate) arguments: Vec<Vec<u8>>,
    pub(crate) address: String,
    pub(crate) name: String,
}

/// The most recent commands that have reached a threshold.
#[derive(Debug)]
pub struct Log {
    /// The newest one first.
    pub(crate) entries: VecDeque<Entry>,
    next_id: u64,
    /// The least value that gets an entry. `None` disables the log.
    pub(crate) threshold: Option<u64>,
    /// The maximum number of entries.
    pub(crate) length_max: usize,
}

impl Log {
    fn new(threshold: u64) -> Log {
        Log { entries: VecDeque::new(), next_id: 0, threshold: Some(threshold), length_max: 128 }
    }

    /// Whether a command with this duration or size gets an entry.
    #[inline]
    pub(crate) fn takes(&self, value: u64) -> bool {
        self.threshold.is_some_and(|threshold| value >= threshold)
    }

    fn shorten(&mut self) {
        self.entries.truncate(self.length_max);
    }
}

/// A node's slow log, and its logs of large requests and replies.
#[derive(Debug)]
pub struct SlowLog {
    logs: [Log; 3],
    /// A fast command with at most this many arguments is not timed.
    pub(crate) untimed_arguments_max: usize,
    /// The lower of the two size thresholds, so that most commands need only one comparison.
    large_bytes_min: u64,
    /// The history of slow commands for `LATENCY`, which has its own threshold.
    pub latency: LatencyMonitor,
}

impl Default for SlowLog {
    /// The defaults of Redis and Valkey.
    fn default() -> SlowLog {
        SlowLog {
            logs: [10_000, LARGE_BYTES_DEFAULT, LARGE_BYTES_DEFAULT].map(Log::new),
            untimed_arguments_max: UNTIMED_ARGUMENTS_MAX,
            large_bytes_min: LARGE_BYTES_DEFAULT,
            latency: LatencyMonitor::default(),
        }
    }
}

impl Index<LogKind> for SlowLog {
    type Output = Log;

    #[inline]
    fn index(&self, kind: LogKind) -> &Log {
        &self.logs[kind as usize]
    }
}

impl SlowLog {
    /// Sets the threshold of a log. `None` disables the log.
    pub fn set_threshold(&mut self, kind: LogKind, threshold: Option<u64>) {
        self.logs[kind as usize].threshold = threshold;
        let [slow, request, reply] =
            self.logs.each_ref().map(|it| it.threshold.unwrap_or(u64::MAX));
        self.untimed_arguments_max =
            if slow < LOW_THRESHOLD_US { 0 } else { UNTIMED_ARGUMENTS_MAX };
        self.large_bytes_min = request.min(reply);
    }

    /// Sets the maximum number of entries of a log, and drops the oldest ones beyond it.
    pub fn set_length_max(&mut self, kind: LogKind, length_max: usize) {
        let log = &mut self.logs[kind as usize];
        log.length_max = length_max.min(SLOW_LOG_LENGTH_MAX);
        log.shorten();
    }

    /// Returns the shortest duration that gets an entry.
    #[must_use]
    pub fn threshold(&self) -> Option<Duration> {
        self[LogKind::Slow].threshold.map(Duration::from_micros)
    }

    /// Returns the size of the smallest reply that gets an entry.
    #[inline]
    #[must_use]
    pub fn reply_bytes_min(&self) -> usize {
        let threshold = self[LogKind::LargeReply].threshold;
        threshold.and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Whether a request or a reply of this size can get an entry.
    #[inline]
    #[must_use]
    pub fn may_be_large(&self, bytes: usize) -> bool {
        bytes as u64 >= self.large_bytes_min
    }

    /// Records the duration of a command. `client` returns its sender's address and name.
    pub fn note(
        &mut self,
        took: Duration,
        unix_time_s: u64,
        command: impl FnOnce() -> Option<SlowCommand>,
        client: impl FnOnce() -> [String; 2],
    ) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.latency.note(took_us / 1000, unix_time_s);
        self.note_in(LogKind::Slow, took_us, unix_time_s, command, client);
    }

    /// Adds a command to a log if its duration or size has reached the threshold.
    pub fn note_in(
        &mut self,
        kind: LogKind,
        value: u64,
        unix_time_s: u64,
        command: impl FnOnce() -> Option<SlowCommand>,
        client: impl FnOnce() -> [String; 2],
    ) {
        let log = &mut self.logs[kind as usize];
        let Some(SlowCommand(arguments)) = log.takes(value).then(command).flatten() else { return };
        let (id, [address, name]) = (log.next_id, client());
        log.next_id += 1;
        log.entries.push_front(Entry { id, unix_time_s, value, arguments, address, name });
        log.shorten();
    }

    /// Removes all entries of a log.
    pub fn clear(&mut self, kind: LogKind) {
        self.logs[kind as usize].entries.clear();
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
        let mut log = SlowLog::default();
        log.set_threshold(LogKind::Slow, Some(10));
        log.set_length_max(LogKind::Slow, 2);
        for took_us in [9, 10, 11, 12] {
            note(&mut log, took_us, &[b"GET"]);
        }
        let kept: Vec<_> =
            log[LogKind::Slow].entries.iter().map(|slow| (slow.id, slow.value)).collect();
        assert_eq!(kept, [(2, 12), (1, 11)]);
        log.set_threshold(LogKind::Slow, None);
        note(&mut log, u64::MAX, &[b"GET"]);
        assert_eq!(log[LogKind::Slow].entries.len(), 2);
        log.clear(LogKind::Slow);
        assert!(log[LogKind::Slow].entries.is_empty());
    }

    #[test]
    fn long_commands_are_shortened() {
        let (mut log, long) = (SlowLog::default(), [b'x'; 130]);
        let mut words = vec![&long[..]; 40];
        words[0] = b"DEL";
        note(&mut log, 10_000, &words);
        let arguments = &log[LogKind::Slow].entries[0].arguments;
        assert_eq!(arguments.len(), 32);
        assert!(arguments[1].ends_with(b"x... (2 more bytes)"));
        assert_eq!(arguments[31], b"... (9 more arguments)");
    }
}
