//! The changed keys of one database.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kvorum_collections::Collection;
use kvorum_commands::key_order::position;
use kvorum_commands::keyspace::{Attributes, KeyspaceMut, OwnedValue};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::draft::Draft;

/// The first keys are searched linearly, which needs no allocation.
const UNINDEXED_KEYS: usize = 16;

/// The bytes of key names that stay allocated between scripts.
const KEPT_NAME_BYTES: usize = 4096;

/// The new value of a key; `None` if it was removed.
pub(super) type Change = Option<Value>;

pub(super) struct Value {
    pub(super) content: Content,
    /// The bytes that count against the script's limits. A string counts in full even if it is
    /// shared with the state, because it may have to be copied. A large collection does not.
    pub(super) bytes: usize,
    pub(super) deadline: Option<LogTimeMs>,
    pub(super) created: LogIndex,
    pub(super) attributes: Attributes,
    /// The script removed the key before it wrote this value, so the state's key must go first.
    pub(super) is_new: bool,
    /// The script only changed the elements of the state's collection, which keeps its lease.
    pub(super) is_update: bool,
}

pub(super) enum Content {
    Owned(OwnedValue),
    /// The string, the Bloom filter or the document that the state has under the same key.
    Draft(Box<Draft>),
}

impl Content {
    /// Returns the work that is charged for recording a value of this size. A large collection is
    /// moved or shared, and the command that built it was charged. A document is never copied.
    pub(super) fn effort(&self, bytes: usize) -> usize {
        match self {
            Content::Owned(OwnedValue::Collection(Collection::Large(_))) => 0,
            Content::Draft(draft) if draft.is_document() => 0,
            _ => bytes,
        }
    }

    /// Replaces a draft by a copy of its value, and returns the size of that copy.
    pub(super) fn detach(&mut self, state: &mut dyn KeyspaceMut, key: &[u8]) -> usize {
        let Content::Draft(draft) = self else { return 0 };
        let copy = state.find(key).expect("a draft is in the state").value.get().to_owned();
        draft.revert(state, key);
        let bytes = copy.as_ref().size();
        *self = Content::Owned(copy);
        bytes
    }

    /// Overwrites the bytes from offset `at`, padding it with zeros as needed.
    pub(super) fn patch(
        &mut self,
        state: &mut dyn KeyspaceMut,
        key: &[u8],
        at: usize,
        bytes: &[u8],
    ) {
        match self {
            Content::Owned(
                OwnedValue::String(own) | OwnedValue::Collection(Collection::Packed(_, own)),
            ) => {
                own.resize(own.len().max(at + bytes.len()), 0);
                return own[at..][..bytes.len()].copy_from_slice(bytes);
            }
            Content::Owned(value) => *value = OwnedValue::String(value.as_ref().bytes().to_vec()),
            // A dry run has no draft, and a copy would cost as much as the value is long.
            Content::Draft(_) if state.is_dry_run() => return state.patch(key, at, bytes),
            Content::Draft(draft) => {
                if draft.patch(state, key, at, bytes) {
                    return;
                }
                self.detach(state, key);
            }
        }
        self.patch(state, key, at, bytes);
    }
}

/// Keys in the [order](kvorum_commands::key_order) of `SCAN`.
pub(super) type ScanIndex = BTreeSet<(u64, Box<[u8]>)>;

/// The changes of one database.
#[derive(Default)]
pub(super) struct PendingWrites {
    /// The script has flushed the database, which hides the state's keys.
    pub(super) is_flushed: bool,
    /// The changed keys, concatenated.
    names: Vec<u8>,
    /// Each change, after the range of its key in `names`.
    changes: Vec<(Range<usize>, Change)>,
    /// The indexes in `changes` after the first [`UNINDEXED_KEYS`].
    slots: BTreeMap<Box<[u8]>, usize>,
    /// The change in the number of keys, relative to the state, or to zero after a flush.
    pub(super) keys: isize,
    pub(super) with_deadline: isize,
    pub(super) scans: OnceCell<Box<Scans>>,
}

/// The indexes for `SCAN` and `RANDOMKEY`, which are kept up to date from their first use on.
#[derive(Default)]
pub(super) struct Scans {
    /// The keys to which the script has written a value.
    pub(super) written: OnceCell<ScanIndex>,
    /// All keys, for a script that does not use the state's index.
    pub(super) all: OnceCell<ScanIndex>,
    /// The number of searches in the state's index, and of the keys that they have visited.
    pub(super) walked: Cell<usize>,
}

impl PendingWrites {
    /// Returns the slot of a key that has changed.
    pub(super) fn slot(&self, key: &[u8]) -> Option<usize> {
        let mut first = self.changes.iter().take(UNINDEXED_KEYS);
        first
            .position(|(name, _)| name.len() == key.len() && self.names[name.clone()] == *key)
            .or_else(|| self.slots.get(key).copied())
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Change> {
        self.slot(key).map(|slot| &self.changes[slot].1)
    }

    pub(super) fn at(&mut self, slot: usize) -> &mut Change {
        &mut self.changes[slot].1
    }

    /// Returns a slot for a key that has none.
    pub(super) fn add(&mut self, key: &[u8]) -> usize {
        let (slot, start) = (self.changes.len(), self.names.len());
        self.names.extend_from_slice(key);
        self.changes.push((start..self.names.len(), None));
        if slot >= UNINDEXED_KEYS {
            self.slots.insert(key.into(), slot);
        }
        slot
    }

    /// Records in the indexes that a key was written or removed.
    pub(super) fn index(&mut self, key: &[u8], exists: bool) {
        let Some(scans) = self.scans.get_mut() else { return };
        for index in [scans.written.get_mut(), scans.all.get_mut()].into_iter().flatten() {
            let entry = (position(key), key.into());
            match exists {
                true => index.insert(entry),
                false => index.remove(&entry),
            };
        }
    }

    /// Returns the changes in arbitrary order. All but the first few are sorted by key.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &Change)> {
        let others = self.slots.values().map(|slot| &self.changes[*slot]);
        let all = self.changes.iter().take(UNINDEXED_KEYS).chain(others);
        all.map(|(name, change)| (&self.names[name.clone()], change))
    }

    /// Returns the drafts with their keys.
    pub(super) fn drafts(&mut self) -> impl Iterator<Item = (&[u8], &mut Draft)> {
        self.changes.iter_mut().filter_map(|(name, change)| match &mut change.as_mut()?.content {
            Content::Draft(draft) => Some((&self.names[name.clone()], &mut **draft)),
            Content::Owned(_) => None,
        })
    }

    /// Passes the changes to `each` in key order, and resets everything for the next script.
    pub(super) fn drain(&mut self, mut each: impl FnMut(&[u8], Change)) {
        let PendingWrites { names, changes, .. } = self;
        changes.sort_unstable_by_key(|(name, _)| &names[name.clone()]);
        changes.drain(..).for_each(|(name, change)| each(&names[name], change));
        names.clear();
        names.shrink_to(KEPT_NAME_BYTES);
        if !self.slots.is_empty() {
            changes.shrink_to(UNINDEXED_KEYS);
            self.slots.clear();
        }
        self.is_flushed = false;
        self.keys = 0;
        self.with_deadline = 0;
        self.scans.take();
    }
}
