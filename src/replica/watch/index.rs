//! Finds the watches of a key, independent of their total number. The key's first bytes select the
//! prefix lengths in use, and each length costs one hash lookup.

use std::collections::HashMap;
use std::hash::BuildHasher as _;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

/// A watched key or prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The number of the database.
    pub database: u8,
    /// Matches only the exact key.
    pub is_whole_key: bool,
    /// The key prefix.
    pub prefix: Box<[u8]>,
}

impl Target {
    /// Whether the target matches a key.
    #[inline]
    pub fn contains(&self, database: u8, key: &[u8]) -> bool {
        let is_long = key.len() > self.prefix.len();
        database == self.database
            && key.starts_with(&self.prefix)
            && !(self.is_whole_key && is_long)
    }
}

/// A target and its watches.
#[derive(Debug)]
struct Entry<Id> {
    target: Target,
    /// Never empty.
    watches: Vec<Id>,
}

/// The number of entries whose prefix has this length.
#[derive(Clone, Copy, Debug)]
struct Length {
    bytes: usize,
    entries: usize,
}

/// The first four bytes of a prefix.
type Head = u32;

#[inline]
fn head_of(key: &[u8]) -> Option<Head> {
    key.first_chunk().copied().map(Head::from_le_bytes)
}

/// Watches by target.
#[derive(Default)]
pub struct Index<Id> {
    entries: HashTable<Entry<Id>>,
    hasher: RandomState,
    /// Lengths of the prefixes that are shorter than a head, ascending.
    short: Vec<Length>,
    /// Lengths of the other prefixes, by head. No list is empty.
    long: HashMap<Head, Vec<Length>, RandomState>,
    /// The number of entries for exact keys.
    whole_keys: usize,
}

impl<Id: Copy + PartialEq> Index<Id> {
    #[inline]
    fn hash(&self, database: u8, is_whole_key: bool, prefix: &[u8]) -> u64 {
        self.hasher.hash_one((database, is_whole_key, prefix))
    }

    /// Adds a watch, and returns its position among the watches of its target.
    pub fn insert(&mut self, target: &Target, watch: Id) -> usize {
        let hash = self.hash(target.database, target.is_whole_key, &target.prefix);
        if let Some(entry) = self.entries.find_mut(hash, |entry| entry.target == *target) {
            entry.watches.push(watch);
            return entry.watches.len() - 1;
        }
        self.count(target, true);
        let entry = Entry { target: target.clone(), watches: vec![watch] };
        let hasher = &self.hasher;
        self.entries.insert_unique(hash, entry, |Entry { target, .. }| {
            hasher.hash_one((target.database, target.is_whole_key, &*target.prefix))
        });
        0
    }

    /// Removes the watch at `position`. Returns the watch that was swapped into that position.
    pub fn remove(&mut self, target: &Target, position: usize) -> Option<Id> {
        let hash = self.hash(target.database, target.is_whole_key, &target.prefix);
        let Ok(mut found) = self.entries.find_entry(hash, |entry| entry.target == *target) else {
            unreachable!("a live watch is in the index")
        };
        let watches = &mut found.get_mut().watches;
        watches.swap_remove(position);
        let moved = watches.get(position).copied();
        if watches.is_empty() {
            found.remove();
            self.count(target, false);
        }
        moved
    }

    /// Removes a watch whose position is unknown, by linear search.
    pub fn remove_anywhere(&mut self, target: &Target, watch: Id) {
        let hash = self.hash(target.database, target.is_whole_key, &target.prefix);
        let entry = self.entries.find(hash, |entry| entry.target == *target);
        let position =
            entry.and_then(|entry| entry.watches.iter().position(|other| *other == watch));
        self.remove(target, position.expect("it is in the index"));
    }

    /// Updates the length counts when an entry is added (`is_added`) or removed.
    fn count(&mut self, target: &Target, is_added: bool) {
        let change = |count: usize| if is_added { count + 1 } else { count - 1 };
        if target.is_whole_key {
            self.whole_keys = change(self.whole_keys);
            return;
        }
        let bytes = target.prefix.len();
        let head = head_of(&target.prefix);
        let lengths = match head {
            Some(head) => self.long.entry(head).or_default(),
            None => &mut self.short,
        };
        match lengths.binary_search_by_key(&bytes, |length| length.bytes) {
            Err(at) => lengths.insert(at, Length { bytes, entries: 1 }),
            Ok(at) => {
                let length = &mut lengths[at];
                length.entries = change(length.entries);
                if length.entries == 0 {
                    lengths.remove(at);
                }
            }
        }
        if let Some(head) = head
            && lengths.is_empty()
        {
            self.long.remove(&head);
        }
    }

    /// Whether any watch matches this key.
    #[inline]
    pub fn has(&self, database: u8, key: &[u8]) -> bool {
        let has_head = || head_of(key).is_some_and(|head| self.long.contains_key(&head));
        let mut is_watched = false;
        if self.whole_keys > 0 || !self.short.is_empty() || has_head() {
            self.each(database, key, |_| is_watched = true);
        }
        is_watched
    }

    /// Calls `each` for every watch of this key.
    #[inline]
    pub fn each(&self, database: u8, key: &[u8], mut each: impl FnMut(Id)) {
        let mut visit_prefix = |is_whole_key, prefix: &[u8]| {
            let hash = self.hash(database, is_whole_key, prefix);
            let found = self.entries.find(hash, |Entry { target, .. }| {
                (target.database, target.is_whole_key, &*target.prefix)
                    == (database, is_whole_key, prefix)
            });
            for watch in found.into_iter().flat_map(|entry| &entry.watches) {
                each(*watch);
            }
        };
        if self.whole_keys > 0 {
            visit_prefix(true, key);
        }
        let long = head_of(key).and_then(|head| self.long.get(&head));
        let lengths = self.short.iter().chain(long.into_iter().flatten());
        for length in lengths.take_while(|length| length.bytes <= key.len()) {
            visit_prefix(false, &key[..length.bytes]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(database: u8, is_whole_key: bool, prefix: &str) -> Target {
        Target { database, is_whole_key, prefix: prefix.as_bytes().into() }
    }

    #[test]
    fn a_key_matches_all_its_prefixes() {
        let mut index = Index::default();
        for (prefix, id) in [("", 1), ("a", 2), ("ab", 3), ("a", 4), ("b", 5), ("abcd", 6)] {
            index.insert(&target(0, false, prefix), id);
        }
        let matches = |index: &Index<u64>| {
            let mut ids = Vec::new();
            index.each(0, b"abc", |id| ids.push(id));
            ids
        };
        assert_eq!(matches(&index), [1, 2, 4, 3]);
        index.remove_anywhere(&target(0, false, "a"), 2);
        index.remove_anywhere(&target(0, false, ""), 1);
        assert_eq!(matches(&index), [4, 3]);
        index.remove_anywhere(&target(0, false, "a"), 4);
        index.remove_anywhere(&target(0, false, "b"), 5);
        assert_eq!((matches(&index), index.short.len()), (vec![3], 1));
    }

    #[test]
    fn a_key_finds_exactly_the_watches_that_match_it() {
        let targets = [
            target(0, false, ""),
            target(0, false, "a"),
            target(0, true, "a"),
            target(0, false, "ab"),
            target(0, true, "abc"),
            target(1, false, "a"),
            target(0, false, "b"),
            target(0, false, "a"),
            target(0, false, "abcd"),
            target(0, false, "abcdef"),
            target(0, false, "abce"),
        ];
        let mut index = Index::default();
        let mut positions: Vec<usize> =
            targets.iter().enumerate().map(|(at, target)| index.insert(target, at)).collect();
        let mut remaining: Vec<usize> = (0..targets.len()).collect();
        while !remaining.is_empty() {
            for (database, key) in
                [(0, ""), (0, "a"), (0, "abc"), (0, "abcd"), (0, "abcdefg"), (1, "a"), (2, "a")]
            {
                let mut found = Vec::new();
                index.each(database, key.as_bytes(), |watch| found.push(watch));
                found.sort_unstable();
                let matches = |at: &usize| targets[*at].contains(database, key.as_bytes());
                let expected: Vec<usize> = remaining.iter().copied().filter(matches).collect();
                assert_eq!(found, expected, "{database} {key}");
            }
            let removed = remaining.remove(remaining.len() / 2);
            if let Some(moved) = index.remove(&targets[removed], positions[removed]) {
                positions[moved] = positions[removed];
            }
        }
        assert!(index.entries.is_empty() && index.whole_keys == 0);
        assert!(index.short.is_empty() && index.long.is_empty());
    }
}
