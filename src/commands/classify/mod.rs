//! The properties of requests that the server and the core look up in the command table.

pub(crate) mod blocking;
pub(crate) mod memory;
pub(crate) mod observed;
pub mod pause;
pub mod reach;
pub(crate) mod read_only;
pub(crate) mod replies;
pub(crate) mod values;

use kvorum_protocol::command::{Call, Command, Op};
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::Args;

use crate::connection::CommandNumber;
use crate::keyspace::Target;
use crate::spec::flag::Flag;
use crate::spec::traits::{Reach, Role};
use crate::table::resolve;

fn any_call(request: &Request<'_>, test: impl FnMut(Call<'_>) -> bool) -> bool {
    let op = match *request {
        Request::Read(Read::Call(call)) => Op::Call(call),
        Request::Read(Read::Transaction(all)) => Op::Transaction(all),
        Request::Write(Command { op, .. }) => op,
        _ => return false,
    };
    any_call_of(&op, test)
}

#[inline(always)]
fn any_call_of(op: &Op<'_>, mut test: impl FnMut(Call<'_>) -> bool) -> bool {
    match *op {
        Op::Call(call) => test(call),
        Op::Transaction(all) => all.calls(true).chain(all.calls(false)).any(test),
        _ => false,
    }
}

/// Whether a request has a script, or a command on the whole keyspace. Reads only the names. One
/// group of a sharded store would answer such a request only in part.
#[must_use]
pub fn may_need_all_keys(request: &Request<'_>) -> bool {
    any_call(request, |call| {
        CommandNumber::of_call(call).row().is_some_and(|row| {
            matches!(row.about.reach, Reach::Also(Target::AllKeys | Target::Flush))
                || row.has(Flag::RunsScript)
                || row.about.role == Role::RunsAsUser
        })
    })
}

/// Returns the commands of a write that can change, rename or remove a hash or a JSON document in
/// database 0, and whether each can store one.
pub fn document_writes<'a>(op: &Op<'a>) -> impl Iterator<Item = (Call<'a>, bool)> + use<'a> {
    let (one, all) = match *op {
        Op::Call(call) => (Some(call), None),
        Op::Transaction(all) => (None, Some(all.calls(true))),
        _ => (None, None),
    };
    one.into_iter().chain(all.into_iter().flatten()).filter_map(|call| {
        let row = CommandNumber::of_call(call).row().filter(|row| row.has(Flag::Write))?;
        let has_fields = matches!(row.about.group, "hash" | "json") || row.name == "restore";
        let removes =
            matches!(row.name, "del" | "unlink" | "rename" | "set" | "flushdb" | "flushall");
        (call.database() == 0 && (has_fields || removes))
            .then_some((call, has_fields && row.grows_data()))
    })
}

/// Whether a write may run a script or a function, judged by the names of its commands alone.
#[inline]
#[must_use]
pub fn may_run_script(command: &Command<'_>) -> bool {
    any_call_of(&command.op, |call| {
        let Some(&[a, b, c, ..]) = call.iter().next() else { return false };
        matches!(&[a | 0x20, b | 0x20, c | 0x20], b"eva" | b"fca" | b"acl")
    })
}

/// Whether a majority must sync an entry before it is committed, whatever `--fsync` is. Other
/// systems act on these entries: on locks, revisions, users, and the owners of slots.
#[inline]
#[must_use]
pub fn needs_sync(command: &Command<'_>) -> bool {
    match command.op {
        Op::Call(_) | Op::Transaction(_) => any_call_of(&command.op, call_needs_sync),
        // The end of a lease passes a lock on.
        Op::Remove(removal) => removal.iter().any(|it| it.database == LEASES),
        Op::Membership(_) | Op::Raise { .. } => true,
        _ => false,
    }
}

fn call_needs_sync(call: Call<'_>) -> bool {
    const FAMILIES: [&[u8]; 9] = [
        b"acl", b"catalog", b"changes", b"config", b"consul", b"import", b"lease", b"lock",
        b"shard",
    ];
    let name = call.iter().next().unwrap_or_default();
    let is_script =
        || resolve(Args::new().load(call)).is_ok_and(|it| it.about.role == Role::RunsAsUser);
    call.is_etcd() || FAMILIES.iter().any(|it| name.eq_ignore_ascii_case(it)) && !is_script()
}

/// Whether a request runs a script or a function that declares no key.
#[must_use]
pub fn runs_keyless_script(request: &Request<'_>) -> bool {
    may_need_all_keys(request)
        && any_call(request, |call| {
            let mut args = Args::new();
            let args = args.load(call);
            resolve(args).is_ok_and(|row| row.has(Flag::RunsScript) && row.keys(args).count() == 0)
        })
}

/// Calls `each` for the keys whose values a request's reply may depend on. The reads of a script
/// are not known in advance, and come from its [trace](crate::ScriptTrace).
pub fn each_read_key(request: &Request<'_>, each: &mut dyn FnMut(&[u8])) {
    match request {
        Request::Read(Read::Get(key) | Read::Length(key)) => each(key),
        Request::Read(Read::GetMany(keys) | Read::Exists(keys)) => keys.iter().for_each(each),
        Request::Read(Read::Call(call)) => keys_of_call(*call, each),
        Request::Read(Read::Transaction(transaction)) => {
            transaction.calls(true).for_each(|call| keys_of_call(call, each));
        }
        Request::Write(command) => match command.op {
            Op::Call(call) => keys_of_call(call, each),
            Op::Transaction(transaction) => {
                transaction.calls(true).for_each(|call| keys_of_call(call, each));
            }
            _ => {}
        },
        _ => {}
    }
}

fn keys_of_call(call: Call<'_>, each: &mut dyn FnMut(&[u8])) {
    let mut args = Args::new();
    let args = args.load(call);
    let Ok(row) = resolve(args) else { return };
    if row.reads() && !row.has(Flag::RunsScript) {
        row.keys(args).for_each(|(at, _)| each(args.get(at)));
    }
}
