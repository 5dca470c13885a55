//! Advances the revision of a restored keyspace.
//!
//! Clients may have seen revisions that the backup lacks. A restore therefore jumps over all that
//! the old cluster can have reached, and compacts the history there, so that watchers list their
//! keys again. The jump grows with the age of the backup, so restoring one backup twice repeats no
//! revision either.

use super::records::{ChangeId, HEAD, Head};
use crate::limits::REVISION_MAX;

/// The shortest jump, which etcd's manual recommends. It also covers a wrong clock.
const JUMP_MIN: i64 = 1_000_000_000;

/// No cluster sustains this many revisions per millisecond.
const REVISIONS_PER_MS: i64 = 1000;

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
            None => self.head = Head::decode(record),
        }
    }

    /// Returns the new head for a snapshot of this age, or `None` if the keyspace is unused.
    #[must_use]
    pub fn head(&self, age_ms: u64) -> Option<Vec<u8>> {
        let head = self.head?;
        let jump = i64::try_from(age_ms).unwrap_or(i64::MAX).saturating_mul(REVISIONS_PER_MS);
        let revision = head.revision.max(self.newest_change) + JUMP_MIN;
        let revision = revision.saturating_add(jump).min(REVISION_MAX);
        Some(Head { revision, compacted: revision, ..head }.encode())
    }
}
