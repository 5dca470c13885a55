//! Lets a loop use instructions that the oldest x86-64 CPUs do not have.

/// Runs `work`, compiled for AVX2 and POPCNT if the CPU has them. Only inlined code is compiled
/// that way, so mark the closure `#[inline(always)]`. Its result is the same on every CPU.
#[inline(always)]
pub(super) fn vectorized<R>(work: impl FnOnce() -> R) -> R {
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
