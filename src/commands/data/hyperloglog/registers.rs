//! The HyperLogLog algorithm, with Redis's parameters and hash function.

/// The bits of an element's hash that select its register.
const INDEX_BITS: usize = 14;

pub(super) const REGISTERS: usize = 1 << INDEX_BITS;

/// The other bits, which give the element's rank.
const RANK_BITS: usize = 64 - INDEX_BITS;

/// The highest rank that each register has seen, or 0. Every rank is below 64.
pub(super) type Registers = [u8; REGISTERS];

/// Returns the register of an element, and its rank: the position of its lowest set bit, from 1.
#[allow(clippy::cast_possible_truncation, reason = "both numbers are small")]
pub(super) fn locate(element: &[u8]) -> (usize, u8) {
    let hash = murmur_hash_64a(element, 0xADC8_3B19);
    let zeros = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros();
    (hash as usize % REGISTERS, zeros as u8 + 1)
}

/// Austin Appleby's MurmurHash64A, on little-endian words.
pub(crate) fn murmur_hash_64a(bytes: &[u8], seed: u64) -> u64 {
    let multiply = |bits: u64| bits.wrapping_mul(0xC6A4_A793_5BD1_E995);
    let fold = |bits: u64| bits ^ bits >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut hash = seed ^ multiply(bytes.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = multiply(hash ^ tail.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
    fold(multiply(fold(hash)))
}

/// Estimates the number of distinct elements, with Otmar Ertl's improved estimator. It needs only
/// arithmetic and square roots, which give the same bits on every CPU.
#[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(super) fn estimate(registers: &Registers) -> i64 {
    /// 1 / (2 ln 2).
    const ALPHA: f64 = std::f64::consts::LOG2_E / 2.0;
    let (m, histogram) = (REGISTERS as f64, histogram(registers).map(f64::from));
    let saturated = m * tau((m - histogram[RANK_BITS + 1]) / m);
    let sum = histogram[1..=RANK_BITS].iter().rfold(saturated, |sum, count| (sum + count) * 0.5);
    (ALPHA * m * m / (sum + m * sigma(histogram[0] / m))).round() as i64
}

/// Counts the registers of each rank.
fn histogram(registers: &Registers) -> [u32; 64] {
    const LANES: usize = 8;
    const EMPTY: [u8; 32] = [0; 32];
    // Adjacent registers use separate counters, so that an increment need not wait for the last.
    let (mut lanes, mut empty) = ([[0_u32; 64]; LANES], 0);
    for block in registers.as_chunks().0 {
        if *block == EMPTY {
            empty += 32;
            continue;
        }
        for ranks in block.as_chunks::<LANES>().0 {
            for (lane, rank) in lanes.iter_mut().zip(ranks) {
                let count = &mut lane[usize::from(rank % 64)];
                *count = count.wrapping_add(1);
            }
        }
    }
    lanes[0][0] += empty;
    std::array::from_fn(|rank| lanes.iter().map(|lane| lane[rank]).sum())
}

/// The correction for the share `x` of registers that are empty.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut weight, mut sum, mut before) = (1.0, x, f64::NAN);
    while sum != before {
        before = sum;
        x *= x;
        sum += x * weight;
        weight *= 2.0;
    }
    sum
}

/// The correction for the share `1 - x` of registers that have the highest rank.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 {
        return 0.0;
    }
    let (mut weight, mut sum, mut before) = (1.0, 1.0 - x, f64::NAN);
    while sum != before {
        before = sum;
        x = x.sqrt();
        weight *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * weight;
    }
    sum / 3.0
}
