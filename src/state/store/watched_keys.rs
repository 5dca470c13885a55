//! Tracks when the keys that this node's clients `WATCH` come into existence.
//!
//! A missing key has no version, so `EXEC` checks that it has been missing since an index. The
//! [tombstones](super::tombstones) decide that on every node, but cover only a short time without
//! false reports. This node-local record is exact for any length of time, and lets `EXEC` name the
//! last applied index instead of that of its `WATCH`.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_commands::WatchToken;
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DATABASES;

use super::{Store, slot_of};

/// The number of operations between two purges, beyond the number of keys.
const PURGE_OPERATIONS_MIN: usize = 64;

#[derive(Default)]
struct WatchedKey {
    /// Each `WATCH` of the key holds a clone.
    token: WatchToken,
    /// The last entry that may have made the key exist.
    appeared: LogIndex,
}

/// The watched keys, by store index.
#[derive(Default)]
pub(crate) struct WatchedKeys {
    databases: [BTreeMap<Box<[u8]>, WatchedKey>; DATABASES as usize],
    operations_until_purge: usize,
}

impl WatchedKeys {
    /// Tracks a key for as long as the returned token exists.
    pub(crate) fn track(&mut self, db_index: u8, key: &[u8]) -> WatchToken {
        self.purge_when_due();
        self.databases[usize::from(db_index)].entry(key.into()).or_default().token.clone()
    }

    /// Returns the last entry that may have made a key exist, or `None` if the token belongs to a
    /// state that a snapshot has replaced.
    pub(crate) fn appeared(
        &self,
        db_index: u8,
        key: &[u8],
        token: &WatchToken,
    ) -> Option<LogIndex> {
        let watched = self.databases[usize::from(db_index)].get(key)?;
        Arc::ptr_eq(&watched.token, token).then_some(watched.appeared)
    }

    /// Records that the entry at `index` has stored a key.
    #[inline]
    pub(super) fn note_stored(&mut self, db_index: u8, key: &[u8], index: LogIndex) {
        let keys = self.databases.get_mut(usize::from(db_index));
        if let Some(keys) = keys.filter(|keys| !keys.is_empty()) {
            keys.get_mut(key).into_iter().for_each(|watched| watched.appeared = index);
            self.purge_when_due();
        }
    }

    /// Drops the keys that are no longer watched, in amortized constant time.
    fn purge_when_due(&mut self) {
        if let Some(left) = self.operations_until_purge.checked_sub(1) {
            self.operations_until_purge = left;
            return;
        }
        for keys in &mut self.databases {
            keys.retain(|_, watched| Arc::strong_count(&watched.token) > 1);
        }
        let keys: usize = self.databases.iter().map(BTreeMap::len).sum();
        self.operations_until_purge = keys + PURGE_OPERATIONS_MIN;
    }
}

impl Store {
    /// Whether a client's key may have existed after the entry `since`, at which it was missing.
    /// The result is the same on all nodes.
    pub(crate) fn may_have_existed(&self, db_index: u8, key: &[u8], since: LogIndex) -> bool {
        // An expired key has no tombstone until it is removed.
        let stored = self.table.find(self.table.hash_in(db_index, key), db_index, key);
        let stored = stored.or_else(|| self.table.find_in_former(db_index, key));
        stored.is_some_and(|item| item.created() > since)
            || self.tombstones.as_ref().is_none_or(|it| it.may_have(db_index, key, since))
    }

    /// Records the removal of a key that the entry `created` has made.
    #[inline]
    pub(super) fn leave_tombstone(&mut self, db_index: u8, key: &[u8], created: LogIndex) {
        if let Some(tombstones) = self.tombstones.as_mut().filter(|_| db_index < DATABASES) {
            tombstones.record(db_index, key, created);
        }
    }

    /// Records that the current entry may have removed any key of a database.
    pub(super) fn leave_tombstones(&mut self, db_index: u8) {
        if let Some(tombstones) = self.tombstones.as_mut().filter(|_| db_index < DATABASES) {
            tombstones.record_all(db_index, self.clock.applied);
        }
    }

    /// Records a key that has existed only within the current entry.
    pub(crate) fn note_transient(&mut self, db_index: u8, key: &[u8]) {
        self.watched_keys.get_mut().note_stored(db_index, key, self.clock.applied);
        self.leave_tombstone(db_index, key, self.clock.applied);
    }

    /// Records that two store indexes have exchanged their database numbers, which clients watch.
    pub(crate) fn note_swap(&mut self, db_indexes: [u8; 2]) {
        let [one, other] = db_indexes.map(usize::from);
        self.watched_keys.get_mut().databases.swap(one, other);
        for db_index in db_indexes {
            self.note_appearances(db_index, |store, key| store.item(db_index, key).is_some());
        }
    }

    /// Records that slots are about to change their owner. Any key may have existed in a slot while
    /// another group had it.
    pub(super) fn note_new_owners(&mut self) {
        for db_index in 0..DATABASES {
            self.note_appearances(db_index, |store, key| {
                slot_of(db_index, key).is_some_and(|slot| !store.slots.state(slot).is_owned())
            });
        }
    }

    /// Records that the current entry has replaced keys of a database without visiting them.
    fn note_appearances(&mut self, db_index: u8, has_appeared: impl Fn(&Store, &[u8]) -> bool) {
        self.leave_tombstones(db_index);
        for (key, watched) in &mut self.watched_keys.borrow_mut().databases[usize::from(db_index)] {
            if has_appeared(self, key) {
                watched.appeared = self.clock.applied;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_are_no_longer_watched_are_dropped() {
        let mut keys = WatchedKeys::default();
        let kept = keys.track(1, b"kept");
        for number in 0..10_000_u32 {
            keys.track(0, &number.to_le_bytes());
            assert!(keys.databases[0].len() <= 2 * PURGE_OPERATIONS_MIN);
        }
        (0..2 * PURGE_OPERATIONS_MIN).for_each(|_| keys.note_stored(0, b"other", LogIndex(1)));
        assert!(keys.databases[0].is_empty());
        assert_eq!(keys.appeared(1, b"kept", &kept), Some(LogIndex(0)));
    }

    #[test]
    fn the_token_of_another_state_proves_nothing() {
        let former = WatchedKeys::default().track(0, b"key");
        let mut keys = WatchedKeys::default();
        let _current = keys.track(0, b"key");
        assert_eq!(keys.appeared(0, b"key", &former), None);
    }
}
