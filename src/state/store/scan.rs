//! Cursor-based iteration for `SCAN`, which tolerates writes between calls.
//!
//! A key's *position* depends only on its hash: the bucket number, then further hash bits. Each call
//! covers the whole range of positions from its cursor to the next. A key that exists throughout
//! the scan is therefore returned, however the tables change or grow. All nodes of a cluster share
//! the hash secret, so the next call may go to another node.
//!
//! ```text
//!  63        48 47              40 39                    28 27                  0
//! +------------+------------------+------------------------+---------------------+
//! | 0          | mark of secret   | bucket                  | more of the hash    |
//! +------------+------------------+------------------------+---------------------+
//! ```
//!
//! A cursor with the mark of another secret restarts the scan, so no key is missed.

use super::hasher::KeyHash;
use super::item::Item;
use super::{BUCKETS, Bucket, Store};

/// Bits of the position in a cursor. The cursor's upper 16 bits are reserved.
const POSITION_BITS: u32 = 40;

/// Bits of the position within one bucket.
const BUCKET_BITS: u32 = POSITION_BITS - BUCKETS.trailing_zeros();

/// Maximum number of ranges per bucket. Each range scans the whole bucket, so there are few, even if
/// a call then returns more keys than requested.
const PARTS_MAX: usize = 8;

/// Past the last position.
const END: u64 = 1 << POSITION_BITS;

impl Store {
    /// Calls `each` with about `count` items of a database, starting at `cursor`. Returns the next
    /// cursor, which is 0 at the end, or `None` during rehashing, which changes positions.
    pub fn scan<'a>(
        &'a self,
        database: u8,
        cursor: u64,
        count: usize,
        mut each: impl FnMut(&'a Item),
    ) -> Option<u64> {
        if !self.has_items(database) {
            return Some(0);
        }
        if !self.is_settled() {
            return None;
        }
        let mark = self.hasher.mark() << POSITION_BITS;
        let is_known = cursor & !(END - 1) == mark;
        let (mut position, mut found) = (if is_known { cursor - mark } else { 0 }, 0);
        while position < END && found < count {
            let number = usize::try_from(position >> BUCKET_BITS).expect("below BUCKETS");
            let bucket = &self.buckets[number];
            let parts = (bucket.len() / count.max(1)).next_power_of_two().min(PARTS_MAX);
            let part = (1 << BUCKET_BITS) / parts as u64;
            let end = (position / part + 1) * part;
            bucket.iter().for_each(Item::prefetch_key);
            for item in bucket.iter() {
                let is_asked = self.exists_in(database, item)
                    && (position..end).contains(&self.position(item));
                if is_asked {
                    found += 1;
                    each(item);
                }
            }
            position = end;
        }
        Some(if position >= END { 0 } else { mark | position })
    }

    fn position(&self, item: &Item) -> u64 {
        let hash = self.hasher.hash_of(item);
        // The bits that choose the bucket come first.
        hash.0.rotate_left(20) >> (64 - POSITION_BITS)
    }

    /// Calls `each` with the items of all keys of a database.
    pub fn each<'a>(&'a self, database: u8, each: impl FnMut(&'a Item)) {
        if !self.has_items(database) {
            return;
        }
        let former = self.former.iter().flat_map(|former| former.buckets.iter());
        let items = self.buckets.iter().chain(former).flat_map(Bucket::iter);
        items.filter(|item| self.exists_in(database, item)).for_each(each);
    }

    fn exists_in(&self, database: u8, item: &Item) -> bool {
        item.database() == database && self.exists(item) && self.is_visible(item)
    }

    /// Returns each bucket once, starting at the one that the random value `random` selects.
    fn buckets_from(&self, random: u64) -> impl Iterator<Item = &Bucket> {
        let first = usize::try_from(random % BUCKETS as u64).expect("below BUCKETS");
        self.buckets[first..].iter().chain(&self.buckets[..first])
    }

    /// Returns all items in table order, starting at the position that `random` selects.
    pub fn some(&self, random: u64) -> impl Iterator<Item = &Item> {
        let buckets = self.buckets_from(random).filter(|bucket| !bucket.is_empty());
        buckets.flat_map(move |bucket| {
            let start = usize::try_from(random >> 16).unwrap_or(0) % bucket.cells();
            let cells = (start..bucket.cells()).chain(0..start);
            cells.filter_map(|cell| bucket.at(cell))
        })
    }

    /// The hash of an item's key.
    #[must_use]
    pub fn hash_of(&self, item: &Item) -> KeyHash {
        self.hasher.hash_of(item)
    }

    /// Returns the key of a database that the random value `random` selects, or `None` if it is
    /// empty.
    #[must_use]
    pub fn any(&self, database: u8, random: u64) -> Option<&Item> {
        if !self.has_items(database) {
            return None;
        }
        let exists = |item: &&Item| self.exists_in(database, item);
        let former = self.former.iter().flat_map(|former| former.buckets.iter());
        for bucket in self.buckets_from(random).chain(former) {
            let there = bucket.iter().filter(exists).count();
            if there > 0 {
                let which = usize::try_from((random >> 16) % there as u64).expect("below a count");
                return bucket.iter().filter(exists).nth(which);
            }
        }
        None
    }
}
