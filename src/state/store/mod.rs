//! The in-memory key-value table: a hash table split into many small buckets.
//!
//! Growing one large table would stall the node (0.2 to 1 s at ten million keys). With `BUCKETS`
//! small tables, an insert grows at most one, which holds a few thousand of ten million keys.
//! Snapshots are written and loaded bucket by bucket.
//!
//! The hash function is keyed with a secret, so clients cannot aim keys at one bucket.
//!
//! A key has *expired* if its deadline is not after the state's log time. It is invisible, but its
//! item stays until a log entry removes it, so that all nodes hold the same items. A key that was
//! *flushed* with its database is invisible too, and is removed in the background
//! ([`maintenance`]).

use kvorum_collections::{Kind, Large};
use kvorum_protocol::limits::{DATABASES, DB_SLOTS};
use kvorum_protocol::{LogIndex, LogTimeMs};

use crate::digest::{self, Sum};
use crate::shards::published::Published;

pub use BUCKETS as SHARDS;
pub use encoded::EncodedItem;
pub use fields::{Fields, Form};
pub use hasher::{HashSecret, KeyHash};
pub use item::{Item, SharedItem, VERSION_END};
pub use load::{BucketLoader, Loaded};
pub use moving::{Name, name_of};
pub use slots::{SlotState, slot_of};
pub use usage::Measure;
pub use walk::WalkSlice;

use bucket::Bucket;
use databases::Database;
use deadlines::Deadlines;
use field_expiry::FieldExpiry;
use garbage::Discarded;
use hasher::KeyHasher;
use journal::Journal;
use leases::Leases;
use moving::Tracker;
use order::Orders;
use rekeying::Former;
use slots::Sharding;
use usage::Usage;
use walk::Walk;

mod bucket;
mod census;
mod collections;
mod databases;
mod deadlines;
mod encoded;
mod evictable;
mod field_expiry;
mod fields;
mod garbage;
mod hasher;
mod item;
mod journal;
mod key_set;
pub mod leases;
mod load;
pub mod maintenance;
mod moving;
mod order;
mod prefetch;
mod recount;
mod rekeying;
mod scan;
mod size_class;
mod slots;
mod usage;
mod walk;
mod writes;

/// Number of buckets.
pub const BUCKETS: usize = 1 << 12;

/// All keys and values, with the log index that last changed each.
pub struct Store {
    buckets: Box<[Bucket]>,
    hasher: KeyHasher,
    /// The buckets of the previous secret, while rehashing is in progress.
    former: Option<Box<Former>>,
    /// The last entry that was applied, or is applied now.
    applied: LogIndex,
    /// Its log time.
    time: LogTimeMs,
    /// The log time of the entry before it.
    previous_time: LogTimeMs,
    /// See [`Store::suspended_at`].
    suspended_at: Option<LogTimeMs>,
    /// Whether an item keeps the entry that created its key: from cluster version 2 on.
    keeps_creation: bool,
    databases: [Database; DB_SLOTS],
    /// Every item with a deadline has an entry here, unless it is a lease.
    deadlines: Deadlines,
    field_expiry: FieldExpiry,
    discarded: Discarded,
    /// See [`Store::removed_kind`].
    removed_kind: Option<Kind>,
    /// A buffer for changing packed collections.
    packed: Vec<u8>,
    /// Stands in for a large collection in its item while the collection is changed.
    placeholder: Option<Large>,
    /// Ordered indexes of the databases whose keys have been listed.
    orders: Orders,
    leases: Leases,
    /// The indexes of the etcd keyspace.
    pub etcd: kvorum_etcd::Keyspace,
    /// Sum of `Item::bytes` of all items.
    item_bytes: usize,
    /// Sum of `bytes` of all buckets.
    table_bytes: usize,
    /// The next bucket to sweep for flushed items, while any may remain.
    sweeping: Option<usize>,
    /// The next bucket to defragment.
    defragmenting: Option<usize>,
    /// The snapshot walk in progress, if any.
    walk: Option<Walk>,
    /// The secret to switch to once the walk ends.
    next_secret: Option<HashSecret>,
    /// See [`Store::take_lapse`].
    has_lapsed: bool,
    /// How keys are used, if eviction needs that.
    usage: Option<Box<Usage>>,
    /// The memory was full when the command that is being applied began.
    pub(super) is_full: bool,
    /// The slots, if the cluster is a group of a sharded store.
    sharding: Option<Box<Sharding>>,
    /// See [`Store::slots_generation`].
    slots_generation: u64,
    /// The changes during a move, at the leader of its source.
    tracker: Option<Box<Tracker>>,
    /// The changes that an export has yet to send.
    journal: Option<Box<Journal>>,
    /// The messages that this leader has yet to pass on to the other groups.
    pub published: Published,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl Store {
    /// An empty store whose hashing is keyed with `secret`.
    #[must_use]
    pub fn new(secret: impl Into<HashSecret>) -> Store {
        Store {
            buckets: empty_buckets(),
            hasher: KeyHasher::new(secret.into()),
            former: None,
            applied: LogIndex(0),
            time: LogTimeMs(0),
            previous_time: LogTimeMs(0),
            suspended_at: None,
            keeps_creation: false,
            databases: [Database::default(); DB_SLOTS],
            deadlines: Deadlines::default(),
            field_expiry: FieldExpiry::default(),
            discarded: Discarded::default(),
            removed_kind: None,
            packed: Vec::new(),
            placeholder: None,
            orders: Orders::default(),
            leases: Leases::default(),
            etcd: kvorum_etcd::Keyspace::default(),
            item_bytes: 0,
            table_bytes: 0,
            sweeping: None,
            defragmenting: None,
            walk: None,
            next_secret: None,
            has_lapsed: false,
            usage: None,
            is_full: false,
            sharding: None,
            slots_generation: 0,
            tracker: None,
            journal: None,
            published: Published::default(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }

    /// Returns the number of client keys, including expired ones not removed yet.
    #[must_use]
    pub fn keys(&self) -> usize {
        (0..DATABASES).map(|database| self.count_with_expired(database).0).sum()
    }

    /// Returns the number of items, including those of internal databases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.databases.iter().map(|database| database.keys).sum()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes allocated for items, tables, deadlines, indexes and snapshot pre-images,
    /// which count against `--memory-max`.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let indexes = self.deadlines.bytes() + self.leases.bytes() + self.orders.bytes();
        let indexes = indexes + self.field_expiry.bytes() + self.etcd.index_bytes();
        self.item_bytes + self.table_bytes + indexes + self.stray_bytes()
    }

    /// The part of all items in the state hash.
    #[must_use]
    pub fn digest(&self) -> Sum {
        self.databases.iter().fold(Sum::default(), |sum, database| sum.and(database.digest))
    }

    /// Recomputes `digest` from all items.
    #[must_use]
    pub fn digest_from_scratch(&self) -> Sum {
        let mut sum = Sum::default();
        let former = self.former.iter().flat_map(|former| former.buckets.iter());
        let items = self.buckets.iter().chain(former).flat_map(Bucket::iter);
        items.filter(|item| !self.is_flushed(item)).for_each(|item| sum.add(item.term()));
        sum
    }

    /// Returns the log time of the last applied entry, which determines the keys that have expired.
    #[inline]
    #[must_use]
    pub fn time(&self) -> LogTimeMs {
        self.time
    }

    /// Returns the log time of the entry before the one that is being applied.
    #[must_use]
    pub fn previous_time(&self) -> LogTimeMs {
        self.previous_time
    }

    /// Returns the index of the entry being applied, or else of the last applied one.
    #[inline]
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Sets the index and log time of the entry about to be applied.
    #[inline]
    pub fn advance(&mut self, index: LogIndex, time: LogTimeMs) {
        self.applied = index;
        self.previous_time = self.time;
        self.time = self.time.max(time);
    }

    /// Whether the key just written or removed had expired without an expiry event. Resets the
    /// flag.
    #[inline]
    #[must_use]
    pub fn take_lapse(&mut self) -> bool {
        self.has_lapsed && std::mem::take(&mut self.has_lapsed)
    }

    /// Makes items track the entry that created their key from now on.
    pub fn keep_creation(&mut self) {
        self.keeps_creation = true;
    }

    /// Hashes a key of database 0.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        self.hasher.hash(key)
    }

    /// Hashes a key of any database.
    #[inline]
    #[must_use]
    pub fn hash_in(&self, database: u8, key: &[u8]) -> KeyHash {
        self.hasher.hash_in(database, key)
    }

    /// The string at a key of database 0, with its version.
    #[inline]
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<(LogIndex, &[u8])> {
        self.get_hashed(self.hash(key), key)
    }

    /// As [`get`](Store::get), with the hash that was computed for the prefetch.
    #[inline]
    #[must_use]
    pub fn get_hashed(&self, hash: KeyHash, key: &[u8]) -> Option<(LogIndex, &[u8])> {
        let item = self.item_hashed(hash, 0, key).filter(|item| item.is_string())?;
        Some((item.version(), item.value()))
    }

    /// The item of a key that exists.
    #[inline]
    #[must_use]
    pub fn item(&self, database: u8, key: &[u8]) -> Option<&Item> {
        self.item_hashed(self.hasher.hash_in(database, key), database, key)
    }

    /// As [`item`](Store::item), with the hash that was computed for the prefetch.
    #[inline]
    #[must_use]
    pub fn item_hashed(&self, hash: KeyHash, database: u8, key: &[u8]) -> Option<&Item> {
        let found = self.buckets[bucket_of(hash)].find(hash, |item| item.is(database, key));
        let item = match found {
            None if self.former.is_some() => self.find_in_former(database, key)?,
            found => found?,
        };
        self.exists(item).then_some(item)
    }

    /// Whether an item is visible: neither expired nor flushed.
    #[inline]
    fn exists(&self, item: &Item) -> bool {
        !self.is_flushed(item) && !self.is_due(item)
    }

    /// Whether an item has expired at the state's log time and awaits removal. Never true for a
    /// lease, which lasts until an entry removes it.
    #[inline]
    #[must_use]
    pub fn is_due(&self, item: &Item) -> bool {
        item.own_deadline().is_some_and(|deadline| deadline <= self.time)
    }

    /// Whether an item was flushed with its database and awaits sweeping.
    #[inline]
    fn is_flushed(&self, item: &Item) -> bool {
        item.version() < self.databases[usize::from(item.database())].flushed
    }

    /// Stores a value in database 0. `version` is the index of the writing entry.
    #[inline]
    pub fn set(&mut self, version: LogIndex, key: &[u8], value: &[u8]) {
        let hash = self.hash(key);
        self.set_hashed(hash, version, key, value);
    }

    /// As [`set`](Store::set), with the hash that was computed for the prefetch.
    #[inline]
    pub fn set_hashed(&mut self, hash: KeyHash, version: LogIndex, key: &[u8], value: &[u8]) {
        self.note_use(hash);
        if self.watches_changes() {
            self.before_change(hash, 0, key);
        }
        let bucket = &mut self.buckets[bucket_of(hash)];
        let Some(item) = bucket.find_mut(hash, |item| item.is(0, key)) else {
            self.insert(hash, Item::new(version, &Fields::plain(version), key, value));
            return;
        };
        let database = &mut self.databases[0];
        if item.version() < database.flushed || !item.is_plain() {
            // `before_change` has already saved the pre-image, which must not be saved twice.
            let before = self.take_out(hash, 0, key);
            let fields = self.fields(version, 0, before.as_ref(), None);
            self.insert(hash, Item::new(version, &fields, key, value));
            return;
        }
        let print = digest::key(key);
        database.digest.subtract(digest::item(print, item.version(), item.value()));
        database.digest.add(digest::item(print, version, value));
        if item.has_creation() == self.keeps_creation && item.rewrite(version, value) {
            return;
        }
        let created = if self.keeps_creation { item.created() } else { version };
        let fields = Fields { created, ..Fields::plain(version) };
        database.digest.subtract(digest::fields(print, item.version(), &item.fields()));
        database.digest.add(digest::fields(print, version, &fields));
        database.resize(item, value);
        if let Some(sharding) = &mut self.sharding {
            sharding.census.resize(hash, item, item.value().len() as u64, value.len() as u64);
        }
        self.item_bytes -= item.bytes();
        *item = Item::new(version, &fields, key, value);
        self.item_bytes += item.bytes();
    }

    /// Removes a key, and gives its item back if it existed.
    pub fn remove(&mut self, database: u8, key: &[u8]) -> Option<Item> {
        self.take(self.hasher.hash_in(database, key), database, key)
    }

    /// Removes a key of database 0, and returns whether it existed.
    #[inline]
    pub fn delete(&mut self, key: &[u8]) -> bool {
        self.take(self.hash(key), 0, key).is_some()
    }

    /// Removes a key, even an expired one, if `goes` returns true. Returns whether it was removed.
    pub fn remove_if(
        &mut self,
        database: u8,
        key: &[u8],
        goes: impl FnOnce(&Store, &Item) -> bool,
    ) -> bool {
        let hash = self.hasher.hash_in(database, key);
        let found = self.buckets[bucket_of(hash)].find(hash, |item| item.is(database, key));
        let in_former = || self.find_in_former(database, key);
        let found = found.or_else(in_former);
        if !found.is_some_and(|item| !self.is_flushed(item) && goes(self, item)) {
            return false;
        }
        self.take(hash, database, key);
        self.has_lapsed = false;
        true
    }

    /// As [`remove`](Store::remove), with the hash that was computed for the prefetch.
    pub fn take(&mut self, hash: KeyHash, database: u8, key: &[u8]) -> Option<Item> {
        if self.watches_changes() {
            self.before_change(hash, database, key);
        }
        self.take_out(hash, database, key)
    }

    /// Like `take`, for callers that have already called [`before_change`](Store::before_change).
    fn take_out(&mut self, hash: KeyHash, database: u8, key: &[u8]) -> Option<Item> {
        let bucket = &mut self.buckets[bucket_of(hash)];
        let item = bucket.remove(hash, |item| item.is(database, key))?;
        let exists = self.exists(&item);
        self.has_lapsed = !exists && !self.is_flushed(&item);
        self.removed_kind = item.form().kind();
        self.leases.note_gone(&item);
        self.forget(hash, &item);
        exists.then_some(item)
    }

    /// Updates the counters and indexes for an item removed from the table.
    #[inline]
    fn forget(&mut self, hash: KeyHash, item: &Item) {
        self.item_bytes -= item.bytes();
        self.leave_indexes(hash, item);
        if !item.is_string() {
            self.field_expiry.remove(item);
            self.discarded.add(item.large());
        }
        if !self.is_flushed(item) {
            self.databases[usize::from(item.database())].subtract(item);
            self.orders.remove(item);
            self.sharding.iter_mut().for_each(|sharding| sharding.census.remove(hash, item));
        }
    }

    #[inline]
    fn leave_indexes(&mut self, hash: KeyHash, item: &Item) {
        if let Some(deadline) = item.own_deadline() {
            self.deadlines.remove(deadline, hash);
        }
        if item.has_to_do_with_leases() {
            self.leases.remove(hash, item);
        }
    }

    /// Adds the item of a key that is not in the table.
    #[inline]
    fn insert(&mut self, hash: KeyHash, item: Item) {
        self.item_bytes += item.bytes();
        self.databases[usize::from(item.database())].add(&item);
        self.orders.insert(&item);
        self.sharding.iter_mut().for_each(|sharding| sharding.census.insert(hash, &item));
        if !item.is_string() {
            self.field_expiry.insert(&item);
        }
        self.insert_new(hash, item);
    }

    /// Puts an already counted item into the table.
    #[inline]
    fn insert_new(&mut self, hash: KeyHash, item: Item) {
        if let Some(deadline) = item.own_deadline() {
            self.deadlines.insert(deadline, hash);
        }
        if item.has_to_do_with_leases() {
            self.leases.insert(hash, &item);
        }
        let number = bucket_of(hash);
        let bucket = &mut self.buckets[number];
        let grows = bucket.len() == bucket.capacity();
        if grows && let Some(walk) = &mut self.walk {
            walk.leave(number, bucket);
        }
        let bytes_before = if grows { bucket.bytes() } else { 0 };
        let hasher = &self.hasher;
        bucket.insert(hash, item, |item| hasher.hash_of(item));
        if grows {
            self.table_bytes = self.table_bytes + bucket.bytes() - bytes_before;
        }
    }

    /// Whether a rehash, a snapshot walk, a move or an export needs
    /// [`before_change`](Store::before_change).
    #[inline]
    fn watches_changes(&self) -> bool {
        self.walk.is_some()
            || self.former.is_some()
            || self.tracker.is_some()
            || self.journal.is_some()
    }

    /// Prepares for creating, changing or removing a key.
    #[inline(never)]
    fn before_change(&mut self, hash: KeyHash, database: u8, key: &[u8]) {
        if self.former.is_some() {
            self.bring_over(database, key);
        }
        if self.walk.is_some() {
            self.keep_for_walk(hash, database, key);
        }
        self.track(hash, database, key);
        self.note_change(hash, database, key);
    }
}

impl Item {
    /// Whether this is the item of the given key.
    #[inline]
    fn is(&self, database: u8, key: &[u8]) -> bool {
        self.key() == key && self.database() == database
    }
}

fn empty_buckets() -> Box<[Bucket]> {
    (0..BUCKETS).map(|_| Bucket::default()).collect()
}

/// Selects the bucket by the middle bits, because buckets use the lowest and highest bits themselves.
#[inline]
fn bucket_of(hash: KeyHash) -> usize {
    (hash.0 >> 32) as usize & (BUCKETS - 1)
}

#[cfg(test)]
mod tests;
