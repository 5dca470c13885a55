//! The cold items and the pages of a snapshot. The snapshot thread reads or links their values.
//!
//! Values are spilled in the order of the table, so those of neighboring buckets are neighbors on
//! the disk. Items are therefore passed on in that order, even if they change earlier.
//!
//! In a snapshot, no large collection may begin between the pieces of another. With tiering, all
//! pieces therefore pass through this queue, which holds back the cold collections meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kvorum_collections::Page;
use kvorum_values::{Damage, Extent, LinkError, Linker, PageRecord, ValueFiles, read_all};

use crate::store::linked::{Facts, Link, LinkedItem};
use crate::store::{EncodedItem, Form, Item};

/// The values of one batch. A larger one needs fewer requests to the disk.
const BATCH_BYTES: usize = 4 << 20;

/// Beyond this memory, items no longer wait for the walk to reach their bucket.
const WAITING_BYTES_MAX: usize = 8 << 20;

pub(super) struct ColdItem {
    /// The encoded item, without its value if that is in a record.
    start: Vec<u8>,
    record: Option<(Extent, Facts)>,
    is_key: bool,
    is_large: bool,
}

impl ColdItem {
    fn new(item: &EncodedItem<'_>, record: Option<(Extent, Facts)>) -> ColdItem {
        let mut start = Vec::new();
        item.encode_start(
            record.as_ref().map_or(item.value.len(), |it| it.0.value_len()),
            &mut start,
        );
        let is_large = matches!(item.fields.form, Form::Large(_));
        ColdItem { start, record, is_key: item.is_key(), is_large }
    }

    fn extent(&self) -> Option<&Extent> {
        self.record.as_ref().map(|(extent, _)| extent)
    }

    fn memory_bytes(&self) -> usize {
        2 * size_of::<ColdItem>() + self.start.capacity()
    }

    fn encoded_len(&self) -> usize {
        self.start.len() + self.extent().map_or(0, Extent::value_len)
    }
}

/// Items of a snapshot whose values have yet to be read.
pub struct ColdItems {
    pub(super) items: Vec<ColdItem>,
    pub(super) files: Arc<ValueFiles>,
}

impl ColdItems {
    /// Returns the number of keys.
    #[must_use]
    pub fn keys(&self) -> u32 {
        self.items.iter().map(|item| u32::from(item.is_key)).sum()
    }

    /// Reads the values, and returns the encoding of the items.
    ///
    /// # Errors
    /// A value is damaged.
    pub fn encode(&self) -> Result<Vec<u8>, Damage> {
        let mut body = Body::default();
        body.bytes.reserve(self.items.iter().map(ColdItem::encoded_len).sum());
        for item in &self.items {
            body.bytes.extend_from_slice(&item.start);
            body.leave_space(item.extent());
        }
        body.fill()
    }

    /// Returns their encoding as [`LinkedItem`]s. It reads only the values that have no link.
    ///
    /// # Errors
    /// The disk is full, or a value is damaged.
    pub fn encode_linked(mut self, linker: &mut Linker) -> Result<Vec<u8>, LinkError> {
        // A reader of the values then finds neighbors together. The pieces keep their places.
        let is_whole = |item: &ColdItem| matches!(item.record, Some((_, Facts::Value(_))));
        for run in self.items.chunk_by_mut(|one, next| is_whole(one) && is_whole(next)) {
            run.sort_by_key(|item| item.extent().map(Extent::location));
        }
        let newest = self.items.iter().filter_map(ColdItem::extent).max_by_key(|it| it.location());
        newest.into_iter().for_each(|extent| self.files.write_up_to(extent));
        let mut body = Body::default();
        for item in &self.items {
            let link = match &item.record {
                Some((extent, facts)) => {
                    linker.link(extent)?.map(|place| Link { place, facts: *facts })
                }
                None => None,
            };
            LinkedItem::encode(&item.start, link, &mut body.bytes);
            body.leave_space(item.extent().filter(|_| link.is_none()));
        }
        body.fill().map_err(LinkError::other)
    }
}

/// Encoded items, some of whose values have yet to be read.
#[derive(Default)]
pub struct Body<'a> {
    /// The items.
    pub bytes: Vec<u8>,
    offsets: Vec<usize>,
    extents: Vec<&'a Extent>,
}

impl<'a> Body<'a> {
    /// Appends space for a value.
    pub fn leave_space(&mut self, extent: Option<&'a Extent>) {
        let Some(extent) = extent else { return };
        self.offsets.push(self.bytes.len());
        self.extents.push(extent);
        self.bytes.resize(self.bytes.len() + extent.value_len(), 0);
    }

    /// Reads the values, and returns the complete items.
    ///
    /// # Errors
    /// A value is damaged.
    pub fn fill(self) -> Result<Vec<u8>, Damage> {
        let Body { mut bytes, offsets, extents } = self;
        read_all(&extents, |at, value| bytes[offsets[at]..][..value.len()].copy_from_slice(value))?;
        Ok(bytes)
    }
}

/// The items that are not passed on yet.
#[derive(Default)]
pub(super) struct ColdQueue {
    /// The items of each bucket that the walk has not reached.
    waiting: BTreeMap<usize, Vec<ColdItem>>,
    /// While a collection has further pieces: the large collections that must follow it.
    held: Option<Vec<ColdItem>>,
    ready: VecDeque<ColdItem>,
    /// The encoded length of `ready`.
    ready_bytes: usize,
    /// The memory of `waiting` and of `held`.
    waiting_bytes: usize,
    held_bytes: usize,
}

impl ColdQueue {
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.waiting_bytes + self.held_bytes
    }

    /// Returns the memory of the items that wait only for the disk, and not for the walk.
    #[inline]
    pub fn excess_bytes(&self) -> usize {
        self.waiting_bytes.saturating_sub(WAITING_BYTES_MAX)
    }

    /// Queues a piece of a collection after its earlier ones. Returns its length.
    pub fn push_piece(&mut self, piece: &EncodedItem<'_>, page: Option<Page>) -> usize {
        let record = page.map(|it| (PageRecord::of(&it).extent(), Facts::Page(it.contents)));
        let item = ColdItem::new(piece, record);
        let len = item.start.len();
        self.held.get_or_insert_default();
        self.push(item);
        len
    }

    /// Notes that a collection has no further piece.
    pub fn end_collection(&mut self) {
        self.held_bytes = 0;
        self.held.take().into_iter().flatten().for_each(|item| self.push(item));
    }

    fn push(&mut self, item: ColdItem) {
        self.ready_bytes += item.encoded_len();
        self.ready.push_back(item);
    }

    /// Whether a batch can be taken.
    pub fn has_batch(&self) -> bool {
        self.ready_bytes >= BATCH_BYTES
    }

    /// Queues an item if it is cold, and returns whether it is.
    #[inline]
    pub fn takes(&mut self, bucket: usize, item: &Item) -> bool {
        let Some(extent) = item.extent() else { return false };
        let (version, fields, key) = (item.version(), item.fields(), item.key());
        let record = (extent, Facts::Value(item.value_facts()));
        let item = ColdItem::new(&EncodedItem { version, fields, key, value: &[] }, Some(record));
        self.waiting_bytes += item.memory_bytes();
        self.waiting.entry(bucket).or_default().push(item);
        true
    }

    /// Takes a full batch from the buckets up to `reached`, or with `is_last` a partial one.
    pub fn next_batch(&mut self, reached: usize, is_last: bool) -> Option<Vec<ColdItem>> {
        while !self.has_batch() {
            let first = self.waiting.first_key_value().map(|(bucket, _)| *bucket);
            let entry = match first.is_some_and(|first| first <= reached) {
                true => self.waiting.first_entry(),
                // These items would wait the longest.
                false => {
                    self.waiting.last_entry().filter(|_| self.waiting_bytes > WAITING_BYTES_MAX)
                }
            };
            let Some(mut entry) = entry else { break };
            let item = entry.get_mut().pop().expect("no list is empty");
            if entry.get().is_empty() {
                entry.remove();
            }
            self.waiting_bytes -= item.memory_bytes();
            match &mut self.held {
                Some(held) if item.is_large => {
                    self.held_bytes += item.memory_bytes();
                    held.push(item);
                }
                _ => self.push(item),
            }
        }
        (self.ready_bytes >= if is_last { 1 } else { BATCH_BYTES }).then(|| {
            let (end, mut batch) = (self.ready_bytes.saturating_sub(BATCH_BYTES), Vec::new());
            while self.ready_bytes > end
                && let Some(item) = self.ready.pop_front()
            {
                self.ready_bytes -= item.encoded_len();
                batch.push(item);
            }
            batch
        })
    }
}
