//! Ordered key indexes, for commands that list keys.
//!
//! A database gets an index on the first request. The index is built a few buckets at a time in the
//! background ([`maintenance`](super::maintenance)) and receives inserts and removals meanwhile, so
//! each bucket is scanned only once. Without such requests, the only cost is checking whether an
//! index exists.
//!
//! No result depends on an index, so the node drops one that is unused or does not fit. Only
//! eviction cannot do without its index, which therefore counts as data. Listings use
//! [windows](super::name_windows) in place of an index that does not fit.

use std::cell::Cell;

use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DB_SLOTS;

use super::hasher::KeyHash;
use super::item::Item;
use super::key_set::KeySet;
use super::name_windows::{Listing, NameWindows};
use super::positions::{Positions, window_bytes};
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
    /// Invariant: only refused databases have any.
    pub(super) windows: NameWindows,
    pub(super) positions: Positions,
    /// See [`Store::passed_keys`].
    passed_keys: Cell<u64>,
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
    /// Whether no database has an index, or has been refused one.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.positions.is_empty() && self.refused == 0
    }

    /// Returns the index of a database, if it is complete. That counts as a use.
    pub(super) fn complete(&self, database: u8) -> Option<&KeySet> {
        self.used.update(|used| used | 1 << database);
        let index = self.indexes.iter().find(|index| index.database == database)?;
        (index.next_bucket == BUCKETS).then_some(&index.keys)
    }

    /// Whether the index is complete, or does not fit.
    pub(super) fn is_decided(&self, database: u8) -> bool {
        self.complete(database).is_some() || self.is_refused(database)
    }

    /// Whether the index of a database does not fit.
    pub(super) fn is_refused(&self, database: u8) -> bool {
        has(self.refused, database)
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

    /// Notes a listing that takes a pass. If `entry` is being applied and writes, it gets an index.
    /// If that does not fit, it gets a window.
    pub(super) fn note_miss(&self, listing: Listing<'_>, entry: LogIndex) {
        self.missed.set((listing.database, entry));
        if self.is_refused(listing.database) {
            self.windows.request(listing);
        }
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
        self.windows.change(item, exists);
        self.positions.change(hash, item, exists);
    }

    /// Empties the indexes of a flushed database.
    pub(super) fn flush(&mut self, database: u8) {
        self.positions.flush(database);
        self.forget_refusals(1 << database);
        if let Some(index) = self.of(database) {
            index.next_bucket = BUCKETS;
            let keys = std::mem::take(&mut index.keys);
            self.dropped.push(keys);
        }
    }

    fn forget_refusals(&mut self, databases: u32) {
        self.refused &= !databases;
        self.dropped.extend(self.windows.remove(|database| has(databases, database)));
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
        self.windows.begin_again();
    }

    /// Whether there is anything to do for [`Orders::put_in_order`].
    #[inline]
    pub(super) fn needs_maintenance(&self) -> bool {
        self.wanted.get() != 0
            || !self.dropped.is_empty()
            || self.windows.is_building()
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
    /// When the store is not [settled](Table::is_settled), or there is nothing to do.
    pub(super) fn put_in_order(&mut self, table: &Table, databases: &Databases) -> usize {
        assert!(table.is_settled(), "items stand in two tables");
        let wanted = self.wanted.take();
        for database in (0..).take(DB_SLOTS).filter(|database| has(wanted, *database)) {
            self.indexes.push(Index { database, keys: KeySet::default(), next_bucket: 0 });
        }
        // Freeing comes first, because a new index may need that memory.
        if let Some(keys) = self.dropped.last_mut() {
            let removed = keys.remove_some();
            if removed == 0 {
                self.dropped.pop();
            }
            return removed;
        }
        let mut indexes = self.indexes.iter_mut();
        let Some(index) = indexes.find(|index| index.next_bucket < BUCKETS) else {
            return self.windows.build(table, databases, &mut self.dropped);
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
        let names = self.orders.optional_bytes() + self.orders.windows.bytes();
        names + self.orders.positions.bytes() + dropped
    }

    /// Returns the total of the keys that commands have passed over because an index was missing.
    /// It differs between nodes.
    #[inline]
    #[must_use]
    pub fn passed_keys(&self) -> u64 {
        self.orders.passed_keys.get()
    }

    pub(super) fn count_pass(&self) {
        self.orders.passed_keys.update(|keys| keys + self.len() as u64);
    }

    /// Whether there is anything to trim or to age.
    #[inline]
    #[must_use]
    pub fn has_key_indexes(&self) -> bool {
        !self.orders.is_empty()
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

    /// Ends a turn. The key indexes shrink to `bytes_max`, which also limits the scans of the next
    /// turn. The largest ordered indexes are dropped first, and the windows get the remainder.
    pub fn trim_key_indexes(&mut self, bytes_max: usize) {
        if !self.has_key_indexes() {
            self.orders.positions.bytes_max = bytes_max;
            return;
        }
        let (keys, orders) = (self.len(), &mut self.orders);
        orders.positions.trim(keys, bytes_max);
        // A script cannot wait for memory, so the names leave some for its scan.
        let reserved = window_bytes(keys).min(bytes_max / 2).max(orders.positions.bytes());
        while orders.optional_bytes() > bytes_max - reserved {
            let largest = orders.optional().max_by_key(|index| index.keys.bytes());
            orders.refused |= 1 << largest.expect("their size is not zero").database;
            orders.drop_indexes(orders.refused & !orders.required.get());
        }
        let bytes_left = bytes_max - orders.optional_bytes();
        orders.windows.trim(bytes_left - reserved);
        orders.positions.bytes_max = bytes_left - orders.windows.bytes();
    }

    /// Ends a period. Drops the unused key indexes, and admits the refused ones again.
    pub fn age_key_indexes(&mut self) {
        let used = self.orders.used.take();
        self.orders.drop_indexes(!used);
        self.orders.required.update(|required| required & used);
        // A listing would wait forever if each period were shorter than the pass of its window.
        if !self.orders.windows.is_building_first() {
            self.orders.forget_refusals(u32::MAX);
        }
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
            store.eviction().in_key_order(0, 0, 1).is_some()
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
