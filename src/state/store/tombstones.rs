//! Records recently removed keys, so that `EXEC` detects a watched key that was created and removed
//! again.
//!
//! The table has a fixed size. It may report a key that never existed, but misses none. A false
//! report needs a full bucket of keys that were both created and removed after the index in
//! question, so it is rare while that index is recent. The client's node keeps the index recent
//! with its [watched keys](super::watched_keys).
//!
//! Entries depend on the table, so it is replicated state, and its hash and its dimensions can only
//! change with a cluster version. Its contents do not depend on the order of the removals.
//!
//! ```text
//! u64 horizon of each database slot, u32 tombstones, then for each: u16 bucket, u64 tombstone
//! ```

use kvorum_protocol::hash::{PI, mix};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{DecodeError, LogIndex};

const BUCKETS: u16 = 4096;
const BUCKET_TOMBSTONES: usize = 8;

/// The entry that has created a removed key, above a 16-bit fingerprint of the key; 0 for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Tombstone(u64);

impl Tombstone {
    /// Returns the bucket of a key, and its tombstone.
    fn locate(db_index: u8, key: &[u8], created: LogIndex) -> (u16, Tombstone) {
        let (words, rest) = key.as_chunks();
        let last = rest.iter().fold(1, |word, byte| word << u8::BITS | u64::from(*byte));
        let words = words.iter().copied().map(u64::from_le_bytes).chain([last, db_index.into()]);
        let hash = words.fold(PI[0], |hash, word| mix(hash ^ word, PI[1]));
        let [a, b, c, d, ..] = hash.to_be_bytes();
        let tombstone = Tombstone(created.0 << u16::BITS | u64::from(u16::from_le_bytes([c, d])));
        (u16::from_le_bytes([a, b]) % BUCKETS, tombstone)
    }

    fn created(self) -> LogIndex {
        LogIndex(self.0 >> u16::BITS)
    }

    fn has_fingerprint_of(self, other: Tombstone) -> bool {
        (self.0 ^ other.0).trailing_zeros() >= u16::BITS
    }
}

/// The removed keys that were created last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tombstones {
    /// For each store index, the last entry that may have removed keys without a tombstone.
    horizons: [LogIndex; DATABASES as usize],
    /// Each is in ascending order. Empty until the first removal.
    buckets: Vec<[Tombstone; BUCKET_TOMBSTONES]>,
}

impl Tombstones {
    /// Returns a table that has no record of the entries up to `index`.
    pub(crate) fn after(index: LogIndex) -> Tombstones {
        Tombstones { horizons: [index; _], buckets: Vec::new() }
    }

    /// Records the removal of a client's key.
    pub(super) fn record(&mut self, db_index: u8, key: &[u8], created: LogIndex) {
        let (bucket, tombstone) = Tombstone::locate(db_index, key, created);
        self.put(bucket, tombstone);
    }

    /// Replaces an older tombstone of the same key, or else the oldest one of the bucket.
    fn put(&mut self, bucket: u16, tombstone: Tombstone) {
        if self.buckets.is_empty() {
            self.buckets = vec![Default::default(); BUCKETS.into()];
        }
        let bucket = &mut self.buckets[usize::from(bucket)];
        let at = bucket.iter().rposition(|it| it.has_fingerprint_of(tombstone)).unwrap_or(0);
        if tombstone > bucket[at] {
            bucket[at] = tombstone;
            bucket.sort_unstable();
        }
    }

    /// Records that the entry at `index` may have removed any key of a client's database.
    pub(super) fn record_all(&mut self, db_index: u8, index: LogIndex) {
        self.horizons[usize::from(db_index)] = index;
    }

    /// Whether a client's key may have been created after the entry `since`, and then removed.
    pub(super) fn may_have(&self, db_index: u8, key: &[u8], since: LogIndex) -> bool {
        let (bucket, wanted) = Tombstone::locate(db_index, key, LogIndex(0));
        let is_recent = |tombstone: &Tombstone| tombstone.created() > since;
        self.horizons[usize::from(db_index)] > since
            || self.buckets.get(usize::from(bucket)).is_some_and(|bucket| {
                // A bucket drops only tombstones that are no later than its first one.
                is_recent(&bucket[0])
                    || bucket.iter().any(|it| it.has_fingerprint_of(wanted) && is_recent(it))
            })
    }

    /// Appends the table in the layout above.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let all = (0..BUCKETS).zip(&self.buckets).flat_map(|(number, bucket)| {
            bucket.iter().filter(|it| it.0 != 0).map(move |tombstone| (number, tombstone))
        });
        let count = u32::try_from(all.clone().count()).expect("the table is small");
        out.extend(self.horizons.iter().flat_map(|horizon| horizon.0.to_le_bytes()));
        out.extend(count.to_le_bytes());
        for (bucket, tombstone) in all {
            out.extend(bucket.to_le_bytes());
            out.extend(tombstone.0.to_le_bytes());
        }
    }

    /// Reads a table from the start of `bytes`, and advances them.
    ///
    /// # Errors
    /// The input is truncated, or names a bucket that does not exist.
    pub fn decode(bytes: &mut &[u8]) -> Result<Tombstones, DecodeError> {
        let mut table = Tombstones::default();
        for horizon in &mut table.horizons {
            *horizon = LogIndex(u64::from_le_bytes(take(bytes)?));
        }
        for _ in 0..u32::from_le_bytes(take(bytes)?) {
            let bucket = u16::from_le_bytes(take(bytes)?);
            if bucket >= BUCKETS {
                return Err(DecodeError::Invalid("bucket of a tombstone"));
            }
            table.put(bucket, Tombstone(u64::from_le_bytes(take(bytes)?)));
        }
        Ok(table)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (first, rest) = bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
    *bytes = rest;
    Ok(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Vec<u8> {
        format!("lock:{number}:owner").into_bytes()
    }

    /// Returns a table in which each of the entries has created and removed its own key.
    fn table(entries: impl Iterator<Item = u64>) -> Tombstones {
        let mut table = Tombstones::default();
        entries.for_each(|entry| table.record(0, &key(entry), LogIndex(entry)));
        table
    }

    #[test]
    fn no_removal_is_missed_however_full_the_table_is() {
        let table = table(1..=100_000);
        assert!((1..=100_000).all(|entry| table.may_have(0, &key(entry), LogIndex(entry - 1))));
    }

    #[test]
    fn thousands_of_recent_removals_implicate_no_other_key() {
        let table = table(1..=100_000);
        let since = LogIndex(98_000);
        assert!(!(1..=since.0).step_by(10).any(|entry| table.may_have(0, &key(entry), since)));
        assert!(!table.may_have(1, &key(100_000), since));
    }

    #[test]
    fn a_key_that_is_removed_again_and_again_takes_one_place() {
        let mut repeated = Tombstones::default();
        (1..=100).for_each(|entry| repeated.record(0, &key(100), LogIndex(entry)));
        assert_eq!(repeated, table(100..=100));
    }

    #[test]
    fn the_order_of_removals_does_not_matter() {
        assert!(table(1..=50_000) == table((1..=50_000).rev()));
    }

    #[test]
    fn a_table_round_trips_and_its_prefixes_are_rejected() {
        for table in [Tombstones::after(LogIndex(7)), table(1..=20)] {
            let mut bytes = Vec::new();
            table.encode(&mut bytes);
            assert_eq!(Tombstones::decode(&mut &bytes[..]), Ok(table));
            assert!((0..bytes.len()).all(|end| Tombstones::decode(&mut &bytes[..end]).is_err()));
        }
    }
}
