//! Recomputes the memory count from the items, to check the one that every write maintains.

use super::deadlines::Deadlines;
use super::leases::Leases;
use super::{Bucket, Store};

impl Store {
    /// Returns what [`bytes`](Store::bytes) should be. It passes over all items.
    #[must_use]
    pub fn bytes_from_scratch(&self) -> usize {
        let (mut deadlines, mut leases) = (Deadlines::default(), Leases::default());
        let former = self.former.iter().flat_map(|former| former.buckets.iter());
        let mut bytes = self.buckets.iter().map(Bucket::bytes).sum::<usize>();
        bytes += self.former.as_ref().map_or(0, |former| former.table_bytes);
        for item in self.buckets.iter().chain(former).flat_map(Bucket::iter) {
            let hash = self.hash_of(item);
            bytes += item.bytes();
            item.own_deadline().into_iter().for_each(|deadline| deadlines.insert(deadline, hash));
            leases.insert(hash, item);
        }
        bytes += self.field_expiry.bytes();
        bytes + deadlines.bytes() + leases.bytes() + self.orders.bytes() + self.stray_bytes()
    }
}
