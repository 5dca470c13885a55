//! Per-command statistics, for `INFO commandstats`, `INFO errorstats` and `LATENCY HISTOGRAM`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::connection::CommandNumber;

/// The most error codes that are counted separately. Scripts can invent any number of them.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 32;

/// Bucket `n` of a histogram counts the calls of up to 2^n microseconds, and the last one all
/// longer calls too.
const BUCKETS: usize = 26;

/// The two separately timed phases of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Admitting the command and sending any immediate reply.
    Serve = 0,
    /// Applying a committed write.
    Apply = 1,
}

/// What the statistics keep of an error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply {
    command: CommandNumber,
    /// The first word. `None` if another reply repeats the error, and is counted instead.
    pub(crate) code: Option<Box<str>>,
    is_rejection: bool,
}

impl ErrorReply {
    /// Describes an encoded reply if it is an error. `has_run` rules out a rejection, whose text a
    /// script may return too.
    #[must_use]
    pub fn of(command: CommandNumber, reply: &[u8], has_run: bool) -> Option<ErrorReply> {
        let text = reply.strip_prefix(b"-")?;
        let length = text.iter().position(|byte| !byte.is_ascii_graphic() || *byte == b':')?;
        let is_code = text[length] == b' ' && (1..=ERROR_CODE_BYTES_MAX).contains(&length);
        let code = if is_code { String::from_utf8_lossy(&text[..length]) } else { "ERR".into() };
        let is_rejection = !has_run && is_rejection(reply);
        Some(ErrorReply { command, code: Some(code.into()), is_rejection })
    }
}

/// Whether a reply is an error that Redis sends instead of executing the command.
#[must_use]
pub fn is_rejection(reply: &[u8]) -> bool {
    const PREFIXES: &[&str] = &[
        "-DENIED ",
        "-NOAUTH ",
        "-NOPERM ",
        "-OOM ",
        "-READONLY ",
        "-MISCONF ",
        "-MOVED ",
        "-CROSSSLOT ",
        "-TRYAGAIN ",
        "-ERR unknown command ",
        "-ERR unknown subcommand ",
        "-ERR wrong number of arguments ",
        "-ERR Can't execute ",
        "-ERR Command not allowed ",
        "-ERR not applied",
        "-ERR Wrong number of args ",
        "-ERR The user executing the script ",
        "-ERR This Redis command is not allowed ",
        "-ERR Write commands are not allowed ",
    ];
    PREFIXES.iter().any(|prefix| reply.starts_with(prefix.as_bytes()))
}

/// Counts of calls and errors, and execution times estimated by sampling.
#[derive(Clone, Debug)]
pub struct CommandStats {
    names: Vec<&'static str>,
    /// Includes rejected calls.
    calls: Vec<u64>,
    details: Vec<Details>,
    errors: BTreeMap<Box<str>, u64>,
    errors_total: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Details {
    refused: u64,
    failed: u64,
    /// By [`Work`].
    timed: [Timed; 2],
}

#[derive(Clone, Copy, Debug, Default)]
struct Timed {
    nanos: u64,
    /// The number of calls that `nanos` and `buckets` cover.
    calls: u64,
    buckets: [u64; BUCKETS],
    /// The bucket of the latest sample, which stands for the calls until the next one.
    latest: Option<usize>,
}

impl Timed {
    /// Returns the bound in microseconds and the cumulative count of each bucket that has calls.
    fn histogram(mut self, calls: u64) -> Vec<(u64, u64)> {
        if let Some(latest) = self.latest {
            self.buckets[latest] += calls.saturating_sub(self.calls);
        }
        let used = self.buckets.iter().enumerate().filter(|(_, count)| **count > 0);
        let cumulative = used.scan(0, |sum, (bucket, count)| {
            *sum += count;
            Some((1 << bucket, calls.min(*sum)))
        });
        cumulative.collect()
    }
}

/// The statistics of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandUse {
    /// Its name.
    pub name: &'static str,
    /// The number of executed calls.
    pub calls: u64,
    /// The number of rejected calls.
    pub refused: u64,
    /// The number of executed calls that returned an error.
    pub failed: u64,
    /// The estimated total execution time.
    pub took: Duration,
    /// Ascending bounds in microseconds, each with the estimated number of calls within it.
    pub histogram: Vec<(u64, u64)>,
}

impl CommandStats {
    /// Creates the counters of these commands, which are numbered from 1.
    pub(crate) fn new(names: Vec<&'static str>) -> CommandStats {
        let (calls, details) =
            (vec![0; names.len() + 1], vec![Details::default(); names.len() + 1]);
        CommandStats { names, calls, details, errors: BTreeMap::new(), errors_total: 0 }
    }

    /// Counts a call, whether executed, in progress or rejected.
    #[inline]
    pub fn count(&mut self, command: CommandNumber) {
        self.count_many(command, 1);
    }

    #[inline]
    pub(crate) fn count_many(&mut self, command: CommandNumber, calls: u64) {
        self.calls[command.index()] += calls;
    }

    /// Counts `times` equal errors. The caller must also `count` their calls.
    pub fn note_error(&mut self, error: &ErrorReply, times: u64) {
        let details = &mut self.details[error.command.index()];
        *if error.is_rejection { &mut details.refused } else { &mut details.failed } += times;
        let Some(code) = &error.code else { return };
        self.errors_total += times;
        if let Some(count) = self.errors.get_mut(code) {
            *count += times;
        } else if self.errors.len() < ERROR_CODES_MAX {
            self.errors.insert(code.clone(), times);
        }
    }

    /// Records the duration of a sampled call, weighted by the command's calls since the last
    /// sample. The sum is thus monotonic, and its rate gives the mean.
    pub fn time(&mut self, command: CommandNumber, work: Work, took: Duration) {
        let calls = self.executed(command.index());
        let timed = &mut self.details[command.index()].timed[work as usize];
        let Some(unsampled) = calls.checked_sub(timed.calls + 1) else { return };
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        timed.nanos = timed.nanos.saturating_add(nanos.saturating_mul(unsampled + 1));
        timed.calls = calls;
        let bucket = nanos.div_ceil(1000).next_power_of_two().ilog2() as usize;
        let bucket = bucket.min(BUCKETS - 1);
        timed.buckets[timed.latest.replace(bucket).unwrap_or(bucket)] += unsampled;
        timed.buckets[bucket] += 1;
    }

    /// A call from before a reset may be rejected after it.
    fn executed(&self, index: usize) -> u64 {
        self.calls[index].saturating_sub(self.details[index].refused)
    }

    /// Returns the statistics of the commands that have been called.
    pub fn used(&self) -> impl Iterator<Item = CommandUse> {
        let sent = self.names.iter().zip(1..).filter(|(_, index)| self.calls[*index] > 0);
        sent.map(|(name, index)| {
            let Details { refused, failed, timed: [serve, apply] } = self.details[index];
            let calls = self.executed(index);
            let took = Duration::from_nanos(serve.nanos) + Duration::from_nanos(apply.nanos);
            let histogram = if apply.calls > 0 { apply } else { serve }.histogram(calls);
            CommandUse { name, calls, refused, failed, took, histogram }
        })
    }

    /// Returns each error code with its count.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (&str, u64)> {
        self.errors.iter().map(|(code, count)| (&**code, *count))
    }

    pub(crate) fn errors_total(&self) -> u64 {
        self.errors_total
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{NUMBERS, by_number};

    fn error(command: &str, line: &str) -> ErrorReply {
        ErrorReply::of(CommandNumber::of(command), format!("{line}\r\n").as_bytes(), false).unwrap()
    }

    #[test]
    fn the_number_of_error_codes_is_bounded() {
        let mut stats = CommandStats::default();
        for line in ["-ERR x", "-word", "-a:b c", "- x", "-\u{e9} x"] {
            stats.note_error(&error("eval", line), 1);
        }
        (0..1000).for_each(|code| stats.note_error(&error("eval", &format!("-X{code} x")), 1));
        assert_eq!(stats.errors().next(), Some(("ERR", 5)));
        assert_eq!((stats.errors().count(), stats.errors_total()), (ERROR_CODES_MAX, 1005));
    }

    #[test]
    fn a_histogram_covers_all_calls() {
        let (mut stats, get) = (CommandStats::default(), CommandNumber::of("get"));
        for (calls, took_us) in [(2, 3), (5, 1000), (1, 4), (1, u64::MAX)] {
            stats.count_many(get, calls);
            stats.time(get, Work::Serve, Duration::from_micros(took_us));
        }
        stats.count(get);
        assert_eq!(stats.used().next().unwrap().histogram, [(4, 7), (1024, 8), (1 << 25, 10)]);
    }

    #[test]
    fn each_command_has_a_counter_of_its_own() {
        let mut stats = CommandStats::default();
        stats.count(CommandNumber::default());
        assert_eq!(stats.used().count(), 0);
        stats.note_error(&error("set", "-NOPERM no"), 1);
        for name in ["get", "set", "get", "command"] {
            stats.count(CommandNumber::of(name));
        }
        let used = stats.used().map(|used| (used.name, used.calls, used.refused));
        let mut used: Vec<_> = used.collect();
        used.sort_unstable();
        assert_eq!(used, [("command", 1, 0), ("get", 2, 0), ("set", 0, 1)]);
        assert_eq!(by_number().count(), NUMBERS - 1);
    }

    #[test]
    fn a_call_that_was_timed_stands_for_those_before_it() {
        let (mut stats, get, set) =
            (CommandStats::default(), CommandNumber::of("get"), CommandNumber::of("set"));
        let took = |stats: &CommandStats| stats.used().map(|used| used.took).collect::<Vec<_>>();
        let micros = Duration::from_micros;
        for _ in 0..10 {
            stats.count(get);
        }
        assert_eq!(took(&stats), [micros(0)], "nothing is known");
        stats.time(get, Work::Serve, micros(3));
        assert_eq!(took(&stats), [micros(30)]);
        stats.time(get, Work::Serve, micros(500));
        assert_eq!(took(&stats), [micros(30)], "the same call, timed twice");
        stats.count(get);
        stats.time(get, Work::Serve, micros(1));
        assert_eq!(took(&stats), [micros(31)]);
        stats.count(set);
        stats.note_error(&error("set", "-NOPERM no"), 1);
        stats.count(set);
        stats.time(set, Work::Serve, micros(2));
        stats.time(set, Work::Apply, micros(5));
        assert_eq!(took(&stats).iter().sum::<Duration>(), micros(31 + 2 + 5));
    }
}
