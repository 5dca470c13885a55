//! Reads the [`SETTINGS`] database: the replicated settings of `CONFIG SET`, the records that
//! members store for each other, and the last `SWAPDB` of each database.

use kvorum_commands::{
    ClientPause, ConsulDatabase, GroupLimit, NOTIFY_KEYSPACE_EVENTS, Record, SCRIPT_STEPS_MAX,
    Setting,
};
use kvorum_protocol::limits::{SCRIPT_STEPS_DEFAULT, SETTINGS};
use kvorum_protocol::resp::parse_integer;
use kvorum_protocol::{LogIndex, Notices};

use crate::store::{Item, Store};

/// The entry that begins the first term of a new store, after that of its members.
pub const FOUNDING_ENTRY: LogIndex = LogIndex(2);

/// The key of an empty item that each `SWAPDB` writes, before the byte of the store index.
const SWAP_PREFIX: &[u8] = b"swap:";

fn item<'a>(store: &'a Store, name: &str) -> Option<&'a Item> {
    store.databases.has_items(SETTINGS).then(|| store.item(SETTINGS, name.as_bytes()))?
}

fn value<'a>(store: &'a Store, name: &str) -> Option<&'a [u8]> {
    item(store, name).map(Item::value)
}

/// Returns the item that holds a record.
#[must_use]
pub fn record(store: &Store, record: Record) -> Option<&Item> {
    item(store, &record.to_string())
}

/// Returns `script-steps-max`, which applies from cluster version 4 on.
#[must_use]
pub fn script_steps_max(store: &Store) -> i64 {
    value(store, SCRIPT_STEPS_MAX).and_then(parse_integer).unwrap_or(SCRIPT_STEPS_DEFAULT)
}

/// Returns `notify-keyspace-events`; `None` until it is set for the cluster.
#[must_use]
pub fn keyspace_events(store: &Store) -> Option<Notices> {
    value(store, NOTIFY_KEYSPACE_EVENTS).and_then(Notices::read)
}

/// Returns the group's value for the same limit as `setting`, and the entry that has set it.
#[must_use]
pub fn group_limit(store: &Store, setting: &Setting) -> Option<(LogIndex, GroupLimit)> {
    let item = item(store, &GroupLimit::key_of(setting))?;
    Some((item.version(), GroupLimit::decode(setting, item.value())?))
}

/// Decodes the pause and the database of Consul's keys, which the store keeps in fields of its own.
pub fn load(store: &mut Store) {
    let pause = store.item(SETTINGS, ClientPause::KEY);
    store.pause = pause.and_then(|it| ClientPause::decode(it.value()));
    let consul = record(store, Record::ConsulDatabase);
    store.consul_database = consul.and_then(|it| ConsulDatabase::decode(it.value()));
}

pub(crate) fn end_pause(store: &mut Store) {
    if store.pause.take().is_some() {
        store.remove(SETTINGS, ClientPause::KEY);
    }
}

/// Removes the limits of `CONFIG SET`, which were chosen for the nodes of another cluster.
pub(crate) fn remove_limits(store: &mut Store) {
    for name in GroupLimit::NAMES {
        store.remove(SETTINGS, [GroupLimit::PREFIX, name].concat().as_bytes());
    }
}

/// Records that Consul's keys stay in database 0, because the entry `index` upgrades the store.
pub(crate) fn share_consul_database(store: &mut Store, index: LogIndex) {
    let key = Record::ConsulDatabase.to_string();
    store.put(index, SETTINGS, key.as_bytes(), None, &ConsulDatabase::SHARED.encode());
    store.consul_database = Some(ConsulDatabase::SHARED);
}

pub(crate) fn swap_key(db_index: u8) -> [u8; SWAP_PREFIX.len() + 1] {
    std::array::from_fn(|at| SWAP_PREFIX.get(at).copied().unwrap_or(db_index))
}

/// Returns the last entry, from cluster version 9 on, that has swapped a store index.
pub(crate) fn last_swap(store: &Store, db_index: u8) -> LogIndex {
    store.item(SETTINGS, &swap_key(db_index)).map(Item::version).unwrap_or_default()
}
