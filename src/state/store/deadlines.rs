//! The store's clock, the expiry index, and queries on deadlines.

use std::collections::BTreeSet;
use std::ops::Bound;

use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::hasher::KeyHash;
use super::{Item, Store};

/// Memory per entry: two words in B-tree nodes that are three quarters full.
const ENTRY_BYTES: usize = 24;

/// The position of a store in the log, whose time decides expiry.
#[derive(Default)]
pub struct Clock {
    /// The last entry that was applied, or is applied now.
    pub(super) applied: LogIndex,
    /// Its log time.
    pub(super) time: LogTimeMs,
    /// The log time of the entry before it.
    previous_time: LogTimeMs,
    /// See [`Clock::suspended_at`].
    suspended_at: Option<LogTimeMs>,
}

impl Clock {
    /// Returns the log time of the entry before the one that is being applied.
    #[must_use]
    pub fn previous_time(&self) -> LogTimeMs {
        self.previous_time
    }

    /// Sets the index and log time of the entry about to be applied.
    #[inline]
    pub fn advance(&mut self, index: LogIndex, time: LogTimeMs) {
        self.applied = index;
        self.previous_time = self.time;
        self.time = self.time.max(time);
    }

    /// Sets the log time back.
    pub(crate) fn rewind(&mut self, time: LogTimeMs) {
        self.time = self.time.min(time);
    }

    /// Sets the store's time to 0 within an entry, so that expired keys exist again.
    pub(crate) fn suspend_expiry(&mut self) {
        self.suspended_at.get_or_insert(std::mem::take(&mut self.time));
    }

    /// Returns to the log time of the entry.
    pub(crate) fn resume_expiry(&mut self) {
        self.time = self.suspended_at.take().unwrap_or(self.time);
    }

    /// Returns the log time of the entry while expiry is suspended.
    #[inline]
    pub(crate) fn suspended_at(&self) -> Option<LogTimeMs> {
        self.suspended_at
    }

    /// Whether an item has expired at the state's log time and awaits removal. Never true for a
    /// lease, which lasts until an entry removes it.
    #[inline]
    #[must_use]
    pub fn is_due(&self, item: &Item) -> bool {
        item.own_deadline().is_some_and(|deadline| deadline <= self.time)
    }
}

/// A deadline and a key hash as one number, which compares without a branch. The latest deadline
/// sorts first: a B-tree node is searched from its start, and most new deadlines are the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry(u128);

impl Entry {
    #[inline]
    fn new((deadline, hash): (LogTimeMs, KeyHash)) -> Entry {
        Entry(!(u128::from(deadline.0) << u64::BITS | u128::from(hash.0)))
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "it takes each half")]
    fn parts(&self) -> (LogTimeMs, KeyHash) {
        (LogTimeMs((!self.0 >> u64::BITS) as u64), KeyHash(!self.0 as u64))
    }
}

/// The deadlines of all items, sorted. Items are identified by key hash, so two keys with the same
/// hash and deadline share an entry, and the second is only removed when it is written again. It
/// still expires on time, because every access checks the deadline.
#[derive(Debug, Default)]
pub struct Deadlines {
    entries: BTreeSet<Entry>,
    /// The entries up to this one are those of frozen items, which must not be removed.
    skipped: Option<(LogTimeMs, KeyHash)>,
    /// Number of insertions since the counter was last taken.
    inserted: usize,
}

impl Deadlines {
    pub(super) fn insert(&mut self, deadline: LogTimeMs, hash: KeyHash) {
        self.inserted += 1;
        self.entries.insert(Entry::new((deadline, hash)));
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
        let end = self.skipped.map(Entry::new).map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.entries.range((Bound::Unbounded, end)).rev().map(Entry::parts);
        entries.take_while(move |(deadline, _)| *deadline <= time)
    }

    /// Returns the earliest deadline that is not skipped.
    #[inline]
    pub fn first_unskipped(&self) -> Option<LogTimeMs> {
        match self.skipped {
            None => self.first(),
            Some(_) => self.unskipped(LogTimeMs(u64::MAX)).next().map(|(deadline, _)| deadline),
        }
    }

    pub(super) fn remove(&mut self, deadline: LogTimeMs, hash: KeyHash) {
        self.entries.remove(&Entry::new((deadline, hash)));
    }

    /// Moves, adds or removes the entry of a key whose deadline was `former`.
    #[inline(always)]
    pub(super) fn replace(
        &mut self,
        hash: KeyHash,
        former: Option<LogTimeMs>,
        deadline: Option<LogTimeMs>,
    ) {
        if former != deadline {
            former.into_iter().for_each(|former| self.remove(former, hash));
            deadline.into_iter().for_each(|deadline| self.insert(deadline, hash));
        }
    }

    pub(super) fn extend(&mut self, others: impl IntoIterator<Item = (LogTimeMs, KeyHash)>) {
        self.entries.extend(others.into_iter().map(Entry::new));
    }

    pub(super) fn take_in(&mut self, others: Deadlines) {
        self.entries.extend(others.entries);
    }

    /// Returns the number of deadlines.
    #[must_use]
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the earliest deadline.
    #[inline]
    pub fn first(&self) -> Option<LogTimeMs> {
        self.entries.last().map(|entry| entry.parts().0)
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
        self.entries.range(..=Entry::new(later)).next_back().map(|entry| entry.parts().0)
    }

    /// Returns the entries that have expired at `time`, earliest first.
    pub(super) fn due(&self, time: LogTimeMs) -> impl Iterator<Item = (LogTimeMs, KeyHash)> {
        let entries = self.entries.iter().rev().map(Entry::parts);
        entries.take_while(move |(deadline, _)| *deadline <= time)
    }

    /// Returns the approximate allocated bytes.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES
    }

    /// How many deadlines were set since the last call.
    #[inline]
    pub fn take_inserted(&mut self) -> usize {
        std::mem::take(&mut self.inserted)
    }
}

/// Finds the keys, hash fields and leases that expire.
#[derive(Clone, Copy)]
pub struct Expiry<'a> {
    pub(super) store: &'a Store,
}

impl<'a> Expiry<'a> {
    /// Whether any key or hash field has a TTL.
    #[inline]
    #[must_use]
    pub fn has_deadlines(self) -> bool {
        !self.store.deadlines.is_empty() || self.store.field_expiry.bytes() > 0
    }

    /// Whether a key or a hash field expires after the state's log time and no later than `time`.
    #[inline]
    #[must_use]
    pub fn ends_by(self, time: LogTimeMs) -> bool {
        self.store.deadlines.next_after(self.store.time()).is_some_and(|deadline| deadline <= time)
            || self.store.field_expiry.has_expired(time)
    }

    /// Returns the items that have expired at `time` and are not removed yet, earliest first.
    pub fn due_items(self, time: LogTimeMs) -> impl Iterator<Item = &'a Item> {
        let due = self.store.table.prefetched(self.store.deadlines.due(time));
        due.filter_map(move |(deadline, hash)| self.item_with(deadline, hash))
    }

    /// Returns one in `stride` items with a deadline, after the first `skipped`.
    pub fn sample(self, skipped: usize, stride: usize) -> impl Iterator<Item = &'a Item> {
        let entries = self.store.deadlines.due(LogTimeMs(u64::MAX)).skip(skipped).step_by(stride);
        let entries = self.store.table.prefetched(entries);
        entries.filter_map(move |(deadline, hash)| self.item_with(deadline, hash))
    }

    fn item_with(self, deadline: LogTimeMs, hash: KeyHash) -> Option<&'a Item> {
        let is_it = |item: &&Item| {
            item.own_deadline() == Some(deadline) && !self.store.databases.is_flushed(item)
        };
        self.store.table.items_with(hash).find(is_it)
    }

    /// Returns the keys and the leases that have expired at their `times` and may be removed, each
    /// earliest first. Frozen ones count towards `visited_max`.
    pub fn removable(
        self,
        times: [Option<LogTimeMs>; 2],
        visited_max: usize,
    ) -> [impl Iterator<Item = &'a Item>; 2] {
        let Store { deadlines, leases, table, slots, .. } = self.store;
        let indexes = [(deadlines, times[0], false), (&leases.ends, times[1], true)];
        indexes.map(|(index, time, are_leases)| {
            let due = time.into_iter().flat_map(|time| index.unskipped(time)).take(visited_max);
            let items =
                table.prefetched(due).filter_map(move |(deadline, hash)| match are_leases {
                    true => self.lease_with(deadline, hash),
                    false => self.item_with(deadline, hash),
                });
            items.filter(move |item| !slots.is_frozen(item.database(), item.key()))
        })
    }

    /// Returns the earliest deadline of a key or a lease, unless that is known to be frozen.
    #[inline]
    #[must_use]
    pub fn first_end(self) -> Option<LogTimeMs> {
        let (key, lease) =
            (self.store.deadlines.first_unskipped(), self.store.leases.ends.first_unskipped());
        key.into_iter().chain(lease).chain(self.store.field_expiry.first()).min()
    }

    /// Returns the items of leases whose deadline is not after `time`, the earliest first.
    pub fn due_leases(self, time: LogTimeMs) -> impl Iterator<Item = &'a Item> {
        let due = self.store.leases.ends.due(time);
        due.filter_map(move |(deadline, hash)| self.lease_with(deadline, hash))
    }

    fn lease_with(self, deadline: LogTimeMs, hash: KeyHash) -> Option<&'a Item> {
        let mut items = self.store.table.items_with(hash);
        items.find(|item| item.database() == LEASES && item.deadline() == Some(deadline))
    }
}
