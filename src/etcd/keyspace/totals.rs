//! Counts the keys in the records of a snapshot, without loading their values.

use std::collections::BTreeMap;

use super::Restore;
use super::records::{Change, ChangeId};

/// The size of the keyspace in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// The current revision.
    pub revision: i64,
    /// The number of keys at that revision.
    pub keys: u64,
}

/// Computes the [`Totals`] from records in any order.
#[derive(Debug, Default)]
pub struct KeyCounter {
    revisions: Restore,
    /// The newest change of each key, and whether it is a deletion.
    newest: BTreeMap<Box<[u8]>, (ChangeId, bool)>,
}

impl KeyCounter {
    /// Takes a record into account.
    pub fn read(&mut self, name: &[u8], record: &[u8]) {
        self.revisions.read(name, record);
        if let Some(change) = ChangeId::from_name(name).and_then(|id| Change::decode(id, record)) {
            let found = (change.id, change.is_deletion());
            let newest = self.newest.entry(change.key.into()).or_insert(found);
            *newest = found.max(*newest);
        }
    }

    /// Returns `None` if the keyspace is unused.
    #[must_use]
    pub fn totals(&self) -> Option<Totals> {
        let keys = self.newest.values().filter(|(_, is_deletion)| !is_deletion).count() as u64;
        Some(Totals { revision: self.revisions.revision()?, keys })
    }
}
