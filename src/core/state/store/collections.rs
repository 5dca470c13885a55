//! Writes hashes, sets, sorted sets, lists and streams.

use kvorum_collections::{Collection, CollectionRef, Kind};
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
    /// If the key has another type.
    pub fn update_collection(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        kind: Kind,
        change: impl FnOnce(&mut Collection),
    ) -> bool {
        self.discarded.keep_pace();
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

    /// Returns the type of the key that was removed or replaced last, or `None` for a string.
    #[inline]
    #[must_use]
    pub fn removed_kind(&self) -> Option<Kind> {
        self.removed_kind
    }
}
