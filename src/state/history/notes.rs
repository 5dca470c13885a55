//! The notes of the history: the effects of an entry that are not evident from the entry itself.
//!
//! ```text
//! u64 index, u8 kind | storage << 4, u8 database, u16 key length, u32 value length, key, value
//! ```

use std::collections::VecDeque;

use kvorum_protocol::LogIndex;

const HEADER_BYTES: usize = 16;

/// The type of a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Set,
    Deleted,
    Expired,
    Evicted,
    Replaced,
    Named,
    Published,
    PublishedSharded,
    /// A change of a collection. The value has its type and the kind of note that a string gets.
    Collection,
    /// The entry had no effect, because it was a retry.
    Nothing,
    /// Slots have left or arrived. The value is a `Handover`.
    Handover,
}

pub(super) const KINDS: [Kind; 11] = [
    Kind::Set,
    Kind::Deleted,
    Kind::Expired,
    Kind::Evicted,
    Kind::Replaced,
    Kind::Named,
    Kind::Published,
    Kind::PublishedSharded,
    Kind::Collection,
    Kind::Nothing,
    Kind::Handover,
];

/// Where the value or message of a note is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stored<'a> {
    /// In the note.
    Inline(&'a [u8]),
    /// In the batch of the entry.
    InBatch { start: u32, len: u32 },
    /// In a [`Queue`] under this number, until it is dropped from there.
    Queued(u64),
    /// Nowhere in the history. The state has a value until its key changes again.
    Absent,
}

/// One note.
pub(super) struct Note<'a> {
    pub version: LogIndex,
    pub kind: Kind,
    pub database: u8,
    pub key: &'a [u8],
    pub value: Stored<'a>,
}

impl<'a> Note<'a> {
    /// Appends the note.
    #[inline(always)]
    pub fn encode(&self, notes: &mut Vec<u8>) {
        let word;
        let (storage, value): (u8, &[u8]) = match self.value {
            Stored::Inline(value) => (0, value),
            Stored::InBatch { start, len } => {
                word = (u64::from(start) << 32 | u64::from(len)).to_le_bytes();
                (1, &word)
            }
            Stored::Queued(number) => {
                word = number.to_le_bytes();
                (2, &word)
            }
            Stored::Absent => (3, &[]),
        };
        let key_len = u16::try_from(self.key.len()).expect("bounded by KEY_BYTES_MAX");
        let value_len = u32::try_from(value.len()).expect("bounded by VALUE_BYTES_MAX");
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&self.version.0.to_le_bytes());
        header[8..10].copy_from_slice(&[self.kind as u8 | storage << 4, self.database]);
        header[10..12].copy_from_slice(&key_len.to_le_bytes());
        header[12..].copy_from_slice(&value_len.to_le_bytes());
        notes.extend_from_slice(&header);
        notes.extend_from_slice(self.key);
        notes.extend_from_slice(value);
    }

    /// Returns the note at `offset` and the offset of the next one, or `None` at the end.
    #[inline]
    pub fn at(notes: &'a [u8], offset: usize) -> Option<(Note<'a>, usize)> {
        let (head, rest) = notes[offset..].split_first_chunk::<HEADER_BYTES>()?;
        let &[version @ .., kind, database, k0, k1, v0, v1, v2, v3] = head;
        let (key, rest) = rest.split_at(usize::from(u16::from_le_bytes([k0, k1])));
        let value = &rest[..u32::from_le_bytes([v0, v1, v2, v3]) as usize];
        let end = offset + HEADER_BYTES + key.len() + value.len();
        let value = match (kind >> 4, value.first_chunk::<8>()) {
            (0, _) => Stored::Inline(value),
            (1, Some(&[l0, l1, l2, l3, start @ ..])) => {
                let len = u32::from_le_bytes([l0, l1, l2, l3]);
                Stored::InBatch { start: u32::from_le_bytes(start), len }
            }
            (2, Some(number)) => Stored::Queued(u64::from_le_bytes(*number)),
            _ => Stored::Absent,
        };
        let (version, kind) =
            (LogIndex(u64::from_le_bytes(version)), KINDS[usize::from(kind & 15)]);
        Some((Note { version, kind, database, key, value }, end))
    }
}

/// Long values that notes refer to by number, so that they can be dropped before the notes.
pub(super) struct Queue<T> {
    /// Each with the index of its entry and its size.
    values: VecDeque<(LogIndex, usize, Option<T>)>,
    first_number: u64,
    /// The size of all values.
    pub bytes: usize,
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue { values: VecDeque::new(), first_number: 0, bytes: 0 }
    }
}

impl<T> Queue<T> {
    pub fn push(&mut self, version: LogIndex, bytes: usize, value: T) -> Stored<'static> {
        self.values.push_back((version, bytes, Some(value)));
        self.bytes += bytes;
        Stored::Queued(self.first_number + self.values.len() as u64 - 1)
    }

    pub fn get(&self, number: u64) -> Option<&T> {
        let at = usize::try_from(number.checked_sub(self.first_number)?).ok()?;
        self.values.get(at)?.2.as_ref()
    }

    /// Drops the values that satisfy `is_it`, newest first, while `goes_on` holds.
    pub fn drop_while(&mut self, goes_on: impl Fn() -> bool, is_it: impl Fn(&T) -> bool) {
        for (_, bytes, value) in self.values.iter_mut().rev().take_while(|_| goes_on()) {
            if value.take_if(|value| is_it(value)).is_some() {
                // Its place in the queue remains.
                let place = size_of::<(LogIndex, usize, Option<T>)>();
                self.bytes = self.bytes + place - std::mem::replace(bytes, place);
            }
        }
    }

    /// Drops the oldest value.
    pub fn pop(&mut self) {
        if let Some((_, bytes, _)) = self.values.pop_front() {
            self.bytes -= bytes;
            self.first_number += 1;
        }
    }

    /// Drops the values of the entries before `index`.
    pub fn drop_before(&mut self, index: LogIndex) {
        while self.values.front().is_some_and(|(version, ..)| *version < index) {
            self.pop();
        }
    }
}
