//! The first pass of an export, which finds what a snapshot has beside ordinary keys.

use std::collections::HashMap;

use kvorum_commands::ConsulDatabase;
use kvorum_commands::rdb::is_library_key;
use kvorum_core::etcd::KeyCounter;
use kvorum_core::state::consul::is_registered;
use kvorum_core::state::store::EncodedItem;
use kvorum_core::state::store::leases::id_of;
use kvorum_core::state::store::search::Catalog;
use kvorum_protocol::limits::{CONSUL, DATABASES, ETCD, FUNCTIONS, LEASES, SETTINGS, USERS};
use kvorum_protocol::{LogIndex, LogTimeMs};

/// The data of a snapshot that an export must either copy or report.
#[derive(Clone, Debug, Default)]
pub struct Extras {
    /// The number of locks and other keys of leases that have not expired.
    pub leased: u64,
    /// The number of keys in the etcd keyspace.
    pub etcd: u64,
    /// The number of records of Consul's catalog and sessions.
    pub consul: u64,
    /// The number of users and roles.
    pub users: u64,
    /// The number of function libraries and index records that the user may not read.
    pub withheld: u64,
    /// The database of Consul's keys. It is never 0, which an upgrade records even without Consul.
    pub consul_database: Option<ConsulDatabase>,
    /// The record of the search indexes, or nothing.
    pub indexes: Vec<u8>,
    /// The key and the code of each function library.
    pub libraries: Vec<[Vec<u8>; 2]>,
}

/// Collects the [`Extras`], and the records that can come after the keys that they affect.
#[derive(Debug, Default)]
pub struct Survey {
    /// When each lease expires.
    pub leases: HashMap<LogIndex, LogTimeMs>,
    /// The times of scheduled flushes, by store index.
    pub flushes: HashMap<u8, LogTimeMs>,
    /// The number of keys of each lease.
    leased: HashMap<LogIndex, u64>,
    etcd: KeyCounter,
    extras: Extras,
}

impl Survey {
    /// Takes an item into account.
    pub fn add(&mut self, item: &EncodedItem<'_>) {
        let EncodedItem { fields, key, value, .. } = *item;
        self.flushes.extend(item.scheduled_flush());
        match fields.database {
            database if database < DATABASES => {
                if let Some(lease) = fields.lease.filter(|_| item.is_key()) {
                    *self.leased.entry(lease).or_default() += 1;
                }
            }
            LEASES => self.leases.extend(id_of(key).zip(fields.deadline)),
            ETCD => self.etcd.read(key, value),
            CONSUL => self.extras.consul += u64::from(is_registered(key)),
            USERS => self.extras.users += 1,
            SETTINGS if key == Catalog::KEY => self.extras.indexes = value.to_vec(),
            SETTINGS if key == ConsulDatabase::KEY.as_bytes() => {
                self.extras.consul_database =
                    ConsulDatabase::decode(value).filter(|it| *it != ConsulDatabase::SHARED);
            }
            FUNCTIONS if is_library_key(key) => {
                self.extras.libraries.push([key.to_vec(), value.to_vec()]);
            }
            _ => {}
        }
    }

    /// Returns the extras as they are at a time.
    #[must_use]
    pub fn extras(&self, time: LogTimeMs) -> Extras {
        let is_live = |lease| self.leases.get(lease).is_none_or(|at| *at > time);
        Extras {
            leased: self.leased.iter().filter(|it| is_live(it.0)).map(|it| it.1).sum(),
            etcd: self.etcd.totals().map_or(0, |totals| totals.keys),
            ..self.extras.clone()
        }
    }
}
