//! Pieces: the bounded chunks in which a snapshot stores a large collection.

use crate::element::{Head, take_varint};
use crate::tree::total_len;
use crate::{Element, Invalid, Kind, Large, Summary};

/// Encodes a large collection piece by piece.
#[derive(Clone, Debug)]
pub struct Pieces {
    large: Large,
    /// The rank of the next element.
    rank: usize,
}

impl Pieces {
    pub(crate) fn new(large: Large) -> Self {
        Self { large, rank: 0 }
    }

    /// Appends the next piece to `out` and returns true. Once all pieces have been returned, it
    /// appends nothing and returns false. A piece exceeds `bytes_max` only if it has one element.
    pub fn next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        for element in self.large.elements(self.rank..self.large.len()) {
            let head = element.head();
            let record = [head.bytes(), element.name(), element.value()];
            let length = Head::varint(total_len(&record) as u64);
            let written = out.len() - start;
            if written > 0 && written + length.bytes().len() + total_len(&record) > bytes_max {
                break;
            }
            out.extend_from_slice(length.bytes());
            record.iter().for_each(|part| out.extend_from_slice(part));
            self.rank += 1;
        }
        out.len() > start
    }
}

/// A well-formed piece.
#[derive(Clone, Copy, Debug)]
pub struct Piece<'a> {
    kind: Kind,
    bytes: &'a [u8],
}

impl<'a> Piece<'a> {
    /// Validates untrusted bytes. Duplicates are left to [`Large::extend`].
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
            Element::check(kind, take_record(&mut rest).ok_or(Invalid::LENGTH)?)?;
        }
        Ok(Self { kind, bytes })
    }

    /// Computes the totals over the elements.
    pub fn summary(self) -> Summary {
        self.elements().fold(Summary::default(), |total, element| total + element.summary())
    }

    /// Returns the elements in order.
    pub fn elements(self) -> impl Iterator<Item = Element<'a>> {
        let mut rest = self.bytes;
        std::iter::from_fn(move || Some(Element::decode(self.kind, take_record(&mut rest)?)))
    }

    pub(crate) fn kind(self) -> Kind {
        self.kind
    }
}

fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..length)
}
