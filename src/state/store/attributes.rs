//! The stored forms of a string's [`Attributes`].
//!
//! In a snapshot they start with a byte that is not 0. The fields that its bits announce follow in
//! this order, and none of them is 0:
//!
//! | bit | meaning |
//! |---|---|
//! | 0, 1 | the low and the high half of the flags, each a `u32` |
//! | 2 | the cas token, in 48 bits |
//! | 3, 4 | the value is stale; a winner is selected |
//! | 5 to 7 | reserved for further fields, and rejected |

use std::ops::Range;

use kvorum_commands::keyspace::Attributes;
use kvorum_protocol::hash::mix;
use kvorum_protocol::{DecodeError, LogIndex};

use super::EncodedItem;
use crate::digest::{KeyPrint, PI};

/// The bit of each field in a snapshot, and its bytes in the packed number.
const FIELDS: [(u8, Range<usize>); 3] = [(1, 0..4), (2, 4..8), (4, 8..14)];

/// The byte of the packed number that has the two bits below.
const MARKS_AT: usize = 14;
const STALE: u8 = 8;
const WINNER: u8 = 16;

const TOKEN_MASK: u64 = (1 << 48) - 1;

/// [`Attributes`] as one number. It is 0 for the default, and fits 32 bits if only such flags are
/// set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackedAttributes(pub(super) u128);

impl From<Attributes> for PackedAttributes {
    #[inline]
    fn from(Attributes { flags, token, is_stale, has_winner }: Attributes) -> PackedAttributes {
        let marks = u128::from((u8::from(is_stale) * STALE) | (u8::from(has_winner) * WINNER));
        let token = u128::from(token.map_or(0, |token| token.0 & TOKEN_MASK));
        PackedAttributes(marks << (8 * MARKS_AT) | token << u64::BITS | u128::from(flags))
    }
}

impl PackedAttributes {
    /// The attributes of a key that has none.
    pub const NONE: PackedAttributes = PackedAttributes(0);

    /// Whether any attribute is set.
    #[inline]
    #[must_use]
    pub fn is_some(self) -> bool {
        self != PackedAttributes::NONE
    }

    /// Returns the attributes.
    #[inline]
    #[must_use]
    pub fn unpack(self) -> Attributes {
        let ([flags, high], marks) = (self.halves(), self.0.to_le_bytes()[MARKS_AT]);
        let token = Some(LogIndex(high & TOKEN_MASK)).filter(|token| token.0 != 0);
        Attributes { flags, token, is_stale: marks & STALE != 0, has_winner: marks & WINNER != 0 }
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "it takes each half")]
    fn halves(self) -> [u64; 2] {
        [self.0 as u64, (self.0 >> u64::BITS) as u64]
    }

    /// Returns their term in the state hash.
    #[inline(always)]
    pub(super) fn term(self, key: KeyPrint) -> u64 {
        let [low, high] = self.halves();
        if self.is_some() { mix(key.0 ^ low ^ PI[1], high ^ PI[2]) } else { 0 }
    }

    fn first_byte(self) -> u8 {
        let bytes = self.0.to_le_bytes();
        let present =
            FIELDS.into_iter().filter(|(_, at)| bytes[at.clone()].iter().any(|b| *b != 0));
        present.fold(bytes[MARKS_AT], |first, (bit, _)| first | bit)
    }

    /// Passes the parts of their encoding to `put`, unless there are no attributes.
    #[inline]
    pub(super) fn encode(self, mut put: impl FnMut(&[u8])) {
        if self.is_some() {
            let (first, bytes) = (self.first_byte(), self.0.to_le_bytes());
            put(&[first]);
            announced(first).for_each(|at| put(&bytes[at]));
        }
    }

    /// Decodes the attributes at the start of `bytes`, and returns them with the remaining bytes.
    pub(super) fn decode(bytes: &[u8]) -> Result<(PackedAttributes, &[u8]), DecodeError> {
        let (&first, mut rest) = bytes.split_first().ok_or(DecodeError::Truncated)?;
        let mut packed = [0; 16];
        packed[MARKS_AT] = first & (STALE | WINNER);
        for at in announced(first) {
            let field = rest.split_off(..at.len()).ok_or(DecodeError::Truncated)?;
            packed[at].copy_from_slice(field);
        }
        let attributes = PackedAttributes(u128::from_le_bytes(packed));
        let is_valid = attributes.is_some() && attributes.first_byte() == first;
        is_valid.then_some((attributes, rest)).ok_or(DecodeError::Invalid("attributes of an item"))
    }
}

impl EncodedItem<'_> {
    /// Whether the value is invalidated, or is the placeholder of one that a client is computing.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        let Attributes { is_stale, has_winner, .. } = self.fields.attributes.unpack();
        is_stale || has_winner && self.value.is_empty()
    }
}

fn announced(first: u8) -> impl Iterator<Item = Range<usize>> {
    FIELDS.into_iter().filter(move |(bit, _)| first & bit != 0).map(|(_, at)| at)
}
