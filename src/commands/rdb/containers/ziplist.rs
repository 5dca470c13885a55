//! A ziplist, the container before Redis 7: its size (`u32`), the offset of its last entry (`u32`),
//! the number of entries (`u16`), the entries, and the end marker.
//!
//! An entry begins with the size of the previous one, in one byte or as 254 and a `u32`. The next
//! byte selects its encoding:
//!
//! | byte | entry |
//! |---|---|
//! | `00xxxxxx`, `01xxxxxx`, `0x80` | a string with a big-endian length of 6, 14 or 32 bits |
//! | `0xfe`, `0xc0`, `0xf0`, `0xd0`, `0xe0` | an integer of 1, 2, 3, 4 or 8 bytes |
//! | `0xf1` to `0xfd` | an integer from 0 to 12 |

use std::borrow::Cow;

use super::{Container, END, check_end};
use crate::rdb::cursor::Cursor;
use crate::rdb::reader::digits;
use crate::rdb::{Error, Result, ensure};

pub(in crate::rdb) struct Ziplist<'a> {
    rest: Cursor<'a>,
    /// The size of the last entry, according to the header.
    last_size: usize,
    previous_size: usize,
    declared: u16,
    count: usize,
}

impl<'a> Ziplist<'a> {
    pub(in crate::rdb) fn open(bytes: &'a [u8]) -> Result<Self> {
        let mut rest = Cursor(bytes);
        ensure(rest.size()? == bytes.len())?;
        let last_size = (bytes.len() - 1).checked_sub(rest.size()?).ok_or(Error::Malformed)?;
        let declared = u16::from_le_bytes(rest.array()?);
        Ok(Ziplist { rest, last_size, previous_size: 0, declared, count: 0 })
    }

    fn content(&mut self) -> Result<Cow<'a, [u8]>> {
        let rest = &mut self.rest;
        let len = match rest.byte()? {
            first @ ..0x40 => first.into(),
            first @ 0x40..0x80 => u16::from_be_bytes([first & 0x3f, rest.byte()?]).into(),
            0x80 => u32::from_be_bytes(rest.array()?) as usize,
            0xfe => return rest.signed(1).map(digits),
            0xc0 => return rest.signed(2).map(digits),
            0xf0 => return rest.signed(3).map(digits),
            0xd0 => return rest.signed(4).map(digits),
            0xe0 => return rest.signed(8).map(digits),
            first @ 0xf1..=0xfd => return Ok(digits((first - 0xf1).into())),
            _ => return Err(Error::Malformed),
        };
        rest.take(len).map(Cow::Borrowed)
    }
}

impl<'a> Container<'a> for Ziplist<'a> {
    fn next(&mut self) -> Result<Option<Cow<'a, [u8]>>> {
        let before = self.rest.0.len();
        let previous_size = match self.rest.byte()? {
            END => {
                ensure(self.previous_size == self.last_size)?;
                return check_end(&self.rest, self.declared, self.count).map(|()| None);
            }
            254 => self.rest.size()?,
            size => size.into(),
        };
        ensure(previous_size == self.previous_size)?;
        let entry = self.content()?;
        self.previous_size = before - self.rest.0.len();
        self.count += 1;
        Ok(Some(entry))
    }
}
