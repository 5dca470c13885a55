//! The dense encoding of the registers: 6 bits for each, lowest bit first.
//!
//! The loops name each byte, because the compiler vectorizes that better than copies of arrays.

use super::registers::Registers;
use kvorum_collections::vectorized;

/// Returns the four registers in three bytes.
#[inline(always)]
pub(super) fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    [a & 63, (a >> 6 | b << 2) & 63, (b >> 4 | c << 4) & 63, c >> 2]
}

#[inline(always)]
pub(super) fn pack([a, b, c, d]: [u8; 4]) -> [u8; 3] {
    [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]
}

/// Raises each register to its rank in `packed`.
pub(super) fn merge(packed: &[u8], registers: &mut Registers) {
    const GROUPS: usize = 256;
    let blocks = packed.as_chunks::<{ 3 * GROUPS }>().0.iter();
    vectorized(
        #[inline(always)]
        || {
            let mut unpacked = [[0; 4]; GROUPS];
            for (block, ranks) in blocks.zip(registers.as_chunks_mut::<{ 4 * GROUPS }>().0) {
                for ([a, b, c], [w, x, y, z]) in block.as_chunks().0.iter().zip(&mut unpacked) {
                    [*w, *x, *y, *z] = unpack([*a, *b, *c]);
                }
                for (rank, own) in ranks.iter_mut().zip(unpacked.as_flattened()) {
                    *rank = (*rank).max(*own);
                }
            }
        },
    );
}

/// Overwrites `packed` with the registers.
pub(super) fn encode(registers: &Registers, packed: &mut [u8]) {
    let groups = packed.as_chunks_mut().0.iter_mut().zip(registers.as_chunks().0);
    vectorized(
        #[inline(always)]
        || {
            for ([a, b, c], [w, x, y, z]) in groups {
                [*a, *b, *c] = pack([*w, *x, *y, *z]);
            }
        },
    );
}
