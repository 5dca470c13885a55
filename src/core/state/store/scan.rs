//! Passing over all keys in calls of their own, as `SCAN` does, while keys come and go.
//!
//! Every key has a *position*, which follows from its hash alone: the number of its shard, then
//! more of the hash. A call answers for a whole range of positions, from its cursor up to the next
//! one. So a key that is there all the time is found, whatever else changes and however the tables
//! grow; and since all nodes of a cluster share the secret of the hash, the next call may ask
//! another one.
//!
//! ```text
//!  63        48 47              40 39                    28 27                  0
//! +------------+------------------+------------------------+---------------------+
//! | 0          | mark of secret   | shard                  | more of the hash    |
//! +------------+------------------+------------------------+---------------------+
//! ```
//!
//! A cursor with the mark of another secret begins from the start again: nothing is missed.

use super::hasher::KeyHash;
use super::item::Item;
use super::{SHARDS, Shard, Store};

/// Of a cursor: its upper 16 bits are kept for what a later version may have to say.
const POSITION_BITS: u32 = 40;

/// Those within one shard.
const SHARD_BITS: u32 = POSITION_BITS - SHARDS.trailing_zeros();

/// A shard is looked through as a whole for each part of it. So there are few parts, even if a call
/// then finds more keys than it was asked for.
const PARTS_MAX: usize = 8;

/// Past the last position.
const END: u64 = 1 << POSITION_BITS;

impl Store {
    /// Calls `each` with the items of keys of a database from the cursor on, about `count` of them,
    /// and answers the next cursor: 0 behind the last one. `None` while items move to another
    /// secret, and with it to other positions.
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
            let number = usize::try_from(position >> SHARD_BITS).expect("below SHARDS");
            let shard = &self.shards[number];
            let parts = (shard.len() / count.max(1)).next_power_of_two().min(PARTS_MAX);
            let part = (1 << SHARD_BITS) / parts as u64;
            let end = (position / part + 1) * part;
            shard.iter().for_each(Item::prefetch_key);
            for item in shard.iter() {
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
        // The bits that choose the shard come first.
        hash.0.rotate_left(20) >> (64 - POSITION_BITS)
    }

    /// Calls `each` with the items of all keys of a database.
    pub fn each<'a>(&'a self, database: u8, each: impl FnMut(&'a Item)) {
        if !self.has_items(database) {
            return;
        }
        let former = self.former.iter().flat_map(|former| former.shards.iter());
        let items = self.shards.iter().chain(former).flat_map(Shard::iter);
        items.filter(|item| self.exists_in(database, item)).for_each(each);
    }

    fn exists_in(&self, database: u8, item: &Item) -> bool {
        item.database() == database && self.exists(item)
    }

    /// All tables once, beginning wherever `chance` points.
    fn shards_from(&self, chance: u64) -> impl Iterator<Item = &Shard> {
        let first = usize::try_from(chance % SHARDS as u64).expect("below SHARDS");
        self.shards[first..].iter().chain(&self.shards[..first])
    }

    /// Returns all items in table order, starting wherever `chance` points.
    pub fn some(&self, chance: u64) -> impl Iterator<Item = &Item> {
        let shards = self.shards_from(chance).filter(|shard| !shard.is_empty());
        shards.flat_map(move |shard| {
            let start = usize::try_from(chance >> 16).unwrap_or(0) % shard.buckets();
            let buckets = (start..shard.buckets()).chain(0..start);
            buckets.filter_map(|bucket| shard.at(bucket))
        })
    }

    /// The hash of an item's key.
    #[must_use]
    pub fn hash_of(&self, item: &Item) -> KeyHash {
        self.hasher.hash_of(item)
    }

    /// Any key of a database, as `chance` has it; `None` when it is empty.
    #[must_use]
    pub fn any(&self, database: u8, chance: u64) -> Option<&Item> {
        if !self.has_items(database) {
            return None;
        }
        let exists = |item: &&Item| self.exists_in(database, item);
        let former = self.former.iter().flat_map(|former| former.shards.iter());
        for shard in self.shards_from(chance).chain(former) {
            let there = shard.iter().filter(exists).count();
            if there > 0 {
                let which = usize::try_from((chance >> 16) % there as u64).expect("below a count");
                return shard.iter().filter(exists).nth(which);
            }
        }
        None
    }
}
