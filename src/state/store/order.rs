//! Ordered key indexes, for commands that list keys.
//!
//! A database gets an index on the first request. The index is built a few buckets at a time in the
//! background ([`maintenance`](super::maintenance)) and receives inserts and removals meanwhile, so
//! each bucket is scanned only once. Without such requests, the only cost is checking whether an
//! index exists.

use std::cell::{Cell, OnceCell};

use super::item::Item;
use super::key_set::KeySet;
use super::positions::Positions;
use super::{BUCKETS, Databases, Store, Table};

/// A store with at most this many items is indexed immediately.
pub(super) const ITEMS_AT_ONCE: usize = 2048;

/// The indexes of a store.
#[derive(Default)]
pub(super) struct Orders {
    /// One index for each database that has been listed.
    indexes: Vec<Index>,
    /// A database that was listed without an index, as in a script. Maintenance starts its index.
    wanted: Cell<Option<u8>>,
    /// The key sets of flushed databases, which are freed incrementally.
    flushed: Vec<KeySet>,
    /// Present while a database has an index by position.
    pub(super) positions: OnceCell<Box<Positions>>,
}

struct Index {
    database: u8,
    /// The keys of unflushed items. Complete for the buckets before `next_bucket`.
    keys: KeySet,
    /// `BUCKETS` when the index is complete.
    next_bucket: usize,
}

impl Orders {
    /// Whether no database has an index.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.positions.get().is_none()
    }

    /// Returns the index of a database, if it is complete.
    pub(super) fn complete(&self, database: u8) -> Option<&KeySet> {
        let index = self.indexes.iter().find(|index| index.database == database)?;
        (index.next_bucket == BUCKETS).then_some(&index.keys)
    }

    /// Requests an index for a database that has none.
    pub(super) fn request(&self, database: u8) {
        if self.indexes.iter().all(|index| index.database != database) {
            self.wanted.set(Some(database));
        }
    }

    /// Adds an incomplete index unless the database has an index. Returns whether it did.
    fn start(&mut self, database: u8) -> bool {
        let is_new = self.of(database).is_none();
        if is_new {
            self.indexes.push(Index { database, keys: KeySet::default(), next_bucket: 0 });
        }
        is_new
    }

    fn of(&mut self, database: u8) -> Option<&mut Index> {
        self.indexes.iter_mut().find(|index| index.database == database)
    }

    /// Adds an item's key to its database's index, if any.
    #[inline]
    pub(super) fn insert(&mut self, item: &Item) {
        if !self.is_empty() {
            self.change(item, true);
        }
    }

    /// Removes the key of an unflushed item from its database's index, if any.
    #[inline]
    pub(super) fn remove(&mut self, item: &Item) {
        if !self.is_empty() {
            self.change(item, false);
        }
    }

    #[cold]
    fn change(&mut self, item: &Item, exists: bool) {
        if let Some(index) = self.of(item.database()) {
            index.keys.set(item.key(), exists);
        }
        if self.positions.get_mut().is_some_and(|positions| positions.change(item, exists)) {
            self.drop_positions(item.database());
        }
    }

    fn drop_positions(&mut self, database: u8) {
        let Some(positions) = self.positions.get_mut() else { return };
        self.flushed.extend(positions.take(database));
        if positions.sizes().next().is_none() {
            self.positions.take();
        }
    }

    /// Empties the index of a flushed database.
    pub(super) fn flush(&mut self, database: u8) {
        self.drop_positions(database);
        if let Some(index) = self.of(database) {
            index.next_bucket = BUCKETS;
            let keys = std::mem::take(&mut index.keys);
            self.flushed.push(keys);
        }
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
        self.wanted.get().is_some()
            || !self.flushed.is_empty()
            || self.indexes.iter().any(|index| index.next_bucket < BUCKETS)
    }

    /// Returns the approximate allocated bytes.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        let sets = self.indexes.iter().map(|index| &index.keys).chain(&self.flushed);
        let positions = self.positions.get().map_or(0, |it| it.sizes().sum());
        positions + sets.map(KeySet::bytes).sum::<usize>()
    }

    /// Indexes the next bucket, or frees part of a flushed index. Returns the number of keys
    /// processed.
    ///
    /// # Panics
    /// When the store is not [settled](Table::is_settled).
    pub(super) fn put_in_order(&mut self, table: &Table, databases: &Databases) -> usize {
        assert!(table.is_settled(), "items stand in two tables");
        if let Some(database) = self.wanted.take() {
            self.start(database);
        }
        let mut indexes = self.indexes.iter_mut();
        let Some(index) = indexes.find(|index| index.next_bucket < BUCKETS) else {
            let removed = self.flushed.last_mut().map_or(0, KeySet::remove_some);
            if removed == 0 {
                self.flushed.pop();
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
    /// Whether a database has a complete index, so that [`range`](super::DatabaseView::range) takes
    /// time proportional to its result. If not, starts building it.
    pub fn order(&mut self, database: u8) -> bool {
        // With tiering, the search for the values of a listing has already requested the index.
        if self.orders.start(database) || self.tier.is_some() {
            let is_small = self.len() <= ITEMS_AT_ONCE && !self.maintenance.is_sweeping();
            while is_small && self.table.is_settled() && self.orders.needs_maintenance() {
                self.orders.put_in_order(&self.table, &self.databases);
            }
        }
        self.orders.complete(database).is_some()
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
    fn a_listing_without_an_index_requests_one() {
        let mut store = Store::new(7);
        store.set(LogIndex(1), b"before", b"v");
        assert_eq!(listed(&store), 1);
        store.set(LogIndex(2), b"after", b"v");
        while store.needs_maintenance() {
            store.do_maintenance();
        }
        assert!(store.orders.complete(0).is_some());
        assert_eq!((listed(&store), store.needs_maintenance()), (2, false));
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
            assert_eq!(store.bytes(), bytes + store.orders.bytes());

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
            assert!(store.orders.bytes() < 1000);
        }
    }
}
