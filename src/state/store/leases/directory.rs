//! Read access to the lease indexes, for the commands that list leases and locks.

use std::ops::Bound;

use kvorum_commands::keyspace::LeaseDirectory;
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::LEASES;

use super::{ByLock, Terms, name_of};
use crate::metadata::StateMetadata;
use crate::store::Store;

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
