//! Redis ACLs: parses and prints a user's rules, and checks commands against them.
//!
//! A [`User`] has a root selector and optionally more. A command is allowed if one selector allows
//! it with all its keys and channels. The command table defines each command's keys, their use and
//! its categories. Rules are kept in the order given, and the last rule that matches a command
//! wins.
//!
//! Requests of the other protocols map to commands ([`User::permits_request`]), so the same rules
//! apply to them. Scripts run with their sender's permissions ([`in_name_of`]).

pub(crate) mod commands;
mod databases;
mod etcd;
mod internal;
pub(crate) mod leases;
mod names;
mod requests;
mod search;
mod selector;
mod sentinel;
mod usage;
mod user;

pub use crate::denials::{Context, DEFAULT, Denial, Denials, Reason, Refusal};
pub use crate::denials::{PROTECTED_MODE, USERS_OUTDATED};
pub use commands::{administers, changed_default, is_malformed_setuser};
pub use etcd::{EtcdGrants, EtcdUse, Grant, ROLE_PREFIX, ROOT_ROLE};
pub use leases::uses_leases;
pub use requests::in_name_of;
pub use sentinel::is_sentinel_query;
pub use usage::Usage;
pub(crate) use user::modifier_version;
pub use user::{ModifierError, PASSWORD_FILE, User};

use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::resp::Arguments;

use crate::keyspace::Permissions;
use crate::spec::CommandSpec;
use crate::table::absent::absent_rows;
use crate::table::{named, resolve};
use crate::words::is;

/// The categories of Redis 7.0, in its order.
const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Returns the categories that `ACL CAT` knows under a cluster version.
fn categories_in(cluster_version: u16) -> Vec<&'static str> {
    let Rules { has_arrays, has_modules, .. } = Rules::of(cluster_version);
    let modules = ["json", "bloom", "search"].into_iter().filter(|_| has_modules);
    CATEGORIES.into_iter().chain(has_arrays.then_some("array")).chain(modules).collect()
}

/// Authorizes a RESP command, and returns the refusal, if any. `user` is `None` if the connection
/// must still authenticate. Unknown commands pass here and fail in dispatch.
#[must_use]
pub fn authorize(user: Option<&User>, args: Arguments<'_>, database: u8) -> Option<Refusal> {
    let row = resolve(args).ok()?;
    if row.is_for_all() {
        return None;
    }
    let Some(user) = user else { return Some(Refusal::LoginRequired) };
    user.permits_row(row, args, database, NEWEST).err().map(Refusal::Denied)
}

/// Answers `redis.acl_check_cmd`: whether the user of a script may run a command, or `None` if the
/// command is unknown. A script without a user may run everything.
#[must_use]
pub fn check_command(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    database: u8,
    cluster_version: u16,
) -> Option<bool> {
    let row = match named(args, cluster_version) {
        Ok((_, row)) => *row,
        Err(_) => absent_row(args, cluster_version)?,
    };
    let Some(user) = user else { return Some(true) };
    let is_permitted = user.permits_in(args, database, cluster_version).is_ok();
    Some(match Rules::of(cluster_version).has_redis_acl {
        true => is_permitted || row.is_for_all(),
        false => is_permitted && row.takes(args.len()),
    })
}

/// Returns the command or subcommand of Redis that `args` name and kvorum lacks.
fn absent_row(args: Arguments<'_>, cluster_version: u16) -> Option<CommandSpec> {
    let rows = || absent_rows(cluster_version);
    let mut name = args.get(0).to_vec();
    if name.contains(&b'|') {
        return None;
    }
    let is_parent = |row: CommandSpec| row.parent_name().is_some_and(|parent| is(&name, parent));
    if args.len() > 1 && rows().any(is_parent) {
        name = [&name, args.get(1)].join(&b'|');
    }
    rows().find(|row| is(&name, row.name))
}

impl Permissions for User {
    fn permits_in(
        &self,
        args: Arguments<'_>,
        database: u8,
        cluster_version: u16,
    ) -> Result<(), Denial> {
        let check = |row: &CommandSpec| self.permits_row(row, args, database, cluster_version);
        match named(args, cluster_version) {
            Ok((_, row)) => check(row),
            Err(_) => absent_row(args, cluster_version).as_ref().map_or(Ok(()), check),
        }
    }

    fn is_administrator(&self) -> bool {
        self.permits_administration().is_ok()
    }

    fn may_read(&self, database: u8, key: &[u8]) -> bool {
        User::may_read(self, database, key)
    }

    fn may_read_index(&self, prefixes: &[Vec<u8>]) -> bool {
        User::may_read_index(self, prefixes)
    }
}
