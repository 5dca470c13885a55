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

#[cfg(test)]
mod tests {
    use super::*;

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
