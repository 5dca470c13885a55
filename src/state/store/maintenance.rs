//! Incremental background maintenance of the store. No reply depends on its progress.

use kvorum_collections::{RELOCATED_BYTES_MAX, Relocation};

use super::hasher::{HashSecret, KeyHash, KeyHasher};
use super::item::Item;
use super::item::document::{self, Assembled};
use super::table::{Former, empty_buckets};
use super::{BUCKETS, Bucket, Size, Store};

/// Approximate number of items that one call processes.
const ITEMS_SOFT: usize = 2048;

/// Approximate number of items that are swept before one entry. That takes some milliseconds.
const ENTRY_SWEPT_ITEMS_SOFT: usize = 16 * ITEMS_SOFT;

/// A value up to this size also loses its spare capacity when it is moved.
const TRIMMED_BYTES_MAX: usize = 8 << 10;

/// Copying this much takes as long as processing an item.
const ITEM_BYTES: usize = 256;

/// The part of a large collection that one step moves.
const RELOCATED_STEP_BYTES: usize = 128 << 10;

/// The work on the table that is pending or in progress.
#[derive(Default)]
pub struct Maintenance {
    /// The next bucket to sweep for flushed items.
    sweeping: Option<usize>,
    /// The next bucket to defragment.
    defragmenting: Option<usize>,
    /// The large collections that the pass has not moved completely: database, key and progress.
    relocating: Vec<(u8, Box<[u8]>, Relocation)>,
    /// It exists from the first change of a large JSON document on.
    pub(super) assembled: Option<Assembled>,
    /// The secret to switch to once the snapshot walk ends.
    pub(super) next_secret: Option<HashSecret>,
}

impl Maintenance {
    /// Starts a pass that copies each item and value to a new allocation. The allocator fills one
    /// page after another with the copies, so pages that held only a few of them become free.
    pub fn start_defragmentation(&mut self) {
        self.defragmenting.get_or_insert(0);
    }

    /// Whether that pass has not ended yet.
    #[inline]
    #[must_use]
    pub fn is_defragmenting(&self) -> bool {
        self.defragmenting.is_some() || !self.relocating.is_empty()
    }

    /// Starts a pass that removes flushed items, from the first bucket.
    pub(super) fn start_sweep(&mut self) {
        self.sweeping = Some(0);
    }

    /// Whether the table may hold flushed items.
    #[inline]
    pub(super) fn is_sweeping(&self) -> bool {
        self.sweeping.is_some()
    }

    #[inline]
    fn has_pass(&self) -> bool {
        self.is_sweeping() || self.is_defragmenting()
    }
}

fn bucket_after(bucket: usize) -> Option<usize> {
    Some(bucket + 1).filter(|next| *next < BUCKETS)
}

impl Store {
    /// Whether a snapshot walk is running, which delays the maintenance of the table.
    #[must_use]
    pub fn is_in_snapshot(&self) -> bool {
        self.walk.is_some()
    }

    /// Whether flushed items may still take memory.
    #[must_use]
    pub fn is_flushing(&self) -> bool {
        self.maintenance.is_sweeping()
    }

    /// Sweeps until the data and the flushed items together are below a limit, because a pipeline
    /// can flush and refill the store faster than the maintenance frees it. A small remainder is
    /// not worth a pass over the table.
    #[cold]
    pub(crate) fn sweep_below(&mut self, size: Size, limit: u64) {
        let mut items = 0;
        while let Some(bucket) = self.maintenance.sweeping
            && items < ENTRY_SWEPT_ITEMS_SOFT
            && self.databases.size(size) + self.databases.flushed.size(size) >= limit
            && self.databases.flushed.size(size) > limit / 16
            && self.table.is_settled()
        {
            items += self.table.buckets[bucket].len();
            self.sweep(bucket);
        }
    }

    /// Whether [`do_maintenance`](Store::do_maintenance) would find anything to do.
    #[inline]
    #[must_use]
    pub fn needs_maintenance(&self) -> bool {
        self.table_needs_maintenance()
            || !self.discarded.is_empty()
            || self.maintenance.assembled.as_ref().is_some_and(|it| !it.names().is_empty())
    }

    #[inline]
    fn table_needs_maintenance(&self) -> bool {
        let has_work = match &self.walk {
            None => !self.table.is_settled() || self.maintenance.has_pass(),
            Some(walk) => self.maintenance.is_sweeping() && !walk.has_backlog(),
        };
        has_work || self.orders.needs_maintenance() || self.slots.is_counting()
    }

    /// Does a bounded amount of maintenance. It frees removed collections, and then works on the
    /// table in order of priority: rehashing under the current secret, building ordered indexes,
    /// counting the keys of each slot, sweeping flushed items, and defragmenting. A snapshot walk
    /// suspends rehashing and defragmenting, and limits the sweep to the speed of its disk.
    pub fn do_maintenance(&mut self) {
        self.discarded.free_slice();
        let assembled = self.maintenance.assembled.as_ref();
        for (database, key) in assembled.map_or(Vec::new(), |it| std::mem::take(&mut *it.names())) {
            let item = self.table.find_mut(self.table.hash_in(database, &key), database, &key);
            item.into_iter().for_each(document::free_former_text);
        }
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
            } else if let Some(bucket) = self.maintenance.sweeping {
                items += 1 + self.table.buckets[bucket].len();
                self.sweep(bucket);
            } else {
                items += 1 + self.defragment();
            }
        }
    }

    /// Copies the next part of a large collection, or the next bucket. Returns the work done, in
    /// items of typical size. Not inlined, because `benches/instructions` excludes it by name.
    #[inline(never)]
    fn defragment(&mut self) -> usize {
        if let Some((database, key, from)) = self.maintenance.relocating.pop() {
            let item = self.table.find_mut(self.table.hash_in(database, &key), database, &key);
            let large = item.filter(|it| !it.is_cold()).and_then(Item::large_mut);
            let mut budget = RELOCATED_STEP_BYTES;
            let rest = large.and_then(|it| it.relocate(from, &mut budget));
            self.maintenance.relocating.extend(rest.map(|rest| (database, key, rest)));
            return (RELOCATED_STEP_BYTES - budget) / ITEM_BYTES;
        }
        let Some(bucket) = self.maintenance.defragmenting else { return 0 };
        self.maintenance.defragmenting = bucket_after(bucket);
        let mut work = self.table.buckets[bucket].len();
        self.table.buckets[bucket].iter().for_each(Item::prefetch);
        for item in self.table.buckets[bucket].iter_mut() {
            let len = item.value_len();
            // The memory of an outline is not counted, so it may be the reason for this pass.
            if document::age_outline(item) {
                work += len / ITEM_BYTES;
                continue;
            }
            if item.is_cold() || len > RELOCATED_BYTES_MAX {
                continue;
            }
            work += len / ITEM_BYTES;
            self.item_bytes -= item.bytes();
            item.assign(match item.large().is_some() || len > TRIMMED_BYTES_MAX {
                true => item.with_fields(item.version(), &item.fields()),
                false => Item::new(item.version(), &item.fields(), item.key(), item.value()),
            });
            if let Some(buffer) =
                item.buffer_mut().filter(|it| len > TRIMMED_BYTES_MAX && !it.is_shared())
            {
                *buffer = buffer.duplicate();
            }
            self.item_bytes += item.bytes();
            if item.large().is_some() {
                let start = (item.database(), item.key().into(), Relocation::default());
                self.maintenance.relocating.push(start);
            }
        }
        work
    }

    /// Sweeps a bucket, and advances the pass.
    fn sweep(&mut self, bucket: usize) {
        self.remove_flushed(bucket);
        let has_flushed = self.databases.flushed.size(Size::Data) > 0;
        self.maintenance.sweeping = bucket_after(bucket).filter(|_| has_flushed);
    }

    fn remove_flushed(&mut self, bucket: usize) {
        self.table.buckets[bucket].iter().for_each(Item::prefetch_key);
        if !self.table.buckets[bucket].iter().any(|item| self.databases.is_flushed(item)) {
            return;
        }
        if let Some(walk) = &mut self.walk {
            walk.before_sweep(bucket, &self.table.buckets[bucket], &self.databases);
        }
        let (former, hasher) = (std::mem::take(&mut self.table.buckets[bucket]), self.table.hasher);
        self.table.recent.take();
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

/// Incremental rehashing under a new secret.
///
/// A node uses its own secret until it learns the cluster's, which all nodes share so that a `SCAN`
/// can resume on any of them. During rehashing, a key may be in either table. A write moves its key
/// first, and then only accesses the new table.
impl Store {
    /// Returns the current secret, or the one that takes effect after the snapshot walk.
    #[must_use]
    pub fn secret(&self) -> HashSecret {
        self.maintenance.next_secret.unwrap_or(self.table.hasher.secret)
    }

    /// Switches to another secret, immediately or when the current snapshot walk ends.
    pub fn rekey(&mut self, secret: HashSecret) {
        if self.walk.is_some() {
            self.maintenance.next_secret = Some(secret);
            return;
        }
        if secret == self.table.hasher.secret {
            return;
        }
        // The census and the tracker depend on each key's position in the table.
        self.slots.complete_census(&self.table, &self.databases);
        self.tracking.end();
        // Finish any earlier rehashing first. The secret changes only once in a cluster's lifetime.
        self.settle();
        self.table.recent.take();
        let hasher = std::mem::replace(&mut self.table.hasher, KeyHasher::new(secret));
        if self.item_bytes == 0 {
            return;
        }
        self.orders.begin_again();
        self.search.iter_mut().for_each(|indexes| indexes.rebuild());
        // Flushed items may move to buckets that the sweep has passed.
        self.maintenance.sweeping = self.maintenance.sweeping.map(|_| 0);
        let buckets = std::mem::replace(&mut self.table.buckets, empty_buckets());
        let table_bytes = buckets.iter().map(Bucket::bytes).sum();
        self.table.former = Some(Box::new(Former { buckets, hasher, next: 0, table_bytes }));
    }

    /// Completes any rehashing at once.
    pub fn settle(&mut self) {
        while self.move_over() {}
    }

    /// Rehashes the next bucket, and returns whether more remain.
    pub(super) fn move_over(&mut self) -> bool {
        let Some(mut former) = self.table.former.take() else { return false };
        let items = std::mem::take(&mut former.buckets[former.next]);
        items.iter().for_each(Item::prefetch_key);
        for item in items.into_items() {
            self.move_item(former.hasher.hash_of(&item), item);
        }
        former.next += 1;
        if former.next == BUCKETS {
            self.table.bytes -= former.table_bytes;
            return false;
        }
        self.table.former = Some(former);
        true
    }

    /// Puts an item, whose former hash is `before`, into the new buckets.
    pub(super) fn move_item(&mut self, before: KeyHash, item: Item) {
        let hash = self.table.hash_of(&item);
        if !self.databases.is_flushed(&item) {
            self.orders.positions.change(before, &item, false);
            self.orders.positions.change(hash, &item, true);
        }
        self.leave_indexes(before, &item);
        self.insert_new(hash, item);
    }
}
