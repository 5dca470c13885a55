//! Writes a key's value, deadline or lease. An item is updated in place if its layout stays the
//! same.

use kvorum_collections::{Collection, CollectionRef, Kind, Large};
use kvorum_json::{OUTLINED_BYTES_MIN, Splice};
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::census::Count;
use super::databases::memory_of;
use super::hasher::KeyHash;
use super::item::{Footprint, document};
use super::{Buffer, Fields, Item, PackedAttributes, Store};
use crate::digest;

/// The buffer of a longer document is not kept for the next write.
const SCRATCH_BYTES_MAX: usize = 256 << 10;

/// Reusable memory for changing collections.
#[derive(Default)]
pub(super) struct Scratch {
    /// Empty between changes.
    packed: Vec<u8>,
    /// Stands in for a large collection in its item while the collection is changed.
    placeholder: Option<Large>,
}

impl Scratch {
    /// Applies `change` to the collection in `packed`, and passes the result to `store`, unless
    /// it is empty.
    #[inline(always)]
    fn change_packed<T>(
        &mut self,
        kind: Kind,
        change: &mut dyn FnMut(&mut Collection),
        store: impl FnOnce(CollectionRef<'_>) -> T,
    ) -> Option<T> {
        let mut collection = Collection::Packed(kind, std::mem::take(&mut self.packed));
        change(&mut collection);
        let stored = Some(collection.as_ref()).filter(|it| !it.is_empty()).map(store);
        if let Collection::Packed(_, mut bytes) = collection
            && bytes.capacity() <= SCRATCH_BYTES_MAX
        {
            bytes.clear();
            self.packed = bytes;
        }
        stored
    }

    /// Applies `change` to a large collection, and returns whether anything is left of it.
    #[inline(always)]
    fn change_large(&mut self, slot: &mut Large, change: &mut dyn FnMut(&mut Collection)) -> bool {
        let placeholder = self.placeholder.take().unwrap_or_else(|| Large::new(slot.kind()));
        let mut collection = Collection::Large(std::mem::replace(slot, placeholder));
        change(&mut collection);
        let Collection::Large(large) = collection else { unreachable!("it stays large") };
        self.placeholder = Some(std::mem::replace(slot, large));
        !CollectionRef::Large(slot).is_empty()
    }
}

/// The bytes of a string, and the buffer to share instead of copying them, if any.
type Source<'a> = (&'a [u8], Option<&'a Buffer>);

fn string_item(version: LogIndex, fields: &Fields, key: &[u8], source: Source<'_>) -> Item {
    match source {
        (_, Some(buffer)) => Item::of_buffer(version, fields, key, buffer.clone()),
        (value, None) => Item::new(version, fields, key, value),
    }
}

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
        let hash = self.table.hash_in(database, key);
        self.put_hashed(
            hash,
            version,
            (database, key),
            deadline,
            (value, None),
            PackedAttributes::NONE,
        );
    }

    /// As [`put`](Store::put), with the hash that was computed for the prefetch, and
    /// attributes.
    #[inline(always)]
    pub(crate) fn put_hashed(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        deadline: Option<LogTimeMs>,
        source: Source<'_>,
        attributes: PackedAttributes,
    ) {
        match (database, deadline, source) {
            _ if attributes.is_some() => {
                self.put_string(hash, version, (database, key), deadline, source, attributes);
            }
            // The same code, compiled for the common cases.
            (0, None, (value, None)) => self.set_hashed(hash, version, key, value),
            _ => self.put_plain(hash, version, (database, key), deadline, source),
        }
    }

    fn put_plain(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        name: (u8, &[u8]),
        deadline: Option<LogTimeMs>,
        source: Source<'_>,
    ) {
        self.put_string(hash, version, name, deadline, source, PackedAttributes::NONE);
    }

    /// Stores a string in place of any value.
    #[inline(always)]
    pub(super) fn put_string(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        deadline: Option<LogTimeMs>,
        source @ (value, buffer): Source<'_>,
        attributes: PackedAttributes,
    ) {
        if self.watches_changes() {
            self.before_change(hash, database, key);
        }
        let totals = &mut self.databases[database];
        let item = match self.table.find_mut(hash, database, key) {
            Some(item)
                if item.is_string()
                    && item.has_attributes() == attributes.is_some()
                    && item.lease().is_none()
                    && database != LEASES
                    && item.deadline().is_some() == deadline.is_some()
                    && item.deadline().is_none_or(|deadline| deadline > self.clock.time)
                    && item.version() >= totals.flushed =>
            {
                item
            }
            other => {
                let before =
                    if other.is_some() { self.take_out(hash, database, key) } else { None };
                let fields = self.fields(version, database, before.as_ref(), deadline);
                let fields = Fields { attributes, ..fields };
                let item = string_item(version, &fields, key, source);
                return self.insert_over(hash, item, before.as_ref());
            }
        };
        self.usage.note_write(hash, database, item, self.clock.applied);
        let former_deadline = deadline.and(item.deadline());
        let mut former =
            Fields { deadline: former_deadline, database, ..Fields::plain(item.created()) };
        if attributes.is_some() {
            former.attributes = item.attributes();
        }
        let created = if self.keeps_creation { former.created } else { version };
        let fields = Fields { created, deadline, attributes, ..former };
        let (print, former_version) = (digest::key(key), item.version());
        totals.digest.subtract(digest::of_prints(print, former_version, item.value_print()));
        totals.digest.add(digest::item(print, version, value));
        totals.replace_fields(print, former_version, &former, version, &fields);
        if !item.rewrite(version, &fields, value) {
            let count = Count::of(item);
            totals.spillable_bytes -= item.spillable_len();
            totals.memory_bytes -= memory_of(item);
            self.item_bytes -= item.bytes();
            self.tier.iter_mut().for_each(|tier| tier.count(-1, item));
            match buffer {
                Some(_) => item.assign(string_item(version, &fields, key, source)),
                None => item.set_value(value),
            }
            item.set_fields(version, &fields);
            self.item_bytes += item.bytes();
            self.tier.iter_mut().for_each(|tier| tier.count(1, item));
            totals.resize(count, Count::of(item));
            totals.spillable_bytes += item.spillable_len();
            totals.memory_bytes += memory_of(item);
            self.slots.sharding.iter_mut().for_each(|it| it.census.replace(hash, item, count));
        }
        self.deadlines.replace(hash, former_deadline, deadline);
    }

    /// Changes the item of a key within its cell of the table, and updates all counters and
    /// indexes. `change` gets the item, to change its value, and the fields that it will have.
    /// These keep the deadline and the attributes, and the lease only of a lock.
    ///
    /// Returns `None` if the key does not exist. The caller may then [insert](Store::insert) it.
    #[inline(always)]
    fn modify<T>(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        (database, key): (u8, &[u8]),
        change: impl FnOnce(&mut Item, &mut Fields, &mut Scratch) -> T,
    ) -> Option<T> {
        if self.watches_changes() {
            self.before_change(hash, database, key);
        }
        let item = self.table.find_mut(hash, database, key)?;
        let (former_version, former) = (item.version(), item.fields());
        let totals = &mut self.databases[database];
        if former_version < totals.flushed || self.clock.is_due(item) {
            self.take_out(hash, database, key);
            return None;
        }
        self.usage.note_write(hash, database, item, self.clock.applied);
        let print = digest::key(key);
        let before = Footprint::of(item, print);
        let created = if self.keeps_creation { former.created } else { version };
        let mut fields = Fields { created, ..former };
        self.has_lapsed = false;
        self.leases.note_gone(item);
        if former.lease.is_some() || database == LEASES {
            fields.lease = self.leases.holder_of(item);
            self.leases.remove(hash, item);
        }

        self.tier.iter_mut().for_each(|tier| tier.count(-1, item));
        let result = change(item, &mut fields, &mut self.scratch);
        item.set_fields(version, &fields);
        self.tier.iter_mut().for_each(|tier| tier.count(1, item));

        let after = Footprint::of(item, print);
        totals.spillable_bytes += after.spillable_bytes;
        totals.spillable_bytes -= before.spillable_bytes;
        totals.memory_bytes = totals.memory_bytes + after.memory_bytes - before.memory_bytes;
        totals.digest.add(after.term.wrapping_sub(before.term));
        totals.replace_fields(print, former_version, &former, version, &fields);
        totals.resize(before.count, after.count);
        self.item_bytes = self.item_bytes + after.bytes - before.bytes;
        self.slots.sharding.iter_mut().for_each(|it| it.census.replace(hash, item, before.count));
        if database != LEASES {
            self.deadlines.replace(hash, former.deadline, fields.deadline);
        }
        if fields.lease.is_some() || database == LEASES {
            self.leases.insert(hash, item);
        }
        // An expired hash, which exists while expiry is suspended, may have left the index.
        if after.field_deadline != before.field_deadline || self.clock.suspended_at().is_some() {
            self.field_expiry.replace(item, before.field_deadline);
        }
        Some(result)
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
        Fields { deadline, lease, database, ..Fields::plain(created) }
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
        let hash = self.table.hash_for_write(database, key);
        self.modify(hash, version, (database, key), |_, fields, _| change(fields)).is_some()
    }

    /// Overwrites a string at some offsets, extending it with zeros as needed. An absent key counts
    /// as an empty value. `retime` maps the former deadline to the new one. Returns whether the
    /// value is new or longer than before.
    pub(crate) fn patch(
        &mut self,
        hash: KeyHash,
        version: LogIndex,
        database: u8,
        key: &[u8],
        patches: &[(usize, &[u8])],
        retime: &dyn Fn(Option<LogTimeMs>) -> Option<LogTimeMs>,
    ) -> bool {
        let apply = |item: &mut Item| patches.iter().for_each(|(at, bytes)| item.patch(*at, bytes));
        let has_grown = self.modify(hash, version, (database, key), |item, fields, _| {
            assert!(item.form().is_patchable(), "the caller checks the type of the key");
            let len = item.value().len();
            fields.deadline = retime(fields.deadline);
            if !patches.is_empty() {
                fields.attributes = PackedAttributes::NONE;
            }
            apply(item);
            item.value().len() > len
        });
        has_grown.unwrap_or_else(|| {
            let fields = self.fields(version, database, None, retime(None));
            let mut item = Item::new(version, &fields, key, &[]);
            apply(&mut item);
            self.insert(hash, item);
            true
        })
    }

    /// Resizes a long string and returns its bytes, without recording a change. The caller must
    /// restore them before any other write.
    pub(crate) fn draft(
        &mut self,
        hash: KeyHash,
        database: u8,
        key: &[u8],
        len: usize,
    ) -> Option<&mut [u8]> {
        self.item_hashed(hash, database, key).filter(|item| item.form().is_patchable())?;
        if let Some((before, item)) = self.table.remove_from_former(database, key) {
            self.move_item(before, item);
        }
        let item = self.table.find_mut(hash, database, key)?;
        if item.is_cold() {
            item.make_resident();
        }
        let buffer = item.buffer_mut()?;
        self.item_bytes -= buffer.heap_bytes();
        buffer.resize(0, len);
        self.item_bytes += buffer.heap_bytes();
        Some(buffer.resize(0, len))
    }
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
        // With `take`, the search indexes would count the write as a deletion, and not as lag.
        if self.watches_changes() {
            self.before_change(hash, database, key);
        }
        let before = self.take_out(hash, database, key);
        let fields = self.fields(version, database, before.as_ref(), deadline);
        let item = Item::of_collection(version, &fields, key, collection);
        self.insert_over(hash, item, before.as_ref());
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
        let exists = self.modify(hash, version, (database, key), |item, fields, scratch| {
            assert!(fields.form.kind() == Some(kind), "the caller checks the type of the key");
            fields.lease = item.lease();
            if let Some(large) = item.large_mut() {
                return scratch.change_large(large, change);
            }
            scratch.packed.extend_from_slice(item.value());
            let stored = scratch.change_packed(kind, change, |collection| match collection {
                CollectionRef::Packed(_, bytes) => item.set_value(bytes),
                CollectionRef::Large(_) => {
                    item.assign(Item::of_collection(version, fields, key, collection));
                    fields.form = item.form();
                }
            });
            stored.is_some()
        });
        if exists == Some(false) {
            self.take_out(hash, database, key);
        }
        exists.unwrap_or_else(|| {
            let fields = self.fields(version, database, None, None);
            let item = self.scratch.change_packed(kind, change, |collection| {
                Item::of_collection(version, &fields, key, collection)
            });
            item.map(|item| self.insert(hash, item)).is_some()
        })
    }
}

/// Changes a large JSON document, which keeps its deadline and its lease.
pub(crate) fn splice(
    store: &mut Store,
    hash: KeyHash,
    version: LogIndex,
    name: (u8, &[u8]),
    splice: &Splice,
) {
    let assembled = store.maintenance.assembled.get_or_insert_default().clone();
    store.modify(hash, version, name, |item, fields, _| {
        fields.lease = item.lease();
        document::splice(item, splice, &assembled);
        if item.value_len() < OUTLINED_BYTES_MIN {
            item.assign(Item::new(item.version(), &item.fields(), item.key(), item.value()));
        }
    });
}

/// Like [`splice`], without recording a change. The caller must undo it before any other write.
pub(crate) fn draft_splice(
    store: &mut Store,
    hash: KeyHash,
    database: u8,
    key: &[u8],
    splice: &Splice,
) {
    if let Some((before, item)) = store.table.remove_from_former(database, key) {
        store.move_item(before, item);
    }
    let item = store.table.find_mut(hash, database, key).expect("the script has found it");
    document::splice(item, splice, store.maintenance.assembled.get_or_insert_default());
}
