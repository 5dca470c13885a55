//! A zipmap, the small hash before Redis 2.6: the number of fields (`u8`), the fields, and the end
//! marker.
//!
//! A field is a length and the name, then a length, the number of unused bytes (`u8`), the value
//! and the unused bytes. A length is one byte, or 254 and a `u32`.

use std::borrow::Cow;

use super::{Container, END};
use crate::rdb::cursor::Cursor;
use crate::rdb::{Result, ensure};

/// Announces a long length, and in the header an unknown number of fields.
const LARGE: u8 = 254;

pub(in crate::rdb) struct Zipmap<'a> {
    rest: Cursor<'a>,
    declared: u8,
    /// The names and values so far.
    count: usize,
}

impl<'a> Zipmap<'a> {
    pub(in crate::rdb) fn open(bytes: &'a [u8]) -> Result<Self> {
        let mut rest = Cursor(bytes);
        Ok(Zipmap { declared: rest.byte()?, rest, count: 0 })
    }
}

impl<'a> Container<'a> for Zipmap<'a> {
    fn next(&mut self) -> Result<Option<Cow<'a, [u8]>>> {
        let len = match self.rest.byte()? {
            END => {
                ensure(self.declared == LARGE || 2 * usize::from(self.declared) == self.count)?;
                return ensure(self.rest.0.is_empty()).map(|()| None);
            }
            LARGE => self.rest.size()?,
            len => len.into(),
        };
        let is_value = self.count % 2 == 1;
        let unused = if is_value { self.rest.byte()? } else { 0 };
        let entry = self.rest.take(len)?;
        self.rest.take(unused.into())?;
        self.count += 1;
        Ok(Some(entry.into()))
    }
}
