//! The slow log (`SLOWLOG`).

use std::collections::VecDeque;

use kvorum_protocol::resp::Arguments;

use super::observed::Observed;

/// The most arguments, and bytes per argument, that an entry keeps, as in Redis.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;

/// The hard limit on entries, regardless of `slowlog-max-len`.
pub const SLOW_LOG_LENGTH_MAX: usize = 4096;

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
    pub threshold_us: Option<u64>,
    /// The maximum number of entries.
    pub length_max: usize,
}

impl Default for SlowLog {
    /// Redis's defaults.
    fn default() -> SlowLog {
        let (threshold_us, length_max) = (Some(10_000), 128);
        SlowLog { entries: VecDeque::new(), next_id: 0, threshold_us, length_max }
    }
}

impl SlowLog {
    /// Records a command if it reached the threshold.
    pub fn note(
        &mut self,
        took_us: u64,
        unix_time_s: u64,
        args: Arguments<'_>,
        [address, name]: [&str; 2],
    ) {
        if self.threshold_us.is_none_or(|threshold| took_us < threshold) {
            return;
        }
        let id = self.next_id;
        self.next_id += 1;
        let (address, name) = (address.to_owned(), name.to_owned());
        let arguments = shortened(args);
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

fn shortened(args: Arguments<'_>) -> Vec<Vec<u8>> {
    let kept = if args.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { args.len() };
    let shown = Observed::new(args);
    let mut arguments: Vec<Vec<u8>> = shown.arguments().take(kept).map(shortened_one).collect();
    if kept < args.len() {
        arguments.push(format!("... ({} more arguments)", args.len() - kept).into());
    }
    arguments
}

fn shortened_one(argument: &[u8]) -> Vec<u8> {
    let Some((kept, rest)) = argument.split_at_checked(ARGUMENT_BYTES_MAX) else {
        return argument.to_vec();
    };
    match rest.len() {
        0 => kept.to_vec(),
        more => [kept, format!("... ({more} more bytes)").as_bytes()].concat(),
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
        log.note(took_us, 7, Args::new().load(Call::written(&call)), ["address", "name"]);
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
