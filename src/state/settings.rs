//! Reads the [`SETTINGS`] database: the replicated settings of `CONFIG SET`, the records that
//! members store for each other, and the last `SWAPDB` of each database.

use kvorum_commands::{NOTIFY_KEYSPACE_EVENTS, Record, SCRIPT_STEPS_MAX};
use kvorum_protocol::limits::{SCRIPT_STEPS_DEFAULT, SETTINGS};
use kvorum_protocol::resp::parse_integer;
use kvorum_protocol::{LogIndex, Notices};

use crate::store::{Item, Store};

/// The key of an empty item that each `SWAPDB` writes, before the byte of the store index.
pub const SWAP_PREFIX: &[u8] = b"swap:";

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

pub(crate) fn swap_key(db_index: u8) -> [u8; SWAP_PREFIX.len() + 1] {
    std::array::from_fn(|at| SWAP_PREFIX.get(at).copied().unwrap_or(db_index))
}

/// Returns the last entry, from cluster version 9 on, that has swapped a store index.
pub(crate) fn last_swap(store: &Store, db_index: u8) -> LogIndex {
    store.item(SETTINGS, &swap_key(db_index)).map(Item::version).unwrap_or_default()
}
