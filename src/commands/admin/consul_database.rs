//! The database of Consul's keys, for the nodes without `--consul-database`.
//!
//! The first Consul port of a new store reserves an empty database, which flushes and eviction then
//! spare. If that port has `--consul-database`, the store records that database as shared with
//! Redis clients. A store from before cluster version 12 keeps sharing database 0.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{DATABASES, SETTINGS};

use crate::command_error::{Checked, CommandError};
use crate::keyspace::Keyspace;

/// Follows the number in the record of a shared database. Database 0 is always shared.
const SHARED_SUFFIX: &str = " shared";

/// That database. It never changes once it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsulDatabase {
    /// Its number.
    pub number: u8,
    /// Whether Redis clients use it too.
    pub is_shared: bool,
}

impl ConsulDatabase {
    /// The database of an older store.
    pub const SHARED: ConsulDatabase = ConsulDatabase { number: 0, is_shared: true };

    /// The name of its record.
    pub const KEY: &str = "consul-database";

    /// Returns the number, unless Redis clients share the database.
    #[must_use]
    pub fn reserved(self) -> Option<u8> {
        (!self.is_shared).then_some(self.number)
    }

    /// Decodes the value of its record.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<ConsulDatabase> {
        let text = str::from_utf8(value).ok()?;
        let shared = text.strip_suffix(SHARED_SUFFIX);
        let number = shared.unwrap_or(text).parse().ok().filter(|it| *it < DATABASES)?;
        Some(ConsulDatabase { number, is_shared: shared.is_some() || number == 0 })
    }

    /// Returns the value of its record.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let suffix = if self.is_shared && self.number != 0 { SHARED_SUFFIX } else { "" };
        format!("{}{suffix}", self.number).into()
    }

    pub(crate) fn stored(keys: &dyn Keyspace) -> Option<ConsulDatabase> {
        if !Rules::of(keys.cluster_version()).reserves_consul_database {
            return None;
        }
        let settings = keys.of(SETTINGS);
        ConsulDatabase::decode(settings.find(ConsulDatabase::KEY.as_bytes())?.value.as_string()?)
    }
}

/// Returns the database that is reserved for Consul's keys, if there is one.
pub(crate) fn reserved(keys: &dyn Keyspace) -> Option<u8> {
    ConsulDatabase::stored(keys)?.reserved()
}

/// Fails if a command would reach that database.
pub(crate) fn check_unreserved(keys: &dyn Keyspace, databases: &[u8]) -> Checked {
    match reserved(keys).is_some_and(|it| databases.contains(&it)) {
        true => Err(CommandError::Words(
            "ERR the database is reserved for Consul's keys; use another, or Consul's API",
        )),
        false => Ok(()),
    }
}
