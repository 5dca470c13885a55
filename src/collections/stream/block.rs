//! Blocks: runs of consecutive entries in one byte string. The parent module specifies the format.

use std::ops::Range;

use super::{StreamId, Text};
use crate::element::{Head, take_sized, take_varint};
use crate::tree::concat_into;
use crate::{Invalid, packed};

/// Maximum size of an entry, as [`entry_bytes`] counts it.
pub const ENTRY_BYTES_MAX: usize = kvorum_protocol::limits::RECORD_BYTES_MAX;

/// The number of entries that a block takes, including those that were removed later. It is the
/// default of Redis's `stream-node-max-entries`.
pub const BLOCK_ENTRIES_MAX: u8 = 100;

/// An entry starts a new block if it would bring the last one to this size. It is the default of
/// Redis's `stream-node-max-bytes`, less the header of the block's allocation.
const BLOCK_BYTES_MAX: usize = 4096 - 16;

const BASE_AT: usize = 16;
const LEN_AT: usize = 32;
const APPENDED_AT: usize = 33;
const HEADER_BYTES: usize = 34;

/// Integers of a smaller magnitude are stored in binary.
const MAGNITUDE_END: u64 = 1 << 62;

/// The field names and values of a new entry.
pub trait Fields<'a>: Iterator<Item = (&'a [u8], &'a [u8])> + Clone {}

impl<'a, T: Iterator<Item = (&'a [u8], &'a [u8])> + Clone> Fields<'a> for T {}

/// Returns the size of an entry: its names and values, and 4 bytes for the length of each.
pub fn entry_bytes<'a>(fields: impl Fields<'a>) -> usize {
    fields.map(|(name, value)| name.len() + value.len() + 8).sum()
}

/// An entry of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// Its id.
    pub id: StreamId,
    names: Names<'a>,
    values: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Returns the number of fields, which is at least 1.
    pub fn field_count(self) -> usize {
        self.names.count
    }

    /// Returns the names and values in the order in which they were given. Names may repeat.
    pub fn fields(self) -> impl Iterator<Item = (&'a [u8], Text<'a>)> + Clone {
        let mut values = self.values;
        self.names.iter().map_while(move |name| Some((name, take_value(&mut values)?)))
    }

    /// Returns whether two entries have the same names in the same order.
    #[inline]
    pub fn has_names_of(self, other: Entry<'_>) -> bool {
        std::ptr::eq(self.names.bytes, other.names.bytes) || self.names.bytes == other.names.bytes
    }

    fn is_well_formed(self) -> bool {
        let (mut names, mut values) = (self.names.bytes, self.values);
        let mut take_field = || take_sized(&mut names).and(take_value(&mut values)).is_some();
        let are_complete = self.names.count > 0 && (0..self.names.count).all(|_| take_field());
        are_complete && names.is_empty() && values.is_empty()
    }
}

/// The field names of an entry.
#[derive(Clone, Copy, Debug, Default)]
struct Names<'a> {
    count: usize,
    bytes: &'a [u8],
}

impl<'a> Names<'a> {
    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        Some(Self { count: take_length(bytes)?, bytes: take_sized(bytes)? })
    }

    fn put<'f>(fields: impl Fields<'f>, out: &mut Vec<u8>) {
        put_varint(fields.clone().count() as u64, out);
        let start = out.len();
        for (name, _) in fields {
            put_varint(name.len() as u64, out);
            out.extend_from_slice(name);
        }
        insert_varint((out.len() - start) as u64, start, out);
    }

    fn iter(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        let mut rest = self.bytes;
        std::iter::from_fn(move || take_sized(&mut rest))
    }
}

/// A run of consecutive entries, which corresponds to a node of a stream in Redis. It is never
/// empty.
#[derive(Clone, Copy, Debug)]
pub struct Block<'a>(pub(crate) &'a [u8]);

impl<'a> Block<'a> {
    /// Returns the number of entries.
    pub fn entry_count(self) -> usize {
        self.0[LEN_AT].into()
    }

    /// Returns the id that was appended last, even if its entry has been removed.
    pub fn last_id(self) -> StreamId {
        self.id_at(0)
    }

    /// Returns the entries in order.
    pub fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        self.cursor()
    }

    /// Returns the id that was appended first, even if its entry has been removed.
    pub(super) fn base_id(self) -> StreamId {
        self.id_at(BASE_AT)
    }

    /// Returns the entries whose id is at least `start`.
    pub(super) fn entries_from(self, start: StreamId) -> impl Iterator<Item = Entry<'a>> {
        let mut cursor = self.cursor();
        cursor.skip_while_id(|id| id < start);
        cursor
    }

    /// Returns whether the block takes a further entry of this size.
    pub(super) fn accepts(self, entry_bytes: usize) -> bool {
        self.0[APPENDED_AT] < BLOCK_ENTRIES_MAX && self.0.len() + entry_bytes < BLOCK_BYTES_MAX
    }

    /// Returns the bytes of the block without the entries from `first` to `last`, and their number.
    pub(super) fn without(self, first: StreamId, last: StreamId) -> ([&'a [u8]; 2], u8) {
        let mut cursor = self.cursor();
        let kept = cursor.skip_while_id(|id| id < first);
        let before = &self.0[..self.0.len() - cursor.rest.len()];
        if self.last_id() <= last {
            return ([before, &[]], self.0[LEN_AT] - kept);
        }
        let count = cursor.skip_while_id(|id| id <= last);
        ([before, cursor.rest], count)
    }

    /// Validates untrusted bytes.
    pub(super) fn check(bytes: &'a [u8]) -> Result<Self, Invalid> {
        if !(HEADER_BYTES..=ENTRY_BYTES_MAX + BLOCK_BYTES_MAX).contains(&bytes.len()) {
            return Err(Invalid::LENGTH);
        }
        let block = Self(bytes);
        if !(bytes[LEN_AT].max(1)..=BLOCK_ENTRIES_MAX).contains(&bytes[APPENDED_AT]) {
            return Err(Invalid::LIMIT);
        }
        let mut cursor = block.cursor();
        let mut previous = block.base_id().previous().ok_or(Invalid::ORDER)?;
        for _ in 0..block.entry_count() {
            let entry = cursor.next().filter(|entry| entry.is_well_formed());
            let id = entry.ok_or(Invalid::RECORD)?.id;
            if id <= previous || id > block.last_id() {
                return Err(Invalid::ORDER);
            }
            previous = id;
        }
        match (block.entry_count(), cursor.rest) {
            (0, _) => Err(Invalid::EMPTY),
            (_, []) => Ok(block),
            _ => Err(Invalid::LENGTH),
        }
    }

    fn id_at(self, at: usize) -> StreamId {
        StreamId::from_bytes(*self.0[at..].first_chunk().expect("a block has a header"))
    }

    fn cursor(self) -> Cursor<'a> {
        let mut rest = &self.0[HEADER_BYTES..];
        let Some(shared) = Names::take(&mut rest) else { return Cursor::default() };
        Cursor { base: self.base_id(), shared, rest }
    }
}

/// Returns a block with one entry, whose names become the shared ones.
pub(super) fn start<'f>(id: StreamId, fields: impl Fields<'f>) -> Vec<u8> {
    let mut block = [&id.to_bytes()[..], &id.to_bytes(), &[0, 0]].concat();
    Names::put(fields.clone(), &mut block);
    append(&mut block, id, fields);
    block
}

/// Appends an entry that the block [accepts](Block::accepts), and whose id is the greatest.
pub(super) fn append<'f>(block: &mut Vec<u8>, id: StreamId, fields: impl Fields<'f>) {
    let Cursor { base, shared, .. } = Block(block).cursor();
    let has_names = !shared.iter().eq(fields.clone().map(|(name, _)| name));
    set_last_id(block, id);
    block[LEN_AT] += 1;
    block[APPENDED_AT] += 1;
    put_varint(id.ms - base.ms, block);
    put_varint(if id.ms == base.ms { id.seq - base.seq } else { id.seq }, block);
    let start = block.len();
    if has_names {
        Names::put(fields.clone(), block);
    }
    fields.for_each(|(_, value)| put_value(value, block));
    insert_varint(((block.len() - start) as u64) << 1 | u64::from(has_names), start, block);
}

/// Joins the result of [`Block::without`].
pub(super) fn join(parts: [&[u8]; 2], removed: u8) -> Vec<u8> {
    let mut block = parts.concat();
    block[LEN_AT] -= removed;
    block
}

pub(super) fn set_last_id(block: &mut [u8], id: StreamId) {
    block[..BASE_AT].copy_from_slice(&id.to_bytes());
}

/// The remaining entries of a block. Iteration stops at an entry that is malformed.
#[derive(Default)]
struct Cursor<'a> {
    base: StreamId,
    shared: Names<'a>,
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    /// Returns the id of the next entry, whether it has its own names, and the range of its body
    /// in `rest`.
    #[inline]
    fn peek(&self) -> Option<(StreamId, bool, Range<usize>)> {
        let mut rest = self.rest;
        let (ms, seq) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
        let seq = if ms == 0 { self.base.seq.checked_add(seq)? } else { seq };
        let id = StreamId { ms: self.base.ms.checked_add(ms)?, seq };
        let tag = take_length(&mut rest)?;
        let start = self.rest.len() - rest.len();
        (tag >> 1 <= rest.len()).then(|| (id, tag & 1 == 1, start..start + (tag >> 1)))
    }

    /// Skips entries without decoding their fields, and returns their number.
    fn skip_while_id(&mut self, is_skipped: impl Fn(StreamId) -> bool) -> u8 {
        let mut count = 0;
        while let Some((_, _, body)) = self.peek().filter(|(id, ..)| is_skipped(*id)) {
            self.rest = &self.rest[body.end..];
            count += 1;
        }
        count
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let (id, has_names, body) = self.peek()?;
        let mut values = &self.rest[body.clone()];
        self.rest = &self.rest[body.end..];
        let names = if has_names { Names::take(&mut values)? } else { self.shared };
        Some(Entry { id, names, values })
    }
}

fn put_value(value: &[u8], out: &mut Vec<u8>) {
    match packed::integer(value).filter(|number| number.unsigned_abs() < MAGNITUDE_END) {
        Some(number) => {
            put_varint(number.unsigned_abs() << 2 | u64::from(number < 0) << 1 | 1, out);
        }
        None => {
            put_varint((value.len() as u64) << 1, out);
            out.extend_from_slice(value);
        }
    }
}

fn take_value<'a>(bytes: &mut &'a [u8]) -> Option<Text<'a>> {
    match take_varint(bytes)? {
        tag if tag & 1 == 1 => Some(Text::integer(tag >> 2, tag & 2 != 0)),
        tag => bytes.split_off(..usize::try_from(tag >> 1).ok()?).map(Text::borrowed),
    }
}

#[inline]
fn put_varint(mut number: u64, out: &mut Vec<u8>) {
    while number > 0x7f {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push((number & 0x7f) as u8);
}

fn insert_varint(number: u64, at: usize, out: &mut Vec<u8>) {
    let end = out.len();
    put_varint(number, out);
    let (head, added) = (Head::varint(number), out.len() - end);
    out.copy_within(at..end, at + added);
    concat_into(&mut out[at..], &[head.bytes()]);
}

fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    usize::try_from(take_varint(bytes)?).ok()
}
