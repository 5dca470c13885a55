//! Pieces: the bounded chunks in which a snapshot stores a large collection.

use crate::element::{Head, take_sized, total_len};
use crate::stream::{Part, Record};
use crate::{Element, Invalid, Kind, Summary};

/// A well-formed piece.
#[derive(Clone, Copy, Debug)]
pub struct Piece<'a> {
    kind: Kind,
    bytes: &'a [u8],
}

impl<'a> Piece<'a> {
    /// Validates untrusted bytes. Duplicates are left to [`crate::Large::extend`].
    ///
    /// # Errors
    ///
    /// Fails if the piece is empty, or if an element is truncated, malformed or too long.
    pub fn check(kind: Kind, bytes: &'a [u8]) -> Result<Self, Invalid> {
        if bytes.is_empty() {
            return Err(Invalid::EMPTY);
        }
        let mut rest = bytes;
        while !rest.is_empty() {
            let record = take_sized(&mut rest).ok_or(Invalid::LENGTH)?;
            match kind {
                Kind::Stream => _ = Record::check(record)?,
                _ => _ = Element::check(kind, record)?,
            }
        }
        Ok(Self { kind, bytes })
    }

    /// Computes the totals over the elements.
    pub fn summary(self) -> Summary {
        let elements = self.elements().map(Element::summary);
        let summaries = elements.chain(self.stream_records().map(Record::summary));
        summaries.fold(Summary::default(), |total, summary| total + summary)
    }

    /// Returns the elements in order. The piece of a stream has none.
    pub fn elements(self) -> impl Iterator<Item = Element<'a>> {
        let bytes = if self.kind == Kind::Stream { &[] } else { self.bytes };
        records(bytes).map(move |record| Element::decode(self.kind, record))
    }

    /// Returns the parts in the piece of a stream. Other pieces have none.
    pub fn stream_parts(self) -> impl Iterator<Item = Part<'a>> {
        self.stream_records().flat_map(Record::parts)
    }

    pub(crate) fn stream_records(self) -> impl Iterator<Item = Record<'a>> {
        let bytes = if self.kind == Kind::Stream { self.bytes } else { &[] };
        records(bytes).filter_map(Record::decode)
    }

    pub(crate) fn kind(self) -> Kind {
        self.kind
    }
}

fn records(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_sized(&mut bytes))
}

/// Appends the concatenation of `parts` as a record of a piece.
pub(crate) fn put_record(parts: &[&[u8]], out: &mut Vec<u8>) {
    out.extend_from_slice(Head::varint(total_len(parts) as u64).bytes());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}
