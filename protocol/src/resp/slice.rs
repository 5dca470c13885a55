//! A command on very many keys is run a slice at a time, so that a node serves its peers meanwhile.

use std::ops::Range;

/// How much of a command is run at once, and how far it has come. Most commands do not ask, and
/// are whole in their first slice.
#[derive(Clone, Copy, Debug)]
pub struct Slice {
    /// Invariant: above 0.
    steps_max: usize,
    /// Steps of the earlier slices; 0 unless a command is midway.
    done: usize,
    /// What these have counted; 0 unless a command is midway.
    count: u64,
}

impl Slice {
    /// All of a command at once.
    pub const WHOLE: Slice = Slice { steps_max: usize::MAX, done: 0, count: 0 };

    /// From now on a slice is of so many keys, and at least of one.
    pub fn set_keys_max(&mut self, keys: usize) {
        self.steps_max = keys.max(1);
    }

    /// How many keys a slice has.
    #[inline]
    #[must_use]
    pub fn keys_max(&self) -> usize {
        self.steps_max
    }

    /// Whether a command is begun and not finished. What it has replied so far means nothing.
    #[inline]
    #[must_use]
    pub fn is_midway(&self) -> bool {
        self.done > 0
    }

    /// Those of a command's `steps`, one for each key, that are to be taken now.
    #[inline]
    pub(super) fn take(&mut self, steps: usize) -> Range<usize> {
        let (start, end) = (self.done, steps.min(self.done.saturating_add(self.steps_max)));
        self.done = if end < steps { end } else { 0 };
        start..end
    }

    /// The command needs no further steps.
    pub(super) fn finish(&mut self) {
        self.done = 0;
    }

    /// Adds what this slice has counted to what the earlier ones have, and answers the sum.
    #[inline]
    pub(super) fn sum(&mut self, count: usize) -> u64 {
        let sum = self.count + count as u64;
        self.count = if self.is_midway() { sum } else { 0 };
        sum
    }
}
