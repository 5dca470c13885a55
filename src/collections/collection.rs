//! A collection in either representation, and the operations that all kinds share.

use std::ops::Range;

use crate::stream::Stream;
use crate::tree::{Iter, Records, clamp};
use crate::{Element, Kind, Large, Located, packed};

/// An owned collection. Equality includes the representation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Collection {
    /// A small collection. The bytes come from this crate or have passed [`crate::check_packed`].
    Packed(Kind, Vec<u8>),
    /// A collection that has outgrown the packed format.
    Large(Large),
}

/// A borrowed [`Collection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionRef<'a> {
    /// A small collection. The bytes come from this crate or have passed [`crate::check_packed`].
    Packed(Kind, &'a [u8]),
    /// A collection that has outgrown the packed format.
    Large(&'a Large),
}

impl Collection {
    /// Returns an empty collection, without allocating.
    pub fn new(kind: Kind) -> Self {
        Self::Packed(kind, Vec::new())
    }

    /// Borrows the collection.
    pub fn as_ref(&self) -> CollectionRef<'_> {
        match self {
            Self::Packed(kind, bytes) => CollectionRef::Packed(*kind, bytes),
            Self::Large(large) => CollectionRef::Large(large),
        }
    }

    /// Returns the collection as a mutable stream, which from then on is not
    /// [empty](CollectionRef::is_empty). Panics if it has another kind.
    pub fn stream_mut(&mut self) -> &mut Stream {
        self.expect_kind(Kind::Stream).make_large().stream_mut()
    }

    #[inline]
    pub(crate) fn expect_kind(&mut self, kind: Kind) -> &mut Self {
        assert_eq!(self.as_ref().kind(), kind, "the caller checks the type of the key");
        self
    }

    /// Makes the collection large, unless it already is.
    #[inline(always)]
    pub(crate) fn make_large(&mut self) -> &mut Large {
        match self {
            Self::Large(large) => large,
            Self::Packed(..) => self.unpack(),
        }
    }

    #[cold]
    fn unpack(&mut self) -> &mut Large {
        let mut large = Large::new(self.as_ref().kind());
        for element in self.as_ref().elements() {
            large.add(element);
        }
        *self = Self::Large(large);
        self.make_large()
    }

    /// Inserts an element into a list or an array.
    #[inline(always)]
    pub(crate) fn insert(&mut self, rank: usize, element: Element<'_>) {
        match self {
            Self::Packed(_, bytes) if packed::fits(packed::len(bytes) + 1, element) => {
                let at = packed::records(bytes).seek(rank.min(packed::len(bytes)));
                packed::insert(bytes, at, element);
            }
            _ => self.make_large().insert(rank, element),
        }
    }

    /// Replaces an existing element of a list or an array.
    #[inline(always)]
    pub(crate) fn replace(&mut self, rank: usize, element: Element<'_>) {
        match self {
            Self::Packed(_, bytes) if packed::fits(packed::len(bytes), element) => {
                let at = packed::records(bytes).seek(rank);
                packed::replace(bytes, at, element);
            }
            _ => self.make_large().replace(rank, element),
        }
    }

    /// Removes the element with this name, and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        match self {
            Self::Packed(kind, bytes) => {
                let (at, Some(_)) = packed::find(*kind, bytes, name) else { return false };
                packed::remove(bytes, at.index..at.index + 1);
                true
            }
            Self::Large(large) => large.remove(name),
        }
    }

    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        match self {
            Self::Packed(_, bytes) => packed::remove(bytes, ranks),
            Self::Large(large) => large.remove_range(ranks),
        }
    }
}

impl From<Stream> for Collection {
    fn from(stream: Stream) -> Self {
        let mut collection = Self::new(Kind::Stream);
        *collection.stream_mut() = stream;
        collection
    }
}

impl<'a> CollectionRef<'a> {
    /// Returns the type of the collection.
    pub fn kind(self) -> Kind {
        match self {
            Self::Packed(kind, _) => kind,
            Self::Large(large) => large.kind(),
        }
    }

    /// Returns the number of elements, or of a stream's entries. The cursor of an array counts.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Packed(kind, bytes) if kind.is_opaque() => bytes.len().min(1),
            Self::Packed(_, bytes) => packed::len(bytes),
            Self::Large(large) => large.len(),
        }
    }

    /// Returns whether there is nothing to store. A stream without entries still has its metadata.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.len() == 0 && self.stream().is_none()
    }

    /// Copies packed bytes, or shares a large collection.
    pub fn to_owned(&self) -> Collection {
        match *self {
            Self::Packed(kind, bytes) => Collection::Packed(kind, bytes.to_vec()),
            Self::Large(large) => Collection::Large(large.clone()),
        }
    }

    /// Returns the name of the corresponding encoding of Redis, for `OBJECT ENCODING`.
    pub fn encoding(self) -> &'static str {
        match self {
            Self::Packed(Kind::Hash, bytes) if packed::flag(bytes) => "listpackex",
            Self::Packed(Kind::Set, bytes) if packed::flag(bytes) => "intset",
            Self::Packed(Kind::Array, _) => "sliced-array",
            Self::Packed(kind, _) if kind.is_opaque() => "raw",
            Self::Packed(..) => "listpack",
            Self::Large(large) => match large.kind() {
                Kind::Hash | Kind::Set => "hashtable",
                Kind::SortedSet => "skiplist",
                Kind::List => "quicklist",
                Kind::Stream => "stream",
                Kind::Array => "sliced-array",
                Kind::Json | Kind::Bloom => "raw",
            },
        }
    }

    /// Returns the earliest deadline of a field. Only a packed hash that has one is searched.
    #[inline(always)]
    pub fn first_deadline(self) -> Option<u64> {
        match self {
            Self::Packed(Kind::Hash, bytes) if packed::flag(bytes) => {
                packed::deadlines(bytes).min()
            }
            Self::Packed(..) => None,
            Self::Large(large) => large.first_deadline(),
        }
    }

    /// Returns the elements in the order of the collection. A stream has none.
    pub fn elements(self) -> impl DoubleEndedIterator<Item = Element<'a>> + ExactSizeIterator {
        self.range(0..self.len())
    }

    /// Returns the collection as a stream, if it is one.
    pub fn stream(self) -> Option<&'a Stream> {
        match self {
            Self::Packed(..) => None,
            Self::Large(large) => large.stream(),
        }
    }

    /// Decodes a record of the packed bytes or of [`Large::ordered`].
    #[inline(always)]
    pub(crate) fn decode(self, record: &[u8]) -> Element<'_> {
        match self {
            Self::Packed(kind, _) => Element::decode(kind, record),
            Self::Large(large) => Large::decode_ordered(large.kind(), record),
        }
    }

    /// Returns the elements at `ranks`, in the order of the collection.
    #[inline(always)]
    pub fn range(
        self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Element<'a>> + ExactSizeIterator + Clone {
        let records = match self {
            Self::Packed(kind, bytes) if kind.is_opaque() => Iter::from(Records::one(bytes)),
            Self::Packed(_, bytes) => {
                Iter::from(packed::records(bytes).slice(clamp(ranks, self.len())))
            }
            Self::Large(large) => large.ordered().range(ranks),
        };
        records.map(
            #[inline(always)]
            move |record| self.decode(record),
        )
    }

    /// Calls `visit` with the elements at `ranks` in order, until it fails. It is faster than
    /// [`Self::range`], because it has separate loops for the common encodings.
    ///
    /// # Errors
    ///
    /// Returns the error of `visit`.
    #[inline(always)]
    pub fn try_for_each<E>(
        self,
        ranks: Range<usize>,
        mut visit: impl FnMut(Element<'a>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut ranks = clamp(ranks, self.len());
        while !ranks.is_empty() {
            let records = match self {
                Self::Packed(_, bytes) => packed::records(bytes).slice(ranks.clone()),
                Self::Large(large) => large.ordered().run_around(ranks.start, ranks.clone()),
            };
            ranks.start += records.len();
            macro_rules! visit_all {
                ($decode:path, $kind:expr) => {
                    for record in records {
                        visit($decode($kind, record))?;
                    }
                };
            }
            match (self, self.kind()) {
                (_, Kind::Stream | Kind::Json | Kind::Bloom) => break,
                (_, Kind::List) => visit_all!(Element::decode, Kind::List),
                (Self::Packed(..), Kind::Hash) => visit_all!(Element::decode, Kind::Hash),
                (Self::Packed(..), kind) => visit_all!(Element::decode, kind),
                (_, Kind::SortedSet) => visit_all!(Large::decode_ordered, Kind::SortedSet),
                (_, kind) => visit_all!(Large::decode_ordered, kind),
            }
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn nth(self, rank: usize) -> Option<Element<'a>> {
        let record = match self {
            Self::Packed(_, bytes) => packed::records(bytes).get(rank),
            Self::Large(large) => large.ordered().get(rank),
        };
        record.map(|record| self.decode(record))
    }

    /// Returns the record with this name in a collection that is not a list or an array.
    #[inline]
    pub(crate) fn find(self, name: &[u8]) -> Option<&'a [u8]> {
        match self {
            Self::Packed(kind, bytes) => packed::find(kind, bytes, name).1,
            Self::Large(large) => large.get(name),
        }
    }

    /// Like [`Self::find`], for a name that may be written next.
    #[inline]
    pub(crate) fn locate(self, name: &[u8]) -> (Located<'_>, Option<&'a [u8]>) {
        match self {
            Self::Packed(..) => (Located::new(name), self.find(name)),
            Self::Large(large) => large.locate(name),
        }
    }

    pub(crate) fn scan(self, cursor: u64, count: usize, visit: impl FnMut(Element<'a>)) -> u64 {
        match self {
            Self::Packed(..) => {
                self.elements().for_each(visit);
                0
            }
            Self::Large(large) => large.scan(cursor, count, visit),
        }
    }
}
