//! Loads keys and elements into the CPU cache shortly before they are used.
//!
//! One lookup waits for several cache misses in a row. These functions take a group of lookups
//! through each of those misses together, so that the waits overlap.

use kvorum_collections::Descent;

use super::hasher::KeyHash;
use super::item::prefetch;
use super::{Store, bucket_of};

/// The number of lookups whose cache misses overlap.
const PREFETCHED_TOGETHER: usize = 16;

impl Store {
    /// Hashes a key that will be looked up soon, and prefetches its cache line of the table.
    #[inline]
    #[must_use]
    pub fn announce(&self, database: u8, key: &[u8]) -> KeyHash {
        let hash = self.hasher.hash_in(database, key);
        self.prefetch_lines([hash]);
        hash
    }

    /// Prefetches the table's cache lines for already hashed keys.
    #[inline]
    pub fn prefetch_lines(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        hashes.into_iter().for_each(|hash| self.buckets[bucket_of(hash)].prefetch(hash));
    }

    /// Prefetches the items of keys. This speeds up a run of lookups because their cache misses
    /// overlap, especially if the keys were [announced](Store::announce) first.
    #[inline]
    pub fn prefetch(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        for hash in hashes {
            if let Some(item) = self.buckets[bucket_of(hash)].find(hash, |_| true) {
                item.prefetch();
            }
        }
    }

    /// Prefetches both the table lines and the items of already hashed keys.
    #[inline]
    pub fn prefetch_all(&self, hashes: impl Iterator<Item = KeyHash> + Clone) {
        self.prefetch_lines(hashes.clone());
        self.prefetch(hashes);
    }

    /// Yields `things` unchanged, prefetching the items of their key hashes in groups.
    pub fn prefetched<T: Copy>(
        &self,
        mut things: impl Iterator<Item = (T, KeyHash)>,
    ) -> impl Iterator<Item = (T, KeyHash)> {
        let groups = std::iter::from_fn(move || {
            let group: [_; PREFETCHED_TOGETHER] = std::array::from_fn(|_| things.next());
            self.prefetch_all(group.iter().flatten().map(|(_, hash)| *hash));
            group[0].is_some().then_some(group)
        });
        groups.flatten().flatten()
    }

    /// Prefetches a long value whose item is already cached.
    #[inline]
    pub fn prefetch_value(&self, hash: KeyHash) {
        if let Some(item) = self.buckets[bucket_of(hash)].find(hash, |_| true) {
            item.prefetch_value();
        }
    }

    /// Prefetches fields or members of large collections, given the hashes of their keys and their
    /// names. The items should be [prefetched](Store::prefetch) already.
    #[inline]
    pub fn prefetch_elements<'a>(&self, elements: impl Iterator<Item = (KeyHash, &'a [u8])>) {
        let mut descents = elements.filter_map(|(hash, name)| {
            self.buckets[bucket_of(hash)].find(hash, |_| true)?.large()?.descend(name)
        });
        if let Some(first) = descents.next() {
            descend_together(first, &mut descents);
        }
    }
}

/// Advances the first [`PREFETCHED_TOGETHER`] descents in turn, until all have reached a leaf.
#[inline(never)]
fn descend_together<'a>(first: Descent<'a>, others: impl Iterator<Item = Descent<'a>>) {
    let (mut descents, mut count) = ([first; PREFETCHED_TOGETHER], 1);
    for (slot, descent) in descents[1..].iter_mut().zip(others) {
        (*slot, count) = (descent, count + 1);
    }
    // A finished descent repeats its last step, which is cheaper than removing it.
    while descents[..count].iter_mut().fold(false, |has_more, it| it.step(prefetch) | has_more) {}
}
