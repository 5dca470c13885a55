//! The leaves of the tree: many records in one allocation.

use std::ops::Range;
use std::sync::Arc;

/// Maximum [`Leaf::weight`]. Smaller leaves spend more memory on nodes, and larger ones move more
/// bytes per write.
pub(super) const WEIGHT_MAX: usize = 2048;

/// The length byte of a record of this many bytes or more. Such a record has its own shared
/// allocation, so that changing or cloning its leaf does not copy it.
const SPILLED: u8 = u8::MAX;

type Spilled = Arc<[u8]>;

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

    pub(super) fn records(&self) -> Records<'_> {
        let (inline, lengths) = self.bytes.split_at(self.bytes.len() - self.len);
        Records { lengths, inline, spilled: &self.spilled }
    }

    /// Overwrites the start of the record at `index`, and returns the whole record.
    pub(super) fn overwrite(&mut self, index: usize, parts: &[&[u8]]) -> &[u8] {
        let records = self.records();
        let record = match (records.lengths[index], records.offsets(index)) {
            (SPILLED, (_, spilled_before)) => Arc::make_mut(&mut self.spilled[spilled_before]),
            (length, (offset, _)) => &mut self.bytes[offset..][..length.into()],
        };
        concat_into(record, parts);
        record
    }

    /// Inserts the concatenation of `parts` as the record at `index`.
    pub(super) fn insert(&mut self, index: usize, parts: &[&[u8]]) {
        let (offset, spilled_before) = self.records().offsets(index);
        let length = u8::try_from(total_len(parts)).unwrap_or(SPILLED);
        let inline = if length == SPILLED {
            self.spilled.insert(spilled_before, parts.concat().into());
            &[]
        } else {
            parts
        };
        let (added, end) = (total_len(inline), self.bytes.len());
        let length_at = end - self.len + index;
        if end + added + 1 > self.bytes.capacity() {
            self.bytes.reserve_exact(size_class(end + added + 1) - end);
        }
        self.bytes.resize(end + added + 1, 0);
        self.bytes.copy_within(length_at..end, length_at + added + 1);
        self.bytes.copy_within(offset..length_at, offset + added);
        self.bytes[length_at + added] = length;
        concat_into(&mut self.bytes[offset..], inline);
        self.len += 1;
    }

    /// Removes records, and calls `visit` with each of them.
    pub(super) fn drain(&mut self, range: Range<usize>, visit: impl FnMut(&[u8])) {
        let records = self.records();
        let ((inline, spilled), lengths_at) = (records.extent(range.clone()), records.inline.len());
        let lengths = &records.lengths[range.clone()];
        Records {
            lengths,
            inline: &self.bytes[inline.clone()],
            spilled: &self.spilled[spilled.clone()],
        }
        .for_each(visit);
        self.bytes.drain(lengths_at + range.start..lengths_at + range.end);
        self.bytes.drain(inline);
        self.spilled.drain(spilled);
        self.len -= range.len();
        // The margin keeps alternating inserts and removals from reallocating every time.
        if self.bytes.capacity() > self.bytes.len() * 3 / 2 + 64 {
            self.bytes.shrink_to(size_class(self.bytes.len()));
        }
        self.spilled.shrink_to(2 * self.spilled.len());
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

    pub(super) fn into_spilled(self) -> Vec<Spilled> {
        self.spilled
    }
}

/// Returns whether a record has its own allocation.
pub(super) fn is_spilled(record: &[u8]) -> bool {
    record.len() >= SPILLED.into()
}

/// Returns the length of the concatenation of `parts`.
pub(crate) fn total_len(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

/// Writes the concatenation of `parts` to the start of `bytes`.
fn concat_into(bytes: &mut [u8], parts: &[&[u8]]) {
    let mut offset = 0;
    for part in parts.iter().filter(|part| !part.is_empty()) {
        bytes[offset..][..part.len()].copy_from_slice(part);
        offset += part.len();
    }
}

/// Rounds up to a block size of mimalloc, which has four for each power of two.
fn size_class(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// Consecutive records of a leaf or of a packed collection.
#[derive(Clone, Default)]
pub(crate) struct Records<'a> {
    lengths: &'a [u8],
    inline: &'a [u8],
    spilled: &'a [Spilled],
}

impl<'a> Records<'a> {
    /// Returns the records with these `lengths` in `inline`. Iteration stops at a record that
    /// `inline` does not contain.
    pub(crate) fn new(lengths: &'a [u8], inline: &'a [u8]) -> Self {
        Self { lengths, inline, spilled: &[] }
    }

    /// Returns the inline bytes and the number of spilled records among some of the `lengths`.
    #[inline(always)]
    fn measure(&self, lengths: &[u8]) -> (usize, usize) {
        let add_up = |bytes: &[u8]| bytes.iter().fold(0u32, |sum, &it| sum.wrapping_add(it.into()));
        // The sum of a word's bytes is one instruction.
        let (words, rest) = lengths.as_chunks::<8>();
        let sum = words.iter().fold(add_up(rest), |sum, word| sum.wrapping_add(add_up(word)));
        if self.spilled.is_empty() {
            return (sum as usize, 0);
        }
        let spilled = lengths.iter().filter(|&&length| length == SPILLED).count();
        (sum as usize - spilled * usize::from(SPILLED), spilled)
    }

    /// Returns the inline bytes and the number of spilled records before `index`.
    #[inline]
    pub(crate) fn offsets(&self, index: usize) -> (usize, usize) {
        if index == 0 { (0, 0) } else { self.offsets_from_nearer_end(index) }
    }

    fn offsets_from_nearer_end(&self, index: usize) -> (usize, usize) {
        let (before, after) = self.lengths.split_at(index);
        if before.len() <= after.len() {
            return self.measure(before);
        }
        let (inline, spilled) = self.measure(after);
        (self.inline.len() - inline, self.spilled.len() - spilled)
    }

    /// Returns the inline bytes and the spilled records that the records in `range` occupy.
    #[inline(always)]
    fn extent(&self, range: Range<usize>) -> (Range<usize>, Range<usize>) {
        let (start, size) = (self.offsets(range.start), self.measure(&self.lengths[range]));
        (start.0..start.0 + size.0, start.1..start.1 + size.1)
    }

    #[inline]
    pub(crate) fn slice(&self, range: Range<usize>) -> Self {
        let (inline, spilled) = self.extent(range.clone());
        Self {
            lengths: &self.lengths[range],
            inline: &self.inline[inline],
            spilled: &self.spilled[spilled],
        }
    }

    /// Returns a cursor at the first record.
    pub(super) fn cursor(self) -> Cursor<'a> {
        Cursor { records: self, index: 0, offsets: (0, 0) }
    }

    pub(crate) fn get(&self, index: usize) -> Option<&'a [u8]> {
        self.record(*self.lengths.get(index)?, self.offsets(index))
    }

    #[inline(always)]
    fn record(&self, length: u8, (offset, spilled_before): (usize, usize)) -> Option<&'a [u8]> {
        match length {
            SPILLED => self.spilled.get(spilled_before).map(|record| &**record),
            _ => self.inline.get(offset..)?.get(..length.into()),
        }
    }
}

/// A position among records, from which it is cheap to reach a neighbour.
pub(super) struct Cursor<'a> {
    records: Records<'a>,
    index: usize,
    /// The [`Records::offsets`] of `index`.
    offsets: (usize, usize),
}

impl<'a> Cursor<'a> {
    /// Moves to the existing record at `index`, and returns it.
    #[inline(always)]
    pub(super) fn seek(&mut self, index: usize) -> &'a [u8] {
        let (length, (inline, spilled)) = (self.records.lengths[index], self.offsets);
        let size = |length| if length == SPILLED { (0, 1) } else { (usize::from(length), 0) };
        self.offsets = if index == self.index.wrapping_add(1) {
            let size = size(self.records.lengths[self.index]);
            (inline.wrapping_add(size.0), spilled.wrapping_add(size.1))
        } else if index + 1 == self.index {
            (inline.wrapping_sub(size(length).0), spilled.wrapping_sub(size(length).1))
        } else {
            self.records.offsets(index)
        };
        self.index = index;
        self.records.record(length, self.offsets).expect("the lengths match the records")
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        match *self.lengths.split_off_first()? {
            SPILLED => self.spilled.split_off_first().map(|record| &**record),
            length => self.inline.split_off(..usize::from(length)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.lengths.len(), Some(self.lengths.len()))
    }
}

impl DoubleEndedIterator for Records<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match *self.lengths.split_off_last()? {
            SPILLED => self.spilled.split_off_last().map(|record| &**record),
            length => self.inline.split_off(self.inline.len().checked_sub(length.into())?..),
        }
    }
}

impl ExactSizeIterator for Records<'_> {}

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
