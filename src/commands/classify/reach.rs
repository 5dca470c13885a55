//! The parts of a sharded store that a request touches.

use kvorum_protocol::command::{Call, Command, Op, Transaction};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Args, Arguments};
use kvorum_protocol::shards::{hash_slot, slot_of_lease};

use crate::data::leases;
pub use crate::keyspace::Target;
use crate::spec::CommandSpec;
use crate::spec::flag::Flag;
use crate::spec::traits::{Reach, Role};
use crate::table::plain::PlainCommand;
use crate::table::{resolve, resolve_in};

/// Returns the slot of a common request with one key, which is its only [target](each_target).
#[inline(always)]
#[must_use]
pub fn only_slot(request: &Request<'_>, cluster_version: u16) -> Option<u16> {
    let call = match request {
        Request::Read(Read::Get(key)) => return Some(hash_slot(key)),
        Request::Read(Read::Call(call)) => *call,
        Request::Write(command) => match command.op {
            Op::Set { key, .. } => return Some(hash_slot(key)),
            Op::Call(call) if !call.is_etcd() => call,
            _ => return None,
        },
        _ => return None,
    };
    PlainCommand::only_key(call, cluster_version).map(hash_slot)
}

/// Calls `each` for the parts that a request touches under a cluster version. A script may touch
/// further parts, which are checked while it runs. `args` is a scratch buffer.
#[inline]
pub fn each_target(
    request: &Request<'_>,
    cluster_version: u16,
    args: &mut Args,
    each: &mut dyn FnMut(Target),
) {
    let mut slot = |key: &[u8]| each(Target::Slot(hash_slot(key)));
    match *request {
        Request::Read(Read::Get(key) | Read::Length(key)) => slot(key),
        Request::Read(Read::GetMany(keys) | Read::Exists(keys)) => keys.iter().for_each(slot),
        Request::Read(Read::Call(call)) => of_call(call, cluster_version, args, each),
        Request::Read(Read::Transaction(all)) => of_transaction(all, cluster_version, args, each),
        Request::Write(command) => match command.op {
            Op::Set { key, .. } | Op::Delete { key } => slot(key),
            Op::SetMany(pairs) => pairs.iter().for_each(|(key, _)| slot(key)),
            Op::DeleteMany(keys) => keys.iter().for_each(slot),
            Op::Call(call) if call.is_etcd() => {}
            Op::Call(call) => of_call(call, cluster_version, args, each),
            Op::Transaction(all) => of_transaction(all, cluster_version, args, each),
            Op::Noop | Op::OpenSession { .. } | Op::Remove(_) => {}
            Op::Membership(_) | Op::Raise { .. } => {}
        },
        _ => {}
    }
}

/// Whether a write, or a read without a [target](each_target), concerns the applications' data, as
/// `SCAN` and `FUNCTION LOAD` do.
#[cold]
#[must_use]
pub fn uses_data(request: &Request<'_>) -> bool {
    let call = match *request {
        Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. }) => {
            call
        }
        Request::Read(Read::Transaction(_)) => return true,
        Request::Write(Command { op, .. }) => return !matches!(op, Op::OpenSession { .. }),
        _ => return false,
    };
    resolve(Args::new().load(call)).is_ok_and(|row| {
        // The other commands lack these flags, so that `+@write` does not grant them.
        [Flag::Write, Flag::ReadOnly].iter().any(|flag| row.has(*flag))
            || matches!(row.about.role, Role::RunsAsUser | Role::ReplicatesSettings)
            || row.about.group == "scripting"
            || row.name.starts_with("catalog|")
    })
}

fn of_transaction(
    transaction: Transaction<'_>,
    cluster_version: u16,
    args: &mut Args,
    each: &mut dyn FnMut(Target),
) {
    transaction.checks().for_each(|check| each(Target::Slot(hash_slot(check.key))));
    for call in transaction.calls(true).chain(transaction.calls(false)) {
        of_call(call, cluster_version, args, each);
    }
}

fn of_call(call: Call<'_>, cluster_version: u16, args: &mut Args, each: &mut dyn FnMut(Target)) {
    let args = args.load(call);
    let Ok(row) = resolve_in(args, cluster_version) else { return };
    if row.about.role != Role::RunsAsUser {
        return of_command(row, args, cluster_version, each);
    }
    if let Ok(row) = resolve_in(args.rest(3), cluster_version) {
        of_command(row, args.rest(3), cluster_version, each);
    }
}

/// Calls `each` for the parts that one command touches.
pub(crate) fn of_command(
    row: &CommandSpec,
    args: Arguments<'_>,
    cluster_version: u16,
    each: &mut dyn FnMut(Target),
) {
    if row.hides_keys(args, cluster_version) {
        return;
    }
    if let Role::UsesLeases(count) = row.about.role {
        let ids = args.from(2).take(count).filter_map(|word| leases::id(word).ok());
        ids.for_each(|id| each(slot_of_lease(id).map_or(Target::RootLease, Target::Slot)));
    }
    row.keys(args).for_each(|(at, _)| each(Target::Slot(hash_slot(args.get(at)))));
    if row.about.reads_unnamed_keys.is_some_and(|reads| reads(args)) {
        each(Target::UnnamedKeys);
    }
    match row.about.reach {
        Reach::Keys => {}
        Reach::Also(target) => each(target),
        // An empty argument deletes the stored position, which is allowed during a move.
        Reach::Position(at) if args.get(at).is_empty() => {}
        Reach::Position(_) => each(Target::Import),
    }
}
