//! Sets.

use crate::{Collection, CollectionRef, Element, Kind, Located, packed};

/// A read-only set. The default is empty.
#[derive(Clone, Copy, Debug)]
pub struct Set<'a>(pub(crate) CollectionRef<'a>);

impl Default for Set<'_> {
    fn default() -> Self {
        Self(CollectionRef::Packed(Kind::Set, &[]))
    }
}

impl<'a> From<Set<'a>> for CollectionRef<'a> {
    fn from(view: Set<'a>) -> Self {
        view.0
    }
}

impl<'a> Set<'a> {
    /// Returns the number of members.
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no members.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `member` is in the set.
    pub fn contains(self, member: &[u8]) -> bool {
        self.0.find(member).is_some()
    }

    /// Returns the argument for [`SetMut::insert_new`], unless `member` is in the set.
    #[inline]
    pub fn locate_new(self, member: &[u8]) -> Option<Located<'_>> {
        let (member, record) = self.0.locate(member);
        record.is_none().then_some(member)
    }

    /// Returns all members.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone {
        self.0.range(0..self.len()).map(Element::name)
    }

    /// Returns the member at `rank` in the order of [`Self::iter`].
    pub fn nth(self, rank: usize) -> &'a [u8] {
        self.0.nth(rank).map(Element::name).unwrap_or_default()
    }

    /// Visits a page of members, like [`Hash::scan`](crate::Hash::scan).
    pub fn scan(self, cursor: u64, count: usize, mut visit: impl FnMut(&'a [u8])) -> u64 {
        self.0.scan(cursor, count, |element| visit(element.name()))
    }
}

/// A mutable set.
#[derive(Debug)]
pub struct SetMut<'a>(pub(crate) &'a mut Collection);

impl SetMut<'_> {
    /// Returns the set for reading.
    pub fn view(&self) -> Set<'_> {
        Set(Collection::as_ref(self.0))
    }

    /// Adds a member, and returns whether it is new.
    pub fn insert(&mut self, member: &[u8]) -> bool {
        self.view().locate_new(member).map(|member| self.insert_new(member)).is_some()
    }

    /// Adds a member that [`Set::locate_new`] has just returned.
    pub fn insert_new(&mut self, member: Located<'_>) {
        let element = Element::Member(member.name);
        if let Collection::Packed(_, bytes) = self.0
            && packed::add(bytes, element)
        {
            return;
        }
        self.0.make_large().put_located(member, element, |_| ());
    }

    /// Removes a member, and returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove(member)
    }

    /// Removes the member that [`Set::nth`] returns.
    pub fn remove_nth(&mut self, rank: usize) {
        self.0.remove_range(rank..rank.saturating_add(1));
    }
}

impl Collection {
    /// Returns the collection as a mutable set. Panics if it has another kind.
    pub fn set_mut(&mut self) -> SetMut<'_> {
        SetMut(self.expect_kind(Kind::Set))
    }
}

impl<'a> CollectionRef<'a> {
    /// Returns the collection as a set, if it is one.
    pub fn set(self) -> Option<Set<'a>> {
        (self.kind() == Kind::Set).then_some(Set(self))
    }
}
