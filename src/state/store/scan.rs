//! Counts and lists the keys of a database. The cursor of `SCAN` tolerates writes between calls.
//!
//! A key's *position* depends only on its hash: the bucket number, then further hash bits. Each
//! call covers the whole range of positions from its cursor to the next. A key that exists
//! throughout the scan is therefore returned, however the tables change or grow. All nodes of a
//! cluster share the hash secret, so the next call may go to another node.
//!
//! ```text
//!  63        48 47              40 39                    28 27                  0
//! +------------+------------------+------------------------+---------------------+
//! | 0          | mark of secret   | bucket                  | more of the hash    |
//! +------------+------------------+------------------------+---------------------+
//! ```
//!
//! A cursor with the mark of another secret restarts the scan, so no key is missed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use kvorum_protocol::limits::{DATABASES, LEASES};

use super::databases::Database;
use super::hasher::KeyHash;
use super::item::Item;
use super::key_set::KeySet;
use super::name_windows::Listing;
use super::order::ITEMS_AT_ONCE;
use super::{BUCKETS, Store};

/// Bits of the position in a cursor. The cursor's upper 16 bits are reserved.
const POSITION_BITS: u32 = 40;

/// Bits of the position within one bucket.
const BUCKET_BITS: u32 = POSITION_BITS - BUCKETS.trailing_zeros();

/// Maximum number of ranges per bucket. Each range scans the whole bucket, so there are few, even
/// if a call then returns more keys than requested.
const PARTS_MAX: usize = 8;

/// A call visits at most this many items of the table, or this multiple of its count.
const VISITS_MIN: usize = 1 << 14;
const VISITS_FACTOR: usize = 10;

/// A sparse database with at most this many keys is listed in one call.
const LISTED_KEYS_MAX: usize = 1024;

/// `KEYS` builds no index for a larger one, because no database's limit counts its memory.
const INDEXED_KEYS_MAX: usize = 16 << 10;

/// Past the last position.
const END: u64 = 1 << POSITION_BITS;

/// Number of a page's items prefetched together, so that their cache misses overlap.
const LOOKAHEAD: usize = 32;

/// Counts and lists the keys of one database.
#[derive(Clone, Copy)]
pub struct DatabaseView<'a> {
    pub(super) store: &'a Store,
    pub(super) index: u8,
}

impl<'a> DatabaseView<'a> {
    /// Calls `each` with about `count` items of the database, starting at `cursor`. Returns the
    /// next cursor, which is 0 at the end, or `None` during rehashing, which changes positions.
    pub fn scan(self, cursor: u64, count: usize, mut each: impl FnMut(&'a Item)) -> Option<u64> {
        if !self.store.databases.has_items(self.index) {
            return Some(0);
        }
        if !self.store.table.is_settled() {
            return None;
        }
        let mark = self.store.table.hasher.mark() << POSITION_BITS;
        let is_known = cursor & !(END - 1) == mark;
        let (mut position, mut found) = (if is_known { cursor - mark } else { 0 }, 0);
        if self.store.databases[self.index].keys <= LISTED_KEYS_MAX
            && let Some(items) = self.sparse_items()
        {
            let is_asked = |item: &&Item| position_of(self.store.table.hash_of(item)) >= position;
            items.filter(is_asked).for_each(each);
            return Some(0);
        }
        let mut visits = count.saturating_mul(VISITS_FACTOR).max(VISITS_MIN);
        while position < END && found < count && visits > 0 {
            let number = usize::try_from(position >> BUCKET_BITS).expect("below BUCKETS");
            let bucket = &self.store.table.buckets[number];
            if bucket.is_empty() {
                let rest = self.store.table.buckets[number..].iter();
                let next = number + rest.take_while(|bucket| bucket.is_empty()).count();
                position = (next as u64) << BUCKET_BITS;
                continue;
            }
            let parts = (bucket.len() / count.max(1)).next_power_of_two().min(PARTS_MAX);
            let part = (1 << BUCKET_BITS) / parts as u64;
            let end = (position / part + 1) * part;
            bucket.iter().for_each(Item::prefetch_key);
            for item in bucket.iter() {
                let is_asked = self.contains(item)
                    && (position..end).contains(&position_of(self.store.table.hash_of(item)));
                if is_asked {
                    found += 1;
                    each(item);
                }
            }
            position = end;
            visits = visits.saturating_sub(bucket.len());
        }
        Some(if position >= END { 0 } else { mark | position })
    }

    /// Calls `each` with the items of all keys of the database.
    pub fn each(self, each: impl FnMut(&'a Item)) {
        if !self.store.databases.has_items(self.index) {
            return;
        }
        let is_small = self.store.databases[self.index].keys <= INDEXED_KEYS_MAX;
        match is_small.then(|| self.sparse_items()).flatten() {
            Some(items) => items.for_each(each),
            None => self.store.table.items().filter(|item| self.contains(item)).for_each(each),
        }
    }

    /// Returns the items of a client's database that has few of the table's keys, from its ordered
    /// index. Requests that index if it is missing.
    fn sparse_items(self) -> Option<impl Iterator<Item = &'a Item>> {
        if self.index >= DATABASES || !self.store.eviction().is_sparse(1 << self.index) {
            return None;
        }
        self.store.orders.request(self.index);
        let keys: &'a KeySet = self.store.orders.complete(self.index)?;
        let items = keys.from(b"").filter_map(move |key| self.store.item(self.index, key));
        Some(items.filter(move |item| self.contains(item)))
    }

    /// Returns the key of the database that the random value `random` selects, or `None` if it is
    /// empty.
    #[must_use]
    pub fn any(self, random: u64) -> Option<&'a Item> {
        if !self.store.databases.has_items(self.index) {
            return None;
        }
        let keys = self.store.databases[self.index].keys;
        if keys <= LISTED_KEYS_MAX
            && let Some(items) = self.sparse_items()
        {
            let items = Vec::from_iter(items);
            let at = (random >> 16).checked_rem(items.len() as u64)?;
            return Some(items[usize::try_from(at).expect("below a count")]);
        }
        let exists = |item: &&Item| self.contains(item);
        let former = self.store.table.former_buckets();
        for bucket in
            self.store.table.buckets_from(random).chain(former).filter(|it| !it.is_empty())
        {
            let there = bucket.iter().filter(exists).count();
            if there > 0 {
                let which = usize::try_from((random >> 16) % there as u64).expect("below a count");
                return bucket.iter().filter(exists).nth(which);
            }
        }
        None
    }

    /// Returns the item that [`range`](DatabaseView::range) has for a key.
    #[must_use]
    pub fn listed(self, key: &[u8]) -> Option<&'a Item> {
        self.store.item(self.index, key).filter(|item| self.contains(item))
    }

    /// Returns `None` if no key with the prefix sorts after `after`.
    fn listing<'k>(self, prefix: &'k [u8], after: Option<&'k [u8]>) -> Option<Listing<'k>> {
        let start = after.map_or(prefix, |after| after.max(prefix));
        start.starts_with(prefix).then_some(Listing { database: self.index, prefix, start })
    }

    /// If the [index](Store::order) does not fit, requests a window with the first `count` keys of
    /// a [`range`](DatabaseView::range). Returns false while the caller should wait for that.
    #[must_use]
    pub fn is_ordered(self, prefix: &[u8], after: Option<&[u8]>, count: usize) -> bool {
        let orders = &self.store.orders;
        let needs_window = orders.is_refused(self.index)
            && orders.complete(self.index).is_none()
            && self.store.len() > ITEMS_AT_ONCE;
        let Some(listing) = self.listing(prefix, after).filter(|_| needs_window) else {
            return true;
        };
        // The window may also hold the key `after`, and a page ends at the key after its last.
        let count = count.saturating_add(1);
        let has_keys = orders.windows.find(listing).is_some_and(|it| it.suffices(listing, count));
        if !has_keys {
            orders.windows.request(listing);
        }
        has_keys
    }

    /// Calls `each`, in key order and until it breaks, with the items of the database whose keys
    /// start with `prefix` and sort after `after`. Scans all items if it needs keys that are in no
    /// [index](Store::order) or [window](DatabaseView::is_ordered).
    pub fn range(
        self,
        prefix: &[u8],
        after: Option<&[u8]>,
        mut each: impl FnMut(&'a Item) -> ControlFlow<()>,
    ) {
        let Some(listing) = self.listing(prefix, after) else { return };
        let orders = &self.store.orders;
        let (sorted, rest) = match orders.complete(self.index) {
            Some(keys) => (Some(keys), None),
            None => match orders.windows.find(listing) {
                Some(window) => (Some(&window.keys), window.end_of(listing)),
                None => (None, Some(listing.start)),
            },
        };
        let is_after = |key: &[u8]| after.is_none_or(|after| key > after);
        if let Some(keys) = sorted {
            let keys = keys.from(listing.start).take_while(|key| key.starts_with(prefix));
            if self.look_up(keys.filter(|key| is_after(key)), &mut each).is_break() {
                return;
            }
        }
        let Some(rest) = rest else { return };
        orders.note_miss(listing, self.store.applied());
        self.store.count_pass();
        let mut keys = Vec::new();
        self.each(|item| {
            if item.key().starts_with(prefix) && item.key() >= rest && is_after(item.key()) {
                keys.push(Reverse(item.key()));
            }
        });
        // A heap sorts only the keys of the page.
        let mut keys = BinaryHeap::from(keys);
        let _ = self.look_up(std::iter::from_fn(|| Some(keys.pop()?.0)), each);
    }

    /// Calls `each`, until it breaks, with the items of some keys.
    fn look_up<'k>(
        self,
        keys: impl Iterator<Item = &'k [u8]>,
        mut each: impl FnMut(&'a Item) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut keys = keys.map(|key| (self.store.table.hash_in(self.index, key), key));
        let mut ahead = Vec::with_capacity(LOOKAHEAD);
        loop {
            ahead.extend(keys.by_ref().take(LOOKAHEAD));
            if ahead.is_empty() {
                return ControlFlow::Continue(());
            }
            self.store.table.prefetch(ahead.iter().map(|(hash, _)| *hash));
            for (hash, key) in ahead.drain(..) {
                // Expired keys are still in the index, but have no visible item.
                let item = self.store.item_hashed(hash, self.index, key);
                item.into_iter()
                    .filter(|it| self.store.slots.is_visible(it))
                    .try_for_each(&mut each)?;
            }
        }
    }

    /// Calls `each`, in any order, with the items whose keys have one of some prefixes. Without an
    /// index, a single scan serves all prefixes.
    pub(crate) fn each_with_prefixes(
        self,
        mut prefixes: Vec<&[u8]>,
        mut each: impl FnMut(&'a Item),
    ) {
        prefixes.sort_unstable();
        prefixes.dedup_by(|prefix, earlier| prefix.starts_with(earlier));
        if !prefixes.is_empty() && self.store.orders.complete(self.index).is_none() {
            self.store.orders.request(self.index);
            return self.each(|item| {
                let before = &prefixes[..prefixes.partition_point(|it| *it <= item.key())];
                if before.last().is_some_and(|prefix| item.key().starts_with(prefix)) {
                    each(item);
                }
            });
        }
        for prefix in prefixes {
            self.range(prefix, None, |item| {
                each(item);
                ControlFlow::Continue(())
            });
        }
    }

    pub(super) fn contains(self, item: &Item) -> bool {
        item.database() == self.index
            && self.store.exists(item)
            && self.store.slots.is_visible(item)
    }

    /// How many keys exist in the database, and how many of them have a deadline.
    #[must_use]
    pub fn count(self) -> (usize, usize) {
        let (keys, deadlines) = self.count_with_expired();
        if deadlines == 0 || self.index == LEASES {
            return (keys, deadlines);
        }
        // Few keys are expired at any time, unless an import holds them.
        let is_counted =
            |item: &&Item| item.database() == self.index && self.store.slots.is_visible(item);
        let due = self.store.expiry().due_items(self.store.clock.time).filter(is_counted).count();
        (keys - due, deadlines - due)
    }

    /// Like [`count`](DatabaseView::count), but includes the expired keys that are not removed yet.
    #[inline]
    #[must_use]
    pub fn count_with_expired(self) -> (usize, usize) {
        let Database { keys, deadlines, .. } = self.store.databases[self.index];
        let hidden = self
            .store
            .slots
            .sharding
            .as_ref()
            .map(|it| it.census.hidden(self.index))
            .unwrap_or_default();
        (keys - hidden.items, deadlines - hidden.deadlines)
    }
}

fn position_of(hash: KeyHash) -> u64 {
    // The bits that choose the bucket come first.
    hash.0.rotate_left(20) >> (64 - POSITION_BITS)
}
