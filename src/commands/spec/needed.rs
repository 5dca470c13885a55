//! The values that a command reads, which a node with tiering fetches ahead.

use std::ops::RangeInclusive;

use kvorum_collections::stream::StreamId;
use kvorum_protocol::limits::REPLY_BYTES_MAX;

/// The part of a key's value that a command needs. Only a long list or stream is fetched in parts.
#[derive(Clone, Debug)]
pub enum Part<'a> {
    /// A string's bytes, but only for the event that watchers get.
    Reported,
    /// A string's bytes, but only if they may equal these.
    Compared(&'a [u8]),
    /// No element or entry of a backlog, but all of any other value.
    Head,
    /// The first and the last element, or the first entry.
    Ends,
    /// The elements between two ranks, which count from the end if they are negative.
    Ranks(i64, i64),
    /// The first or the last entries in a range.
    Entries {
        /// The range.
        ids: RangeInclusive<StreamId>,
        /// The limit of their number.
        count: usize,
        /// Whether they are the last ones.
        is_reversed: bool,
    },
    /// Up to this many entries that a group has not delivered.
    Undelivered(&'a [u8], usize),
}

/// Some values of one database.
#[derive(Clone, Debug)]
pub enum Needed<'a> {
    /// The value of a key.
    Key(&'a [u8], Part<'a>),
    /// The first strings with a prefix, in the order of their keys.
    Range {
        /// The start of their keys.
        prefix: &'a [u8],
        /// The key after which they start.
        after: Option<&'a [u8]>,
        /// The limit of their number.
        count_max: usize,
        /// Whether the collections in between count towards that limit.
        counts_collections: bool,
        /// They end with the key and the value that reach this total size.
        bytes_soft: usize,
    },
    /// The next page of `CHANGES READ`, in any database.
    Changes,
}

impl Needed<'_> {
    /// Returns the value of a key that is read as a string.
    #[inline]
    #[must_use]
    pub fn string(key: &[u8]) -> Needed<'_> {
        Needed::Key(key, Part::Head)
    }

    /// Returns the strings with a prefix that fit in a reply.
    #[must_use]
    pub fn tree(prefix: &str) -> Needed<'_> {
        Needed::Range {
            prefix: prefix.as_bytes(),
            after: None,
            count_max: usize::MAX,
            counts_collections: false,
            bytes_soft: REPLY_BYTES_MAX,
        }
    }
}
