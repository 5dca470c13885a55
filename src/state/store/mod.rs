//! The in-memory key-value store.
//!
//! [`Store`] reads and writes keys, and keeps its parts consistent: the hash [`Table`], the
//! counters of the [`Databases`], and the indexes of [`Deadlines`], [`Leases`] and [`Slots`]. Each
//! part answers its own queries. Queries that join an index with the table belong to a read-only
//! view: [`DatabaseView`], [`Expiry`], [`Eviction`], [`LeasedKeys`] or [`StoredItems`].
//!
//! A key has *expired* if its deadline is not after the state's log time. It is invisible, but its
//! item stays until a log entry removes it, so that all nodes hold the same items. A key that was
//! *flushed* with its database is invisible too, and is removed in the background
//! ([`maintenance`]).

use std::cell::RefCell;

use kvorum_collections::Kind;
use kvorum_commands::DatabaseLimits;
use kvorum_commands::keyspace::DataLimit;
use kvorum_commands::{ClientPause, ConsulDatabase};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

use crate::digest::Sum;

pub use attributes::PackedAttributes;
pub(crate) use buffer::Buffer;
use databases::Flushed;
pub(crate) use databases::Fullness;
pub use databases::{Databases, Size};
pub use deadlines::{Clock, Deadlines, Expiry};
pub use encoded::EncodedItem;
pub use eviction::Eviction;
pub use field_expiry::FieldExpiry;
pub use fields::{Fields, Form};
pub use garbage::Discarded;
pub use hasher::{HashSecret, KeyHash};
pub use item::{Item, SharedItem, VERSION_END};
pub use linked::{Link, LinkedItem};
pub use load::{BucketLoader, Loaded};
pub(crate) use moving::Receiver;
pub use moving::{Name, StoredItems, Tracker, Tracking, name_of};
pub(crate) use needed::may_equal;
pub use needed::{Wanted, needed_items};
pub use scan::DatabaseView;
pub use slots::{SlotState, Slots, slot_of};
pub use table::{BUCKETS, Table};
pub use tombstones::Tombstones;
pub use usage::{Measures, Rank, Usage, UsageRecords};
pub use walk::{Body, ColdItems, WalkSlice};
pub(crate) use writes::{draft_splice, splice};

use bucket::Bucket;
use journal::Journal;
use leases::{LeasedKeys, Leases};
use maintenance::Maintenance;
use order::Orders;
use published::Published;
use table::bucket_of;
use walk::Walk;
use watched_keys::WatchedKeys;
use writes::Scratch;

mod attributes;
mod bucket;
mod buffer;
mod census;
mod databases;
mod deadlines;
mod encoded;
mod eviction;
pub mod extension;
mod field_expiry;
mod fields;
mod garbage;
mod hasher;
mod item;
mod journal;
mod key_set;
pub mod leases;
mod linked;
mod load;
pub mod maintenance;
mod moving;
mod name_windows;
mod needed;
mod order;
mod positions;
pub mod published;
pub(crate) mod registry;
mod scan;
mod scheduled_flush;
pub mod search;
mod size_class;
mod slots;
mod table;
pub mod tier;
mod tombstones;
mod usage;
mod walk;
mod watched_keys;
mod writes;

/// All keys and values, with the log index that last changed each.
pub struct Store {
    /// The items.
    pub table: Table,
    /// The index and the log time of the current entry.
    pub clock: Clock,
    /// Whether an item keeps the entry that created its key: from cluster version 2 on.
    pub(super) keeps_creation: bool,
    /// The counters of each database.
    pub databases: Databases,
    /// Every item with a deadline has an entry here, unless it is a lease.
    pub deadlines: Deadlines,
    /// The hashes that have fields with a TTL.
    pub field_expiry: FieldExpiry,
    /// The large collections that wait to be freed.
    pub discarded: Discarded,
    /// The type of the key that was removed or replaced last, or `None` for a string.
    pub(super) removed_kind: Option<Kind>,
    scratch: Scratch,
    /// The indexes of the databases whose keys are being listed or scanned.
    orders: Orders,
    search: Option<Box<search::Indexes>>,
    /// Whether the documents of a dropped index have yet to be deleted.
    has_pending_deletions: bool,
    /// The indexes of leases and locks.
    pub leases: Leases,
    /// The indexes of the etcd keyspace.
    pub etcd: kvorum_etcd::Keyspace,
    /// Consul's catalog, sessions and locks.
    pub registry: registry::Registry,
    /// Sum of `Item::bytes` of all items.
    item_bytes: usize,
    /// The progress of background work.
    pub maintenance: Maintenance,
    /// The snapshot walk in progress, if any.
    walk: Option<Walk>,
    /// See [`Store::take_lapse`].
    has_lapsed: bool,
    /// Tracks the use of keys.
    pub usage: Usage,
    /// Moves values between the memory and the disk, if the node has `--resident-max`.
    pub(crate) tier: Option<Box<tier::TierState>>,
    pub(super) fullness: Fullness,
    /// The decoded record of `--database-limits`.
    pub limits: DatabaseLimits,
    /// The setting itself. `limits` are higher while it is reached in steps.
    pub target_limits: DatabaseLimits,
    /// The size that those limits count. It is [`Size::Data`] if release 0.1.4 has set them.
    pub limited_size: Size,
    /// The decoded item of the last `CLIENT PAUSE`, which may have ended.
    pub pause: Option<ClientPause>,
    /// The decoded record of the database of Consul's keys.
    pub consul_database: Option<ConsulDatabase>,
    /// The slots, if the cluster is a group of a sharded store.
    pub slots: Slots,
    /// The changes during a move, at the leader of its source.
    pub tracking: Tracking,
    /// The changes that an export has yet to send.
    pub(crate) journal: Journal,
    /// The messages that this leader has yet to pass on to the other groups.
    pub published: Published,
    /// The recently removed keys, from cluster version 12 on.
    pub tombstones: Option<Tombstones>,
    /// The keys that the clients of this node `WATCH`.
    pub(crate) watched_keys: RefCell<WatchedKeys>,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl Store {
    /// An empty store whose hashing is keyed with `secret`.
    #[must_use]
    pub fn new(secret: impl Into<HashSecret>) -> Store {
        Store {
            table: Table::new(secret.into()),
            clock: Clock::default(),
            keeps_creation: false,
            databases: Databases::default(),
            deadlines: Deadlines::default(),
            field_expiry: FieldExpiry::default(),
            discarded: Discarded::default(),
            removed_kind: None,
            scratch: Scratch::default(),
            orders: Orders::default(),
            search: None,
            has_pending_deletions: false,
            leases: Leases::default(),
            etcd: kvorum_etcd::Keyspace::default(),
            registry: registry::Registry::default(),
            item_bytes: 0,
            maintenance: Maintenance::default(),
            walk: None,
            has_lapsed: false,
            usage: Usage::default(),
            tier: None,
            fullness: Fullness::default(),
            target_limits: DatabaseLimits::default(),
            limited_size: Size::Memory,
            pause: None,
            consul_database: None,
            limits: DatabaseLimits::default(),
            slots: Slots::default(),
            tracking: Tracking::default(),
            journal: Journal::default(),
            published: Published::default(),
            tombstones: None,
            watched_keys: RefCell::default(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }

    /// Returns the database at a store index.
    #[inline]
    #[must_use]
    pub fn database(&self, index: u8) -> DatabaseView<'_> {
        DatabaseView { store: self, index }
    }

    /// Returns the queries on deadlines.
    #[inline]
    #[must_use]
    pub fn expiry(&self) -> Expiry<'_> {
        Expiry { store: self }
    }

    /// Returns the queries for eviction.
    #[inline]
    #[must_use]
    pub fn eviction(&self) -> Eviction<'_> {
        Eviction { store: self }
    }

    /// Returns the queries on the keys of leases.
    #[inline]
    #[must_use]
    pub fn leased_keys(&self) -> LeasedKeys<'_> {
        LeasedKeys { store: self }
    }

    /// Returns the queries for a move.
    #[inline]
    #[must_use]
    pub fn stored_items(&self) -> StoredItems<'_> {
        StoredItems { store: self }
    }

    /// Returns the number of client keys, including expired ones not removed yet.
    #[must_use]
    pub fn keys(&self) -> usize {
        (0..DATABASES).map(|database| self.database(database).count_with_expired().0).sum()
    }

    /// Returns the number of items, including those of internal databases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.databases.all().iter().map(|database| database.keys).sum()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes allocated for items, tables, deadlines, indexes and snapshot pre-images,
    /// which count against `--memory-max`. See also [`key_index_bytes`](Store::key_index_bytes).
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        let indexes = self.deadlines.bytes() + self.leases.bytes() + self.orders.required_bytes();
        let indexes = indexes + self.field_expiry.bytes() + self.etcd.index_bytes();
        let indexes = indexes + self.search.as_ref().map_or(0, |it| it.bytes);
        self.item_bytes + self.table.bytes + indexes + self.registry.bytes + self.stray_bytes()
    }

    /// Returns what [`bytes`](Store::bytes) should be. It passes over all items.
    ///
    /// # Panics
    /// If the count of the bytes that are flushed or can be spilled is wrong.
    #[must_use]
    pub fn bytes_from_scratch(&self) -> usize {
        let (mut deadlines, mut leases) = (Deadlines::default(), Leases::default());
        let mut bytes = self.table.buckets.iter().map(Bucket::bytes).sum::<usize>();
        bytes += self.table.former.as_ref().map_or(0, |former| former.table_bytes);
        for item in self.table.items() {
            let hash = self.table.hash_of(item);
            bytes += item.bytes();
            item.own_deadline().into_iter().for_each(|deadline| deadlines.insert(deadline, hash));
            leases.insert(hash, item);
        }
        let mut flushed = self.databases.flushed;
        let items = self.table.items().filter(|item| self.databases.is_flushed(item));
        items.for_each(|item| flushed.subtract(item));
        assert_eq!(flushed, Flushed::default());
        let live = self.table.items().filter(|item| !self.databases.is_flushed(item));
        assert_eq!(
            self.databases.size(Size::Floor),
            live.map(|item| Size::Floor.of(item)).sum::<u64>()
        );
        if let Some(tier) = &self.tier {
            let mut totals = tier::Totals::default();
            self.table.items().for_each(|item| totals.count(&tier.settings, 1, item));
            assert_eq!(totals, tier.totals);
        }
        bytes += self.field_expiry.bytes() + self.registry.bytes;
        bytes += self.search.as_ref().map_or(0, |it| it.bytes_from_scratch());
        bytes += self.orders.required_bytes();
        bytes + deadlines.bytes() + leases.bytes() + self.stray_bytes()
    }

    /// Recomputes [`Databases::digest`] from all items.
    #[must_use]
    pub fn digest_from_scratch(&self) -> Sum {
        let mut sum = Sum::default();
        let items = self.table.items();
        items.filter(|item| !self.databases.is_flushed(item)).for_each(|item| sum.add(item.term()));
        sum
    }

    /// Returns the database that is reserved for Consul's keys.
    #[inline]
    #[must_use]
    pub fn reserved_database(&self) -> Option<u8> {
        self.consul_database.and_then(ConsulDatabase::reserved)
    }

    /// Returns the log time of the last applied entry, which determines the keys that have expired.
    #[inline]
    #[must_use]
    pub fn time(&self) -> LogTimeMs {
        self.clock.time
    }

    /// Returns the limit that the data had reached, as of the last entry that was checked.
    #[inline]
    #[must_use]
    pub fn reached_limit(&self) -> Option<DataLimit> {
        self.fullness.reached
    }

    /// Returns the index of the entry being applied, or else of the last applied one.
    #[inline]
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.clock.applied
    }

    /// Whether the key just written or removed had expired without an expiry event. Resets the
    /// flag.
    #[inline]
    #[must_use]
    pub fn take_lapse(&mut self) -> bool {
        self.has_lapsed && std::mem::take(&mut self.has_lapsed)
    }

    /// The string at a key of database 0, with its version.
    #[inline]
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<(LogIndex, &[u8])> {
        self.get_hashed(self.table.hash(key), key)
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
        self.item_hashed(self.table.hash_in(database, key), database, key)
    }

    /// As [`item`](Store::item), with the hash that was computed for the prefetch.
    #[inline]
    #[must_use]
    pub fn item_hashed(&self, hash: KeyHash, database: u8, key: &[u8]) -> Option<&Item> {
        self.existing(self.table.find(hash, database, key), database, key)
    }

    /// Like [`item_hashed`](Store::item_hashed), and saves the lookup of a following write.
    #[inline(always)]
    fn item_for_write(&self, hash: KeyHash, database: u8, key: &[u8]) -> Option<&Item> {
        self.existing(self.table.find_for_write(hash, database, key), database, key)
    }

    /// Completes a lookup whose result in the current table is `found`.
    #[inline(always)]
    fn existing<'a>(
        &'a self,
        found: Option<&'a Item>,
        database: u8,
        key: &[u8],
    ) -> Option<&'a Item> {
        let item = match found {
            None if !self.table.is_settled() => self.table.find_in_former(database, key)?,
            found => found?,
        };
        self.exists(item).then_some(item)
    }

    /// Whether an item is visible: neither expired nor flushed.
    #[inline(always)]
    fn exists(&self, item: &Item) -> bool {
        !self.databases.is_flushed(item) && !self.clock.is_due(item)
    }

    /// Stores a value in database 0. `version` is the index of the writing entry.
    #[inline]
    pub fn set(&mut self, version: LogIndex, key: &[u8], value: &[u8]) {
        let hash = self.table.hash(key);
        self.set_hashed(hash, version, key, value);
    }

    /// As [`set`](Store::set), with the hash that was computed for the prefetch.
    #[inline]
    pub fn set_hashed(&mut self, hash: KeyHash, version: LogIndex, key: &[u8], value: &[u8]) {
        self.put_string(hash, version, (0, key), None, (value, None), PackedAttributes::NONE);
    }

    /// Removes a key, and gives its item back if it existed.
    pub fn remove(&mut self, database: u8, key: &[u8]) -> Option<Item> {
        self.take(self.table.hash_in(database, key), database, key)
    }

    /// Removes a key of database 0, and returns whether it existed.
    #[inline]
    pub fn delete(&mut self, key: &[u8]) -> bool {
        self.take(self.table.hash(key), 0, key).is_some()
    }

    /// Removes a key, even an expired one, if `goes` returns true. Returns whether it was removed.
    pub fn remove_if(
        &mut self,
        database: u8,
        key: &[u8],
        goes: impl FnOnce(&Store, &Item) -> bool,
    ) -> bool {
        let hash = self.table.hash_in(database, key);
        let found = self.table.find(hash, database, key);
        let in_former = || self.table.find_in_former(database, key);
        let found = found.or_else(in_former);
        if !found.is_some_and(|item| !self.databases.is_flushed(item) && goes(self, item)) {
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
            self.search.iter_mut().for_each(|indexes| indexes.note_removal(database, key));
        }
        self.take_out(hash, database, key).inspect(|item| self.usage.removed = item.mark())
    }

    /// Like `take`, for callers that have already called [`before_change`](Store::before_change).
    fn take_out(&mut self, hash: KeyHash, database: u8, key: &[u8]) -> Option<Item> {
        let item = self.table.remove(hash, database, key)?;
        let exists = self.exists(&item);
        self.has_lapsed = !exists && !self.databases.is_flushed(&item);
        self.removed_kind = item.form().kind();
        self.leases.note_gone(&item);
        self.forget(hash, &item);
        exists.then_some(item)
    }

    /// Updates the counters and indexes for an item removed from the table.
    #[inline]
    fn forget(&mut self, hash: KeyHash, item: &Item) {
        self.item_bytes -= item.bytes();
        self.tier.iter_mut().for_each(|tier| tier.count(-1, item));
        self.leave_indexes(hash, item);
        if !item.is_string() {
            self.field_expiry.remove(item);
            self.discarded.add(item.resident_large());
        }
        if self.databases.is_flushed(item) {
            self.databases.flushed.subtract(item);
        } else {
            self.databases[item.database()].subtract(item);
            self.leave_tombstone(item.database(), item.key(), item.created());
            self.orders.set(hash, item, false);
            self.slots.sharding.iter_mut().for_each(|sharding| sharding.census.remove(hash, item));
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
        self.insert_over(hash, item, None);
    }

    /// Like `insert`, for an item that continues the use of one that was just taken out.
    #[inline]
    fn insert_over(&mut self, hash: KeyHash, item: Item, former: Option<&Item>) {
        match former {
            Some(former) => {
                item.set_mark(former.mark());
                self.usage.note_write(hash, item.database(), &item, self.clock.applied);
            }
            None => self.usage.note_new(hash, &item),
        }
        self.item_bytes += item.bytes();
        self.tier.iter_mut().for_each(|tier| tier.count(1, &item));
        self.databases[item.database()].add(&item);
        self.watched_keys.get_mut().note_stored(item.database(), item.key(), self.clock.applied);
        self.orders.set(hash, &item, true);
        self.slots.sharding.iter_mut().for_each(|sharding| sharding.census.insert(hash, &item));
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
        self.table.recent.take();
        let number = bucket_of(hash);
        let bucket = &mut self.table.buckets[number];
        let grows = bucket.len() == bucket.capacity();
        if grows && let Some(walk) = &mut self.walk {
            walk.leave(number, bucket);
        }
        let bytes_before = if grows { bucket.bytes() } else { 0 };
        let hasher = &self.table.hasher;
        bucket.insert(hash, item, |item| hasher.hash_of(item));
        if grows {
            self.table.bytes = self.table.bytes + bucket.bytes() - bytes_before;
        }
    }

    /// Whether a rehash, a snapshot walk, a move, an export, tiering or a search index needs
    /// [`before_change`](Store::before_change).
    #[inline]
    fn watches_changes(&self) -> bool {
        self.walk.is_some()
            || !self.table.is_settled()
            || self.tracking.tracker.is_some()
            || self.journal.active.is_some()
            || self.tier.is_some()
            || self.search.is_some()
    }

    /// Prepares for creating, changing or removing a key.
    #[inline(never)]
    fn before_change(&mut self, hash: KeyHash, database: u8, key: &[u8]) {
        tier::prevent_overflow(self);
        if let Some((before, item)) = self.table.remove_from_former(database, key) {
            self.move_item(before, item);
        }
        if let Some(walk) = &mut self.walk {
            walk.before_change(&self.table, hash, database, key);
        }
        if let Some(indexes) = &mut self.search {
            indexes.mark(&self.table, hash, database, key);
        }
        self.tracking.track(&self.leases, hash, database, key);
        let version = || self.table.find(hash, database, key).map(Item::version);
        self.journal.note_change(&self.clock, database, key, version, &mut self.discarded);
    }
}

impl Item {
    /// Whether this is the item of the given key.
    #[inline(always)]
    fn is(&self, database: u8, key: &[u8]) -> bool {
        are_equal(self.key(), key) && self.database() == database
    }
}

/// Compares two keys. The common lengths need no call of `memcmp`.
#[inline(always)]
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    #[inline(always)]
    fn have_equal_ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
        one.first_chunk::<N>() == other.first_chunk() && one.last_chunk::<N>() == other.last_chunk()
    }
    match one.len() {
        len if len != other.len() => false,
        8..=16 => have_equal_ends::<8>(one, other),
        17..=32 => have_equal_ends::<16>(one, other),
        _ => one == other,
    }
}

#[cfg(test)]
mod tests;
