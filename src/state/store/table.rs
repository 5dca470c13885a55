//! The hash table of the store, which is split into many small buckets.
//!
//! Growing one large table would stall the node (0.2 to 1 s at ten million keys). With `BUCKETS`
//! small tables, an insert grows at most one, which holds a few thousand of ten million keys.
//! Snapshots are written and loaded bucket by bucket.
//!
//! The hash function is keyed with a secret, so clients cannot aim keys at one bucket.
//!
//! One lookup waits for several cache misses in a row. The `prefetch` methods take a group of
//! lookups through each of those misses together, so that the waits overlap.

use std::cell::Cell;

use kvorum_collections::{Descent, Large, prefetch};

use super::bucket::{Bucket, Position};
use super::hasher::{HashSecret, KeyHash, KeyHasher};
use super::item::Item;

/// Number of buckets.
pub const BUCKETS: usize = 1 << 12;

/// The number of lookups whose cache misses overlap.
const PREFETCHED_TOGETHER: usize = 16;

/// All items by the hashes of their keys, including expired, flushed and hidden items.
pub struct Table {
    pub(super) buckets: Box<[Bucket]>,
    pub(super) hasher: KeyHasher,
    /// The buckets of the previous secret, while rehashing is in progress.
    pub(super) former: Option<Box<Former>>,
    /// Sum of `bytes` of all buckets.
    pub(super) bytes: usize,
    /// The hash and the position of the item that a write has last looked up. It must be cleared
    /// before an item is inserted or moved.
    pub(super) recent: Cell<Option<(KeyHash, Position)>>,
}

/// The buckets of the previous secret.
pub(super) struct Former {
    pub(super) buckets: Box<[Bucket]>,
    pub(super) hasher: KeyHasher,
    /// The first bucket that may hold any item.
    pub(super) next: usize,
    /// The bytes allocated for these buckets.
    pub(super) table_bytes: usize,
}

impl Table {
    pub(super) fn new(secret: HashSecret) -> Table {
        let (buckets, hasher) = (empty_buckets(), KeyHasher::new(secret));
        Table { buckets, hasher, former: None, bytes: 0, recent: Cell::new(None) }
    }

    /// Returns the item of a key, unless it has yet to be rehashed.
    #[inline]
    pub(super) fn find(&self, hash: KeyHash, database: u8, key: &[u8]) -> Option<&Item> {
        self.buckets[bucket_of(hash)].find(hash, |item| item.is(database, key))
    }

    /// Like `find`, and remembers the position for the write that usually follows.
    #[inline(always)]
    pub(super) fn find_for_write(&self, hash: KeyHash, database: u8, key: &[u8]) -> Option<&Item> {
        let bucket = &self.buckets[bucket_of(hash)];
        let (position, item) = bucket.locate(hash, |item| item.is(database, key))?;
        self.recent.set(Some((hash, position)));
        Some(item)
    }

    /// Like [`hash_in`](Table::hash_in), but reuses the hash of the last lookup for a write.
    #[inline(never)]
    pub(crate) fn hash_for_write(&self, database: u8, key: &[u8]) -> KeyHash {
        let recent = self.recent.get().filter(|(hash, position)| {
            self.buckets[bucket_of(*hash)].get(*position).is_some_and(|it| it.is(database, key))
        });
        recent.map_or_else(|| self.hash_in(database, key), |(hash, _)| hash)
    }

    /// Like `find`, to change anything but the key.
    #[inline(always)]
    pub(super) fn find_mut(
        &mut self,
        hash: KeyHash,
        database: u8,
        key: &[u8],
    ) -> Option<&mut Item> {
        let bucket = &mut self.buckets[bucket_of(hash)];
        let position = match *self.recent.get_mut() {
            Some((recent, position))
                if recent == hash
                    && bucket.get(position).is_some_and(|it| it.is(database, key)) =>
            {
                position
            }
            _ => bucket.locate(hash, |item| item.is(database, key))?.0,
        };
        bucket.get_mut(position)
    }

    /// Removes the item that `find` returns.
    #[inline]
    pub(super) fn remove(&mut self, hash: KeyHash, database: u8, key: &[u8]) -> Option<Item> {
        self.buckets[bucket_of(hash)].remove(hash, |item| item.is(database, key))
    }

    /// Returns all items, including those that have yet to be rehashed.
    pub(crate) fn items(&self) -> impl Iterator<Item = &Item> {
        let buckets = self.buckets.iter().chain(self.former_buckets());
        buckets.filter(|bucket| !bucket.is_empty()).flat_map(Bucket::iter)
    }

    pub(super) fn former_buckets(&self) -> impl Iterator<Item = &Bucket> {
        self.former.iter().flat_map(|former| former.buckets.iter())
    }

    /// Hashes a key of database 0.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        self.hasher.hash(key)
    }

    /// Hashes a key of any database.
    #[inline]
    #[must_use]
    pub fn hash_in(&self, database: u8, key: &[u8]) -> KeyHash {
        self.hasher.hash_in(database, key)
    }

    /// The hash of an item's key.
    #[inline]
    #[must_use]
    pub fn hash_of(&self, item: &Item) -> KeyHash {
        self.hasher.hash_of(item)
    }

    /// Prefetches the table's cache line for a key that will be looked up soon. Returns the key's
    /// hash in database 0.
    #[inline]
    #[must_use]
    pub fn announce(&self, database: u8, key: &[u8]) -> KeyHash {
        let hash = self.hash(key);
        self.prefetch_lines([hash.in_database(database)]);
        hash
    }

    /// Prefetches the table's cache lines for already hashed keys.
    #[inline]
    pub(crate) fn prefetch_lines(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        hashes.into_iter().for_each(|hash| self.buckets[bucket_of(hash)].prefetch(hash));
    }

    /// Prefetches the items of keys. This speeds up a run of lookups because their cache misses
    /// overlap, especially if the keys were [announced](Table::announce) first.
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
    /// names. The items should be [prefetched](Table::prefetch) already.
    #[inline]
    pub fn prefetch_elements<'a>(&self, elements: impl Iterator<Item = (KeyHash, &'a [u8])>) {
        let mut descents =
            elements.filter_map(|(hash, name)| self.likely_large(hash)?.descend(name));
        if let Some(first) = descents.next() {
            descend_together(first, &mut descents);
        }
    }

    /// Returns the large collection that probably has this key hash. It skips other items, because
    /// about one key in a hundred follows an unrelated one with the same tag.
    #[inline]
    pub(super) fn likely_large(&self, hash: KeyHash) -> Option<&Large> {
        self.buckets[bucket_of(hash)]
            .find(hash, |item| item.resident_large().is_some())?
            .resident_large()
    }

    /// Returns each bucket once, starting at the one that the random value `random` selects.
    pub(super) fn buckets_from(&self, random: u64) -> impl Iterator<Item = &Bucket> {
        let first = usize::try_from(random % BUCKETS as u64).expect("below BUCKETS");
        self.buckets[first..].iter().chain(&self.buckets[..first])
    }

    /// Returns all items, group by group, in the order that `random` selects.
    ///
    /// Neighbors in the table would be no fair sample: an earlier eviction may have removed their
    /// least used keys already. Every second bucket tends to come later, because with equal chances
    /// fewer keys outlast a loop that exceeds the cache. Redis's samples are about as uneven.
    pub fn sample(&self, random: u64) -> impl Iterator<Item = &Item> {
        let places = BUCKETS * self.buckets.iter().map(Bucket::groups).max().unwrap_or(0);
        // The number of places is a power of two, so an odd stride reaches each of them.
        let (first, stride) = ((random & 0xffff_ffff) as usize, (random >> 32) as usize | 1);
        let round = move |is_second: bool| {
            (0..places).filter_map(move |step| {
                let place = first.wrapping_add(step.wrapping_mul(stride)) & (places - 1);
                // Four of seven groups of those buckets wait for the second round.
                let is_deferred = place % 2 == 1 && step / 2 % 7 % 2 == 0;
                (is_deferred == is_second).then_some(place)
            })
        };
        let places = round(false).chain(round(true));
        places.flat_map(|place| self.buckets[place % BUCKETS].group(place / BUCKETS))
    }

    /// Returns the secret of the hashes that it computes now.
    #[inline]
    #[must_use]
    pub fn secret(&self) -> HashSecret {
        self.hasher.secret
    }

    /// Whether no rehashing is in progress.
    #[inline]
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.former.is_none()
    }

    #[cold]
    pub(super) fn find_in_former(&self, database: u8, key: &[u8]) -> Option<&Item> {
        let former = self.former.as_ref()?;
        let hash = former.hasher.hash_in(database, key);
        former.buckets[bucket_of(hash)].find(hash, |item| item.is(database, key))
    }

    /// Removes the item of a key that has yet to be rehashed, and returns it with its former hash.
    pub(super) fn remove_from_former(
        &mut self,
        database: u8,
        key: &[u8],
    ) -> Option<(KeyHash, Item)> {
        let former = self.former.as_mut()?;
        let hash = former.hasher.hash_in(database, key);
        Some((hash, former.buckets[bucket_of(hash)].remove(hash, |item| item.is(database, key))?))
    }

    /// Returns the items whose key may have this hash, and possibly others.
    pub(super) fn items_with(&self, hash: KeyHash) -> impl Iterator<Item = &Item> {
        let former = self
            .former
            .iter()
            .flat_map(move |former| former.buckets[bucket_of(hash)].candidates(hash));
        self.buckets[bucket_of(hash)].candidates(hash).chain(former)
    }
}

pub(super) fn empty_buckets() -> Box<[Bucket]> {
    (0..BUCKETS).map(|_| Bucket::default()).collect()
}

/// Selects the bucket by the middle bits, because buckets use the lowest and highest bits
/// themselves.
#[inline]
pub(super) fn bucket_of(hash: KeyHash) -> usize {
    (hash.0 >> 32) as usize & (BUCKETS - 1)
}

/// Advances the first [`PREFETCHED_TOGETHER`] descents in turn, until all have reached a leaf.
#[inline(never)]
fn descend_together<'a>(first: Descent<'a>, others: impl Iterator<Item = Descent<'a>>) {
    let (mut descents, mut count) = ([first; PREFETCHED_TOGETHER], 1);
    for (slot, descent) in descents[1..].iter_mut().zip(others) {
        *slot = descent;
        count += 1;
    }
    // A finished descent repeats its last step, which is cheaper than removing it.
    while descents[..count].iter_mut().fold(false, |has_more, it| it.step(prefetch) | has_more) {}
}
