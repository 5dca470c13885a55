//! Streams: entries in the order of their ids, and consumer groups.
//!
//! A stream is always [`Large`](crate::Large). Its entries are stored in [`Block`]s, which share
//! field names and store ids as differences. Blocks correspond to the nodes of a stream in Redis:
//! their boundaries follow from the history of the stream alone and are part of its state, so
//! approximate trimming can remove whole blocks and still be deterministic.
//!
//! # File format
//!
//! A record of a stream starts with its tag. A piece has the records in the order of this table.
//! Unlike elsewhere, fixed-width numbers are big-endian, so that records sort as bytes. They have
//! 64 bits, and an id is two of them. An absent number is `u64::MAX`.
//!
//! | tag | record | contents |
//! |---|---|---|
//! | 0 | metadata | last id, greatest deleted id, entries added, last serial number |
//! | 1 | block | last id, base id, entries (`u8`), entries ever appended (`u8`), names, entries |
//! | 2 | group | 0, serial number, last delivered id, entries read, name |
//! | 2 | consumer | its group's serial number, its own, seen time, active time, 0, name |
//! | 4 | delivery order | nothing: the stream indexes its pending entries by delivery time |
//! | 3 | pending entry | group's serial number, id, consumer's, delivery time, deliveries |
//! | 5 | idempotence | seconds and IDs per producer to keep, IDs added, repetitions detected |
//! | 6 | idempotent ID | the entry's id; the producer and the name, each after its `u16` length |
//!
//! Each new group or consumer gets the next serial number, starting from 1. From cluster version 9
//! on, a pending entry without a consumer has its group's serial number in that place. Tags 4 to 6
//! exist from cluster version 11 on.
//!
//! *Names* are their number and their total size as varints, and each name after its length as a
//! varint. An *entry* is three varints and a body. The varints are its milliseconds minus those of
//! the base id; its sequence number, minus that of the base id if the milliseconds are equal; and
//! `2 * body length + has names`. The body is the entry's names, unless they are those of the
//! block, and its values. A *value* is the varint `2 * length` and its bytes or, for a canonical
//! integer of a magnitude below 2^62, the varint `4 * magnitude + 2 * is negative + 1`.
//!
//! In the [`Summary`](crate::Summary), each record counts as an element, whose term is the 64-bit
//! XXH3 of its contents with the tag as the seed.

mod block;
mod changes;
mod deliveries;
mod groups;
mod id;
mod idempotence;
mod records;
mod tail;

use std::ops::RangeInclusive;

pub use block::{BLOCK_ENTRIES_MAX, Block, ENTRY_BYTES_MAX, Entry, Fields, entry_bytes};
pub(crate) use changes::Phase;
pub use changes::StreamEdit;
pub use deliveries::DANGLING_IDS_MAX;
pub use groups::{
    Activity, Consumer, ConsumerKey, Group, GroupKey, NAME_BYTES_MAX, Pending, Progress,
};
pub use id::{StreamId, Text};
use idempotence::Ids;
pub use idempotence::{Idempotence, IdempotentId};
pub use records::Part;
use records::Totals;
pub(crate) use records::{Record, Tag};
use tail::Tail;

use crate::Invalid;
use crate::cpu::Shared;
use crate::tree::{Tree, bisect};

/// The ids and the counter that a stream keeps even when it has no entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// New entries must have a greater id. No entry has one.
    pub last_id: StreamId,
    /// The greatest id that was deleted other than by trimming, or `0-0`.
    pub max_deleted_id: StreamId,
    /// The number of entries ever added. It is at least the length of the stream.
    pub entries_added: u64,
}

/// A stream. Cloning takes constant time.
#[derive(Clone, Default)]
pub struct Stream {
    metadata: Metadata,
    /// The number of entries.
    len: usize,
    /// All blocks but the last.
    sealed: Tree,
    /// Their bytes in the summary.
    sealed_bytes: u64,
    /// The last block, which grows in place.
    tail: Option<Shared<Tail>>,
    last_serial: u64,
    /// The records of groups and consumers, ordered by their first number and their name.
    members: Tree,
    /// The serial number, the first number and the name of each record in `members`.
    serials: Tree,
    /// The records of pending entries.
    pending: Tree,
    /// The consumer's serial number and the id of each pending entry.
    owned: Tree,
    /// The totals over all records but the metadata.
    summary: Totals,
    extras: Option<Box<Extras>>,
}

// The allocator's next size class is a quarter larger.
const _: () = assert!(size_of::<Stream>() <= 256);

/// The state that few streams have.
#[derive(Clone, Default)]
struct Extras {
    /// The index of the pending entries by their last delivery.
    deliveries: Option<Tree>,
    ids: Option<Ids>,
}

impl Extras {
    fn trees(&mut self) -> impl Iterator<Item = &mut Tree> {
        self.deliveries.iter_mut().chain(self.ids.iter_mut().flat_map(Ids::trees))
    }

    /// Estimates the bytes beyond those of the records.
    fn index_bytes(&self) -> u64 {
        const FIXED: u64 = 256;
        let deliveries = self.deliveries.as_ref().map_or(0, Tree::len);
        let ids = self.ids.as_ref().map_or(0, |ids| ids.bytes + ids.by_age.len() as u64);
        FIXED + ((deliveries::RECORD_BYTES + 1) * deliveries) as u64 + 2 * ids
    }
}

impl Stream {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the metadata.
    pub fn metadata(&self) -> Metadata {
        self.metadata
    }

    /// Returns the entries whose ids are in a range, in ascending order.
    pub fn entries(&self, ids: RangeInclusive<StreamId>) -> impl Iterator<Item = Entry<'_>> {
        let (start, end) = ids.into_inner();
        self.blocks_at(self.block_rank(start)..=self.sealed.len())
            .flat_map(move |block| block.entries_from(start))
            .take_while(move |entry| entry.id <= end)
    }

    /// Returns the entries whose ids are in a range, in descending order.
    pub fn entries_rev(&self, ids: RangeInclusive<StreamId>) -> impl Iterator<Item = Entry<'_>> {
        let (start, end) = ids.into_inner();
        let reversed = move |block| {
            let entries = Block::entries(block).take_while(|entry| entry.id <= end);
            entries.collect::<Vec<_>>().into_iter().rev()
        };
        let blocks = self.blocks_at(0..=self.block_rank(end)).rev();
        blocks.flat_map(reversed).take_while(move |entry| entry.id >= start)
    }

    /// Returns the entry with this id.
    pub fn entry(&self, id: StreamId) -> Option<Entry<'_>> {
        self.block(self.block_rank(id))?.entries_from(id).next().filter(|entry| entry.id == id)
    }

    /// Returns the entry with the smallest id.
    pub fn first(&self) -> Option<Entry<'_>> {
        self.block(0)?.entries().next()
    }

    /// Returns the entry with the greatest id.
    pub fn last(&self) -> Option<Entry<'_>> {
        self.last_block()?.entries().last()
    }

    /// Returns whether an entry has a greater id than `id`.
    pub fn has_entry_after(&self, id: StreamId) -> bool {
        let may_have = |block: &Block<'_>| block.last_id() > id;
        let has = |block: Block<'_>| block.entries().any(|entry| entry.id > id);
        self.last_block().filter(may_have).is_some_and(has)
    }

    /// Returns the blocks in order.
    pub fn blocks(&self) -> impl Iterator<Item = Block<'_>> {
        self.blocks_at(0..=self.sealed.len())
    }

    /// Returns the number of blocks.
    pub fn block_count(&self) -> usize {
        self.sealed.len() + usize::from(self.tail.is_some())
    }

    /// Adds an entry at the end, and updates the metadata.
    ///
    /// # Errors
    ///
    /// Fails without a change if the id is not greater than the last id, or if the entry has no
    /// field or exceeds [`ENTRY_BYTES_MAX`].
    pub fn append<'f>(&mut self, id: StreamId, fields: impl Fields<'f>) -> Result<(), Invalid> {
        let bytes = entry_bytes(fields.clone());
        self.admit(id, bytes)?;
        if self.last_block().is_some_and(|block| block.accepts(bytes)) {
            self.change_tail(|tail| tail.append(id, fields));
        } else {
            self.push_block(block::start(id, fields));
        }
        Ok(())
    }

    /// Validates the id and the size of a new entry, and counts it.
    #[inline(always)]
    fn admit(&mut self, id: StreamId, bytes: usize) -> Result<(), Invalid> {
        if id <= self.metadata.last_id {
            return Err(Invalid::ORDER);
        }
        if !(1..=ENTRY_BYTES_MAX).contains(&bytes) {
            return Err(Invalid::LIMIT);
        }
        self.len += 1;
        self.metadata.last_id = id;
        self.metadata.entries_added = self.metadata.entries_added.saturating_add(1);
        Ok(())
    }

    /// Removes the entries whose ids are in a range, and returns their number. The metadata and
    /// the pending entries stay as they are.
    pub fn remove(&mut self, ids: RangeInclusive<StreamId>) -> usize {
        let ((first, last), len) = (ids.into_inner(), self.len);
        let mut rank = self.block_rank(first);
        while let Some(block) = self.block(rank).filter(|block| block.base_id() <= last) {
            let (parts, count) = block.without(first, last);
            let is_emptied = usize::from(count) == block.entry_count();
            if is_emptied {
                self.remove_block(rank);
            } else if count > 0 {
                self.replace_block(rank, block::join(parts, count));
            }
            rank += usize::from(!is_emptied);
            self.len -= usize::from(count);
        }
        len - self.len
    }

    /// Removes an entry as `XDEL` does, and returns whether it existed.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let existed = self.remove(id..=id) > 0;
        if existed {
            self.metadata.max_deleted_id = self.metadata.max_deleted_id.max(id);
        }
        existed
    }

    /// Replaces the metadata.
    ///
    /// # Errors
    ///
    /// Fails without a change if an entry has a greater id than the last id, or if there are more
    /// entries than were added.
    pub fn set_metadata(&mut self, metadata: Metadata) -> Result<(), Invalid> {
        if self.has_entry_after(metadata.last_id) || metadata.entries_added < self.len as u64 {
            return Err(Invalid::FLAG);
        }
        // Blocks must not overlap, so the last one ends before any id that can still be added.
        if self.last_block().is_some_and(|block| block.last_id() > metadata.last_id) {
            self.change_tail(|tail| {
                block::set_last_id(&mut tail.bytes, metadata.last_id);
                *tail = Tail::new(std::mem::take(&mut tail.bytes));
            });
        }
        self.metadata = metadata;
        Ok(())
    }

    /// Estimates the allocated bytes from the state alone.
    pub(crate) fn heap_bytes(&self) -> u64 {
        const FIXED: u64 = 384;
        // The index of a pending entry has 25 bytes, and that of a member repeats its name.
        let indexes = 17 * self.pending.len() + 32 * self.members.len();
        let bytes = self.summary.bytes + (24 * self.sealed.len() + indexes) as u64;
        // Removing the last of their records leaves the allocation, which is not part of the state.
        let extras = self.extras.as_ref().filter(|it| it.deliveries.is_some() || it.ids.is_some());
        let bytes = bytes + extras.map_or(0, |it| it.index_bytes());
        FIXED + bytes + bytes / 8
    }

    pub(crate) fn into_trees(mut self) -> Vec<Tree> {
        self.trees().map(std::mem::take).collect()
    }

    /// Moves the last block to a new allocation, and returns the trees for the same purpose.
    pub(crate) fn relocate_tail(&mut self) -> impl Iterator<Item = &mut Tree> {
        self.tail = self.tail.as_deref().map(|tail| Shared::new(tail.clone()));
        self.trees()
    }

    fn trees(&mut self) -> impl Iterator<Item = &mut Tree> {
        let Self { sealed, members, serials, pending, owned, extras, .. } = self;
        let extras = extras.as_deref_mut().into_iter().flat_map(Extras::trees);
        [sealed, members, serials, pending, owned].into_iter().chain(extras)
    }

    pub(crate) fn sealed(&self) -> &Tree {
        &self.sealed
    }

    /// Returns the sealed blocks, for changes that keep the records.
    pub(crate) fn sealed_mut(&mut self) -> &mut Tree {
        &mut self.sealed
    }

    pub(crate) fn sealed_bytes(&self) -> u64 {
        self.sealed_bytes
    }

    /// Whether no sealed block can contain `id`, or any greater one.
    pub(crate) fn is_in_last_block(&self, id: StreamId) -> bool {
        self.last_block().is_some_and(|block| block.base_id() <= id)
    }

    fn last_block(&self) -> Option<Block<'_>> {
        self.tail.as_ref().map(|tail| Block(&tail.bytes))
    }

    fn block(&self, rank: usize) -> Option<Block<'_>> {
        if rank == self.sealed.len() { self.last_block() } else { self.sealed.get(rank).map(Block) }
    }

    fn blocks_at(
        &self,
        ranks: RangeInclusive<usize>,
    ) -> impl DoubleEndedIterator<Item = Block<'_>> {
        let tail = self.last_block().filter(|_| ranks.contains(&self.sealed.len()));
        self.sealed.range(*ranks.start()..ranks.end() + 1).map(Block).chain(tail)
    }

    /// Returns the rank of the only block that can contain `id`.
    fn block_rank(&self, id: StreamId) -> usize {
        if self.is_in_last_block(id) {
            return self.sealed.len();
        }
        if self.sealed.has_pages() {
            let is_before = |rank| self.block(rank).is_some_and(|block| block.last_id() < id);
            return bisect(self.sealed.ranks_around(&id.to_bytes()), is_before);
        }
        self.sealed.search(|ms| ms.cmp(&id.ms), |block| Block(block).last_id().cmp(&id)).0
    }

    fn change_tail(&mut self, change: impl FnOnce(&mut Tail)) {
        if let Some(tail) = &mut self.tail {
            self.summary -= tail.summary;
            change(tail.make_mut());
            self.summary += tail.summary;
        }
    }

    fn push_block(&mut self, block: Vec<u8>) {
        let tail = Tail::new(block);
        self.summary += tail.summary;
        self.seal_tail();
        self.tail = Some(Shared::new(tail));
    }

    fn seal_tail(&mut self) {
        if let Some(full) = self.tail.take() {
            self.sealed_bytes += full.summary.bytes;
            self.sealed.insert(self.sealed.len(), &[&full.bytes]);
        }
    }

    fn replace_block(&mut self, rank: usize, block: Vec<u8>) {
        let Some(former) = self.sealed.get(rank) else {
            return self.change_tail(|tail| *tail = Tail::new(block));
        };
        let (former, new) = (Tag::Block.summary(former), Tag::Block.summary(&block));
        self.summary -= former;
        self.summary += new;
        self.sealed_bytes = self.sealed_bytes + new.bytes - former.bytes;
        self.sealed.replace(rank, &[&block]);
    }

    fn remove_block(&mut self, rank: usize) {
        if let Some(block) = self.sealed.get(rank) {
            let removed = Tag::Block.summary(block);
            self.summary -= removed;
            self.sealed_bytes -= removed.bytes;
            return self.sealed.remove(rank..rank + 1);
        }
        self.summary -= self.tail.take().map(|tail| tail.summary).unwrap_or_default();
        if let Some(block) = self.sealed.range(0..rank).next_back() {
            let tail = Tail::new(block.to_vec());
            self.sealed_bytes -= tail.summary.bytes;
            self.tail = Some(Shared::new(tail));
            self.sealed.remove(rank - 1..rank);
        }
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Stream").field(&self.len).field(&self.metadata).finish()
    }
}

/// Builds a stream and validates each part. Discard the builder after an error.
#[derive(Debug, Default)]
pub struct StreamBuilder {
    stream: Stream,
    /// The last block. It is added to the stream when it is complete, so it is hashed only once.
    open: Option<Vec<u8>>,
}

impl StreamBuilder {
    /// Adds the next entry.
    ///
    /// # Errors
    ///
    /// Those of [`Stream::append`].
    pub fn entry<'f>(&mut self, id: StreamId, fields: impl Fields<'f>) -> Result<(), Invalid> {
        let bytes = entry_bytes(fields.clone());
        self.stream.admit(id, bytes)?;
        if let Some(open) = self.open.as_mut().filter(|open| Block(open).accepts(bytes)) {
            block::append(open, id, fields);
        } else if let Some(full) = self.open.replace(block::start(id, fields)) {
            self.stream.push_block(full);
        }
        Ok(())
    }

    /// Adds a group.
    ///
    /// # Errors
    ///
    /// Fails if the name is taken or too long.
    pub fn group(&mut self, name: &[u8], progress: Progress) -> Result<GroupKey, Invalid> {
        check_name(name, self.stream.group(name).is_some())?;
        Ok(self.stream.put_group(name, progress))
    }

    /// Adds a consumer to a group of this builder.
    ///
    /// # Errors
    ///
    /// Fails if the name is taken or too long.
    pub fn consumer(
        &mut self,
        group: GroupKey,
        name: &[u8],
        activity: Activity,
    ) -> Result<ConsumerKey, Invalid> {
        check_name(name, self.stream.consumer(group, name).is_some())?;
        Ok(self.stream.put_consumer(group, name, activity))
    }

    /// Adds a pending entry, in any order.
    ///
    /// # Errors
    ///
    /// Fails if its id is already pending in the group, or if its consumer does not exist.
    pub fn pending(&mut self, pending: Pending) -> Result<(), Invalid> {
        self.stream.load_pending(pending)
    }

    /// Sets the settings and the counters of the idempotent IDs, which follow.
    ///
    /// # Errors
    ///
    /// Fails if a setting is out of bounds.
    pub fn idempotence(&mut self, idempotence: Idempotence) -> Result<(), Invalid> {
        Idempotence::check(&idempotence.encode())?;
        self.stream.set_idempotence(idempotence);
        Ok(())
    }

    /// Adds an idempotent ID, in any order.
    ///
    /// # Errors
    ///
    /// Fails if its name is taken, or if that or the producer is too long.
    pub fn idempotent_id(&mut self, id: IdempotentId<'_>) -> Result<(), Invalid> {
        [id.producer, id.name].into_iter().try_for_each(|name| check_name(name, false))?;
        self.stream.load_id(id)
    }

    /// Returns the stream.
    ///
    /// # Errors
    ///
    /// Those of [`Stream::set_metadata`].
    pub fn finish(mut self, metadata: Metadata) -> Result<Stream, Invalid> {
        if let Some(last) = self.open {
            self.stream.push_block(last);
        }
        self.stream.set_metadata(metadata)?;
        Ok(self.stream)
    }
}

fn check_name(name: &[u8], is_taken: bool) -> Result<(), Invalid> {
    match is_taken {
        true => Err(Invalid::DUPLICATE),
        false if name.len() > NAME_BYTES_MAX => Err(Invalid::LIMIT),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests;
