//! Hashes, sets, sorted sets, lists, arrays and [streams](stream), as pure data structures.
//!
//! Internal crate, no stable API.
//!
//! A collection starts *packed*: one byte string that the store keeps inside the key's item. When
//! it outgrows that format it becomes [`Large`], and stays so. A large collection is made of
//! copy-on-write B-trees, so a snapshot, a `COPY` or an undo record costs one pointer.
//!
//! One tree implementation serves all kinds. Its leaves hold many elements in one allocation.
//! Persistent collections such as those of `imbl` need an allocation and a pointer per element,
//! which would double the memory of a 16-byte element. Most of a long list or stream can leave the
//! memory; see [`Backlog`].
//!
//! JSON documents and Bloom filters are [opaque](Kind::is_opaque) kinds.
//!
//! # Determinism
//!
//! Every result depends only on the history of operations, never on the shape of a tree. A
//! collection that was rebuilt from its [`Pieces`] therefore behaves like the original.
//!
//! | kind | order when packed | order when large |
//! |---|---|---|
//! | hash | insertion | name hash, then name |
//! | set | numeric while it has only held integers, then insertion | name hash, then name |
//! | sorted set | score, then member | the same; scans use name hash, then name |
//! | list | position | position |
//! | array | index, then the cursor | the same |
//!
//! The *name* of an element is its field name or member. The *name hash* is the upper 32 bits of
//! the name's 64-bit XXH3. A scan cursor is the name hash at which the next page starts.
//!
//! # Panics
//!
//! This code runs while log entries are applied, so it tolerates bad arguments: ranges are clamped,
//! and a rank past the end reads as an empty element. Only asking for a mutable view of the wrong
//! kind, or changing packed bytes that [`check_packed`] would reject, can panic.
//!
//! # File formats
//!
//! Snapshots and logs contain the formats below, the name hash and the [`Summary`], so none may
//! change.
//! Fixed-width numbers are little-endian. A varint is an unsigned LEB128 number of minimal length.
//!
//! A *record* encodes one element. Its length is stored outside it. Streams have
//! [their own records](stream#file-format), and are never packed.
//!
//! | kind | record |
//! |---|---|
//! | hash | varint `2 * name length + has deadline`, the deadline (`u64`) if any, name, value |
//! | set, list | the element |
//! | sorted set | score, member |
//! | array | the index (big-endian `u64`), value; or 8 bytes 0xff, a cursor (`u64`) other than 0 |
//!
//! A score that is an integer of magnitude at most 2^53, other than -0, is the varint
//! `4 * magnitude + 2 * is negative`. Any other score is the byte 1 and an `f64` that is not NaN.
//!
//! A *piece* is one or more records in the collection's order, each after its length as a varint.
//!
//! A *chunk* of [`Changes`] is any number of changes, which apply in order. A change is the byte 0
//! (put) or 1 (remove), the length of its operand as a varint, and the operand:
//!
//! | kind | put | remove |
//! |---|---|---|
//! | hash, set, sorted set | a record, which replaces any with its name | the name |
//! | list | the rank as a varint, and the element to insert there | the rank as a varint |
//! | array | a record, which replaces any with its first 8 bytes | those 8 bytes |
//! | stream | a record | the record, of a block only the tag and the last id |
//!
//! In a stream, a put replaces the metadata, or a group or consumer with the same name and serial
//! number. Any other record must be new.
//!
//! A *packed collection* is the `u16` `2 * count + flag`, one length byte per record, and the
//! records. The flag is set in a hash that has a deadline, and in a set in numeric order, whose
//! members are all `i64` in canonical decimal form. Such a set has at most 512 members. A hash has
//! at most 512 fields and any other packed collection at most 128 elements, with names and values
//! of at most 64 bytes. Beyond these limits a collection becomes large. An empty one has no bytes.

mod array;
mod backlog;
pub mod bloom;
mod builder;
mod changes;
mod collection;
mod cpu;
mod element;
mod hash;
mod keys;
mod large;
mod limits;
mod list;
mod lookup;
mod packed;
mod piece;
mod pieces;
mod set;
mod sorted_set;
pub mod stream;
mod tree;

pub use array::{ARRAY_INDEX_MAX, Array, ArrayMut};
pub use backlog::{Backlog, PAGE_BYTES, Run};
pub use builder::Builder;
pub use changes::{Changes, Edit};
pub use collection::{Collection, CollectionRef};
pub use cpu::{prefetch, sum_nibbles, vectorized};
pub use element::{Element, Field, Summary};
pub use hash::{Hash, HashMut};
pub use large::{Large, Located, Relocation};
pub use limits::ElementLimits;
pub use list::{List, ListMut};
pub use lookup::Lookup;
pub use packed::check_packed;
pub use piece::Piece;
pub use pieces::Pieces;
pub use set::{Set, SetMut};
pub use sorted_set::{SortedSet, SortedSetMut};
pub use tree::{Descent, Garbage, Page, PageBytes, PageContents, PageSource};

/// A larger allocation has the allocator's pages to itself, so moving it frees nothing.
pub const RELOCATED_BYTES_MAX: usize = 512 << 10;

/// Maximum size of a field name, value, member or list element. Callers check it before they
/// insert, because [`Piece::check`] rejects anything longer. That also holds for a name and its
/// value together, whose limit is [`RECORD_BYTES_MAX`](kvorum_protocol::limits::RECORD_BYTES_MAX).
pub const ELEMENT_BYTES_MAX: usize = kvorum_protocol::limits::VALUE_BYTES_MAX;

/// The latest expiry time of a hash field, in Unix milliseconds: that of Redis, in the year 4199.
pub const FIELD_DEADLINE_MAX: u64 = (1 << 46) - 1;

/// The type of a collection. The discriminant is its code in files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// Fields with values and optional deadlines.
    Hash = 1,
    /// Unique members.
    Set,
    /// Unique members, ordered by score.
    SortedSet,
    /// A sequence of elements.
    List,
    /// Entries in the order of their ids, and consumer groups.
    Stream,
    /// Values at 64-bit indexes, and an insert cursor.
    Array,
    /// A JSON document, as its canonical text.
    Json,
    /// A [Bloom filter](bloom).
    Bloom,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 8] = [
        Self::Hash,
        Self::Set,
        Self::SortedSet,
        Self::List,
        Self::Stream,
        Self::Array,
        Self::Json,
        Self::Bloom,
    ];

    /// Whether it is always packed, in a format of its own. Code that stores, moves or copies keys
    /// sees such a value as one element, so a further opaque kind needs no change there.
    #[inline]
    pub fn is_opaque(self) -> bool {
        matches!(self, Self::Json | Self::Bloom)
    }

    /// Returns its name in JSON exports and in `CONVERT`.
    pub fn short_name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Bloom => "bloom",
            _ => self.name(),
        }
    }

    /// Returns the name that `TYPE` reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::List => "list",
            Self::Stream => "stream",
            Self::Array => "array",
            Self::Json => "ReJSON-RL",
            Self::Bloom => "MBbloom--",
        }
    }

    /// Returns the kind whose discriminant is `code`.
    #[inline]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&kind| kind as u8 == code)
    }
}

/// The reason why bytes are not a valid collection, piece or chunk of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid collection: {0}")]
pub struct Invalid(&'static str);

impl Invalid {
    const EMPTY: Self = Self("it has no elements");
    const LENGTH: Self = Self("its lengths do not match its size");
    const RECORD: Self = Self("an element is malformed");
    const LIMIT: Self = Self("it exceeds a limit of its encoding");
    const FLAG: Self = Self("its header does not match its elements");
    const ORDER: Self = Self("its elements are out of order");
    const DUPLICATE: Self = Self("an element occurs twice");
    const REFERENCE: Self = Self("it refers to a group or consumer that does not exist");
    const MISSING: Self = Self("a change refers to an element that does not exist");
    const IN_USE: Self = Self("a change removes an element that others refer to");
    const KIND: Self = Self("its pieces have different types");
}

#[cfg(test)]
mod tests;
