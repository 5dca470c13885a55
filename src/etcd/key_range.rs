//! Ranges of keys, in the conventions of etcd's requests.

use std::ops::Bound;

/// A range of keys in byte order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange<'a> {
    /// The inclusive start.
    pub start: &'a [u8],
    /// The end.
    pub end: Bound<&'a [u8]>,
}

impl<'a> KeyRange<'a> {
    /// All keys.
    pub const ALL: KeyRange<'static> = KeyRange { start: b"", end: Bound::Unbounded };

    /// Interprets the fields `key` and `range_end` of a request.
    #[must_use]
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> KeyRange<'a> {
        let end = match range_end {
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            end => Bound::Excluded(end),
        };
        KeyRange { start: key, end }
    }

    /// Whether the range contains a key.
    #[inline]
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && !self.ends_before(key)
    }

    /// Whether the range can contain no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends_before(self.start)
    }

    #[inline]
    pub(crate) fn ends_before(&self, key: &[u8]) -> bool {
        match self.end {
            Bound::Included(end) => end < key,
            Bound::Excluded(end) => end <= key,
            Bound::Unbounded => false,
        }
    }
}
