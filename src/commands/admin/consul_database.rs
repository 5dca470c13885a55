//! The database of Consul's keys, for the nodes without `--consul-database`.
//!
//! The first Consul port of a new store reserves an empty database, which flushes and eviction then
//! spare. A store from before cluster version 12 keeps sharing database 0 with Redis clients.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{DATABASES, SETTINGS};

use crate::command_error::{Checked, CommandError};
use crate::keyspace::Keyspace;

/// The number of that database. It never changes once it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsulDatabase(pub u8);

impl ConsulDatabase {
    /// The database of an older store.
    pub const SHARED: ConsulDatabase = ConsulDatabase(0);

    /// The name of its record.
    pub(crate) const KEY: &str = "consul-database";

    /// Returns the number, unless Redis clients share the database.
    #[must_use]
    pub fn reserved(self) -> Option<u8> {
        (self != ConsulDatabase::SHARED).then_some(self.0)
    }

    /// Decodes the value of its record.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<ConsulDatabase> {
        str::from_utf8(value).ok()?.parse().ok().filter(|it| *it < DATABASES).map(ConsulDatabase)
    }

    /// Returns the value of its record.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        self.0.to_string().into()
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

/// Fails if a command would replace all keys of that database.
pub(crate) fn check_unreserved(keys: &dyn Keyspace, databases: &[u8]) -> Checked {
    match reserved(keys).is_some_and(|it| databases.contains(&it)) {
        true => Err(CommandError::Words(
            "ERR the database is reserved for Consul's keys; use `consul kv delete -recurse`",
        )),
        false => Ok(()),
    }
}
