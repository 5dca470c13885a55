//! Incremental background maintenance of the store. No reply depends on its progress.

use super::item::Item;
use super::{BUCKETS, Store};

/// Approximate number of items that one call processes.
const ITEMS_SOFT: usize = 2048;

/// A larger value fills several pages, and so does not keep much free memory resident.
const DEFRAGMENTED_BYTES_MAX: usize = 8 << 10;

impl Store {
    /// Whether [`do_maintenance`](Store::do_maintenance) would find anything to do.
    #[inline]
    #[must_use]
    pub fn needs_maintenance(&self) -> bool {
        self.table_needs_maintenance() || !self.discarded.is_empty()
    }

    #[inline]
    fn table_needs_maintenance(&self) -> bool {
        let moves =
            !self.table.is_settled() || self.sweeping.is_some() || self.defragmenting.is_some();
        (moves && self.walk.is_none())
            || self.orders.needs_maintenance()
            || self.slots.is_counting()
    }

    /// Does a bounded amount of maintenance. It frees removed collections, and then works on the
    /// table in order of priority: rehashing under the current secret, building ordered indexes,
    /// counting the keys of each slot, sweeping flushed items, and defragmenting. No item is moved
    /// or swept during a snapshot walk, which relies on unvisited items staying in place.
    pub fn do_maintenance(&mut self) {
        self.discarded.free_slice();
        let mut items = 0;
        while items < ITEMS_SOFT && self.table_needs_maintenance() {
            if !self.table.is_settled() {
                items += 1 + self.len() / BUCKETS;
                self.move_over();
            } else if self.orders.needs_maintenance() {
                // Indexing a key costs as much as moving several.
                items += 1 + 4 * self.orders.put_in_order(&self.table, &self.databases);
            } else if self.slots.is_counting() {
                items += 1 + self.slots.count_next_bucket(&self.table, &self.databases);
            } else if let Some(bucket) = self.sweeping {
                items += 1 + self.table.buckets[bucket].len();
                self.sweep(bucket);
                self.sweeping = Some(bucket + 1).filter(|next| *next < BUCKETS);
            } else if let Some(bucket) = self.defragmenting {
                items += 1 + self.defragment(bucket);
                self.defragmenting = Some(bucket + 1).filter(|next| *next < BUCKETS);
            }
        }
    }

    /// Starts a pass that copies each small item to a new allocation. The allocator fills one page
    /// after another with the copies, so pages that held only a few items become free.
    pub fn start_defragmentation(&mut self) {
        self.defragmenting.get_or_insert(0);
    }

    /// Copies the small items of a bucket. Returns the work done, in items of typical size.
    /// Not inlined, because `benches/instructions` excludes it by name.
    #[inline(never)]
    fn defragment(&mut self, bucket: usize) -> usize {
        let mut work = self.table.buckets[bucket].len();
        self.table.buckets[bucket].iter().for_each(Item::prefetch);
        for item in self.table.buckets[bucket].iter_mut() {
            if item.value().len() <= DEFRAGMENTED_BYTES_MAX {
                work += item.value().len() / 256;
                self.item_bytes -= item.bytes();
                *item = item.with_fields(item.version(), &item.fields());
                self.item_bytes += item.bytes();
            }
        }
        work
    }

    fn sweep(&mut self, bucket: usize) {
        self.table.buckets[bucket].iter().for_each(Item::prefetch_key);
        if !self.table.buckets[bucket].iter().any(|item| self.databases.is_flushed(item)) {
            return;
        }
        let (former, hasher) = (std::mem::take(&mut self.table.buckets[bucket]), self.table.hasher);
        self.table.bytes -= former.bytes();
        let (gone, kept): (Vec<_>, Vec<_>) =
            former.into_items().partition(|item| self.databases.is_flushed(item));
        gone.into_iter().for_each(|item| self.forget(hasher.hash_of(&item), &item));
        let (table, hash_of) =
            (&mut self.table.buckets[bucket], |item: &Item| hasher.hash_of(item));
        table.resize(kept.len(), hash_of);
        kept.into_iter().for_each(|item| table.insert(hash_of(&item), item, hash_of));
        self.table.bytes += table.bytes();
    }
}
