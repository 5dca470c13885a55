//! Splits a command on many keys into slices, so that the node can serve its peers in between.

use std::ops::Range;

/// The slice size and progress of a command. Most commands ignore it and finish in one slice.
#[derive(Clone, Copy, Debug)]
pub struct Slice {
    /// Invariant: above 0.
    steps_max: usize,
    /// Steps of the earlier slices; 0 unless a command is midway.
    done: usize,
    /// The total count of the earlier slices; 0 unless a command is midway.
    count: u64,
}

impl Slice {
    /// All of a command at once.
    pub const WHOLE: Slice = Slice { steps_max: usize::MAX, done: 0, count: 0 };

    /// Sets the number of keys per slice, which is at least 1.
    pub fn set_keys_max(&mut self, keys: usize) {
        self.steps_max = keys.max(1);
    }

    /// Returns the number of keys per slice.
    #[inline]
    #[must_use]
    pub fn keys_max(&self) -> usize {
        self.steps_max
    }

    /// Returns whether a command has started but not finished. Its reply so far is meaningless.
    #[inline]
    #[must_use]
    pub fn is_midway(&self) -> bool {
        self.done > 0
    }

    /// Returns the range of a command's `steps`, one per key, to execute now.
    #[inline]
    pub fn take(&mut self, steps: usize) -> Range<usize> {
        let (start, end) = (self.done, steps.min(self.done.saturating_add(self.steps_max)));
        self.done = if end < steps { end } else { 0 };
        start..end
    }

    /// The command needs no further steps.
    pub fn finish(&mut self) {
        self.done = 0;
    }

    /// Adds this slice's count to that of the earlier slices, and returns the sum.
    #[inline]
    pub fn sum(&mut self, count: usize) -> u64 {
        let sum = self.count + count as u64;
        self.count = if self.is_midway() { sum } else { 0 };
        sum
    }
}
