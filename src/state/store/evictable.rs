//! Which keys may be evicted.

use std::collections::BTreeMap;

use kvorum_protocol::limits::DATABASES;

use super::databases::data_bytes_of;
use super::{Bucket, Item, Store};

impl Store {
    /// Returns whether an item may be evicted. A key of a lease may not, which covers locks, and
    /// neither may a key that a lock waits for: evicting it would give the lock a second holder.
    #[must_use]
    pub fn is_evictable(&self, item: &Item) -> bool {
        item.database() < DATABASES
            && item.lease().is_none()
            && !self.is_flushed(item)
            && !self.is_frozen(item.database(), item.key())
            && self.next_waiting(item.database(), item.key()).is_none()
    }

    /// Returns whether [maintenance](Store::do_maintenance) is about to free memory without
    /// eviction.
    #[must_use]
    pub fn is_reclaiming(&self) -> bool {
        (self.former.is_some() || self.sweeping.is_some()) && self.walk.is_none()
    }

    /// Returns the evictable items of the lowest `rank` that together hold `goal_bytes` of
    /// [data](Store::data_bytes), or all that have a rank. The result is the same on every node,
    /// whatever the order of its table, at the cost of a pass over all items.
    #[must_use]
    pub fn lowest_ranked(
        &self,
        goal_bytes: u64,
        rank: impl Fn(&Item) -> Option<u64>,
    ) -> Vec<&Item> {
        let former = self.former.iter().flat_map(|former| former.buckets.iter());
        let items = self.buckets.iter().chain(former).flat_map(Bucket::iter);
        let (mut chosen, mut bytes) = (BTreeMap::new(), 0);
        for item in items.filter(|item| self.is_evictable(item)) {
            let Some(rank) = rank(item) else { continue };
            chosen.insert((rank, item.database(), item.key()), item);
            bytes += data_bytes_of(item);
            while let Some(last) = chosen.last_entry()
                && bytes - data_bytes_of(last.get()) >= goal_bytes
            {
                bytes -= data_bytes_of(last.remove());
            }
        }
        chosen.into_values().collect()
    }
}
