//! Handing out the state of one index, a slice at a time, while later entries change the store.
//!
//! A walk passes over all buckets of all shards once. An item's version says whether it belongs to
//! the cut: what is newer is passed over. An item of the cut that is about to change or go before
//! the walk has come to it is copied aside first: a *stray*. So every item of the cut is handed
//! out exactly once, by a slice or as a stray, and nothing newer ever is.
//!
//! A table that grows moves its items to other buckets. If the walk stands in its middle, the rest
//! of it becomes strays at that moment.

use std::collections::VecDeque;

use kvorum_protocol::LogIndex;
use kvorum_protocol::keyspace::PLACES;

use crate::core::state::store::{Item, KeyHash, SHARDS, Shard, Store, shard_of};

/// So many buckets are brought near at once, that their cache misses overlap.
const LOOKAHEAD: usize = 32;

/// Strays are kept in pieces of so many bytes, unless one is larger.
const STRAY_PIECE_BYTES: usize = 128 << 10;

/// A walk that goes on.
pub(super) struct Walk {
    /// What has a higher version came after the cut.
    cut: LogIndex,
    /// Of each database: items of earlier versions were flushed before the cut.
    flushed: [LogIndex; PLACES],
    /// The shard that the walk stands in; `SHARDS` when it is through.
    shard: usize,
    /// The first bucket of that shard that it has not passed.
    bucket: usize,
    /// Encoded items that had to be copied aside: how many, and their bytes. In pieces, so that
    /// none ever has to be moved to make room for more.
    strays: VecDeque<(u32, Vec<u8>)>,
    /// Sum of the pieces' capacities.
    stray_bytes: usize,
}

/// What a slice of a walk has handed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalkSlice {
    /// How many items were appended.
    pub items: u32,
    /// The walk is through: what is left to be handed out are strays, if any.
    pub is_last: bool,
}

impl Store {
    /// Begins to hand out the state of `cut`: the index of the last entry that changed the store.
    ///
    /// # Panics
    /// When a walk goes on, or the store is not [settled](Store::is_settled).
    pub fn begin_walk(&mut self, cut: LogIndex) {
        assert!(self.walk.is_none(), "one walk at a time");
        assert!(self.is_settled(), "items stand in two tables");
        let flushed = self.databases.map(|database| database.flushed);
        let strays = VecDeque::new();
        self.walk = Some(Walk { cut, flushed, shard: 0, bucket: 0, strays, stray_bytes: 0 });
    }

    /// Appends the next items to `out`, each as an [`EncodedItem`](super::EncodedItem): passes at
    /// most `buckets_max` buckets, and stops behind the item that takes it past `bytes_max` bytes.
    ///
    /// # Panics
    /// When no walk goes on.
    pub fn walk(&mut self, buckets_max: usize, bytes_max: usize, out: &mut Vec<u8>) -> WalkSlice {
        let walk = self.walk.as_mut().expect("a walk goes on");
        let (mut items, mut left) = (0, buckets_max);
        let out_end = out.len().saturating_add(bytes_max);
        while walk.shard < SHARDS && left > 0 && out.len() < out_end {
            let shard = &self.shards[walk.shard];
            let start = walk.bucket;
            let end = shard.buckets().min(start.saturating_add(left.min(LOOKAHEAD)));
            (start..end).filter_map(|bucket| shard.at(bucket)).for_each(Item::prefetch);
            while walk.bucket < end && out.len() < out_end {
                items += walk.pass(shard, out);
            }
            // A shard without buckets takes its time, too.
            left -= (walk.bucket - start).max(1);
            if walk.bucket == shard.buckets() {
                walk.next_shard();
            }
        }
        WalkSlice { items, is_last: walk.shard == SHARDS }
    }

    /// Bytes held by strays until they are taken. Part of [`bytes`](Store::bytes).
    #[must_use]
    pub fn stray_bytes(&self) -> usize {
        self.walk.as_ref().map_or(0, |walk| walk.stray_bytes)
    }

    /// Takes some of the strays, of any shards and in no order: how many, and their encoding.
    /// `None` when there are none left. To be called often: they grow with every change while the
    /// walk goes on.
    ///
    /// # Panics
    /// When no walk goes on.
    pub fn take_strays(&mut self) -> Option<(u32, Vec<u8>)> {
        let walk = self.walk.as_mut().expect("a walk goes on");
        let piece = walk.strays.pop_front()?;
        walk.stray_bytes -= piece.1.capacity();
        Some(piece)
    }

    /// Ends the walk, through or not; does nothing when none goes on. Answers what was kept for it,
    /// its strays, which may take long to drop.
    pub fn end_walk(&mut self) -> impl Send + use<> {
        let walk = self.walk.take();
        if let Some(secret) = self.next_secret.take() {
            self.rekey(secret);
        }
        walk
    }

    /// An item with this key is about to be changed, removed or made.
    pub(super) fn keep_for_walk(&mut self, hash: KeyHash, database: u8, key: &[u8]) {
        let walk = self.walk.as_mut().expect("a walk goes on");
        let number = shard_of(hash);
        if number < walk.shard {
            return;
        }
        let shard = &self.shards[number];
        let found = shard.find_bucket(hash, |item| item.is(database, key));
        if let Some(bucket) = found
            && (number > walk.shard || bucket >= walk.bucket)
        {
            walk.keep(shard.at(bucket).expect("it was found there"));
        }
    }
}

impl Walk {
    /// Whether an item belongs to the state that is handed out.
    #[inline]
    fn wants(&self, item: &Item) -> bool {
        (self.flushed[usize::from(item.database())]..=self.cut).contains(&item.version())
    }

    /// Passes a bucket; returns how many items it appended.
    #[inline]
    fn pass(&mut self, shard: &Shard, out: &mut Vec<u8>) -> u32 {
        let item = shard.at(self.bucket).filter(|item| self.wants(item));
        self.bucket += 1;
        if let Some(item) = item {
            item.encoded().encode(out);
        }
        u32::from(item.is_some())
    }

    fn keep(&mut self, item: &Item) {
        if !self.wants(item) {
            return;
        }
        let bytes = item.value_end();
        let has_room = |(_, piece): &(u32, Vec<u8>)| piece.capacity() - piece.len() >= bytes;
        if !self.strays.back().is_some_and(has_room) {
            let piece = Vec::with_capacity(bytes.max(STRAY_PIECE_BYTES));
            self.stray_bytes += piece.capacity();
            self.strays.push_back((0, piece));
        }
        let (items, piece) = self.strays.back_mut().expect("there is one with room");
        item.encoded().encode(piece);
        *items += 1;
    }

    /// Makes strays of what the walk has not passed of the shard that it stands in, and goes on to
    /// the next one.
    fn keep_rest(&mut self, shard: &Shard) {
        for bucket in self.bucket..shard.buckets() {
            if let Some(item) = shard.at(bucket) {
                self.keep(item);
            }
        }
        self.next_shard();
    }

    /// A shard without room for one more may move its items, because one comes.
    pub(super) fn leave(&mut self, number: usize, shard: &Shard) {
        if number == self.shard {
            self.keep_rest(shard);
        }
    }

    fn next_shard(&mut self) {
        (self.shard, self.bucket) = (self.shard + 1, 0);
    }
}

#[cfg(test)]
mod tests;
