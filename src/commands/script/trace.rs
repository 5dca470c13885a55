//! Records the commands that scripts call, for the statistics, `MONITOR` and client-side caching.
//! A script cannot observe the trace.

use kvorum_protocol::command::Call;
use kvorum_protocol::resp::Arguments;

use crate::connection::CommandNumber;
use crate::stats::commands::{CommandStats, ErrorReply, is_rejection};
use crate::table::number_of_arguments;

/// The limit on the calls that are kept for one request.
const CALLS_BYTES_MAX: usize = 4 << 20;

/// The approximate overhead of a kept call, and of each of its arguments.
const CALL_BYTES: usize = 48;
const ARGUMENT_BYTES: usize = 4;

/// The commands that the scripts of one request have called.
#[derive(Debug, Default)]
pub struct ScriptCalls {
    calls: Vec<Vec<u8>>,
    /// Includes the calls that were dropped.
    bytes: usize,
}

impl ScriptCalls {
    /// Returns the calls in their order.
    pub fn iter(&self) -> impl Iterator<Item = Call<'_>> {
        self.calls.iter().map(|call| Call::written(call))
    }

    /// Whether further calls were dropped.
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        self.bytes > CALLS_BYTES_MAX
    }
}

/// The activity of scripts since the server last collected it.
#[derive(Debug, Default)]
pub struct ScriptTrace {
    /// Whether calls are kept with their arguments, and not only counted.
    pub keeps_calls: bool,
    counts: Vec<(CommandNumber, u64)>,
    errors: Vec<(ErrorReply, u64)>,
    /// The latest error of the running script, which may become the script's reply.
    last_error: Option<ErrorReply>,
    /// The calls of the current request.
    open: ScriptCalls,
    /// The calls of earlier requests, each with the id of its connection.
    finished: Vec<(u64, ScriptCalls)>,
}

fn has_run(command: CommandNumber, reply: &[u8]) -> bool {
    command != CommandNumber::default() && !is_rejection(reply)
}

fn add<T: PartialEq>(counts: &mut Vec<(T, u64)>, item: T, times: u64) {
    match counts.iter_mut().find(|(known, _)| *known == item) {
        Some((_, count)) => *count += times,
        None => counts.push((item, times)),
    }
}

impl ScriptTrace {
    /// Records a call and its neutral reply.
    pub fn note_call(&mut self, database: u8, args: Arguments<'_>, reply: &[u8]) {
        let command = number_of_arguments(args);
        add(&mut self.counts, command, 1);
        if let Some(error) = ErrorReply::of(command, reply, false)
            && let Some(earlier) = self.last_error.replace(error)
        {
            add(&mut self.errors, earlier, 1);
        }
        // A rejected call has read nothing, and may have a password in an unexpected place.
        if self.keeps_calls && !self.open.is_truncated() && has_run(command, reply) {
            let bytes: usize = args.from(0).map(|word| ARGUMENT_BYTES + word.len()).sum();
            self.open.bytes += CALL_BYTES + bytes;
            if !self.open.is_truncated() {
                let mut call = Vec::new();
                Call::encode(database, args.from(0), &mut call);
                self.open.calls.push(call);
            }
        }
    }

    /// Ends a script. If it has failed, its reply and its last error count as one error.
    pub fn end_script(&mut self, has_failed: bool) {
        let Some(mut error) = self.last_error.take() else { return };
        if has_failed {
            error.code = None;
        }
        add(&mut self.errors, error, 1);
    }

    /// Adds the calls that the current request has recorded in another trace.
    pub fn absorb(&mut self, other: ScriptTrace) {
        other.counts.into_iter().for_each(|(command, calls)| add(&mut self.counts, command, calls));
        other.errors.into_iter().for_each(|(error, times)| add(&mut self.errors, error, times));
        self.open = other.open;
    }

    /// Whether calls of the current request are kept.
    #[inline]
    #[must_use]
    pub fn has_open_calls(&self) -> bool {
        self.open.bytes > 0
    }

    /// Ends a request. Its calls are dropped unless a `connection` of this node has sent it.
    #[inline]
    pub fn end_request(&mut self, connection: Option<u64>) {
        if self.has_open_calls() {
            let calls = std::mem::take(&mut self.open);
            self.finished.extend(connection.map(|connection| (connection, calls)));
        }
    }

    /// Whether there is nothing to collect.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Moves the counts to `stats`, and returns the calls that were kept.
    pub fn collect(&mut self, stats: &mut CommandStats) -> Vec<(u64, ScriptCalls)> {
        self.counts.drain(..).for_each(|(command, calls)| stats.count_many(command, calls));
        self.errors.drain(..).for_each(|(error, times)| stats.note_error(&error, times));
        std::mem::take(&mut self.finished)
    }
}
