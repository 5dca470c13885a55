//! The requests that `CLIENT PAUSE` delays, and those that change it.

use kvorum_protocol::command::{Command, Op};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Args, Arguments};

use super::{any_call, any_call_of};
use crate::data::scripts::changes_no_keys;
use crate::keyspace::Keyspace;
use crate::spec::StateHandler;
use crate::spec::key_spec::KeyUse;
use crate::spec::traits::Role;
use crate::table::resolve;
use crate::words::is;

/// The commands with which operators, nodes and other groups manage the store.
const ADMINISTRATION: [&str; 4] = ["acl", "client", "config", "shard"];

/// Whether `CLIENT PAUSE WRITE` delays a request. As in Redis, that excludes a script with the flag
/// `no-writes`, and includes a read whose result Redis caches in the value.
#[must_use]
pub fn counts_as_write(request: &Request<'_>, keys: &dyn Keyspace) -> bool {
    match *request {
        Request::Write(Command { op: Op::Call(call), .. }) if call.is_etcd() => true,
        Request::Read(_) | Request::Write(Command { op: Op::Call(_) | Op::Transaction(_), .. }) => {
            any_call(request, |call| may_write(Args::new().load(call), keys))
        }
        Request::Write(Command { op, .. }) => !matches!(op, Op::OpenSession { .. }),
        _ => false,
    }
}

fn may_write(args: Arguments<'_>, keys: &dyn Keyspace) -> bool {
    let Ok(row) = resolve(args) else { return false };
    match row.run.state_alone() {
        Some(StateHandler::Write(_)) if row.about.role == Role::RunsAsUser => {
            let script = args.rest(3);
            !resolve(script).is_ok_and(|row| changes_no_keys(row, script, keys))
        }
        Some(StateHandler::Write(_)) => {
            !is_administration(args.get(0)) && !changes_no_keys(row, args, keys)
        }
        _ => row.about.keys.iter().any(|spec| spec.usage == KeyUse::ReadCached),
    }
}

/// Whether `CLIENT PAUSE ALL` delays a read.
#[must_use]
pub fn counts_as_read(read: &Read<'_>) -> bool {
    !matches!(read, Read::Call(call) if call.iter().next().is_some_and(is_administration))
}

fn is_administration(name: &[u8]) -> bool {
    ADMINISTRATION.iter().any(|it| is(name, it))
}

/// Whether a write may begin or end a pause.
#[inline(always)]
#[must_use]
pub fn changes_pause(op: &Op<'_>) -> bool {
    any_call_of(op, |call| call.iter().next().is_some_and(|name| is(name, "CLIENT")))
}

/// Whether a write is `CLIENT UNPAUSE`.
#[must_use]
pub fn ends_pause(op: &Op<'_>) -> bool {
    let Op::Call(call) = *op else { return false };
    resolve(Args::new().load(call)).is_ok_and(|row| row.name == "client|unpause")
}
