//! Items whose value is in the value files.
//!
//! A cold item is *absent* until its value is *loaded*. It stays cold until the value changes, so
//! spilling it again writes nothing. The record of a large collection is one piece.

use std::cell::OnceCell;

use kvorum_collections::{CollectionRef, Kind, Large};
use kvorum_commands::keyspace::{
    COLD_VALUE_BYTES_MIN, ColdValue, LazyValue, Value, spillable_len_of,
};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DATABASES;
use kvorum_values::{Extent, Owner, Record, ValueFiles};

use super::document::{Document, is_large_document, root_of};
use super::{Buffer, Fields, Form, INDIRECT, Item, LONG_VALUE_BYTES, Storage, allocated_bytes};
use crate::digest;

/// The reference of a cold item.
pub(super) struct Cold {
    record: Record,
    /// See [`ValueFacts::print`].
    print: u64,
    /// The value as an item, which takes only one word here. Its key and metadata are not used.
    loaded: OnceCell<Item>,
}

/// The reference of a cold item that has [`CollectionFacts`].
pub(super) struct ColdCollection {
    cold: Cold,
    facts: CollectionFacts,
}

/// The metadata of a cold value, which stays in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueFacts {
    /// Its part in the state hash: [`digest::value`], or the digest of a large collection.
    pub print: u64,
    pub collection: Option<CollectionFacts>,
}

/// The further facts of a large collection, or of a packed hash with a field TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CollectionFacts {
    /// [`Large::size`] and [`Large::heap_bytes`], or 0 if it is packed.
    pub size: u32,
    pub heap_bytes: u32,
    /// The earliest deadline of a field, or `u64::MAX`.
    pub first_deadline: u64,
}

impl ValueFacts {
    /// Returns the owner of a record that has this value.
    pub fn owner(self, key: &[u8], form: Form) -> Owner {
        Owner::of_key(key, self.print, if let Form::Large(kind) = form { Some(kind) } else { None })
    }
}

impl Cold {
    fn unload(&mut self) {
        if let Some(item) = self.loaded.take() {
            self.record.account(0, -item.bytes().cast_signed());
        }
    }
}

impl Item {
    /// Creates an absent item.
    pub(crate) fn of_record(
        version: LogIndex,
        fields: &Fields,
        key: &[u8],
        (record, facts): (Record, ValueFacts),
    ) -> Item {
        let cold = Cold { record, print: facts.print, loaded: OnceCell::new() };
        let item = match facts.collection {
            Some(facts) => Item::of_reference(version, fields, key, ColdCollection { cold, facts }),
            None => Item::of_reference(version, fields, key, cold),
        };
        item.cold().expect("it was just created").record.account(item.saved_bytes(), 0);
        item
    }

    #[inline(always)]
    fn cold(&self) -> Option<&Cold> {
        self.reference().or_else(|| Some(&self.reference::<ColdCollection>()?.cold))
    }

    fn cold_mut(&mut self) -> Option<&mut Cold> {
        match self.reference::<Cold>() {
            Some(_) => self.reference_mut(),
            None => Some(&mut self.reference_mut::<ColdCollection>()?.cold),
        }
    }

    /// Returns the facts of a large collection that is cold.
    #[inline(always)]
    fn cold_large_facts(&self) -> Option<CollectionFacts> {
        Some(self.reference::<ColdCollection>()?.facts).filter(|facts| facts.size > 0)
    }

    /// Whether the item can be cold, if its value suits. Leases read values without fetching them
    /// ahead.
    #[inline(always)]
    pub(crate) fn can_be_cold(&self) -> bool {
        self.database() < DATABASES && self.lease().is_none()
    }

    /// Returns the size of the value, without reading it; see [`Value::size`].
    #[inline(always)]
    #[must_use]
    pub fn size(&self) -> u64 {
        match self.resident_large() {
            Some(large) => large.size(),
            None => self.cold_large_facts().map_or(self.value_len() as u64, |it| it.size.into()),
        }
    }

    /// Returns [`LazyValue::spillable_len`], or 0 if the item cannot be cold.
    #[inline(always)]
    pub(crate) fn spillable_len(&self) -> u64 {
        self.spillable_part(match self.resident_large() {
            Some(large) => spillable_len_of(large),
            None => self.size(),
        })
    }

    /// Returns `len` if that much of the value can be cold, and otherwise 0.
    #[inline(always)]
    pub(super) fn spillable_part(&self, len: u64) -> u64 {
        if len >= COLD_VALUE_BYTES_MIN as u64 && self.can_be_cold() { len } else { 0 }
    }

    /// Returns the memory that the item needs at least.
    #[must_use]
    pub fn floor_bytes(&self) -> usize {
        match (self.spillable_len(), self.resident_large().and_then(Large::backlog)) {
            (0, _) => self.bytes(),
            (len, Some(it)) if len < self.size() => self.bytes() - it.saved_bytes(it.total()),
            _ => self.bytes_if_absent(),
        }
    }

    /// Returns the record of the value if the item is cold.
    #[inline(always)]
    pub fn record(&self) -> Option<&Record> {
        self.cold().map(|cold| &cold.record)
    }

    /// Returns a reference for reading the value if the item is cold.
    #[inline]
    pub fn extent(&self) -> Option<Extent> {
        Some(self.record()?.extent(owner(self)))
    }

    /// Returns the extent of a value that is only on the disk.
    #[inline]
    pub(crate) fn absent_extent(&self) -> Option<Extent> {
        self.is_absent().then(|| self.extent())?
    }

    /// Whether the value is on the disk. It may also be loaded.
    #[inline]
    pub fn is_cold(&self) -> bool {
        self.cold().is_some()
    }

    /// Whether the value is only on the disk.
    #[inline(always)]
    pub fn is_absent(&self) -> bool {
        self.cold().is_some_and(|cold| cold.loaded.get().is_none())
    }

    /// Whether the value is a list or a stream that has pages.
    #[inline]
    pub fn has_pages(&self) -> bool {
        self.resident_large().is_some_and(Large::has_pages)
    }

    /// Whether the value is a large collection, which may be cold.
    #[inline]
    pub fn is_large(&self) -> bool {
        self.resident_large().is_some() || self.cold_large_facts().is_some()
    }

    #[inline(always)]
    pub(crate) fn loaded(&self) -> Option<&Item> {
        self.cold()?.loaded.get()
    }

    pub(super) fn loaded_mut(&mut self) -> Option<&mut Item> {
        self.cold_mut()?.loaded.get_mut()
    }

    /// Returns the value for a command, without reading it.
    #[inline(always)]
    pub(crate) fn lazy_value(&self) -> LazyValue<'_> {
        let is_lazy = self.shape().has(INDIRECT)
            && (self.is_cold() || self.reference::<Document>().is_some());
        if is_lazy { LazyValue::Cold(self) } else { LazyValue::Resident(self.load()) }
    }

    /// Returns [`ValueFacts::print`], without reading the value.
    #[inline(always)]
    pub(crate) fn value_print(&self) -> u64 {
        if !self.shape().has(INDIRECT) {
            return digest::value(self.value());
        }
        match (self.resident_large(), self.cold()) {
            (Some(large), _) => large.summary().digest,
            (_, Some(cold)) => cold.print,
            _ => self.reference().map_or_else(|| digest::value(self.value()), Document::print),
        }
    }

    /// Returns the earliest deadline of a hash's fields, without reading the value.
    #[inline(always)]
    pub(crate) fn first_deadline(&self) -> Option<u64> {
        match self.reference::<ColdCollection>() {
            Some(cold) => Some(cold.facts.first_deadline).filter(|it| *it != u64::MAX),
            None if self.is_string() || self.is_cold() => None,
            None if self.reference::<Document>().is_some() => None,
            None => self.collection()?.first_deadline(),
        }
    }

    /// Returns the facts of a value that is cold, or could be as a whole.
    pub(crate) fn value_facts(&self) -> ValueFacts {
        let narrow = |number| u32::try_from(number).expect("a cold collection is small");
        let first_deadline = self.first_deadline().unwrap_or(u64::MAX);
        let collection = match (self.reference::<ColdCollection>(), self.resident_large()) {
            (Some(cold), _) => Some(cold.facts),
            (_, Some(large)) => {
                let [size, heap_bytes] = [large.size(), large.heap_bytes() as u64].map(narrow);
                Some(CollectionFacts { size, heap_bytes, first_deadline })
            }
            _ => self.first_deadline().map(|_| CollectionFacts {
                size: 0,
                heap_bytes: 0,
                first_deadline,
            }),
        };
        ValueFacts { print: self.value_print(), collection }
    }

    /// Returns the value of a cold item or a large document, or no bytes for a large collection.
    #[inline(never)]
    pub(super) fn cold_value(&self) -> &[u8] {
        if let Some(document) = self.reference::<Document>() {
            return document.text(self).as_ref();
        }
        let Some(cold) = self.cold().filter(|_| !self.is_large()) else { return &[] };
        let map = || cold.record.map_if_excessive(owner(self));
        cold.loaded.get().map(Item::value).or_else(map).unwrap_or_else(|| read(self, cold).value())
    }

    #[inline(never)]
    pub(super) fn cold_large(&self) -> Option<&Large> {
        let cold = self.cold().filter(|_| self.is_large())?;
        cold.loaded.get().unwrap_or_else(|| read(self, cold)).resident_large()
    }

    /// Loads the value that was fetched from the item's extent.
    pub(crate) fn install(&self, value: &[u8]) -> &Item {
        let cold = self.cold().expect("the item is cold");
        cold.loaded.get_or_init(|| {
            let (version, fields) = (LogIndex(0), &Fields::plain(LogIndex(0)));
            let item = match decode_large(self, value) {
                Some(large) => {
                    Item::of_collection(version, fields, &[], CollectionRef::Large(&large))
                }
                None if is_large_document(self.form(), value.len()) => {
                    Item::of_reference(version, fields, &[], Document::new(Buffer::new(value)))
                }
                None => Item::new(version, fields, &[], value),
            };
            cold.record.account(0, item.bytes().cast_signed());
            item
        })
    }

    /// Makes the value absent, and returns the former item unless that was cold. A large collection
    /// must be small, and have no pages.
    pub(crate) fn spill(&mut self, files: &ValueFiles) -> Option<Item> {
        if let Some(cold) = self.cold_mut() {
            cold.unload();
            return None;
        }
        let mut piece = Vec::new();
        let is_large =
            self.resident_large().is_some_and(|it| it.pieces().next(usize::MAX, &mut piece));
        let record = files.append(if is_large { &piece } else { self.value() }, owner(self));
        let value = (record, self.value_facts());
        let absent = Item::of_record(self.version(), &self.fields(), self.key(), value);
        absent.set_mark(self.mark());
        Some(std::mem::replace(self, absent))
    }

    /// Makes a resident value cold, and keeps it loaded. It keeps its allocation: copies without
    /// the key could have another size class, and a snapshot would then double the heap.
    pub(crate) fn write_back(&mut self, files: &ValueFiles) {
        let loaded = self.spill(files).expect("the value is resident");
        let cold = self.cold_mut().expect("it was spilled");
        cold.record.account(0, loaded.bytes().cast_signed());
        cold.loaded = loaded.into();
    }

    /// Replaces a cold item by one that has its value in memory.
    #[inline(never)]
    pub(crate) fn make_resident(&mut self) {
        self.assign(self.with_fields(self.version(), &self.fields()));
    }

    /// Moves a cold value into an item with other metadata, unless that cannot be cold.
    pub(super) fn take_cold(&mut self, version: LogIndex, fields: &Fields) -> Option<Item> {
        let record = self.cold().filter(|_| fields.lease.is_none())?.record.duplicate();
        let mut item = Item::of_record(version, fields, self.key(), (record, self.value_facts()));
        std::mem::swap(&mut item.cold_mut()?.loaded, &mut self.cold_mut()?.loaded);
        Some(item)
    }

    /// Replaces the record of a cold item by a copy.
    pub(crate) fn relocate(&mut self, record: Record) {
        self.cold_mut().expect("the item is cold").record = record;
    }

    #[inline(never)]
    pub(super) fn bytes_if_resident(&self) -> usize {
        match (self.cold_large_facts(), self.value_len()) {
            (Some(facts), _) => {
                bytes_with(self, Storage::of::<Large>()) + facts.heap_bytes as usize
            }
            (_, len @ ..LONG_VALUE_BYTES) => bytes_with(self, Storage::inline(len)),
            (_, len) => bytes_with(self, Storage::of::<Buffer>()) + Buffer::heap_bytes_for(len),
        }
    }

    fn bytes_if_absent(&self) -> usize {
        bytes_with(
            self,
            match self.is_large() || self.first_deadline().is_some() {
                true => Storage::of::<ColdCollection>(),
                false => Storage::of::<Cold>(),
            },
        )
    }

    /// Returns the memory that the item saves while it is absent.
    pub(crate) fn saved_bytes(&self) -> isize {
        let resident =
            self.resident_large().map_or_else(|| self.bytes_if_resident(), |_| self.bytes());
        resident.cast_signed() - self.bytes_if_absent().cast_signed()
    }

    /// Takes a cold item out of the totals of its files.
    #[inline(never)]
    pub(super) fn end_accounting(&mut self) {
        let saved_bytes = self.saved_bytes();
        let cold = self.cold_mut().expect("the item is cold");
        cold.unload();
        cold.record.account(-saved_bytes, 0);
    }
}

fn owner(item: &Item) -> Owner {
    item.value_facts().owner(item.key(), item.form())
}

/// Loads the value of a cold item while the store waits.
fn read<'a>(item: &'a Item, cold: &Cold) -> &'a Item {
    cold.record.extent(owner(item)).read_now(|value| item.install(value))
}

#[inline]
fn bytes_with(item: &Item, value: Storage) -> usize {
    allocated_bytes(item.shape().with_storage(value), item.key_len(), item.trailer())
}

/// Decodes the record of a cold item, if that is a large collection.
fn decode_large(item: &Item, record: &[u8]) -> Option<Large> {
    let Form::Large(kind) = item.form() else { return None };
    let extent = item.extent()?;
    Some(Large::of_piece(kind, record).unwrap_or_else(|error| extent.abort(error.to_string())))
}

impl ColdValue for Item {
    fn describe(&self) -> (Option<Kind>, usize) {
        (self.form().kind(), usize::try_from(self.size()).unwrap_or(usize::MAX))
    }

    fn large_bytes(&self) -> usize {
        large_bytes(self)
    }

    fn document(&self) -> kvorum_json::Node<'_> {
        root_of(self)
    }

    #[inline(always)]
    fn load(&self) -> Value<'_> {
        self.collection().map_or_else(|| Value::String(self.value()), Value::Collection)
    }

    fn copy_if_excessive(&self) -> Option<Large> {
        let extent = self.absent_extent().filter(|it| self.is_large() && it.is_excessive())?;
        extent.read_now(|record| decode_large(self, record))
    }
}

/// Returns [`Large::heap_bytes`] without reading the value, or 0 if that is not large.
#[inline(always)]
pub(in crate::store) fn large_bytes(item: &Item) -> usize {
    match item.resident_large() {
        Some(large) => large.heap_bytes(),
        None => item.cold_large_facts().map_or(0, |it| it.heap_bytes as usize),
    }
}
