//! The multi-version keyspace.
//!
//! Its replicated state lies in a [`Storage`]: a head, an immutable record for each change, and the
//! leases (`records`). [`Keyspace`] holds the indexes that are derived from these. A node that
//! loads them from a snapshot behaves exactly like one that has applied every entry.
//!
//! # Invariants
//! - Each revision after the compacted one, other than the first, has at least one change. The
//!   changes of a revision are numbered from 0 without a gap, and concern different keys.
//! - Every value that a read at the compacted revision or later can see is retained, and so is each
//!   change from that revision on, with the value that it has replaced.
//! - A request that fails changes nothing.
//!
//! # Compaction
//! A compaction only moves the boundary. Later entries purge the values that were replaced before
//! it, a bounded number at a time and in the order of their replacement, so that all nodes hold the
//! same records. A node keeps copies of those that its readers still need (`retained`).

mod candidates;
mod index;
mod records;
mod restore;
mod retained;
mod scan;
mod totals;
mod txn;
mod view;
mod writer;

use std::collections::{BTreeMap, BTreeSet};

use candidates::counts_repetitions;
use index::{Index, Key};
pub use records::{Change, LeaseTime, Storage, StorageMut};
use records::{ChangeId, HEAD, Head};
pub use restore::Restore;
use retained::Retained;
pub use scan::Scan;
pub use totals::{KeyCounter, Totals};
pub use view::View;
pub use writer::Writer;

/// The approximate size of a key in the index, without its name.
const KEY_BYTES: usize = 96;

/// The approximate size of a change in the indexes.
const CHANGE_BYTES: usize = 48;

/// The approximate size of a lease in the indexes.
const LEASE_BYTES: usize = 64;

/// The indexes of the keyspace.
#[derive(Debug, Default)]
pub struct Keyspace {
    head: Head,
    /// Whether the head is stored, which the first write does.
    is_used: bool,
    index: Index,
    /// The changes whose replaced value is still retained.
    replacing: BTreeSet<ChangeId>,
    /// All leases, with their keys.
    leases: BTreeMap<i64, BTreeSet<Key>>,
    changes: usize,
    /// The bytes of all changes, and of those that hold a current value.
    change_bytes: usize,
    live_bytes: usize,
    /// The approximate size of the keys in the index.
    key_bytes: usize,
    retained: Retained,
}

/// The size of the keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// The number of keys.
    pub keys: u64,
    /// The number of retained changes, including the current values.
    pub changes: u64,
    /// The number of leases.
    pub leases: u64,
    /// The approximate memory of the keys, their history and the indexes.
    pub bytes: u64,
    /// The part of `bytes` that no compaction can free.
    pub live_bytes: u64,
}

impl Keyspace {
    /// Rebuilds the indexes from the names of all records and the IDs of all leases. Returns `None`
    /// if no sequence of writes could have left these records.
    pub fn load<'a>(
        storage: &dyn Storage,
        names: impl IntoIterator<Item = &'a [u8]>,
        leases: impl IntoIterator<Item = i64>,
    ) -> Option<Keyspace> {
        let names = names.into_iter().filter(|name| *name != HEAD && !counts_repetitions(name));
        let mut ids: Vec<ChangeId> = names.map(ChangeId::from_name).collect::<Option<_>>()?;
        ids.sort_unstable();
        let leases: BTreeMap<_, _> = leases.into_iter().map(|id| (id, BTreeSet::new())).collect();
        let Some(head) = storage.record(HEAD) else {
            return ids.is_empty().then(Keyspace::default);
        };
        let head = Head::decode(head).filter(|_| !leases.contains_key(&0))?;
        let retained = Retained::starting_at(head.compacted.max(0));
        let mut keyspace =
            Keyspace { head, is_used: true, leases, retained, ..Keyspace::default() };
        for id in ids {
            let change = Change::find(storage, id).filter(Change::is_valid)?;
            let previous = View::new(&keyspace, storage).get(change.key, i64::MAX);
            let previous = previous.map(|previous| Change::read(storage, previous.id));
            if previous.map_or(change.is_deletion(), |it| it.id.revision == id.revision) {
                return None;
            }
            keyspace.add(&change, previous.as_ref());
            keyspace.head.revision = keyspace.head.revision.max(id.revision);
        }
        Some(keyspace)
    }

    /// Whether anything has ever been written.
    #[inline]
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.is_used
    }

    /// Whether a compaction has left values to purge.
    #[must_use]
    pub fn needs_purge(&self) -> bool {
        self.replacing.first().is_some_and(|id| id.revision < self.head.compacted)
    }

    /// Whether the history is compacted at the current revision, and still holds replaced values.
    #[must_use]
    pub fn retains_only_last_revision(&self) -> bool {
        self.head.compacted == self.head.revision && !self.replacing.is_empty()
    }

    /// Returns the approximate memory of the indexes.
    #[inline]
    #[must_use]
    pub fn index_bytes(&self) -> usize {
        self.key_bytes + self.changes * CHANGE_BYTES + self.leases.len() * LEASE_BYTES
    }

    /// Returns the number of keys attached to a lease.
    #[must_use]
    pub fn lease_key_count(&self, id: i64) -> usize {
        self.leases.get(&id).map_or(0, BTreeSet::len)
    }

    fn stats(&self) -> Stats {
        let (keys, leases) = (self.index.live(), self.leases.len());
        let bytes = self.change_bytes + self.index_bytes();
        let history = self.change_bytes - self.live_bytes + (self.changes - keys) * CHANGE_BYTES;
        let [keys, changes, leases, bytes, live_bytes] =
            [keys, self.changes, leases, bytes, bytes - history].map(|number| number as u64);
        Stats { keys, changes, leases, bytes, live_bytes }
    }

    /// Indexes the newest change of a key, which replaces the value `previous`.
    fn add(&mut self, change: &Change<'_>, previous: Option<&Change<'_>>) {
        let (key, is_new) = self.index.update(change.key, change.id.revision, |key, history| {
            let is_new = history.is_empty();
            history.push(change.id, change.is_deletion());
            (key.clone(), is_new)
        });
        if previous.is_some() {
            self.replacing.insert(change.id);
        }
        self.changes += 1;
        self.change_bytes += change.bytes();
        self.key_bytes += if is_new { KEY_BYTES + key.len() } else { 0 };
        self.replace_value(key, previous, Some(change));
    }

    /// Reverts [`add`](Keyspace::add).
    fn revert(&mut self, change: &Change<'_>, previous: Option<&Change<'_>>) {
        let (key, is_gone) = self.index.update(change.key, change.id.revision, |key, history| {
            history.pop_newest();
            (key.clone(), history.is_empty())
        });
        self.replacing.remove(&change.id);
        self.subtract(change, is_gone);
        self.replace_value(key, Some(change), previous);
    }

    /// Removes the oldest change of a key from the index, and returns its ID.
    fn remove_oldest(&mut self, storage: &dyn Storage, key: &[u8]) -> ChangeId {
        let (id, is_gone) = self.index.update(key, 0, |_, history| {
            (history.pop_oldest().expect("the key is in the index"), history.is_empty())
        });
        self.subtract(&Change::read(storage, id), is_gone);
        id
    }

    fn subtract(&mut self, change: &Change<'_>, is_key_gone: bool) {
        self.changes -= 1;
        self.change_bytes -= change.bytes();
        self.key_bytes -= if is_key_gone { KEY_BYTES + change.key.len() } else { 0 };
    }

    /// Accounts for a new current value of a key, and moves the key to its lease.
    fn replace_value(&mut self, key: Key, from: Option<&Change<'_>>, to: Option<&Change<'_>>) {
        if let Some(from) = from.filter(|from| !from.is_deletion()) {
            self.live_bytes -= from.bytes();
            if let Some(keys) = self.leases.get_mut(&from.lease) {
                keys.remove(&key);
            }
        }
        if let Some(to) = to.filter(|to| !to.is_deletion()) {
            self.live_bytes += to.bytes();
            if let Some(keys) = self.leases.get_mut(&to.lease) {
                keys.insert(key);
            }
        }
    }
}
