//! The first word of an item, which determines the layout of the rest.
//!
//! ```text
//!  63                24 23         16 15           5 4     0
//! +--------------------+-------------+--------------+-------+
//! | version, low bits  | key length, | value length | flags |
//! |                    | low bits    |              |       |
//! +--------------------+-------------+--------------+-------+
//! ```

use kvorum_protocol::LogIndex;

use crate::store::fields::{Fields, Form};

/// The version, the key length or the age of the key needs the wide header.
pub(super) const WIDE: u64 = 1;
pub(super) const DEADLINE: u64 = 2;
pub(super) const LEASE: u64 = 4;
/// The database or the form is not 0, or the item has attributes.
pub(super) const TYPED: u64 = 8;
/// The item holds a reference instead of the value. The value length is that of the reference.
pub(super) const INDIRECT: u64 = 16;

const VALUE_SHIFT: u32 = 5;
const KEY_SHIFT: u32 = 16;
const VERSION_SHIFT: u32 = 24;

/// The number of bits of the version in the word.
pub(super) const LOW_VERSION_BITS: u32 = u64::BITS - VERSION_SHIFT;

/// A shorter value is stored in the item, because copying it is as fast as sharing it.
pub(super) const LONG_VALUE_BYTES: usize = 1 << (KEY_SHIFT - VALUE_SHIFT);

/// The bits of the word that describe the value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Storage(u64);

impl Storage {
    const MASK: u64 = (1 << KEY_SHIFT) - INDIRECT;

    /// Describes a value within the item.
    #[inline]
    pub(super) const fn inline(len: usize) -> Storage {
        assert!(len < LONG_VALUE_BYTES);
        Storage((len as u64) << VALUE_SHIFT)
    }

    /// Describes a reference of type `T`, which is identified by its size.
    #[inline]
    pub(super) const fn of<T>() -> Storage {
        Storage(Storage::inline(size_of::<T>()).0 | INDIRECT)
    }
}

/// The first word of an item.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(super) struct Shape(u64);

impl Shape {
    #[inline(always)]
    pub(super) fn new(version: LogIndex, fields: &Fields, key_len: usize, value: Storage) -> Shape {
        let (key_len, age) = (key_len as u64, version.0.wrapping_sub(fields.created.0));
        let is_wide = version.0 >> LOW_VERSION_BITS | key_len >> u8::BITS | age >> u32::BITS != 0;
        let is_typed =
            fields.database != 0 || fields.form != Form::String || fields.attributes.is_some();
        let flags = (u64::from(is_wide) * WIDE)
            | (u64::from(fields.deadline.is_some()) * DEADLINE)
            | (u64::from(fields.lease.is_some()) * LEASE)
            | (u64::from(is_typed) * TYPED);
        Shape(version.0 << VERSION_SHIFT | (key_len & 0xff) << KEY_SHIFT | value.0 | flags)
    }

    #[inline]
    pub(super) fn has(self, flag: u64) -> bool {
        self.0 & flag != 0
    }

    /// Returns the offset of the field that `flag` announces. That of `INDIRECT` is the key's.
    #[inline]
    pub(super) fn offset(self, flag: u64) -> usize {
        const OFFSETS: [u8; 16] = [12, 18, 20, 26, 20, 26, 28, 34, 14, 20, 22, 28, 22, 28, 30, 36];
        OFFSETS[(self.0 & (flag - 1) & 15) as usize].into()
    }

    /// Whether the two differ at most in the version.
    #[inline]
    pub(super) fn has_layout_of(self, other: Shape) -> bool {
        (self.0 ^ other.0) << LOW_VERSION_BITS == 0
    }

    #[inline]
    pub(super) fn storage(self) -> Storage {
        Storage(self.0 & Storage::MASK)
    }

    #[inline]
    pub(super) fn with_storage(self, value: Storage) -> Shape {
        Shape(self.0 & !Storage::MASK | value.0)
    }

    #[inline]
    pub(super) fn value_len(self) -> usize {
        (self.0 & 0xffff) as usize >> VALUE_SHIFT
    }

    #[inline]
    pub(super) fn low_key_len(self) -> usize {
        (self.0 >> KEY_SHIFT & 0xff) as usize
    }

    #[inline]
    pub(super) fn low_version(self) -> u64 {
        self.0 >> VERSION_SHIFT
    }
}
