//! The formats that pack a sequence of entries into one string. Their fixed-width numbers are
//! little-endian.

mod intset;
mod listpack;
mod ziplist;
mod zipmap;

use std::borrow::Cow;

pub(super) use intset::Intset;
pub(super) use listpack::{Listpack, ListpackWriter};
pub(super) use ziplist::Ziplist;
pub(super) use zipmap::Zipmap;

use super::cursor::Cursor;
use super::{Error, Result, ensure};

/// The last byte of every container but an intset.
const END: u8 = 0xff;

/// A container that is being read. It is valid only once [`next`](Self::next) has returned `None`,
/// which is when its header is compared with its entries.
pub(super) trait Container<'a> {
    /// Returns the next entry, or `None` at the end. An integer is returned as its digits.
    fn next(&mut self) -> Result<Option<Cow<'a, [u8]>>>;

    /// Returns the next entry, which must exist.
    fn entry(&mut self) -> Result<Cow<'a, [u8]>> {
        self.next()?.ok_or(Error::Malformed)
    }
}

/// Checks what follows the end marker, and the count in a header of 16 bits. A container that has
/// ever outgrown that count may have the maximum there.
fn check_end(rest: &Cursor<'_>, declared: u16, count: usize) -> Result {
    ensure(rest.0.is_empty() && (declared == u16::MAX || usize::from(declared) == count))
}
