//! The allocator's rounding, which counts as used memory, as it does in Redis.

/// Returns the memory that a block of `bytes` takes. mimalloc has four size classes for each
/// doubling, which adds a quarter to a value of 1, 2, 4 or 8 KiB. The unused pages of a large block
/// are not touched, so they do not count.
#[inline]
pub(super) fn size_class(bytes: usize) -> usize {
    let step = 1 << (bytes | 1).ilog2().saturating_sub(2).clamp(3, 12);
    (bytes + step - 1) & !(step - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_matches_the_allocator_between_a_cache_line_and_eight_pages() {
        for bytes in 64..=32 << 10 {
            // SAFETY: it only computes.
            assert_eq!(size_class(bytes), unsafe { libmimalloc_sys::mi_good_size(bytes) });
        }
        assert_eq!([13, 1_000_000].map(size_class), [16, 1_003_520]);
    }
}
