//! Indexes derived from the items of leases (`records`): when each lease expires, which keys
//! belong to it, and which leases hold or wait for a lock.

mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kvorum_commands::keyspace::LeaseDirectory;
use kvorum_protocol::limits::{KEYS_PER_LEASE_MAX, LEASES};
use kvorum_protocol::shards::{SlotSet, hash_slot, slot_of_lease};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::deadlines::Deadlines;
use super::hasher::KeyHash;
use super::{Fields, Item, Name, Store, name_of};
use crate::metadata::StateMetadata;

pub(super) use records::are_sound;
pub use records::{CONSUL_TIMER, Lock, OUTAGES, Outages, Terms, etcd_id_of, etcd_key, id_of};

/// The approximate size of a lease id in the index.
const ID_BYTES: usize = 16;

/// The approximate size of a leased key in the index.
const KEY_BYTES: usize = 24;

/// The approximate size of a holder or a waiter in the index, without the name of the lock.
const LOCK_BYTES: usize = 64;

/// A lease's position in the queue of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Queued {
    /// The entry that granted a lease of a slot, whose ids wrap around. Renewals, snapshots and
    /// moves preserve it. Other leases have `None`, so they come first, in the order of their ids.
    granted: Option<LogIndex>,
    id: LogIndex,
}

/// Leases by the name of their lock, each in the order of the log.
type ByLock = BTreeMap<Name, BTreeSet<Queued>>;

fn first(leases: &ByLock, db_index: u8, key: &[u8]) -> Option<LogIndex> {
    if leases.is_empty() {
        return None;
    }
    leases.get(&name_of(db_index, key))?.first().map(|lease| lease.id)
}

/// The indexes. Keys are named by their hash, as in [`Deadlines`].
#[derive(Debug, Default)]
pub struct Leases {
    /// All leases.
    pub(super) ids: BTreeSet<LogIndex>,
    /// The deadline of each lease.
    pub(super) ends: Deadlines,
    /// The keys of each lease, including flushed keys that are not swept yet.
    keys: BTreeMap<LogIndex, BTreeSet<KeyHash>>,
    /// One lease per lock, except while `SWAPDB` rewrites them. Empty before cluster version 4.
    holders: ByLock,
    waiters: ByLock,
    /// The locks whose key the current entry has removed or replaced. Empty between entries.
    vacated: Vec<Name>,
    bytes: usize,
}

impl Leases {
    /// Indexes a lease or a leased key.
    pub(super) fn insert(&mut self, hash: KeyHash, item: &Item) {
        if let Some(lease) = item.lease() {
            self.bytes += KEY_BYTES;
            self.keys.entry(lease).or_default().insert(hash);
        }
        if item.database() != LEASES {
            return;
        }
        self.ids.extend(id_of(item.key()));
        if let Some(deadline) = item.deadline() {
            self.ends.insert(deadline, hash);
        }
        if let Some((lease, name, is_holder)) = lock_of(item) {
            self.bytes += LOCK_BYTES + name.len();
            let leases = if is_holder { &mut self.holders } else { &mut self.waiters };
            leases.entry(name).or_default().insert(lease);
        }
    }

    /// Reverts [`insert`](Leases::insert).
    pub(super) fn remove(&mut self, hash: KeyHash, item: &Item) {
        if let Some(lease) = item.lease() {
            self.bytes -= KEY_BYTES;
            remove_from(&mut self.keys, &lease, &hash);
        }
        if item.database() != LEASES {
            return;
        }
        if let Some(id) = id_of(item.key()) {
            self.ids.remove(&id);
        }
        if let Some(deadline) = item.deadline() {
            self.ends.remove(deadline, hash);
        }
        if let Some((lease, name, is_holder)) = lock_of(item) {
            self.bytes -= LOCK_BYTES + name.len();
            let leases = if is_holder { &mut self.holders } else { &mut self.waiters };
            remove_from(leases, &name, &lease);
        }
    }

    /// Merges the indexes of other items into these.
    pub(super) fn take_in(&mut self, others: Leases) {
        self.ids.extend(others.ids);
        self.ends.take_in(others.ends);
        merge(&mut self.keys, others.keys);
        merge(&mut self.holders, others.holders);
        merge(&mut self.waiters, others.waiters);
        self.bytes += others.bytes;
    }

    /// Notes that a key was removed or is being replaced.
    #[inline]
    pub(super) fn note_gone(&mut self, item: &Item) {
        if self.may_be_lock(item) {
            self.vacate(item.database(), item.key());
        }
    }

    /// Whether a key has a lease, or any key has waiters.
    #[inline]
    pub(super) fn may_be_lock(&self, item: &Item) -> bool {
        !self.waiters.is_empty() || item.lease().is_some()
    }

    #[cold]
    fn vacate(&mut self, db_index: u8, key: &[u8]) {
        let name = name_of(db_index, key);
        let is_lock = self.waiters.contains_key(&name) || self.holders.contains_key(&name);
        if is_lock && self.vacated.last() != Some(&name) {
            self.vacated.push(name);
        }
    }

    /// Notes that all keys of a database were removed.
    pub(super) fn note_flushed(&mut self, db_index: u8) {
        let names: Vec<Name> = self.queues_at(db_index).map(|(name, _)| name.clone()).collect();
        self.vacated.extend(names);
    }

    fn queues_at(&self, db_index: u8) -> impl Iterator<Item = (&Name, &BTreeSet<Queued>)> {
        let names = move || name_of(db_index, b"")..name_of(db_index + 1, b"");
        self.holders.range(names()).chain(self.waiters.range(names()))
    }

    /// Returns the approximate memory use.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.ids.len() * ID_BYTES + self.ends.bytes() + self.bytes
    }

    /// Returns the ids of the leases in some slots.
    pub(crate) fn in_slots(&self, slots: &SlotSet) -> Vec<LogIndex> {
        let is_in = |id: &LogIndex| slot_of_lease(*id).is_some_and(|slot| slots.contains(slot));
        self.ids.iter().copied().filter(is_in).collect()
    }

    /// Whether there is a lease.
    #[inline]
    #[must_use]
    pub fn has_any(&self) -> bool {
        !self.ends.is_empty()
    }

    /// Returns the keys of the locks for which a lease without a slot waits.
    pub fn keys_awaited_by_root_leases(&self) -> impl Iterator<Item = &[u8]> {
        let is_root = |lease: &Queued| slot_of_lease(lease.id).is_none();
        let locks =
            self.waiters.iter().filter(move |(_, queue)| queue.first().is_some_and(is_root));
        locks.map(|(name, _)| &name[1..])
    }

    /// Returns an upper bound of the number of a lease's keys: flushed keys may count.
    #[must_use]
    pub fn keys_max(&self, id: LogIndex) -> usize {
        self.keys.get(&id).map_or(0, BTreeSet::len)
    }

    /// Returns the lease that holds a lock. Within an entry its key may be gone already.
    #[must_use]
    pub fn holder(&self, db_index: u8, key: &[u8]) -> Option<LogIndex> {
        first(&self.holders, db_index, key)
    }

    /// Returns the lease of an item if the item is the key of that lease's lock.
    #[inline]
    #[must_use]
    pub fn holder_of(&self, item: &Item) -> Option<LogIndex> {
        item.lease().filter(|lease| self.holder(item.database(), item.key()) == Some(*lease))
    }

    /// Returns the lease that has waited longest for a lock.
    #[must_use]
    pub fn next_waiting(&self, db_index: u8, key: &[u8]) -> Option<LogIndex> {
        first(&self.waiters, db_index, key)
    }

    /// Returns the keys of the locks in a database, once per lease that holds or waits for them.
    pub fn locks_at(&self, db_index: u8) -> impl Iterator<Item = (&[u8], LogIndex)> {
        let locks = self.queues_at(db_index);
        locks.flat_map(|(name, queue)| queue.iter().map(|lease| (&name[1..], lease.id)))
    }

    /// Whether the current entry has removed or replaced the key of a lock.
    #[inline]
    #[must_use]
    pub fn has_vacated(&self) -> bool {
        !self.vacated.is_empty()
    }

    /// Takes the names of these locks: each is a store index followed by a key.
    pub fn take_vacated(&mut self) -> Vec<Box<[u8]>> {
        std::mem::take(&mut self.vacated)
    }
}

fn remove_from<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if let Some(set) = sets.get_mut(key)
        && set.remove(value)
        && set.is_empty()
    {
        sets.remove(key);
    }
}

fn merge<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, others: BTreeMap<K, BTreeSet<V>>) {
    others.into_iter().for_each(|(key, set)| sets.entry(key).or_default().extend(set));
}

/// Returns a lease that names a lock, the lock, and whether the lease holds it.
fn lock_of(item: &Item) -> Option<(Queued, Name, bool)> {
    let (id, terms) = (id_of(item.key())?, Terms::decode(item.value())?);
    let lease = Queued { granted: slot_of_lease(id).map(|_| item.created()), id };
    terms.lock.map(|lock| (lease, name_of(lock.db_index, lock.key), terms.is_holder()))
}

impl Item {
    /// Returns the log time at which the key expires. A lease has none: only an entry ends it.
    #[inline]
    pub(super) fn own_deadline(&self) -> Option<LogTimeMs> {
        self.deadline().filter(|_| self.database() != LEASES)
    }

    /// Whether the item is a lease or a leased key.
    #[inline]
    pub(super) fn has_to_do_with_leases(&self) -> bool {
        self.lease().is_some() || self.database() == LEASES
    }
}

/// The keys of leases, found through the hashes in [`Leases`].
#[derive(Clone, Copy)]
pub struct LeasedKeys<'a> {
    pub(super) store: &'a Store,
}

impl<'a> LeasedKeys<'a> {
    /// Returns the keys of the leases without a slot, whose ids are the lowest.
    fn of_root_leases(self) -> impl Iterator<Item = &'a [u8]> {
        let leases =
            self.store.leases.keys.iter().take_while(|(id, _)| slot_of_lease(**id).is_none());
        leases.flat_map(move |(id, hashes)| {
            let items = hashes.iter().flat_map(move |hash| self.store.table.items_with(*hash));
            items
                .filter(move |item| {
                    item.lease() == Some(*id) && !self.store.databases.is_flushed(item)
                })
                .map(Item::key)
        })
    }

    /// Returns the slots in which a lease without a slot has a key or waits for one.
    pub(crate) fn pinned_slots(self) -> SlotSet {
        self.of_root_leases()
            .chain(self.store.leases.keys_awaited_by_root_leases())
            .map(hash_slot)
            .collect()
    }

    /// Returns an upper bound of the number of keys that expire with the item of a lease.
    #[must_use]
    pub fn ending_with(self, lease: &Item) -> usize {
        match etcd_id_of(lease.key()) {
            Some(id) => self.store.etcd.lease_key_count(id),
            None if lease.key().starts_with(CONSUL_TIMER) => {
                self.store.registry.locks_ending_with(&lease.key()[CONSUL_TIMER.len()..])
            }
            None => id_of(lease.key()).map_or(0, |id| self.store.leases.keys_max(id)),
        }
    }

    /// Returns the number of a lease's keys. It is the same on all nodes, however far each has
    /// swept flushed keys, and takes constant time unless a sweep is under way.
    #[must_use]
    pub fn count(self, id: LogIndex) -> usize {
        if self.store.maintenance.is_sweeping() {
            self.of(id).len()
        } else {
            self.store.leases.keys_max(id)
        }
    }

    /// Returns the places and the keys that belong to a lease, sorted.
    #[must_use]
    pub fn of(self, id: LogIndex) -> Vec<(u8, Box<[u8]>)> {
        let hashes = self.store.leases.keys.get(&id).into_iter().flatten();
        let items = hashes.flat_map(|hash| self.store.table.items_with(*hash));
        let own =
            items.filter(|item| item.lease() == Some(id) && !self.store.databases.is_flushed(item));
        let mut keys: Vec<_> = own.map(|item| (item.database(), item.key().into())).collect();
        // Two hashes may find the same item.
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Whether `more` keys can be added to a lease.
    #[must_use]
    pub fn has_capacity(self, id: LogIndex, more: usize) -> bool {
        self.store.leases.keys_max(id) + more <= KEYS_PER_LEASE_MAX
            || self.count(id) + more <= KEYS_PER_LEASE_MAX
    }
}

impl Store {
    /// Whether any write can have an effect that a power failure must not undo: deleting a key
    /// passes its lock to a waiter, and an export that follows copies the write.
    #[inline]
    #[must_use]
    pub fn demands_sync(&self) -> bool {
        !self.leases.waiters.is_empty() || self.journal.active.is_some()
    }

    /// Returns the item of a lease.
    #[must_use]
    pub fn lease(&self, id: LogIndex) -> Option<&Item> {
        self.item(LEASES, &id.0.to_be_bytes())
    }

    /// Exchanges the items that one key has in two places. They keep all fields but their version.
    pub fn exchange(&mut self, version: LogIndex, places: [u8; 2], key: &[u8]) {
        let [one, other] = places.map(|db_index| self.remove(db_index, key));
        self.has_lapsed = false;
        for (database, item) in places.into_iter().zip([other, one]) {
            self.leases.vacate(database, key);
            if let Some(item) = item {
                let fields = Fields { database, ..item.fields() };
                let item = item.with_fields(version, &fields);
                self.insert(self.table.hash_in(database, key), item);
            }
        }
    }
}

/// The leases of a store, and the locks of one of its databases.
pub struct Directory<'a> {
    /// The store.
    pub store: &'a Store,
    /// Maps store indexes to database numbers.
    pub metadata: &'a StateMetadata,
    /// The store index of the selected database.
    pub db_index: u8,
}

impl LeaseDirectory for Directory<'_> {
    fn lease_of(&self, key: &[u8]) -> Option<LogIndex> {
        self.store.item(self.db_index, key)?.lease()
    }

    fn next_lease(&self, after: LogIndex) -> Option<LogIndex> {
        let mut ids = self.store.leases.ids.range((Bound::Excluded(after), Bound::Unbounded));
        ids.find(|id| !self.store.slots.is_hidden(LEASES, &id.0.to_be_bytes())).copied()
    }

    fn some_keys(&self, id: LogIndex, count: usize) -> Vec<(u8, &[u8])> {
        let hashes = self.store.leases.keys.get(&id).into_iter().flatten().take(count);
        let items = hashes.filter_map(|hash| {
            let mut own =
                self.store.table.items_with(*hash).filter(|item| item.lease() == Some(id));
            own.find(|item| self.store.table.hash_of(item) == *hash && self.store.exists(item))
        });
        let items = items.map(|item| (self.metadata.database_at(item.database()), item.key()));
        items.filter_map(|(database, key)| Some((database?, key))).collect()
    }

    fn next_lock(&self, from: Bound<&[u8]>) -> Option<&[u8]> {
        let from = from.map(|key| name_of(self.db_index, key));
        let indexes: [&ByLock; 2] = [&self.store.leases.holders, &self.store.leases.waiters];
        let firsts = indexes.map(|locks| {
            let mut later = locks.range((from.clone(), Bound::Unbounded));
            later.find(|(name, _)| self.store.slots.shows(&name[1..]))
        });
        let name = firsts.into_iter().flatten().map(|(name, _)| name).min()?;
        name.strip_prefix(&[self.db_index])
    }

    fn holder(&self, key: &[u8]) -> Option<LogIndex> {
        self.store.leases.holder(self.db_index, key)
    }

    fn waiters(&self, key: &[u8], count: usize) -> (usize, Vec<(LogIndex, &[u8])>) {
        let Some(queue) = self.store.leases.waiters.get(&name_of(self.db_index, key)) else {
            return (0, Vec::new());
        };
        let value = |id| Some(Terms::decode(self.store.lease(id)?.value())?.lock?.value);
        let first = queue.iter().take(count).map(|it| (it.id, value(it.id).unwrap_or_default()));
        (queue.len(), first.collect())
    }
}
