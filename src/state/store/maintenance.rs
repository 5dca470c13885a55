//! Incremental background maintenance of the store, and queries on key deadlines. No reply depends
//! on the progress of maintenance.

use kvorum_protocol::LogTimeMs;

use super::hasher::KeyHash;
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
            self.former.is_some() || self.sweeping.is_some() || self.defragmenting.is_some();
        (moves && self.walk.is_none()) || self.orders.needs_maintenance() || self.is_counting()
    }

    /// Does a bounded amount of maintenance. It frees removed collections, and then works on the
    /// table in order of priority: rehashing under the current secret, building ordered indexes,
    /// counting the keys of each slot, sweeping flushed items, and defragmenting. No item is moved
    /// or swept during a snapshot walk, which relies on unvisited items staying in place.
    pub fn do_maintenance(&mut self) {
        self.discarded.free_slice();
        let mut items = 0;
        while items < ITEMS_SOFT && self.table_needs_maintenance() {
            if self.former.is_some() {
                items += 1 + self.len() / BUCKETS;
                self.move_over();
            } else if self.orders.needs_maintenance() {
                // Indexing a key costs as much as moving several.
                items += 1 + 4 * self.put_in_order();
            } else if self.is_counting() {
                items += 1 + self.count_next_bucket();
            } else if let Some(bucket) = self.sweeping {
                items += 1 + self.buckets[bucket].len();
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
        let mut work = self.buckets[bucket].len();
        self.buckets[bucket].iter().for_each(Item::prefetch);
        for item in self.buckets[bucket].iter_mut() {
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
        self.buckets[bucket].iter().for_each(Item::prefetch_key);
        if !self.buckets[bucket].iter().any(|item| self.is_flushed(item)) {
            return;
        }
        let (former, hasher) = (std::mem::take(&mut self.buckets[bucket]), self.hasher);
        self.table_bytes -= former.bytes();
        let (gone, kept): (Vec<_>, Vec<_>) =
            former.into_items().partition(|item| self.is_flushed(item));
        gone.into_iter().for_each(|item| self.forget(hasher.hash_of(&item), &item));
        let (table, hash_of) = (&mut self.buckets[bucket], |item: &Item| hasher.hash_of(item));
        table.resize(kept.len(), hash_of);
        kept.into_iter().for_each(|item| table.insert(hash_of(&item), item, hash_of));
        self.table_bytes += table.bytes();
    }

    /// Whether any key or hash field has a TTL.
    #[inline]
    #[must_use]
    pub fn has_deadlines(&self) -> bool {
        !self.deadlines.is_empty() || self.field_expiry.bytes() > 0
    }

    /// Sets the store's time to 0 within an entry, so that expired keys exist again.
    pub(crate) fn suspend_expiry(&mut self) {
        self.suspended_at.get_or_insert(std::mem::take(&mut self.time));
    }

    /// Returns to the log time of the entry.
    pub(crate) fn resume_expiry(&mut self) {
        self.time = self.suspended_at.take().unwrap_or(self.time);
    }

    /// Returns the log time of the entry while expiry is suspended.
    #[inline]
    pub(crate) fn suspended_at(&self) -> Option<LogTimeMs> {
        self.suspended_at
    }

    /// How many deadlines were set since the last call.
    #[inline]
    pub fn take_new_deadlines(&mut self) -> usize {
        std::mem::take(&mut self.deadlines.inserted)
    }

    /// Returns the earliest deadline of a key.
    #[must_use]
    pub fn first_deadline(&self) -> Option<LogTimeMs> {
        self.deadlines.first()
    }

    /// Like `first_deadline`, without the keys that are known to be frozen.
    pub fn first_removable_deadline(&self) -> Option<LogTimeMs> {
        self.deadlines.first_unskipped()
    }

    /// Whether a key or a hash field expires after the state's log time and no later than `time`.
    #[inline]
    #[must_use]
    pub fn ends_by(&self, time: LogTimeMs) -> bool {
        self.deadlines.next_after(self.time()).is_some_and(|deadline| deadline <= time)
            || self.has_expired_fields(time)
    }

    /// Returns the items that have expired at `time` and are not removed yet, earliest first.
    pub fn due_items(&self, time: LogTimeMs) -> impl Iterator<Item = &Item> {
        let due = self.prefetched(self.deadlines.due(time));
        due.filter_map(|(deadline, hash)| self.item_with(deadline, hash))
    }

    /// The items of all keys with a deadline, the earliest first.
    pub fn ending(&self) -> impl Iterator<Item = &Item> {
        self.due_items(LogTimeMs(u64::MAX))
    }

    pub(super) fn item_with(&self, deadline: LogTimeMs, hash: KeyHash) -> Option<&Item> {
        let is_it = |item: &&Item| item.own_deadline() == Some(deadline) && !self.is_flushed(item);
        self.items_with(hash).find(is_it)
    }
}
