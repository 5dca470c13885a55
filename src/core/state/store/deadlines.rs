//! Which keys end when.

use std::collections::BTreeSet;

use kvorum_protocol::LogTimeMs;

use super::hasher::KeyHash;

/// What a key with a deadline costs here: two words in nodes that are three quarters full.
const ENTRY_BYTES: usize = 24;

/// The deadlines of all items, in order. An item is named by the hash of its key: two keys of one
/// hash and one deadline would share an entry, and the second of them would only be removed when it
/// is written again. It ends on time all the same, because every access compares the deadline.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    entries: BTreeSet<(LogTimeMs, KeyHash)>,
    /// How many were inserted since this was last taken.
    pub(super) inserted: usize,
}

impl Deadlines {
    pub(super) fn insert(&mut self, deadline: LogTimeMs, hash: KeyHash) {
        self.inserted += 1;
        self.entries.insert((deadline, hash));
    }

    pub(super) fn remove(&mut self, deadline: LogTimeMs, hash: KeyHash) {
        self.entries.remove(&(deadline, hash));
    }

    pub(super) fn extend(&mut self, others: impl IntoIterator<Item = (LogTimeMs, KeyHash)>) {
        self.entries.extend(others);
    }

    pub(super) fn take_in(&mut self, others: Deadlines) {
        self.entries.extend(others.entries);
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The earliest one.
    pub(super) fn first(&self) -> Option<LogTimeMs> {
        self.entries.first().map(|(deadline, _)| *deadline)
    }

    /// The earliest one after `time`.
    #[inline]
    pub(super) fn next_after(&self, time: LogTimeMs) -> Option<LogTimeMs> {
        let first = (LogTimeMs(time.0.saturating_add(1)), KeyHash(0));
        self.entries.range(first..).next().map(|(deadline, _)| *deadline)
    }

    /// Those that are due at `time`, the earliest first.
    pub(super) fn due(&self, time: LogTimeMs) -> impl Iterator<Item = (LogTimeMs, KeyHash)> {
        self.entries.iter().copied().take_while(move |(deadline, _)| *deadline <= time)
    }

    /// Bytes asked of the allocator, about.
    pub(super) fn bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES
    }
}
