//! Per-database counters, and flushing.

use std::ops::{Index, IndexMut};

use kvorum_commands::keyspace::{DataLimit, KEY_OVERHEAD_BYTES};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::{DATABASES, DB_SLOTS, LEASES};

use super::census::Count;
use super::item::Item;
use super::size_class::size_class;
use super::{Fields, Store};
use crate::digest::{KeyPrint, Sum};

/// Returns an item's part of [`Databases::data_bytes`].
#[inline(always)]
pub(super) fn data_bytes_of(item: &Item) -> u64 {
    key_bytes_of(item) + item.size()
}

/// Like [`data_bytes_of`], without the value.
#[inline(always)]
pub(super) fn key_bytes_of(item: &Item) -> u64 {
    let overhead = KEY_OVERHEAD_BYTES * (1 + usize::from(item.deadline().is_some()));
    (item.key().len() + overhead) as u64
}

/// Returns an item's part of [`Size::Memory`]. Entries are checked against it, so it is an estimate
/// that all nodes share, and that can only change with a cluster version.
#[inline(always)]
pub(super) fn memory_of(item: &Item) -> u64 {
    memory_with(item, item.value_len(), super::item::large_bytes(item))
}

/// Like [`memory_of`], given the length of the value and the memory of a large collection.
#[inline(always)]
pub(super) fn memory_with(item: &Item, value_len: usize, large_bytes: usize) -> u64 {
    const HEADER_BYTES: usize = 16;
    const TABLE_BYTES: usize = 16;
    const DEADLINE_BYTES: usize = 8;
    const EXPIRY_INDEX_BYTES: usize = 32;
    let deadlines = usize::from(item.deadline().is_some());
    let own = HEADER_BYTES + deadlines * DEADLINE_BYTES + item.key().len() + value_len;
    (size_class(own) + TABLE_BYTES + deadlines * EXPIRY_INDEX_BYTES + large_bytes) as u64
}

/// A measure of the data that follows from the applied entries alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// [`Databases::data_bytes`].
    Data,
    /// The size of the data, less the values that can be cold.
    Floor,
    /// The memory that the data takes while no value is cold.
    Memory,
}

impl Size {
    /// Returns the size of an item.
    #[must_use]
    pub fn of(self, item: &Item) -> u64 {
        match self {
            Size::Data => data_bytes_of(item),
            Size::Floor => data_bytes_of(item) - item.spillable_len(),
            Size::Memory => memory_of(item),
        }
    }
}

/// The limits of the entry that is being applied.
#[derive(Default)]
pub(crate) struct Fullness {
    /// The limit that the data had reached when it began.
    pub(crate) reached: Option<DataLimit>,
    /// The [`Size::Floor`] from which its commands fail.
    pub(crate) floor_end: Option<u64>,
    /// With a `floor_end`, the same for [`Size::Data`]. Values stay in memory on a full disk.
    pub(crate) data_end: u64,
}

/// One database.
#[derive(Clone, Copy, Debug, Default)]
pub struct Database {
    /// Number of items, including expired ones and excluding flushed ones.
    pub(super) keys: usize,
    /// How many of them have a deadline.
    pub(super) deadlines: usize,
    /// Their part of [`Databases::data_bytes`].
    data_bytes: u64,
    /// The length of their values that can be cold.
    pub(super) spillable_bytes: u64,
    /// Their [`Size::Memory`].
    pub(super) memory_bytes: u64,
    /// Their part in the state hash.
    pub(super) digest: Sum,
    /// Items with an earlier version have been flushed and are waiting to be swept.
    pub(super) flushed: LogIndex,
}

impl Database {
    /// Returns a size of its data.
    #[inline]
    #[must_use]
    pub fn size(&self, size: Size) -> u64 {
        match size {
            Size::Data => self.data_bytes,
            Size::Floor => self.data_bytes - self.spillable_bytes,
            Size::Memory => self.memory_bytes,
        }
    }

    #[inline]
    pub(super) fn add(&mut self, item: &Item) {
        self.keys += 1;
        self.data_bytes += data_bytes_of(item);
        self.spillable_bytes += item.spillable_len();
        self.memory_bytes += memory_of(item);
        self.deadlines += usize::from(item.deadline().is_some());
        self.digest.add(item.term());
    }

    #[inline]
    pub(super) fn subtract(&mut self, item: &Item) {
        self.keys -= 1;
        self.data_bytes -= data_bytes_of(item);
        self.spillable_bytes -= item.spillable_len();
        self.memory_bytes -= memory_of(item);
        self.deadlines -= usize::from(item.deadline().is_some());
        self.digest.subtract(item.term());
    }

    /// Accounts for an item whose size has changed, or that has gained or lost its deadline.
    #[inline]
    pub(super) fn resize(&mut self, before: Count, after: Count) {
        self.data_bytes = self.data_bytes + after.bytes - before.bytes;
        self.deadlines = self.deadlines + after.deadlines - before.deadlines;
    }

    /// Replaces the term of an item's fields in the state hash.
    #[inline(always)]
    pub(super) fn replace_fields(
        &mut self,
        key: KeyPrint,
        former_version: LogIndex,
        former: &Fields,
        version: LogIndex,
        fields: &Fields,
    ) {
        if former != fields || former.created >= former_version {
            self.digest.subtract(former.term(key, former_version));
            self.digest.add(fields.term(key, version));
        }
    }

    /// Adds the counters of another part of the same database.
    pub(super) fn take_in(&mut self, other: &Database) {
        self.keys += other.keys;
        self.data_bytes += other.data_bytes;
        self.spillable_bytes += other.spillable_bytes;
        self.memory_bytes += other.memory_bytes;
        self.deadlines += other.deadlines;
        self.digest = self.digest.and(other.digest);
    }
}

/// The counters of all databases, by store index.
#[derive(Default)]
pub struct Databases {
    all: [Database; DB_SLOTS],
    /// The database that was changed last.
    current: u8,
    /// The data bytes of the other ones, because each command compares the sum with a limit.
    other_bytes: u64,
    /// The flushed items that await the sweep.
    pub flushed: Flushed,
}

/// The size of flushed items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flushed {
    data_bytes: u64,
    floor_bytes: u64,
}

impl Flushed {
    /// Returns one of their sizes. For [`Size::Memory`], it is a lower bound.
    #[inline]
    #[must_use]
    pub fn size(self, size: Size) -> u64 {
        if size == Size::Floor { self.floor_bytes } else { self.data_bytes }
    }

    #[cold]
    pub(super) fn subtract(&mut self, item: &Item) {
        self.data_bytes -= Size::Data.of(item);
        self.floor_bytes -= Size::Floor.of(item);
    }
}

impl Index<u8> for Databases {
    type Output = Database;

    #[inline]
    fn index(&self, database: u8) -> &Database {
        &self.all[usize::from(database)]
    }
}

impl IndexMut<u8> for Databases {
    #[inline(always)]
    fn index_mut(&mut self, database: u8) -> &mut Database {
        if database != self.current {
            self.other_bytes = self.data_bytes() - self[database].data_bytes;
            self.current = database;
        }
        &mut self.all[usize::from(database)]
    }
}

impl Databases {
    #[inline]
    pub(super) fn all(&self) -> &[Database; DB_SLOTS] {
        &self.all
    }

    /// Returns the size of the data. Unlike [`bytes`](Store::bytes), it follows from the applied
    /// entries alone, so it is the same on every node.
    #[inline]
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        self.other_bytes + self[self.current].data_bytes
    }

    /// Returns a size of the data.
    #[inline]
    #[must_use]
    pub fn size(&self, size: Size) -> u64 {
        match size {
            Size::Data => self.data_bytes(),
            Size::Floor | Size::Memory => self.all.iter().map(|it| it.size(size)).sum(),
        }
    }

    /// Returns the part of [`data_bytes`](Databases::data_bytes) that the keys of clients take.
    pub fn key_bytes(&self) -> u64 {
        self.all[..DATABASES.into()].iter().map(|database| database.data_bytes).sum()
    }

    /// Returns the part of [`data_bytes`](Databases::data_bytes) at one store index.
    #[must_use]
    pub fn data_bytes_in(&self, database: u8) -> u64 {
        self[database].data_bytes
    }

    /// Returns a fingerprint of a database that changes with its keys and values.
    #[inline]
    #[must_use]
    pub fn fingerprint(&self, database: u8) -> u64 {
        self[database].digest.print()
    }

    /// Whether a database has any item, even an expired one.
    #[inline]
    #[must_use]
    pub fn has_items(&self, database: u8) -> bool {
        self[database].keys > 0
    }

    /// The part of all items in the state hash.
    #[must_use]
    pub fn digest(&self) -> Sum {
        self.all.iter().fold(Sum::default(), |sum, database| sum.and(database.digest))
    }

    /// Whether an item was flushed with its database and awaits sweeping.
    #[inline]
    pub(super) fn is_flushed(&self, item: &Item) -> bool {
        item.version() < self[item.database()].flushed
    }

    /// Whether there is a lease or a record of outages.
    #[must_use]
    pub fn has_leases(&self) -> bool {
        self[LEASES].keys > 0
    }
}

impl Store {
    /// Removes all keys of a database in constant time, for the entry at `version`. The items
    /// become invisible and are swept incrementally. If the same entry `has_written` before, all
    /// items are scanned, because its writes before and after the flush have the same version.
    pub fn flush(&mut self, version: LogIndex, database: u8, has_written: bool) {
        if has_written || self.field_expiry.last_entry == version {
            let is_new = |item: &&Item| item.database() == database && item.version() == version;
            let items = self.databases.has_items(database).then(|| self.table.items());
            let items = items.into_iter().flatten().filter(is_new);
            let keys: Vec<Box<[u8]>> = items.map(|item| item.key().into()).collect();
            for key in keys {
                self.take(self.table.hash_in(database, &key), database, &key);
            }
            self.has_lapsed = false;
        }
        let former = self.databases[database];
        if former.keys > 0 {
            self.databases.flushed.data_bytes += former.size(Size::Data);
            self.databases.flushed.floor_bytes += former.size(Size::Floor);
            self.databases[database] = Database { flushed: version, ..Database::default() };
            self.maintenance.start_sweep();
            self.orders.flush(database);
            self.leases.note_flushed(database);
            self.slots.sharding.iter_mut().for_each(|sharding| sharding.census.flush(database));
            self.tracking.tracker.take_if(|_| database < DATABASES);
            self.note_replaced(database);
            self.leave_tombstones(database);
        }
    }
}
