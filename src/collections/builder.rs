//! Builds a new collection without searching or moving its packed bytes for every element.

use crate::keys::Name;
use crate::tree::{Position, Records};
use crate::{Collection, Element, Field, Kind, packed};

const FILTER_WORDS: usize = 256;

/// A collection under construction. The result equals that of inserting the elements one by one.
///
/// Elements are collected in a *batch* for as long as they fit the packed format. The first batch
/// becomes the packed collection. Only a large list takes further batches.
#[derive(Debug)]
pub struct Builder {
    collection: Collection,
    /// The parts of the batch in the packed format. They are separate, so appending moves nothing.
    lengths: Vec<u8>,
    inline: Vec<u8>,
    flag: bool,
    /// A Bloom filter of the names in the batch.
    filter: [u32; FILTER_WORDS],
    /// Whether the names have arrived in the order of a large hash or set, as those of a copy do.
    is_in_order: bool,
}

impl Builder {
    /// Starts an empty collection other than a stream.
    pub fn new(kind: Kind) -> Self {
        let (lengths, inline, flag) = Default::default();
        Self {
            collection: Collection::new(kind),
            lengths,
            inline,
            flag,
            filter: [0; FILTER_WORDS],
            is_in_order: matches!(kind, Kind::Hash | Kind::Set),
        }
    }

    /// Stores an element, and returns whether its name or index is new. Panics if the element
    /// belongs to another kind.
    #[inline(always)]
    pub fn insert(&mut self, element: Element<'_>) -> bool {
        // Each arm gets a copy of `batch` that is specialized for its kind.
        let is_new = match element {
            Element::Field(field) => self.batch(Element::Field(field)),
            Element::Member(member) => self.batch(Element::Member(member)),
            Element::Scored(member, score) if !score.is_nan() => {
                self.batch(Element::Scored(member, score))
            }
            Element::Item(item) => self.batch(Element::Item(item)),
            _ => None,
        };
        is_new.unwrap_or_else(|| self.insert_single(element))
    }

    fn insert_single(&mut self, element: Element<'_>) -> bool {
        self.flush();
        if self.is_in_order
            && let Collection::Large(large) = self.collection.expect_kind(element.kind())
        {
            if large.add_last(element) {
                return true;
            }
            self.is_in_order = false;
        }
        match element {
            Element::Field(Field { name, value, deadline }) => {
                self.collection.hash_mut().insert(name, value, deadline)
            }
            Element::Member(member) => self.collection.set_mut().insert(member),
            Element::Scored(member, score) => {
                self.collection.sorted_set_mut().insert(member, score).is_none()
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

    /// Adds an element to the batch, and returns whether it is new. Returns `None` if the element
    /// must be inserted into the collection instead.
    #[inline(always)]
    fn batch(&mut self, element: Element<'_>) -> Option<bool> {
        let kind = element.kind();
        match self.collection.expect_kind(kind) {
            Collection::Packed(_, bytes) if bytes.is_empty() => {}
            Collection::Large(_) if kind == Kind::List => {}
            _ => return None,
        }
        let may_exist = kind != Kind::List && self.note(Name::new(kind, element.name()).hash);
        let records = Records::new(&self.lengths, &self.inline);
        if may_exist
            && packed::find_in(kind, records.clone(), self.flag, element.name()).1.is_some()
        {
            return (kind == Kind::Set).then_some(false);
        }
        let (Position { index, offset, .. }, flag) = packed::place(records, self.flag, element)?;
        let end = self.inline.len();
        self.inline.extend_from_slice(element.head().bytes());
        self.inline.extend_from_slice(element.name());
        self.inline.extend_from_slice(element.value());
        let added = self.inline.len() - end;
        if offset < end {
            self.inline[offset..].rotate_right(added);
        }
        self.lengths.insert(index, added.to_le_bytes()[0]);
        self.flag = flag;
        Some(true)
    }

    /// Adds a name hash to the filter, and returns whether it may have been added before.
    #[inline(always)]
    fn note(&mut self, hash: u32) -> bool {
        let word = &mut self.filter[hash as usize % FILTER_WORDS];
        let bits = 1 << (hash >> 27) | 1 << (hash >> 22 & 31);
        std::mem::replace(word, *word | bits) & bits == bits
    }

    /// Moves the batch into the collection.
    #[inline]
    fn flush(&mut self) {
        let Self { collection, lengths, inline, flag, .. } = self;
        match collection {
            _ if lengths.is_empty() => return,
            Collection::Packed(_, bytes) => *bytes = packed::join(lengths, inline, *flag),
            Collection::Large(list) => list.append(Records::new(lengths, inline)),
        }
        lengths.clear();
        inline.clear();
    }

    /// Returns the collection.
    pub fn finish(mut self) -> Collection {
        self.flush();
        self.collection
    }
}
