//! Advances the revision of a restored keyspace.
//!
//! Clients may have seen revisions that the backup lacks. A restore therefore jumps over them, and
//! compacts the history there, so that watchers list their keys again. Each member is restored on
//! its own, so the result depends on nothing but the backup and the margin.

use super::records::{ChangeId, HEAD, Head};
use crate::limits::REVISION_MAX;

/// Finds the revision in the records of a snapshot, and derives the head that replaces theirs.
#[derive(Debug, Default)]
pub struct Restore {
    head: Option<Head>,
    newest_change: i64,
}

impl Restore {
    /// The name of the record to replace.
    pub const HEAD: &[u8] = HEAD;

    /// Takes a record into account.
    pub fn read(&mut self, name: &[u8], record: &[u8]) {
        match ChangeId::from_name(name) {
            Some(id) => self.newest_change = self.newest_change.max(id.revision),
            None if name == HEAD => self.head = Head::decode(record),
            None => {}
        }
    }

    pub(super) fn revision(&self) -> Option<i64> {
        Some(self.head?.revision.max(self.newest_change))
    }

    /// Returns a head whose revision is higher by `margin`, or `None` if the keyspace is unused.
    #[must_use]
    pub fn head(&self, margin: u64) -> Option<Vec<u8>> {
        let revision = self.revision()?.saturating_add_unsigned(margin).min(REVISION_MAX);
        Some(Head { revision, compacted: revision, ..self.head? }.encode())
    }
}
