//! The keys by which the two trees of a large collection are ordered.

use std::cmp::Ordering;

use xxhash_rust::xxh3::xxh3_64;

use crate::Kind;
use crate::element::{CURSOR, compare_names, name_in};
use crate::tree::{Key, interpolate};

/// A key of the main tree.
#[derive(Clone, Copy)]
pub(crate) struct Name<'a> {
    kind: Kind,
    /// The name hash. It is uniformly distributed, so a search can interpolate.
    pub(crate) hash: u32,
    bytes: &'a [u8],
}

impl<'a> Name<'a> {
    #[inline(always)]
    pub(crate) fn new(kind: Kind, bytes: &'a [u8]) -> Self {
        Self { kind, hash: (xxh3_64(bytes) >> 32) as u32, bytes }
    }

    /// Returns the highest prefix of a record with this name hash.
    #[inline(always)]
    pub(crate) fn prefix(self) -> u64 {
        u64::from(self.hash) << 32 | u64::from(u32::MAX)
    }
}

impl Key for Name<'_> {
    const END: Option<u64> = Some(u64::MAX);

    #[inline(always)]
    fn compare(self, prefix: u64) -> Ordering {
        order(name_hash_in(prefix), self.hash.into())
    }

    #[inline(always)]
    fn break_tie(self, record: &[u8]) -> Ordering {
        compare_names(name_in(self.kind, &record[size_of::<u32>()..]), self.bytes)
    }

    #[inline(always)]
    fn estimate(self, bounds: [u64; 2], len: usize) -> usize {
        interpolate(self.prefix(), bounds, len)
    }
}

/// A key of the index of a sorted set: a score and a member.
#[derive(Clone, Copy)]
pub(crate) struct Scored<'a>(pub(crate) f64, pub(crate) &'a [u8]);

impl Key for Scored<'_> {
    #[inline(always)]
    fn compare(self, prefix: u64) -> Ordering {
        order(f64::from_bits(prefix), self.0)
    }

    #[inline(always)]
    fn break_tie(self, record: &[u8]) -> Ordering {
        compare_names(indexed_name(record), self.1)
    }

    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "it saturates, and NaN becomes 0")]
    fn estimate(self, bounds: [u64; 2], len: usize) -> usize {
        let [first, last] = bounds.map(f64::from_bits);
        usize::from(((self.0 - first) / (last - first) * f64::from(len as u16)) as u16)
    }
}

/// A key of the main tree of an array.
#[derive(Clone, Copy)]
pub(crate) struct ArrayIndex(pub(crate) u64);

impl Key for ArrayIndex {
    #[inline(always)]
    fn compare(self, prefix: u64) -> Ordering {
        order(prefix, self.0)
    }

    fn break_tie(self, _: &[u8]) -> Ordering {
        Ordering::Equal
    }

    #[inline(always)]
    fn estimate(self, [first, last]: [u64; 2], len: usize) -> usize {
        // Before the cursor, assume that the indexes are consecutive.
        let span = if last == CURSOR { len as u64 } else { last.saturating_sub(first).max(1) };
        usize::try_from(self.0.saturating_sub(first).saturating_mul(len as u64) / span)
            .unwrap_or(len)
    }
}

/// Compares numbers. Unlike `total_cmp`, it treats the scores -0 and 0 as equal, as Redis does.
#[inline(always)]
pub(crate) fn order<T: PartialOrd>(one: T, other: T) -> Ordering {
    if one > other {
        Ordering::Greater
    } else if one < other {
        Ordering::Less
    } else {
        Ordering::Equal
    }
}

/// Returns the name hash in the prefix of a record of the main tree.
#[inline(always)]
pub(crate) fn name_hash_in(prefix: u64) -> u64 {
    prefix >> 32
}

/// Returns the name in a record of the index.
#[inline(always)]
pub(crate) fn indexed_name(record: &[u8]) -> &[u8] {
    &record[size_of::<u64>()..]
}
