//! Incremental rehashing under a new secret.
//!
//! A node uses its own secret until it learns the cluster's, which all nodes share so that a `SCAN`
//! can resume on any of them. During rehashing, a key may be in either table. A write moves its key
//! first, and then only accesses the new table.

use super::hasher::{HashSecret, KeyHash, KeyHasher};
use super::item::Item;
use super::{BUCKETS, Bucket, Store, bucket_of, empty_buckets};

/// The buckets of the previous secret.
pub(super) struct Former {
    pub(super) buckets: Box<[Bucket]>,
    hasher: KeyHasher,
    /// The first bucket that may hold any item.
    next: usize,
    /// The bytes allocated for these buckets.
    pub(super) table_bytes: usize,
}

impl Former {
    /// The items whose key may have this hash under the former secret.
    pub(super) fn with_hash(&self, hash: KeyHash) -> impl Iterator<Item = &Item> {
        self.buckets[bucket_of(hash)].candidates(hash)
    }
}

impl Store {
    /// Returns the current secret, or the one that takes effect after the snapshot walk.
    #[must_use]
    pub fn secret(&self) -> HashSecret {
        self.next_secret.unwrap_or(self.hasher.secret)
    }

    /// Switches to another secret, immediately or when the current snapshot walk ends.
    pub fn rekey(&mut self, secret: HashSecret) {
        if self.walk.is_some() {
            self.next_secret = Some(secret);
            return;
        }
        if secret == self.hasher.secret {
            return;
        }
        // The census and the tracker depend on each key's position in the table.
        self.complete_census();
        self.end_tracking();
        // Finish any earlier rehashing first. The secret changes only once in a cluster's lifetime.
        self.settle();
        let hasher = std::mem::replace(&mut self.hasher, KeyHasher::new(secret));
        if self.item_bytes == 0 {
            return;
        }
        self.orders.begin_again();
        // Flushed items may move to buckets that the sweep has passed.
        self.sweeping = self.sweeping.map(|_| 0);
        let buckets = std::mem::replace(&mut self.buckets, empty_buckets());
        let table_bytes = buckets.iter().map(Bucket::bytes).sum();
        self.former = Some(Box::new(Former { buckets, hasher, next: 0, table_bytes }));
    }

    /// Whether no rehashing is in progress.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.former.is_none()
    }

    /// Completes any rehashing at once.
    pub fn settle(&mut self) {
        while self.move_over() {}
    }

    /// Rehashes the next bucket, and returns whether more remain.
    pub(super) fn move_over(&mut self) -> bool {
        let Some(mut former) = self.former.take() else { return false };
        let items = std::mem::take(&mut former.buckets[former.next]);
        items.iter().for_each(Item::prefetch_key);
        for item in items.into_items() {
            self.move_item(&former.hasher, item);
        }
        former.next += 1;
        if former.next == BUCKETS {
            self.table_bytes -= former.table_bytes;
            return false;
        }
        self.former = Some(former);
        true
    }

    #[cold]
    pub(super) fn find_in_former(&self, database: u8, key: &[u8]) -> Option<&Item> {
        let former = self.former.as_ref()?;
        let hash = former.hasher.hash_in(database, key);
        former.buckets[bucket_of(hash)].find(hash, |item| item.is(database, key))
    }

    /// Moves the item of one key, if it has not moved yet.
    pub(super) fn bring_over(&mut self, database: u8, key: &[u8]) {
        let Some(former) = &mut self.former else { return };
        let (hasher, hash) = (former.hasher, former.hasher.hash_in(database, key));
        let bucket = &mut former.buckets[bucket_of(hash)];
        if let Some(item) = bucket.remove(hash, |item| item.is(database, key)) {
            self.move_item(&hasher, item);
        }
    }

    fn move_item(&mut self, from: &KeyHasher, item: Item) {
        let (before, hash) = (from.hash_of(&item), self.hasher.hash_of(&item));
        self.leave_indexes(before, &item);
        self.insert_new(hash, item);
    }
}
