//! Waiting that may be in vain is tried ever more rarely while it is.

/// Where waiting is always in vain, one occasion in 2 to the power of this tries it.
const MISSES_MAX: u32 = 7;

/// What has come of the last attempts.
#[derive(Debug, Default)]
pub struct Backoff {
    /// Rises with a miss, and falls half as fast with a hit.
    misses: u32,
    /// So many more occasions are passed over.
    skips: u32,
}

impl Backoff {
    /// Whether this occasion is passed over.
    pub fn skips(&mut self) -> bool {
        let skips = self.skips > 0;
        self.skips -= u32::from(skips);
        skips
    }

    /// What was waited for has come.
    pub fn hit(&mut self) {
        self.misses = self.misses.saturating_sub(1);
    }

    /// It has not come in time.
    pub fn miss(&mut self) {
        self.skips = (1 << self.misses) - 1;
        self.misses = (self.misses + 2).min(MISSES_MAX);
    }
}
