//! Classifies the writes that are refused while `kvorum import` follows a Redis. The next full copy
//! would erase them, and the source's later commands would compute other results.

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::{Call, Op};
use kvorum_protocol::resp::Args;

use crate::keyspace::Target;
use crate::spec::CommandSpec;
use crate::spec::flag::Flag;
use crate::spec::traits::{Reach, Role};
use crate::table::{find, resolve_in};
use crate::words::is;

/// Starts the name of each import position of a followed Redis.
pub const FOLLOWED_PREFIX: &str = "redis-";

/// Returns whether an entry changes keys or functions, and is not from the import of a followed
/// Redis. Both branches of a transaction count. A script does not, because its commands are checked
/// as it calls them.
#[must_use]
pub fn conflicts_with_import(op: &Op<'_>, cluster_version: u16, args: &mut Args) -> bool {
    let mut conflicts = |call: Call<'_>| {
        let mut args = args.load(call);
        if resolve_in(args, cluster_version).is_ok_and(|row| row.about.role == Role::RunsAsUser) {
            args = args.rest(3);
        }
        resolve_in(args, cluster_version).is_ok_and(changes_data)
    };
    match *op {
        Op::Set { .. } | Op::SetMany(_) | Op::Delete { .. } | Op::DeleteMany(_) => true,
        Op::Call(call) => !call.is_etcd() && conflicts(call),
        Op::Transaction(transaction) => [true, false].into_iter().any(|holds| {
            match transaction.calls(holds).next().and_then(advanced_name) {
                Some(name) => !name.starts_with(FOLLOWED_PREFIX.as_bytes()),
                None => transaction.calls(holds).any(&mut conflicts),
            }
        }),
        Op::OpenSession { .. } | Op::Membership(_) | Op::Noop => false,
        Op::Remove(_) | Op::Raise { .. } => false,
    }
}

/// Returns whether an entry may record an import position.
#[inline(always)]
#[must_use]
pub fn may_begin_import(op: &Op<'_>) -> bool {
    match *op {
        Op::Call(call) => advanced_name(call).is_some(),
        Op::Transaction(transaction) => {
            let mut calls = transaction.calls(true).chain(transaction.calls(false));
            calls.any(|call| advanced_name(call).is_some())
        }
        _ => false,
    }
}

/// Returns the name of the position if a call is `IMPORT ADVANCE`.
#[inline(always)]
fn advanced_name(call: Call<'_>) -> Option<&[u8]> {
    let mut words = call.iter();
    let mut is_next = |name| words.next().is_some_and(|word| is(word, name));
    (call.len() == 6 && is_next("IMPORT") && is_next("ADVANCE")).then(|| words.next())?
}

/// Returns whether the command with this full name, `set` or `function|load`, changes data.
#[must_use]
pub fn is_write_command(full_name: &[u8]) -> bool {
    find(full_name, NEWEST).is_some_and(changes_data)
}

/// Returns whether a command changes keys or functions. The end of a lease counts as expiry.
pub(crate) fn changes_data(row: &CommandSpec) -> bool {
    let is_of_leases =
        matches!(row.about.role, Role::GrantsLease | Role::UsesLeases(_) | Role::UsesConsulSession);
    let names_data = !row.about.keys.is_empty() || row.about.reach == Reach::Also(Target::Flush);
    row.has(Flag::Write) && (names_data || !(is_of_leases || row.has(Flag::Admin)))
}
