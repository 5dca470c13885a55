//! Consumer groups, their consumers and their pending entries.
//!
//! All groups of a stream share its trees, so a clone takes constant time however many there are.
//! Records refer to groups and consumers by serial numbers, and counts are differences of ranks.

use std::cmp::Ordering;
use std::ops::{Range, RangeInclusive};

use super::records::{Tag, id_at, number_at, numbers};
use super::{Stream, StreamId, deliveries};
use crate::Invalid;
use crate::tree::{Cursor, Tree, prefix};

/// Maximum size of the name of a group, a consumer, a producer or an idempotent ID. Callers check
/// it before they create one.
pub const NAME_BYTES_MAX: usize = 4096;

/// The first number in the record of a group. In that of a consumer it is the group's.
const NO_PARENT: u64 = 0;

/// Encodes `None`.
const ABSENT: u64 = u64::MAX;

const STATE_AT: usize = 16;
pub(super) const NAME_AT: usize = 40;
const PENDING_BYTES: usize = 48;

/// Identifies a group within its stream, for as long as the group exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GroupKey(pub(super) u64);

/// Identifies a consumer within its stream, for as long as the consumer exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConsumerKey {
    /// The consumer's group.
    pub group: GroupKey,
    serial: u64,
}

impl GroupKey {
    /// Returns the owner of the pending entries that no consumer has. Its name is empty.
    pub fn no_consumer(self) -> ConsumerKey {
        ConsumerKey { group: self, serial: self.0 }
    }
}

/// How far a group has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The id that was delivered last.
    pub last_id: StreamId,
    /// The number of entries that were added up to that id, if it is known.
    pub entries_read: Option<u64>,
}

/// A consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group<'a> {
    /// Its key.
    pub key: GroupKey,
    /// Its name, which is unique in the stream.
    pub name: &'a [u8],
    /// How far it has read.
    pub progress: Progress,
}

/// When a consumer was last used, in milliseconds of log time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Its last attempt to read or claim entries, or its creation.
    pub seen_at: u64,
    /// The last attempt that gave it pending entries.
    pub active_at: Option<u64>,
}

/// A consumer of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer<'a> {
    /// Its key.
    pub key: ConsumerKey,
    /// Its name, which is unique in the group.
    pub name: &'a [u8],
    /// When it was last used.
    pub activity: Activity,
}

/// An id that was delivered and is not acknowledged yet. Its entry may have been removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The id, which is unique among the pending entries of the group.
    pub id: StreamId,
    /// The consumer that owns it.
    pub consumer: ConsumerKey,
    /// The last delivery, in milliseconds of log time.
    pub delivered_at: u64,
    /// The number of deliveries.
    pub deliveries: u64,
}

impl<'a> Group<'a> {
    pub(super) fn is_record(record: &[u8]) -> bool {
        prefix(record) == NO_PARENT
    }

    pub(super) fn decode(record: &'a [u8]) -> Self {
        let entries_read = Some(number_at(record, 4)).filter(|&count| count != ABSENT);
        let progress = Progress { last_id: id_at(record, 2), entries_read };
        Self { key: GroupKey(number_at(record, 1)), name: &record[NAME_AT..], progress }
    }
}

impl<'a> Consumer<'a> {
    pub(super) fn decode(record: &'a [u8]) -> Self {
        let key = ConsumerKey { group: GroupKey(prefix(record)), serial: number_at(record, 1) };
        let active_at = Some(number_at(record, 3)).filter(|&time| time != ABSENT);
        let activity = Activity { seen_at: number_at(record, 2), active_at };
        Self { key, name: &record[NAME_AT..], activity }
    }
}

impl Pending {
    /// Returns whether the entry was released, so that no consumer owns it.
    pub fn is_released(self) -> bool {
        self.consumer == self.consumer.group.no_consumer()
    }

    pub(super) fn decode(record: &[u8]) -> Self {
        Self {
            id: id_at(record, 1),
            consumer: ConsumerKey { group: GroupKey(prefix(record)), serial: number_at(record, 3) },
            delivered_at: number_at(record, 4),
            deliveries: number_at(record, 5),
        }
    }

    fn encode(self) -> [u8; PENDING_BYTES] {
        let Self { id, consumer: ConsumerKey { group, serial }, delivered_at, deliveries } = self;
        numbers(&[group.0, id.ms, id.seq, serial, delivered_at, deliveries])
    }
}

impl Stream {
    /// Returns the groups in the order of their names.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = Group<'_>> + Clone {
        self.members.range(ranks_of(&self.members, NO_PARENT)).map(Group::decode)
    }

    /// Returns the group with this name.
    pub fn group(&self, name: &[u8]) -> Option<Group<'_>> {
        self.find_member(NO_PARENT, name).1.map(Group::decode)
    }

    /// Returns the consumers of a group in the order of their names.
    pub fn consumers(&self, group: GroupKey) -> impl ExactSizeIterator<Item = Consumer<'_>> {
        self.members.range(ranks_of(&self.members, group.0)).map(Consumer::decode)
    }

    /// Returns the consumer with this name.
    pub fn consumer(&self, group: GroupKey, name: &[u8]) -> Option<Consumer<'_>> {
        self.find_member(group.0, name).1.map(Consumer::decode)
    }

    /// Returns the name of a consumer.
    pub fn consumer_name(&self, consumer: ConsumerKey) -> &[u8] {
        let record = self.find_serial(consumer.serial).1;
        record
            .filter(|_| consumer != consumer.group.no_consumer())
            .map_or(&[], |record| &record[STATE_AT..])
    }

    /// Returns the pending entries of a group whose ids are in a range, in ascending order.
    pub fn pending(
        &self,
        group: GroupKey,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Pending> + ExactSizeIterator + Clone {
        self.pending.range(ranks_between(&self.pending, group.0, ids)).map(Pending::decode)
    }

    /// Returns the pending entries of a consumer whose ids are in a range, in ascending order.
    pub fn pending_of(
        &self,
        consumer: ConsumerKey,
        ids: RangeInclusive<StreamId>,
    ) -> impl ExactSizeIterator<Item = Pending> + Clone {
        self.owned.range(ranks_between(&self.owned, consumer.serial, ids)).map(move |record| {
            self.pending_entry(consumer.group, id_at(record, 1)).expect("the index is current")
        })
    }

    /// Returns the pending entry of a group with this id.
    pub fn pending_entry(&self, group: GroupKey, id: StreamId) -> Option<Pending> {
        find_id(&self.pending, group.0, id).1.map(Pending::decode)
    }

    /// Creates a group, or sets the progress of the one with this name.
    pub fn put_group(&mut self, name: &[u8], progress: Progress) -> GroupKey {
        let Progress { last_id, entries_read } = progress;
        let state = [last_id.ms, last_id.seq, entries_read.unwrap_or(ABSENT)];
        GroupKey(self.put_member(NO_PARENT, name, state))
    }

    /// Creates a consumer in an existing group, or sets the activity of the one with this name.
    pub fn put_consumer(
        &mut self,
        group: GroupKey,
        name: &[u8],
        activity: Activity,
    ) -> ConsumerKey {
        let state = [activity.seen_at, activity.active_at.unwrap_or(ABSENT), 0];
        ConsumerKey { group, serial: self.put_member(group.0, name, state) }
    }

    /// Adds a pending entry for an existing consumer or for [none](GroupKey::no_consumer). Returns
    /// the one with the same id in the group, which it replaces.
    pub fn put_pending(&mut self, pending: Pending) -> Option<Pending> {
        let (Pending { id, consumer, .. }, record) = (pending, pending.encode());
        let (cursor, old) = find_id(&self.pending, consumer.group.0, id);
        let old = old.map(Pending::decode);
        self.summary += Tag::Pending.summary(&record);
        match old {
            Some(old) => {
                self.forget_pending(old);
                self.pending.replace_at(cursor, &[&record]);
            }
            None => self.pending.insert_at(cursor, &[&record]),
        }
        let (cursor, _) = find_id(&self.owned, consumer.serial, id);
        self.owned.insert_at(cursor, &[&consumer.serial.to_be_bytes(), &id.to_bytes()]);
        if let Some(index) = self.deliveries_mut() {
            deliveries::insert(index, pending);
        }
        old
    }

    /// Removes a pending entry, and returns whether it existed.
    pub fn remove_pending(&mut self, group: GroupKey, id: StreamId) -> bool {
        let (cursor, Some(record)) = find_id(&self.pending, group.0, id) else { return false };
        self.forget_pending(Pending::decode(record));
        self.pending.remove_at(cursor, |_| {});
        true
    }

    /// Removes a consumer, if it exists, and its pending entries.
    pub fn remove_consumer(&mut self, group: GroupKey, name: &[u8]) {
        let (rank, Some(record)) = self.find_member(group.0, name) else { return };
        let owned = self.owned.range(ranks_of(&self.owned, number_at(record, 1)));
        for id in owned.map(|record| id_at(record, 1)).collect::<Vec<_>>() {
            self.remove_pending(group, id);
        }
        self.remove_members(rank..rank + 1);
    }

    /// Removes a group, if it exists, with its consumers and pending entries.
    pub fn remove_group(&mut self, name: &[u8]) {
        let (rank, Some(record)) = self.find_member(NO_PARENT, name) else { return };
        let serial = number_at(record, 1);
        let ranks = ranks_of(&self.pending, serial);
        self.pending.drain(ranks, |record| self.summary -= Tag::Pending.summary(record));
        if let Some(index) = self.deliveries_mut() {
            index.remove(ranks_of(index, serial));
        }
        self.remove_members(ranks_of(&self.members, serial));
        self.remove_members(rank..rank + 1);
    }

    /// Adds the [checked](check_member) record of a group or consumer from a piece.
    pub(super) fn load_member(&mut self, record: &[u8]) -> Result<(), Invalid> {
        let (parent, serial) = (prefix(record), number_at(record, 1));
        let has_parent = parent == NO_PARENT || self.parent_of(parent) == Some(NO_PARENT);
        if !has_parent || !(1..=self.last_serial).contains(&serial) {
            return Err(Invalid::REFERENCE);
        }
        match (self.find_member(parent, &record[NAME_AT..]), self.parent_of(serial)) {
            ((rank, None), None) => self.insert_member(rank, record),
            _ => return Err(Invalid::DUPLICATE),
        }
        Ok(())
    }

    /// Like [`Self::load_member`], but updates the group or consumer if it exists.
    pub(super) fn update_member(&mut self, record: &[u8]) -> Result<(), Invalid> {
        if self.rank_of_member(record).is_none() {
            return self.load_member(record);
        }
        let state = [2, 3, 4].map(|index| number_at(record, index));
        self.put_member(prefix(record), &record[NAME_AT..], state);
        Ok(())
    }

    /// Removes the group or consumer of a checked record, unless other records refer to it.
    pub(super) fn remove_unused_member(&mut self, record: &[u8]) -> Result<(), Invalid> {
        let rank = self.rank_of_member(record).ok_or(Invalid::MISSING)?;
        let is_in = |tree| !ranks_of(tree, number_at(record, 1)).is_empty();
        if is_in(&self.members) || is_in(&self.owned) {
            return Err(Invalid::IN_USE);
        }
        self.remove_members(rank..rank + 1);
        Ok(())
    }

    /// Adds a pending entry from an untrusted source.
    pub(super) fn load_pending(&mut self, pending: Pending) -> Result<(), Invalid> {
        let ConsumerKey { group, serial } = pending.consumer;
        let parent = if pending.is_released() { NO_PARENT } else { group.0 };
        if group.0 == NO_PARENT || self.parent_of(serial) != Some(parent) {
            return Err(Invalid::REFERENCE);
        }
        self.put_pending(pending).map_or(Ok(()), |_| Err(Invalid::DUPLICATE))
    }

    /// Returns the rank for a name in `members`, and its record if it exists.
    fn find_member(&self, parent: u64, name: &[u8]) -> (usize, Option<&[u8]>) {
        self.members.search(|first| first.cmp(&parent), |record| record[NAME_AT..].cmp(name))
    }

    /// Returns the rank of the group or consumer with the name and the serial numbers of `record`.
    fn rank_of_member(&self, record: &[u8]) -> Option<usize> {
        let (rank, found) = self.find_member(prefix(record), &record[NAME_AT..]);
        (number_at(found?, 1) == number_at(record, 1)).then_some(rank)
    }

    fn find_serial(&self, serial: u64) -> (usize, Option<&[u8]>) {
        self.serials.search(|first| first.cmp(&serial), |_| Ordering::Equal)
    }

    fn parent_of(&self, serial: u64) -> Option<u64> {
        self.find_serial(serial).1.map(|record| number_at(record, 1))
    }

    /// Creates or updates a group or consumer, and returns its serial number.
    fn put_member(&mut self, parent: u64, name: &[u8], [a, b, c]: [u64; 3]) -> u64 {
        let (rank, old) = self.find_member(parent, name);
        let serial = old.map_or(self.last_serial + 1, |old| number_at(old, 1));
        let head: [u8; NAME_AT] = numbers(&[parent, serial, a, b, c]);
        match old.map(|old| Tag::Member.summary(old)) {
            Some(old) => {
                self.summary -= old;
                self.members.replace(rank, &[&head, name]);
                self.summary += Tag::Member.summary(self.members.get(rank).unwrap_or_default());
            }
            None => {
                self.last_serial = serial;
                self.insert_member(rank, &[&head, name].concat());
            }
        }
        serial
    }

    fn insert_member(&mut self, rank: usize, record: &[u8]) {
        self.summary += Tag::Member.summary(record);
        self.members.insert(rank, &[record]);
        let (rank, _) = self.find_serial(number_at(record, 1));
        self.serials.insert(rank, &[&record[8..STATE_AT], &record[..8], &record[NAME_AT..]]);
    }

    /// Removes groups or consumers from `members` and from the indexes.
    fn remove_members(&mut self, ranks: Range<usize>) {
        self.members.drain(ranks, |record| {
            let serial = number_at(record, 1);
            self.summary -= Tag::Member.summary(record);
            self.serials.remove(ranks_of(&self.serials, serial));
            self.owned.remove(ranks_of(&self.owned, serial));
        });
    }

    /// Removes a pending entry from the summary and from the indexes.
    fn forget_pending(&mut self, pending: Pending) {
        self.summary -= Tag::Pending.summary(&pending.encode());
        let (cursor, _) = find_id(&self.owned, pending.consumer.serial, pending.id);
        self.owned.remove_at(cursor, |_| {});
        if let Some(index) = self.deliveries_mut() {
            deliveries::remove(index, pending);
        }
    }
}

/// Validates the untrusted record of a group or consumer on its own.
pub(super) fn check_member(record: &[u8]) -> Result<(), Invalid> {
    match record.len().checked_sub(NAME_AT) {
        None => Err(Invalid::LENGTH),
        Some(name_len) if name_len > NAME_BYTES_MAX => Err(Invalid::LIMIT),
        Some(_) if !Group::is_record(record) && number_at(record, 4) != 0 => Err(Invalid::RECORD),
        Some(_) => Ok(()),
    }
}

/// Validates the untrusted record of a pending entry on its own.
pub(super) fn check_pending(record: &[u8]) -> Result<(), Invalid> {
    if record.len() == PENDING_BYTES { Ok(()) } else { Err(Invalid::LENGTH) }
}

/// Searches a tree whose records start with a number and an id.
fn find_id(tree: &Tree, number: u64, id: StreamId) -> (Cursor, Option<&[u8]>) {
    tree.find(&(|first: u64| first.cmp(&number), |record: &[u8]| id_at(record, 1).cmp(&id)))
}

/// Returns the ranks of the records that start with `number`.
pub(super) fn ranks_of(tree: &Tree, number: u64) -> Range<usize> {
    let bound = |ties| tree.search(|first| first.cmp(&number), |_| ties).0;
    bound(Ordering::Greater)..bound(Ordering::Less)
}

/// Returns the ranks of the records that start with `number` and one of `ids`.
fn ranks_between(tree: &Tree, number: u64, ids: RangeInclusive<StreamId>) -> Range<usize> {
    let (end, last) = find_id(tree, number, *ids.end());
    tree.rank(find_id(tree, number, *ids.start()).0)..tree.rank(end) + usize::from(last.is_some())
}
