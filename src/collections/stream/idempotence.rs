//! The idempotent IDs with which a stream detects that a producer repeats an entry.
//!
//! An ID expires a fixed duration after the time in its entry's id. An expired ID is invisible at
//! once, and later additions to the stream remove it.

use std::ops::Range;

use super::records::{Tag, number_at, numbers};
use super::{NAME_BYTES_MAX, Stream, StreamId};
use crate::Invalid;
use crate::tree::{Tree, prefix};

const SETTINGS_BYTES: usize = 32;
const ID_BYTES: usize = 16;

/// The most expired IDs that one addition removes, so that none causes a pause.
const REMOVALS_MAX: usize = 16;

/// The settings and the counters of a stream's idempotent IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Idempotence {
    /// How long an ID is kept, in seconds.
    pub duration_s: u64,
    /// The most IDs that are kept for each producer.
    pub ids_max: u64,
    /// The number of IDs ever added.
    pub added: u64,
    /// The number of repetitions ever detected.
    pub duplicates: u64,
}

impl Default for Idempotence {
    fn default() -> Self {
        Self { duration_s: 100, ids_max: 100, added: 0, duplicates: 0 }
    }
}

impl Idempotence {
    /// The upper bound of `duration_s`, as in Redis.
    pub const DURATION_MAX_S: u64 = 86_400;
    /// The upper bound of `ids_max`, as in Redis.
    pub const IDS_MAX: u64 = 10_000;

    /// Returns the duration and the limit, without the counters.
    pub fn settings(self) -> [u64; 2] {
        [self.duration_s, self.ids_max]
    }

    /// Returns the smallest entry id whose idempotent ID has not expired at a time.
    pub fn first_live(self, now_ms: u64) -> StreamId {
        StreamId { ms: now_ms.saturating_add(1).saturating_sub(1000 * self.duration_s), seq: 0 }
    }

    pub(super) fn check(record: &[u8]) -> Result<(), Invalid> {
        if record.len() != SETTINGS_BYTES {
            return Err(Invalid::LENGTH);
        }
        let Self { duration_s, ids_max, .. } = Self::decode(record);
        let is_valid = (1..=Self::DURATION_MAX_S).contains(&duration_s)
            && (1..=Self::IDS_MAX).contains(&ids_max);
        is_valid.then_some(()).ok_or(Invalid::LIMIT)
    }

    pub(super) fn decode(record: &[u8]) -> Self {
        let [duration_s, ids_max, added, duplicates] = [0, 1, 2, 3].map(|at| number_at(record, at));
        Self { duration_s, ids_max, added, duplicates }
    }

    pub(super) fn encode(self) -> [u8; SETTINGS_BYTES] {
        numbers(&[self.duration_s, self.ids_max, self.added, self.duplicates])
    }
}

/// The name under which a producer has added an entry. The entry may have been removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotentId<'a> {
    /// The producer, of at most [`NAME_BYTES_MAX`] bytes.
    pub producer: &'a [u8],
    /// The name, which is unique for the producer and has the same limit.
    pub name: &'a [u8],
    /// The id of the entry.
    pub entry: StreamId,
}

impl<'a> IdempotentId<'a> {
    /// Returns `None` for a malformed record.
    pub(super) fn decode(record: &'a [u8]) -> Option<Self> {
        let (entry, rest) = record.split_first_chunk()?;
        let (producer, rest) = split_name(rest)?;
        let (name, []) = split_name(rest)? else { return None };
        Some(Self { producer, name, entry: StreamId::from_bytes(*entry) })
    }

    fn of_producer(record: &'a [u8]) -> Self {
        let decode = || {
            let (producer, rest) = split_name(record)?;
            let (entry, name) = rest.split_first_chunk()?;
            Some(Self { producer, name: split_name(name)?.0, entry: StreamId::from_bytes(*entry) })
        };
        decode().expect("the index has only its own records")
    }

    /// Returns its record in each of the [`Ids::trees`].
    fn records(self) -> [Vec<u8>; 3] {
        let (producer, name) = (with_length(self.producer), with_length(self.name));
        let (p, n, e) = (&producer[..], &name[..], &self.entry.to_bytes()[..]);
        [[e, p, n].concat(), [p, e, n].concat(), [p, n, e].concat()]
    }
}

/// The state of a stream that has used idempotent IDs. Each tree has all IDs, ordered as bytes.
#[derive(Clone, Default)]
pub(super) struct Ids {
    pub(super) idempotence: Idempotence,
    /// The entry id, the producer and the name. These are the records.
    pub(super) by_age: Tree,
    /// The producer, the entry id and the name.
    by_producer: Tree,
    /// The producer, the name and the entry id.
    by_name: Tree,
    /// The bytes of the records.
    pub(super) bytes: u64,
}

impl Ids {
    pub(super) fn trees(&mut self) -> [&mut Tree; 3] {
        [&mut self.by_age, &mut self.by_producer, &mut self.by_name]
    }

    fn find(&self, producer: &[u8], name: &[u8]) -> Option<StreamId> {
        let key = [with_length(producer), with_length(name)].concat();
        let entry = self.by_name.get(rank_of(&self.by_name, &key))?.strip_prefix(&key[..])?;
        entry.try_into().ok().map(StreamId::from_bytes)
    }

    /// Returns the ranks in `by_producer` of a producer's IDs from an entry id on.
    fn ranks(&self, producer: &[u8], first: StreamId) -> Range<usize> {
        let producer = with_length(producer);
        let rank = |rest: &[u8]| rank_of(&self.by_producer, &[&producer, rest].concat());
        // No name has a length that starts with this byte.
        rank(&first.to_bytes())..rank(&[u8::MAX; ID_BYTES + 1])
    }
}

impl Stream {
    /// Returns `None` if the stream has never had an idempotent ID or a setting for them.
    #[inline]
    pub fn idempotence(&self) -> Option<Idempotence> {
        self.ids().map(|ids| ids.idempotence)
    }

    /// Returns the number of idempotent IDs, including those that have expired.
    pub fn idempotent_id_count(&self) -> usize {
        self.ids().map_or(0, |ids| ids.by_age.len())
    }

    /// Returns the entry that a producer has added under a name, unless that ID has expired.
    pub fn entry_named(&self, producer: &[u8], name: &[u8], now_ms: u64) -> Option<StreamId> {
        let ids = self.ids()?;
        ids.find(producer, name).filter(|entry| *entry >= ids.idempotence.first_live(now_ms))
    }

    /// Returns each producer with its IDs from an entry id on, oldest first. It may have none.
    pub fn producers(
        &self,
        first: StreamId,
    ) -> impl Iterator<Item = (&[u8], impl ExactSizeIterator<Item = IdempotentId<'_>>)> {
        let mut rank = 0;
        std::iter::from_fn(move || {
            let ids = self.ids()?;
            let producer = IdempotentId::of_producer(ids.by_producer.get(rank)?).producer;
            let ranks = ids.ranks(producer, first);
            rank = ranks.end;
            Some((producer, ids.by_producer.range(ranks).map(IdempotentId::of_producer)))
        })
    }

    /// Replaces the settings, which must be within their bounds, and the counters.
    pub fn set_idempotence(&mut self, new: Idempotence) {
        if let Some(old) = self.idempotence() {
            self.summary -= Tag::Idempotence.summary(&old.encode());
        }
        self.summary += Tag::Idempotence.summary(&new.encode());
        self.extras.get_or_insert_default().ids.get_or_insert_default().idempotence = new;
    }

    /// Adds and counts an ID. It replaces one of the same name, or else the oldest of a producer
    /// that has reached the limit.
    pub fn add_idempotent_id(&mut self, id: IdempotentId<'_>) {
        let old = self.idempotence().unwrap_or_default();
        self.set_idempotence(Idempotence { added: old.added.saturating_add(1), ..old });
        let replaced = self.ids().and_then(|ids| {
            let ranks = ids.ranks(id.producer, StreamId::MIN);
            let replaced = match ids.find(id.producer, id.name) {
                Some(entry) => IdempotentId { entry, ..id },
                None if (ranks.len() as u64) < old.ids_max => return None,
                None => IdempotentId::of_producer(ids.by_producer.get(ranks.start)?),
            };
            Some(replaced.records())
        });
        replaced.into_iter().for_each(|records| self.remove_id_records(&records));
        self.insert_id(id);
    }

    /// Removes some of the IDs that have expired.
    #[inline]
    pub fn remove_expired_ids(&mut self, now_ms: u64) {
        if let Some(idempotence) = self.idempotence() {
            self.remove_ids_before(idempotence.first_live(now_ms));
        }
    }

    fn remove_ids_before(&mut self, first: StreamId) {
        for _ in 0..REMOVALS_MAX {
            let oldest = self.ids().and_then(|ids| IdempotentId::decode(ids.by_age.get(0)?));
            let Some(oldest) = oldest.filter(|it| it.entry < first) else { return };
            self.remove_id_records(&oldest.records());
        }
    }

    /// Removes all IDs, and keeps the settings and the counters.
    pub fn clear_idempotent_ids(&mut self) {
        let Some(ids) = self.extras.as_mut().and_then(|it| it.ids.as_mut()) else { return };
        for record in ids.by_age.range(0..ids.by_age.len()) {
            self.summary -= Tag::IdempotentId.summary(record);
        }
        *ids = Ids { idempotence: ids.idempotence, ..Ids::default() };
    }

    /// Adds an ID from an untrusted source, after the settings.
    pub(super) fn load_id(&mut self, id: IdempotentId<'_>) -> Result<(), Invalid> {
        if self.ids().ok_or(Invalid::REFERENCE)?.find(id.producer, id.name).is_some() {
            return Err(Invalid::DUPLICATE);
        }
        self.insert_id(id);
        Ok(())
    }

    /// Removes an ID that an untrusted source names.
    pub(super) fn unload_id(&mut self, id: IdempotentId<'_>) -> Result<(), Invalid> {
        if self.ids().and_then(|ids| ids.find(id.producer, id.name)) != Some(id.entry) {
            return Err(Invalid::MISSING);
        }
        self.remove_id_records(&id.records());
        Ok(())
    }

    /// Removes the settings, unless there are IDs.
    pub(super) fn unload_idempotence(&mut self) -> Result<(), Invalid> {
        if self.idempotent_id_count() > 0 {
            return Err(Invalid::IN_USE);
        }
        let ids = self.extras.as_mut().and_then(|it| it.ids.take()).ok_or(Invalid::MISSING)?;
        self.summary -= Tag::Idempotence.summary(&ids.idempotence.encode());
        Ok(())
    }

    #[inline]
    pub(super) fn ids(&self) -> Option<&Ids> {
        self.extras.as_ref()?.ids.as_ref()
    }

    fn insert_id(&mut self, id: IdempotentId<'_>) {
        let Some(ids) = self.extras.as_mut().and_then(|it| it.ids.as_mut()) else { return };
        let records = id.records();
        self.summary += Tag::IdempotentId.summary(&records[0]);
        ids.bytes += records[0].len() as u64;
        for (tree, record) in ids.trees().into_iter().zip(&records) {
            tree.insert(rank_of(tree, record), &[record]);
        }
    }

    fn remove_id_records(&mut self, records: &[Vec<u8>; 3]) {
        let Some(ids) = self.extras.as_mut().and_then(|it| it.ids.as_mut()) else { return };
        self.summary -= Tag::IdempotentId.summary(&records[0]);
        ids.bytes -= records[0].len() as u64;
        for (tree, record) in ids.trees().into_iter().zip(records) {
            let rank = rank_of(tree, record);
            tree.remove(rank..rank + 1);
        }
    }
}

/// Returns the number of records that precede `key` in a tree that is ordered as bytes.
pub(super) fn rank_of(tree: &Tree, key: &[u8]) -> usize {
    let first = prefix(key);
    tree.search(|other| other.cmp(&first), |record| record.cmp(key)).0
}

fn with_length(name: &[u8]) -> Vec<u8> {
    [&u16::try_from(name.len()).unwrap_or(u16::MAX).to_be_bytes(), name].concat()
}

fn split_name(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    let len = Some(usize::from(u16::from_be_bytes(*len))).filter(|len| *len <= NAME_BYTES_MAX);
    rest.split_at_checked(len?)
}
