//! Writes hashes, sets, sorted sets, lists, arrays and streams.

use kvorum_collections::{Collection, CollectionRef, Kind, Large};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::hasher::KeyHash;
use super::{Fields, Item, Store};

impl Store {
    /// Stores a collection in place of any value. Returns whether it replaced a string.
    pub fn put_collection(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        deadline: Option<LogTimeMs>,
        collection: CollectionRef<'_>,
    ) -> bool {
        assert!(!collection.is_empty(), "a collection disappears with its last element");
        self.note_use(hash);
        let before = self.take(hash, database, key);
        let fields = self.fields(version, database, before.as_ref(), deadline);
        self.insert(hash, Item::of_collection(version, &fields, key, collection));
        before.is_some_and(|before| before.is_string())
    }

    /// Changes the collection of a key, which keeps its deadline and its lease. An absent key
    /// starts empty, and an empty collection is removed. Returns whether the key exists afterwards.
    ///
    /// # Panics
    /// If the key has another type, or if `change` replaces a large collection with a packed one.
    pub fn update_collection(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        kind: Kind,
        change: &mut dyn FnMut(&mut Collection),
    ) -> bool {
        self.discarded.keep_pace();
        if let Some(exists) = self.update_in_place(hash, version, (database, key), change) {
            return exists;
        }
        let before = self.take(hash, database, key);
        let deadline = before.as_ref().and_then(Item::deadline);
        let lease = before.as_ref().and_then(Item::lease);
        let fields = Fields { lease, ..self.fields(version, database, before.as_ref(), deadline) };
        assert!(before.as_ref().is_none_or(|item| item.form().kind() == Some(kind)));
        let mut collection = match before.as_ref().and_then(Item::large) {
            // A large collection is changed in place only while nothing else refers to it.
            Some(large) => {
                self.discarded.withdraw_last();
                Collection::Large(large.clone())
            }
            None => {
                let mut bytes = std::mem::take(&mut self.packed);
                bytes.clear();
                bytes.extend_from_slice(before.as_ref().map_or(&[], Item::value));
                Collection::Packed(kind, bytes)
            }
        };
        drop(before);
        change(&mut collection);
        let exists = !collection.as_ref().is_empty();
        if exists {
            self.insert(hash, Item::of_collection(version, &fields, key, collection.as_ref()));
        }
        if let Collection::Packed(_, bytes) = collection {
            self.packed = bytes;
        }
        exists
    }

    /// Does the same as [`Self::update_collection`] without replacing the item. Returns `None`, and
    /// changes nothing, unless the collection is large and only its version and elements change.
    fn update_in_place(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        change: &mut dyn FnMut(&mut Collection),
    ) -> Option<bool> {
        let needs_pre_image = self.watches_changes();
        let item = self.table.find_mut(hash, database, key)?;
        let large = item.large()?;
        let totals = &mut self.databases[database];
        let exists = item.version() >= totals.flushed
            && item.deadline().is_none_or(|deadline| deadline > self.clock.time);
        let keeps_fields = self.keeps_creation && item.has_creation();
        if !exists || !keeps_fields || needs_pre_image || self.leases.may_be_lock(item) {
            return None;
        }
        self.has_lapsed = false;
        let (kind, former_version) = (large.kind(), item.version());
        let (former_summary, former_bytes) = (large.summary(), large.heap_bytes());
        let former_deadline = CollectionRef::Large(large).first_deadline();

        let slot = item.large_mut().expect("it is large");
        let placeholder = self.placeholder.take().unwrap_or_else(|| Large::new(kind));
        let mut collection = Collection::Large(std::mem::replace(slot, placeholder));
        change(&mut collection);
        let (is_empty, deadline) =
            (collection.as_ref().is_empty(), collection.as_ref().first_deadline());
        let Collection::Large(large) = collection else { unreachable!("it stays large") };
        let summary = large.summary();
        self.item_bytes = self.item_bytes + large.heap_bytes() - former_bytes;
        self.placeholder = Some(std::mem::replace(slot, large));
        item.set_version(version);

        totals.update_large(item.key(), (former_version, former_summary), (version, summary));
        if let Some(sharding) = &mut self.slots.sharding {
            sharding.census.resize(hash, item, former_summary.bytes, summary.bytes);
        }
        if deadline != former_deadline {
            self.field_expiry.replace(item, former_deadline);
        }
        if is_empty {
            self.take(hash, database, key);
        }
        Some(!is_empty)
    }
}
