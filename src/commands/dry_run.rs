//! Executes a write without storing anything, to find out whether it would change the state.
//!
//! The command's own handler runs, so the reply is the one that its log entry would have. A dry run
//! may always report a change: the write is then logged as usual.

use kvorum_protocol::command::{Call, Op, Transaction};
use kvorum_protocol::limits::{DATABASES, REPLY_BYTES_MAX};
use kvorum_protocol::resp::{Args, Arguments};

use crate::connection::CommandNumber;
use crate::keyspace::KeyspaceMut;
use crate::run::{begin, holds, run_within};
use crate::spec::flag::Flag;
use crate::spec::traits::{Reach, Role};
use crate::spec::{CommandSpec, Handler, StateHandler};
use crate::table::{resolve, resolve_in};
use crate::words::is;

/// A command that needs more work, in the units of scripts, is logged instead.
const WORK_MAX: usize = 1 << 20;

/// These change their key or send a message unless they fail, so they skip the dry run.
const ALWAYS_WRITE: [CommandNumber; 21] = {
    use CommandNumber as N;
    [
        N::of("append"),
        N::of("decr"),
        N::of("decrby"),
        N::of("getset"),
        N::of("hincrby"),
        N::of("hincrbyfloat"),
        N::of("hmset"),
        N::of("hset"),
        N::of("incr"),
        N::of("incrby"),
        N::of("incrbyfloat"),
        N::of("lpush"),
        N::of("mset"),
        N::of("pfmerge"),
        N::of("psetex"),
        N::of("publish"),
        N::of("restore"),
        N::of("rpush"),
        N::of("setex"),
        N::of("spublish"),
        N::of("zincrby"),
    ]
};

/// These do so too, unless an argument from a position on is one of their conditions.
const WRITE_WITHOUT: [(CommandNumber, usize, &[&str]); 4] = [
    (CommandNumber::of("set"), 3, &["NX", "XX", "IFEQ", "IFNE", "IFDEQ", "IFDNE"]),
    (CommandNumber::of("json.set"), 4, &["NX", "XX"]),
    (CommandNumber::of("mcset"), 3, &["ADD", "REPLACE", "APPEND", "PREPEND", "CAS"]),
    (CommandNumber::of("xadd"), 2, &["NOMKSTREAM"]),
];

/// A keyspace that stores nothing, and only notes that it was to be changed.
pub trait DryKeyspace: KeyspaceMut {
    /// Whether a command has changed it, or has seen something that its entry would not see.
    fn has_changed(&self) -> bool;

    /// Calls `run` with an overlay, on which a command sees its own changes.
    fn with_overlay(&mut self, run: &mut dyn FnMut(&mut dyn KeyspaceMut));
}

/// The keyspace on which a command's dry run executes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// For a command that never reads what it has written.
    Plain,
    Overlay,
}

/// Returns `None` for a command whose effects can go beyond keys and scripts.
fn target(row: &CommandSpec, args: Arguments<'_>) -> Option<Target> {
    let uses_only_keys = row.is_for_scripts()
        || row.about.blocking.is_some()
        || row.name.starts_with("mc") && !row.about.keys.is_empty();
    match row.run.state_alone()? {
        _ if row.has(Flag::RunsScript) => Some(Target::Plain),
        _ if matches!(row.about.role, Role::WritingScript | Role::UsesKeysByVerb) => {
            (!row.name.starts_with("function|")).then_some(Target::Plain)
        }
        _ if row.about.role == Role::RunsAsUser => {
            resolve(args.rest(3)).ok()?.has(Flag::RunsScript).then_some(Target::Plain)
        }
        StateHandler::Write(_) => {
            (uses_only_keys && row.about.reach == Reach::Keys).then_some(Target::Overlay)
        }
        StateHandler::Read(_) => uses_only_keys.then_some(Target::Plain),
        StateHandler::Answer(_) => Some(Target::Plain),
    }
}

/// Returns a hash of a write's command or script, or `None` if a dry run is certainly in vain.
#[inline]
#[must_use]
pub fn dry_run_class(op: &Op<'_>) -> Option<usize> {
    match *op {
        Op::Delete { .. } | Op::DeleteMany(_) => Some(0),
        Op::Call(call) if call.is_etcd() => {
            matches!(call.iter().next()?, b"etcd.txn" | b"etcd.delete").then_some(1)
        }
        Op::Call(call) => class_of(call),
        // Its writes may have failed preconditions.
        Op::Transaction(all) if all.checks().next().is_some() => Some(2),
        Op::Transaction(all) => {
            all.calls(true).try_fold(0, |sum: usize, call| Some(sum.wrapping_add(class_of(call)?)))
        }
        _ => None,
    }
}

fn class_of(call: Call<'_>) -> Option<usize> {
    let number = CommandNumber::of_call(call);
    let is_unconditional = |&(command, from, conditions): &(_, usize, &[&str])| {
        let is_condition = |word| conditions.iter().any(|name| is(word, name));
        command == number && !call.iter().skip(from).any(is_condition)
    };
    if ALWAYS_WRITE.contains(&number) || WRITE_WITHOUT.iter().any(is_unconditional) {
        return None;
    }
    let row = number.row()?;
    let script = match row.about.role {
        Role::RunsAsUser => call.iter().nth(4),
        _ => call.iter().nth(1).filter(|_| row.has(Flag::RunsScript)),
    };
    let script = script.unwrap_or_default().iter().rev().take(16);
    Some(script.fold(usize::from(number.0), |hash, byte| hash.rotate_left(3) ^ usize::from(*byte)))
}

/// Executes a call and appends its neutral reply. Returns false if it may change the state.
pub fn run_dry(
    keys: &mut dyn DryKeyspace,
    call: Call<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
) -> bool {
    run_call(keys, call, Handler::state_alone, args, out.len() + REPLY_BYTES_MAX, out)
}

/// Like [`run_dry`], for a transaction.
pub fn run_dry_transaction(
    keys: &mut dyn DryKeyspace,
    transaction: Transaction<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
) -> bool {
    let holds = transaction.checks().all(|check| holds(keys, &check));
    let is_unchanged = begin(transaction, holds, out).is_none_or(|(mut calls, end)| {
        calls.all(|call| run_call(keys, call, Handler::state, args, end, out))
    });
    is_unchanged && !keys.has_changed()
}

fn run_call(
    keys: &mut dyn DryKeyspace,
    call: Call<'_>,
    state: fn(&Handler) -> Option<StateHandler>,
    args: &mut Args,
    end: usize,
    out: &mut Vec<u8>,
) -> bool {
    let args = args.load(call);
    let row = resolve_in(args, keys.cluster_version()).ok().filter(|_| call.database() < DATABASES);
    let Some(target) = row.and_then(|row| target(row, args)) else { return false };
    keys.select(call.database());
    let mut is_complete = false;
    let mut run = |keys: &mut dyn KeyspaceMut| {
        is_complete = run_within(end, WORK_MAX, state, keys, args, out);
    };
    match target {
        Target::Plain => run(keys),
        Target::Overlay => keys.with_overlay(&mut run),
    }
    is_complete && !keys.has_changed()
}
