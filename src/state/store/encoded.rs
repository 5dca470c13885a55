//! The snapshot encoding of an item.
//!
//! ```text
//!  0                 6            8               12
//! +-----------------+------------+---------------+----------+---------+-------+----------+----
//! | version, 48 bit | key length | value length, | deadline | created | lease | database | key,
//! |                 |    u16     | 27 bit; flags |   u64    |   u64   |  u64  |   u32    | value
//! +-----------------+------------+---------------+----------+---------+-------+----------+----
//! ```
//!
//! The first eight bytes are the little-endian number `version << 16 | key length`, and the next
//! four are `flags << 27 | value length`. An optional field is present only if its flag is set: bit
//! 0 for the deadline, bit 1 for a creating entry other than `version`, bit 2 for a database other
//! than 0, and bit 3 for a lease. No flag is set before cluster version 2.
//!
//! From cluster version 5 on, bit 2 is also set for a collection, and the second byte of `database`
//! is its [`Form`]: 0x10 if it is packed, 0x20 for the first piece of a large one and 0x30 for a
//! continuation, plus the type (1 hash, 2 set, 3 sorted set, 4 list, and from cluster version 6 on
//! 5 stream). A continuation repeats the key and the metadata, follows the earlier pieces in the
//! file, and does not count as a key. The crate `kvorum-collections` specifies packed values and
//! pieces.
//!
//! From cluster version 9 on, bit 4 announces the [attributes](super::attributes) of a string,
//! which come just before the key.

use kvorum_collections::{Piece, Summary, check_packed};
use kvorum_protocol::limits::{CONSUL, DATABASES, ETCD, LEASES, PIECE_BYTES_MAX, VALUE_BYTES_MAX};
use kvorum_protocol::{DecodeError, LogIndex, LogTimeMs};

use crate::digest::{self, KeyPrint};
use crate::store::attributes::PackedAttributes;
use crate::store::fields::{Fields, Flags, Form};
use crate::store::item::Item;
use crate::store::leases::are_sound;

const HEADER_BYTES: usize = 12;

/// A key with its value and the index of the entry that last changed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedItem<'a> {
    /// The index of the entry that last changed the key.
    pub version: LogIndex,
    /// The key's metadata.
    pub fields: Fields,
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
}

impl<'a> EncodedItem<'a> {
    /// Returns the size of the encoding.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        let mut bytes = HEADER_BYTES + self.fields.flags(self.version).bytes();
        self.fields.attributes.encode(|part| bytes += part.len());
        bytes + self.key.len() + self.value.len()
    }

    /// Appends the item in the layout above.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_start(self.value.len(), out);
    }

    /// Like `encode`, for a value of `value_len` bytes, of which the caller appends the rest.
    #[inline]
    pub(super) fn encode_start(&self, value_len: usize, out: &mut Vec<u8>) {
        let flags = self.fields.flags(self.version);
        let word = self.version.0 << 16 | self.key.len() as u64;
        out.reserve(self.bytes());
        out.extend_from_slice(&word.to_le_bytes());
        out.extend_from_slice(&flags.word(value_len).to_le_bytes());
        self.fields.encode(flags, |field| out.extend_from_slice(field));
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value);
    }

    /// Decodes the item at the start of `bytes`, and returns it with the remaining bytes.
    ///
    /// # Errors
    /// The item is invalid or truncated.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<(EncodedItem<'a>, &'a [u8]), DecodeError> {
        let (start, value_len, rest) = EncodedItem::decode_start(bytes)?;
        let (value, rest) = rest.split_at_checked(value_len).ok_or(DecodeError::Truncated)?;
        let item @ EncodedItem { fields, key, .. } = EncodedItem { value, ..start };
        if fields.database == LEASES && !are_sound(key, value) {
            return Err(DecodeError::Invalid("lease"));
        }
        if matches!(fields.database, ETCD | CONSUL)
            && (fields.deadline.is_some() || fields.lease.is_some())
        {
            return Err(DecodeError::Invalid("record of etcd or Consul"));
        }
        if fields.form != Form::String {
            item.check_collection()?;
        }
        Ok((item, rest))
    }

    /// Decodes everything before the value. Returns the item with an empty value, the length of the
    /// value, and the remaining bytes.
    #[inline(always)]
    pub(super) fn decode_start(
        bytes: &'a [u8],
    ) -> Result<(EncodedItem<'a>, usize, &'a [u8]), DecodeError> {
        let (word, rest) = bytes.split_first_chunk::<8>().ok_or(DecodeError::Truncated)?;
        let (value_word, rest) = rest.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
        let (word, value_word) = (u64::from_le_bytes(*word), u32::from_le_bytes(*value_word));
        let (flags, value_len) = (Flags::of_word(value_word), Flags::value_len(value_word));
        let version = LogIndex(word >> 16);
        let (fields, rest) = match flags.is_empty() {
            true => (Fields::plain(version), rest),
            false => decode_fields(flags, version, rest)?,
        };
        if value_len > VALUE_BYTES_MAX {
            let is_piece = matches!(fields.form, Form::Large(_) | Form::Continuation(_));
            let limit = if is_piece { PIECE_BYTES_MAX } else { VALUE_BYTES_MAX };
            if value_len > limit {
                return Err(DecodeError::TooLarge { what: "value", limit });
            }
        }
        let key_len = (word & 0xffff) as usize;
        let (key, rest) = rest.split_at_checked(key_len).ok_or(DecodeError::Truncated)?;
        Ok((EncodedItem { version, fields, key, value: &[] }, value_len, rest))
    }

    fn check_collection(&self) -> Result<(), DecodeError> {
        let is_valid = match self.fields.form {
            _ if self.fields.database >= DATABASES || self.fields.attributes.is_some() => false,
            Form::Packed(kind) => check_packed(kind, self.value).is_ok(),
            _ => self.piece().is_some(),
        };
        if is_valid { Ok(()) } else { Err(DecodeError::Invalid("collection")) }
    }

    /// Returns the value if it is a valid piece of a large collection.
    #[must_use]
    pub fn piece(&self) -> Option<Piece<'a>> {
        match self.fields.form {
            Form::Large(kind) | Form::Continuation(kind) => Piece::check(kind, self.value).ok(),
            Form::String | Form::Packed(_) => None,
        }
    }

    /// Whether the item counts as a key, which a continuation does not.
    #[inline]
    #[must_use]
    pub fn is_key(&self) -> bool {
        !matches!(self.fields.form, Form::Continuation(_))
    }

    /// The term of the item in the state hash. The terms of a large collection's pieces add up to
    /// that of the whole.
    #[inline]
    #[must_use]
    pub fn term(&self) -> u64 {
        match self.piece() {
            Some(piece) => self.term_of_large(piece.summary()),
            None => self.term_of_bytes(self.value),
        }
    }

    #[inline]
    fn term_of_bytes(&self, value: &[u8]) -> u64 {
        let key = digest::key(self.key);
        let term = digest::item(key, self.version, value);
        term.wrapping_add(self.fields.term(key, self.version))
    }

    fn term_of_large(&self, summary: Summary) -> u64 {
        let head = if self.is_key() { self.term_of_bytes(&[]) } else { 0 };
        head.wrapping_add(digest::elements(digest::key(self.key), summary.digest))
    }
}

fn decode_fields(
    flags: Flags,
    version: LogIndex,
    mut rest: &[u8],
) -> Result<(Fields, &[u8]), DecodeError> {
    let mut fields = Fields::plain(version);
    if flags.has_deadline() {
        let deadline;
        (deadline, rest) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        fields.deadline = Some(LogTimeMs(u64::from_le_bytes(*deadline)));
    }
    if flags.has_created() {
        let created;
        (created, rest) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        fields.created = LogIndex(u64::from_le_bytes(*created));
        if fields.created >= version {
            return Err(DecodeError::Invalid("creation of an item"));
        }
    }
    if flags.has_lease() {
        let lease;
        (lease, rest) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        fields.lease = Some(LogIndex(u64::from_le_bytes(*lease)));
    }
    if flags.has_database() {
        let database;
        (database, rest) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        let ([number @ 1..=CONSUL, form, 0, 0] | [number @ 0, form @ 1..=u8::MAX, 0, 0]) =
            *database
        else {
            return Err(DecodeError::Invalid("database of an item"));
        };
        fields.database = number;
        fields.form = Form::from_code(form).ok_or(DecodeError::Invalid("type of an item"))?;
    }
    if flags.has_attributes() {
        (fields.attributes, rest) = PackedAttributes::decode(rest)?;
    }
    Ok((fields, rest))
}

impl Item {
    /// The term of the item in the state hash.
    #[inline]
    pub(super) fn term(&self) -> u64 {
        let key = digest::key(self.key());
        self.value_term(key).wrapping_add(self.fields().term(key, self.version()))
    }

    /// The part of the term that depends on the version and the value.
    #[inline(always)]
    pub(super) fn value_term(&self, key: KeyPrint) -> u64 {
        match self.is_large() {
            true => digest::large_item(key, self.version(), self.value_print()),
            false => digest::of_prints(key, self.version(), self.value_print()),
        }
    }

    /// The item as a snapshot holds it, unless it is a large collection.
    #[inline]
    pub fn encoded(&self) -> EncodedItem<'_> {
        let (version, fields) = (self.version(), self.fields());
        EncodedItem { version, fields, key: self.key(), value: self.value() }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_commands::keyspace::Attributes;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn items_round_trip_and_truncations_are_rejected(
            version in 1u64..1 << 48,
            created in 0u64..1 << 48,
            deadline in proptest::option::of(any::<u64>()),
            lease in proptest::option::of(any::<u64>()),
            database in 0u8..LEASES,
            flags in prop_oneof![Just(0u64), 0u64..1 << 32, any::<u64>()],
            token in proptest::option::of((1u64..1 << 48).prop_map(LogIndex)),
            (is_stale, has_winner) in any::<(bool, bool)>(),
            key in proptest::collection::vec(any::<u8>(), 0..300),
            value in proptest::collection::vec(any::<u8>(), 0..300),
            following in proptest::collection::vec(any::<u8>(), 0..20),
        ) {
            let (created, version) = (LogIndex(created.min(version)), LogIndex(version));
            let (deadline, lease) = (deadline.map(LogTimeMs), lease.map(LogIndex));
            let unpacked = Attributes { flags, token, is_stale, has_winner };
            let (form, attributes) = (Form::String, PackedAttributes::from(unpacked));
            prop_assert_eq!(attributes.unpack(), unpacked);
            let fields = Fields { created, deadline, lease, database, form, attributes };
            let mut bytes = Vec::new();
            Item::new(version, &fields, &key, &value).encoded().encode(&mut bytes);
            for length in 0..bytes.len() {
                prop_assert_eq!(
                    EncodedItem::decode(&bytes[..length]),
                    Err(DecodeError::Truncated)
                );
            }
            bytes.extend_from_slice(&following);
            let (item, rest) = EncodedItem::decode(&bytes).unwrap();
            prop_assert_eq!(item, EncodedItem { version, fields, key: &key, value: &value });
            prop_assert_eq!(rest, &following);
        }

        #[test]
        fn decoded_bytes_encode_identically(
            bytes in proptest::collection::vec(prop_oneof![Just(0u8), any::<u8>()], 0..400),
        ) {
            if let Ok((item, rest)) = EncodedItem::decode(&bytes) {
                let mut again = Vec::new();
                item.encode(&mut again);
                prop_assert_eq!([&again[..], rest].concat(), bytes);
            }
        }
    }

    #[test]
    fn an_oversized_value_is_rejected_by_its_length() {
        let mut bytes = [0; HEADER_BYTES];
        let length = u32::try_from(VALUE_BYTES_MAX + 1).unwrap();
        bytes[8..].copy_from_slice(&length.to_le_bytes());
        std::assert_matches!(EncodedItem::decode(&bytes), Err(DecodeError::TooLarge { .. }));
    }
}
