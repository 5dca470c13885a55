//! Incremental rehashing under a new secret.
//!
//! A node uses its own secret until it learns the cluster's, which all nodes share so that a `SCAN`
//! can resume on any of them. During rehashing, a key may be in either table. A write moves its key
//! first, and then only accesses the new table.

use super::hasher::{HashSecret, KeyHash, KeyHasher};
use super::item::Item;
use super::table::{Former, empty_buckets};
use super::{BUCKETS, Bucket, Store};

impl Store {
    /// Returns the current secret, or the one that takes effect after the snapshot walk.
    #[must_use]
    pub fn secret(&self) -> HashSecret {
        self.next_secret.unwrap_or(self.table.hasher.secret)
    }

    /// Switches to another secret, immediately or when the current snapshot walk ends.
    pub fn rekey(&mut self, secret: HashSecret) {
        if self.walk.is_some() {
            self.next_secret = Some(secret);
            return;
        }
        if secret == self.table.hasher.secret {
            return;
        }
        // The census and the tracker depend on each key's position in the table.
        self.slots.complete_census(&self.table, &self.databases);
        self.tracking.end();
        // Finish any earlier rehashing first. The secret changes only once in a cluster's lifetime.
        self.settle();
        let hasher = std::mem::replace(&mut self.table.hasher, KeyHasher::new(secret));
        if self.item_bytes == 0 {
            return;
        }
        self.orders.begin_again();
        // Flushed items may move to buckets that the sweep has passed.
        self.sweeping = self.sweeping.map(|_| 0);
        let buckets = std::mem::replace(&mut self.table.buckets, empty_buckets());
        let table_bytes = buckets.iter().map(Bucket::bytes).sum();
        self.table.former = Some(Box::new(Former { buckets, hasher, next: 0, table_bytes }));
    }

    /// Completes any rehashing at once.
    pub fn settle(&mut self) {
        while self.move_over() {}
    }

    /// Rehashes the next bucket, and returns whether more remain.
    pub(super) fn move_over(&mut self) -> bool {
        let Some(mut former) = self.table.former.take() else { return false };
        let items = std::mem::take(&mut former.buckets[former.next]);
        items.iter().for_each(Item::prefetch_key);
        for item in items.into_items() {
            self.move_item(former.hasher.hash_of(&item), item);
        }
        former.next += 1;
        if former.next == BUCKETS {
            self.table.bytes -= former.table_bytes;
            return false;
        }
        self.table.former = Some(former);
        true
    }

    /// Puts an item, whose former hash is `before`, into the new buckets.
    pub(super) fn move_item(&mut self, before: KeyHash, item: Item) {
        let hash = self.table.hash_of(&item);
        self.leave_indexes(before, &item);
        self.insert_new(hash, item);
    }
}
