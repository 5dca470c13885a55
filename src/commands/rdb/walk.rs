//! Reads a collection of any size without building it, for `kvorum import`.

use kvorum_collections::stream::{Stream, StreamId};
use kvorum_collections::{Element, Kind};

use super::payload::Version;
use super::reader::Reader;
use super::stream::Fields;
use super::template::Templates;
use super::types::{Encoding, Type};
use super::{Error, Result, elements, stream};

/// An element of a collection, or an entry of a stream.
#[derive(Clone, Copy, Debug)]
pub enum Item<'a> {
    /// An element of a hash, set, sorted set, list or array.
    Element(Element<'a>),
    /// The id and the fields of a stream's entry.
    Entry(StreamId, &'a Fields<'a>),
}

/// The type and the encoding of a collection.
#[derive(Clone, Copy)]
pub struct CollectionType(Type);

impl CollectionType {
    /// Returns the meaning of a type byte, or `None` unless kvorum can store such a collection.
    #[must_use]
    pub fn of(byte: u8, version: Version) -> Option<CollectionType> {
        Type::of(byte, version).ok().filter(|it| !matches!(it, Type::String)).map(CollectionType)
    }

    /// Returns the type without the encoding.
    #[must_use]
    pub fn kind(self) -> Kind {
        if let Type::Collection(kind, _) = self.0 { kind } else { Kind::Stream }
    }

    /// Whether it is a hash whose field names are in a template.
    #[must_use]
    pub fn has_template(self) -> bool {
        matches!(self.0, Type::Collection(_, Encoding::Template(_)))
    }

    /// Reads a collection, and calls `visit` for each item. Of a stream, it returns the rest: its
    /// metadata and its groups. Unlike `RESTORE`, it does not detect duplicate or misordered items.
    pub fn walk(
        self,
        reader: &mut Reader<'_>,
        templates: &Templates,
        visit: &mut dyn FnMut(Item<'_>) -> Result,
    ) -> Result<Option<Stream>> {
        match self.0 {
            Type::Collection(kind, encoding) => {
                let mut visit = |element: Element<'_>| visit(Item::Element(element));
                elements::read(reader, kind, encoding, templates, &mut visit).map(|()| None)
            }
            Type::Stream(layout) => {
                let mut visit = |id, fields: &Fields<'_>| visit(Item::Entry(id, fields));
                stream::read(reader, layout, Some(&mut visit)).map(Some)
            }
            Type::String => Err(Error::Malformed),
        }
    }
}
