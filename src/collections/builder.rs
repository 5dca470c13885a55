//! Builds a new collection without searching its packed bytes for every element.

use crate::keys::Name;
use crate::{Collection, Element, Field, Kind, packed};

const FILTER_WORDS: usize = 256;

/// A collection under construction. The result equals that of inserting the elements one by one.
#[derive(Debug)]
pub struct Builder {
    collection: Collection,
    /// A Bloom filter of the names so far, while the collection is packed.
    filter: [u32; FILTER_WORDS],
}

impl Builder {
    /// Starts an empty collection other than a stream.
    pub fn new(kind: Kind) -> Self {
        Self { collection: Collection::new(kind), filter: [0; FILTER_WORDS] }
    }

    /// Stores an element, and returns whether its name or index is new. Panics if the element
    /// belongs to another kind.
    #[inline]
    pub fn insert(&mut self, element: Element<'_>) -> bool {
        match element {
            Element::Field(Field { name, value, deadline }) => {
                self.push(element) || self.collection.hash_mut().insert(name, value, deadline)
            }
            Element::Member(member) => {
                self.push(element) || self.collection.set_mut().insert(member)
            }
            Element::Scored(member, score) => {
                self.push(element)
                    || self.collection.sorted_set_mut().insert(member, score).is_none()
            }
            Element::Indexed(index, value) => self.collection.array_mut().set(index, value),
            Element::Cursor(cursor) => {
                self.collection.array_mut().seek(cursor);
                true
            }
            Element::Item(item) => {
                self.collection.list_mut().insert(usize::MAX, item);
                true
            }
        }
    }

    /// Adds an element to the packed bytes if it is certainly new, and returns whether it did.
    #[inline(always)]
    fn push(&mut self, element: Element<'_>) -> bool {
        let Collection::Packed(kind, bytes) = self.collection.expect_kind(element.kind()) else {
            return false;
        };
        let hash = Name::new(*kind, element.name()).hash;
        let word = &mut self.filter[hash as usize % FILTER_WORDS];
        let bits = 1 << (hash >> 27) | 1 << (hash >> 22 & 31);
        let is_new = *word & bits != bits;
        *word |= bits;
        is_new && !element.score().is_some_and(f64::is_nan) && packed::add(bytes, element)
    }

    /// Returns the collection.
    pub fn finish(self) -> Collection {
        self.collection
    }
}
