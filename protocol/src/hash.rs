//! The mixing step of the state hash and of the seeds of scripts. Its results are stored and
//! compared between nodes, so it must not change.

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
