//! The order of pending entries by their last delivery, from which `XREADGROUP CLAIM` takes the
//! idle ones.
//!
//! The index costs time and memory for each pending entry, so a stream has it only from its first
//! such claim on. Whether it has one is part of the state, which keeps the memory count and the
//! steps of scripts equal on all nodes.

use super::idempotence::rank_of;
use super::records::{Tag, id_at, number_at, numbers};
use super::{GroupKey, Pending, Stream, StreamId};
use crate::Invalid;
use crate::tree::Tree;

/// As in Redis, a claim skips the pending IDs whose entries were deleted or trimmed. If it passes
/// more than this many, it removes them as `XAUTOCLAIM` does, or each claim would pass them again.
pub const DANGLING_IDS_MAX: usize = 128;

/// A record of the index has the group's serial number, the delivery time and the id.
pub(super) const RECORD_BYTES: usize = 32;

fn record(Pending { id, consumer, delivered_at, .. }: Pending) -> [u8; RECORD_BYTES] {
    numbers(&[consumer.group.0, delivered_at, id.ms, id.seq])
}

impl Stream {
    /// Returns the number of pending entries in all groups.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Whether the stream has the index.
    pub fn orders_deliveries(&self) -> bool {
        self.deliveries().is_some()
    }

    /// Builds the index, unless it exists.
    pub fn order_deliveries(&mut self) {
        if self.orders_deliveries() {
            return;
        }
        let all = self.pending.range(0..self.pending.len()).map(Pending::decode);
        let (mut records, mut tree): (Vec<_>, _) = (all.map(record).collect(), Tree::default());
        records.sort_unstable();
        records.iter().for_each(|record| tree.insert(tree.len(), &[record]));
        self.extras.get_or_insert_default().deliveries = Some(tree);
        self.summary += Tag::DeliveryOrder.summary(&[]);
    }

    /// Returns the delivery time and the id of each pending entry of a group, in that order.
    /// Without the index, it returns none.
    pub fn by_delivery(&self, group: GroupKey) -> impl Iterator<Item = (u64, StreamId)> {
        let of_group = move |tree| super::groups::ranks_of(tree, group.0);
        let records = self.deliveries().into_iter().flat_map(move |it| it.range(of_group(it)));
        records.map(|record| (number_at(record, 1), id_at(record, 2)))
    }

    /// Removes the index. Fails if there is none.
    pub(super) fn unload_delivery_order(&mut self) -> Result<(), Invalid> {
        self.extras.as_mut().and_then(|it| it.deliveries.take()).ok_or(Invalid::MISSING)?;
        self.summary -= Tag::DeliveryOrder.summary(&[]);
        Ok(())
    }

    #[inline]
    pub(super) fn deliveries(&self) -> Option<&Tree> {
        self.extras.as_ref()?.deliveries.as_ref()
    }

    #[inline]
    pub(super) fn deliveries_mut(&mut self) -> Option<&mut Tree> {
        self.extras.as_mut()?.deliveries.as_mut()
    }
}

pub(super) fn insert(index: &mut Tree, pending: Pending) {
    let record = record(pending);
    index.insert(rank_of(index, &record), &[&record]);
}

pub(super) fn remove(index: &mut Tree, pending: Pending) {
    let rank = rank_of(index, &record(pending));
    index.remove(rank..rank + 1);
}
