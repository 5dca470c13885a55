//! A fixed random rotation, which spreads a vector's length evenly over its dimensions.
//!
//! Rounds of random signs and Hadamard transforms take O(D log D) time, instead of a matrix's D².

use kvorum_collections::vectorized;
use xxhash_rust::xxh3::xxh3_64;

const ROUNDS: usize = 4;

pub struct Rotation {
    /// The factors of each round, which are 1 or -1.
    signs: Box<[f32]>,
}

impl Rotation {
    /// Returns the same rotation on every node. It pads its input to whole bytes of a code.
    pub fn new(dimensions: usize) -> Rotation {
        let sign = |at: u64| if xxh3_64(&at.to_le_bytes()) & 1 == 0 { 1.0 } else { -1.0 };
        Rotation { signs: (0..).map(sign).take(ROUNDS * dimensions.next_multiple_of(8)).collect() }
    }

    pub fn dimensions(&self) -> usize {
        self.signs.len() / ROUNDS
    }

    pub fn apply(&self, numbers: impl Iterator<Item = f32>) -> Vec<f32> {
        let count = self.dimensions();
        let mut all = Vec::with_capacity(count);
        all.extend(numbers);
        all.resize(count, 0.0);
        // The transform needs a power of two, so the rounds alternate between both ends.
        let window = 1 << count.ilog2();
        vectorized(
            #[inline(always)]
            || {
                for (round, signs) in self.signs.chunks_exact(count).enumerate() {
                    for (number, sign) in all.iter_mut().zip(signs) {
                        *number *= sign;
                    }
                    hadamard(&mut all[round % 2 * (count - window)..][..window]);
                    if window < count {
                        butterfly(&mut all, std::f32::consts::FRAC_1_SQRT_2);
                    }
                }
            },
        );
        all
    }
}

#[inline(always)]
fn hadamard(all: &mut [f32]) {
    let scale = (all.len() as f32).sqrt().recip();
    for eight in all.as_chunks_mut::<8>().0 {
        for half in [1, 2, 4] {
            let before = *eight;
            for at in 0..8 {
                let other = before[at ^ half];
                eight[at] = if at & half == 0 { before[at] + other } else { other - before[at] };
            }
        }
        for number in eight {
            *number *= scale;
        }
    }
    for level in 4..=all.len().ilog2() {
        for part in all.chunks_exact_mut(1 << level) {
            butterfly(part, 1.0);
        }
    }
}

/// Replaces the two halves by their sum and their difference.
#[inline(always)]
fn butterfly(all: &mut [f32], scale: f32) {
    let (first, second) = all.split_at_mut(all.len() / 2);
    for (one, other) in first.iter_mut().zip(second) {
        (*one, *other) = ((*one + *other) * scale, (*one - *other) * scale);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vector::dot;

    #[test]
    fn the_axes_stay_orthonormal_and_are_spread() {
        for count in [32, 100, 384, 1000] {
            let rotation = Rotation::new(count);
            let axis = |at| rotation.apply((0..count).map(|it| f32::from(it == at)));
            let axes = [0, 1, count / 2, count - 1].map(axis);
            for (at, one) in axes.iter().enumerate() {
                assert!(one.iter().all(|it| it.abs() < 6.0 / (count as f32).sqrt()), "{count}");
                for (other_at, other) in axes.iter().enumerate() {
                    assert!((dot(one, other) - f32::from(at == other_at)).abs() < 1e-5, "{count}");
                }
            }
        }
    }
}
