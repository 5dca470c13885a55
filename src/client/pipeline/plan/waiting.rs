//! Requests that wait to be sent.

use std::collections::VecDeque;

use super::slots::SlotIndex;

/// Unsent requests, kept in queue order even if they are requeued out of order.
///
/// Functions that search take a closure that returns a slot's serial number.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    slots: VecDeque<SlotIndex>,
}

impl Waiting {
    #[inline]
    pub(super) fn first(&self) -> Option<SlotIndex> {
        self.slots.front().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    #[inline]
    pub(super) fn remove_first(&mut self) {
        self.slots.pop_front();
    }

    /// Appends the newest request.
    #[inline]
    pub(super) fn push_newest(&mut self, slot: SlotIndex) {
        self.slots.push_back(slot);
    }

    /// Requeues a request at its original position. Cheap near either end.
    pub(super) fn put_back(&mut self, slot: SlotIndex, serial: impl Fn(SlotIndex) -> u64) {
        let own = serial(slot);
        let at = self.slots.partition_point(|other| serial(*other) < own);
        self.slots.insert(at, slot);
    }

    /// Removes a request that will not be sent.
    pub(super) fn remove(&mut self, slot: SlotIndex, serial: impl Fn(SlotIndex) -> u64) {
        let own = serial(slot);
        let at = self.slots.partition_point(|other| serial(*other) < own);
        let removed = self.slots.remove(at);
        assert_eq!(removed, Some(slot), "the slot is queued at its position");
    }

    /// Removes and returns all matching requests, oldest first.
    pub(super) fn extract(&mut self, is_such: impl Fn(SlotIndex) -> bool) -> Vec<SlotIndex> {
        let (such, others) = self.slots.drain(..).partition(|slot| is_such(*slot));
        self.slots = others;
        Vec::from(such)
    }
}
