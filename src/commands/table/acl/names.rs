//! The names that a user is shown. It sees a key if it [may read](User::may_read) it, an index if
//! it may read all its keys, and a channel if it may subscribe to it.

use kvorum_protocol::limits::DATABASES;

use super::User;
use crate::spec::CommandSpec;
use crate::words::database;

impl User {
    /// Whether the user may read all keys with a prefix.
    fn may_read_prefix(&self, database: u8, prefix: &[u8]) -> bool {
        self.all_selectors()
            .any(|it| it.databases.has(database) && it.permits_prefix(prefix, false))
    }

    /// Whether the user may read all keys of all databases.
    #[must_use]
    pub fn may_read_all(&self) -> bool {
        (0..DATABASES).all(|database| self.may_read_prefix(database, b""))
    }

    /// Whether the user may read all keys of a search index with these prefixes.
    #[must_use]
    pub fn may_read_index(&self, prefixes: &[Vec<u8>]) -> bool {
        prefixes.iter().all(|prefix| self.may_read_prefix(0, prefix))
    }

    /// Whether the user sees a channel. The name of a keyspace channel contains that of a key.
    #[must_use]
    pub fn sees_channel(&self, channel: &[u8]) -> bool {
        self.permits_channel(channel, false)
            && notified_key(channel).is_none_or(|(database, key)| self.may_read(database, key))
    }

    /// Whether the user sees the connections and the denials of other users.
    #[must_use]
    pub fn sees_other_users(&self) -> bool {
        self.may_read_all() || self.permits_administration().is_ok()
    }

    /// Whether a command could list a name that the user does not see.
    pub(super) fn needs_filter(&self, row: &CommandSpec, selected: u8) -> bool {
        let database = if row.about.group == "search" { 0 } else { selected };
        row.about.listing.is_some() && !self.may_read_prefix(database, b"")
    }
}

/// Parses `__keyspace@DATABASE__:KEY`.
fn notified_key(channel: &[u8]) -> Option<(u8, &[u8])> {
    let rest = channel.strip_prefix(b"__keyspace@")?;
    let (number, rest) = rest.split_at(memchr::memchr(b'_', rest)?);
    Some((database(number).ok()?, rest.strip_prefix(b"__:")?))
}
