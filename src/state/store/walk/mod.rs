//! Walks the items as of the snapshot index (the *cut*), one slice at a time, while later entries
//! change the store.
//!
//! A walk visits every cell of every bucket once, and skips items whose version is after the cut.
//! Before an unvisited item is changed or removed, its pre-image is copied aside as a *stray*.
//! Every item of the cut is therefore written exactly once, in a slice or as a stray, and no newer
//! item is.
//!
//! Growing or sweeping a bucket moves its items to other cells. If the walk is in the middle of
//! that bucket, its unvisited items become strays first.
//!
//! A large collection is never copied. The walk keeps a reference to it, which later writes leave
//! unchanged, and writes it piece by piece before it visits further cells.

mod cold;

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_collections::Pieces;
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DB_SLOTS;

use crate::store::databases::Databases;
use crate::store::garbage::Discarded;
use crate::store::tier::Tier;
use crate::store::{BUCKETS, Bucket, EncodedItem, Form, Item, KeyHash, Store, Table, bucket_of};

use cold::ColdQueue;
pub use cold::{Body, ColdItems};

/// Number of cells prefetched together, so that their cache misses overlap.
const LOOKAHEAD: usize = 32;

/// Size of the buffers for strays, unless an item is larger.
const STRAY_PIECE_BYTES: usize = 128 << 10;

/// The sweep pauses while the strays take this much, so that the disk sets its pace.
const SWEPT_STRAY_BYTES_MAX: usize = 1 << 20;

/// The size of a large collection's pieces, unless an element is larger.
const PIECE_BYTES: usize = 64 << 10;

/// A shorter value is not written back: it would take more memory, and save little.
const WRITTEN_BACK_BYTES_MIN: u64 = 512;

/// A large collection as of the cut.
struct PendingLarge {
    /// An item that refers to the collection.
    item: Item,
    pieces: Pieces,
    is_started: bool,
}

/// A walk in progress.
pub(super) struct Walk {
    /// The snapshot index. Higher versions are newer than the snapshot.
    cut: LogIndex,
    /// Per database: items with earlier versions were flushed before the cut.
    flushed: [LogIndex; DB_SLOTS],
    /// The current bucket; `BUCKETS` when the walk is complete.
    bucket: usize,
    /// The next cell to visit in that bucket.
    cell: usize,
    /// Buffers of encoded strays, each with its item count. Separate buffers avoid reallocation.
    strays: VecDeque<(u32, Vec<u8>)>,
    /// Sum of the pieces' capacities.
    stray_bytes: usize,
    /// The large collections that are still to be written.
    large: VecDeque<PendingLarge>,
    /// How many of them must be written until the last one that the sweep has added is freed.
    swept_large: usize,
    cold: ColdQueue,
    has_tiering: bool,
    /// See [`ColdItems::write_back`].
    writes_back: bool,
}

/// The result of one slice of a walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalkSlice {
    /// How many keys were appended. The continuations of large collections do not count.
    pub items: u32,
    /// All cells and large collections are done. Only strays and [`ColdItems`] may remain.
    pub is_last: bool,
}

impl Store {
    /// Starts a walk of the state as of `cut`, the index of the last entry that changed the store.
    ///
    /// # Panics
    /// When a walk is in progress, or the store is not [settled](Table::is_settled).
    pub fn begin_walk(&mut self, cut: LogIndex) {
        assert!(self.walk.is_none(), "one walk at a time");
        assert!(self.table.is_settled(), "items stand in two tables");
        let flushed = self.databases.all().map(|database| database.flushed);
        let (strays, large) = (VecDeque::new(), VecDeque::new());
        self.walk = Some(Walk {
            cut,
            flushed,
            bucket: 0,
            cell: 0,
            strays,
            stray_bytes: 0,
            large,
            swept_large: 0,
            cold: ColdQueue::default(),
            has_tiering: self.tier.is_some(),
            writes_back: false,
        });
    }

    /// Appends the next items to `out`, each as an [`EncodedItem`]. Visits at
    /// most `cells_max` cells, and stops once `bytes_max` bytes are reached.
    ///
    /// # Panics
    /// When no walk is in progress.
    pub fn walk(&mut self, cells_max: usize, bytes_max: usize, out: &mut Vec<u8>) -> WalkSlice {
        let walk = self.walk.as_mut().expect("a walk is in progress");
        let tiering = self.tier.as_ref().map(|tier| &tier.settings);
        let tiering = tiering.filter(|it| walk.writes_back && !it.files.has_failed());
        let (mut items, mut left) = (0, cells_max);
        let mut out_end = out.len().saturating_add(bytes_max);
        while !walk.is_complete() && left > 0 && out.len() < out_end && !walk.cold.has_batch() {
            if !walk.large.is_empty() {
                let (keys, queued_bytes) =
                    walk.write_piece(bytes_max.min(PIECE_BYTES), &mut self.discarded, out);
                items += keys;
                left -= 1;
                out_end = out_end.saturating_sub(queued_bytes);
                continue;
            }
            let bucket = &mut self.table.buckets[walk.bucket];
            let start = walk.cell;
            let end = bucket.cells().min(start.saturating_add(left.min(LOOKAHEAD)));
            (start..end).filter_map(|cell| bucket.at(cell)).for_each(Item::prefetch);
            while walk.cell < end && out.len() < out_end {
                if let Some(tier) = tiering
                    && let Some(item) = bucket.at_mut(walk.cell)
                    && (item.size() >= WRITTEN_BACK_BYTES_MIN || tier.spills_everything)
                    && !item.is_cold()
                    && tier.may_spill(item)
                    && walk.wants(item)
                {
                    self.item_bytes -= item.bytes();
                    item.write_back(&tier.files);
                    self.item_bytes += item.bytes();
                    out_end = out_end.saturating_sub(item.bytes());
                }
                items += walk.pass(bucket, out);
            }
            // An empty bucket costs time too.
            left -= (walk.cell - start).max(1);
            if walk.cell == bucket.cells() {
                walk.next_bucket();
            }
        }
        WalkSlice { items, is_last: walk.is_complete() }
    }

    /// Bytes held by strays until they are taken. Part of [`bytes`](Store::bytes).
    #[inline]
    #[must_use]
    pub fn stray_bytes(&self) -> usize {
        self.walk.as_ref().map_or(0, |walk| walk.stray_bytes + walk.cold.memory_bytes())
    }

    /// Takes one buffer of strays, in no particular order, and returns its item count and encoding,
    /// or `None` if none are left. Call it often: writes keep adding strays during the walk.
    ///
    /// # Panics
    /// When no walk is in progress.
    pub fn take_strays(&mut self) -> Option<(u32, Vec<u8>)> {
        let walk = self.walk.as_mut().expect("a walk is in progress");
        let piece = walk.strays.pop_front()?;
        walk.stray_bytes -= piece.1.capacity();
        Some(piece)
    }

    /// Ends the walk, if any, complete or not. Returns its remaining strays, which may be slow to
    /// drop.
    pub fn end_walk(&mut self) -> impl Send + use<> {
        let walk = self.walk.take();
        if let Some(secret) = self.maintenance.next_secret.take() {
            self.rekey(secret);
        }
        walk
    }
}

impl ColdItems {
    /// Lets the store's walk make the resident values cold, if the memory is filling up. They stay
    /// in memory, but neither later incremental snapshots nor a start copy them.
    pub fn write_back(store: &mut Store) {
        let is_filling = Tier::of(store).is_some_and(Tier::is_filling);
        store.walk.iter_mut().for_each(|walk| walk.writes_back = is_filling);
    }

    /// Returns the part of [`Store::stray_bytes`] that cold items take.
    #[must_use]
    pub fn memory_bytes(store: &Store) -> usize {
        store.walk.as_ref().map_or(0, |walk| walk.cold.memory_bytes())
    }

    /// Takes a batch of the cold items that the store's walk has skipped. Call it after each
    /// slice until it returns `None`.
    pub fn take(store: &mut Store) -> Option<ColdItems> {
        let walk = store.walk.as_mut()?;
        let items = walk.cold.next_batch(walk.bucket, walk.is_complete())?;
        Some(ColdItems { items, files: Arc::clone(&store.tier.as_ref()?.settings.files) })
    }
}

impl Walk {
    fn is_complete(&self) -> bool {
        self.bucket == BUCKETS && self.large.is_empty()
    }

    /// Appends the next piece of the first large collection, or with tiering queues it.
    /// Returns the number of keys that it has appended, and the bytes that it has queued.
    fn write_piece(
        &mut self,
        bytes: usize,
        discarded: &mut Discarded,
        out: &mut Vec<u8>,
    ) -> (u32, usize) {
        let pending = self.large.front_mut().expect("a large collection is pending");
        let (mut value, page) = (Vec::new(), pending.pieces.take_page());
        if page.is_none() && !pending.pieces.next(bytes, &mut value) {
            // The walk may hold the last reference.
            discarded.add(pending.item.large());
            self.large.pop_front();
            self.swept_large = self.swept_large.saturating_sub(1);
            self.cold.end_collection();
            return (0, 0);
        }
        let mut piece = EncodedItem { value: &value, ..pending.item.encoded() };
        if let (true, Form::Large(kind)) = (pending.is_started, piece.fields.form) {
            piece.fields.form = Form::Continuation(kind);
        }
        pending.is_started = true;
        if self.has_tiering {
            return (0, self.cold.push_piece(&piece, page));
        }
        piece.encode(out);
        (u32::from(piece.is_key()), 0)
    }

    /// Queues an item of a bucket if it is cold or a large collection, and returns whether it is.
    #[inline]
    fn defers(&mut self, bucket: usize, item: &Item) -> bool {
        let Some(large) = item.resident_large() else { return self.cold.takes(bucket, item) };
        let item = item.with_fields(item.version(), &item.fields());
        self.large.push_back(PendingLarge { item, pieces: large.pieces(), is_started: false });
        true
    }

    /// Whether an item belongs to the snapshot.
    #[inline]
    fn wants(&self, item: &Item) -> bool {
        (self.flushed[usize::from(item.database())]..=self.cut).contains(&item.version())
    }

    /// Visits one cell, and returns the number of items appended.
    #[inline]
    fn pass(&mut self, bucket: &Bucket, out: &mut Vec<u8>) -> u32 {
        let item =
            bucket.at(self.cell).filter(|item| self.wants(item) && !self.defers(self.bucket, item));
        self.cell += 1;
        if let Some(item) = item {
            item.encoded().encode(out);
        }
        u32::from(item.is_some())
    }

    fn keep(&mut self, bucket: usize, item: &Item) {
        if !self.wants(item) || self.defers(bucket, item) {
            return;
        }
        let bytes = item.encoded().bytes();
        let has_room = |(_, piece): &(u32, Vec<u8>)| piece.capacity() - piece.len() >= bytes;
        if !self.strays.back().is_some_and(has_room) {
            let piece = Vec::with_capacity(bytes.max(STRAY_PIECE_BYTES));
            self.stray_bytes += piece.capacity();
            self.strays.push_back((0, piece));
        }
        let (items, piece) = self.strays.back_mut().expect("the last piece has capacity");
        item.encoded().encode(piece);
        *items += 1;
    }

    /// Saves the unvisited items of the current bucket as strays, and moves to the next bucket.
    fn keep_rest(&mut self, bucket: &Bucket) {
        for cell in self.cell..bucket.cells() {
            if let Some(item) = bucket.at(cell) {
                self.keep(self.bucket, item);
            }
        }
        self.next_bucket();
    }

    /// Prepares for the growth of bucket `number`, which moves its items.
    pub(super) fn leave(&mut self, number: usize, bucket: &Bucket) {
        if number == self.bucket {
            self.keep_rest(bucket);
        }
    }

    /// Whether enough waits to be written that the sweep must not add more.
    #[inline]
    pub(super) fn has_backlog(&self) -> bool {
        self.stray_bytes + self.cold.excess_bytes() >= SWEPT_STRAY_BYTES_MAX || self.swept_large > 0
    }

    /// Prepares for the sweep of bucket `number`, which removes its flushed items.
    pub(super) fn before_sweep(&mut self, number: usize, bucket: &Bucket, databases: &Databases) {
        let large = self.large.len();
        self.leave(number, bucket);
        if number >= self.bucket {
            let flushed = bucket.iter().filter(|it| databases.is_flushed(it));
            flushed.for_each(|it| self.keep(number, it));
        }
        if self.large.len() > large {
            self.swept_large = self.large.len();
        }
    }

    fn next_bucket(&mut self) {
        self.bucket += 1;
        self.cell = 0;
    }

    /// Saves the pre-image of a key that is about to be written, if the walk has not visited it
    /// yet.
    pub(super) fn before_change(&mut self, table: &Table, hash: KeyHash, database: u8, key: &[u8]) {
        let number = bucket_of(hash);
        if number < self.bucket {
            return;
        }
        let bucket = &table.buckets[number];
        let found = bucket.find_cell(hash, |item| item.is(database, key));
        if let Some(cell) = found
            && (number > self.bucket || cell >= self.cell)
        {
            self.keep(number, bucket.at(cell).expect("it was found there"));
        }
    }
}

#[cfg(test)]
mod tests;
