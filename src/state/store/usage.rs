//! Which keys may be evicted, and how they are used, for `--evict lru` and `lfu`.
//!
//! Usage is local to a node, approximate, and costs about a byte per key. No log entry can see it:
//! the leader uses it to choose the keys that it evicts, and `OBJECT` reports it in reads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use kvorum_commands::EvictionPolicy;
use kvorum_commands::keyspace::KeyUsage;
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::limits::{DATABASES, DB_SLOTS, REPORTED_READS_MAX};

use super::databases::Size;
use super::search::Indexing;
use super::{Item, KeyHash, Store};

/// The LRU clock ticks after as many uses as this fraction of all keys, so its resolution does not
/// depend on the number of keys.
const KEYS_PER_TICK_PART: usize = 16;
const USES_PER_TICK_MIN: usize = 16;

/// The memory limit is divided by this to estimate the number of keys.
const ITEM_BYTES: u64 = 128;

/// A database is sparse if it has less than this fraction of a table of at least this many items.
const SPARSE_PART: usize = 8;
const SPARSE_ITEMS_MIN: usize = 1 << 15;

/// The usage metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// When it was last used.
    Recency,
    /// How often it is used.
    Frequency,
}

impl Measure {
    /// Both measures, in the order of their numbers.
    pub const ALL: [Measure; 2] = [Measure::Recency, Measure::Frequency];

    /// Returns the measure that a policy needs.
    #[inline]
    #[must_use]
    pub fn of(policy: EvictionPolicy) -> Option<Measure> {
        match policy {
            EvictionPolicy::Lru | EvictionPolicy::VolatileLru => Some(Measure::Recency),
            EvictionPolicy::Lfu | EvictionPolicy::VolatileLfu => Some(Measure::Frequency),
            _ => None,
        }
    }
}

/// One counter per hash slot. Keys share slots, so an unused key may look used and stay longer.
struct Counters {
    measure: Measure,
    /// One bit for each store index whose keys it tracks.
    databases: u32,
    /// The length is a power of two.
    slots: Box<[Cell<u8>]>,
    /// Uses since the start for LFU, and since the last tick for LRU.
    uses: Cell<usize>,
    /// The LRU clock. It wraps when every key could have been used 16 times.
    tick: Cell<u8>,
    uses_per_tick: Cell<usize>,
    /// The time that new uses get.
    now: LogTimeMs,
    /// The time of the last use in each tick.
    used_at: [Cell<LogTimeMs>; 256],
}

impl Counters {
    fn new(measure: Measure, slots: usize) -> Counters {
        let (slots, uses_per_tick) = (vec![Cell::new(0); slots].into(), USES_PER_TICK_MIN.into());
        let (uses, tick, now) = (0.into(), 0.into(), LogTimeMs(0));
        let used_at = std::array::from_fn(|_| now.into());
        Counters { measure, databases: 0, slots, uses, tick, uses_per_tick, now, used_at }
    }

    #[inline]
    fn tracks(&self, db_index: u8) -> bool {
        self.databases >> db_index & 1 == 1
    }

    fn slot(&self, number: usize) -> &Cell<u8> {
        &self.slots[number & (self.slots.len() - 1)]
    }

    #[inline]
    fn note(&self, hash: u32, store: &Store) {
        let (slot, uses) = (self.slot(hash as usize), self.uses.get().wrapping_add(1));
        self.uses.set(uses);
        if self.measure == Measure::Recency {
            if uses >= self.uses_per_tick.get() {
                self.uses.set(0);
                let keys = clocked_keys(store, self.databases);
                self.uses_per_tick.set((keys / KEYS_PER_TICK_PART).max(USES_PER_TICK_MIN));
                self.tick.update(|tick| tick.wrapping_add(1));
            }
            self.used_at[usize::from(self.tick.get())].set(self.now);
            return slot.set(self.tick.get());
        }
        slot.update(|count| count.saturating_add(1));
        // Counters decay: each one is halved in turn.
        if uses.is_multiple_of(8) {
            self.slot(uses / 8).update(|count| count / 2);
        }
    }
}

fn keys_in(store: &Store, databases: u32) -> usize {
    (0..DATABASES).filter(|it| databases >> it & 1 == 1).map(|it| store.databases[it].keys).sum()
}

/// Returns the number of keys that sets the pace of the LRU clock. A volatile policy must tell its
/// few keys apart, but the uses of all keys advance the clock, which must not wrap too soon.
fn clocked_keys(store: &Store, databases: u32) -> usize {
    let volatile = databases & store.usage.volatile;
    let mean = |db_index| {
        let (keys, expiring) = store.database(db_index).count_with_expired();
        keys.saturating_mul(expiring).isqrt()
    };
    let means = (0..DATABASES).filter(|it| volatile >> it & 1 == 1).map(mean);
    keys_in(store, databases & !volatile) + means.sum::<usize>()
}

#[expect(clippy::cast_possible_truncation, reason = "there are at most 2^27 slots")]
fn low_bits(hash: KeyHash) -> u32 {
    hash.as_number() as u32
}

/// The use of keys. It is tracked only if eviction needs it.
#[derive(Default)]
pub struct Usage {
    /// The number of evicted keys, by store index.
    pub evicted: [u64; DB_SLOTS],
    /// One bit for each store index whose policy evicts only keys with a TTL.
    pub volatile: u32,
    /// One for each measure in use.
    counters: Vec<Counters>,
    /// The low 32 bits of the hashes of keys that were read and are not reported yet,
    /// little-endian. `None` while this node does not report.
    reads: Option<RefCell<Vec<u8>>>,
}

impl Usage {
    /// Tracks the use of keys for a memory limit. `databases` has a set of store indexes for each
    /// measure. With `reports`, reads are also collected for [`take_reads`](Usage::take_reads).
    pub fn track(&mut self, databases: [u32; 2], memory_max: u64, reports: bool) {
        let slots = (memory_max / ITEM_BYTES).clamp(1 << 12, 1 << 27).next_power_of_two();
        let slots = usize::try_from(slots).expect("at most 2^27");
        self.counters.retain(|it| databases[it.measure as usize] != 0 && it.slots.len() == slots);
        for (measure, databases) in Measure::ALL.into_iter().zip(databases).filter(|it| it.1 != 0) {
            match self.counters.iter_mut().find(|it| it.measure == measure) {
                Some(counters) => counters.databases = databases,
                None => self.counters.push(Counters { databases, ..Counters::new(measure, slots) }),
            }
        }
        if self.reads.is_some() != reports {
            self.reads = reports.then(RefCell::default);
        }
    }

    /// Stops tracking.
    #[inline]
    pub fn stop(&mut self) {
        self.counters.clear();
    }

    #[inline]
    fn of(&self, db_index: u8) -> Option<&Counters> {
        self.counters.iter().find(|it| it.tracks(db_index))
    }

    #[inline(never)]
    fn note(&self, hash: KeyHash, db_index: u8, is_reported: bool, store: &Store) {
        let Some(counters) = self.of(db_index) else { return };
        counters.note(low_bits(hash), store);
        if let Some(mut reads) =
            self.reads.as_ref().filter(|_| is_reported).map(RefCell::borrow_mut)
            && reads.len() < REPORTED_READS_MAX * size_of::<u32>()
        {
            reads.extend_from_slice(&low_bits(hash).to_le_bytes());
        }
    }

    /// Sets the time of the following uses. No key is idle for longer than since the first call.
    #[inline]
    pub fn set_time(&mut self, now: LogTimeMs) {
        for usage in &mut self.counters {
            if std::mem::replace(&mut usage.now, now) == LogTimeMs(0) {
                usage.used_at.fill(now.into());
            }
        }
    }

    /// Takes the collected reads in the format of a report, if there are at least `count_min`.
    #[inline]
    pub fn take_reads(&mut self, count_min: usize) -> Option<Vec<u8>> {
        let reads = self.reads.as_mut()?.get_mut();
        (reads.len() >= count_min * size_of::<u32>()).then(|| std::mem::take(reads))
    }
}

/// Selects and rates the keys that may be evicted.
#[derive(Clone, Copy)]
pub struct Eviction<'a> {
    pub(super) store: &'a Store,
}

impl<'a> Eviction<'a> {
    /// Counts the reads that another node has reported. A report names no databases.
    pub fn note_reported_reads(self, report: &[u8]) {
        for usage in &self.store.usage.counters {
            for hash in report.as_chunks().0 {
                usage.note(u32::from_le_bytes(*hash), self.store);
            }
        }
    }

    /// Whether a search of the table would mostly find other keys than those of `databases`, which
    /// has one bit for each store index.
    #[must_use]
    pub fn is_sparse(self, databases: u32) -> bool {
        self.store.len() > SPARSE_ITEMS_MIN.max(SPARSE_PART * keys_in(self.store, databases))
    }

    /// Returns one in `stride` items of a database in key order, from `start` around to it.
    /// Returns `None` while the index is being built.
    #[must_use]
    pub fn in_key_order<'k>(
        self,
        db_index: u8,
        start: &'k [u8],
        stride: usize,
    ) -> Option<impl Iterator<Item = &'a Item> + use<'a, 'k>>
    where
        'a: 'k,
    {
        let store = self.store;
        store.orders.require(db_index);
        let keys = store.orders.complete(db_index)?;
        let keys = keys.from(start).chain(keys.from(b"").take_while(move |key| *key < start));
        Some(keys.step_by(stride).filter_map(move |key| store.item(db_index, key)))
    }

    /// Returns whether an item may be evicted. A key of a lease may not, which covers locks, and
    /// neither may a key that a lock waits for: evicting it would give the lock a second holder.
    #[must_use]
    pub fn is_evictable(self, item: &Item) -> bool {
        item.database() < DATABASES
            && item.lease().is_none()
            && !self.store.registry.is_held(item)
            && !self.store.databases.is_flushed(item)
            && !self.store.slots.is_frozen(item.database(), item.key())
            && self.store.leases.next_waiting(item.database(), item.key()).is_none()
    }

    /// Returns whether [maintenance](Store::do_maintenance) is about to free memory without
    /// eviction.
    #[must_use]
    pub fn is_reclaiming(self) -> bool {
        !self.store.table.is_settled()
            || self.store.maintenance.is_sweeping()
            || Indexing::of(self.store).is_reclaiming()
    }

    /// Returns the evictable items of the lowest `rank` that together hold `goal_bytes` of a
    /// `size`, or all that have a rank. The result is the same on every node, whatever the order
    /// of its table, at the cost of a pass over all items.
    #[must_use]
    pub fn lowest_ranked(
        self,
        size: Size,
        goal_bytes: u64,
        rank: impl Fn(&Item) -> Option<u64>,
    ) -> Vec<&'a Item> {
        let items = self.store.table.items();
        let (mut chosen, mut bytes) = (BTreeMap::new(), 0);
        for item in items.filter(|item| self.is_evictable(item)) {
            let Some(rank) = rank(item) else { continue };
            chosen.insert((rank, item.database(), item.key()), item);
            bytes += size.of(item);
            while let Some(last) = chosen.last_entry()
                && bytes - size.of(last.get()) >= goal_bytes
            {
                bytes -= size.of(last.remove());
            }
        }
        chosen.into_values().collect()
    }

    /// Returns the use of an item, if it is tracked.
    #[must_use]
    pub fn usage_of(self, item: &Item) -> Option<KeyUsage> {
        let usage = self.store.usage.of(item.database())?;
        let counter = usage.slot(low_bits(self.store.table.hash_of(item)) as usize).get();
        Some(match usage.measure {
            Measure::Recency => {
                let used_at = usage.used_at[usize::from(counter)].get();
                KeyUsage::IdleSeconds(usage.now.0.saturating_sub(used_at.0) / 1000)
            }
            Measure::Frequency => KeyUsage::Frequency(counter),
        })
    }

    /// Rates an item for eviction: the higher the score, the sooner it is evicted.
    #[must_use]
    pub fn idleness(self, item: &Item) -> u8 {
        let Some(usage) = self.store.usage.of(item.database()) else { return 0 };
        let counter = usage.slot(low_bits(self.store.table.hash_of(item)) as usize).get();
        match usage.measure {
            Measure::Recency => usage.tick.get().wrapping_sub(counter),
            Measure::Frequency => u8::MAX - counter,
        }
    }
}

impl Store {
    /// Counts a use of a key by a log entry. Every node applies the entry, so it is not reported.
    #[inline]
    pub fn note_use(&self, hash: KeyHash, database: u8) {
        if !self.usage.counters.is_empty() {
            self.usage.note(hash, database, false, self);
        }
    }

    /// Returns the item of a key for a client's read, and counts the read.
    #[inline(always)]
    #[must_use]
    pub fn read(&self, hash: KeyHash, database: u8, key: &[u8]) -> Option<&Item> {
        let item = self.item_hashed(hash, database, key)?;
        if !self.usage.counters.is_empty() {
            self.usage.note(hash, database, true, self);
        }
        self.tier.iter().for_each(|tier| tier.note_read(hash, item));
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::LogIndex;

    use super::*;

    fn store_of_1000_keys(measure: Measure, reports: bool) -> Store {
        let mut store = Store::new(1);
        store.usage.track(Measure::ALL.map(|it| (it == measure).into()), 1 << 20, reports);
        (0..1000u32).for_each(|key| store.set(LogIndex(1), &key.to_le_bytes(), b"v"));
        store
    }

    fn read(store: &Store, key: u32) {
        let key = key.to_le_bytes();
        assert!(store.read(store.table.hash(&key), 0, &key).is_some());
    }

    fn idleness(store: &Store, key: u32) -> u32 {
        store.eviction().idleness(store.item(0, &key.to_le_bytes()).unwrap()).into()
    }

    #[test]
    fn recently_read_keys_are_less_idle() {
        let store = store_of_1000_keys(Measure::Recency, false);
        (0..5).for_each(|_| (500..1000).for_each(|key| read(&store, key)));
        let sum = |keys: std::ops::Range<u32>| keys.map(|key| idleness(&store, key)).sum::<u32>();
        assert!(sum(0..500) > 2 * sum(500..1000));
    }

    #[test]
    fn the_idle_time_starts_at_the_last_use() {
        let mut store = store_of_1000_keys(Measure::Recency, false);
        store.usage.set_time(LogTimeMs(1_000));
        store.usage.set_time(LogTimeMs(5_000));
        (0..100).for_each(|_| read(&store, 1));
        store.usage.set_time(LogTimeMs(8_000));
        let usage =
            |key: u32| store.eviction().usage_of(store.item(0, &key.to_le_bytes()).unwrap());
        assert_eq!([0, 1].map(usage), [7, 3].map(|idle| Some(KeyUsage::IdleSeconds(idle))));
    }

    #[test]
    fn frequently_read_keys_are_less_idle_until_their_count_decays() {
        let store = store_of_1000_keys(Measure::Frequency, false);
        (0..20).for_each(|_| read(&store, 0));
        assert!(idleness(&store, 0) < idleness(&store, 1));
        (0..8192 * 8 * 6).for_each(|_| read(&store, 2));
        assert!(idleness(&store, 0) >= 254);
    }

    #[test]
    fn a_report_holds_a_bounded_number_of_reads_and_no_writes() {
        let mut follower = store_of_1000_keys(Measure::Frequency, true);
        assert_eq!(follower.usage.take_reads(1), None);
        (0..2 * REPORTED_READS_MAX).for_each(|_| read(&follower, 7));
        let report = follower.usage.take_reads(1).unwrap();
        assert_eq!(report.len(), 4 * REPORTED_READS_MAX);
        let leader = store_of_1000_keys(Measure::Frequency, false);
        leader.eviction().note_reported_reads(&report);
        assert!(idleness(&leader, 7) < 130);
    }
}
