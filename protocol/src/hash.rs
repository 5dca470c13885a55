//! The parts of the state hash that other code shares. Their results are stored and compared
//! between nodes, so they must not change.

/// Number of leading bytes of a value that are hashed. A lookup has already cached them.
pub const SAMPLE_BYTES: usize = 16;

/// Odd numbers without a pattern: the first digits of pi, in hexadecimal, made odd.
pub const PI: [u64; 4] =
    [0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7345, 0xa409_3822_299f_31d1, 0x082e_fa98_ec4e_6c89];

/// Multiplies and folds the product, as wyhash does, so that every input bit affects every output
/// bit.
#[inline]
#[must_use]
pub fn mix(one: u64, other: u64) -> u64 {
    let product = u128::from(one) * u128::from(other);
    low(product) ^ low(product >> 64)
}

#[inline]
#[expect(clippy::cast_possible_truncation, reason = "the lower half is meant")]
fn low(number: u128) -> u64 {
    number as u64
}

/// Hashes the length and the first 16 bytes of a value.
#[inline(always)]
#[must_use]
pub fn of_value(value: &[u8]) -> u64 {
    of_sample(&value[..value.len().min(SAMPLE_BYTES)], value.len())
}

/// Returns [`of_value`] for a value of `len` bytes, given its first [`SAMPLE_BYTES`].
#[inline(always)]
#[must_use]
pub fn of_sample(sample: &[u8], len: usize) -> u64 {
    of_ends(sample) ^ (len as u64).wrapping_mul(PI[3])
}

/// Hashes the first 8 bytes, the last 8 bytes and the length.
#[inline(always)]
#[must_use]
pub fn of_ends(bytes: &[u8]) -> u64 {
    let (first, last) = match (bytes.first_chunk::<8>(), bytes.last_chunk::<8>()) {
        (Some(first), Some(last)) => (u64::from_le_bytes(*first), u64::from_le_bytes(*last)),
        _ => short(bytes),
    };
    let ends = first.wrapping_mul(PI[1]) ^ last.rotate_left(32).wrapping_mul(PI[3]);
    ends.wrapping_add((bytes.len() as u64).wrapping_mul(PI[1]))
}

/// Returns the two words to hash for an input shorter than 8 bytes.
#[inline]
fn short(bytes: &[u8]) -> (u64, u64) {
    match (bytes.first_chunk::<4>(), bytes.last_chunk::<4>()) {
        (Some(first), Some(last)) => {
            (u32::from_le_bytes(*first).into(), u32::from_le_bytes(*last).into())
        }
        _ => {
            let number = u64::from(u32::from_be_bytes(match *bytes {
                [a, b, c] => [0, a, b, c],
                [a, b] => [0, 0, a, b],
                [a] => [0, 0, 0, a],
                _ => [0; 4],
            }));
            (number, number)
        }
    }
}
