//! Reads the records of a leaf or of a packed collection.
//!
//! Arithmetic on positions wraps. They are bounded by the size of an allocation, and each use is
//! bounds-checked.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use super::prefix;

/// The length byte of a record of this many bytes or more. Such a record has its own shared
/// allocation, so that changing or cloning its leaf does not copy it.
pub(super) const SPILLED: u8 = u8::MAX;

pub(super) type Spilled = Arc<[u8]>;

/// The start of a record, or the end of the last one.
#[derive(Clone, Copy, Default)]
pub(crate) struct Position {
    /// The number of records before it.
    pub(crate) index: usize,
    /// The number of inline bytes before it.
    pub(crate) offset: usize,
    /// The number of spilled records before it.
    pub(super) spilled: usize,
}

impl Position {
    /// Steps forward over a record with this length byte.
    #[inline(always)]
    pub(super) fn after(self, length: u8) -> Self {
        self.moved(Self::size_of(length), usize::wrapping_add)
    }

    #[inline(always)]
    fn size_of(length: u8) -> Self {
        match length {
            SPILLED => Self { index: 1, offset: 0, spilled: 1 },
            _ => Self { index: 1, offset: length.into(), spilled: 0 },
        }
    }

    #[inline(always)]
    fn moved(self, by: Self, step: impl Fn(usize, usize) -> usize) -> Self {
        Self {
            index: step(self.index, by.index),
            offset: step(self.offset, by.offset),
            spilled: step(self.spilled, by.spilled),
        }
    }
}

/// The position of a key, and the record with that key, if any.
pub(crate) type Found<'a> = (Position, Option<&'a [u8]>);

/// Consecutive records.
#[derive(Clone, Default)]
pub(crate) struct Records<'a> {
    pub(super) lengths: &'a [u8],
    pub(super) inline: &'a [u8],
    pub(super) spilled: &'a [Spilled],
}

impl<'a> Records<'a> {
    /// Returns the records with these `lengths` in `inline`. Iteration stops at a record that
    /// `inline` does not contain.
    pub(crate) fn new(lengths: &'a [u8], inline: &'a [u8]) -> Self {
        Self { lengths, inline, spilled: &[] }
    }

    /// Returns a single record of any length. Its length byte is that of a spilled one.
    pub(crate) fn one(record: &'a [u8]) -> Self {
        Self::new(&[SPILLED], record)
    }

    /// Returns the distance that some of the `lengths` cover.
    #[inline(always)]
    fn measure(&self, lengths: &[u8]) -> Position {
        let spilled = if self.spilled.is_empty() { 0 } else { count_spilled(lengths) };
        let offset = sum(lengths).wrapping_sub(spilled.wrapping_mul(SPILLED.into()));
        Position { index: lengths.len(), offset, spilled }
    }

    /// Returns the position of `index`, measured from the nearer end.
    #[inline(always)]
    pub(crate) fn seek(&self, index: usize) -> Position {
        if index == 0 {
            return Position::default();
        }
        let (before, after) = self.lengths.split_at(index);
        if before.len() <= after.len() {
            return self.measure(before);
        }
        let (index, offset, spilled) = (self.lengths.len(), self.inline.len(), self.spilled.len());
        Position { index, offset, spilled }.moved(self.measure(after), usize::wrapping_sub)
    }

    #[inline]
    pub(crate) fn slice(&self, range: Range<usize>) -> Self {
        self.between(self.seek(range.start), self.seek(range.end))
    }

    #[inline(always)]
    pub(super) fn between(&self, start: Position, end: Position) -> Self {
        Self {
            lengths: &self.lengths[start.index..end.index],
            inline: &self.inline[start.offset..end.offset],
            spilled: &self.spilled[start.spilled..end.spilled],
        }
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.lengths.len()).then(|| self.at(self.seek(index)))
    }

    /// Returns an existing record.
    #[inline(always)]
    pub(super) fn at(&self, at: Position) -> &'a [u8] {
        match self.lengths[at.index] {
            SPILLED => self.spilled.get(at.spilled).map_or(self.inline, |record| record),
            length => &self.inline[at.offset..][..length.into()],
        }
    }

    /// Returns the first record that `matches`, or else the end. No record may be spilled.
    #[inline(always)]
    pub(crate) fn scan_for(&self, matches: impl Fn(&'a [u8]) -> bool) -> Found<'a> {
        let (mut rest, mut index, mut found) = (self.inline, 0, None);
        while let Some(&length) = self.lengths.get(index)
            && let Some((record, after)) = rest.split_at_checked(length.into())
        {
            if matches(record) {
                found = Some(record);
                break;
            }
            rest = after;
            index += 1;
        }
        (Position { index, offset: self.inline.len() - rest.len(), spilled: 0 }, found)
    }

    /// Searches sorted records by bisection. `compare` orders a record relative to the key.
    #[inline(never)]
    pub(crate) fn bisect(self, compare: impl Fn(&'a [u8]) -> Ordering) -> Found<'a> {
        let (mut start, mut end) = (Position::default(), self.lengths.len());
        while start.index < end {
            let skipped = &self.lengths[start.index..start.index.midpoint(end)];
            let middle = start.moved(self.measure(skipped), usize::wrapping_add);
            let record = self.at(middle);
            match compare(record) {
                Ordering::Less => start = middle.after(self.lengths[middle.index]),
                Ordering::Equal => return (middle, Some(record)),
                Ordering::Greater => end = middle.index,
            }
        }
        (start, None)
    }

    /// Steps from the record at `start` to one whose prefix `compare` finds equal, or else to the
    /// position of such a record. The bytes of a prefix beyond the end of its record are arbitrary.
    #[inline(always)]
    pub(super) fn walk(&self, start: usize, compare: impl Fn(u64) -> Ordering) -> Found<'a> {
        let mut at = self.seek(start);
        while let Some(&length) = self.lengths.get(at.index) {
            match compare(self.prefix_at(at, length)) {
                Ordering::Less => at = at.after(length),
                Ordering::Equal => return (at, Some(self.at(at))),
                Ordering::Greater => break,
            }
        }
        if at.index > start {
            return (at, None);
        }
        while let Some(&length) = self.lengths.get(at.index.wrapping_sub(1)) {
            let previous = at.moved(Position::size_of(length), usize::wrapping_sub);
            match compare(self.prefix_at(previous, length)) {
                Ordering::Greater => at = previous,
                Ordering::Equal => return (previous, Some(self.at(previous))),
                Ordering::Less => break,
            }
        }
        (at, None)
    }

    #[inline(always)]
    fn prefix_at(&self, at: Position, length: u8) -> u64 {
        match length {
            SPILLED => prefix(&self.spilled[at.spilled]),
            _ => prefix(&self.inline[at.offset..]),
        }
    }
}

/// Adds up bytes.
#[inline(always)]
fn sum(bytes: &[u8]) -> usize {
    const EVEN: u64 = 0x00ff_00ff_00ff_00ff;
    // For a whole word, this is one instruction.
    let add_up = |bytes: &[u8]| bytes.iter().fold(0u32, |sum, &it| sum.wrapping_add(it.into()));
    let Some(last) = bytes.last_chunk() else { return add_up(bytes) as usize };
    let (words, rest) = bytes.as_chunks::<8>();
    // The remaining bytes are the end of `last`. The product has their sum in its upper 16 bits.
    let rest = u64::from_le_bytes(*last) >> 8 >> (56 - 8 * rest.len());
    let rest = (((rest & EVEN) + (rest >> 8 & EVEN)).wrapping_mul(EVEN / 0xff) >> 48) as u32;
    words.iter().fold(rest, |sum, word| sum.wrapping_add(add_up(word))) as usize
}

#[inline(never)]
fn count_spilled(lengths: &[u8]) -> usize {
    lengths
        .iter()
        .fold(0u16, |count, &length| count.wrapping_add((length == SPILLED).into()))
        .into()
}

impl<'a> Iterator for Records<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        match *self.lengths.split_off_first()? {
            SPILLED => Some(self.spilled.split_off_first().map_or(self.inline, |record| record)),
            length => self.inline.split_off(..usize::from(length)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.lengths.len(), Some(self.lengths.len()))
    }
}

impl DoubleEndedIterator for Records<'_> {
    #[inline(always)]
    fn next_back(&mut self) -> Option<Self::Item> {
        match *self.lengths.split_off_last()? {
            SPILLED => Some(self.spilled.split_off_last().map_or(self.inline, |record| record)),
            length => self.inline.split_off(self.inline.len().checked_sub(length.into())?..),
        }
    }
}

impl ExactSizeIterator for Records<'_> {}
