//! Tracks the use of keys, for eviction and for `OBJECT`.
//!
//! The measures are those of Redis: the second of the last use, or a logarithmic count that falls
//! every minute. S3-FIFO, SIEVE and W-TinyLFU get more hits on a steady Zipf trace, but each gets
//! far fewer than Redis on a loop or on a moving working set. So does an exact LRU on a loop.
//!
//! Each item has a [`Mark`] in the spare bits of its pointer, which costs no memory and no further
//! cache miss. The marks are local to a node, and no log entry can see them. Nodes exchange them as
//! [`records`].

mod mark;
mod records;

use std::cell::{Cell, RefCell};

use kvorum_commands::EvictionPolicy;
use kvorum_commands::keyspace::KeyUsage;
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DB_SLOTS;

use super::{BUCKETS, Item, KeyHash, Store, Table};
pub(super) use mark::Mark;
use mark::{RENEWAL_SECONDS, decayed};
pub use records::UsageRecords;

/// The count of a new key, and the default `lfu-log-factor` of Redis.
const FIRST_COUNT: u8 = 5;
const LOG_FACTOR: u64 = 10;

/// This many latest uses decide between keys with the same mark. In a cache that is overwritten
/// within a second, the marks do not distinguish a hot or a new key. Many more would lose hits on a
/// loop.
const LATEST_USES: usize = 32;

/// Further reads are not reported until the collected ones are taken.
const REPORT_BYTES_MAX: usize = 1 << 20;

/// The databases by the measure that their policies need. A set has one bit for each store index.
#[derive(Clone, Copy, Default)]
pub struct Measures {
    /// The databases that evict by any measure. Other databases record the last use, as in Redis.
    evicting: u32,
    frequency: u32,
    /// The databases in which only a write is a use.
    modification: u32,
}

impl Measures {
    /// Adds databases that have this policy.
    #[inline]
    pub fn add(&mut self, databases: u32, policy: EvictionPolicy) {
        use EvictionPolicy::{Lfu, Lrm, Lru, VolatileLfu, VolatileLrm, VolatileLru};
        match policy {
            Lru | VolatileLru => {}
            Lfu | VolatileLfu => self.frequency |= databases,
            Lrm | VolatileLrm => self.modification |= databases,
            _ => return,
        }
        self.evicting |= databases;
    }
}

#[inline]
fn has(databases: u32, db_index: u8) -> bool {
    databases >> db_index & 1 == 1
}

/// Rates a use: the higher the number, the sooner its key is evicted.
#[inline]
fn idleness(usage: KeyUsage) -> u64 {
    match usage {
        KeyUsage::IdleSeconds(idle) => idle,
        KeyUsage::Frequency(count) => (u8::MAX - count).into(),
    }
}

/// The higher its rank, the sooner a key is evicted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    idleness: u64,
    /// The uses of other keys since its last one, up to [`LATEST_USES`].
    later_uses: usize,
    /// Under LFU, the older of two keys with the same count has had fewer uses per minute. Keys
    /// that were never read have no such order, because a loop would then never get a hit.
    age: u64,
}

/// The way in which a key is used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    /// A client reads it at this node.
    Read,
    /// An entry looks it up, as it does on every node.
    Lookup(LogIndex),
    /// An entry changes it.
    Write(LogIndex),
}

/// The clock and the settings by which a store marks its items.
#[derive(Default)]
pub struct Usage {
    /// The number of evicted keys, by store index.
    pub evicted: [u64; DB_SLOTS],
    /// The number of buckets whose marks this store has received from another node.
    pub received_buckets: usize,
    measures: Measures,
    /// Whether reads are collected for the other nodes.
    reports: bool,
    /// The records of the reads that have changed a mark.
    report: RefCell<Vec<u8>>,
    /// The present second of log time, and the first one. They stand still while a node replays
    /// its log or catches up, so that old writes do not look new. They start at 0.
    now: Cell<u64>,
    began: Cell<u64>,
    /// The mark of a key that is used in this second.
    fresh: Cell<Mark>,
    is_muted: Cell<bool>,
    /// Whether a use needs more than storing `fresh`.
    has_rules: Cell<bool>,
    /// The bucket whose marks are renewed next.
    next_bucket: Cell<usize>,
    /// The last key that an entry has counted. Most commands look a key up, and then write it.
    counted: Cell<Option<(LogIndex, KeyHash)>>,
    random: Cell<u64>,
    /// The mark of the key that an entry has deleted last.
    pub(super) removed: Mark,
    /// The hashes of the latest uses, and the position of the next one.
    latest: [Cell<u64>; LATEST_USES],
    next_latest: Cell<usize>,
}

/// Keeps reads from counting as uses, until it is dropped.
pub struct Muted<'a>(&'a Usage);

impl Drop for Muted<'_> {
    fn drop(&mut self) {
        self.0.set_muted(false);
    }
}

impl Usage {
    /// Sets the measures, and whether the node has others to which it reports reads.
    #[inline]
    pub fn configure(&mut self, measures: Measures, has_peers: bool) {
        (self.measures, self.reports) = (measures, has_peers);
        self.set_muted(false);
    }

    /// Whether any database evicts by the use of its keys.
    #[inline]
    #[must_use]
    pub fn decides_eviction(&self) -> bool {
        self.measures.evicting != 0
    }

    /// Sets whether lookups leave the marks unchanged, and returns the former setting.
    #[inline]
    pub(crate) fn set_muted(&self, is_muted: bool) -> bool {
        // A count needs the time. Until the first second, `fresh` marks every use as unknown.
        self.has_rules.set(is_muted || self.decides_eviction() && self.now.get() != 0);
        self.is_muted.replace(is_muted)
    }

    /// Mutes the reads of one request.
    #[inline(never)]
    pub fn mute(&self) -> Muted<'_> {
        self.set_muted(true);
        Muted(self)
    }

    /// Returns the present second of log time.
    #[must_use]
    pub fn second(&self) -> u64 {
        self.now.get()
    }

    /// Sets the present second, and renews the marks that are due.
    #[cold]
    pub fn advance(&self, table: &Table, now: u64) {
        let before = self.now.replace(now);
        self.fresh.set(Mark::of_idle_time(0, now));
        if before == 0 {
            return self.began.set(now);
        }
        self.began.update(|began| began.min(now));
        for _ in 0..now.abs_diff(before).min(RENEWAL_SECONDS) * BUCKETS as u64 / RENEWAL_SECONDS {
            let number = self.next_bucket.replace((self.next_bucket.get() + 1) % BUCKETS);
            for item in table.buckets[number].iter() {
                item.set_mark(item.mark().renewed(before, now));
            }
        }
    }

    /// Returns the use in the measure of a database. Without such a mark, a key counts as created
    /// when tracking began, or at its last use.
    #[inline]
    fn measure(&self, db_index: u8, mark: Mark) -> KeyUsage {
        let idle = match mark.decode(self.now.get()) {
            Some(KeyUsage::IdleSeconds(idle)) => idle,
            Some(count) if has(self.measures.frequency, db_index) => return count,
            _ => self.now.get() - self.began.get(),
        };
        match has(self.measures.frequency, db_index) {
            true => KeyUsage::Frequency(decayed(FIRST_COUNT, idle / 60)),
            false => KeyUsage::IdleSeconds(idle),
        }
    }

    /// Returns the use of an item.
    #[must_use]
    pub fn of(&self, item: &Item) -> KeyUsage {
        self.measure(item.database(), item.mark())
    }

    #[inline(always)]
    fn note(&self, hash: KeyHash, db_index: u8, item: &Item, access: Access) {
        match self.has_rules.get() {
            false => item.set_mark(self.fresh.get()),
            true => self.note_by_rules(hash, db_index, item, access),
        }
    }

    #[inline(never)]
    fn note_by_rules(&self, hash: KeyHash, db_index: u8, item: &Item, access: Access) {
        let is_write = matches!(access, Access::Write(_));
        if self.is_muted.get() || has(self.measures.modification, db_index) && !is_write {
            return;
        }
        self.note_latest(hash);
        let mut mark = self.fresh.get();
        if has(self.measures.frequency, db_index) {
            if let Access::Lookup(entry) | Access::Write(entry) = access
                && self.counted.replace(Some((entry, hash))) == Some((entry, hash))
            {
                return;
            }
            mark = self.incremented(hash, db_index, item.mark());
        }
        if mark != item.mark() {
            item.set_mark(mark);
            if access == Access::Read && self.reports && has(self.measures.evicting, db_index) {
                let mut report = self.report.borrow_mut();
                if report.len() < REPORT_BYTES_MAX {
                    records::put_record(hash, mark, &mut report);
                }
            }
        }
    }

    /// Raises a count, with a chance that falls as the count grows.
    #[inline]
    fn incremented(&self, hash: KeyHash, db_index: u8, mark: Mark) -> Mark {
        let KeyUsage::Frequency(count) = self.measure(db_index, mark) else { return mark };
        // Knuth's linear congruential generator, whose high bits are random enough.
        self.random.update(|it| it.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        let odds = u64::from(count.saturating_sub(FIRST_COUNT)) * LOG_FACTOR + 1;
        let rises = ((self.random.get() >> 32) * odds) >> 32 == 0;
        Mark::of_count(count.saturating_add(rises.into()), self.now.get(), hash.0)
    }

    /// Marks the item of a new key.
    #[inline(always)]
    pub(super) fn note_new(&self, hash: KeyHash, item: &Item) {
        item.set_mark(self.fresh.get());
        if self.has_rules.get() {
            self.note_latest(hash);
            if has(self.measures.frequency, item.database()) {
                item.set_mark(Mark::of_count(FIRST_COUNT, self.now.get(), hash.0));
            }
        }
    }

    #[inline(always)]
    fn note_latest(&self, hash: KeyHash) {
        let at = self.next_latest.get() % LATEST_USES;
        self.latest[at].set(hash.0);
        self.next_latest.set(at + 1);
    }

    /// Rates an item for eviction.
    pub(super) fn rank(&self, hash: KeyHash, item: &Item) -> Rank {
        let earlier = |count: &usize| self.next_latest.get().wrapping_sub(1 + count) % LATEST_USES;
        let since = (0..LATEST_USES).find(|count| self.latest[earlier(count)].get() == hash.0);
        let usage = self.of(item);
        let was_read = matches!(usage, KeyUsage::Frequency(count) if count > FIRST_COUNT);
        Rank {
            idleness: idleness(usage),
            later_uses: since.unwrap_or(LATEST_USES),
            age: if was_read { u64::MAX - item.version().0 } else { 0 },
        }
    }

    /// Counts the write of an existing key by an entry.
    #[inline(always)]
    pub(super) fn note_write(&self, hash: KeyHash, db_index: u8, item: &Item, entry: LogIndex) {
        self.note(hash, db_index, item, Access::Write(entry));
    }

    /// Takes the records of the reads at this node, if they have at least `bytes_min`.
    #[inline]
    pub fn take_report(&mut self, bytes_min: usize) -> Option<Vec<u8>> {
        let report = self.report.get_mut();
        (report.len() >= bytes_min).then(|| std::mem::take(report))
    }
}

impl Store {
    /// Gives a key the use of the one that was deleted last, whose value it has taken over.
    pub(crate) fn inherit_usage(&self, database: u8, key: &[u8]) {
        self.item(database, key).inspect(|item| item.set_mark(self.usage.removed));
    }

    /// Returns the item of a key for a client's read, and counts the read.
    #[inline(always)]
    #[must_use]
    pub fn read(&self, hash: KeyHash, database: u8, key: &[u8]) -> Option<&Item> {
        let item = self.item_hashed(hash, database, key)?;
        self.note_access(hash, database, item, Access::Read);
        Some(item)
    }

    /// Like [`read`](Store::read), for an entry, which may write the key next.
    #[inline(always)]
    pub(crate) fn read_for_write(&self, hash: KeyHash, database: u8, key: &[u8]) -> Option<&Item> {
        let item = self.item_for_write(hash, database, key)?;
        self.note_access(hash, database, item, Access::Lookup(self.applied()));
        Some(item)
    }

    #[inline(always)]
    fn note_access(&self, hash: KeyHash, database: u8, item: &Item, access: Access) {
        self.usage.note(hash, database, item, access);
        if let Some(tier) = self.tier.as_ref().filter(|_| !self.usage.is_muted.get()) {
            tier.note_read(hash, item);
        }
    }
}

#[cfg(test)]
mod tests;
