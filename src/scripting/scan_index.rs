//! `SCAN` and `RANDOMKEY` in a script that may write.
//!
//! Every node must return the same page, so the order of its hash table cannot be used. Instead the
//! script's first call sorts the keys of the database by a fixed hash, and later calls search that
//! index. A cursor is a hash value, so it stays valid from one script to the next, and a key that
//! exists throughout an iteration is returned once.

use std::collections::BTreeSet;

use siphasher::sip::SipHasher13;

/// Positions have this many bits, so that a cursor is exact as a Lua number. Cursors of `SCAN`
/// outside scripts are larger, and restart the iteration here.
const POSITION_BITS: u32 = 40;

/// `RANDOMKEY` picks among this many neighbours, which evens out the gaps between positions.
const RANDOM_SAMPLE: usize = 16;

/// The keys of one database, ordered by position.
pub struct ScanIndex(BTreeSet<(u64, Box<[u8]>)>);

fn entry(key: &[u8]) -> (u64, Box<[u8]>) {
    (SipHasher13::new().hash(key) >> (u64::BITS - POSITION_BITS), key.into())
}

impl ScanIndex {
    /// Builds the index of the keys that `each_key` visits.
    pub fn new(each_key: impl FnOnce(&mut dyn FnMut(&[u8]))) -> ScanIndex {
        let mut entries = Vec::new();
        each_key(&mut |key| entries.push(entry(key)));
        ScanIndex(entries.into_iter().collect())
    }

    /// Records that a key was created or removed.
    pub fn update(&mut self, key: &[u8], exists: bool) {
        match exists {
            true => self.0.insert(entry(key)),
            false => self.0.remove(&entry(key)),
        };
    }

    fn from(&self, position: u64) -> impl Iterator<Item = &(u64, Box<[u8]>)> {
        self.0.range((position, Box::default())..)
    }

    /// Visits `count` keys from `cursor` on, and returns the next cursor; 0 at the end. Keys with
    /// equal positions share a page.
    pub fn scan(&self, cursor: u64, count: usize, mut each: impl FnMut(&[u8])) -> u64 {
        let start = if cursor >> POSITION_BITS == 0 { cursor } else { 0 };
        let mut last = start;
        for (visited, (position, key)) in self.from(start).enumerate() {
            if visited >= count && *position > last {
                return *position;
            }
            each(key);
            last = *position;
        }
        0
    }

    /// Returns the key that a random number selects.
    pub fn pick(&self, random: u64) -> Option<&[u8]> {
        let sample = RANDOM_SAMPLE.min(self.0.len()) as u64;
        let offset = usize::try_from(random.checked_rem(sample)?).expect("below the sample size");
        let mut neighbours = self.from(random >> (u64::BITS - POSITION_BITS)).chain(&self.0);
        neighbours.nth(offset).map(|(_, key)| &**key)
    }
}
