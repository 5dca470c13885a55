//! Ordered key indexes, for commands that list keys.
//!
//! A database gets an index on the first request. The index is built a few buckets at a time in the
//! background ([`maintenance`](super::maintenance)) and receives inserts and removals meanwhile, so
//! each bucket is scanned only once. Without such requests, the only cost is checking whether an
//! index exists.
//!
//! No result depends on an index, so the node drops one that is unused or does not fit. Only
//! eviction cannot do without its index, which therefore counts as data.

use std::cell::Cell;

use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DB_SLOTS;

use super::hasher::KeyHash;
use super::item::Item;
use super::key_set::KeySet;
use super::positions::Positions;
use super::{BUCKETS, Databases, Store, Table};

/// A store with at most this many items is indexed immediately.
pub(super) const ITEMS_AT_ONCE: usize = 2048;

/// The indexes of a store. A set of databases has one bit for each store index.
#[derive(Default)]
pub(super) struct Orders {
    indexes: Vec<Index>,
    /// The databases whose indexes the maintenance has yet to start.
    wanted: Cell<u32>,
    /// The databases that have been listed in this period.
    used: Cell<u32>,
    /// The databases whose indexes did not fit in this period.
    refused: u32,
    /// The databases whose indexes eviction needs.
    required: Cell<u32>,
    /// The database that was last listed without an index, and the entry at that time.
    missed: Cell<(u8, LogIndex)>,
    /// The key sets that are being freed incrementally.
    dropped: Vec<KeySet>,
    pub(super) positions: Positions,
}

const _: () = assert!(DB_SLOTS <= u32::BITS as usize);

struct Index {
    database: u8,
    /// The keys of unflushed items. Complete for the buckets before `next_bucket`.
    keys: KeySet,
    /// `BUCKETS` when the index is complete.
    next_bucket: usize,
}

fn has(databases: u32, database: u8) -> bool {
    databases >> database & 1 == 1
}

impl Orders {
    /// Whether no database has an index.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.positions.is_empty()
    }

    /// Returns the index of a database, if it is complete. That counts as a use.
    pub(super) fn complete(&self, database: u8) -> Option<&KeySet> {
        self.used.update(|used| used | 1 << database);
        let index = self.indexes.iter().find(|index| index.database == database)?;
        (index.next_bucket == BUCKETS).then_some(&index.keys)
    }

    /// Whether a listing has nothing to wait for: the index is complete, or does not fit.
    pub(super) fn is_decided(&self, database: u8) -> bool {
        self.complete(database).is_some() || has(self.refused, database)
    }

    /// Requests an index for a database that has none, unless it does not fit.
    pub(super) fn request(&self, database: u8) {
        let may_start = !has(self.refused & !self.required.get(), database);
        if may_start && self.indexes.iter().all(|index| index.database != database) {
            self.wanted.update(|wanted| wanted | 1 << database);
        }
    }

    /// Requests an index that stays even if it does not fit.
    pub(super) fn require(&self, database: u8) {
        self.required.update(|required| required | 1 << database);
        self.request(database);
    }

    /// Notes a listing without an index. If `entry` is being applied and writes, it gets one.
    pub(super) fn note_miss(&self, database: u8, entry: LogIndex) {
        self.missed.set((database, entry));
    }

    fn of(&mut self, database: u8) -> Option<&mut Index> {
        self.indexes.iter_mut().find(|index| index.database == database)
    }

    /// Adds or removes the key of an unflushed item in its database's indexes, if any.
    #[inline]
    pub(super) fn set(&mut self, hash: KeyHash, item: &Item, exists: bool) {
        if !self.is_empty() {
            self.change(hash, item, exists);
        }
    }

    #[cold]
    fn change(&mut self, hash: KeyHash, item: &Item, exists: bool) {
        if let Some(index) = self.of(item.database()) {
            index.keys.set(item.key(), exists);
        }
        self.positions.change(hash, item, exists);
    }

    /// Empties the indexes of a flushed database.
    pub(super) fn flush(&mut self, database: u8) {
        self.positions.flush(database);
        self.refused &= !(1 << database);
        if let Some(index) = self.of(database) {
            index.next_bucket = BUCKETS;
            let keys = std::mem::take(&mut index.keys);
            self.dropped.push(keys);
        }
    }

    fn drop_indexes(&mut self, databases: u32) {
        let indexes = self.indexes.extract_if(.., |index| has(databases, index.database));
        self.dropped.extend(indexes.map(|index| index.keys));
    }

    /// Returns the indexes that do not count as data.
    fn optional(&self) -> impl Iterator<Item = &Index> {
        self.indexes.iter().filter(|index| !has(self.required.get(), index.database))
    }

    fn optional_bytes(&self) -> usize {
        self.optional().map(|index| index.keys.bytes()).sum()
    }

    /// Restarts incomplete indexes before rehashing, which may move items into buckets already
    /// scanned.
    pub(super) fn begin_again(&mut self) {
        for index in self.indexes.iter_mut().filter(|index| index.next_bucket < BUCKETS) {
            index.next_bucket = 0;
        }
    }

    /// Whether there is anything to do for [`Orders::put_in_order`].
    #[inline]
    pub(super) fn needs_maintenance(&self) -> bool {
        self.wanted.get() != 0
            || !self.dropped.is_empty()
            || self.indexes.iter().any(|index| index.next_bucket < BUCKETS)
    }

    /// Returns the allocated bytes of the indexes that eviction needs.
    #[inline]
    pub(super) fn required_bytes(&self) -> usize {
        let required = self.indexes.iter().filter(|it| has(self.required.get(), it.database));
        required.map(|index| index.keys.bytes()).sum()
    }

    /// Indexes the next bucket, or frees part of a dropped index. Returns the number of keys
    /// processed.
    ///
    /// # Panics
    /// When the store is not [settled](Table::is_settled).
    pub(super) fn put_in_order(&mut self, table: &Table, databases: &Databases) -> usize {
        assert!(table.is_settled(), "items stand in two tables");
        let wanted = self.wanted.take();
        for database in (0..).take(DB_SLOTS).filter(|database| has(wanted, *database)) {
            self.indexes.push(Index { database, keys: KeySet::default(), next_bucket: 0 });
        }
        let mut indexes = self.indexes.iter_mut();
        let Some(index) = indexes.find(|index| index.next_bucket < BUCKETS) else {
            let removed = self.dropped.last_mut().map_or(0, KeySet::remove_some);
            if removed == 0 {
                self.dropped.pop();
            }
            return removed;
        };
        let bucket = &table.buckets[index.next_bucket];
        bucket.iter().for_each(Item::prefetch_key);
        let flushed = databases[index.database].flushed;
        for item in bucket.iter() {
            if item.database() == index.database && item.version() >= flushed {
                index.keys.insert(item.key());
            }
        }
        index.next_bucket += 1;
        bucket.len()
    }
}

impl Store {
    /// Requests the index of a database, so that [`range`](super::DatabaseView::range) takes time
    /// proportional to its result. Returns false while the index is being built.
    pub fn order(&mut self, database: u8) -> bool {
        self.orders.request(database);
        let is_small = self.len() <= ITEMS_AT_ONCE && !self.maintenance.is_sweeping();
        while is_small && self.table.is_settled() && self.orders.needs_maintenance() {
            self.orders.put_in_order(&self.table, &self.databases);
        }
        self.orders.is_decided(database)
    }

    /// Returns the bytes of the key indexes that [`bytes`](Store::bytes) does not count.
    #[must_use]
    pub fn key_index_bytes(&self) -> usize {
        let dropped: usize = self.orders.dropped.iter().map(KeySet::bytes).sum();
        self.orders.optional_bytes() + self.orders.positions.bytes() + dropped
    }

    /// Whether there is anything to trim or to age.
    #[inline]
    #[must_use]
    pub fn has_key_indexes(&self) -> bool {
        !self.orders.is_empty() || self.orders.refused != 0
    }

    /// Notes that the current entry has written, which entitles it to the indexes that it needs.
    #[inline]
    pub(crate) fn keep_key_indexes(&mut self) {
        let (database, entry) = self.orders.missed.get();
        if entry == self.clock.applied {
            self.orders.request(database);
        }
        self.orders.positions.keep_for(self.clock.applied);
    }

    /// Ends a turn, and drops the key indexes that exceed `bytes_max`, the largest first.
    pub fn trim_key_indexes(&mut self, bytes_max: usize) {
        let (keys, orders) = (self.len(), &mut self.orders);
        orders.positions.trim(&self.databases, keys, bytes_max);
        while orders.optional_bytes() > bytes_max - orders.positions.bytes() {
            let largest = orders.optional().max_by_key(|index| index.keys.bytes());
            orders.refused |= 1 << largest.expect("their size is not zero").database;
            orders.drop_indexes(orders.refused & !orders.required.get());
        }
    }

    /// Ends a period. Drops the unused key indexes, and admits the refused ones again.
    pub fn age_key_indexes(&mut self) {
        let used = self.orders.used.take();
        self.orders.drop_indexes(!used);
        self.orders.required.update(|required| required & used);
        self.orders.refused = 0;
        self.orders.positions.age();
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use kvorum_protocol::LogIndex;

    use super::*;

    const KEYS: u32 = 100_000;

    fn listed(store: &Store) -> usize {
        let (mut count, mut last) = (0, None);
        store.database(0).range(b"", None, |item| {
            assert!(last < Some(item.key()));
            last = Some(item.key());
            count += 1;
            ControlFlow::Continue(())
        });
        count
    }

    #[test]
    fn a_listing_without_an_index_requests_one_if_its_entry_writes() {
        let mut store = Store::new(7);
        store.set(LogIndex(1), b"before", b"v");
        store.clock.applied = LogIndex(2);
        assert_eq!((listed(&store), store.needs_maintenance()), (1, false));
        store.set(LogIndex(2), b"after", b"v");
        store.keep_key_indexes();
        while store.needs_maintenance() {
            store.do_maintenance();
        }
        assert!(store.orders.complete(0).is_some());
        assert_eq!((listed(&store), store.needs_maintenance()), (2, false));
    }

    #[test]
    fn eviction_gets_an_index_that_does_not_fit_and_it_counts_as_data() {
        let mut store = Store::new(7);
        store.set(LogIndex(1), b"key", b"v");
        let bytes = store.bytes();
        let has_index = |store: &mut Store| {
            while store.needs_maintenance() {
                store.do_maintenance();
                store.trim_key_indexes(0);
            }
            store.eviction().in_key_order(0, b"", 1).is_some()
        };
        assert!(store.order(0));
        store.trim_key_indexes(0);
        assert!(!has_index(&mut store) && has_index(&mut store));
        assert!(store.bytes() > bytes && store.key_index_bytes() == 0);
        (0..2).for_each(|_| store.age_key_indexes());
        assert_eq!((store.bytes(), store.has_key_indexes()), (bytes, false));
    }

    mod slow {
        use super::*;

        #[test]
        fn an_index_is_built_and_freed_in_slices() {
            let mut store = Store::new(7);
            for number in 0..KEYS {
                store.set(LogIndex(1), &number.to_be_bytes(), b"v");
            }
            let (bytes, mut slices) = (store.bytes(), 0);
            while !store.order(0) {
                store.do_maintenance();
                slices += 1;
            }
            assert!(slices > KEYS / 4096, "{slices}");
            assert_eq!(listed(&store), KEYS as usize);
            assert_eq!(store.bytes(), bytes);
            assert!(store.key_index_bytes() > 4 * KEYS as usize);

            store.flush(LogIndex(2), 0, false);
            store.set(LogIndex(2), b"new", b"v");
            assert!(store.order(0), "there is nothing to put in order");
            assert_eq!(listed(&store), 1);
            slices = 0;
            while store.needs_maintenance() {
                store.do_maintenance();
                slices += 1;
            }
            assert!(slices > KEYS / 4096, "{slices}");
            assert_eq!((store.order(0), listed(&store)), (true, 1));
            assert!(store.key_index_bytes() < 1000);
        }
    }
}
