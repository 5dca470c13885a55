//! Transaction commands: `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::{Call, Command, Op};
use kvorum_protocol::limits::{CHECKS_MAX, Limits};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Arguments, Reply, Shape};
use kvorum_protocol::types::LogIndex;

use crate::admin::connection::CONNECTION;
use crate::command_error::{Checked, CommandError};
use crate::connection::ConnectionState;
use crate::connection::queue::Exec;
use crate::effects::Action;
use crate::keyspace::{Keyspace, peek};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{About, CommandSpec, Handler, KEY, StateHandler, many, row};

/// Marks the stamp of a missing key.
const MISSING: u64 = 1 << 62;

const TRANSACTION: About = About {
    flags: &[
        Flag::NoScript,
        Flag::Loading,
        Flag::Stale,
        Flag::Fast,
        Flag::AllowBusy,
        Flag::NotQueued,
    ],
    categories: &["@fast", "@transaction"],
    group: "transactions",
    ..CONNECTION
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("multi", 1, Handler::Session(multi, None), TRANSACTION)
        .summary("Starts a transaction, whose commands are queued until EXEC.")
        .since("1.2.0"),
    row("exec", 1, Handler::SessionRequest(exec, None), TRANSACTION)
        .summary("Executes the queued commands atomically.")
        .flags(&[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::SkipSlowLog, Flag::NotQueued])
        .categories(&["@slow", "@transaction"])
        .since("1.2.0")
        .complexity("Depends on commands in the transaction"),
    row("discard", 1, Handler::Session(discard, None), TRANSACTION)
        .summary("Discards the queued commands.")
        .since("2.0.0")
        .complexity("O(N), when N is the number of queued commands"),
    row(
        "watch",
        -2,
        Handler::SessionRequest(watch, Some(StateHandler::Read(versions))),
        TRANSACTION,
    )
    .summary("Makes EXEC fail if one of the keys changes before it.")
    .key_specs(&[KeySpec::range(1, -1, 1, KeyUse::Inspect)])
    .needs_values(|_| false)
    .since("2.2.0")
    .complexity("O(1) for every key.")
    .arguments(&[many(KEY)]),
    row("unwatch", 1, Handler::Session(unwatch, Some(StateHandler::Answer(done))), TRANSACTION)
        .summary("Stops watching all keys.")
        .flags(&[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::AllowBusy])
        .since("2.2.0"),
];

fn multi(_: Arguments<'_>, session: &mut ConnectionState, reply: &mut Reply<'_>) -> Checked {
    session.begin_transaction()?;
    reply.simple("OK");
    Ok(())
}

fn discard(_: Arguments<'_>, session: &mut ConnectionState, reply: &mut Reply<'_>) -> Checked {
    if !session.is_in_transaction() {
        return Err(CommandError::NoMulti("DISCARD"));
    }
    session.forget_transaction();
    reply.simple("OK");
    Ok(())
}

fn unwatch(args: Arguments<'_>, session: &mut ConnectionState, reply: &mut Reply<'_>) -> Checked {
    session.forget_transaction();
    done(args, reply)
}

/// A queued `UNWATCH` has nothing to do, because `EXEC` clears the watched keys.
fn done(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.simple("OK");
    Ok(())
}

fn exec<'a>(
    _: Arguments<'a>,
    session: &mut ConnectionState,
    _: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    let request = match session.transaction(scratch)? {
        Exec::Write(transaction) => Request::Write(Command::new(Op::Transaction(transaction))),
        Exec::Read(transaction) => Request::Read(Read::Transaction(transaction)),
        Exec::Later => return Ok(Action::Later),
    };
    if session.queue.as_ref().is_some_and(|queue| queue.has_failed_watch()) {
        return Err(CommandError::Words(
            "EXECABORT Transaction discarded because WATCH has failed.",
        ));
    }
    Ok(Action::Request { request, shape: Shape::Exec })
}

fn watch<'a>(
    args: Arguments<'a>,
    session: &mut ConnectionState,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    if session.is_in_transaction() {
        return Err(CommandError::WatchInMulti);
    }
    if !session.may_watch(args.len() - 1) {
        let (limit, unit) = (CHECKS_MAX, "watched keys");
        return Err(CommandError::TransactionTooLarge { limit, unit, remedy: "split it" });
    }
    scratch.clear();
    Call::encode(session.database(), args.from(0), scratch);
    let call = Call::written(scratch);
    kvorum_protocol::catalog::check_call(call, limits).map_err(CommandError::OverLimit)?;
    Ok(Action::Request { request: Request::Read(Read::Call(call)), shape: Shape::Watch })
}

/// Returns the stamp of each key, which `EXEC` compares later.
fn versions(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.array(args.len() - 1);
    for key in args.from(1) {
        reply.unsigned(peek(keys, key).map_or(0, |found| watch_stamp(keys, found.version).0));
    }
    Ok(())
}

/// Returns what `WATCH` remembers of a key with this version. One entry can write the same key in
/// two databases, so the version alone does not reveal a `SWAPDB`. The stamp adds the key set above
/// the 48 bits of a version. A swap counts as a write, because a second one can revert it.
fn watch_stamp(keys: &dyn Keyspace, version: LogIndex) -> LogIndex {
    let rules = Rules::of(keys.cluster_version());
    if !rules.watch_detects_swaps {
        return version;
    }
    let swapped = if rules.watch_detects_passing_keys { keys.last_swap() } else { LogIndex(0) };
    LogIndex((u64::from(keys.key_set()) + 1) << 48 | version.max(swapped).0)
}

/// Returns the stamp of a key that has been missing since an entry.
#[must_use]
pub fn missing_stamp(since: LogIndex) -> LogIndex {
    LogIndex(MISSING | since.0)
}

/// Whether a key has the expected version or stamp.
pub(crate) fn has_version(keys: &dyn Keyspace, key: &[u8], expected: LogIndex) -> bool {
    match peek(keys, key) {
        Some(found) => expected == found.version || expected == watch_stamp(keys, found.version),
        None if expected.0 & MISSING == 0 => expected == LogIndex(0),
        None => {
            Rules::of(keys.cluster_version()).watch_detects_passing_keys
                && !keys.may_have_existed(key, LogIndex(expected.0 & !MISSING))
        }
    }
}
