//! Items whose value is in the value files.
//!
//! A cold item is *absent* until its value is *loaded*. It stays cold until the value changes, so
//! spilling it again writes nothing.

use std::cell::OnceCell;

use kvorum_collections::Kind;
use kvorum_commands::keyspace::{COLD_VALUE_BYTES_MIN, ColdValue, LazyValue, Value};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DATABASES;
use kvorum_values::{Extent, Record, ValueFiles};

use super::{Buffer, Fields, INDIRECT, Item, LONG_VALUE_BYTES, Storage, allocated_bytes};
use crate::digest;
use crate::store::field_expiry::first_deadline;

/// The reference of a cold item.
pub(super) struct Cold {
    record: Record,
    /// The value's part in the state hash.
    print: u64,
    /// The value as an item without a key, which takes only one word here.
    loaded: OnceCell<Item>,
}

impl Cold {
    fn load(&self, value: &[u8]) -> &Item {
        self.loaded.get_or_init(|| {
            let item = Item::new(LogIndex(0), &Fields::plain(LogIndex(0)), &[], value);
            self.record.account(0, item.bytes().cast_signed());
            item
        })
    }

    fn unload(&mut self) {
        if let Some(item) = self.loaded.take() {
            self.record.account(0, -item.bytes().cast_signed());
        }
    }
}

impl Item {
    /// Whether the item can be cold, if its value is long enough. Expiry and leases read values
    /// without fetching them ahead.
    #[inline(always)]
    pub(crate) fn can_be_cold(&self) -> bool {
        self.database() < DATABASES && self.lease().is_none() && first_deadline(self).is_none()
    }

    /// Returns the length of the value if it can be cold, or else 0. The outcome of log entries
    /// depends on it, so it can only change with a cluster version.
    #[inline(always)]
    pub(crate) fn spillable_len(&self) -> u64 {
        let len = self.value_len();
        if len >= COLD_VALUE_BYTES_MIN && self.can_be_cold() { len as u64 } else { 0 }
    }

    /// Returns the memory that the item needs at least.
    #[must_use]
    pub fn floor_bytes(&self) -> usize {
        if self.spillable_len() > 0 { self.bytes_with(Storage::of::<Cold>()) } else { self.bytes() }
    }

    /// Returns the place of the value if the item is cold.
    #[inline(always)]
    pub fn extent(&self) -> Option<&Extent> {
        self.reference::<Cold>().map(|cold| cold.record.extent())
    }

    /// Returns the extent of a value that is only on the disk.
    #[inline]
    pub(crate) fn absent_extent(&self) -> Option<&Extent> {
        self.extent().filter(|_| self.is_absent())
    }

    /// Whether the value is on the disk. It may also be loaded.
    #[inline]
    pub fn is_cold(&self) -> bool {
        self.extent().is_some()
    }

    /// Whether the value is only on the disk.
    #[inline(always)]
    pub fn is_absent(&self) -> bool {
        self.reference::<Cold>().is_some_and(|cold| cold.loaded.get().is_none())
    }

    #[inline(always)]
    pub(crate) fn loaded(&self) -> Option<&Item> {
        self.reference::<Cold>()?.loaded.get()
    }

    pub(super) fn loaded_mut(&mut self) -> Option<&mut Item> {
        self.reference_mut::<Cold>()?.loaded.get_mut()
    }

    /// Returns the value for a command, without reading it.
    #[inline(always)]
    pub(crate) fn lazy_value(&self) -> LazyValue<'_> {
        match self.extent() {
            Some(_) => LazyValue::Cold(self),
            None => LazyValue::Resident(self.load()),
        }
    }

    /// Returns [`digest::value`], without reading the value.
    #[inline(always)]
    pub(crate) fn value_print(&self) -> u64 {
        match self.shape().has(INDIRECT).then(|| self.reference::<Cold>()) {
            Some(Some(cold)) => cold.print,
            _ => digest::value(self.value()),
        }
    }

    /// Returns the value of a cold item, or no bytes for a large collection.
    #[inline(never)]
    pub(super) fn cold_value(&self) -> &[u8] {
        let Some(cold) = self.reference::<Cold>() else { return &[] };
        let extent = cold.record.extent();
        let at_hand = cold.loaded.get().map(Item::value).or_else(|| extent.map_if_excessive());
        at_hand.unwrap_or_else(|| extent.read_now(|value| cold.load(value)).value())
    }

    /// Loads the value that was fetched from the item's extent.
    pub(crate) fn install(&self, value: &[u8]) {
        self.reference::<Cold>().expect("the item is cold").load(value);
    }

    /// Makes a string or a packed collection absent.
    pub(crate) fn spill(&mut self, files: &ValueFiles) {
        if let Some(cold) = self.reference_mut::<Cold>() {
            return cold.unload();
        }
        assert!(self.large().is_none(), "a large collection stays in memory");
        let record = files.append(self.value());
        record.account(self.saved_bytes(), 0);
        let cold = Cold { record, print: self.value_print(), loaded: OnceCell::new() };
        *self = Item::of_reference(self.version(), &self.fields(), self.key(), cold);
    }

    /// Replaces the record of a cold item by a copy.
    pub(crate) fn relocate(&mut self, record: Record) {
        self.reference_mut::<Cold>().expect("the item is cold").record = record;
    }

    #[inline(never)]
    pub(super) fn bytes_if_resident(&self) -> usize {
        match self.value_len() {
            len @ ..LONG_VALUE_BYTES => self.bytes_with(Storage::inline(len)),
            len => self.bytes_with(Storage::of::<Buffer>()) + Buffer::heap_bytes_for(len),
        }
    }

    #[inline]
    fn bytes_with(&self, value: Storage) -> usize {
        allocated_bytes(self.shape().with_storage(value), self.key_len(), self.trailer())
    }

    /// Returns the memory that the item saves while it is absent.
    pub(crate) fn saved_bytes(&self) -> isize {
        self.bytes_if_resident().cast_signed()
            - self.bytes_with(Storage::of::<Cold>()).cast_signed()
    }

    /// Takes a cold item out of the totals of its files.
    #[inline(never)]
    pub(super) fn end_accounting(&mut self) {
        let saved_bytes = self.saved_bytes();
        let cold = self.reference_mut::<Cold>().expect("the item is cold");
        cold.unload();
        cold.record.account(-saved_bytes, 0);
    }
}

impl ColdValue for Item {
    fn describe(&self) -> (Option<Kind>, usize) {
        (self.form().kind(), self.value_len())
    }

    #[inline(always)]
    fn load(&self) -> Value<'_> {
        self.collection().map_or_else(|| Value::String(self.value()), Value::Collection)
    }
}
