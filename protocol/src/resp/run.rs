//! Executes commands on the keyspace, both for log entries and for reads.
//!
//! Replies are *neutral*: RESP3, but with a null array as RESP2's `*-1`, so that every protocol can
//! convert them ([`encode`](super::encode()) does so for RESP).

use super::args::{Args, Arguments};
use super::command_error::CommandError;
use super::commands::spec::{CommandSpec, Handler, State};
use super::commands::{resolve, resolve_in};
use super::encode::Reply;
use super::slice::Slice;
use crate::cluster_version::HARDENED;
use crate::command::{Call, Check, Expected, Transaction, check_key, check_value};
use crate::error::DecodeError;
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::limits::{Limits, REPLY_BYTES_MAX};
use crate::types::LogIndex;

/// Compares the keys and values of a call with their limits.
///
/// # Errors
/// [`DecodeError::TooLarge`] naming what is over its limit.
pub fn check_call(call: Call<'_>, limits: &Limits) -> Result<(), DecodeError> {
    let mut args = Args::new();
    let args = args.load(call);
    check_arguments(resolve(args).ok(), args, limits)
}

/// Like `check_call`, for decoded arguments. `row` is `None` for an unknown command.
pub(super) fn check_arguments(
    row: Option<&CommandSpec>,
    args: Arguments<'_>,
    limits: &Limits,
) -> Result<(), DecodeError> {
    let short = limits.key_bytes_max.min(limits.value_bytes_max);
    if args.from(1).all(|argument| argument.len() <= short) {
        return Ok(());
    }
    let is_key = |at| row.is_some_and(|row| row.is_key(at, args.len()));
    (1..args.len()).try_for_each(|at| match is_key(at) {
        true => check_key(args.get(at), limits),
        false => check_value(args.get(at), limits),
    })
}

/// Returns whether a command is forbidden in a transaction. This applies to commands that change
/// users, whose passwords are hashed before they enter the log.
#[must_use]
pub fn is_alone(call: Call<'_>) -> bool {
    let mut args = Args::new();
    resolve(args.load(call)).is_ok_and(|row| matches!(row.run, Handler::Alone(_)))
}

/// Returns whether a call may grow the data and so needs free memory.
#[must_use]
pub fn grows_data(call: Call<'_>) -> bool {
    let mut args = Args::new();
    resolve(args.load(call)).is_ok_and(|row| row.grows_data())
}

/// Whether a call publishes a message, and does nothing else.
#[must_use]
pub fn is_message(call: Call<'_>) -> bool {
    let mut args = Args::new();
    resolve(args.load(call)).is_ok_and(|row| matches!(row.run, Handler::Publish(_)))
}

/// Whether a follower forwards a call to the leader: a message, or a change of replicated settings.
/// The follower can give the reply to both without running them.
#[must_use]
pub fn is_forwardable(call: Call<'_>) -> bool {
    is_message(call) || super::commands::sets_valid_settings(Args::new().load(call))
}

/// Returns whether a call is read-only. An unknown command counts as read-only.
#[must_use]
pub fn is_read(call: Call<'_>) -> bool {
    let mut args = Args::new();
    resolve(args.load(call))
        .map_or(true, |row| !matches!(row.run.state_alone(), Some(State::Change(_))))
}

/// Runs a call that only reads, and appends its neutral reply. No other member repeats it, so it
/// may be any command of this release, whatever the cluster version.
pub fn look(keys: &dyn Keyspace, call: Call<'_>, args: &mut Args, out: &mut Vec<u8>) {
    let end = out.len() + REPLY_BYTES_MAX;
    look_upto(end, keys, call, args, out);
}

fn look_upto(end: usize, keys: &dyn Keyspace, call: Call<'_>, args: &mut Args, out: &mut Vec<u8>) {
    let arguments = args.load(call);
    answer(out, end, |reply| match resolve(arguments)?.run.state() {
        Some(State::Look(run)) => run(arguments, keys, reply),
        Some(State::Answer(run)) => run(arguments, reply),
        Some(State::Change(_)) | None => Err(CommandError::NotHere(arguments.get(0))),
    });
}

/// Runs any call on the state, and appends its neutral reply. A command that fails changes nothing.
pub fn run(keys: &mut dyn KeyspaceMut, call: Call<'_>, args: &mut Args, out: &mut Vec<u8>) {
    let end = out.len() + REPLY_BYTES_MAX;
    run_upto(end, Handler::state_alone, keys, call, args, out);
}

fn run_upto(
    end: usize,
    state: fn(&Handler) -> Option<State>,
    keys: &mut dyn KeyspaceMut,
    call: Call<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
) {
    let arguments = args.load(call);
    answer(out, end, |reply| run_row(state, keys, arguments, reply));
}

/// Like [`run`], but executes only the next slice. While the call [is midway](Slice::is_midway),
/// the caller must repeat it with the same `args`, and nothing else may read or write a key.
pub fn run_slice(
    keys: &mut dyn KeyspaceMut,
    call: Call<'_>,
    slice: &mut Slice,
    args: &mut Args,
    out: &mut Vec<u8>,
) {
    let arguments = if slice.is_midway() { args.of(call.as_bytes()) } else { args.load(call) };
    answer(out, out.len() + REPLY_BYTES_MAX, |reply| {
        reply.slice = *slice;
        run_row(Handler::state_alone, keys, arguments, reply).map(|()| *slice = reply.slice)
    });
    if !slice.is_midway() {
        args.trim();
    }
}

#[inline]
fn run_row<'a>(
    state: fn(&Handler) -> Option<State>,
    keys: &mut dyn KeyspaceMut,
    arguments: Arguments<'a>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError<'a>> {
    reply.cluster_version = keys.cluster_version();
    match state(&resolve_in(arguments, reply.cluster_version)?.run) {
        Some(State::Change(run)) => run(arguments, keys, reply),
        Some(State::Look(run)) => run(arguments, keys, reply),
        Some(State::Answer(run)) => run(arguments, reply),
        None => Err(CommandError::NotHere(arguments.get(0))),
    }
}

fn answer<'a>(
    out: &mut Vec<u8>,
    end: usize,
    run: impl FnOnce(&mut Reply<'_>) -> Result<(), CommandError<'a>>,
) {
    let start = out.len();
    if let Err(refusal) = run(&mut Reply::neutral(out, end)) {
        out.truncate(start);
        refusal.write(&mut Reply::neutral(out, end));
    }
}

/// Executes a transaction and appends its neutral reply: an array of the commands' replies, or a
/// null array if a check fails and there are no commands for that case.
pub fn run_transaction(
    keys: &mut dyn KeyspaceMut,
    transaction: Transaction<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
) {
    let holds = transaction.checks().all(|check| holds(keys, &check));
    let Some((calls, end)) = begin(transaction, holds, out) else { return };
    for call in calls {
        keys.select(call.database());
        run_upto(end, Handler::state, keys, call, args, out);
    }
}

/// Runs a transaction that only reads, as [`run_transaction`] does.
pub fn look_at_all(
    keys: &dyn Keyspace,
    transaction: Transaction<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
) {
    let holds = transaction.checks().all(|check| holds(keys, &check));
    let Some((calls, end)) = begin(transaction, holds, out) else { return };
    calls.for_each(|call| look_upto(end, &*keys.of(call.database()), call, args, out));
}

/// Starts a transaction's reply. Returns the commands to execute and the output limit for their
/// replies, or `None` if the reply is complete.
fn begin<'a>(
    transaction: Transaction<'a>,
    holds: bool,
    out: &mut Vec<u8>,
) -> Option<(impl ExactSizeIterator<Item = Call<'a>> + use<'a>, usize)> {
    let calls = transaction.calls(holds);
    if !holds && calls.len() == 0 {
        out.extend_from_slice(b"*-1\r\n");
        return None;
    }
    let end = out.len() + REPLY_BYTES_MAX;
    Reply::neutral(out, end).array(calls.len());
    Some((calls, end))
}

/// Returns what `WATCH` remembers of a key with this version. One entry can write the same key in
/// two databases, so the version alone does not reveal a `SWAPDB`. The stamp adds the key set above
/// the 48 bits of a version.
pub(super) fn watch_stamp(keys: &dyn Keyspace, version: LogIndex) -> LogIndex {
    if keys.cluster_version() < HARDENED {
        return version;
    }
    LogIndex((u64::from(keys.key_set()) + 1) << 48 | version.0)
}

fn holds(keys: &dyn Keyspace, check: &Check<'_>) -> bool {
    let keys = keys.of(check.database);
    let found = keys.find(check.key);
    let none = LogIndex(0);
    match check.expected {
        Expected::Version(expected) => {
            let version = found.map_or(none, |found| found.version);
            expected == version || found.is_some() && expected == watch_stamp(&*keys, version)
        }
        Expected::CreatedBy(index) => found.map_or(none, |found| found.created) == index,
        Expected::Value(value) => found.is_some_and(|found| found.value == value),
        Expected::Exists(exists) => found.is_some() == exists,
    }
}
