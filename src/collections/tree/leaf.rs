//! The leaves of the tree: many records in one allocation.

use std::ops::Range;
use std::sync::Arc;

use super::prefix;
use super::records::{Position, Records, SPILLED, Spilled};
use crate::RELOCATED_BYTES_MAX;
use crate::element::total_len;

/// Maximum [`Leaf::weight`]. Smaller leaves spend more memory on nodes, and larger ones move more
/// bytes per write.
pub(super) const WEIGHT_MAX: usize = 2048;

/// Minimum [`Leaf::weight`], except in the first and the last leaf.
pub(super) const WEIGHT_MIN: usize = WEIGHT_MAX / 4;

/// A sequence of records.
///
/// The lengths are kept apart from the records. An offset is then a sum over adjacent bytes, which
/// the compiler vectorizes, and iteration works in both directions.
#[derive(Clone, Default)]
pub(super) struct Leaf {
    /// The inline records, then one length byte for every record.
    bytes: Vec<u8>,
    spilled: Vec<Spilled>,
    len: usize,
}

impl Leaf {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(size_class(bytes)), ..Self::default() }
    }

    /// Returns the [`prefix`] of the first record, or 0 if there is none.
    #[inline]
    pub(super) fn prefix(&self) -> u64 {
        self.records().next().map_or(0, prefix)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the inline records, followed by the lengths.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the number of bytes that a clone copies.
    pub(super) fn weight(&self) -> usize {
        self.bytes.len() + self.spilled.len() * size_of::<Spilled>()
    }

    /// Returns the weight that a record of `len` bytes adds.
    pub(super) fn weight_of(len: usize) -> usize {
        1 + if len < SPILLED.into() { len } else { size_of::<Spilled>() }
    }

    #[inline(always)]
    pub(super) fn records(&self) -> Records<'_> {
        let (inline, lengths) = self.bytes.split_at(self.bytes.len().wrapping_sub(self.len));
        Records { lengths, inline, spilled: &self.spilled }
    }

    /// Inserts the concatenation of `parts` as a record.
    #[inline(always)]
    pub(super) fn insert(&mut self, at: Position, parts: &[&[u8]]) {
        let length = u8::try_from(total_len(parts)).unwrap_or(SPILLED);
        self.open(at, length);
        match length {
            SPILLED => {
                reserve(&mut self.spilled, 1);
                self.spilled.insert(at.spilled, spill(parts));
            }
            _ => concat_into(&mut self.bytes[at.offset..], parts),
        }
    }

    /// Inserts a length byte, and space for the record if it is inline.
    fn open(&mut self, at: Position, length: u8) {
        let (added, end) = (if length == SPILLED { 0 } else { length.into() }, self.bytes.len());
        let length_at = end - self.len + at.index;
        reserve(&mut self.bytes, added + 1);
        self.bytes.resize(end + added + 1, 0);
        let bytes = &mut self.bytes[..];
        bytes.copy_within(length_at..end, length_at + added + 1);
        bytes.copy_within(at.offset..length_at, at.offset + added);
        bytes[length_at + added] = length;
        self.len += 1;
    }

    /// Replaces a record with the concatenation of `parts`.
    #[inline(always)]
    pub(super) fn replace(&mut self, at: Position, parts: &[&[u8]]) {
        let length_at = self.bytes.len() - self.len + at.index;
        match (self.bytes[length_at], u8::try_from(total_len(parts)).unwrap_or(SPILLED)) {
            (SPILLED, SPILLED) => self.spilled[at.spilled] = spill(parts),
            (SPILLED, _) | (_, SPILLED) => {
                self.remove(at);
                self.insert(at, parts);
            }
            (old, new) => {
                if old != new {
                    self.bytes[length_at] = new;
                    reserve(&mut self.bytes, new.saturating_sub(old).into());
                    resize_at(&mut self.bytes, at.offset, old.into(), new.into());
                }
                concat_into(&mut self.bytes[at.offset..], parts);
            }
        }
    }

    pub(super) fn remove(&mut self, at: Position) {
        self.remove_between(at, at.after(self.records().lengths[at.index]));
    }

    /// Removes records, and calls `visit` with each of them.
    pub(super) fn drain(&mut self, range: Range<usize>, visit: impl FnMut(&[u8])) {
        let records = self.records();
        let (start, end) = (records.seek(range.start), records.seek(range.end));
        records.between(start, end).for_each(visit);
        self.remove_between(start, end);
        self.shrink();
    }

    #[inline(always)]
    fn remove_between(&mut self, start: Position, end: Position) {
        let bytes = &mut self.bytes[..];
        let (lengths_at, count) = (bytes.len() - self.len, end.index - start.index);
        let moved = end.offset..lengths_at + start.index;
        let rest_at = start.offset + moved.len();
        bytes.copy_within(moved, start.offset);
        bytes.copy_within(lengths_at + end.index.., rest_at);
        self.bytes.truncate(rest_at + self.len - end.index);
        self.len -= count;
        if start.spilled != end.spilled {
            self.spilled.drain(start.spilled..end.spilled);
            self.spilled.shrink_to(2 * self.spilled.len());
        }
    }

    /// Frees spare capacity. A margin keeps alternating inserts and removals from reallocating.
    #[inline(always)]
    pub(super) fn shrink(&mut self) {
        if self.bytes.capacity() > self.bytes.len() + self.bytes.len() / 2 + 64 {
            self.bytes.shrink_to(size_class(self.bytes.len()));
        }
    }

    /// Returns a leaf with the records of `left` and then those of `right`.
    pub(super) fn concat(left: Records<'_>, right: Records<'_>) -> Self {
        let parts = [left.inline, right.inline, left.lengths, right.lengths];
        let mut bytes = Vec::with_capacity(size_class(total_len(&parts)));
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        Self {
            bytes,
            spilled: [left.spilled, right.spilled].concat(),
            len: left.len() + right.len(),
        }
    }

    /// Removes and returns the second half, by weight.
    pub(super) fn split(&mut self) -> Self {
        let records = self.records();
        let mut weight = 0;
        let first_half = records.lengths.iter().take_while(|&&length| {
            weight += Self::weight_of(length.into());
            weight <= self.weight() / 2
        });
        let middle = first_half.count();
        let [left, right] = [0..middle, middle..self.len]
            .map(|half| Self::concat(records.slice(half), Records::default()));
        *self = left;
        right
    }

    /// Moves the long records to new allocations. Returns the bytes of the leaf and of those.
    pub(super) fn relocate_spilled(&mut self) -> usize {
        let mut bytes = self.weight();
        let is_movable =
            |it: &Spilled| it.len() <= RELOCATED_BYTES_MAX && Arc::strong_count(it) == 1;
        for record in self.spilled.iter_mut().filter(|it| is_movable(it)) {
            *record = Spilled::from(&**record);
            bytes += record.len();
        }
        bytes
    }

    pub(super) fn into_spilled(self) -> Vec<Spilled> {
        self.spilled
    }
}

/// Returns whether a record has its own allocation.
pub(super) fn is_spilled(record: &[u8]) -> bool {
    record.len() >= SPILLED.into()
}

/// Writes the concatenation of `parts` to the start of `bytes`.
#[inline(always)]
pub(crate) fn concat_into(mut bytes: &mut [u8], parts: &[&[u8]]) {
    for part in parts {
        let (target, rest) = bytes.split_at_mut(part.len());
        match part {
            [] => {}
            [byte] => target[0] = *byte,
            _ => target.copy_from_slice(part),
        }
        bytes = rest;
    }
}

/// Turns the `old` bytes at `offset` into space for `new` bytes.
pub(crate) fn resize_at(bytes: &mut Vec<u8>, offset: usize, old: usize, new: usize) {
    let end = bytes.len();
    bytes.resize(end + new.saturating_sub(old), 0);
    bytes.copy_within(offset + old..end, offset + new);
    bytes.truncate(end + new - old);
}

/// Allocates a long record, copying its `parts` once.
#[inline(never)]
fn spill(parts: &[&[u8]]) -> Spilled {
    match *parts {
        [whole] | [&[], whole] => whole.into(),
        _ => {
            let mut bytes: Spilled = std::iter::repeat_n(0, total_len(parts)).collect();
            concat_into(Arc::make_mut(&mut bytes), parts);
            bytes
        }
    }
}

/// Makes space for `added` more items, growing only to the next size class.
#[inline(always)]
fn reserve<T>(items: &mut Vec<T>, added: usize) {
    let len = items.len();
    if len + added > items.capacity() {
        items.reserve_exact(size_class((len + added) * size_of::<T>()) / size_of::<T>() - len);
    }
}

/// Rounds up to a block size of mimalloc, which has four for each power of two.
fn size_class(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

#[cfg(test)]
impl Leaf {
    /// Asserts that the lengths match the records, and returns the allocated bytes.
    pub(super) fn verify(&self) -> usize {
        assert_eq!(self.records().count(), self.len);
        let weight: usize = self.records().map(|record| Self::weight_of(record.len())).sum();
        assert_eq!(weight, self.weight());
        let spilled = self.spilled.iter().map(|record| size_class(16 + record.len()));
        size_class(self.bytes.capacity())
            + size_class(self.spilled.capacity() * size_of::<Spilled>())
            + spilled.sum::<usize>()
    }
}
