//! An upper bound for the last change under any prefix, in constant memory.
//!
//! It gives a prefix its first index. Members that were running at that change agree on it, however
//! late each of them is first asked.

/// Directories share slots, which can only make a bound later.
const SLOTS: usize = 1 << 16;

/// The deepest level that is recorded.
const LEVELS_MAX: usize = 4;

/// The last change in each directory of the keys.
pub(crate) struct Directories {
    slots: Box<[u64]>,
    /// The last change of any key.
    last: u64,
    /// The last change of unknown keys.
    floor: u64,
}

impl Default for Directories {
    fn default() -> Directories {
        Directories { slots: vec![0; SLOTS].into(), last: 0, floor: 0 }
    }
}

/// Returns the slots of the directories that contain a key or a prefix.
fn slots_of(name: &[u8]) -> impl Iterator<Item = usize> {
    let ends = memchr::memchr_iter(b'/', name).take(LEVELS_MAX);
    ends.map(|end| crc32fast::hash(&name[..end]) as usize % SLOTS)
}

impl Directories {
    /// Records the change of a key, or without one that of all keys.
    pub(crate) fn mark(&mut self, version: u64, key: Option<&[u8]>) {
        self.last = self.last.max(version);
        match key {
            Some(key) => slots_of(key).for_each(|at| self.slots[at] = self.slots[at].max(version)),
            None => self.floor = self.floor.max(version),
        }
    }

    /// Returns an index after which no key with a prefix has changed.
    pub(crate) fn bound(&self, prefix: &[u8]) -> u64 {
        slots_of(prefix).map(|at| self.slots[at]).fold(self.last, u64::min).max(self.floor)
    }
}
