//! The last block of a stream, whose hash is updated incrementally.
//!
//! An append also rewrites the block's header, so a streaming hasher cannot follow it. But XXH3
//! only adds up one term per stripe of 64 bytes, and scrambles the sum after each round of 16
//! stripes. The tail keeps the sum of each round without the header's stripe. An append then hashes
//! the first stripe, the new ones and the last one, and gets the XXH3 of the whole block.

use std::array::from_fn;

use super::StreamId;
use super::block::{self, Fields};
use super::records::Tag;
use crate::Summary;

/// A shorter block is hashed whole. XXH3 uses stripes only beyond 240 bytes.
const INCREMENTAL_BYTES_MIN: usize = 256;

const STRIPE_BYTES: usize = 64;
const ROUND_STRIPES: usize = 16;

type Lanes = [u64; 8];

/// XXH3's initial accumulators, which are its primes.
const PRIMES: Lanes = [
    0xc2b2_ae3d,
    0x9e37_79b1_85eb_ca87,
    0xc2b2_ae3d_27d4_eb4f,
    0x1656_67b1_9e37_79f9,
    0x85eb_ca77_c2b2_ae63,
    0x85eb_ca77,
    0x27d4_eb2f_1656_67c5,
    0x9e37_79b1,
];

/// XXH3's secret for the seed of a block.
static SECRET: [[u8; 8]; 24] = {
    let default: [u64; 24] = [
        0xbe4b_a423_396c_feb8,
        0x1cad_21f7_2c81_017c,
        0xdb97_9083_e96d_d4de,
        0x1f67_b3b7_a4a4_4072,
        0x78e5_c0cc_4ee6_79cb,
        0x2172_ffcc_7dd0_5a82,
        0x8e24_43f7_7446_08b8,
        0x4c26_3a81_e690_35e0,
        0xcb00_c391_bb52_283c,
        0xa32e_531b_8b65_d088,
        0x4ef9_0da2_9748_6471,
        0xd8ac_dea9_46ef_1938,
        0x3f34_9ce3_3f76_faa8,
        0x1d4f_0bc7_c7bb_dcf9,
        0x3159_b4cd_4be0_518a,
        0x6473_78d9_c97e_9fc8,
        0xc3eb_d334_83ac_c5ea,
        0xeb63_13fa_ffa0_81c5,
        0x49da_f0b7_51dd_0d17,
        0x9e68_d429_2655_16d3,
        0xfca1_477d_58be_162b,
        0xce31_d07a_d1b8_f88f,
        0x2804_1695_8f3a_cb45,
        0x7e40_4bbb_cafb_d7af,
    ];
    let (mut secret, mut at) = ([[0; 8]; 24], 0);
    while at < secret.len() {
        secret[at] = (default[at] + Tag::Block as u64).to_le_bytes();
        secret[at + 1] = (default[at + 1] - Tag::Block as u64).to_le_bytes();
        at += 2;
    }
    secret
};

/// The offsets in the secret for scrambling, for the last stripe and for merging the lanes.
const SCRAMBLE_AT: usize = 128;
const LAST_STRIPE_AT: usize = 121;
const MERGE_AT: usize = 11;

#[derive(Clone)]
pub(super) struct Tail {
    pub(super) bytes: Vec<u8>,
    /// The share of the block in the stream's summary.
    pub(super) summary: Summary,
    /// The sum of each round, over the stripes from 1 to before `next_stripe`.
    sums: Vec<Lanes>,
    next_stripe: usize,
}

impl Tail {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self { summary: Tag::Block.summary(&bytes), bytes, sums: Vec::new(), next_stripe: 1 }
    }

    /// Does the same as [`block::append`], and updates the summary.
    pub(super) fn append<'f>(&mut self, id: StreamId, fields: impl Fields<'f>) {
        block::append(&mut self.bytes, id, fields);
        self.summary = match self.bytes.len() {
            ..INCREMENTAL_BYTES_MIN => Tag::Block.summary(&self.bytes),
            len => Summary {
                len: 1,
                bytes: len as u64 + Summary::ELEMENT_OVERHEAD,
                digest: self.hash(),
            },
        };
    }

    fn hash(&mut self) -> u64 {
        let Self { bytes, sums, next_stripe, .. } = self;
        let (stripes, _) = bytes[..bytes.len() - 1].as_chunks();
        let rounds = stripes.len() / ROUND_STRIPES + 1;
        if sums.len() < rounds {
            sums.reserve_exact(rounds - sums.len());
            sums.resize(rounds, Lanes::default());
        }
        for at in std::mem::replace(next_stripe, stripes.len())..stripes.len() {
            accumulate(&mut sums[at / ROUND_STRIPES], &stripes[at], at % ROUND_STRIPES * 8);
        }
        let mut lanes = PRIMES;
        accumulate(&mut lanes, &stripes[0], 0);
        for (round, sum) in sums.iter().enumerate() {
            if round > 0 {
                let keys = secret(SCRAMBLE_AT);
                lanes =
                    from_fn(|at| (lanes[at] ^ lanes[at] >> 47 ^ keys[at]).wrapping_mul(PRIMES[7]));
            }
            lanes = from_fn(|at| lanes[at].wrapping_add(sum[at]));
        }
        accumulate(&mut lanes, bytes.last_chunk().expect("the block is long"), LAST_STRIPE_AT);
        merge(lanes, bytes.len())
    }
}

#[inline(always)]
fn words(bytes: &[u8]) -> Lanes {
    let (words, _) = bytes[..STRIPE_BYTES].as_chunks();
    from_fn(|at| u64::from_le_bytes(words[at]))
}

#[inline(always)]
fn secret(offset: usize) -> Lanes {
    words(&SECRET.as_flattened()[offset..])
}

/// Adds the term of a stripe.
#[inline(never)]
fn accumulate(lanes: &mut Lanes, stripe: &[u8; STRIPE_BYTES], secret_at: usize) {
    let (words, keys) = (words(stripe), secret(secret_at));
    for (at, lane) in lanes.iter_mut().enumerate() {
        let keyed = words[at] ^ keys[at];
        *lane =
            lane.wrapping_add(words[at ^ 1]).wrapping_add((keyed & 0xffff_ffff) * (keyed >> 32));
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it folds the halves of a product")]
fn merge(lanes: Lanes, len: usize) -> u64 {
    let keyed = |at: usize| u128::from(lanes[at] ^ secret(MERGE_AT)[at]);
    let mut hash = (len as u64).wrapping_mul(PRIMES[1]);
    for at in [0, 2, 4, 6] {
        let product = keyed(at) * keyed(at + 1);
        hash = hash.wrapping_add((product ^ product >> 64) as u64);
    }
    hash = (hash ^ hash >> 37).wrapping_mul(0x1656_6791_9e37_79f9);
    hash ^ hash >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_incremental_hash_is_the_xxh3_of_the_block_at_every_length() {
        for step in [1, 63, 64, 700, 2500] {
            let mut tail = Tail::new(vec![7; INCREMENTAL_BYTES_MIN]);
            while tail.bytes.len() < 5500 {
                let hash = tail.hash();
                assert_eq!(hash, Tag::Block.summary(&tail.bytes).digest);
                tail.bytes[..STRIPE_BYTES].fill(hash.to_le_bytes()[0]);
                tail.bytes.extend(hash.to_le_bytes().iter().cycle().take(step));
            }
        }
    }
}
