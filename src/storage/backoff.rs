//! Exponential backoff for speculative waits.

/// If every wait misses, one opportunity in 2 to the power of this is tried.
const MISSES_MAX: u32 = 7;

/// The outcome of recent waits.
#[derive(Debug, Default)]
pub struct Backoff {
    /// Rises with a miss, and falls half as fast with a hit.
    misses: u32,
    /// Opportunities still to skip.
    skips: u32,
}

impl Backoff {
    /// Whether to skip this opportunity.
    pub fn skips(&mut self) -> bool {
        let skips = self.skips > 0;
        self.skips -= u32::from(skips);
        skips
    }

    /// Records a successful wait.
    pub fn hit(&mut self) {
        self.misses = self.misses.saturating_sub(1);
    }

    /// Records a wait that timed out.
    pub fn miss(&mut self) {
        self.skips = (1 << self.misses) - 1;
        self.misses = (self.misses + 2).min(MISSES_MAX);
    }
}
