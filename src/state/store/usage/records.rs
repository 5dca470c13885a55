//! Passes the use of keys to other nodes, and to the next process of this one.
//!
//! A record has a key's hash (`u64`) and its [`Mark`] (`u16`), little-endian. The receiver keeps
//! the mark that shows more use, so records may be lost, repeated or reordered.
//!
//! A key without a mark has no record. Instead, one record without a mark has the second since
//! which those keys are unused. The receiver would otherwise take them for new.

use kvorum_protocol::limits::USAGE_RECORD_BYTES;

use super::{Mark, idleness};
use crate::store::{Item, KeyHash, Store};

pub(super) fn put_record(hash: KeyHash, mark: Mark, out: &mut Vec<u8>) {
    let [low, high] = mark.0.to_le_bytes();
    let [a, b, c, d, e, f, g, h] = hash.0.to_le_bytes();
    out.extend_from_slice(&[a, b, c, d, e, f, g, h, low, high]);
}

/// Reads and merges the records of a store's keys.
#[derive(Clone, Copy)]
pub struct UsageRecords<'a>(pub &'a Store);

impl UsageRecords<'_> {
    /// Appends the records of one bucket of the table.
    pub fn write_bucket(self, number: usize, out: &mut Vec<u8>) {
        let Store { table, usage, .. } = self.0;
        if number == 0 {
            put_record(KeyHash(usage.began.get()), Mark::UNKNOWN, out);
        }
        let known = || table.buckets[number].iter().filter(|item| item.mark() != Mark::UNKNOWN);
        known().for_each(Item::prefetch_key);
        known().for_each(|item| put_record(table.hash_of(item), item.mark(), out));
    }

    /// Merges records into the marks of their keys.
    pub fn merge(self, records: &[u8]) {
        let Store { table, usage, .. } = self.0;
        let records = records.as_chunks::<USAGE_RECORD_BYTES>().0.iter().map(|record| {
            let [hash @ .., low, high] = *record;
            (Mark(u16::from_le_bytes([low, high])), KeyHash(u64::from_le_bytes(hash)))
        });
        for (mark, hash) in table.prefetched(records) {
            if mark == Mark::UNKNOWN {
                usage.began.update(|began| if hash.0 == 0 { began } else { began.min(hash.0) });
                continue;
            }
            // The key nearly always exists, so it is hashed only if the table has two candidates.
            let is_ambiguous = table.items_with(hash).nth(1).is_some();
            let item = table.items_with(hash).find(|it| !is_ambiguous || table.hash_of(it) == hash);
            let Some(item) = item else { continue };
            let received = usage.measure(item.database(), mark);
            if item.mark() == Mark::UNKNOWN || idleness(received) < idleness(usage.of(item)) {
                item.set_mark(mark);
            }
        }
    }

    /// Restores the records that were written in a [second](super::Usage::second), before the
    /// store's first tick.
    pub fn restore(self, second: u64, records: &[u8]) {
        self.0.usage.advance(&self.0.table, second);
        self.merge(records);
    }
}
