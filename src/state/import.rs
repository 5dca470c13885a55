//! The hold on expired keys and hash fields while an import is recorded, and the read-only mode
//! while it follows a Redis.
//!
//! An expired key is already invisible until an entry removes it, so the hold only has to prevent
//! that removal. An import transaction sees such keys because it suspends the store's expiry.

use kvorum_commands::keyspace::KeyCount;
use kvorum_commands::{FOLLOWED_PREFIX, IMPORT_RECORD};
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::SETTINGS;

use crate::State;
use crate::store::{Item, Store};

/// Returns whether expired keys are held at `time`, which is not before the store's log time.
#[inline]
pub fn is_holding(store: &Store, time: LogTimeMs) -> bool {
    let record =
        store.databases.has_items(SETTINGS).then(|| store.item(SETTINGS, IMPORT_RECORD)).flatten();
    record.and_then(Item::deadline).is_some_and(|deadline| deadline > time)
}

/// Returns whether the position of a followed Redis is recorded.
#[inline(always)]
pub fn is_following(store: &Store) -> bool {
    // The record is the only setting with a TTL.
    store.database(SETTINGS).count_with_expired().1 > 0 && has_followed_position(store)
}

#[inline(never)]
fn has_followed_position(store: &Store) -> bool {
    let record = store.item(SETTINGS, IMPORT_RECORD).map(Item::value).unwrap_or_default();
    let mut lines = record.split(|byte| *byte == b'\n');
    lines.any(|line| line.starts_with(FOLLOWED_PREFIX.as_bytes()))
        && is_holding(store, store.time())
}

/// Returns whether only the import of a followed Redis may change keys and functions.
#[inline(always)]
pub(super) fn is_read_only(store: &Store, cluster_version: u16) -> bool {
    is_following(store) && Rules::of(cluster_version).import_is_read_only
}

impl State {
    /// Returns the key counts of a database for `INFO`. They include held keys, because there can
    /// be too many to visit for each report.
    #[must_use]
    pub fn reported_count(&self, database: u8) -> KeyCount {
        let db_index = self.metadata.db_index(database);
        let (keys, with_deadline) = match is_holding(&self.store, self.store.time()) {
            true => self.store.database(db_index).count_with_expired(),
            false => self.store.database(db_index).count(),
        };
        KeyCount { keys, with_deadline }
    }
}
