//! Builds one index, and keeps it up to date.
//!
//! For each key in a bucket before `next_bucket`, the index has the key's present state unless the
//! key is expired, or is in one of the sets of pending keys. It has no key of a later bucket.

use std::collections::BTreeSet;

use kvorum_collections::CollectionRef;
use kvorum_crash::inject_bug;
use kvorum_search::{
    Definition, INDEXING_BYTES_MAX, INDEXING_BYTES_MIN, Index, Progress, Put, Schema, Source,
};

use super::IndexStatus;
use crate::store::tier::{self, Waiter};
use crate::store::{BUCKETS, Item, KeyHash, Store, Wanted, bucket_of};

/// The memory of a pending key beyond its name.
const PENDING_KEY_BYTES: usize = 40;

/// A backlog may add this much without headroom, so that searches of a busy cache do not wait.
const FREE_GROWTH_BYTES: usize = 256 << 10;

/// An index counts as shrinking if it frees more for a unit of work. A deletion frees at least
/// twice as much.
const SHRINKING_BYTES_PER_WORK: usize = 7;

/// The cold documents that are fetched together.
const FETCHED_DOCUMENTS: usize = 64;
const FETCHED_BYTES_SOFT: u64 = 1 << 20;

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

    /// Returns whether the values of some keys are in memory, and fetches them otherwise.
    fn fetch(&self, keys: &mut dyn Iterator<Item = &[u8]>) -> bool {
        self.store.tier.is_none() || {
            let items = Vec::from_iter(keys.filter_map(|key| self.item(key)));
            tier::fetch(self.store, self.waiter, &|each| {
                items.iter().for_each(|item| each(Wanted::Value(item)));
            })
        }
    }

    /// Like [`fetch`](Self::fetch), for the first few keys.
    fn fetch_first<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> bool {
        self.fetch(&mut keys.take(FETCHED_DOCUMENTS).scan(0, |bytes, key| {
            let fits = *bytes < FETCHED_BYTES_SOFT;
            *bytes += self.item(key).map_or(0, Item::size);
            fits.then_some(key)
        }))
    }
}

/// The documents of one index.
pub(super) struct Indexed<'a>(pub(super) Documents<'a>, pub(super) &'a Maintained);

impl Source for Indexed<'_> {
    fn get(&self, key: &[u8]) -> Option<CollectionRef<'_>> {
        let Indexed(Documents { store, database, .. }, Maintained { pending, .. }) = self;
        if pending.sets().iter().any(|keys| keys.contains(key)) {
            return None;
        }
        // As in Redis, a search does not count as a use of its documents.
        let hash = store.table.hash_in(*database, key);
        let item = store.item_hashed(hash, *database, key)?;
        store.tier.iter().for_each(|tier| tier.note_read(hash, item));
        item.collection()
    }

    fn fetch(&self, keys: &mut dyn Iterator<Item = &[u8]>) -> bool {
        self.0.fetch(keys)
    }
}

type Keys = BTreeSet<Box<[u8]>>;

/// The keys that an index has yet to read. No key is in two sets.
#[derive(Default)]
struct Pending {
    /// The keys that have changed.
    written: Keys,
    /// The keys that the build has found.
    found: Keys,
    /// The deleted, expired and evicted keys. They are read first, because they free memory.
    deleted: Keys,
    /// The documents that wait for memory. The index has none of them.
    deferred: Keys,
    bytes: usize,
}

impl Pending {
    fn sets(&self) -> [&Keys; 4] {
        [&self.written, &self.found, &self.deleted, &self.deferred]
    }

    /// Adds a key that has changed, and returns the memory that this takes.
    fn add_written(&mut self, key: &[u8]) -> usize {
        let is_new = !self.found.contains(key)
            && self.written.insert(key.into())
            && !self.deferred.remove(key)
            && !self.deleted.remove(key);
        let bytes = usize::from(is_new) * (PENDING_KEY_BYTES + key.len());
        self.bytes += bytes;
        bytes
    }
}

/// An index, and the work that it needs.
pub(super) struct Maintained {
    pub(super) name: Box<[u8]>,
    words: Vec<Box<[u8]>>,
    pub(super) index: Index,
    pending: Pending,
    next_bucket: usize,
    /// Whether the next key is one of the build. It alternates, so that the build ends under
    /// writes, and no writer waits for the whole build.
    prefers_build: bool,
    /// The number of pending keys that it has read.
    pub(super) read_keys: u64,
    /// The size that the index may reach while a memory limit is exceeded.
    bytes_max: Option<usize>,
    /// The size below which the deferred documents are tried again, although the limit is still
    /// exceeded. A retry after each deletion would be too expensive.
    retry_bytes: usize,
    /// The [weight](Index::weight_of) of the deleted documents that it still has.
    deleted_weight: usize,
    /// The part of their weight that the written documents have lost by being shortened.
    shortened_weight: usize,
    /// The memory with which one document may be indexed.
    indexing_bytes: usize,
    /// The last document that has needed more than `indexing_bytes`, and their value then.
    oversized: Option<(Box<[u8]>, usize)>,
    /// Whether the work of this turn has stopped for cold values or for memory.
    pub(super) is_waiting: bool,
    /// Whether the last written keys have freed memory, for example as shortened documents.
    is_shrinking: bool,
    /// How much it has grown since it last had no written key left.
    grown_bytes: usize,
    /// How much a build or a large backlog may still add in this turn.
    pub(super) headroom_bytes: usize,
    #[cfg(feature = "seeded-bugs")]
    pub(super) bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl Maintained {
    pub(super) fn new(definition: &Definition<'_>, schema: Schema, seed: u64) -> Maintained {
        Maintained {
            name: definition.name.into(),
            words: definition.words.iter().copied().map(Box::from).collect(),
            index: Index::new(schema, seed),
            pending: Pending::default(),
            next_bucket: 0,
            prefers_build: false,
            read_keys: 0,
            bytes_max: None,
            retry_bytes: 0,
            deleted_weight: 0,
            shortened_weight: 0,
            indexing_bytes: INDEXING_BYTES_MIN,
            oversized: None,
            is_waiting: false,
            is_shrinking: false,
            grown_bytes: 0,
            headroom_bytes: usize::MAX,
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }

    /// Returns whether it can serve a definition: its own, or one with further fields, which it
    /// then adds.
    pub(super) fn follow(&mut self, Definition { name, words, .. }: &Definition<'_>) -> bool {
        let own = self.words.iter().map(|it| &**it);
        if *self.name != **name || !own.eq(words.iter().copied().take(self.words.len())) {
            return false;
        }
        if words.len() > self.words.len() {
            let schema = Schema::parse(words).ok().filter(|it| it.extends(self.index.schema()));
            let Some(schema) = schema else { return false };
            self.index.alter(schema);
            self.words = words.iter().copied().map(Box::from).collect();
        }
        true
    }

    pub(super) fn bytes(&self) -> usize {
        self.index.bytes() + self.pending.bytes
    }

    /// Whether the build has read all its keys, and no document waits for memory.
    pub(super) fn is_built(&self) -> bool {
        !self.has_unfound_keys() && self.pending.found.is_empty()
    }

    fn has_unfound_keys(&self) -> bool {
        self.next_bucket < BUCKETS || !self.pending.deferred.is_empty()
    }

    /// Whether the build or an `FT.ALTER` has documents left to read, and has not paused.
    pub(super) fn is_building(&self) -> bool {
        (!self.is_built() || self.index.outdated_count() > 0) && !self.is_paused()
    }

    pub(super) fn is_paused(&self) -> bool {
        let is_full = self.bytes_max.is_some() && self.index.bytes() >= self.retry_bytes;
        !self.pending.deferred.is_empty() && (is_full || self.oversized_key().is_some())
    }

    /// Returns a document that is too large for this node. It pauses the index until it changes, or
    /// until the node has notably more memory for it.
    pub(super) fn oversized_key(&self) -> Option<&[u8]> {
        let (key, bytes) = self.oversized.as_ref()?;
        let may_fit = self.indexing_bytes > bytes + bytes / 8;
        (!may_fit && self.pending.deferred.contains(key)).then_some(key)
    }

    /// Sets the memory with which one document may be indexed.
    pub(super) fn limit_documents(&mut self, bytes: usize) {
        self.indexing_bytes = bytes.clamp(INDEXING_BYTES_MIN, INDEXING_BYTES_MAX);
    }

    /// Limits the growth from now on, unless it is limited already. `None` removes the limit.
    pub(super) fn limit_growth(&mut self, bytes: Option<usize>) {
        self.bytes_max = bytes.map(|it| self.bytes_max.unwrap_or(self.index.bytes() + it));
    }

    /// Whether only deletions are read until there is new headroom. Eviction waits for a shrinking
    /// index, so that must continue.
    fn lacks_headroom(&self) -> bool {
        self.headroom_bytes == 0
            && !self.is_shrinking
            && (self.is_building() || self.grown_bytes >= FREE_GROWTH_BYTES)
    }

    /// Whether the next work is likely to free memory.
    pub(super) fn is_reclaiming(&self) -> bool {
        self.has_deletions() || self.is_shrinking && !self.pending.written.is_empty()
    }

    pub(super) fn has_work(&self) -> bool {
        let is_current = self.is_built() && self.index.outdated_count() == 0 && !self.has_backlog();
        self.has_deletions() || !(self.is_waiting || self.lacks_headroom() || is_current)
    }

    pub(super) fn has_deletions(&self) -> bool {
        !self.pending.deleted.is_empty()
    }

    /// Estimates the memory that the deleted documents still take.
    pub(super) fn deleted_bytes(&self) -> u64 {
        self.index.bytes_for_weight(self.deleted_weight)
    }

    /// See [`Indexing::shortened_bytes`](super::Indexing::shortened_bytes).
    pub(super) fn shortened_bytes(&self) -> u64 {
        // No write may wait for a cold document, because its disk may hang.
        let counts = self.shortened_weight > 0 && !self.is_waiting;
        if counts { self.index.bytes_for_weight(self.shortened_weight) } else { 0 }
    }

    /// Whether written or deleted keys remain to be read.
    pub(super) fn has_backlog(&self) -> bool {
        !self.pending.written.is_empty() || self.has_deletions()
    }

    pub(super) fn count_backlog_as_build(&mut self) {
        self.pending.found.append(&mut self.pending.written);
        self.shortened_weight = 0;
    }

    pub(super) fn status(&self) -> IndexStatus<'_> {
        let Pending { written, found, deleted, deferred, .. } = &self.pending;
        let (documents, absent) = (self.index.count(), (found.len() + deferred.len()) as f64);
        let missing = absent + self.index.outdated_count() as f64;
        let read = 1.0 - missing / (documents as f64 + absent).max(1.0);
        IndexStatus {
            name: &self.name,
            prefixes: &self.index.schema().prefixes,
            documents,
            bytes: self.bytes(),
            built: self.next_bucket as f64 / BUCKETS as f64 * read,
            is_paused: self.is_paused(),
            pending: written.len() + found.len() + deleted.len(),
            failures: self.index.failure_count(),
        }
    }

    /// Notes that a key is about to change. If the index must read it, returns the memory that
    /// this takes.
    pub(super) fn mark(&mut self, hash: KeyHash, key: &[u8]) -> Option<usize> {
        let is_covered = bucket_of(hash) < self.next_bucket && self.index.schema().covers(key);
        if is_covered && self.pending.deleted.contains(key) {
            self.deleted_weight = self.deleted_weight.saturating_sub(self.index.weight_of(key));
        }
        is_covered.then(|| self.pending.add_written(key))
    }

    /// Notes that the change of a marked key is its removal.
    pub(super) fn note_removal(&mut self, key: &[u8]) {
        let Pending { written, found, deleted, .. } = &mut self.pending;
        if let Some(key) = written.take(key).or_else(|| found.take(key)) {
            self.deleted_weight += self.index.weight_of(&key);
            deleted.insert(key);
        }
        if written.is_empty() {
            self.shortened_weight = 0;
        }
        inject_bug!(self, DeletedKeyStaysWritten, written.extend(deleted.get(key).cloned()));
    }

    /// Notes that the document of a marked key has lost `lost` of its `former` bytes.
    pub(super) fn note_shortening(&mut self, key: &[u8], lost: u64, former: u64) {
        if self.pending.written.contains(key) {
            let weight = self.index.weight_of(key) as u128 * u128::from(lost) / u128::from(former);
            self.shortened_weight += usize::try_from(weight).expect("a part of the weight");
        }
    }

    /// Spends `work` on the pending keys, and then `with_outdated` on the documents that lack the
    /// fields of an `FT.ALTER`.
    pub(super) fn advance(
        &mut self,
        keys: &Documents<'_>,
        work: &mut usize,
        with_outdated: bool,
    ) -> Progress {
        self.read_deletions(keys, work);
        let (initial_bytes, initial_work) = (self.index.bytes(), *work);
        while *work > 0 {
            if self.pending.written.is_empty() {
                self.grown_bytes = 0;
            }
            let is_current = self.is_built() && self.pending.written.is_empty();
            let awaits_fields = with_outdated && self.index.outdated_count() > 0;
            let done = match is_current.then(|| self.index.remove_expired(keys.store.time().0)) {
                Some(None) if !awaits_fields => return Progress::Ready,
                Some(Some(done)) => Some(done),
                _ if self.lacks_headroom() => return Progress::Waiting,
                Some(None) => self.read_outdated(keys),
                None => self.read_next(keys),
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
            && let Some(key) = self.pending.deleted.pop_first()
        {
            let rest = if self.pending.deleted.is_empty() { 0 } else { self.deleted_weight };
            self.deleted_weight = rest.saturating_sub(self.index.weight_of(&key));
            // The store may insert a key after it has removed it, without marking it again.
            let done = if keys.item(&key).is_some() {
                self.pending.written.insert(key);
                1
            } else {
                self.pending.bytes -= PENDING_KEY_BYTES + key.len();
                self.read_keys += 1;
                self.index.remove(&key)
            };
            *work = work.saturating_sub(done);
        }
    }

    /// Takes a step of the build, or reads a written key. Returns the work, or `None` if it must
    /// wait.
    fn read_next(&mut self, keys: &Documents<'_>) -> Option<usize> {
        let may_find =
            self.has_unfound_keys() && !self.is_paused() && keys.store.table.is_settled();
        let may_build = may_find || !self.pending.found.is_empty();
        let builds = may_build && (self.prefers_build || self.pending.written.is_empty());
        let done = match builds {
            true if self.pending.found.is_empty() => self.find_keys(keys),
            _ => self.read_document(keys, builds)?,
        };
        self.prefers_build = !builds;
        Some(done)
    }

    /// Takes some deferred documents, or those of the next buckets, and returns the work.
    fn find_keys(&mut self, Documents { store, database, .. }: &Documents<'_>) -> usize {
        let mut items = 0;
        while items < FETCHED_DOCUMENTS && self.has_unfound_keys() {
            if let Some(key) = self.pending.deferred.pop_first() {
                self.pending.found.insert(key);
                items += 1;
                continue;
            }
            let (bucket, schema) = (&store.table.buckets[self.next_bucket], self.index.schema());
            bucket.iter().for_each(Item::prefetch_key);
            for item in bucket.iter().filter(|item| item.database() == *database) {
                if item.form().kind() == Some(schema.kind)
                    && schema.covers(item.key())
                    && self.pending.found.insert(item.key().into())
                {
                    self.pending.bytes += PENDING_KEY_BYTES + item.key().len();
                }
            }
            self.next_bucket += 1;
            items += bucket.len();
        }
        1 + items / 16 + self.pending.found.len()
    }

    /// Indexes, removes or defers the first found or written key, and returns the work. Returns
    /// `None` if there is none, or if its value is being fetched.
    fn read_document(&mut self, keys: &Documents<'_>, is_found: bool) -> Option<usize> {
        let set = if is_found { &mut self.pending.found } else { &mut self.pending.written };
        let kind = Some(self.index.schema().kind);
        let item = keys.item(set.first()?).filter(|item| item.form().kind() == kind);
        if item.is_some_and(Item::is_absent) && !keys.fetch_first(set.iter().map(|key| &**key)) {
            return None;
        }
        let (key, before) = (set.pop_first()?, self.index.bytes());
        self.read_keys += 1;
        self.oversized.take_if(|(oversized, _)| *oversized == key);
        let weight = if self.shortened_weight > 0 { self.index.weight_of(&key) } else { 0 };
        let Put { work, lacks_memory } = match item.zip(item.and_then(Item::collection)) {
            Some((item, value)) => {
                let deadline = item.deadline().map(|it| it.0);
                let version = item.version().0;
                self.index.put(&key, version, deadline, value, self.bytes_max, self.indexing_bytes)
            }
            None => Put { work: self.index.remove(&key), lacks_memory: false },
        };
        if self.pending.written.is_empty() {
            self.shortened_weight = 0;
        } else if weight > 0 {
            let freed = weight.saturating_sub(self.index.weight_of(&key));
            self.shortened_weight = self.shortened_weight.saturating_sub(freed);
        }
        inject_bug!(self, DefersIndexedDocument, lacks_memory = self.index.contains(&key));
        if lacks_memory {
            if self.bytes_max.is_none() {
                self.oversized = Some((key.clone(), self.indexing_bytes));
            }
            self.pending.deferred.insert(key);
            self.retry_bytes = self.index.bytes() / 8 * 7;
            return Some(work);
        }
        self.pending.bytes -= PENDING_KEY_BYTES + key.len();
        inject_bug!(self, PendingKeyStaysCounted, self.pending.bytes += key.len());
        let growth_bytes = self.index.bytes().saturating_sub(before);
        self.grown_bytes += growth_bytes;
        self.headroom_bytes = self.headroom_bytes.saturating_sub(growth_bytes);
        self.is_shrinking &= growth_bytes == 0;
        Some(work)
    }

    /// Updates the first outdated document, or makes it pending. Returns as `read_document` does.
    fn read_outdated(&mut self, keys: &Documents<'_>) -> Option<usize> {
        let key = Box::<[u8]>::from(self.index.outdated_keys().next()?);
        let item = keys.item(&key);
        if item.is_some_and(Item::is_absent) && !keys.fetch_first(self.index.outdated_keys()) {
            return None;
        }
        let value = item.and_then(Item::collection);
        value.and_then(|value| self.index.update_outdated(&key, value)).or_else(|| {
            self.pending.add_written(&key);
            self.read_document(keys, false)
        })
    }

    /// Frees a part of a dropped index, and returns whether it is empty.
    pub(super) fn free(&mut self, mut work: usize) -> bool {
        while work > 0 {
            let Pending { written, found, deleted, deferred, .. } = &mut self.pending;
            let key = [written, found, deleted, deferred].into_iter().find_map(Keys::pop_first);
            let Some(done) = key.map(|_| 1).or_else(|| self.index.remove_any()) else { break };
            work = work.saturating_sub(done);
        }
        work > 0
    }

    /// Checks the sets of pending keys, with a pass over them.
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        let keys = || self.pending.sets().into_iter().flatten();
        if BTreeSet::from_iter(keys()).len() < keys().count() {
            return Err("no key is in two sets of an index's pending keys");
        }
        if keys().map(|key| PENDING_KEY_BYTES + key.len()).sum::<usize>() != self.pending.bytes {
            return Err("an index counts the memory of its pending keys");
        }
        if self.shortened_weight > 0 && self.pending.written.is_empty() {
            return Err("only written documents count as shortened");
        }
        if self.pending.deferred.iter().any(|key| self.index.contains(key)) {
            return Err("an index has no deferred document");
        }
        Ok(())
    }
}
