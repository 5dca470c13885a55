//! Redis ACLs: parses and prints a user's rules, and checks commands against them.
//!
//! A [`User`] has a root selector and optionally more. A command is allowed if one selector allows
//! it with all its keys and channels. The command table defines each command's keys, their use and
//! its categories. Rules are kept in the order given, and the last rule that matches a command
//! wins.
//!
//! Requests of the other protocols map to commands ([`User::permits_request`]), so the same rules
//! apply to them. Scripts run with their sender's permissions ([`in_name_of`]).

mod access;
pub(crate) mod commands;
mod denials;
mod etcd;
mod requests;
mod selector;
mod sentinel;
mod user;

pub use crate::data::leases::owners::uses_leases;
pub use denials::{Context, Denials};
pub use etcd::{EtcdGrants, EtcdUse, Grant, ROLE_PREFIX, ROOT_ROLE};
pub use requests::in_name_of;
pub use sentinel::is_sentinel_query;
pub(super) use user::modifier_version;
pub use user::{ModifierError, User};

use std::fmt;

use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::resp::{Arguments, Reply};

use crate::table::absent::absent_rows;
use crate::table::spec::CommandSpec;
use crate::table::{named, resolve};
use crate::words::is;

/// The user of a connection that has not authenticated.
pub const DEFAULT: &str = "default";

/// The categories of Redis 7.0, in its order.
pub(super) const CATEGORIES: [&str; 21] = [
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
    let has_arrays = Rules::of(cluster_version).has_arrays;
    CATEGORIES.into_iter().chain(has_arrays.then_some("array")).collect()
}

/// The kind of permission that a user lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The command.
    Command,
    /// One of its keys.
    Key,
    /// One of its channels.
    Channel,
}

/// Why a command is refused before anything is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The client must authenticate first.
    LoginRequired,
    /// The user lacks permission.
    Denied(Denial),
}

/// A permission denial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The kind of `object`.
    pub reason: Reason,
    /// The denied command (`get`, `client|id`), key or channel.
    pub object: Box<[u8]>,
}

impl fmt::Display for Denial {
    /// Uses Redis's text, which omits the key or channel because third parties may see the error.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            Reason::Command => {
                let name = String::from_utf8_lossy(&self.object);
                write!(f, "this user has no permissions to run the '{name}' command")
            }
            Reason::Key => f.write_str(
                "this user has no permissions to access one of the keys used as arguments",
            ),
            Reason::Channel => f.write_str(
                "this user has no permissions to access one of the channels used as arguments",
            ),
        }
    }
}

impl Denial {
    /// Appends the reply of `ACL DRYRUN`.
    pub(super) fn explain(&self, reply: &mut Reply<'_>) {
        let (before, after): (&str, &str) = match self.reason {
            Reason::Command => ("run the '", "' command"),
            Reason::Key => ("access the '", "' key"),
            Reason::Channel => ("access the '", "' channel"),
        };
        let words = "This user has no permissions to ";
        reply.bulk(&[words.as_bytes(), before.as_bytes(), &self.object, after.as_bytes()].concat());
    }

    /// Returns the error that a script receives.
    pub(super) fn to_script(&self) -> &'static str {
        match self.reason {
            Reason::Command => {
                "ERR The user executing the script can't run this command or subcommand"
            }
            Reason::Key => {
                "ERR The user executing the script can't access at least one of the keys \
                 mentioned in the command arguments"
            }
            Reason::Channel => {
                "ERR The user executing the script can't publish to the channel mentioned in the \
                 command"
            }
        }
    }
}

/// Authorizes a RESP command, and returns the refusal, if any. `user` is `None` if the connection
/// must still authenticate. Unknown commands pass here and fail in dispatch.
#[must_use]
pub fn authorize(user: Option<&User>, args: Arguments<'_>) -> Option<Refusal> {
    let row = resolve(args).ok()?;
    if row.is_for_all() {
        return None;
    }
    let Some(user) = user else { return Some(Refusal::LoginRequired) };
    user.permits_row(row, args, NEWEST).err().map(Refusal::Denied)
}

/// Answers `redis.acl_check_cmd`: whether the user of a script may run a command, or `None` if the
/// command is unknown. A script without a user may run everything.
#[must_use]
pub fn check_command(
    user: Option<&User>,
    args: Arguments<'_>,
    cluster_version: u16,
) -> Option<bool> {
    let row = match named(args, cluster_version) {
        Ok((_, row)) => *row,
        Err(_) => absent_row(args, cluster_version)?,
    };
    let Some(user) = user else { return Some(true) };
    let is_permitted = user.permits_row(&row, args, cluster_version).is_ok();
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
