//! Remembers the scripts whose recent entries have all written, so that they skip the dry run.
//! This differs between nodes, and affects only whether a node logs a request.

use std::cell::Cell;

/// The number of consecutive entries after which a script counts as one that always writes.
const LENGTH_MIN: u8 = 8;

/// The hash of a script's name, and the length of its streak.
#[derive(Default)]
pub(crate) struct WriteStreaks([Cell<(usize, u8)>; 32]);

impl WriteStreaks {
    fn slot(&self, name: &[u8]) -> (&Cell<(usize, u8)>, usize, u8) {
        let bytes = name.iter().rev().take(8);
        let hash = bytes.fold(0_usize, |hash, it| hash.wrapping_mul(31) ^ usize::from(*it));
        let slot = &self.0[hash % self.0.len()];
        (slot, hash, if slot.get().0 == hash { slot.get().1 } else { 0 })
    }

    pub fn note(&self, name: &[u8], has_written: bool) {
        let (slot, hash, length) = self.slot(name);
        slot.set((hash, if has_written { length.saturating_add(1) } else { 0 }));
    }

    pub fn always_writes(&self, name: &[u8]) -> bool {
        self.slot(name).2 >= LENGTH_MIN
    }
}
