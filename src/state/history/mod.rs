//! The recent history of key changes, for watches, client tracking and pub/sub.
//!
//! The history shares whole batches with the log. Each batch has notes on the effects that its
//! entries do not state: what a command computed, which key existed and which had expired. Long
//! values are not copied: a note refers to the batch, or shares the item with the store. Over the
//! budget, the oldest shared items and the oldest batches are dropped.
//!
//! Each reader has its own [`Position`] and reads at its own pace.

mod notes;

use std::cell::{Cell, OnceCell};
use std::collections::VecDeque;

use kvorum_protocol::{Batch, Class, Command, Event, LogIndex, Notices, Op, What, batch};
use kvorum_values::{Extent, WeakExtent};

use crate::store::{Buffer, Item};

use notes::{Kind, Note, Queue, Stored};

/// A value up to this length is always copied into its note.
const SHORT_BYTES_MAX: usize = 64;

/// A longer value is never copied.
const COPIED_BYTES_MAX: usize = 4096;

/// However small the budget is, the copies of one batch and the shared items may each take this
/// much, so that a reader that keeps up rarely finds a gap.
const VALUES_BYTES_MIN: usize = 1 << 20;

/// A shared value up to this length is copied when it is changed in place, so that even a reduced
/// history keeps its earlier versions.
const COPIED_ON_WRITE_BYTES_MAX: usize = 64 << 10;

/// The budget of a [reduced](History::reduce) history. It covers the time from a client's read to
/// its first watch.
const REDUCED_BYTES_MAX: usize = 4 << 20;

/// The most recent entries and their effects.
#[derive(Default)]
pub struct History {
    segments: VecDeque<Segment>,
    /// The sequence number of the first segment.
    first_number: u64,
    /// Total size of the segments.
    bytes: usize,
    /// Long values, shared with the store until their keys change.
    items: Queue<KeptValue>,
    /// Long messages of scripts, until the reader that holds the history has passed them.
    messages: Queue<Box<[u8]>>,
    bytes_max: usize,
    /// See [`History::reduce`].
    is_reduced: Cell<bool>,
    /// Whether a client watches keys at this node.
    is_watched: Cell<bool>,
    /// The segments from this number on are kept beyond the budget, for a reader that must not miss
    /// anything.
    held: Option<u64>,
    /// The enabled keyspace notifications. Other named events are not recorded.
    notices: Notices,
    /// Maximum age of a segment, relative to the newest one.
    ms_max: Option<u64>,
}

/// A value that the history has not copied.
enum KeptValue {
    Shared(Buffer),
    /// It is read if a watch resumes before its event. Compaction does not wait for that.
    Cold(Box<(WeakExtent, OnceCell<Vec<u8>>)>),
}

impl KeptValue {
    fn get(&self, is_wanted: impl FnOnce() -> bool) -> Option<&[u8]> {
        match self {
            KeptValue::Shared(buffer) => Some(buffer.as_ref()),
            KeptValue::Cold(cold) => {
                let extent = cold.0.upgrade().filter(|_| is_wanted())?;
                Some(cold.1.get_or_init(|| extent.read_now(<[u8]>::to_vec)))
            }
        }
    }
}

/// A batch and its notes, starting at the first entry that this node applied from it.
struct Segment {
    batch: Batch,
    /// The index of that entry, and its offset in the batch.
    first: LogIndex,
    offset: usize,
    /// Whether the batch is a gap that stands for entries which a power failure may have lost.
    is_loss: bool,
    /// The encoded notes, in entry order.
    notes: Vec<u8>,
}

impl Segment {
    #[inline]
    fn bytes(&self) -> usize {
        size_of::<Segment>() + self.batch.bytes().len() + self.notes.len()
    }

    /// Returns how a note can have `value` without a [`Queue`], if it can.
    #[inline]
    fn store<'a>(&self, value: &'a [u8], bytes_max: usize) -> Option<Stored<'a>> {
        if value.len() <= SHORT_BYTES_MAX {
            return Some(Stored::Inline(value));
        }
        let batch = self.batch.bytes().as_ptr_range();
        if batch.contains(&value.as_ptr()) {
            let start = u32::try_from(value.as_ptr().addr() - batch.start.addr()).ok()?;
            return Some(Stored::InBatch { start, len: value.len().try_into().ok()? });
        }
        let has_room = self.notes.len() < bytes_max.max(VALUES_BYTES_MIN);
        (has_room && value.len() <= COPIED_BYTES_MAX).then_some(Stored::Inline(value))
    }
}

/// A reader's position in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The last entry delivered to the reader.
    delivered: LogIndex,
    segment: u64,
    /// The next entry, its offset in the batch, and the offset of its notes. All zero at the start
    /// of a segment, which may not exist yet.
    next: LogIndex,
    offset: usize,
    note: usize,
}

impl Position {
    /// Returns the last entry delivered to the reader.
    #[inline]
    #[must_use]
    pub fn delivered(&self) -> LogIndex {
        self.delivered
    }
}

/// An event read from the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notification<'a> {
    /// A change to keys.
    Event(Event<'a>),
    /// A change of a collection of this type. A `What::Set` has an empty value.
    Collection(Event<'a>, kvorum_collections::Kind),
    /// A key got a value that is no longer known, because it was changed again since. A watch of
    /// the key has a gap here.
    Skipped {
        /// The entry.
        version: LogIndex,
        /// The number of the database.
        database: u8,
        /// The key.
        key: &'a [u8],
    },
    /// A keyspace notification with its Redis name, such as `incrby`. It follows the key's change
    /// event, and is only recorded if its class is enabled.
    Named {
        /// The number of the database.
        database: u8,
        /// The key.
        key: &'a [u8],
        /// The event name.
        name: &'a [u8],
    },
    /// A message was published.
    Published {
        /// The channel.
        channel: &'a [u8],
        /// The payload.
        message: &'a [u8],
        /// Whether it is a shard channel. Those have their own namespace.
        is_sharded: bool,
    },
    /// Slots have left the group, or arrived: an encoded [`Handover`].
    ///
    /// [`Handover`]: kvorum_protocol::shards::Handover
    Handover(&'a [u8]),
}

/// The result of reading one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// One entry was delivered.
    Entry,
    /// There are no further entries yet.
    End,
    /// The next entry has been dropped from the history.
    Lost,
}

impl History {
    /// Sets the size limit. The newest batch is always kept.
    pub fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = bytes;
        self.drop_surplus();
    }

    /// Keeps only a small history until [`expect_watches`](History::expect_watches) is called. All
    /// readers but watches catch up after each batch.
    pub fn reduce(&self) {
        self.is_reduced.set(true);
    }

    /// Lets the history grow to its size limit from now on.
    #[inline]
    pub fn expect_watches(&self) {
        self.is_reduced.set(false);
    }

    /// Sets whether any watch is open.
    #[inline]
    pub fn set_watched(&self, is_watched: bool) {
        self.is_watched.set(is_watched);
    }

    /// Whether the cold value of an event is worth fetching ahead.
    #[inline]
    pub(crate) fn needs_cold_values(&self) -> bool {
        self.is_watched.get()
    }

    /// Sets which keyspace notifications are recorded.
    pub fn set_notices(&mut self, notices: Notices) {
        self.notices = notices;
    }

    /// Returns the enabled keyspace notifications.
    #[inline]
    #[must_use]
    pub fn notices(&self) -> Notices {
        self.notices
    }

    /// Whether notifications of this class are enabled.
    #[inline]
    #[must_use]
    pub fn names(&self, class: Class) -> bool {
        self.notices.have(class)
    }

    /// Sets the maximum age, in log time relative to the newest batch.
    pub fn set_ms_max(&mut self, ms: Option<u64>) {
        self.ms_max = ms;
        self.drop_surplus();
    }

    /// Bytes that it keeps in memory.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes + self.items.bytes + self.messages.bytes
    }

    /// Returns an empty history for a replacement state. All existing positions become lost.
    #[must_use]
    pub fn restarted(&self) -> History {
        // Invalidate positions at the end too, because the snapshot may skip entries.
        let first_number = self.first_number + self.segments.len() as u64 + 1;
        let (bytes_max, ms_max, notices) = (self.bytes_max, self.ms_max, self.notices);
        History { first_number, bytes_max, ms_max, notices, ..History::default() }
    }

    // Writing

    /// Starts a segment for `batch`, whose entry `first` at `offset` is applied next.
    pub fn follow(&mut self, batch: &Batch, first: LogIndex, offset: usize) {
        if self.segments.back().is_some_and(|last| last.batch.header().last_index() >= first) {
            return;
        }
        // The next batch is likely to need as many notes as the last one.
        let notes = self.segments.back().map_or(0, |last| last.notes.len());
        let notes = Vec::with_capacity(notes.min(batch.bytes().len()));
        // The gap of a slot move never starts a term.
        let is_loss = batch.is_gap()
            && self.segments.back().is_none_or(|it| it.batch.header().term != batch.header().term);
        let segment = Segment { batch: batch.clone(), first, offset, is_loss, notes };
        self.bytes += segment.bytes();
        self.segments.push_back(segment);
        self.drop_surplus();
    }

    /// Pins the history from `position` on, until the next call.
    #[inline]
    pub fn hold(&mut self, position: Option<&Position>) {
        self.held = position.map(|position| position.segment);
        self.messages.drop_before(position.map_or(LogIndex(u64::MAX), |at| at.delivered.next()));
        self.drop_surplus();
    }

    fn drop_surplus(&mut self) {
        let bytes_max = match self.is_reduced.get() {
            true => self.bytes_max.min(REDUCED_BYTES_MAX),
            false => self.bytes_max,
        };
        // Items go first while they take more than half: without them only watches of their keys
        // have a gap.
        let items_max = (bytes_max / 2).max(VALUES_BYTES_MIN);
        while self.bytes() > bytes_max && self.items.bytes > items_max {
            self.items.pop();
        }
        while self.segments.len() > 1
            && self.held.is_none_or(|held| held > self.first_number)
            && (self.bytes() > bytes_max || self.is_outdated())
        {
            let oldest = self.segments.pop_front().expect("there are two");
            self.bytes -= oldest.bytes();
            self.first_number += 1;
            self.items.drop_before(self.segments[0].first);
        }
    }

    /// Whether the oldest batch is too old.
    fn is_outdated(&self) -> bool {
        let time = |segment: &Segment| segment.batch.header().log_time.0;
        match (self.segments.front(), self.segments.back(), self.ms_max) {
            (Some(oldest), Some(newest), Some(ms)) => time(newest).abs_diff(time(oldest)) > ms,
            _ => false,
        }
    }

    /// Records an event that is not evident from its entry. `collection` is the type of its key,
    /// unless that is a string.
    pub fn note(&mut self, event: &Event<'_>, collection: Option<kvorum_collections::Kind>) {
        let &Event { version, database, what } = event;
        let (kind, key): (_, &[u8]) = match what {
            What::Set { key, value } if collection.is_none() => {
                return self.note_set(version, database, key, value, || None);
            }
            What::Set { key, .. } => (Kind::Set, key),
            What::Deleted(key) => (Kind::Deleted, key),
            What::Expired(key) => (Kind::Expired, key),
            What::Evicted(key) => (Kind::Evicted, key),
            What::Replaced => (Kind::Replaced, &[]),
        };
        let Some(collection) = collection else {
            return self.write(&Note { version, kind, database, key, value: Stored::Absent });
        };
        let value = Stored::Inline(&[collection as u8, kind as u8]);
        self.write(&Note { version, kind: Kind::Collection, database, key, value });
    }

    /// Records that a collection has changed, or has lost its last element.
    pub(crate) fn note_collection(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        collection: kvorum_collections::Kind,
        exists: bool,
    ) {
        let kind = if exists { Kind::Set } else { Kind::Deleted };
        let value = Stored::Inline(&[collection as u8, kind as u8]);
        self.write(&Note { version, kind: Kind::Collection, database, key, value });
    }

    /// Whether there may be values to [release](History::release). A history that expects watches
    /// releases none, because even a live watch reads only after several entries.
    #[inline]
    pub(crate) fn may_release(&self) -> bool {
        self.is_reduced.get() && self.items.bytes > 0
    }

    /// Drops the earlier versions of a very long value, so that it can be changed without a copy. A
    /// later watch of its key that starts before them finds a gap.
    pub(crate) fn release(&mut self, value: &Buffer) {
        if value.as_ref().len() > COPIED_ON_WRITE_BYTES_MAX {
            self.items.drop_while(
                || value.is_shared(),
                |it| matches!(it, KeptValue::Shared(it) if it.shares_with(value)),
            );
        }
    }

    /// Records that a key has `value` now. If that is long, the history shares the item that `item`
    /// returns. Without one, a reader finds the value in the state or else a gap.
    #[inline]
    pub fn note_set<'a>(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        value: &[u8],
        item: impl FnOnce() -> Option<&'a Item>,
    ) {
        let Some(segment) = self.segments.back() else { return };
        let value = segment.store(value, self.bytes_max).unwrap_or_else(|| {
            let Some(buffer) = item().and_then(Item::buffer) else { return Stored::Absent };
            let stored =
                self.items.push(version, buffer.heap_bytes(), KeptValue::Shared(buffer.clone()));
            self.drop_surplus();
            stored
        });
        self.write(&Note { version, kind: Kind::Set, database, key, value });
    }

    /// Like `note_set`, for a value that is only on the disk.
    pub(crate) fn note_cold(
        &mut self,
        version: LogIndex,
        database: u8,
        key: &[u8],
        extent: &Extent,
    ) {
        if self.segments.is_empty() {
            return;
        }
        let kept = KeptValue::Cold(Box::new((extent.downgrade(), OnceCell::new())));
        let value = self.items.push(version, extent.value_len(), kept);
        self.drop_surplus();
        self.write(&Note { version, kind: Kind::Set, database, key, value });
    }

    /// Records a keyspace event under its Redis name.
    pub fn note_name(&mut self, version: LogIndex, database: u8, key: &[u8], name: &str) {
        let value = Stored::Inline(name.as_bytes());
        self.write(&Note { version, kind: Kind::Named, database, key, value });
    }

    /// Records a published message.
    pub fn note_message(
        &mut self,
        version: LogIndex,
        channel: &[u8],
        message: &[u8],
        is_sharded: bool,
    ) {
        let Some(segment) = self.segments.back() else { return };
        let value = match segment.store(message, self.bytes_max) {
            Some(stored) => stored,
            None if self.held.is_some() => {
                self.messages.push(version, message.len(), message.into())
            }
            // This node has no subscribers.
            None => return,
        };
        let kind = if is_sharded { Kind::PublishedSharded } else { Kind::Published };
        self.write(&Note { version, kind, database: 0, key: channel, value });
    }

    /// Records that slots have left the group, or arrived.
    pub fn note_handover(&mut self, version: LogIndex, handover: &[u8]) {
        let (kind, value) = (Kind::Handover, Stored::Inline(handover));
        self.write(&Note { version, kind, database: 0, key: &[], value });
    }

    /// Records that an entry had no effect.
    pub fn note_nothing(&mut self, version: LogIndex) {
        let (kind, value) = (Kind::Nothing, Stored::Absent);
        self.write(&Note { version, kind, database: 0, key: &[], value });
    }

    #[inline(always)]
    fn write(&mut self, note: &Note<'_>) {
        // There is no batch, and no reader, while the log is recovered.
        let Some(segment) = self.segments.back_mut() else { return };
        let before = segment.notes.len();
        note.encode(&mut segment.notes);
        self.bytes += segment.notes.len() - before;
    }

    // Reading

    /// Whether the log has skipped `index` after a power failure. A reader that has received such
    /// an entry has seen changes that were lost.
    #[must_use]
    pub fn is_lost(&self, index: LogIndex) -> bool {
        let following = self.segments.partition_point(|segment| segment.first <= index);
        let segment = following.checked_sub(1).map(|at| &self.segments[at]);
        // The last index of a gap is an applied index, at which a new reader may start.
        segment.is_some_and(|it| it.is_loss && index < it.batch.header().last_index())
    }

    /// Returns the position after entry `delivered`, or `None` if that entry is lost or later ones
    /// have been dropped. `applied` is the last applied index.
    #[must_use]
    pub fn position(&self, delivered: LogIndex, applied: LogIndex) -> Option<Position> {
        if self.is_lost(delivered) {
            return None;
        }
        let following = self.segments.partition_point(|segment| segment.first <= delivered.next());
        let at = match following.checked_sub(1) {
            // After its last entry, continue with the next segment.
            Some(at) if self.segments[at].batch.header().last_index() <= delivered => at + 1,
            Some(at) => at,
            None if self.segments.is_empty() && delivered >= applied => 0,
            None => return None,
        };
        let segment = self.first_number + at as u64;
        Some(Position { delivered, segment, next: LogIndex(0), offset: 0, note: 0 })
    }

    /// Skips consecutive plain SETs of unwatched keys within one batch. This common case is much
    /// faster than [`read`](History::read).
    #[inline]
    pub fn skip_sets(
        &self,
        position: &mut Position,
        applied: LogIndex,
        is_watched: impl Fn(&[u8]) -> bool,
    ) {
        let at = position.segment.checked_sub(self.first_number).filter(|_| position.offset > 0);
        let Some(segment) = at.and_then(|at| self.segments.get(at.try_into().ok()?)) else {
            return;
        };
        let noted = Note::at(&segment.notes, position.note).map(|(note, _)| note.version);
        let end = applied.min(segment.batch.header().last_index()).next();
        let end = noted.map_or(end, |noted| noted.min(end));
        let (bytes, mut next, mut offset) =
            (&**segment.batch.bytes(), position.next, position.offset);
        while next < end
            && let Some((key, following)) = batch::set_key_at(bytes, offset)
            && !is_watched(key)
        {
            next = next.next();
            offset = following;
        }
        position.next = next;
        position.offset = offset;
        position.delivered = position.delivered.max(LogIndex(next.0 - 1));
    }

    /// Calls `each` for every event of the next entry, in order. Entries after `applied` are not
    /// read. `find` looks up a version of a key in the state. The write of a key that the reader
    /// does not `want` may arrive as `Skipped`, which saves reading a cold value.
    pub fn read<'a>(
        &'a self,
        position: &mut Position,
        applied: LogIndex,
        wants: impl Fn(u8, &[u8]) -> bool,
        find: impl Fn(u8, &[u8], LogIndex) -> Option<&'a [u8]>,
        mut each: impl FnMut(&Notification<'a>),
    ) -> Step {
        loop {
            let Some(at) = position.segment.checked_sub(self.first_number) else {
                return Step::Lost;
            };
            let at = usize::try_from(at).expect("it was an index");
            let Some(segment) = self.segments.get(at) else { return Step::End };
            if position.offset == 0 {
                position.next = segment.first;
                position.offset = segment.offset;
            }
            let bytes = segment.batch.bytes();
            if position.offset == bytes.len() {
                // A gap in the log has no entry that would advance the position.
                position.delivered = position.delivered.max(segment.batch.header().last_index());
                position.segment += 1;
                position.offset = 0;
                position.note = 0;
                continue;
            }
            if position.next > applied {
                return Step::End;
            }
            let (command, end) = batch::entry_at(bytes, position.offset);
            let version = position.next;
            position.next = version.next();
            position.offset = end;
            let is_new = version > position.delivered;
            let mut did_nothing = false;
            while let Some((note, end)) = Note::at(&segment.notes, position.note)
                && note.version == version
            {
                position.note = end;
                did_nothing |= note.kind == Kind::Nothing;
                if is_new
                    && let Some(notification) = self.notification(segment, &note, &wants, &find)
                {
                    each(&notification);
                }
            }
            if !is_new {
                continue;
            }
            position.delivered = version;
            if !did_nothing {
                for_each_plain_set(&command, |key, value| {
                    let what = What::Set { key, value };
                    each(&Notification::Event(Event { version, database: 0, what }));
                    if self.names(Class::String) {
                        each(&Notification::Named { database: 0, key, name: b"set" });
                    }
                });
            }
            return Step::Entry;
        }
    }

    fn notification<'a>(
        &'a self,
        segment: &'a Segment,
        note: &Note<'a>,
        wants: impl Fn(u8, &[u8]) -> bool,
        find: impl Fn(u8, &[u8], LogIndex) -> Option<&'a [u8]>,
    ) -> Option<Notification<'a>> {
        let &Note { version, kind, database, key, value } = note;
        let value = match value {
            Stored::Inline(value) => Some(value),
            Stored::InBatch { start, len } => {
                Some(&segment.batch.bytes()[start as usize..][..len as usize])
            }
            Stored::Queued(number) if kind == Kind::Set => {
                self.items.get(number).and_then(|it| it.get(|| wants(database, key)))
            }
            Stored::Queued(number) => self.messages.get(number).map(|message| &**message),
            Stored::Absent => None,
        };
        let (kind, collection, value) = match (kind, value) {
            (Kind::Collection, Some(&[collection, kind])) => {
                let collection = kvorum_collections::Kind::from_code(collection);
                (notes::KINDS[usize::from(kind)], collection, Some(&[][..]))
            }
            _ => (kind, None, value),
        };
        let what = match kind {
            Kind::Set => {
                match value
                    .or_else(|| wants(database, key).then(|| find(database, key, version))?)
                {
                    Some(value) => What::Set { key, value },
                    None => return Some(Notification::Skipped { version, database, key }),
                }
            }
            Kind::Deleted => What::Deleted(key),
            Kind::Expired => What::Expired(key),
            Kind::Evicted => What::Evicted(key),
            Kind::Replaced => What::Replaced,
            Kind::Named => return Some(Notification::Named { database, key, name: value? }),
            Kind::Published | Kind::PublishedSharded => {
                let is_sharded = kind == Kind::PublishedSharded;
                return Some(Notification::Published { channel: key, message: value?, is_sharded });
            }
            Kind::Handover => return value.map(Notification::Handover),
            Kind::Collection | Kind::Nothing => return None,
        };
        let event = Event { version, database, what };
        Some(
            collection
                .map_or(Notification::Event(event), |kind| Notification::Collection(event, kind)),
        )
    }
}

/// Calls `set` for the writes that are evident from the entry itself.
#[inline]
fn for_each_plain_set<'a>(command: &Command<'a>, mut set: impl FnMut(&'a [u8], &'a [u8])) {
    match command.op {
        Op::Set { key, value } => set(key, value),
        Op::SetMany(pairs) => pairs.iter().for_each(|(key, value)| set(key, value)),
        Op::Delete { .. } | Op::DeleteMany(_) | Op::Call(_) | Op::Transaction(_) => {}
        Op::Remove(_) | Op::OpenSession { .. } | Op::Noop => {}
        Op::Membership(_) | Op::Raise { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::batch::{BATCH_HEADER_BYTES, BatchBuilder};
    use kvorum_protocol::{LogTimeMs, Term};

    use super::*;

    /// Returns a history with a gap of 100 indexes for each term.
    fn gaps(terms: &[u64]) -> History {
        let mut history = History::default();
        history.set_bytes_max(usize::MAX);
        for (first, term) in (1..).step_by(100).map(LogIndex).zip(terms) {
            let mut gap = BatchBuilder::new(first);
            gap.skip(100);
            let gap = gap.seal(Term(*term), LogTimeMs(1), 0).unwrap();
            history.follow(&gap, first, BATCH_HEADER_BYTES);
        }
        history
    }

    #[test]
    fn a_reader_cannot_resume_within_a_gap_that_starts_a_term() {
        let history = gaps(&[1, 2]);
        let resumes = |delivered| history.position(LogIndex(delivered), LogIndex(200)).is_some();
        assert_eq!([100, 101, 199, 200].map(resumes), [true, false, false, true]);
    }

    /// A watch goes live only at the position of the applied index.
    #[test]
    fn a_reader_reaches_the_end_of_a_gap_in_the_log() {
        let (history, applied) = (gaps(&[1, 1]), LogIndex(200));
        for delivered in [0, 100, 150, 200] {
            let mut position = history.position(LogIndex(delivered), applied).unwrap();
            let step = history.read(
                &mut position,
                applied,
                |_, _| false,
                |_, _, _| None,
                |_| panic!("an event"),
            );
            std::assert_matches!(step, Step::End);
            assert_eq!(position.delivered(), applied);
        }
    }
}
