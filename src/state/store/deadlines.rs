//! The expiry index.

use std::collections::BTreeSet;
use std::ops::Bound;

use kvorum_protocol::LogTimeMs;

use super::hasher::KeyHash;

/// Memory per entry: two words in B-tree nodes that are three quarters full.
const ENTRY_BYTES: usize = 24;

/// The deadlines of all items, sorted. Items are identified by key hash, so two keys with the same
/// hash and deadline share an entry, and the second is only removed when it is written again. It
/// still expires on time, because every access checks the deadline.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    entries: BTreeSet<(LogTimeMs, KeyHash)>,
    /// The entries up to this one are those of frozen items, which must not be removed.
    skipped: Option<(LogTimeMs, KeyHash)>,
    /// Number of insertions since the counter was last taken.
    pub(super) inserted: usize,
}

impl Deadlines {
    pub(super) fn insert(&mut self, deadline: LogTimeMs, hash: KeyHash) {
        self.inserted += 1;
        self.entries.insert((deadline, hash));
        self.skipped.take_if(|(last, _)| deadline <= *last);
    }

    /// Leaves the entries up to `last` out of [`unskipped`](Deadlines::unskipped).
    pub(super) fn skip_through(&mut self, last: (LogTimeMs, KeyHash)) {
        self.skipped = Some(last);
    }

    /// Reverts [`skip_through`](Deadlines::skip_through).
    pub(super) fn rewind(&mut self) {
        self.skipped = None;
    }

    /// Like [`due`](Deadlines::due), without the skipped entries.
    pub(super) fn unskipped(&self, time: LogTimeMs) -> impl Iterator<Item = (LogTimeMs, KeyHash)> {
        let start = self.skipped.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.entries.range((start, Bound::Unbounded)).copied();
        entries.take_while(move |(deadline, _)| *deadline <= time)
    }

    /// Returns the earliest deadline that is not skipped.
    #[inline]
    pub(super) fn first_unskipped(&self) -> Option<LogTimeMs> {
        match self.skipped {
            None => self.first(),
            Some(_) => self.unskipped(LogTimeMs(u64::MAX)).next().map(|(deadline, _)| deadline),
        }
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

    /// Returns the earliest deadline.
    pub(super) fn first(&self) -> Option<LogTimeMs> {
        self.entries.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the earliest deadline after `time`.
    #[inline]
    pub(super) fn next_after(&self, time: LogTimeMs) -> Option<LogTimeMs> {
        // Usually no key has expired, and the first entry is found without comparisons.
        let first = self.first()?;
        if first > time {
            return Some(first);
        }
        let later = (LogTimeMs(time.0.saturating_add(1)), KeyHash(0));
        self.entries.range(later..).next().map(|(deadline, _)| *deadline)
    }

    /// Returns the entries that have expired at `time`, earliest first.
    pub(super) fn due(&self, time: LogTimeMs) -> impl Iterator<Item = (LogTimeMs, KeyHash)> {
        self.entries.iter().copied().take_while(move |(deadline, _)| *deadline <= time)
    }

    /// Returns the approximate allocated bytes.
    pub(super) fn bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES
    }
}
