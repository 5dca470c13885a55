//! Builds one index, and keeps it up to date.
//!
//! Invariant: for each key in a bucket before `next_bucket`, the index has the key's present state
//! unless the key is dirty, deleted, deferred or expired. The index has no deferred key, and no key
//! of a later bucket. `dirty`, `deleted` and `deferred` are disjoint.

use std::collections::BTreeSet;

use kvorum_collections::CollectionRef;
use kvorum_search::{Definition, Index, Progress, Put, Schema, Source};

use super::IndexStatus;
use crate::store::tier::{self, Waiter};
use crate::store::{BUCKETS, Item, KeyHash, Store, Wanted, bucket_of};

/// The memory of a dirty, deleted or deferred key beyond its name.
const DIRTY_KEY_BYTES: usize = 40;

/// A lag that adds less than this needs no headroom, so that searches of a busy cache do not wait.
const LIMITED_LAG_BYTES_MIN: usize = 256 << 10;

/// An index counts as shrinking if it frees more for a unit of work. A deletion frees at least
/// twice as much.
const SHRINKING_BYTES_PER_WORK: usize = 7;

/// The cold documents that are fetched together.
const FETCHED_DOCUMENTS: usize = 64;
const FETCHED_BYTES_SOFT: u64 = 1 << 20;

/// The work that each step of a search spends on its index.
const STEP_WORK: usize = 256;

/// The initial extra budget of a step for newly written keys. Each overrun adds as much again.
const CATCH_UP_WORK: usize = 64 * STEP_WORK;
const OVERRUNS_MAX: usize = 15;

/// The budget is reset after this long without an overrun.
const OVERRUN_PERIOD_MS: u64 = 1000;

/// The work of blocking for a cold value.
const COLD_READ_WORK: usize = 256;

/// The keys of database 0, for one waiter.
pub(super) struct Documents<'a> {
    store: &'a Store,
    database: u8,
    waiter: Waiter,
}

impl<'a> Documents<'a> {
    pub(super) fn new(store: &'a Store, database: u8, waiter: Waiter) -> Documents<'a> {
        Documents { store, database, waiter }
    }

    fn item(&self, key: &[u8]) -> Option<&'a Item> {
        self.store.item(self.database, key)
    }
}

impl Source for Documents<'_> {
    fn get(&self, key: &[u8]) -> Option<CollectionRef<'_>> {
        let hash = self.store.table.hash_in(self.database, key);
        self.store.read(hash, self.database, key)?.collection()
    }

    fn fetch(&self, keys: &mut dyn Iterator<Item = &[u8]>) -> bool {
        self.store.tier.is_none() || {
            let items = Vec::from_iter(keys.filter_map(|key| self.item(key)));
            tier::fetch(self.store, self.waiter, &|each| {
                items.iter().for_each(|item| each(Wanted::Value(item)));
            })
        }
    }
}

/// An index, and the work that it needs.
pub(super) struct Maintained {
    pub(super) name: Box<[u8]>,
    words: Vec<Box<[u8]>>,
    pub(super) index: Index,
    dirty: BTreeSet<Box<[u8]>>,
    /// The deleted, expired and evicted keys. They are read first, because they free memory.
    deleted: BTreeSet<Box<[u8]>>,
    /// The documents that wait for memory.
    deferred: BTreeSet<Box<[u8]>>,
    /// The memory of the dirty, the deleted and the deferred keys.
    dirty_bytes: usize,
    /// The number of dirty and deleted keys that it has read.
    pub(super) read_keys: usize,
    /// The numbers of dirty and deleted keys of the built index after the last step of any search.
    pending_after_step: Option<(usize, usize)>,
    /// How often searches have recently used up their budget, and the log time of the last one.
    overruns: usize,
    overrun_at_ms: u64,
    /// The size that the index may reach while a memory limit is exceeded.
    bytes_max: Option<usize>,
    /// The size below which the deferred documents are tried again, although the limit is still
    /// exceeded. A retry after each deletion would be too expensive.
    retry_bytes: usize,
    next_bucket: usize,
    /// The dirty keys that remain to be read before the next bucket. Waiting for all would let
    /// writes starve the build.
    bucket_keys: usize,
    /// The further dirty keys that count as a part of the build, and not as lag.
    backlog: usize,
    /// Whether the next key counts towards the lag. It alternates, so that the backlog ends under
    /// writes, and no write waits for all of it.
    prefers_lag: bool,
    /// The most that a recent document has added to the index.
    growth_bytes: usize,
    /// The size that the running build should reach, from the former size and lag. It is zero for
    /// a new index.
    pub(super) former_bytes: usize,
    /// Whether the work of this turn has stopped for cold values or for memory.
    pub(super) is_waiting: bool,
    /// Whether the last dirty keys have freed memory, for example as shortened documents.
    is_shrinking: bool,
    /// How much a build or a large lag may still add in this turn.
    pub(super) headroom_bytes: usize,
}

impl Maintained {
    pub(super) fn new(definition: &Definition<'_>, schema: Schema, seed: u64) -> Maintained {
        Maintained {
            name: definition.name.into(),
            words: definition.words.iter().copied().map(Box::from).collect(),
            index: Index::new(schema, seed),
            dirty: BTreeSet::new(),
            deleted: BTreeSet::new(),
            deferred: BTreeSet::new(),
            dirty_bytes: 0,
            read_keys: 0,
            pending_after_step: None,
            overruns: 0,
            overrun_at_ms: 0,
            bytes_max: None,
            retry_bytes: 0,
            next_bucket: 0,
            bucket_keys: 0,
            backlog: 0,
            prefers_lag: false,
            growth_bytes: 0,
            former_bytes: 0,
            is_waiting: false,
            is_shrinking: false,
            headroom_bytes: usize::MAX,
        }
    }

    pub(super) fn has_definition(&self, Definition { name, words, .. }: &Definition<'_>) -> bool {
        *self.name == **name && self.words.iter().map(|it| &**it).eq(words.iter().copied())
    }

    pub(super) fn bytes(&self) -> usize {
        self.index.bytes() + self.dirty_bytes
    }

    /// Whether the build has visited all buckets, and no document waits for memory.
    pub(super) fn is_built(&self) -> bool {
        self.next_bucket == BUCKETS && self.deferred.is_empty()
    }

    /// Whether the build has documents left to find or to read, and has not paused.
    pub(super) fn is_building(&self) -> bool {
        (!self.is_built() || self.bucket_keys + self.backlog > 0) && !self.is_paused()
    }

    fn is_paused(&self) -> bool {
        self.bytes_max.is_some()
            && !self.deferred.is_empty()
            && self.index.bytes() >= self.retry_bytes
    }

    /// Limits the growth from now on, unless it is limited already. `None` removes the limit.
    pub(super) fn limit_growth(&mut self, bytes: Option<usize>) {
        self.bytes_max = bytes.map(|it| self.bytes_max.unwrap_or(self.index.bytes() + it));
    }

    /// Whether only deletions are read until there is new headroom. Eviction waits for a shrinking
    /// index, so that must continue.
    pub(super) fn lacks_headroom(&self) -> bool {
        self.headroom_bytes == 0
            && !self.is_shrinking
            && (self.is_building() || self.expected_bytes() >= LIMITED_LAG_BYTES_MIN)
    }

    /// Whether the next work is likely to free memory.
    pub(super) fn is_reclaiming(&self) -> bool {
        self.has_deletions() || self.is_shrinking && self.written_keys() > 0
    }

    /// Returns the buckets and the keys that remain to be read.
    pub(super) fn remaining_work(&self) -> (usize, usize) {
        (BUCKETS - self.next_bucket, self.dirty.len() + self.deleted.len() + self.deferred.len())
    }

    /// Estimates the memory that the lag will add.
    pub(super) fn expected_bytes(&self) -> usize {
        self.lag() * self.growth_bytes
    }

    /// Estimates the memory once the index has regained its former size, and has read its lag.
    pub(super) fn settled_bytes(&self) -> usize {
        self.former_bytes.max(self.bytes() + self.expected_bytes())
    }

    /// Estimates the memory that the rest of a build will add, from the documents so far.
    pub(super) fn unbuilt_bytes(&self) -> u64 {
        let (indexed, visited) = (self.index.count(), self.next_bucket as u64);
        if indexed == 0 {
            return 0;
        }
        let average = self.index.bytes() as u64 / indexed;
        let found = indexed + (self.bucket_keys + self.deferred.len()) as u64;
        // The visited buckets are a random sample, so this adds three standard deviations.
        let unvisited = (found + 3 * found.isqrt()) * (BUCKETS as u64 - visited) / visited;
        // A backlog of overwrites adds nothing.
        let backlog_bytes = self.backlog as u64 * average.min(self.growth_bytes as u64);
        (found - indexed + unvisited).saturating_mul(average).saturating_add(backlog_bytes)
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_deletions()
            || !(self.is_waiting
                || self.lacks_headroom()
                || self.is_built() && self.dirty.is_empty())
    }

    pub(super) fn has_deletions(&self) -> bool {
        !self.deleted.is_empty()
    }

    /// Returns the number of written and deleted keys that remain to be read.
    pub(super) fn changed_keys(&self) -> usize {
        self.written_keys() + self.deleted.len()
    }

    /// Returns the number of keys that are dirty because of writes.
    fn written_keys(&self) -> usize {
        self.dirty.len() - self.bucket_keys
    }

    /// Returns the number of written keys for which further writes may wait.
    fn lag(&self) -> usize {
        self.written_keys() - self.backlog
    }

    pub(super) fn count_lag_as_build(&mut self) {
        self.former_bytes = self.settled_bytes();
        self.backlog = self.written_keys();
    }

    pub(super) fn status(&self) -> IndexStatus<'_> {
        let (documents, deferred) = (self.index.count(), self.deferred.len() as f64);
        let missing = deferred / (documents as f64 + deferred).max(1.0);
        IndexStatus {
            name: &self.name,
            documents,
            bytes: self.bytes(),
            built: self.next_bucket as f64 / BUCKETS as f64 * (1.0 - missing),
            is_paused: self.is_paused(),
            pending: self.dirty.len() + self.deleted.len(),
            failures: self.index.failure_count(),
        }
    }

    /// Notes that a key is about to change, and returns the memory that this takes.
    pub(super) fn mark(&mut self, hash: KeyHash, key: &[u8]) -> usize {
        let is_covered = bucket_of(hash) < self.next_bucket && self.index.schema().covers(key);
        if is_covered { self.add_dirty(key) } else { 0 }
    }

    /// Notes that the change of a marked key is its removal.
    pub(super) fn note_removal(&mut self, key: &[u8]) {
        self.deleted.extend(self.dirty.take(key));
        self.bucket_keys = self.bucket_keys.min(self.dirty.len());
        self.backlog = self.backlog.min(self.written_keys());
    }

    fn add_dirty(&mut self, key: &[u8]) -> usize {
        let is_new = self.dirty.insert(key.into())
            && !self.deferred.remove(key)
            && !self.deleted.remove(key);
        let bytes = usize::from(is_new) * (DIRTY_KEY_BYTES + key.len());
        self.dirty_bytes += bytes;
        bytes
    }

    /// Does the work of one step of a search. Only one that `is_outpaced` raises the budget, and
    /// blocks for cold values.
    pub(super) fn advance_for_search(
        &mut self,
        keys: &Documents<'_>,
        is_outpaced: bool,
    ) -> Progress {
        if let Some(former) = self.pending_after_step {
            self.catch_up(keys, former, is_outpaced);
        }
        let progress = self.advance(keys, &mut { STEP_WORK });
        self.pending_after_step = self.is_built().then_some((self.dirty.len(), self.deleted.len()));
        progress
    }

    /// Reads twice the keys that have changed since the last step, within a budget. All searches
    /// share the growth of the budget, because they take their steps in turn.
    fn catch_up(&mut self, keys: &Documents<'_>, former: (usize, usize), is_outpaced: bool) {
        let (dirty, deleted) = former;
        let mut count = 2 * (self.dirty.len() + self.deleted.len()).saturating_sub(dirty + deleted);
        // Deletions end by themselves. In a cache, the index's own growth causes them.
        let may_grow = is_outpaced && self.dirty.len() > dirty;
        let now_ms = keys.store.time().0;
        if now_ms.saturating_sub(self.overrun_at_ms) > OVERRUN_PERIOD_MS {
            self.overruns = 0;
        }
        let mut work = CATCH_UP_WORK * (1 + self.overruns);
        while count > 0 && work > 0 {
            let done = match self.read_deleted(keys) {
                None if !self.lacks_headroom() => self.read_dirty(keys, is_outpaced),
                done => done,
            };
            let Some(done) = done else { break };
            (count, work) = (count - 1, work.saturating_sub(done));
        }
        if work == 0 && may_grow {
            (self.overruns, self.overrun_at_ms) = (OVERRUNS_MAX.min(self.overruns + 1), now_ms);
        }
    }

    /// Spends `work` on the build and on the changed keys.
    pub(super) fn advance(&mut self, keys: &Documents<'_>, work: &mut usize) -> Progress {
        self.read_deletions(keys, work);
        let (initial_bytes, initial_work) = (self.index.bytes(), *work);
        while *work > 0 {
            if self.lacks_headroom() {
                return Progress::Waiting;
            }
            let may_build = !self.is_paused() && keys.store.table.is_settled();
            let done = if may_build && !self.is_built() && self.bucket_keys == 0 {
                Some(self.continue_build(keys))
            } else if !self.dirty.is_empty() {
                self.read_dirty(keys, false)
            } else if self.is_built() {
                let Some(done) = self.index.remove_expired(keys.store.time().0) else {
                    return Progress::Ready;
                };
                Some(done)
            } else {
                None
            };
            self.is_waiting = done.is_none();
            // Eviction must not wait for cold values, because their disk may hang.
            self.is_shrinking &= !self.is_waiting;
            let Some(done) = done else { return Progress::Waiting };
            *work = work.saturating_sub(done);
            let freed_bytes = initial_bytes.saturating_sub(self.index.bytes());
            self.is_shrinking = freed_bytes > SHRINKING_BYTES_PER_WORK * (initial_work - *work);
        }
        Progress::Running
    }

    /// Spends `work` only on deleted keys.
    pub(super) fn read_deletions(&mut self, keys: &Documents<'_>, work: &mut usize) {
        while *work > 0
            && let Some(done) = self.read_deleted(keys)
        {
            *work = work.saturating_sub(done);
        }
    }

    /// Removes the document of the first deleted key, and returns the work.
    fn read_deleted(&mut self, keys: &Documents<'_>) -> Option<usize> {
        let key = self.deleted.pop_first()?;
        // The store may insert a key after it has removed it, without marking it again.
        if keys.item(&key).is_some() {
            self.dirty.insert(key);
            return Some(1);
        }
        self.dirty_bytes -= DIRTY_KEY_BYTES + key.len();
        self.read_keys += 1;
        Some(self.index.remove(&key))
    }

    /// Marks some deferred documents, or those of the next buckets, as dirty, and returns the work.
    fn continue_build(&mut self, Documents { store, database, .. }: &Documents<'_>) -> usize {
        let (before, mut items) = (self.dirty.len(), 0);
        while items < FETCHED_DOCUMENTS && !self.is_built() {
            if let Some(key) = self.deferred.pop_first() {
                self.dirty.insert(key);
                items += 1;
                continue;
            }
            let bucket = &store.table.buckets[self.next_bucket];
            bucket.iter().for_each(Item::prefetch_key);
            for item in bucket.iter().filter(|item| item.database() == *database) {
                let schema = self.index.schema();
                if item.form().kind() == Some(schema.kind) && schema.covers(item.key()) {
                    self.add_dirty(item.key());
                }
            }
            (self.next_bucket, items) = (self.next_bucket + 1, items + bucket.len());
        }
        self.bucket_keys = self.dirty.len().min(2 * (self.dirty.len() - before));
        self.backlog = self.backlog.min(self.written_keys());
        1 + items / 16 + self.bucket_keys / 2
    }

    /// Indexes, removes or defers the first dirty key, and returns the work. Returns `None` if its
    /// value is being fetched, unless it `blocks`.
    fn read_dirty(&mut self, keys: &Documents<'_>, blocks: bool) -> Option<usize> {
        let kind = Some(self.index.schema().kind);
        let item = keys.item(self.dirty.first()?).filter(|item| item.form().kind() == kind);
        let is_cold = item.is_some_and(Item::is_absent);
        if is_cold && !blocks && !self.fetch(keys) {
            return None;
        }
        let key = self.pop_dirty()?;
        let before = self.index.bytes();
        let Put { work, lacks_memory } = match item.zip(item.and_then(Item::collection)) {
            Some((item, value)) => {
                let deadline = item.deadline().map(|it| it.0);
                self.index.put(&key, item.version().0, deadline, value, self.bytes_max)
            }
            None => Put { work: self.index.remove(&key), lacks_memory: false },
        };
        let work = work + if is_cold && blocks { COLD_READ_WORK } else { 0 };
        if lacks_memory {
            self.deferred.insert(key);
            self.retry_bytes = self.index.bytes() / 8 * 7;
            return Some(work);
        }
        self.dirty_bytes -= DIRTY_KEY_BYTES + key.len();
        let growth_bytes = self.index.bytes().saturating_sub(before);
        self.growth_bytes = growth_bytes.max(self.growth_bytes / 16 * 15);
        self.headroom_bytes = self.headroom_bytes.saturating_sub(growth_bytes);
        self.is_shrinking &= growth_bytes == 0;
        Some(work)
    }

    /// Takes the first dirty key, and counts it towards the bucket, the backlog or the lag.
    fn pop_dirty(&mut self) -> Option<Box<[u8]>> {
        self.read_keys += 1;
        self.prefers_lag = !self.prefers_lag;
        if self.bucket_keys > 0 {
            self.bucket_keys -= 1;
        } else if !self.prefers_lag || self.lag() == 0 {
            self.backlog = self.backlog.saturating_sub(1);
        }
        self.dirty.pop_first()
    }

    /// Returns whether the values of the next dirty keys are in memory, and fetches them otherwise.
    fn fetch(&self, keys: &Documents<'_>) -> bool {
        let next = self.dirty.iter().take(FETCHED_DOCUMENTS);
        keys.fetch(&mut next.scan(0, |bytes, key| {
            let fits = *bytes < FETCHED_BYTES_SOFT;
            *bytes += keys.item(key).map_or(0, Item::size);
            fits.then_some(&**key)
        }))
    }

    /// Frees a part of a dropped index, and returns whether it is empty.
    pub(super) fn free(&mut self, mut work: usize) -> bool {
        while work > 0 {
            let sets = [&mut self.dirty, &mut self.deleted, &mut self.deferred];
            let key = sets.into_iter().find_map(BTreeSet::pop_first);
            let Some(done) = key.map(|_| 1).or_else(|| self.index.remove_any()) else { break };
            work = work.saturating_sub(done);
        }
        work > 0
    }
}
