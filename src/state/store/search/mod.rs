//! The search indexes of a node. They derive from the replicated [`Catalog`] and database 0, and no
//! log entry reads them.
//!
//! An entry only marks keys as written, or the definitions as stale. The background work and each
//! search then bring the indexes up to date. The keys that remain to be read are the *backlog*.

mod deletion;
mod reader;
mod upkeep;

use std::collections::BTreeMap;

pub use deletion::{DocumentWalk, WalkState};
use kvorum_crash::inject_bug;
use kvorum_protocol::limits::SETTINGS;
pub use kvorum_search::{Catalog, Deletions};
use kvorum_search::{Index, Schema};
pub use reader::IndexReader;
use upkeep::{Documents, Maintained};

use super::{Item, KeyHash, Store, Table};

/// The background work of a turn, in the units of [`kvorum_search::Put::work`].
const TURN_WORK: usize = 1024;

/// The growth of one index, and of all together, while a memory limit is exceeded. It keeps one
/// oversized index from pausing those that are small or hardly change.
const INDEX_RESERVE_BYTES: usize = 256 << 10;
const TOTAL_RESERVE_BYTES: usize = 4 << 20;

/// Reading a document costs at least as much as this many of its bytes.
const DOCUMENT_BYTES_MIN: u64 = 64;

/// The indexes of a store that has or had any.
#[derive(Default)]
pub(super) struct Indexes {
    /// The store index of database 0.
    database: u8,
    /// The indexes, in the order of the catalog.
    all: Vec<Maintained>,
    /// The position in `all` for each name and alias. `None` while the definitions are stale.
    names: Option<BTreeMap<Box<[u8]>, usize>>,
    /// Former indexes, which are freed in steps. They do not count for the limits.
    dropped: Vec<Maintained>,
    /// The index that gets the next background work.
    cursor: usize,
    exceeded_limit: Option<ExceededLimit>,
    /// The memory that the node has for indexing one document.
    indexing_bytes: usize,
    pub(super) bytes: usize,
    /// The keys that the current entry has marked, with their sizes before its first change.
    marked: BTreeMap<Box<[u8]>, u64>,
    /// The size of the documents that were written since a turn last ended without a backlog.
    backlog_bytes: u64,
}

/// A memory limit that is so far exceeded that growing indexes pause.
#[derive(Clone, Copy, Debug)]
pub struct ExceededLimit {
    /// The name of its flag.
    pub flag: &'static str,
    /// Whether eviction may soon end the pause.
    pub can_evict: bool,
}

/// The figures of one index on this node.
#[derive(Clone, Copy, Debug)]
pub struct IndexStatus<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// The prefixes of its keys.
    pub prefixes: &'a [Vec<u8>],
    /// The documents that it has.
    pub documents: u64,
    /// Its estimated memory.
    pub bytes: usize,
    /// The progress of its build, from 0 to 1.
    pub built: f64,
    /// Whether it has paused for lack of memory.
    pub is_paused: bool,
    /// The changed keys that it has yet to read.
    pub pending: usize,
    /// How often a document could not be indexed.
    pub failures: u64,
}

impl Indexes {
    /// Refreshes stale definitions, and passes the store's indexes to `work`.
    fn with<T>(store: &mut Store, database: u8, work: impl FnOnce(&mut Indexes, &Store) -> T) -> T {
        let mut indexes = store.search.take().unwrap_or_default();
        indexes.marked.clear();
        if indexes.names.is_none() {
            indexes.refresh(store, database);
        }
        let result = work(&mut indexes, store);
        store.search = Some(indexes).filter(|it| !(it.all.is_empty() && it.dropped.is_empty()));
        result
    }

    /// Notes that a key is about to change.
    pub(super) fn mark(&mut self, table: &Table, hash: KeyHash, database: u8, key: &[u8]) {
        if database == self.database {
            let added = self.all.iter_mut().filter_map(|it| it.mark(hash, key));
            if let Some(bytes) = added.reduce(|sum, bytes| sum + bytes) {
                self.bytes += bytes;
                let size = || table.find(hash, database, key).map_or(0, Item::size);
                self.marked.entry(key.into()).or_insert_with(size);
            }
        }
    }

    /// Notes that the change of a [marked](Indexes::mark) key is its removal.
    #[inline(never)]
    pub(super) fn note_removal(&mut self, database: u8, key: &[u8]) {
        if database == self.database {
            self.all.iter_mut().for_each(|index| index.note_removal(key));
        }
    }

    /// Notes that any key of a database may have changed.
    pub(super) fn note_replaced(&mut self, database: u8) {
        if database == self.database {
            self.rebuild();
        }
    }

    /// Discards the contents of all indexes.
    pub(super) fn rebuild(&mut self) {
        self.dropped.append(&mut self.all);
        self.names = None;
        self.bytes = 0;
    }

    /// Follows the catalog, and keeps the indexes whose definitions are unchanged or extended.
    fn refresh(&mut self, store: &Store, database: u8) {
        let record = store.item(SETTINGS, Catalog::KEY).map_or(&[][..], Item::value);
        let (mut former, mut names) = (std::mem::take(&mut self.all), BTreeMap::new());
        for definition in Catalog::decode(record).0 {
            let index = match former.iter_mut().position(|it| it.follow(&definition)) {
                Some(at) => former.swap_remove(at),
                None => {
                    let Ok(schema) = Schema::parse(&definition.words) else { continue };
                    let seed = store.table.hash(b"search").as_number();
                    let mut new = Maintained::new(&definition, schema, seed);
                    if super::tier::Tier::of(store).is_some() {
                        new.index.omit_vectors();
                    }
                    inject_bug!(new.bug = store.bug);
                    new
                }
            };
            for alias in definition.aliases {
                names.entry(alias.into()).or_insert(self.all.len());
            }
            names.insert(definition.name.into(), self.all.len());
            self.all.push(index);
        }
        self.dropped.append(&mut former);
        self.bytes = self.bytes_from_scratch();
        self.database = database;
        self.names = Some(names);
        self.limit_growth();
    }

    pub(super) fn bytes_from_scratch(&self) -> usize {
        self.all.iter().map(Maintained::bytes).sum()
    }

    fn limit_growth(&mut self) {
        let share = || INDEX_RESERVE_BYTES.min(TOTAL_RESERVE_BYTES / self.all.len().max(1));
        let reserve = self.exceeded_limit.is_some().then(share);
        for index in &mut self.all {
            index.limit_growth(reserve);
            index.limit_documents(self.indexing_bytes);
        }
    }

    /// Works on one index, and counts the change of its memory.
    fn update<T>(
        &mut self,
        at: usize,
        store: &Store,
        work: impl FnOnce(&mut Maintained, &Documents<'_>) -> T,
    ) -> T {
        let index = &mut self.all[at];
        self.bytes -= index.bytes();
        let keys = Documents::new(store, self.database, super::tier::Waiter::Index(at));
        let result = work(index, &keys);
        self.bytes += index.bytes();
        result
    }

    fn maintain(&mut self, store: &Store) {
        self.dropped.pop_if(|index| index.free(2 * TURN_WORK));
        let mut work = TURN_WORK;
        self.all.iter_mut().for_each(|index| index.is_waiting = false);
        // Eviction waits for the deletions of all indexes, so none grows before those are read.
        for at in 0..self.all.len() {
            if self.all[at].has_deletions() {
                self.update(at, store, |index, keys| index.read_deletions(keys, &mut work));
            }
        }
        for _ in 0..self.all.len() {
            if work > 0 {
                self.cursor = (self.cursor + 1) % self.all.len();
                if self.all[self.cursor].has_work() {
                    self.update(self.cursor, store, |index, keys| {
                        index.advance(keys, &mut work, true)
                    });
                }
            }
        }
    }
}

impl Store {
    /// Whether any search index is defined.
    #[must_use]
    pub fn has_indexes(&self) -> bool {
        self.item(SETTINGS, Catalog::KEY).is_some()
    }

    /// Notes that the definitions of the search indexes may have changed.
    pub fn reload_indexes(&mut self) {
        self.has_pending_deletions = !deletion::deletions(self).pending.is_empty();
        if self.search.is_some() || self.has_indexes() {
            self.search.get_or_insert_default().names = None;
        }
    }

    /// Makes the backlog of the search indexes a part of their builds, for which no writer waits.
    pub fn count_backlog_as_build(&mut self) {
        let all = self.search.iter_mut().flat_map(|it| &mut it.all);
        all.for_each(Maintained::count_backlog_as_build);
    }

    /// Deletes the definitions of all search indexes.
    pub(crate) fn drop_indexes(&mut self) {
        if self.has_indexes() {
            self.remove(SETTINGS, Catalog::KEY);
            self.reload_indexes();
        }
    }
}

/// Does a bounded amount of work on the search indexes. `database` is the store index of
/// database 0.
pub fn maintain_indexes(store: &mut Store, database: u8, exceeded_limit: Option<ExceededLimit>) {
    Indexes::with(store, database, |indexes, store| {
        indexes.exceeded_limit = exceeded_limit;
        indexes.limit_growth();
        indexes.maintain(store);
    });
}

/// Measures what the last entry has added to the backlog. Returns whether it has stored a document.
#[inline(never)]
pub fn measure_entry(store: &mut Store) -> bool {
    let Some(mut indexes) = store.search.take() else { return false };
    let Indexes { all, database, marked, backlog_bytes, .. } = &mut *indexes;
    let mut bytes = 0;
    while let Some((key, former)) = marked.pop_first() {
        let Some(item) = store.item(*database, &key) else { continue };
        let mut schemas = all.iter().map(|it| it.index.schema());
        let is_document = schemas.any(|it| item.form().kind() == Some(it.kind) && it.covers(&key));
        let size = if is_document { item.size().max(DOCUMENT_BYTES_MIN) } else { 0 };
        if size < former {
            all.iter_mut().for_each(|it| it.note_shortening(&key, former - size, former));
        }
        bytes += size;
    }
    *backlog_bytes += bytes;
    store.search = Some(indexes);
    bytes > 0
}

/// Resets [`Indexing::backlog_bytes`] if no index has a backlog. Call it after the searches of a
/// turn, so that they get such a moment too.
pub fn settle_backlog(store: &mut Store) {
    if !Indexing::of(store).has_backlog() {
        store.search.iter_mut().for_each(|indexes| indexes.backlog_bytes = 0);
    }
}

/// Limits what the build or a large backlog of each search index adds until the next call.
pub fn set_headroom(store: &mut Store, bytes: u64) {
    let all = store.search.iter_mut().flat_map(|it| &mut it.all);
    all.for_each(|index| index.headroom_bytes = bytes.try_into().unwrap_or(usize::MAX));
}

/// Sets the memory with which one document may be indexed. It applies to new indexes at once, and
/// to the others from the next [`maintain_indexes`].
pub fn set_indexing_bytes(store: &mut Store, bytes: u64) {
    if let Some(indexes) = &mut store.search {
        indexes.indexing_bytes = bytes.try_into().unwrap_or(usize::MAX);
    }
}

/// A view of the pending work and the memory of a store's indexes.
#[derive(Clone, Copy)]
pub struct Indexing<'a>(Option<&'a Indexes>);

impl<'a> Indexing<'a> {
    /// Returns the view of a store.
    #[inline]
    #[must_use]
    pub fn of(store: &'a Store) -> Indexing<'a> {
        Indexing(store.search.as_deref())
    }

    fn maintained(self) -> impl Iterator<Item = &'a Maintained> {
        self.0.into_iter().flat_map(|it| &it.all)
    }

    /// Returns each index.
    pub(crate) fn indexes(self) -> impl Iterator<Item = &'a Index> {
        self.maintained().map(|it| &it.index)
    }

    /// Returns the figures of each index.
    pub fn statuses(self) -> impl Iterator<Item = IndexStatus<'a>> {
        self.maintained().map(Maintained::status)
    }

    /// Estimates the memory of all indexes.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.0.map_or(0, |it| it.bytes as u64)
    }

    /// Estimates the memory that the indexes have yet to free for deleted documents.
    #[must_use]
    pub fn deleted_bytes(self) -> u64 {
        self.maintained().filter(|it| it.has_deletions()).map(Maintained::deleted_bytes).sum()
    }

    /// Estimates the memory that the indexes have yet to free for shortened documents. It is too
    /// high if they have lost fields that are not indexed.
    #[inline]
    #[must_use]
    pub fn shortened_bytes(self) -> u64 {
        self.maintained().map(Maintained::shortened_bytes).sum()
    }

    /// Whether a search index has yet to read a write or a deletion.
    #[must_use]
    pub fn has_backlog(self) -> bool {
        self.maintained().any(Maintained::has_backlog)
    }

    /// Returns the size of the documents that were written since the backlog was last empty.
    #[must_use]
    pub fn backlog_bytes(self) -> u64 {
        self.0.map_or(0, |it| it.backlog_bytes)
    }

    /// Returns a count that changes whenever an index reads a key.
    #[must_use]
    pub fn read_keys(self) -> u64 {
        self.maintained().map(|it| it.read_keys).sum()
    }

    /// Whether the last entry has marked a key, and must be [measured](measure_entry).
    #[inline]
    #[must_use]
    pub fn has_marked_keys(self) -> bool {
        self.0.is_some_and(|it| !it.marked.is_empty())
    }

    /// Whether a search index has yet to free the memory of deleted or shortened documents.
    #[must_use]
    pub fn is_reclaiming(self) -> bool {
        self.maintained().any(Maintained::is_reclaiming)
    }

    /// Whether a build is about to start, or is running.
    #[must_use]
    pub fn is_building(self) -> bool {
        self.0.is_some_and(|it| it.names.is_none())
            || self.maintained().any(Maintained::is_building)
    }

    /// Estimates the memory that a key takes in the search indexes.
    #[must_use]
    pub fn bytes_of(self, item: &Item) -> u64 {
        let all = self.0.iter().filter(|it| it.database == item.database());
        let all = all.flat_map(|it| &it.all).filter(|it| it.index.contains(item.key()));
        all.map(|it| it.index.bytes() as u64 / it.index.count()).sum()
    }

    /// Checks the bookkeeping of each index, with a pass over its pending keys.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(self) -> Result<(), &'static str> {
        self.maintained().try_for_each(Maintained::check_invariants)
    }

    /// Whether [`maintain_indexes`] has work that waits for nothing.
    #[inline]
    #[must_use]
    pub fn has_work(self) -> bool {
        self.0.is_some_and(|it| {
            it.names.is_none() || !it.dropped.is_empty() || it.all.iter().any(Maintained::has_work)
        })
    }

    /// Whether [`maintain_indexes`] must be called in each turn.
    #[inline]
    #[must_use]
    pub fn is_active(self) -> bool {
        self.0.is_some()
    }
}
