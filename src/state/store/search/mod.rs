//! The search indexes of a node. They derive from the replicated [`Catalog`] and database 0, and no
//! log entry reads them.
//!
//! An entry only marks keys as dirty, or the definitions as stale. The background work and each
//! [`Search`] then bring the indexes up to date.

mod deletion;
mod request;
mod upkeep;
mod wait;

use std::collections::BTreeMap;

pub use deletion::{DocumentWalk, WalkState};
use kvorum_commands::bytes_to_index;
use kvorum_protocol::Op;
use kvorum_protocol::limits::SETTINGS;
use kvorum_search::Schema;
pub use kvorum_search::{Catalog, Deletions, Progress};
pub use request::{Caller, Search};
use upkeep::{Documents, Maintained};

use super::{Item, KeyHash, Store};

/// The background work of a turn, in the units of [`kvorum_search::Put::work`].
const TURN_WORK: usize = 1024;

/// A turn works this many times as much when writes outpace the indexes, which slows the writers.
const WORK_FACTOR_MAX: usize = 16;

/// The growth of one index, and of all together, while a memory limit is exceeded. It keeps one
/// oversized index from pausing those that are small or hardly change.
const INDEX_RESERVE_BYTES: usize = 256 << 10;
const TOTAL_RESERVE_BYTES: usize = 4 << 20;

/// The cost of each word or other value of a document that is written again. It is a quarter of
/// their typical size, because many writes change no indexed field.
const REWRITTEN_VALUE_BYTES: usize = 2;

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
    pub(super) bytes: usize,
}

/// A memory limit that is so far exceeded that growing indexes pause.
#[derive(Clone, Copy, Debug)]
pub struct ExceededLimit {
    /// The name of its flag.
    pub flag: &'static str,
    /// Whether eviction may soon end the pause.
    pub can_evict: bool,
}

/// A set of indexes that members can exchange. An index has the bit of its position in the catalog
/// modulo 64, so a set may include more indexes than were added.
#[derive(Clone, Copy, Debug, Default)]
pub struct IndexSet(pub u64);

impl IndexSet {
    fn of(position: usize) -> IndexSet {
        IndexSet(1 << (position % 64))
    }

    /// Whether it has the index at a position of [`Indexing::statuses`].
    #[must_use]
    pub fn contains(self, position: usize) -> bool {
        self.0 & IndexSet::of(position).0 != 0
    }

    /// Whether it has no index.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the union of some sets.
    pub fn union(sets: impl Iterator<Item = IndexSet>) -> IndexSet {
        IndexSet(sets.fold(0, |all, set| all | set.0))
    }
}

/// The figures of one index on this node.
#[derive(Clone, Copy, Debug)]
pub struct IndexStatus<'a> {
    /// Its name.
    pub name: &'a [u8],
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
        indexes.names.is_none().then(|| indexes.refresh(store, database));
        let result = work(&mut indexes, store);
        store.search = Some(indexes).filter(|it| !(it.all.is_empty() && it.dropped.is_empty()));
        result
    }

    /// Notes that a key is about to change.
    pub(super) fn mark(&mut self, hash: KeyHash, database: u8, key: &[u8]) {
        if database == self.database {
            self.bytes += self.all.iter_mut().map(|it| it.mark(hash, key)).sum::<usize>();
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
        (database == self.database).then(|| self.rebuild());
    }

    /// Discards the contents of all indexes.
    pub(super) fn rebuild(&mut self) {
        self.dropped.append(&mut self.all);
        (self.names, self.bytes) = (None, 0);
    }

    /// Follows the catalog, and keeps the indexes whose definitions are unchanged.
    fn refresh(&mut self, store: &Store, database: u8) {
        let record = store.item(SETTINGS, Catalog::KEY).map_or(&[][..], Item::value);
        let (mut former, mut names) = (std::mem::take(&mut self.all), BTreeMap::new());
        for definition in Catalog::decode(record).0 {
            let index = match former.iter().position(|it| it.has_definition(&definition)) {
                Some(at) => former.swap_remove(at),
                None => {
                    let Ok(schema) = Schema::parse(&definition.words) else { continue };
                    let seed = store.table.hash(b"search").as_number();
                    let mut index = Maintained::new(&definition, schema, seed);
                    let altered = former.iter().find(|it| it.name == index.name);
                    index.former_bytes = altered.map_or(0, Maintained::settled_bytes);
                    index
                }
            };
            for alias in definition.aliases {
                names.entry(alias.into()).or_insert(self.all.len());
            }
            names.insert(definition.name.into(), self.all.len());
            self.all.push(index);
        }
        self.dropped.append(&mut former);
        (self.database, self.names, self.bytes) =
            (database, Some(names), self.bytes_from_scratch());
        self.limit_growth();
    }

    pub(super) fn bytes_from_scratch(&self) -> usize {
        self.all.iter().map(Maintained::bytes).sum()
    }

    fn limit_growth(&mut self) {
        let share = || INDEX_RESERVE_BYTES.min(TOTAL_RESERVE_BYTES / self.all.len().max(1));
        let reserve = self.exceeded_limit.is_some().then(share);
        self.all.iter_mut().for_each(|index| index.limit_growth(reserve));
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
        let changed = self.all.iter().map(Maintained::changed_keys).sum::<usize>();
        // Long turns would slow the build of a key index, for which eviction and listings wait.
        let factor_max = if store.orders.needs_maintenance() { 1 } else { WORK_FACTOR_MAX };
        let mut work = TURN_WORK * (1 + changed / 1024).min(factor_max);
        for index in &mut self.all {
            index.is_waiting = false;
            if !index.is_building() {
                index.former_bytes = 0;
            }
        }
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
                    self.update(self.cursor, store, |index, keys| index.advance(keys, &mut work));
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

    /// Makes the keys that the search indexes have yet to read a part of their builds.
    pub fn count_index_lag_as_build(&mut self) {
        self.search.iter_mut().flat_map(|it| &mut it.all).for_each(Maintained::count_lag_as_build);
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

/// Limits what the build or a large lag of each search index adds until the next call.
pub fn set_headroom(store: &mut Store, bytes: u64) {
    let all = store.search.iter_mut().flat_map(|it| &mut it.all);
    all.for_each(|index| index.headroom_bytes = bytes.try_into().unwrap_or(usize::MAX));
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

    /// Returns the figures of each index.
    pub fn statuses(self) -> impl Iterator<Item = IndexStatus<'a>> {
        self.maintained().map(Maintained::status)
    }

    /// Estimates the memory of all indexes.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.0.map_or(0, |it| it.bytes as u64)
    }

    /// Whether the memory of a search index has yet to follow a write or a deletion.
    #[must_use]
    pub fn lags(self) -> bool {
        self.maintained().any(|it| it.changed_keys() > 0)
    }

    /// Whether a search index has yet to free the memory of deleted or shortened documents.
    #[must_use]
    pub fn is_reclaiming(self) -> bool {
        self.maintained().any(Maintained::is_reclaiming)
    }

    /// Estimates the memory that the applied writes have yet to add to the search indexes.
    #[must_use]
    pub fn expected_bytes(self) -> u64 {
        self.maintained().map(|it| it.expected_bytes() as u64).sum()
    }

    /// Estimates the memory that the builds have yet to add.
    #[must_use]
    pub fn unbuilt_bytes(self) -> u64 {
        self.maintained().map(Maintained::unbuilt_bytes).fold(0, u64::saturating_add)
    }

    /// Like [`unbuilt_bytes`](Indexing::unbuilt_bytes), but only counts each index up to this
    /// proportion of its former size.
    #[must_use]
    pub fn unbuilt_bytes_within(self, per_mille: u64) -> u64 {
        let bytes = self.maintained().map(|it| {
            let final_bytes = (it.former_bytes as u64).saturating_mul(per_mille) / 1000;
            it.unbuilt_bytes().min(final_bytes.saturating_sub(it.bytes() as u64))
        });
        bytes.fold(0, u64::saturating_add)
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

    /// Estimates the bytes that one of some indexes must read after a write.
    #[must_use]
    pub fn bytes_to_read(self, op: &Op<'_>, indexes: IndexSet) -> usize {
        bytes_to_index(op, &|key| {
            let selected = self.maintained().enumerate().filter(|(at, _)| indexes.contains(*at));
            let covering = selected.map(|(_, it)| &it.index).filter(|it| it.schema().covers(key));
            covering.map(|index| REWRITTEN_VALUE_BYTES * index.value_count(key)).max()
        })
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
