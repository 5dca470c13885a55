//! Frees large collections in slices, so that removing a key takes constant time.

use kvorum_collections::{CollectionRef, Garbage, Large};

/// The number of tree nodes that one step of maintenance frees.
const NODES_PER_SLICE: usize = 1024;

/// The number of tree nodes that a write frees. It exceeds the number that a typical write
/// allocates, so garbage does not accumulate while the log is replayed without maintenance.
const NODES_PER_WRITE: usize = 32;

/// A collection of at most this many elements is freed at once, as in Redis.
const FREED_AT_ONCE_MAX: u64 = 64;

/// The large collections that have left the store.
#[derive(Default)]
pub struct Discarded {
    /// The latest one. Its item may still be alive and refer to it.
    last: Option<Large>,
    earlier: Vec<Garbage>,
    /// The number of collections freed so far.
    freed: u64,
}

impl Discarded {
    /// Keeps a reference, so that dropping the collection's item frees none of its elements.
    pub(super) fn add(&mut self, large: Option<&Large>) {
        // A stream's summary counts its blocks, groups and pending entries, but not its entries.
        let len = |large: &Large| large.summary().len.max(CollectionRef::Large(large).len() as u64);
        if let Some(large) = large.filter(|large| len(large) > FREED_AT_ONCE_MAX) {
            self.keep_pace();
            self.last = Some(large.clone());
        }
    }

    /// Drops the reference that the last call of `add` kept, because the collection stays in use.
    pub(super) fn withdraw_last(&mut self) {
        self.last = None;
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.last.is_none() && self.earlier.is_empty()
    }

    /// Frees a write's share.
    #[inline]
    pub(super) fn keep_pace(&mut self) {
        if !self.is_empty() {
            self.free(NODES_PER_WRITE);
        }
    }

    /// Frees one slice.
    pub(super) fn free_slice(&mut self) {
        self.free(NODES_PER_SLICE);
    }

    fn free(&mut self, nodes: usize) {
        self.earlier.extend(self.last.take().map(Large::into_garbage));
        self.freed += u64::from(self.earlier.pop_if(|garbage| garbage.free(nodes)).is_some());
    }

    /// Returns how many large collections wait to be freed, and how many have been freed.
    #[must_use]
    pub fn counts(&self) -> [u64; 2] {
        let Discarded { last, earlier, freed } = self;
        [(earlier.len() + usize::from(last.is_some())) as u64, *freed]
    }

    /// Frees a collection in slices, if this is its last reference.
    pub fn push(&mut self, large: Large) {
        self.add(Some(&large));
    }
}
