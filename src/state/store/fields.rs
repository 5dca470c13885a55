//! The metadata of a key, and the flags that say which parts of it a snapshot stores.

use kvorum_collections::Kind;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::PIECE_BYTES_MAX;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::PackedAttributes;
use crate::digest::{KeyPrint, PI};

const VALUE_LENGTH_BITS: u32 = 27;

const _: () = assert!(PIECE_BYTES_MAX < 1 << VALUE_LENGTH_BITS);

/// The type and the representation of an item's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// A string.
    String,
    /// A small collection, whose packed bytes are the value.
    Packed(Kind),
    /// A large collection. In a snapshot, the value is its first piece.
    Large(Kind),
    /// A further piece of a large collection. Only snapshots have this form.
    Continuation(Kind),
}

impl Form {
    const PACKED: u8 = 0x10;
    const LARGE: u8 = 0x20;
    const CONTINUATION: u8 = 0x30;
    const REPRESENTATION: u8 = 0xf0;

    /// Whether commands overwrite ranges of its bytes.
    #[inline]
    pub(super) fn is_patchable(self) -> bool {
        matches!(self, Form::String | Form::Packed(Kind::Bloom))
    }

    /// Returns the byte that stores the form: 0 for a string, and otherwise the representation in
    /// the upper half and the type in the lower half.
    #[inline]
    pub fn code(self) -> u8 {
        match self {
            Form::String => 0,
            Form::Packed(kind) => Form::PACKED | kind as u8,
            Form::Large(kind) => Form::LARGE | kind as u8,
            Form::Continuation(kind) => Form::CONTINUATION | kind as u8,
        }
    }

    #[inline(always)]
    pub(super) fn from_code(code: u8) -> Option<Form> {
        if code == 0 {
            return Some(Form::String);
        }
        let kind = Kind::from_code(code & !Form::REPRESENTATION)?;
        match code & Form::REPRESENTATION {
            Form::PACKED => Some(Form::Packed(kind)),
            _ if kind.is_opaque() => None,
            Form::LARGE => Some(Form::Large(kind)),
            Form::CONTINUATION => Some(Form::Continuation(kind)),
            _ => None,
        }
    }

    /// Returns the type of a collection, or `None` for a string.
    #[inline]
    #[must_use]
    pub fn kind(self) -> Option<Kind> {
        match self {
            Form::String => None,
            Form::Packed(kind) | Form::Large(kind) | Form::Continuation(kind) => Some(kind),
        }
    }
}

/// Flags for the optional fields between the header and the key. They are part of the snapshot
/// format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Flags(u32);

impl Flags {
    const DEADLINE: u32 = 1;
    const CREATED: u32 = 2;
    const DATABASE: u32 = 4;
    const LEASE: u32 = 8;
    const ATTRIBUTES: u32 = 16;

    /// Extracts the flags from the upper bits of the value length word.
    #[inline]
    pub(super) fn of_word(word: u32) -> Flags {
        Flags(word >> VALUE_LENGTH_BITS)
    }

    #[inline]
    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Combines the flags with a value length into one word.
    #[inline]
    pub(super) fn word(self, value_len: usize) -> u32 {
        let value_len = u32::try_from(value_len).expect("bounded by PIECE_BYTES_MAX");
        value_len | self.0 << VALUE_LENGTH_BITS
    }

    /// Extracts the value length from such a word.
    #[inline]
    pub(super) fn value_len(word: u32) -> usize {
        (word & ((1 << VALUE_LENGTH_BITS) - 1)) as usize
    }

    #[inline]
    pub(super) fn has_deadline(self) -> bool {
        self.0 & Flags::DEADLINE != 0
    }

    #[inline]
    pub(super) fn has_created(self) -> bool {
        self.0 & Flags::CREATED != 0
    }

    #[inline]
    pub(super) fn has_lease(self) -> bool {
        self.0 & Flags::LEASE != 0
    }

    #[inline]
    pub(super) fn has_database(self) -> bool {
        self.0 & Flags::DATABASE != 0
    }

    #[inline]
    pub(super) fn has_attributes(self) -> bool {
        self.0 & Flags::ATTRIBUTES != 0
    }

    /// How many bytes the fields before the attributes take.
    #[inline]
    pub(super) fn bytes(self) -> usize {
        const BYTES: [usize; 16] = [0, 8, 8, 16, 4, 12, 12, 20, 8, 16, 16, 24, 12, 20, 20, 28];
        BYTES[(self.0 & (Flags::ATTRIBUTES - 1)) as usize]
    }
}

/// The metadata of a key, besides its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fields {
    /// The entry that created the key. Creation is not tracked before cluster version 2, so for an
    /// older key this is its last write before then.
    pub created: LogIndex,
    /// The log time at which the key expires, if any.
    pub deadline: Option<LogTimeMs>,
    /// The lease that the key is attached to, if any.
    pub lease: Option<LogIndex>,
    /// The store index of the key's database.
    pub database: u8,
    /// The type and the representation of the value.
    pub form: Form,
    /// The attributes of a string.
    pub attributes: PackedAttributes,
}

impl Fields {
    /// Returns the fields of a string without a TTL that entry `version` creates in database 0.
    #[inline]
    pub fn plain(version: LogIndex) -> Fields {
        let (form, attributes) = (Form::String, PackedAttributes::NONE);
        Fields { created: version, deadline: None, lease: None, database: 0, form, attributes }
    }

    #[inline]
    pub(super) fn flags(&self, version: LogIndex) -> Flags {
        Flags(
            (u32::from(self.deadline.is_some()) * Flags::DEADLINE)
                | (u32::from(self.created != version) * Flags::CREATED)
                | (u32::from(self.database != 0 || self.form != Form::String) * Flags::DATABASE)
                | (u32::from(self.lease.is_some()) * Flags::LEASE)
                | (u32::from(self.attributes.is_some()) * Flags::ATTRIBUTES),
        )
    }

    /// Calls `put` with the bytes of each field that is there, in order.
    #[inline]
    pub(super) fn encode(&self, flags: Flags, mut put: impl FnMut(&[u8])) {
        if let Some(deadline) = self.deadline {
            put(&deadline.0.to_le_bytes());
        }
        if flags.has_created() {
            put(&self.created.0.to_le_bytes());
        }
        if let Some(lease) = self.lease {
            put(&lease.0.to_le_bytes());
        }
        if flags.has_database() {
            put(&[self.database, self.form.code(), 0, 0]);
        }
        self.attributes.encode(put);
    }

    /// Returns their term in the state hash, or 0 for a plain item. It does not change when only
    /// the version and value do.
    #[inline(always)]
    pub(super) fn term(&self, key: KeyPrint, version: LogIndex) -> u64 {
        if *self == Fields::plain(version) {
            return 0;
        }
        let deadline = self.deadline.map_or(0, |deadline| deadline.0 ^ PI[0]);
        let form = u64::from(self.form.code());
        let db_index = form << 56 | self.created.0 << 8 | u64::from(self.database);
        let lease = self.lease.map_or(0, |lease| mix(key.0 ^ lease.0, PI[1]));
        let optional = lease.wrapping_add(self.attributes.term(key));
        mix(key.0 ^ deadline, db_index ^ PI[3]).wrapping_add(optional)
    }
}
