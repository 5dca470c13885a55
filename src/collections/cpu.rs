//! Uses the CPU well: avoids locked instructions and cache misses, and enables vector instructions.
//! This is the only unsafe code in the crate.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

/// A copy-on-write pointer.
///
/// [`Arc::make_mut`] needs a locked instruction to exclude weak references, and that instruction
/// waits for all earlier stores. This type has no weak references, so a load is enough.
#[derive(Clone)]
pub(crate) struct Shared<T>(Arc<T>);

impl<T: Clone> Shared<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }

    /// Returns the value for writing, after copying it if a clone shares it.
    #[inline(always)]
    pub(crate) fn make_mut(&mut self) -> &mut T {
        if Arc::strong_count(&self.0) != 1 {
            self.unshare();
        }
        // Pairs with the release by which another thread has dropped its clone.
        fence(Ordering::Acquire);
        // SAFETY: this is the only strong reference, and it is borrowed exclusively. The `Arc` is
        // private and never downgraded, so no other reference can appear.
        unsafe { &mut *Arc::as_ptr(&self.0).cast_mut() }
    }

    #[cold]
    #[inline(never)]
    fn unshare(&mut self) {
        *self = Self::new(T::clone(self));
    }

    /// Whether a clone shares the value.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) != 1
    }

    /// Returns the value, unless a clone shares it.
    pub(crate) fn into_inner(self) -> Option<T> {
        Arc::into_inner(self.0)
    }

    pub(crate) fn as_ptr(&self) -> *const T {
        Arc::as_ptr(&self.0)
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    #[inline(always)]
    fn deref(&self) -> &T {
        &self.0
    }
}

/// Starts loading the cache line at an address, which need not be valid.
#[inline(always)]
#[allow(clippy::not_unsafe_ptr_arg_deref, reason = "a prefetch does not dereference")]
pub fn prefetch(at: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch has no visible effect and cannot fault at any address. SSE is part of
        // x86_64.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(at.cast()) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

/// Runs `work`, compiled for AVX2 and POPCNT if the CPU has them. Only inlined code is compiled
/// that way, so mark the closure `#[inline(always)]`. Its result is the same on every CPU.
#[inline(always)]
pub fn vectorized<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        #[target_feature(enable = "avx2,popcnt")]
        fn with_avx2<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        // SAFETY: the CPU has both features.
        return unsafe { with_avx2(work) };
    }
    work()
}

/// For each of 32 lanes, sums two lookups for each of its bytes in `rows`. The low nibble selects
/// from the first half of the row's table, and the high nibble from the second half.
///
/// The sums are exact for up to 256 rows whose tables have no entry above 127.
#[inline]
pub fn sum_nibbles(rows: &[[u8; 32]], tables: &[[u8; 32]]) -> [u16; 32] {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has the feature.
        return unsafe { sum_nibbles_with_avx2(rows, tables) };
    }
    sum_nibbles_portably(rows, tables)
}

fn sum_nibbles_portably(rows: &[[u8; 32]], tables: &[[u8; 32]]) -> [u16; 32] {
    let mut sums = [0_u16; 32];
    for (row, table) in rows.iter().zip(tables) {
        for (sum, byte) in sums.iter_mut().zip(row) {
            let (low, high) = (usize::from(byte & 15), usize::from(byte >> 4));
            *sum = sum.wrapping_add(table[low].wrapping_add(table[16 + high]).into());
        }
    }
    sums
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn sum_nibbles_with_avx2(rows: &[[u8; 32]], tables: &[[u8; 32]]) -> [u16; 32] {
    use std::arch::x86_64::{
        __m128i, __m256i, _mm256_add_epi8, _mm256_add_epi16, _mm256_and_si256,
        _mm256_broadcastsi128_si256, _mm256_permute2x128_si256, _mm256_set1_epi8,
        _mm256_setzero_si256, _mm256_shuffle_epi8, _mm256_slli_epi16, _mm256_srli_epi16,
        _mm256_sub_epi16, _mm256_unpackhi_epi16, _mm256_unpacklo_epi16,
    };
    use std::mem::transmute;

    let (mask, mut pairs, mut odd) =
        (_mm256_set1_epi8(15), _mm256_setzero_si256(), _mm256_setzero_si256());
    for (row, table) in rows.iter().zip(tables) {
        prefetch(row.as_ptr().wrapping_add(2048));
        // SAFETY: the types have the same size, and all bit patterns are valid in them.
        let (row, [low, high]) = unsafe {
            (transmute::<[u8; 32], __m256i>(*row), transmute::<[u8; 32], [__m128i; 2]>(*table))
        };
        let look_up = |table, bytes| {
            _mm256_shuffle_epi8(_mm256_broadcastsi128_si256(table), _mm256_and_si256(bytes, mask))
        };
        let found = _mm256_add_epi8(look_up(low, row), look_up(high, _mm256_srli_epi16::<4>(row)));
        // A sum of 16 bits has an even lane, plus 256 times the odd one.
        pairs = _mm256_add_epi16(pairs, found);
        odd = _mm256_add_epi16(odd, _mm256_srli_epi16::<8>(found));
    }
    let even = _mm256_sub_epi16(pairs, _mm256_slli_epi16::<8>(odd));
    let (low, high) = (_mm256_unpacklo_epi16(even, odd), _mm256_unpackhi_epi16(even, odd));
    let sums = [
        _mm256_permute2x128_si256::<0x20>(low, high),
        _mm256_permute2x128_si256::<0x31>(low, high),
    ];
    // SAFETY: as above.
    unsafe { transmute::<[__m256i; 2], [u16; 32]>(sums) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_vector_instructions_give_the_portable_sums() {
        let mut state = 1_u32;
        let mut next = || {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            state.to_be_bytes()[0]
        };
        for count in [0, 1, 48, 255, 256] {
            let rows = Vec::from_iter((0..count).map(|_| [(); 32].map(|()| next())));
            let tables = Vec::from_iter((0..count).map(|_| [(); 32].map(|()| next() / 2)));
            assert_eq!(sum_nibbles(&rows, &tables), sum_nibbles_portably(&rows, &tables));
        }
        assert_eq!(sum_nibbles(&[[255; 32]; 256], &[[127; 32]; 256]), [256 * 254; 32]);
    }

    #[test]
    fn a_write_copies_the_value_only_while_it_is_shared() {
        let mut value = Shared::new(vec![1]);
        let clone = value.clone();
        value.make_mut().push(2);
        let address = value.as_ptr();
        drop(value.clone());
        value.make_mut().push(3);
        assert_eq!((&value[..], &clone[..], value.as_ptr()), (&[1, 2, 3][..], &[1][..], address));
    }
}
