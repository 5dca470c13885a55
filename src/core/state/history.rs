//! What the last entries did to keys, for those who watch them.
//!
//! A SET says itself what it does, so the history keeps whole batches, which the log has made
//! anyway, and beside each only what its entries do not say: what a command has computed, which key
//! existed and which had ended. The oldest batches are given up when there are too many bytes.
//!
//! Who reads it has a [`Position`] of its own, and goes on whenever it likes: nothing is kept for
//! anybody in particular.

use std::collections::VecDeque;

use kvorum_protocol::{Batch, Class, Command, Event, LogIndex, Notices, Op, What, batch};

/// A value that is longer, and was changed in part, is not copied: who reads the history finds it
/// in the state, or else a later change of the same key further on.
pub const COPIED_BYTES_MAX: usize = 4096;

/// `u64` index, `u8` kind, `u8` database, `u16` length of the key, `u32` length of the value.
const NOTE_HEADER_BYTES: usize = 16;

/// What a note says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    Set,
    /// The value has to be looked up: see [`COPIED_BYTES_MAX`].
    SetLater,
    Deleted,
    Expired,
    Evicted,
    Replaced,
    Named,
    Published,
    PublishedSharded,
    /// The entry did nothing, whatever it says: it was sent twice.
    Nothing,
}

const KINDS: [Kind; 10] = [
    Kind::Set,
    Kind::SetLater,
    Kind::Deleted,
    Kind::Expired,
    Kind::Evicted,
    Kind::Replaced,
    Kind::Named,
    Kind::Published,
    Kind::PublishedSharded,
    Kind::Nothing,
];

/// The last entries, and what they did.
#[derive(Default)]
pub struct History {
    segments: VecDeque<Segment>,
    /// The number of the first one: how many came before it.
    first_number: u64,
    /// What the segments take.
    bytes: usize,
    bytes_max: usize,
    /// The segments from this number on are kept, however many there are: somebody reads on there
    /// who must not miss anything.
    held: Option<u64>,
    /// What commands say of keys is only written down where somebody wants it published.
    notices: Notices,
    /// How much older than the newest one they may be.
    ms_max: Option<u64>,
}

/// A batch, from the first entry on that was applied from it here.
struct Segment {
    batch: Batch,
    /// That entry, and where in the batch it begins.
    first: LogIndex,
    offset: usize,
    /// What its entries do not say, in their order.
    notes: Vec<u8>,
}

impl Segment {
    fn bytes(&self) -> usize {
        size_of::<Segment>() + self.batch.bytes().len() + self.notes.len()
    }
}

/// How far somebody has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Entries up to here are told.
    told: LogIndex,
    segment: u64,
    /// The next entry, where it begins in its batch, and where its notes do. All zero at the start
    /// of a segment, which may not be there yet.
    next: LogIndex,
    offset: usize,
    note: usize,
}

impl Position {
    /// Entries up to here are told.
    #[must_use]
    pub fn told(&self) -> LogIndex {
        self.told
    }
}

/// What the history tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told<'a> {
    /// Something has happened to keys.
    Event(Event<'a>),
    /// A command says what it has done to a key, in a word of Redis such as `incrby`. It comes
    /// behind what has become of the key, and only where notices of that class are wanted.
    Named {
        /// The number of the database.
        database: u8,
        /// The key.
        key: &'a [u8],
        /// The word.
        name: &'a [u8],
    },
    /// A message was published.
    Published {
        /// To whom.
        channel: &'a [u8],
        /// What it says.
        message: &'a [u8],
        /// The channel is a shard channel, whose names are others.
        is_sharded: bool,
    },
}

/// What came of reading on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// One more entry is told.
    Entry,
    /// There is no further one yet.
    End,
    /// What comes next is not kept any more.
    Lost,
}

impl History {
    /// From now on it keeps `bytes`, and at least the newest batch.
    pub fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = bytes;
        self.drop_surplus();
    }

    /// From now on these of the names are written down that commands have for what they do.
    pub fn set_notices(&mut self, notices: Notices) {
        self.notices = notices;
    }

    /// Which ones that are.
    #[must_use]
    pub fn notices(&self) -> Notices {
        self.notices
    }

    /// Whether names of this class are.
    #[inline]
    #[must_use]
    pub fn names(&self, class: Class) -> bool {
        self.notices.have(class)
    }

    /// From now on it keeps nothing that is so much older than the newest batch, by log time.
    pub fn set_ms_max(&mut self, ms: Option<u64>) {
        self.ms_max = ms;
        self.drop_surplus();
    }

    /// Bytes that it keeps in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The history of a state that takes the place of this one: whoever reads this one is lost.
    #[must_use]
    pub fn restarted(&self) -> History {
        // Also who was at the end: there may be entries between that one and the next.
        let first_number = self.first_number + self.segments.len() as u64 + 1;
        let (bytes_max, ms_max, notices) = (self.bytes_max, self.ms_max, self.notices);
        History { first_number, bytes_max, ms_max, notices, ..History::default() }
    }

    // Writing

    /// The next entries that are applied come from `batch`, from the one at `first` on, which
    /// begins at `offset`.
    pub fn follow(&mut self, batch: &Batch, first: LogIndex, offset: usize) {
        if self.segments.back().is_some_and(|last| last.batch.header().last_index() >= first) {
            return;
        }
        // The next batch is likely to leave as much open as the last one.
        let notes = self.segments.back().map_or(0, |last| last.notes.len());
        let notes = Vec::with_capacity(notes.min(batch.bytes().len()));
        let segment = Segment { batch: batch.clone(), first, offset, notes };
        self.bytes += segment.bytes();
        self.segments.push_back(segment);
        self.drop_surplus();
    }

    /// Keeps what is to be read from here on, until it is said again.
    pub fn hold(&mut self, position: Option<&Position>) {
        self.held = position.map(|position| position.segment);
        self.drop_surplus();
    }

    fn drop_surplus(&mut self) {
        while self.segments.len() > 1
            && self.held.is_none_or(|held| held > self.first_number)
            && (self.bytes > self.bytes_max || self.is_outdated())
        {
            let oldest = self.segments.pop_front().expect("there are two");
            self.bytes -= oldest.bytes();
            self.first_number += 1;
        }
    }

    /// Whether the oldest batch is too old.
    fn is_outdated(&self) -> bool {
        let time = |segment: &Segment| segment.batch.header().log_time.0;
        match (self.segments.front(), self.segments.back(), self.ms_max) {
            (Some(oldest), Some(newest), Some(ms)) => time(newest) - time(oldest) > ms,
            _ => false,
        }
    }

    /// An entry did this, and does not say so itself.
    pub fn note(&mut self, event: &Event<'_>) {
        let (kind, key, value): (_, &[u8], &[u8]) = match event.what {
            What::Set { key, value } => (Kind::Set, key, value),
            What::Deleted(key) => (Kind::Deleted, key, &[]),
            What::Expired(key) => (Kind::Expired, key, &[]),
            What::Evicted(key) => (Kind::Evicted, key, &[]),
            What::Replaced => (Kind::Replaced, &[], &[]),
        };
        self.write(event.version, kind, event.database, key, value);
    }

    /// A command has done this to a key, in a word of Redis.
    pub fn note_name(&mut self, version: LogIndex, database: u8, key: &[u8], name: &str) {
        self.write(version, Kind::Named, database, key, name.as_bytes());
    }

    /// A message was published.
    pub fn note_message(
        &mut self,
        version: LogIndex,
        channel: &[u8],
        message: &[u8],
        is_sharded: bool,
    ) {
        let kind = if is_sharded { Kind::PublishedSharded } else { Kind::Published };
        self.write(version, kind, 0, channel, message);
    }

    /// A key has another value or deadline, and may be looked up later.
    pub fn note_changed(&mut self, version: LogIndex, database: u8, key: &[u8]) {
        self.write(version, Kind::SetLater, database, key, &[]);
    }

    /// An entry did nothing, whatever it says.
    pub fn note_nothing(&mut self, version: LogIndex) {
        self.write(version, Kind::Nothing, 0, &[], &[]);
    }

    fn write(&mut self, version: LogIndex, kind: Kind, database: u8, key: &[u8], value: &[u8]) {
        // Without a batch nobody can read it: the log is being recovered.
        let Some(segment) = self.segments.back_mut() else { return };
        let key_len = u16::try_from(key.len()).expect("bounded by KEY_BYTES_MAX");
        let value_len = u32::try_from(value.len()).expect("bounded by VALUE_BYTES_MAX");
        let notes = &mut segment.notes;
        notes.reserve(NOTE_HEADER_BYTES + key.len() + value.len());
        let mut header = [0; NOTE_HEADER_BYTES];
        header[..8].copy_from_slice(&version.0.to_le_bytes());
        header[8..10].copy_from_slice(&[kind as u8, database]);
        header[10..12].copy_from_slice(&key_len.to_le_bytes());
        header[12..].copy_from_slice(&value_len.to_le_bytes());
        notes.extend_from_slice(&header);
        notes.extend_from_slice(key);
        notes.extend_from_slice(value);
        self.bytes += NOTE_HEADER_BYTES + key.len() + value.len();
    }

    // Reading

    /// Where to read what comes behind the entry at `told`; `None` when that is not all kept any
    /// more. The last entry that was applied is at `applied`.
    #[must_use]
    pub fn position(&self, told: LogIndex, applied: LogIndex) -> Option<Position> {
        let behind = self.segments.partition_point(|segment| segment.first <= told.next());
        let at = match behind.checked_sub(1) {
            // Behind its last entry begins the next segment.
            Some(at) if self.segments[at].batch.header().last_index() <= told => at + 1,
            Some(at) => at,
            None if self.segments.is_empty() && told >= applied => 0,
            None => return None,
        };
        let segment = self.first_number + at as u64;
        Some(Position { told, segment, next: LogIndex(0), offset: 0, note: 0 })
    }

    /// Passes over the next entries of one batch for as long as each is a plain SET of a key that
    /// is not watched, as most are: that takes a fraction of what [`read`](History::read) does.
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
        let noted = Note::at(&segment.notes, position.note).map(|note| note.version);
        let end = applied.min(segment.batch.header().last_index()).next();
        let end = noted.map_or(end, |noted| noted.min(end));
        let (bytes, mut next, mut offset) =
            (&**segment.batch.bytes(), position.next, position.offset);
        while next < end
            && let Some((key, behind)) = batch::set_key_at(bytes, offset)
            && !is_watched(key)
        {
            (next, offset) = (next.next(), behind);
        }
        (position.next, position.offset) = (next, offset);
        position.told = position.told.max(LogIndex(next.0 - 1));
    }

    /// Tells what the next entry did: calls `each` for each thing, in order. Entries behind
    /// `applied` are not in the state yet. `find` looks a key of a database up in the state.
    pub fn read<'a>(
        &'a self,
        position: &mut Position,
        applied: LogIndex,
        find: impl Fn(u8, &[u8]) -> Option<(LogIndex, &'a [u8])>,
        mut each: impl FnMut(&Told<'a>),
    ) -> Step {
        loop {
            let Some(at) = position.segment.checked_sub(self.first_number) else {
                return Step::Lost;
            };
            let at = usize::try_from(at).expect("it was an index");
            let Some(segment) = self.segments.get(at) else { return Step::End };
            if position.offset == 0 {
                (position.next, position.offset) = (segment.first, segment.offset);
            }
            let bytes = segment.batch.bytes();
            if position.offset == bytes.len() {
                (position.segment, position.offset, position.note) = (position.segment + 1, 0, 0);
                continue;
            }
            if position.next > applied {
                return Step::End;
            }
            let (command, end) = batch::entry_at(bytes, position.offset);
            let version = position.next;
            (position.next, position.offset) = (version.next(), end);
            let is_new = version > position.told;
            let mut did_nothing = false;
            while let Some(note) = Note::at(&segment.notes, position.note)
                && note.version == version
            {
                position.note = note.end;
                did_nothing |= note.kind == Kind::Nothing;
                if is_new && let Some(told) = note.told(version, &find) {
                    each(&told);
                }
            }
            if !is_new {
                continue;
            }
            position.told = version;
            if !did_nothing {
                tell_plainly(&command, |key, value| {
                    let what = What::Set { key, value };
                    each(&Told::Event(Event { version, database: 0, what }));
                    if self.names(Class::String) {
                        each(&Told::Named { database: 0, key, name: b"set" });
                    }
                });
            }
            return Step::Entry;
        }
    }
}

/// What an entry says itself.
#[inline]
fn tell_plainly<'a>(command: &Command<'a>, mut set: impl FnMut(&'a [u8], &'a [u8])) {
    match command.op {
        Op::Set { key, value } => set(key, value),
        Op::SetMany(pairs) => pairs.iter().for_each(|(key, value)| set(key, value)),
        Op::Delete { .. } | Op::DeleteMany(_) | Op::Call(_) | Op::Transaction(_) => {}
        Op::Remove(_) | Op::OpenSession { .. } | Op::Noop => {}
        Op::Membership(_) | Op::Raise { .. } => {}
    }
}

/// A note, read back.
struct Note<'a> {
    version: LogIndex,
    kind: Kind,
    database: u8,
    key: &'a [u8],
    value: &'a [u8],
    /// Where the next one begins.
    end: usize,
}

impl<'a> Note<'a> {
    /// The one that begins at `offset`; `None` at the end.
    #[inline]
    fn at(notes: &'a [u8], offset: usize) -> Option<Note<'a>> {
        let (head, rest) = notes[offset..].split_first_chunk::<NOTE_HEADER_BYTES>()?;
        let (version, head) = head.split_first_chunk().expect("longer");
        let &[kind, database, k0, k1, v0, v1, v2, v3] = head else { unreachable!("16 - 8") };
        let key_len = usize::from(u16::from_le_bytes([k0, k1]));
        let value_len = u32::from_le_bytes([v0, v1, v2, v3]) as usize;
        let (key, rest) = rest.split_at(key_len);
        Some(Note {
            version: LogIndex(u64::from_le_bytes(*version)),
            kind: KINDS[usize::from(kind)],
            database,
            key,
            value: &rest[..value_len],
            end: offset + NOTE_HEADER_BYTES + key_len + value_len,
        })
    }

    fn told(
        &self,
        version: LogIndex,
        find: impl Fn(u8, &[u8]) -> Option<(LogIndex, &'a [u8])>,
    ) -> Option<Told<'a>> {
        let (database, key) = (self.database, self.key);
        let what = match self.kind {
            Kind::Set => What::Set { key, value: self.value },
            Kind::SetLater => {
                let (_, value) = find(self.database, key).filter(|found| found.0 == version)?;
                What::Set { key, value }
            }
            Kind::Deleted => What::Deleted(key),
            Kind::Expired => What::Expired(key),
            Kind::Evicted => What::Evicted(key),
            Kind::Replaced => What::Replaced,
            Kind::Named => return Some(Told::Named { database, key, name: self.value }),
            Kind::Published | Kind::PublishedSharded => {
                let is_sharded = self.kind == Kind::PublishedSharded;
                return Some(Told::Published { channel: key, message: self.value, is_sharded });
            }
            Kind::Nothing => return None,
        };
        Some(Told::Event(Event { version, database, what }))
    }
}
