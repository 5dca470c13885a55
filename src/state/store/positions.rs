//! Indexes of keys in the [order](kvorum_commands::key_order) that all nodes share.
//!
//! The first entry that needs the index of a database passes over the table once, and only
//! distributes the keys among *ranges* of positions. A range is sorted when it is first visited.
//! Writes keep the index current, until they have cost more than building it again would. No result
//! depends on whether a node has an index.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::ControlFlow;

use bytes::Buf;
use kvorum_commands::key_order::{POSITION_BITS, Visit, position};
use kvorum_protocol::limits::DATABASES;

use super::DatabaseView;
use super::item::Item;
use super::key_set::KeySet;

/// An unused index is dropped after this many changes for each key of the store and each bucket.
const IDLE_CHANGES_PER_KEY: usize = 2;
/// The mean number of keys in the ranges of a new index.
const RANGE_KEYS: usize = 4096;
/// The bytes before the key in a range's backlog.
const CHANGE_HEADER_BYTES: usize = 5;

/// The indexes of the clients' databases.
#[derive(Default)]
pub(super) struct Positions([OnceCell<Index>; DATABASES as usize]);

struct Index {
    /// Equal parts of the positions, in order.
    ranges: Vec<Range>,
    /// Sum of `bytes` of all ranges.
    bytes: Cell<usize>,
    changes_left: Cell<usize>,
}

#[derive(Default)]
struct Range {
    /// The big-endian position and the key of each unflushed item.
    sorted: OnceCell<KeySet>,
    /// The changes until the range is sorted: whether the key exists, its length, and the key.
    backlog: RefCell<Vec<u8>>,
}

fn apply(records: &mut KeySet, key: &[u8], exists: bool) {
    records.set(&[&position(key).to_be_bytes(), key].concat(), exists);
}

impl Range {
    fn bytes(&self) -> usize {
        self.sorted.get().map_or(0, KeySet::bytes) + self.backlog.borrow().capacity()
    }

    fn defer(&mut self, key: &[u8], exists: bool) {
        let [a, b, c, d] = u32::try_from(key.len()).expect("a key fits in an entry").to_be_bytes();
        self.backlog.get_mut().extend_from_slice(&[exists.into(), a, b, c, d]);
        self.backlog.get_mut().extend_from_slice(key);
    }

    /// Adds or removes a key. A full backlog is sorted instead of grown.
    fn change(&mut self, key: &[u8], exists: bool) {
        let backlog = self.backlog.get_mut();
        if backlog.len() + CHANGE_HEADER_BYTES + key.len() <= backlog.capacity() {
            return self.defer(key, exists);
        }
        self.sorted();
        apply(self.sorted.get_mut().expect("it was just sorted"), key, exists);
    }

    fn sorted(&self) -> &KeySet {
        self.sorted.get_or_init(|| {
            let (mut records, mut rest) = (KeySet::default(), &self.backlog.take()[..]);
            while let Ok(exists) = rest.try_get_u8() {
                let length = rest.get_u32() as usize;
                apply(&mut records, &rest[..length], exists != 0);
                rest.advance(length);
            }
            records
        })
    }
}

/// Returns the one of `count` ranges that holds a position.
fn range_of(position: u64, count: usize) -> usize {
    usize::try_from((position * count as u64) >> POSITION_BITS).expect("below the count")
}

impl Positions {
    /// Adds or removes an item. Returns whether its database's index should be dropped.
    pub(super) fn change(&mut self, item: &Item, exists: bool) -> bool {
        let index = self.0.get_mut(usize::from(item.database())).and_then(OnceCell::get_mut);
        index.is_some_and(|Index { ranges, bytes, changes_left }| {
            let at = range_of(position(item.key()), ranges.len());
            let others = bytes.get() - ranges[at].bytes();
            ranges[at].change(item.key(), exists);
            bytes.set(others + ranges[at].bytes());
            changes_left.update(|left| left - 1);
            changes_left.get() == 0
        })
    }

    /// Removes the index of a database, and returns the parts that take long to free.
    pub(super) fn take(&mut self, database: u8) -> impl Iterator<Item = KeySet> + use<> {
        let index = self.0.get_mut(usize::from(database)).and_then(OnceCell::take);
        index.into_iter().flat_map(|index| index.ranges).filter_map(|it| it.sorted.into_inner())
    }

    /// Returns the allocated bytes of each index.
    pub(super) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.0.iter().filter_map(OnceCell::get).map(|index| index.bytes.get())
    }
}

impl DatabaseView<'_> {
    /// Visits the keys of a client's database from a position on.
    pub fn walk(self, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        let store = self.store;
        if !store.databases.has_items(self.index) {
            return ControlFlow::Continue(());
        }
        let indexes = &store.orders.positions.get_or_init(Box::default).0;
        let index = indexes[usize::from(self.index)].get_or_init(|| self.index_positions());
        index.changes_left.set(IDLE_CHANGES_PER_KEY * (store.len() + super::BUCKETS));
        for range in &index.ranges[range_of(from, index.ranges.len())..] {
            let others = index.bytes.get() - range.bytes();
            let records = range.sorted();
            index.bytes.set(others + range.bytes());
            for record in records.from(&from.to_be_bytes()) {
                let (position, key) = record.split_first_chunk().expect("it has a position");
                // Expired and hidden keys are still in the index.
                if store.item(self.index, key).is_some_and(|item| store.slots.is_visible(item)) {
                    visit(u64::from_be_bytes(*position), key)?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn index_positions(self) -> Index {
        let (table, database) = (&self.store.table, &self.store.databases[self.index]);
        let is_indexed =
            |item: &&Item| item.database() == self.index && item.version() >= database.flushed;
        let count = 1 + database.keys / RANGE_KEYS;
        let mut ranges: Vec<_> = std::iter::repeat_with(Range::default).take(count).collect();
        for bucket in table.buckets.iter().chain(table.former_buckets()) {
            bucket.iter().for_each(Item::prefetch_key);
            for item in bucket.iter().filter(is_indexed) {
                ranges[range_of(position(item.key()), count)].defer(item.key(), true);
            }
        }
        let bytes = Cell::new(ranges.iter().map(Range::bytes).sum());
        Index { ranges, bytes, changes_left: Cell::new(0) }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::LogIndex;

    use super::super::{BUCKETS, Store};
    use super::*;

    #[test]
    fn an_unused_index_is_dropped() {
        let mut store = Store::new(7);
        store.set(LogIndex(1), b"kept", b"v");
        assert!(store.database(0).walk(0, &mut |_, _| ControlFlow::Break(())).is_break());
        assert!(store.orders.bytes() > 0);
        for _ in 0..IDLE_CHANGES_PER_KEY * BUCKETS {
            store.set(LogIndex(2), b"other", b"v");
            store.remove(0, b"other");
        }
        while store.needs_maintenance() {
            store.do_maintenance();
        }
        assert!(store.orders.is_empty() && store.orders.bytes() == 0);
    }

    #[test]
    fn a_range_is_sorted_on_demand_and_keeps_its_changes_until_then() {
        let mut store = Store::new(7);
        let mut keys = 0..3 * RANGE_KEYS;
        keys.clone().for_each(|key| store.set(LogIndex(1), &key.to_be_bytes(), b"v"));
        // The first round stays in the backlogs, and the second one fills them.
        for (changes, sorted) in [(100, 1), (2 * RANGE_KEYS, 4)] {
            store.orders.positions.take();
            assert!(store.database(0).walk(0, &mut |_, _| ControlFlow::Break(())).is_break());
            for _ in 0..changes {
                store.remove(0, &keys.start.to_be_bytes());
                store.set(LogIndex(2), &keys.end.to_be_bytes(), b"v");
                keys = keys.start + 1..keys.end + 1;
            }
            let index = store.orders.positions.get().unwrap().0[0].get().unwrap();
            assert_eq!(index.ranges.iter().filter_map(|it| it.sorted.get()).count(), sorted);

            let all =
                keys.clone().map(usize::to_be_bytes).map(|key| (position(&key), key.to_vec()));
            let (mut expected, mut found) = (all.collect::<Vec<_>>(), Vec::new());
            expected.sort();
            let _ = store.database(0).walk(expected[RANGE_KEYS].0, &mut |at, key| {
                found.push((at, key.to_vec()));
                ControlFlow::Continue(())
            });
            assert_eq!(found, expected[RANGE_KEYS..]);
            assert_eq!(index.bytes.get(), index.ranges.iter().map(Range::bytes).sum::<usize>());
        }
    }
}
