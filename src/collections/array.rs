//! Sparse arrays: values at 64-bit indexes, and the cursor at which `ARINSERT` continues.
//!
//! The records are ordered by index. A cursor other than 0 is one more record, after all values, so
//! that snapshots, changes and the summary include it.

use std::ops::{Range, RangeInclusive};

use crate::element::CURSOR;
use crate::tree::bisect;
use crate::{Collection, CollectionRef, Element, Kind};

/// The highest index of an array.
pub const ARRAY_INDEX_MAX: u64 = u64::MAX - 1;

/// A read-only array. The default is empty.
#[derive(Clone, Copy, Debug)]
pub struct Array<'a>(pub(crate) CollectionRef<'a>);

impl Default for Array<'_> {
    fn default() -> Self {
        Self(CollectionRef::Packed(Kind::Array, &[]))
    }
}

impl<'a> Array<'a> {
    /// Returns the number of values.
    pub fn count(self) -> usize {
        self.0.len() - usize::from(self.cursor() > 0)
    }

    /// Returns one more than the highest index with a value, or 0 if there is none.
    pub fn end(self) -> u64 {
        self.range(0..=ARRAY_INDEX_MAX).next_back().map_or(0, |(index, _)| index + 1)
    }

    /// Returns the index of the next insertion, which may be after [`ARRAY_INDEX_MAX`].
    pub fn cursor(self) -> u64 {
        match self.0.nth(self.0.len().saturating_sub(1)) {
            Some(Element::Cursor(cursor)) => cursor,
            _ => 0,
        }
    }

    /// Returns the value at an index.
    pub fn get(self, index: u64) -> Option<&'a [u8]> {
        self.0.nth(self.search(index).ok()?).map(Element::name)
    }

    /// Returns the values in a range with their indexes, in ascending order.
    pub fn range(
        self,
        indexes: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = (u64, &'a [u8])> + ExactSizeIterator + Clone {
        let ranks = self.ranks(indexes);
        self.0.range(ranks).map(|element| (element.index().unwrap_or_default(), element.name()))
    }

    fn ranks(self, indexes: RangeInclusive<u64>) -> Range<usize> {
        let rank = |index| self.search(index).unwrap_or_else(|rank| rank);
        let start = rank(*indexes.start());
        start..rank(indexes.end().saturating_add(1)).max(start)
    }

    /// Looks up the rank of an index, with the result of [`slice::binary_search`].
    fn search(self, index: u64) -> Result<usize, usize> {
        if let CollectionRef::Large(large) = self.0 {
            return large.search_index(index);
        }
        let index_at = |rank| self.0.nth(rank).and_then(Element::index);
        let rank = bisect(0..self.0.len(), |rank| index_at(rank) < Some(index));
        if index_at(rank) == Some(index) { Ok(rank) } else { Err(rank) }
    }
}

/// A mutable array.
#[derive(Debug)]
pub struct ArrayMut<'a>(pub(crate) &'a mut Collection);

impl ArrayMut<'_> {
    /// Returns the array for reading.
    pub fn view(&self) -> Array<'_> {
        Array(Collection::as_ref(self.0))
    }

    /// Stores a value, and returns whether its index was unused. Ignores an index that is too high.
    pub fn set(&mut self, index: u64, value: &[u8]) -> bool {
        index <= ARRAY_INDEX_MAX && self.put(index, Some(Element::Indexed(index, value)))
    }

    /// Moves the cursor. An array without values has none.
    pub fn seek(&mut self, cursor: u64) {
        let is_stored = cursor > 0 && self.view().count() > 0;
        self.put(CURSOR, is_stored.then_some(Element::Cursor(cursor)));
    }

    /// Removes the values in a range, and returns their number.
    pub fn remove(&mut self, indexes: RangeInclusive<u64>) -> usize {
        let ranks = self.view().ranks(indexes);
        self.0.remove_range(ranks.clone());
        if self.view().count() == 0 {
            self.seek(0);
        }
        ranks.len()
    }

    /// Replaces or removes the record at an index, and returns whether there was none.
    fn put(&mut self, index: u64, element: Option<Element<'_>>) -> bool {
        let found = self.view().search(index);
        match (found, element) {
            (Ok(rank), Some(element)) => self.0.replace(rank, element),
            (Ok(rank), None) => self.0.remove_range(rank..rank + 1),
            (Err(rank), Some(element)) => self.0.insert(rank, element),
            (Err(_), None) => {}
        }
        found.is_err()
    }
}

impl Collection {
    /// Returns the collection as a mutable array. Panics if it has another kind.
    pub fn array_mut(&mut self) -> ArrayMut<'_> {
        ArrayMut(self.expect_kind(Kind::Array))
    }
}

impl<'a> CollectionRef<'a> {
    /// Returns the collection as an array, if it is one.
    pub fn array(self) -> Option<Array<'a>> {
        (self.kind() == Kind::Array).then_some(Array(self))
    }
}
