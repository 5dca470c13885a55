//! The access of a search to the indexes.

use kvorum_search::{Index, Progress, Source};

use super::upkeep::{Documents, Indexed};
use super::{ExceededLimit, IndexStatus, Indexes};
use crate::store::Store;
use crate::store::tier::Waiter;

/// The indexes of a store during one step of a search. A position is valid only for that step.
pub struct IndexReader<'a> {
    indexes: &'a mut Indexes,
    store: &'a Store,
}

impl IndexReader<'_> {
    /// Passes the store's indexes to `step`. `database` is the store index of database 0.
    pub fn with<T>(
        store: &mut Store,
        database: u8,
        step: impl FnOnce(&mut IndexReader<'_>) -> T,
    ) -> T {
        Indexes::with(store, database, |indexes, store| step(&mut IndexReader { indexes, store }))
    }

    /// Returns the position of the index with a name or an alias.
    #[must_use]
    pub fn position(&self, name: &[u8]) -> Option<usize> {
        self.indexes.names.as_ref()?.get(name).copied()
    }

    /// Returns the index at a position.
    #[must_use]
    pub fn get(&self, at: usize) -> &Index {
        &self.indexes.all[at].index
    }

    /// Returns the figures of an index.
    #[must_use]
    pub fn status(&self, at: usize) -> IndexStatus<'_> {
        self.indexes.all[at].status()
    }

    /// Whether the build of an index has read all its keys.
    #[must_use]
    pub fn is_built(&self, at: usize) -> bool {
        self.indexes.all[at].is_built()
    }

    /// Returns the memory limit for which an index has paused.
    #[must_use]
    pub fn pausing_limit(&self, at: usize) -> Option<ExceededLimit> {
        self.indexes.exceeded_limit.filter(|_| self.indexes.all[at].is_paused())
    }

    /// Returns the key of a document that is too large for this node, and has paused an index.
    #[must_use]
    pub fn oversized_key(&self, at: usize) -> Option<&[u8]> {
        self.indexes.all[at].oversized_key()
    }

    /// Returns the number of open cursors of all indexes.
    #[must_use]
    pub fn cursor_count(&self) -> usize {
        self.indexes.all.iter().map(|it| it.index.cursor_count()).sum()
    }

    /// Spends `work` on the pending keys of an index, and then `with_outdated` on the documents
    /// that lack the fields of an `FT.ALTER`. The index is ready when none is left.
    pub fn advance(&mut self, at: usize, mut work: usize, with_outdated: bool) -> Progress {
        let IndexReader { indexes, store } = self;
        indexes.update(at, store, |index, keys| index.advance(keys, &mut work, with_outdated))
    }

    /// Returns the documents of an index. Cold values are fetched for `connection`.
    #[must_use]
    pub fn documents(&self, at: usize, connection: u64) -> impl Source {
        let keys = Documents::new(self.store, self.indexes.database, Waiter::Search(connection));
        Indexed(keys, &self.indexes.all[at])
    }
}
