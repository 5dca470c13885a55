//! Lists.

use std::ops::Range;

use crate::{Collection, CollectionRef, Element, Kind};

/// A read-only list. The default is empty.
#[derive(Clone, Copy, Debug)]
pub struct List<'a>(pub(crate) CollectionRef<'a>);

impl Default for List<'_> {
    fn default() -> Self {
        Self(CollectionRef::Packed(Kind::List, &[]))
    }
}

impl<'a> From<List<'a>> for CollectionRef<'a> {
    fn from(view: List<'a>) -> Self {
        view.0
    }
}

impl<'a> List<'a> {
    /// Returns the number of elements.
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no elements.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the element at `rank`.
    pub fn nth(self, rank: usize) -> &'a [u8] {
        self.0.nth(rank).map(Element::name).unwrap_or_default()
    }

    /// Returns the elements at `ranks`.
    pub fn range(
        self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone {
        self.0.range(ranks).map(Element::name)
    }
}

/// A mutable list.
#[derive(Debug)]
pub struct ListMut<'a>(pub(crate) &'a mut Collection);

impl ListMut<'_> {
    /// Returns the list for reading.
    pub fn view(&self) -> List<'_> {
        List(Collection::as_ref(self.0))
    }

    /// Inserts an element before the one at `rank`, or appends it if `rank` is the length.
    pub fn insert(&mut self, rank: usize, element: &[u8]) {
        self.0.insert(rank, Element::Item(element));
    }

    /// Replaces the element at `rank`, if there is one.
    pub fn replace(&mut self, rank: usize, element: &[u8]) {
        if rank < self.view().len() {
            self.0.replace(rank, Element::Item(element));
        }
    }

    /// Removes the elements at `ranks`.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        self.0.remove_range(ranks);
    }
}

impl Collection {
    /// Returns the collection as a mutable list. Panics if it has another kind.
    pub fn list_mut(&mut self) -> ListMut<'_> {
        ListMut(self.expect_kind(Kind::List))
    }
}

impl<'a> CollectionRef<'a> {
    /// Returns the collection as a list, if it is one.
    pub fn list(self) -> Option<List<'a>> {
        (self.kind() == Kind::List).then_some(List(self))
    }
}
