//! Indexes of keys in the [order](kvorum_commands::key_order) that all nodes share.
//!
//! The first entry that needs the index of a database builds it. Writes keep it current, until they
//! have cost more than building it again would. No result depends on whether a node has an index.

use std::cell::{Cell, OnceCell};
use std::ops::ControlFlow;

use kvorum_commands::key_order::{Visit, position};
use kvorum_protocol::limits::DATABASES;

use super::DatabaseView;
use super::item::Item;
use super::key_set::KeySet;

/// An unused index is dropped after this many changes for each key of the store and each bucket.
const IDLE_CHANGES_PER_KEY: usize = 2;

/// The indexes of the clients' databases.
#[derive(Default)]
pub(super) struct Positions([OnceCell<Index>; DATABASES as usize]);

struct Index {
    /// The big-endian position and the key of each unflushed item.
    records: KeySet,
    changes_left: Cell<usize>,
}

fn record(position: u64, key: &[u8]) -> Vec<u8> {
    [&position.to_be_bytes(), key].concat()
}

impl Positions {
    /// Adds or removes an item. Returns whether its database's index should be dropped.
    pub(super) fn change(&mut self, item: &Item, change: fn(&mut KeySet, &[u8])) -> bool {
        let index = self.0.get_mut(usize::from(item.database())).and_then(OnceCell::get_mut);
        index.is_some_and(|index| {
            change(&mut index.records, &record(position(item.key()), item.key()));
            index.changes_left.update(|left| left - 1);
            index.changes_left.get() == 0
        })
    }

    /// Removes the index of a database, and returns its memory.
    pub(super) fn take(&mut self, database: u8) -> Option<KeySet> {
        Some(self.0.get_mut(usize::from(database))?.take()?.records)
    }

    pub(super) fn sets(&self) -> impl Iterator<Item = &KeySet> {
        self.0.iter().filter_map(OnceCell::get).map(|index| &index.records)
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
        for record in index.records.from(&from.to_be_bytes()) {
            let (position, key) = record.split_first_chunk().expect("it starts with a position");
            // Expired and hidden keys are still in the index.
            if store.item(self.index, key).is_some_and(|item| store.slots.is_visible(item)) {
                visit(u64::from_be_bytes(*position), key)?;
            }
        }
        ControlFlow::Continue(())
    }

    fn index_positions(self) -> Index {
        let flushed = self.store.databases[self.index].flushed;
        let is_indexed = |item: &&Item| item.database() == self.index && item.version() >= flushed;
        let items = self.store.table.items().filter(is_indexed);
        let mut keys: Vec<_> = items.map(|item| (position(item.key()), item.key())).collect();
        keys.sort_unstable();
        let mut records = KeySet::default();
        keys.into_iter().for_each(|(position, key)| records.insert(&record(position, key)));
        Index { records, changes_left: Cell::new(0) }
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
}
