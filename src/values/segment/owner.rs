//! The checksum of a record, which proves that the record is intact, and that it is the one that
//! its reader expects.
//!
//! The members of a cluster have files of the same names, with records at the same offsets. So had
//! this node at an earlier time. The checksum therefore covers:
//!
//! - a [`Salt`], which is random for each segment, and which a snapshot stores with the link;
//! - the record's location;
//! - its [`Owner`], which the reader derives from the item;
//! - the value.

use kvorum_collections::{Kind, PageContents, Piece};
use kvorum_protocol::hash;

use super::{CHECKSUM_BYTES, Extent};

/// The random number of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Salt(pub u64);

impl Salt {
    /// Marks a segment that release 0.1.4 can read. Its checksums cover no salt and no owner.
    pub const LEGACY: Salt = Salt(0);

    pub(crate) fn from_entropy(bits: u64) -> Salt {
        Salt(bits | 1)
    }
}

/// The facts about a record's value that stay in memory.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    key_checksum: u32,
    /// The value's part in the state hash.
    print: u64,
    /// The kind of the collection, if the value is a [`Piece`].
    piece: Option<Kind>,
}

impl Owner {
    /// Returns the owner of a key's whole value. It has no database, which `SWAPDB` can change.
    #[must_use]
    pub fn of_key(key: &[u8], print: u64, piece: Option<Kind>) -> Owner {
        Owner { key_checksum: crc32fast::hash(key), print, piece }
    }

    /// Returns the owner of a page. It has no key, because copies of a collection share its pages.
    #[must_use]
    pub fn of_page(contents: &PageContents) -> Owner {
        let kind = if contents.entries > 0 { Kind::Stream } else { Kind::List };
        Owner::of_key(&[], contents.summary.digest, Some(kind))
    }

    fn has_print_of(self, value: &[u8]) -> bool {
        match self.piece {
            None => hash::of_value(value) == self.print,
            Some(kind) => {
                Piece::check(kind, value).is_ok_and(|it| it.summary().digest == self.print)
            }
        }
    }
}

impl Extent {
    pub(super) fn checksum(&self, value: &[u8]) -> [u8; CHECKSUM_BYTES] {
        let mut hasher = crc32fast::Hasher::new();
        if self.segment.salt != Salt::LEGACY {
            hasher.update(&self.segment.salt.0.to_le_bytes());
            hasher.update(&self.owner.key_checksum.to_le_bytes());
            hasher.update(&self.owner.print.to_le_bytes());
        }
        hasher.update(&self.location().0.to_le_bytes());
        hasher.update(value);
        hasher.finalize().to_le_bytes()
    }

    /// Returns the value at the start of `bytes`, if it is intact and its owner's.
    pub(crate) fn check<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (value, rest) = bytes.split_at_checked(self.value_len())?;
        let is_valid = rest.starts_with(&self.checksum(value))
            && (self.segment.salt != Salt::LEGACY || self.owner.has_print_of(value));
        is_valid.then_some(value)
    }
}
