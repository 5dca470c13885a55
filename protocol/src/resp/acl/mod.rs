//! Users and their rights, as Redis has them in its ACL: what a rule means, how a user is printed,
//! and whether it may run a command with these arguments.
//!
//! A [`User`] has the rules of a first selector and perhaps more of them; a command passes when one
//! of them allows it, with all its keys and channels. Which arguments are keys and what happens to
//! them, and in which categories a command is, its row in the table says. The rules are kept in the
//! order in which they were given, and the last one that speaks of a command counts.
//!
//! What other protocols ask for amounts to commands, too ([`User::permits_request`]); so one set of
//! rules holds for all of them. Scripts run with the rights of who sent them ([`in_name_of`]).

mod access;
mod denials;
mod requests;
mod selector;
mod user;

pub use super::commands::leases::owners::uses_leases;
pub use denials::{Context, Denials};
pub use requests::in_name_of;
pub(super) use user::modifier_version;
pub use user::{ModifierError, User};

use super::args::Arguments;
use super::commands::row::Row;
use super::commands::words::is;
use super::commands::{absent_rows, named, resolve};
use super::encode::Reply;
use crate::cluster_version::{HARDENED, NEWEST};
use std::fmt;

/// The user that a connection has before it logs in.
pub const DEFAULT: &str = "default";

/// All categories, in the order of Redis.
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

/// What a user lacks the right to.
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
    /// Who asks has to log in first.
    LoginRequired,
    /// The user may not do that.
    Denied(Denial),
}

/// What was denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// What it is.
    pub reason: Reason,
    /// Which command (`get`, `client|id`), key or channel.
    pub object: Box<[u8]>,
}

impl fmt::Display for Denial {
    /// As Redis says it, without the key or channel: an error may be seen by others.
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
    /// What `ACL DRYRUN` says.
    pub(super) fn explain(&self, reply: &mut Reply<'_>) {
        let (before, behind): (&str, &str) = match self.reason {
            Reason::Command => ("run the '", "' command"),
            Reason::Key => ("access the '", "' key"),
            Reason::Channel => ("access the '", "' channel"),
        };
        let words = "This user has no permissions to ";
        reply
            .bulk(&[words.as_bytes(), before.as_bytes(), &self.object, behind.as_bytes()].concat());
    }

    /// What a script is told whose user may not do that.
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

/// Whether a command of a RESP client is refused; `user` is `None` before a login that is needed.
/// What is no command is refused later, in other words.
#[must_use]
pub fn judge(user: Option<&User>, args: Arguments<'_>) -> Option<Refusal> {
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
    Some(match cluster_version >= HARDENED {
        true => is_permitted || row.is_for_all(),
        false => is_permitted && row.takes(args.len()),
    })
}

/// Returns the command or subcommand of Redis that `args` name and kvorum lacks.
fn absent_row(args: Arguments<'_>, cluster_version: u16) -> Option<Row> {
    let rows = || absent_rows(cluster_version);
    let mut name = args.get(0).to_vec();
    if name.contains(&b'|') {
        return None;
    }
    let is_parent = |row: Row| row.parent_name().is_some_and(|parent| is(&name, parent));
    if args.len() > 1 && rows().any(is_parent) {
        name = [&name, args.get(1)].join(&b'|');
    }
    rows().find(|row| is(&name, row.name))
}
