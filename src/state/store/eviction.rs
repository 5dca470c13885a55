//! Finds the keys that may be evicted.

use std::collections::BTreeMap;

use kvorum_protocol::limits::DATABASES;

use super::databases::Size;
use super::search::Indexing;
use super::{Item, Rank, Store};

/// A database is sparse if it has less than this fraction of a table of at least this many items.
const SPARSE_PART: usize = 8;
const SPARSE_ITEMS_MIN: usize = 1 << 15;

/// Selects and rates the keys that may be evicted.
#[derive(Clone, Copy)]
pub struct Eviction<'a> {
    pub(super) store: &'a Store,
}

impl<'a> Eviction<'a> {
    /// Whether a search of the table would mostly find other keys than those of `databases`, which
    /// has one bit for each store index.
    #[must_use]
    pub fn is_sparse(self, databases: u32) -> bool {
        let own = (0..DATABASES).filter(|it| databases >> it & 1 == 1);
        let keys: usize = own.map(|it| self.store.databases[it].keys).sum();
        self.store.len() > SPARSE_ITEMS_MIN.max(SPARSE_PART * keys)
    }

    /// Returns one in `stride` items of a database in key order, after the first `skipped`. Returns
    /// `None` while the index is being built.
    #[must_use]
    pub fn in_key_order(
        self,
        db_index: u8,
        skipped: usize,
        stride: usize,
    ) -> Option<impl Iterator<Item = &'a Item>> {
        let store = self.store;
        store.orders.require(db_index);
        let keys = store.orders.complete(db_index)?.from(b"").skip(skipped).step_by(stride);
        Some(keys.filter_map(move |key| store.item(db_index, key)))
    }

    /// Returns whether an item may be evicted. A key of a lease may not, which covers locks, and
    /// neither may a key that a lock waits for: evicting it would give the lock a second holder.
    #[must_use]
    pub fn is_evictable(self, item: &Item) -> bool {
        item.database() < DATABASES
            && item.lease().is_none()
            && !self.store.registry.is_held(item)
            && !self.store.databases.is_flushed(item)
            && !self.store.slots.is_frozen(item.database(), item.key())
            && self.store.leases.next_waiting(item.database(), item.key()).is_none()
    }

    /// Returns whether [maintenance](Store::do_maintenance) is about to free memory without
    /// eviction.
    #[must_use]
    pub fn is_reclaiming(self) -> bool {
        !self.store.table.is_settled()
            || self.store.maintenance.is_sweeping()
            || Indexing::of(self.store).is_reclaiming()
    }

    /// Returns the evictable items of the lowest `rank` that together hold `goal_bytes` of a
    /// `size`, or all that have a rank. The result is the same on every node, whatever the order
    /// of its table, at the cost of a pass over all items.
    #[must_use]
    pub fn lowest_ranked(
        self,
        size: Size,
        goal_bytes: u64,
        rank: impl Fn(&Item) -> Option<u64>,
    ) -> Vec<&'a Item> {
        let items = self.store.table.items();
        let (mut chosen, mut bytes) = (BTreeMap::new(), 0);
        for item in items.filter(|item| self.is_evictable(item)) {
            let Some(rank) = rank(item) else { continue };
            chosen.insert((rank, item.database(), item.key()), item);
            bytes += size.of(item);
            while let Some(last) = chosen.last_entry()
                && bytes - size.of(last.get()) >= goal_bytes
            {
                bytes -= size.of(last.remove());
            }
        }
        chosen.into_values().collect()
    }

    /// Rates an item by its use.
    #[must_use]
    pub fn rank(self, item: &Item) -> Rank {
        self.store.usage.rank(self.store.table.hash_of(item), item)
    }
}
