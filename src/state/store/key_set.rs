//! A sorted set of keys with little memory overhead.
//!
//! Keys are concatenated in *leaves* of a few kilobytes, which a map indexes by their lower bound.
//! A lookup takes a few cache misses, and a million keys need about ten thousand allocations. Full
//! leaves are split. Sparse leaves are not merged; a leaf is removed with its last key.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// A larger leaf is split, unless it holds a single key.
const LEAF_BYTES_MAX: usize = 4096;

/// Approximate overhead of a leaf, besides its two vectors and its key in the map.
const LEAF_OVERHEAD_BYTES: usize = 96;

/// A sorted set of keys.
#[derive(Default)]
pub(super) struct KeySet {
    /// Leaves by lower bound: each leaf's keys are at least its bound and below the next one.
    /// Invariant: no leaf is empty.
    leaves: BTreeMap<Box<[u8]>, Leaf>,
    /// Sum of `bytes_of` of all leaves.
    bytes: usize,
}

fn bytes_of(first: &[u8], leaf: &Leaf) -> usize {
    let ends_bytes = leaf.ends.capacity() * size_of::<u32>();
    LEAF_OVERHEAD_BYTES + first.len() + leaf.text.capacity() + ends_bytes
}

impl KeySet {
    /// Returns the set of ascending numbers, in big-endian encoding.
    pub(super) fn of_sorted(numbers: &[u128]) -> KeySet {
        let mut set = KeySet::default();
        for numbers in numbers.chunks(LEAF_BYTES_MAX / size_of::<u128>()) {
            let keys = Vec::from_iter(numbers.iter().map(|number| number.to_be_bytes()));
            let ends = (1..=keys.len()).map(|count| offset(count * size_of::<u128>())).collect();
            let first: Box<[u8]> = keys[0].into();
            let leaf = Leaf { text: keys.into_flattened(), ends };
            set.bytes += bytes_of(&first, &leaf);
            set.leaves.insert(first, leaf);
        }
        set
    }

    /// Returns the approximate allocated bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds or removes a key.
    pub(super) fn set(&mut self, key: &[u8], exists: bool) {
        if exists { self.insert(key) } else { self.remove(key) }
    }

    /// Adds a key, if it is not there.
    pub(super) fn insert(&mut self, key: &[u8]) {
        if self.leaves.first_key_value().is_none_or(|(first, _)| **first > *key) {
            // The empty lower bound makes this leaf take all keys before the other leaves.
            let leaf = Leaf::of(key);
            self.bytes += bytes_of(&[], &leaf);
            self.leaves.insert(Box::default(), leaf);
            return;
        }
        let upto_key = (Unbounded, Included(key));
        let (first, leaf) = self.leaves.range_mut::<[u8], _>(upto_key).next_back().expect("above");
        let Err(at) = leaf.find(key) else { return };
        self.bytes -= bytes_of(first, leaf);
        leaf.insert(at, key);
        let upper = leaf.split(at);
        self.bytes += bytes_of(first, leaf);
        if let Some(upper) = upper {
            let first: Box<[u8]> = upper.key(0).into();
            self.bytes += bytes_of(&first, &upper);
            self.leaves.insert(first, upper);
        }
    }

    /// Removes a key, if it is there.
    pub(super) fn remove(&mut self, key: &[u8]) {
        let upto_key = (Unbounded, Included(key));
        let Some((first, leaf)) = self.leaves.range_mut::<[u8], _>(upto_key).next_back() else {
            return;
        };
        let Ok(at) = leaf.find(key) else { return };
        self.bytes -= bytes_of(first, leaf);
        leaf.remove(at);
        if leaf.ends.is_empty() {
            let first = first.clone();
            self.leaves.remove(&first);
        } else {
            self.bytes += bytes_of(first, leaf);
        }
    }

    /// The keys in order, from `start` on.
    pub(super) fn from<'a>(&'a self, start: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let first = self.leaves.range::<[u8], _>((Unbounded, Included(start))).next_back();
        let following = self.leaves.range::<[u8], _>((Excluded(start), Unbounded));
        let first = first.into_iter().flat_map(|(_, leaf)| {
            let (Ok(at) | Err(at)) = leaf.find(start);
            (at..leaf.ends.len()).map(|at| leaf.key(at))
        });
        first.chain(following.flat_map(|(_, leaf)| leaf.keys()))
    }

    /// Removes the first leaf and returns its number of keys, or 0 if the set is empty.
    pub(super) fn remove_some(&mut self) -> usize {
        let Some((first, leaf)) = self.leaves.pop_first() else { return 0 };
        self.bytes -= bytes_of(&first, &leaf);
        leaf.ends.len()
    }

    /// Removes the last leaf and returns its lower bound. Exactly the keys before that remain.
    pub(super) fn remove_last_leaf(&mut self) -> Option<Box<[u8]>> {
        let (first, leaf) = self.leaves.pop_last()?;
        self.bytes -= bytes_of(&first, &leaf);
        Some(first)
    }
}

/// A run of consecutive keys.
struct Leaf {
    /// The keys, concatenated.
    text: Vec<u8>,
    /// The end offset of each key.
    ends: Vec<u32>,
}

fn offset(at: usize) -> u32 {
    u32::try_from(at).expect("a leaf has a few kilobytes, or a single key")
}

impl Leaf {
    fn of(key: &[u8]) -> Leaf {
        Leaf { text: key.to_vec(), ends: vec![offset(key.len())] }
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }

    fn key(&self, at: usize) -> &[u8] {
        &self.text[self.start(at)..self.ends[at] as usize]
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.ends.len()).map(|at| self.key(at))
    }

    /// Returns the position of a key, or the position at which to insert it.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.ends.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.key(middle).cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    fn insert(&mut self, at: usize, key: &[u8]) {
        let start = self.start(at);
        self.text.extend_from_slice(key);
        self.text[start..].rotate_right(key.len());
        self.ends.insert(at, offset(start));
        let length = offset(key.len());
        self.ends[at..].iter_mut().for_each(|end| *end += length);
    }

    fn remove(&mut self, at: usize) {
        let (start, end) = (self.start(at), self.ends[at]);
        self.text.drain(start..end as usize);
        self.ends.remove(at);
        let length = end - offset(start);
        self.ends[at..].iter_mut().for_each(|end| *end -= length);
    }

    /// Splits off the upper half of an oversized leaf. If the key inserted at `last` is the final
    /// one, insertions are probably ascending, so only that key moves to the new leaf.
    fn split(&mut self, last: usize) -> Option<Leaf> {
        let count = self.ends.len();
        if self.text.len() <= LEAF_BYTES_MAX || count == 1 {
            return None;
        }
        let at = if last == count - 1 { last } else { count / 2 };
        let start = self.start(at);
        let text = self.text.split_off(start);
        let ends = self.ends.split_off(at).into_iter().map(|end| end - offset(start)).collect();
        self.text.shrink_to(LEAF_BYTES_MAX);
        Some(Leaf { text, ends })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn key(number: u16, length: usize) -> Vec<u8> {
        let mut key = format!("key{number}").into_bytes();
        key.resize(key.len() + length, b'.');
        key
    }

    proptest! {
        #[test]
        fn behaves_as_a_set(
            steps in proptest::collection::vec((0u16..400, any::<bool>()), 0..600),
            length in prop_oneof![Just(0), 0usize..100, Just(3000), Just(9000)],
            start in 0u16..400,
        ) {
            let (mut set, mut model) = (KeySet::default(), BTreeSet::new());
            for (number, comes) in steps {
                let key = if number == 0 { Vec::new() } else { key(number, length) };
                if comes {
                    set.insert(&key);
                    model.insert(key);
                } else {
                    set.remove(&key);
                    model.remove(&key);
                }
            }
            let bytes: usize = set.leaves.iter().map(|(first, leaf)| bytes_of(first, leaf)).sum();
            prop_assert_eq!(set.bytes(), bytes);
            prop_assert!(set.leaves.values().all(|leaf| !leaf.ends.is_empty()));
            prop_assert!(set.from(b"").eq(model.iter().map(Vec::as_slice)));
            let start = key(start, 0);
            prop_assert!(set.from(&start).eq(model.range(start.clone()..).map(Vec::as_slice)));
            let mut count = 0;
            while let some @ 1.. = set.remove_some() {
                count += some;
            }
            prop_assert_eq!((count, set.bytes()), (model.len(), 0));
        }
    }

    #[test]
    fn keys_that_come_in_order_fill_their_leaves() {
        let mut set = KeySet::default();
        let keys: Vec<String> = (0..100_000).map(|number| format!("user:{number:010}")).collect();
        keys.iter().for_each(|key| set.insert(key.as_bytes()));
        let bytes = set.bytes() / keys.len();
        assert!(bytes < 15 + 8, "{bytes} a key");
        assert!(set.from(b"").eq(keys.iter().map(String::as_bytes)));
    }
}
