//! The absent items of a snapshot, whose values the snapshot thread reads.
//!
//! Values are spilled in the order of the table, so those of neighboring buckets are neighbors on
//! the disk. Items are therefore passed on in that order, even if they change earlier.

use std::collections::BTreeMap;

use kvorum_values::{Damage, Extent, read_all};

use crate::store::{EncodedItem, Item};

/// The values of one batch. A larger one needs fewer requests to the disk.
const BATCH_BYTES: usize = 4 << 20;

/// Beyond this memory, items no longer wait for the walk to reach their bucket.
const WAITING_BYTES_MAX: usize = 8 << 20;

struct ColdItem {
    /// The encoded item without its value.
    start: Vec<u8>,
    extent: Extent,
}

impl ColdItem {
    fn memory_bytes(&self) -> usize {
        2 * size_of::<ColdItem>() + self.start.capacity()
    }

    fn encoded_len(&self) -> usize {
        self.start.len() + self.extent.value_len()
    }
}

/// Items of a snapshot whose values have yet to be read.
pub struct ColdItems(Vec<ColdItem>);

impl ColdItems {
    /// Reads the values, and returns the number of items and their encoding.
    ///
    /// # Errors
    /// A value is damaged.
    pub fn encode(&self) -> Result<(u32, Vec<u8>), Damage> {
        let mut body = Vec::with_capacity(self.0.iter().map(ColdItem::encoded_len).sum());
        let (mut offsets, mut extents) = (Vec::new(), Vec::new());
        for ColdItem { start, extent } in &self.0 {
            body.extend_from_slice(start);
            offsets.push(body.len());
            extents.push(extent);
            body.resize(body.len() + extent.value_len(), 0);
        }
        read_all(&extents, |at, value| body[offsets[at]..][..value.len()].copy_from_slice(value))?;
        Ok((self.0.len().try_into().expect("bounded by BATCH_BYTES"), body))
    }
}

/// The items that are not passed on yet.
#[derive(Default)]
pub(super) struct ColdQueue {
    /// The items of each bucket that the walk has not reached.
    waiting: BTreeMap<usize, Vec<ColdItem>>,
    ready: Vec<ColdItem>,
    /// The encoded length of `ready`.
    ready_bytes: usize,
    pub memory_bytes: usize,
}

impl ColdQueue {
    /// Queues an item if it is absent, and returns whether it is.
    #[inline]
    pub fn takes(&mut self, bucket: usize, item: &Item) -> bool {
        let Some(extent) = item.absent_extent() else { return false };
        let (version, fields, mut start) = (item.version(), item.fields(), Vec::new());
        EncodedItem { version, fields, key: item.key(), value: &[] }
            .encode_start(extent.value_len(), &mut start);
        let item = ColdItem { start, extent: extent.clone() };
        self.memory_bytes += item.memory_bytes();
        self.waiting.entry(bucket).or_default().push(item);
        true
    }

    /// Takes a full batch from the buckets up to `reached`, or with `is_last` a partial one.
    pub fn next_batch(&mut self, reached: usize, is_last: bool) -> Option<ColdItems> {
        while self.ready_bytes < BATCH_BYTES {
            let first = self.waiting.first_key_value().map(|(bucket, _)| *bucket);
            let entry = match first.is_some_and(|first| first <= reached) {
                true => self.waiting.first_entry(),
                // These items would wait the longest.
                false => {
                    self.waiting.last_entry().filter(|_| self.memory_bytes > WAITING_BYTES_MAX)
                }
            };
            let Some(mut entry) = entry else { break };
            let item = entry.get_mut().pop().expect("no list is empty");
            if entry.get().is_empty() {
                entry.remove();
            }
            self.memory_bytes -= item.memory_bytes();
            self.ready_bytes += item.encoded_len();
            self.ready.push(item);
        }
        (self.ready_bytes >= if is_last { 1 } else { BATCH_BYTES }).then(|| {
            self.ready_bytes = 0;
            ColdItems(std::mem::take(&mut self.ready))
        })
    }
}
