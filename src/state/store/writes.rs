//! Writes a key's value, deadline or lease. An item is updated in place if its layout stays the
//! same.

use kvorum_collections::{Collection, CollectionRef, Kind, Large};
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::hasher::KeyHash;
use super::{Fields, Form, Item, Store};

impl Store {
    /// Stores a value in any database, with or without a deadline.
    pub fn put(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        deadline: Option<LogTimeMs>,
        value: &[u8],
    ) {
        self.put_hashed(
            self.table.hash_in(database, key),
            version,
            (database, key),
            deadline,
            value,
        );
    }

    /// As [`put`](Store::put), with the hash that was computed for the prefetch.
    #[inline]
    pub fn put_hashed(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        deadline: Option<LogTimeMs>,
        value: &[u8],
    ) {
        if database == 0 && deadline.is_none() {
            // The common case, in which the value can usually be overwritten in place.
            return self.set_hashed(hash, version, key, value);
        }
        self.note_use(hash);
        if self.watches_changes() {
            self.before_change(hash, database, key);
        }
        if self.replace(hash, version, (database, key), deadline, value) {
            return;
        }
        let before = self.take_out(hash, database, key);
        let fields = self.fields(version, database, before.as_ref(), deadline);
        self.insert(hash, Item::new(version, &fields, key, value));
    }

    /// Replaces the value and the deadline of a key. Returns false, changing nothing, if the key
    /// is absent or no string, has a lease, or gains or loses a deadline.
    fn replace(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        deadline: Option<LogTimeMs>,
        value: &[u8],
    ) -> bool {
        if database == LEASES {
            // Lease items also need their indexes updated.
            return false;
        }
        let Some(item) = self.table.find_mut(hash, database, key) else {
            return false;
        };
        let (flushed, former) = (self.databases[database].flushed, item.deadline());
        let exists =
            item.version() >= flushed && former.is_none_or(|deadline| deadline > self.clock.time);
        if !exists
            || !item.is_string()
            || item.lease().is_some()
            || former.is_some() != deadline.is_some()
        {
            return false;
        }
        let created = if self.keeps_creation { item.created() } else { version };
        let term = item.term();
        let fields = Fields { created, deadline, lease: None, database, form: Form::String };
        if item.value().len() != value.len() || !item.patch(version, &fields, 0, value) {
            self.databases[database].resize(item, value);
            if let Some(sharding) = &mut self.slots.sharding {
                sharding.census.resize(hash, item, item.value().len() as u64, value.len() as u64);
            }
            self.item_bytes -= item.bytes();
            *item = Item::new(version, &fields, key, value);
            self.item_bytes += item.bytes();
        }
        let sum = &mut self.databases[database].digest;
        sum.subtract(term);
        sum.add(item.term());
        if former != deadline {
            former.into_iter().for_each(|former| self.deadlines.remove(former, hash));
            deadline.into_iter().for_each(|deadline| self.deadlines.insert(deadline, hash));
        }
        true
    }

    /// Returns the fields of a string that replaces `before`. Writing a key detaches it from its
    /// lease, unless it is that lease's lock.
    pub(super) fn fields(
        &self,
        version: LogIndex,
        database: u8,
        before: Option<&Item>,
        deadline: Option<LogTimeMs>,
    ) -> Fields {
        let created = before.filter(|_| self.keeps_creation).map_or(version, Item::created);
        let lease = before.and_then(|before| self.leases.holder_of(before));
        Fields { created, deadline, lease, database, form: Form::String }
    }

    /// Sets or clears a key's deadline, and returns whether the key exists.
    pub fn set_deadline(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        deadline: Option<LogTimeMs>,
    ) -> bool {
        self.update_fields(version, database, key, |fields| fields.deadline = deadline)
    }

    /// Attaches a key to a lease until its next write, and returns whether the key exists.
    pub fn attach(&mut self, version: LogIndex, database: u8, key: &[u8], lease: LogIndex) -> bool {
        self.update_fields(version, database, key, |fields| fields.lease = Some(lease))
    }

    /// Changes the fields of a key, and returns whether the key exists.
    pub(crate) fn update_fields(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        change: impl FnOnce(&mut Fields),
    ) -> bool {
        let hash = self.table.hash_in(database, key);
        let Some(before) = self.take(hash, database, key) else { return false };
        let mut fields = self.fields(version, database, Some(&before), before.deadline());
        change(&mut fields);
        self.insert(hash, before.with_fields(version, &fields));
        true
    }

    /// Overwrites a string from offset `at`, extending it with zeros as needed. An absent key
    /// counts as an empty value. The deadline is kept. Returns whether the value is new or longer
    /// than before.
    pub fn patch(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        at: usize,
        bytes: &[u8],
    ) -> bool {
        let hash = self.table.hash_in(database, key);
        self.note_use(hash);
        let before = self.take(hash, database, key);
        let deadline = before.as_ref().and_then(Item::deadline);
        let fields = self.fields(version, database, before.as_ref(), deadline);
        if let Some(mut item) = before {
            let grows = at + bytes.len() > item.value().len();
            if !item.patch(version, &fields, at, bytes) {
                item = longer(&item, version, &fields, at, bytes);
            }
            self.insert(hash, item);
            return grows;
        }
        let value = [&vec![0; at], bytes];
        self.insert(hash, Item::of_parts(version, &fields, key, value));
        true
    }
}

/// Returns a copy of `before` with `bytes` written at offset `at`.
pub(super) fn longer(
    before: &Item,
    version: LogIndex,
    fields: &Fields,
    at: usize,
    bytes: &[u8],
) -> Item {
    if before.value().len() == at {
        return Item::of_parts(version, fields, before.key(), [before.value(), bytes]);
    }
    let mut value = before.value().to_vec();
    value.resize(value.len().max(at + bytes.len()), 0);
    value[at..at + bytes.len()].copy_from_slice(bytes);
    Item::new(version, fields, before.key(), &value)
}

/// Writes hashes, sets, sorted sets, lists, arrays and streams.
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
