//! The state hash: a 64-bit digest that is equal on all nodes with the same applied index. Nodes
//! compare it (`duties/hash_check.rs`), and snapshots store it.
//!
//! It is a multiset hash: the sum of one term per element of the state. A change subtracts the old
//! term and adds the new one. Updates therefore take constant time, order does not matter, and the
//! hash can be recomputed piecewise
//! ([`State::hash_from_scratch`](super::State::hash_from_scratch)). It does not depend on the
//! table's seed.
//!
//! | element | inputs of its term |
//! |---|---|
//! | item | version; of the key: length, first and last 8 bytes; of the value: length, first 16 |
//! | its other fields | deadline, creation, lease, database, type; only where it has any |
//! | elements of a large collection | all their bytes, but not the order of a list |
//! | session | ID, window, last use, the first sequence number that is not too old |
//! | outcome in a session | session ID, sequence number, the entry that took effect, its result |
//! | kept reply of a pop | session ID; of the reply: length, first 16 bytes |
//!
//! # Detected
//! Entries that one node skipped, applied twice, or applied at another index or to another key;
//! keys that a snapshot or recovery lost, duplicated or kept too long; values of a different
//! length; sessions that would answer a retry differently. A bit flip in memory is detected when
//! the item changes, or when the hash is recomputed and compared.
//!
//! # Not detected
//! Values that differ only after their first 16 bytes, and keys that differ only in the middle.
//! Hashing whole values, including the old one on every overwrite, would cost large values a tenth
//! of their throughput; the checksums of batches and snapshots protect those bytes. The hash is
//! also no defence against an attacker: it is unkeyed, so a client that chooses keys can construct
//! collisions.
//!
//! # Cost
//! An overwrite takes two 64-to-128-bit multiplications and a few 64-bit ones, and a new key takes
//! one, all on bytes that are already cached. A deeply pipelined SET costs the reactor about 400
//! ns; `benches/core` (a turn of 256 SETs) measures the hash's share.
//!
//! The hash values are part of the snapshot format and the peer protocol, and must never change.

pub(crate) use kvorum_protocol::hash::PI;
pub use kvorum_protocol::hash::of_value as value;
use kvorum_protocol::hash::{mix, of_ends};
use kvorum_protocol::{LogIndex, SessionSequence};

use crate::outcome::{Applied, ApplyResult};

/// A sum of terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum(u64);

impl Sum {
    /// Adds a term.
    #[inline]
    pub fn add(&mut self, term: u64) {
        self.0 = self.0.wrapping_add(term);
    }

    /// Subtracts a term.
    #[inline]
    pub fn subtract(&mut self, term: u64) {
        self.0 = self.0.wrapping_sub(term);
    }

    /// Returns the sum as a number.
    #[inline]
    #[must_use]
    pub fn print(self) -> u64 {
        self.0
    }

    /// Returns the sum of both.
    #[must_use]
    pub fn and(self, other: Sum) -> Sum {
        Sum(self.0.wrapping_add(other.0))
    }

    /// Returns the sum without `part`.
    #[must_use]
    pub fn without(self, part: Sum) -> Sum {
        Sum(self.0.wrapping_sub(part.0))
    }
}

/// The hash of a state with these items and sessions.
pub fn state(items: Sum, sessions: Sum) -> u64 {
    mix(items.0 ^ PI[0], sessions.0 ^ PI[1])
}

/// The part of an item's term that depends only on its key.
#[derive(Clone, Copy, Debug)]
pub struct KeyPrint(pub(crate) u64);

/// The part of an item's term that only depends on its key.
#[inline(always)]
pub fn key(key: &[u8]) -> KeyPrint {
    KeyPrint(of_ends(key))
}

/// The term of an item.
#[inline(always)]
pub fn item(key: KeyPrint, version: LogIndex, bytes: &[u8]) -> u64 {
    of_prints(key, version, value(bytes))
}

/// The term of an item, from the results of [`key`] and [`value`].
#[inline]
pub fn of_prints(key: KeyPrint, version: LogIndex, value: u64) -> u64 {
    mix(key.0 ^ version.0.wrapping_mul(PI[1]), value ^ PI[2])
}

/// Returns the term of a large collection's elements, from the sum of their hashes. It is linear in
/// that sum, so that a snapshot can be verified piece by piece.
#[inline]
pub fn elements(key: KeyPrint, sum: u64) -> u64 {
    sum.wrapping_mul(key.0 << 1 | 1)
}

/// The term of a large collection, from the sum of its elements' hashes.
#[inline(always)]
pub(crate) fn large_item(key: KeyPrint, version: LogIndex, sum: u64) -> u64 {
    item(key, version, &[]).wrapping_add(elements(key, sum))
}

/// The term of a session without its outcomes. Its last log time is that of its last use.
#[inline]
pub fn session(id: LogIndex, window: u32, first: u64, last_used: LogIndex) -> u64 {
    let shape = mix(id.0 ^ PI[0], first ^ PI[1]) ^ u64::from(window);
    mix(shape ^ PI[2], last_used.0 ^ PI[3])
}

/// The term of the outcome that a session stores for a sequence number.
#[inline]
pub fn outcome(name: SessionSequence, outcome: &ApplyResult) -> u64 {
    let did = match outcome.applied {
        Applied::Nothing => 0,
        Applied::Written => 1,
        Applied::SessionExpired => 2,
        Applied::SequenceTooOld => 3,
        Applied::Moved(slot) => 3 << 32 | u64::from(slot),
        Applied::MemoryFull | Applied::Fenced | Applied::ReadOnly => {
            unreachable!("no session records it")
        }
        Applied::Deleted(count) => 1 << 32 | u64::from(count),
        Applied::RepliedOk => 4,
        Applied::RepliedNull => 5,
        Applied::Replied => 6,
        Applied::RepliedNumber(number) => 2 << 32 | u64::from(number.cast_unsigned()),
    };
    let what = mix(outcome.version.0 ^ PI[3], did ^ PI[2]);
    mix(mix(name.session ^ PI[1], name.sequence ^ PI[0]), what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn term(of: &[u8], version: u64, value: &[u8]) -> u64 {
        item(key(of), LogIndex(version), value)
    }

    /// Nodes of different builds compare them, and snapshots are read by later versions.
    #[test]
    fn hash_values_are_stable() {
        let name = SessionSequence { session: 5, sequence: 9 };
        let hash_of = |applied| outcome(name, &ApplyResult { version: LogIndex(12), applied });
        let numbers = [
            term(b"key", 7, b"value"),
            term(b"", 1, b""),
            term(&[9; 300], 1 << 40, &[3; 100]),
            hash_of(Applied::Written),
            hash_of(Applied::Deleted(2)),
            state(Sum(3), Sum(4)),
            state(Sum::default(), Sum::default()),
        ];
        let expected = [
            0xc407_8841_0181_1e39,
            0xf03c_262b_8132_db0b,
            0x395f_c30d_187b_ba3f,
            0xc26b_aec8_3fdd_c0b6,
            0x82c3_9f17_7734_1d28,
            0x1a28_242a_4ad5_21a5,
            0xe052_ed86_abb7_a4aa,
        ];
        assert_eq!(numbers, expected);
    }

    #[test]
    fn every_input_of_a_term_changes_it() {
        let one = term(b"key", 7, b"value");
        for other in [
            term(b"kez", 7, b"value"),
            term(b"key", 8, b"value"),
            term(b"key", 7, b"valuf"),
            term(b"key", 7, b"value\0"),
            term(b"keyv", 7, b"alue"),
            term(b"yek", 7, b"value"),
            term(b"key\0", 7, b"value"),
            term(b"key", 7, b""),
        ] {
            assert_ne!(one, other);
        }
        let long = |at: usize| {
            let mut value = [1; 40];
            value[at] = 2;
            term(b"key", 7, &value)
        };
        assert_ne!(long(0), long(15));
        assert_eq!(long(16), long(39), "bytes after the sample are ignored");
    }
}
