//! Permission denials, and `ACL LOG`, which lists the recent ones and failed authentications.

use std::collections::VecDeque;
use std::fmt;

use kvorum_protocol::resp::Reply;

/// The number of denials to keep, as in Redis.
const KEPT: usize = 128;

/// Identical denials within this time are merged into one entry.
const SAME_WITHIN_MS: u64 = 60_000;

/// The longest key or channel that is kept whole.
const OBJECT_BYTES_MAX: usize = 256;

/// The context in which a command was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// Outside a transaction.
    TopLevel,
    /// Inside `MULTI`.
    Multi,
}

#[derive(Debug)]
struct Entry {
    /// `None`: a login has failed.
    reason: Option<Reason>,
    context: Context,
    object: Box<[u8]>,
    user: Box<str>,
    count: u64,
    wall_ms: u64,
    /// The most recently denied connection.
    client: Box<str>,
}

/// The last denials, the newest one first.
#[derive(Debug, Default)]
pub struct Denials {
    entries: VecDeque<Entry>,
    /// The totals of failed logins, and of denied commands, keys and channels.
    pub(crate) totals: [u64; 4],
}

impl Denials {
    /// Notes that a user was denied something. `client` describes its connection.
    pub fn note(
        &mut self,
        denial: &Denial,
        context: Context,
        user: &str,
        client: &str,
        wall_ms: u64,
    ) {
        self.add(Some(denial.reason), context, &denial.object, user, client, wall_ms);
    }

    /// Notes that a login has failed.
    pub fn note_login(&mut self, user: &str, client: &str, wall_ms: u64) {
        self.add(None, Context::TopLevel, b"AUTH", user, client, wall_ms);
    }

    fn add(
        &mut self,
        reason: Option<Reason>,
        context: Context,
        object: &[u8],
        user: &str,
        client: &str,
        wall_ms: u64,
    ) {
        self.totals[match reason {
            None => 0,
            Some(Reason::Command | Reason::Database) => 1,
            Some(Reason::Key) => 2,
            Some(Reason::Channel) => 3,
        }] += 1;
        let object = &object[..object.len().min(OBJECT_BYTES_MAX)];
        let is_same = |entry: &Entry| {
            (entry.reason, entry.context, &*entry.object, &*entry.user)
                == (reason, context, object, user)
                && wall_ms.saturating_sub(entry.wall_ms) < SAME_WITHIN_MS
        };
        let same = self.entries.iter().position(is_same);
        let count = 1 + same.and_then(|at| self.entries.remove(at)).map_or(0, |entry| entry.count);
        self.entries.truncate(KEPT - 1);
        let (object, user, client) = (object.into(), user.into(), client.into());
        self.entries.push_front(Entry { reason, context, object, user, count, wall_ms, client });
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// The reply to `ACL LOG`: the newest `count` of the users that are shown.
    pub(crate) fn print(
        &self,
        count: usize,
        wall_ms: u64,
        is_shown: impl Fn(&str) -> bool,
        reply: &mut Reply<'_>,
    ) {
        let entries =
            Vec::from_iter(self.entries.iter().filter(|it| is_shown(&it.user)).take(count));
        reply.array(entries.len());
        for entry in entries {
            reply.map(7);
            reply.bulk(b"count");
            reply.unsigned(entry.count);
            let context = match entry.context {
                Context::TopLevel => "toplevel",
                Context::Multi => "multi",
            };
            let reason = match entry.reason {
                None => "auth",
                Some(Reason::Command) => "command",
                Some(Reason::Database) => "database",
                Some(Reason::Key) => "key",
                Some(Reason::Channel) => "channel",
            };
            // Tenths of a second, rounded down.
            let tenths = wall_ms.saturating_sub(entry.wall_ms) / 100;
            let age = format!("{}.{}", tenths / 10, tenths % 10);
            for (name, value) in [
                ("reason", reason.as_bytes()),
                ("context", context.as_bytes()),
                ("object", &entry.object),
                ("username", entry.user.as_bytes()),
                ("age-seconds", age.as_bytes()),
                ("client-info", entry.client.as_bytes()),
            ] {
                reply.bulk(name.as_bytes());
                reply.bulk(value);
            }
        }
    }
}

/// The kind of permission that a user lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The command.
    Command,
    /// One of its databases.
    Database,
    /// One of its keys.
    Key,
    /// One of its channels.
    Channel,
}

/// The error of a node that would deny a client by users that may be outdated.
pub const USERS_OUTDATED: &str = "cannot authenticate the client, because this node has no data or \
    no leader, and its users may be outdated; try again, or use another node";

/// The error of a remote client that has presented no password, while the server has none.
pub const PROTECTED_MODE: &str = "kvorum is running in protected mode, which serves only loopback \
    clients without a password; set a password with --password-file, or open the server to all \
    hosts with --protected-mode=false";

/// Why a command is refused before anything is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The client must authenticate first.
    LoginRequired,
    /// The client may need no authentication, but this node's users may be outdated.
    UsersOutdated,
    /// The client would need no authentication if it connected over loopback.
    ProtectedMode,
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
            Reason::Database => f.write_str("No permissions to access database"),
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
    pub(crate) fn explain(&self, reply: &mut Reply<'_>) {
        let (before, after): (&str, &str) = match self.reason {
            Reason::Command => ("run the '", "' command"),
            Reason::Database => ("access database ", ""),
            Reason::Key => ("access the '", "' key"),
            Reason::Channel => ("access the '", "' channel"),
        };
        let words = "This user has no permissions to ";
        reply.bulk(&[words.as_bytes(), before.as_bytes(), &self.object, after.as_bytes()].concat());
    }

    /// Returns the error that a script receives.
    pub(crate) fn to_script(&self) -> &'static str {
        match self.reason {
            Reason::Command => {
                "ERR The user executing the script can't run this command or subcommand"
            }
            Reason::Database => "ERR ACL failure in script: No permissions to access database",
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

/// The user of a connection that has not authenticated.
pub const DEFAULT: &str = "default";
