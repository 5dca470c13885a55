//! Copies of purged changes, for the reads and watches that are in progress on this node.
//!
//! All nodes purge the same records in the same entry, whatever their clients are reading. These
//! copies are not part of the replicated state, and no entry reads them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow};

use super::index::Key;
use super::records::ChangeId;
use super::{Change, Keyspace, Storage, View};
use crate::KeyRange;
use crate::limits::PURGED_MAX;

/// The approximate memory of a copy besides its record and its key.
const COPY_BYTES: usize = 192;

/// The copies, which are added and released in the order in which their values were replaced.
#[derive(Debug, Default)]
pub(super) struct Retained {
    /// The oldest revision of which no value and no change is lost.
    oldest: i64,
    /// The oldest revision that a reader needs.
    wanted: i64,
    bytes: usize,
    bytes_max: usize,
    /// For each change, the change whose value it has replaced.
    replaced: BTreeMap<ChangeId, ChangeId>,
    records: BTreeMap<ChangeId, Box<[u8]>>,
    /// The values of each key, the oldest first, each with the revision that has replaced it.
    values: BTreeMap<Key, VecDeque<(ChangeId, i64)>>,
}

impl Retained {
    /// Returns the state of a keyspace that has no history before a revision.
    pub(super) fn starting_at(oldest: i64) -> Retained {
        Retained { oldest, ..Retained::default() }
    }

    /// Copies the value `replaced`, which is about to be purged, if a reader needs it.
    pub(super) fn add(&mut self, storage: &dyn Storage, change: &Change<'_>, replaced: ChangeId) {
        if change.id.revision < self.wanted || self.bytes_max == 0 {
            self.oldest = self.oldest.max(change.id.revision + 1);
            return;
        }
        for id in [replaced].into_iter().chain(change.is_deletion().then_some(change.id)) {
            let record = storage.record(&id.name()).expect("it is not purged yet");
            self.bytes += record.len() + change.key.len() + COPY_BYTES;
            self.records.insert(id, record.into());
        }
        self.values.entry(change.key.into()).or_default().push_back((replaced, change.id.revision));
        self.replaced.insert(change.id, replaced);
        while self.bytes > self.bytes_max {
            self.release_first();
        }
    }

    fn release_first(&mut self) {
        let (id, replaced) = self.replaced.pop_first().expect("there is a copy");
        self.oldest = self.oldest.max(id.revision + 1);
        let key = Key::from(self.find(replaced).expect("the value was copied").key);
        let deletion = self.find(id).is_some_and(|it| it.is_deletion()).then_some(id);
        for id in [replaced].into_iter().chain(deletion) {
            let record = self.records.remove(&id).expect("it was just found");
            self.bytes -= record.len() + key.len() + COPY_BYTES;
        }
        let values = self.values.get_mut(&key).expect("the value was listed");
        values.pop_front();
        if values.is_empty() {
            self.values.remove(&key);
        }
    }

    fn find(&self, id: ChangeId) -> Option<Change<'_>> {
        Change::decode(id, self.records.get(&id)?)
    }

    /// Yields the keys of a range, each with its value at a revision if that is among the copies.
    fn values_at(
        &self,
        range: KeyRange<'_>,
        revision: i64,
    ) -> impl DoubleEndedIterator<Item = (&Key, Option<ChangeId>)> {
        let bounds = (Bound::Included(range.start), range.end);
        let keys = (!range.is_empty()).then(|| self.values.range::<[u8], _>(bounds));
        keys.into_iter().flatten().map(move |(key, values)| {
            let value = values.get(values.partition_point(|(_, until)| *until <= revision));
            (key, value.map(|(id, _)| *id).filter(|id| id.revision <= revision))
        })
    }
}

impl Keyspace {
    /// Keeps the history from `revision` on readable after a compaction, in at most `bytes_max` of
    /// additional memory. Releases some older copies, and returns whether more of them remain.
    pub fn retain(&mut self, revision: i64, bytes_max: usize) -> bool {
        let retained = &mut self.retained;
        retained.wanted = revision;
        retained.bytes_max = bytes_max;
        for _ in 0..PURGED_MAX {
            if retained.replaced.first_key_value().is_none_or(|(id, _)| id.revision >= revision) {
                return false;
            }
            retained.release_first();
        }
        true
    }
}

impl<'a> View<'a> {
    /// Returns the oldest revision that a read or a watch in progress can still use on this node.
    /// It is not above the compacted one.
    #[must_use]
    pub fn oldest(&self) -> i64 {
        self.keyspace.retained.oldest
    }

    /// Returns the approximate memory of the [retained](Keyspace::retain) history.
    #[must_use]
    pub fn retained_bytes(&self) -> usize {
        self.keyspace.retained.bytes
    }

    /// Looks a change up, which may be purged.
    pub(super) fn find(&self, id: ChangeId) -> Option<Change<'a>> {
        Change::find(self.storage, id).or_else(|| self.keyspace.retained.find(id))
    }

    /// Returns the value that a change has replaced.
    pub(super) fn previous(&self, change: &Change<'_>) -> Option<Change<'a>> {
        match self.keyspace.retained.replaced.get(&change.id) {
            Some(id) => self.find(*id),
            None => self.get(change.key, change.id.revision - 1),
        }
    }

    /// Visits at least the keys of a range that exist at a revision, each with its value then.
    pub(super) fn visit_values<B>(
        &self,
        range: KeyRange<'_>,
        revision: i64,
        is_descending: bool,
        each: &mut impl FnMut(&Key, Option<ChangeId>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let Keyspace { index, retained, .. } = self.keyspace;
        if revision >= self.compacted() {
            return index.visit(range, revision, is_descending, &mut |key, history| {
                each(key, history.at(revision))
            });
        }
        let mut copies = retained.values_at(range, revision);
        let next = || if is_descending { copies.next_back() } else { copies.next() };
        let mut copies = std::iter::from_fn(next).peekable();
        index.visit(range, revision, is_descending, &mut |key, history| {
            let precedes = |other: &Key| if is_descending { other > key } else { other < key };
            while let Some((other, id)) = copies.next_if(|(other, _)| precedes(other)) {
                each(other, id)?;
            }
            let copy = copies.next_if(|(other, _)| *other == key).and_then(|(_, id)| id);
            each(key, history.at(revision).or(copy))
        })?;
        copies.try_for_each(|(key, id)| each(key, id))
    }
}
