//! The encoding of an item in an incremental snapshot, which may refer to a record for its value.
//!
//! It is a tag (`u8`) and an [`EncodedItem`]. With a tag other than 0, a *link* replaces the bytes
//! of the value: the record's segment and offset (`u32` each), and these little-endian numbers:
//!
//! 1. A string or a packed collection: its part in the state hash (`u64`).
//! 2. A whole large collection, or a packed hash with a field TTL: the same, and the
//!    [`CollectionFacts`].
//! 3. A page: its digest (`u64`), the numbers of its records, bytes and entries (`u32` each), and
//!    the first 16 bytes of its first record.

use kvorum_collections::{Kind, PageContents, Summary};
use kvorum_protocol::DecodeError;
use kvorum_protocol::limits::DATABASES;
use kvorum_values::{Owner, Place};

use super::item::{CollectionFacts, ValueFacts};
use super::{EncodedItem, Fields, Form};

/// The metadata of a record, which stays in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Facts {
    Value(ValueFacts),
    Page(PageContents),
}

/// A reference to the record of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The place of the record.
    pub place: Place,
    pub(super) facts: Facts,
}

impl Link {
    /// Returns the owner of the record, given the item that has this link.
    #[must_use]
    pub fn owner(&self, item: &EncodedItem<'_>) -> Owner {
        match &self.facts {
            Facts::Value(facts) => facts.owner(item.key, item.fields.form),
            Facts::Page(contents) => Owner::of_page(contents),
        }
    }
}

/// An item of an incremental snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkedItem<'a> {
    /// With a link, its value is empty.
    pub item: EncodedItem<'a>,
    /// The encoding of the item in a full snapshot. With a link, the value must follow it.
    pub bytes: &'a [u8],
    /// The record that has the value, if any.
    pub link: Option<Link>,
}

impl<'a> LinkedItem<'a> {
    /// Appends an item, given its `bytes` and its `link`.
    pub(super) fn encode(bytes: &[u8], link: Option<Link>, out: &mut Vec<u8>) {
        out.push(match link.map(|link| link.facts) {
            None => 0,
            Some(Facts::Value(ValueFacts { collection: None, .. })) => 1,
            Some(Facts::Value(_)) => 2,
            Some(Facts::Page(_)) => 3,
        });
        out.extend_from_slice(bytes);
        let Some(Link { place, facts }) = link else { return };
        let mut put = |numbers: &[&[u8]]| numbers.iter().for_each(|it| out.extend_from_slice(it));
        put(&[&place.segment.to_le_bytes(), &place.offset.to_le_bytes()]);
        match facts {
            Facts::Value(ValueFacts { print, collection }) => {
                put(&[&print.to_le_bytes()]);
                if let Some(CollectionFacts { size, heap_bytes, first_deadline }) = collection {
                    put(&[&size.to_le_bytes(), &heap_bytes.to_le_bytes()]);
                    put(&[&first_deadline.to_le_bytes()]);
                }
            }
            Facts::Page(PageContents {
                summary: Summary { len, bytes, digest },
                entries,
                first,
            }) => {
                let [len, bytes] = [len, bytes].map(u64::to_le_bytes);
                put(&[
                    &digest.to_le_bytes(),
                    &len[..4],
                    &bytes[..4],
                    &entries.to_le_bytes(),
                    &first,
                ]);
            }
        }
    }

    /// Decodes the item at the start of `bytes`, and returns it with the remaining bytes.
    ///
    /// # Errors
    /// The item is invalid or truncated.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<(LinkedItem<'a>, &'a [u8]), DecodeError> {
        let (&tag, all) = bytes.split_first().ok_or(DecodeError::Truncated)?;
        if tag == 0 {
            let (item, rest) = EncodedItem::decode(all)?;
            return Ok((
                LinkedItem { item, bytes: &all[..all.len() - rest.len()], link: None },
                rest,
            ));
        }
        let (item, len, mut rest) = EncodedItem::decode_start(all)?;
        let (bytes, numbers) = (&all[..all.len() - rest.len()], &mut rest);
        let narrow = |numbers: &mut &[u8]| take(numbers).map(u32::from_le_bytes);
        let len = u32::try_from(len).expect("the length of a value is limited");
        let place = Place { segment: narrow(numbers)?, offset: narrow(numbers)?, len };
        let print = u64::from_le_bytes(take(numbers)?);
        let facts = match tag {
            1 => Facts::Value(ValueFacts { print, collection: None }),
            2 => {
                let (size, heap_bytes) = (narrow(numbers)?, narrow(numbers)?);
                let first_deadline = u64::from_le_bytes(take(numbers)?);
                let collection = Some(CollectionFacts { size, heap_bytes, first_deadline });
                Facts::Value(ValueFacts { print, collection })
            }
            3 => {
                let (len, bytes) = (narrow(numbers)?.into(), narrow(numbers)?.into());
                let summary = Summary { len, bytes, digest: print };
                Facts::Page(PageContents {
                    summary,
                    entries: narrow(numbers)?,
                    first: take(numbers)?,
                })
            }
            _ => return Err(DecodeError::Invalid("tag of an item")),
        };
        match facts.suit(&item.fields, len) {
            true => Ok((LinkedItem { item, bytes, link: Some(Link { place, facts }) }, rest)),
            false => Err(DecodeError::Invalid("link of an item")),
        }
    }

    /// Returns the length of the item in a full snapshot.
    #[must_use]
    pub fn full_len(&self) -> usize {
        self.bytes.len() + self.link.map_or(0, |link| link.place.len as usize)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (first, rest) = bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
    *bytes = rest;
    Ok(*first)
}

impl Facts {
    /// Whether they can describe a record of `len` bytes in an item with these fields.
    fn suit(self, fields: &Fields, len: u32) -> bool {
        let is_possible = match (self, fields.form) {
            (Facts::Page(PageContents { summary, .. }), form) => {
                matches!(form, Form::Large(_) | Form::Continuation(_))
                    && summary.len <= (summary.bytes / 8).min(len.into())
            }
            _ if fields.lease.is_some() => false,
            (Facts::Value(ValueFacts { collection, .. }), form) => match (collection, form) {
                (None, Form::String | Form::Packed(_)) => true,
                (Some(facts), Form::Packed(Kind::Hash)) => facts.size == 0,
                (Some(facts), Form::Large(kind)) => {
                    facts.size > 0 && (kind == Kind::Hash || facts.first_deadline == u64::MAX)
                }
                _ => false,
            },
        };
        let has_foreign_attributes = fields.attributes.is_some() && fields.form != Form::String;
        is_possible && fields.database < DATABASES && !has_foreign_attributes
    }
}
