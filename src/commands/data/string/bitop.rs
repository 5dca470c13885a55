//! The operations of `BITOP`.

use crate::words::is;
use kvorum_collections::vectorized;

/// The sources are combined in blocks of this size, which stay in the CPU's first cache.
const BLOCK_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other has.
    Diff,
    /// The bits of the other sources that the first does not have.
    Diff1,
    /// The bits of the first source that another has too.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

const NAMES: [(&str, Operation); 8] = [
    ("AND", Operation::And),
    ("OR", Operation::Or),
    ("XOR", Operation::Xor),
    ("NOT", Operation::Not),
    ("DIFF", Operation::Diff),
    ("DIFF1", Operation::Diff1),
    ("ANDOR", Operation::AndOr),
    ("ONE", Operation::One),
];

impl Operation {
    pub(super) fn named(word: &[u8]) -> Option<Operation> {
        NAMES.into_iter().find(|(name, _)| is(word, name)).map(|(_, operation)| operation)
    }

    pub(super) fn is_from_redis_8(self) -> bool {
        !matches!(self, Self::And | Self::Or | Self::Xor | Self::Not)
    }

    /// Returns the error for a wrong number of sources.
    pub(super) fn arity_error(self, sources: usize) -> Option<&'static str> {
        Some(match (self, sources) {
            (Self::Not, 2..) => "ERR BITOP NOT must be called with a single source key.",
            (Self::Diff, 1) => "ERR BITOP DIFF must be called with at least two source keys.",
            (Self::Diff1, 1) => "ERR BITOP DIFF1 must be called with at least two source keys.",
            (Self::AndOr, 1) => "ERR BITOP ANDOR must be called with at least two source keys.",
            _ => return None,
        })
    }

    /// Combines the sources, which count as padded with zeros to the longest.
    pub(super) fn apply(self, first: &[u8], mut others: Vec<&[u8]>) -> Vec<u8> {
        let lengths = others.iter().map(|other| other.len());
        let longest = lengths.clone().fold(first.len(), usize::max);
        let combined =
            if self == Self::And { lengths.fold(first.len(), usize::min) } else { longest };
        let mut result = Vec::with_capacity(longest);
        for start in (0..combined).step_by(BLOCK_BYTES) {
            let end = combined.min(start + BLOCK_BYTES);
            result.extend_from_slice(first.get(start..end.min(first.len())).unwrap_or_default());
            result.resize(end, 0);
            // Otherwise, many short sources beside a long one would take quadratic time.
            others.retain(|other| other.len() > start);
            let (block, parts) = (&mut result[start..], others.iter().map(|other| &other[start..]));
            vectorized(
                #[inline(always)]
                || self.apply_to_block(block, parts),
            );
        }
        result.resize(longest, 0);
        result
    }

    /// Turns a block of the first source into that of the result.
    #[inline(always)]
    fn apply_to_block<'v>(self, block: &mut [u8], others: impl Iterator<Item = &'v [u8]>) {
        match self {
            Self::And => fold(block, others, |byte, other| byte & other),
            Self::Or => fold(block, others, |byte, other| byte | other),
            Self::Xor => fold(block, others, |byte, other| byte ^ other),
            Self::Not => block.iter_mut().for_each(|byte| *byte = !*byte),
            Self::Diff => fold(block, others, |byte, other| byte & !other),
            Self::Diff1 | Self::AndOr => {
                let mut any = [0; BLOCK_BYTES];
                fold(&mut any, others, |any, other| any | other);
                let inversion = if self == Self::Diff1 { 0xff } else { 0 };
                fold(block, [&any[..]], |first, any| (first ^ inversion) & any);
            }
            Self::One => {
                let mut several = [0; BLOCK_BYTES];
                for other in others {
                    for ((any, several), byte) in block.iter_mut().zip(&mut several).zip(other) {
                        *several |= *any & byte;
                        *any |= byte;
                    }
                }
                fold(block, [&several[..]], |any, several| any & !several);
            }
        }
    }
}

#[inline(always)]
fn fold<'v>(
    block: &mut [u8],
    sources: impl IntoIterator<Item = &'v [u8]>,
    combine: impl Fn(u8, u8) -> u8,
) {
    for source in sources {
        for (byte, other) in block.iter_mut().zip(source) {
            *byte = combine(*byte, *other);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn sources_of_different_lengths_are_combined_as_byte_by_byte() {
        let mut rng = SmallRng::seed_from_u64(1);
        let sources = [0, BLOCK_BYTES, BLOCK_BYTES + 33, 2 * BLOCK_BYTES + 1]
            .map(|length| (0..length).map(|_| rng.random()).collect::<Vec<u8>>());
        for choice in [[0, 1, 3], [3, 2, 0], [1, 3, 2], [3, 3, 2]] {
            let sources = choice.map(|at| &sources[at][..]);
            let results = NAMES.map(|(_, it)| it.apply(sources[0], sources[1..].to_vec()));
            assert!(results.iter().all(|result| result.len() == 2 * BLOCK_BYTES + 1));
            for at in 0..=2 * BLOCK_BYTES {
                let [a, b, c] = sources.map(|source| source.get(at).copied().unwrap_or(0));
                let (all, odd, any) = (a & b & c, a ^ b ^ c, b | c);
                let expected = [all, a | any, odd, !a, a & !any, !a & any, a & any, odd & !all];
                assert_eq!(
                    results.each_ref().map(|result| result[at]),
                    expected,
                    "{choice:?} {at}"
                );
            }
        }
    }
}
