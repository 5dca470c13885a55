//! Hashes.

use crate::{Collection, CollectionRef, Element, Field, Kind, packed};

/// A read-only hash. The default is empty.
#[derive(Clone, Copy, Debug)]
pub struct Hash<'a>(pub(crate) CollectionRef<'a>);

impl Default for Hash<'_> {
    fn default() -> Self {
        Self(CollectionRef::Packed(Kind::Hash, &[]))
    }
}

impl<'a> From<Hash<'a>> for CollectionRef<'a> {
    fn from(view: Hash<'a>) -> Self {
        view.0
    }
}

impl<'a> Hash<'a> {
    /// Returns the number of fields.
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no fields.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the field with this name.
    #[inline]
    pub fn get(self, name: &[u8]) -> Option<Field<'a>> {
        self.0.find(name).map(Field::decode)
    }

    /// Returns all fields.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = Field<'a>> + ExactSizeIterator + Clone {
        self.0.range(0..self.len()).map(field)
    }

    /// Returns the field at `rank` in the order of [`Self::iter`].
    pub fn nth(self, rank: usize) -> Field<'a> {
        self.0.nth(rank).map(field).unwrap_or_default()
    }

    /// Visits a page of about `count` fields, and returns the next cursor. A scan starts and ends
    /// with the cursor 0, and visits every field that exists during the whole scan. A packed hash
    /// is one page.
    pub fn scan(self, cursor: u64, count: usize, mut visit: impl FnMut(Field<'a>)) -> u64 {
        self.0.scan(cursor, count, |element| visit(field(element)))
    }
}

/// A mutable hash.
#[derive(Debug)]
pub struct HashMut<'a>(pub(crate) &'a mut Collection);

impl HashMut<'_> {
    /// Returns the hash for reading.
    pub fn view(&self) -> Hash<'_> {
        Hash(Collection::as_ref(self.0))
    }

    /// Sets the value and the deadline of a field, and returns whether the field is new.
    pub fn insert(&mut self, name: &[u8], value: &[u8], deadline: Option<u64>) -> bool {
        let element = Element::Field(Field { name, value, deadline });
        if let Collection::Packed(_, bytes) = self.0 {
            let (at, former) = packed::find(Kind::Hash, bytes, name);
            let is_new = former.is_none();
            if is_new && packed::add(bytes, element) {
                return true;
            }
            if !is_new && packed::fits(packed::len(bytes), element) {
                packed::replace(bytes, at, element);
                match deadline {
                    Some(_) => packed::set_flag(bytes, true),
                    None => self.clear_stale_flag(),
                }
                return false;
            }
        }
        self.0.make_large().put(element, |former| former.is_none())
    }

    /// Removes a field, and returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let existed = self.0.remove(name);
        self.clear_stale_flag();
        existed
    }

    /// Removes the fields whose deadline is `now_ms` or earlier, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64) -> usize {
        let len = self.view().len();
        if let Collection::Large(large) = self.0 {
            large.remove_expired(now_ms);
        } else {
            for rank in (0..len).rev() {
                if self.view().nth(rank).deadline.is_some_and(|deadline| deadline <= now_ms) {
                    self.0.remove_range(rank..rank + 1);
                }
            }
            self.clear_stale_flag();
        }
        len - self.view().len()
    }

    /// Clears the flag of a packed hash that has lost its last deadline.
    fn clear_stale_flag(&mut self) {
        if let Collection::Packed(_, bytes) = self.0
            && packed::flag(bytes)
            && packed::deadlines(bytes).next().is_none()
        {
            packed::set_flag(bytes, false);
        }
    }
}

fn field(element: Element<'_>) -> Field<'_> {
    element.field().unwrap_or_default()
}

impl Collection {
    /// Returns the collection as a mutable hash. Panics if it has another kind.
    pub fn hash_mut(&mut self) -> HashMut<'_> {
        HashMut(self.expect_kind(Kind::Hash))
    }
}

impl<'a> CollectionRef<'a> {
    /// Returns the collection as a hash, if it is one.
    pub fn hash(self) -> Option<Hash<'a>> {
        (self.kind() == Kind::Hash).then_some(Hash(self))
    }
}
