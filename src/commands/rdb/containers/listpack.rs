//! A listpack: its size (`u32`), the number of entries (`u16`), the entries, and the end marker.
//!
//! The first byte of an entry selects its encoding:
//!
//! | byte | entry |
//! |---|---|
//! | `0xxxxxxx` | an integer from 0 to 127 |
//! | `110xxxxx` | a signed integer of 13 bits with the next byte, big-endian |
//! | `0xf1` to `0xf4` | an integer of 2, 3, 4 or 8 bytes |
//! | `10xxxxxx`, `1110xxxx` | a string with a big-endian length of 6 or 12 bits |
//! | `0xf0` | a string with a `u32` length |
//!
//! An entry ends with its *back length*: its size so far in groups of seven bits, the highest
//! first. Every byte but the first has its top bit set.

use std::borrow::Cow;
use std::str::FromStr;

use super::{Container, END, check_end};
use crate::rdb::cursor::Cursor;
use crate::rdb::dialect::{Dialect, Loss};
use crate::rdb::reader::{digits, parse};
use crate::rdb::writer::Writer;
use crate::rdb::{Error, Result, ensure};

/// Returns the shortest back length of an entry of `size` bytes.
fn back_length(size: usize) -> impl Iterator<Item = u8> {
    let highest = size.max(1).ilog2() / 7;
    (0..=highest).rev().map(move |group| {
        (size >> (7 * group)).to_le_bytes()[0] | if group < highest { 0x80 } else { 0 }
    })
}

/// Returns whether servers disagree on the back length of an entry of `size` bytes. Redis 7.0 pads
/// it with a leading group of zeros, and Redis 8.8 and Valkey 9 do not.
fn is_disputed(size: usize) -> bool {
    matches!(size, 0x3fff | 0x1f_ffff | 0xfff_ffff)
}

pub(in crate::rdb) struct Listpack<'a> {
    rest: Cursor<'a>,
    declared: u16,
    count: usize,
}

impl<'a> Listpack<'a> {
    pub(in crate::rdb) fn open(bytes: &'a [u8]) -> Result<Self> {
        let mut rest = Cursor(bytes);
        ensure(rest.size()? == bytes.len())?;
        Ok(Listpack { declared: u16::from_le_bytes(rest.array()?), rest, count: 0 })
    }

    /// Consumes and checks the end of the listpack if it is next, and returns whether it was.
    pub(in crate::rdb) fn has_ended(&mut self) -> Result<bool> {
        Ok(self.rest.0.first() == Some(&END) && self.next()?.is_none())
    }

    /// Parses the next entry as a number. Most are below 128, and need no conversion to digits.
    pub(in crate::rdb) fn number<T: FromStr + From<u8>>(&mut self) -> Result<T> {
        let [number @ ..0x80, 1, rest @ ..] = self.rest.0 else { return parse(&self.entry()?) };
        self.rest.0 = rest;
        self.count += 1;
        Ok(T::from(*number))
    }

    fn content(&mut self, first: u8) -> Result<Cow<'a, [u8]>> {
        let rest = &mut self.rest;
        let len = match first {
            ..0x80 => return Ok(digits(first.into())),
            0x80..0xc0 => (first & 0x3f).into(),
            0xc0..0xe0 => {
                let number = i16::from_be_bytes([first, rest.byte()?]) << 3 >> 3;
                return Ok(digits(number.into()));
            }
            0xe0..0xf0 => u16::from_be_bytes([first & 0x0f, rest.byte()?]).into(),
            0xf0 => rest.size()?,
            0xf1..=0xf3 => return rest.signed(usize::from(first - 0xf1) + 2).map(digits),
            0xf4 => return rest.signed(8).map(digits),
            _ => return Err(Error::Malformed),
        };
        rest.take(len).map(Cow::Borrowed)
    }

    fn check_back_length(&mut self, size: usize) -> Result {
        if let Ok(size @ ..0x80) = u8::try_from(size) {
            return ensure(self.rest.byte()? == size);
        }
        let is_padded = is_disputed(size) && self.rest.0.first() == Some(&0);
        self.rest.take(is_padded.into())?;
        let top_bit = if is_padded { 0x80 } else { 0 };
        back_length(size).try_for_each(|byte| ensure(self.rest.byte()? == byte | top_bit))
    }
}

impl<'a> Container<'a> for Listpack<'a> {
    fn next(&mut self) -> Result<Option<Cow<'a, [u8]>>> {
        let before = self.rest.0.len();
        let entry = match self.rest.byte()? {
            END => return check_end(&self.rest, self.declared, self.count).map(|()| None),
            first => self.content(first)?,
        };
        self.check_back_length(before - self.rest.0.len())?;
        self.count += 1;
        Ok(Some(entry))
    }
}

/// Builds a listpack.
pub(in crate::rdb) struct ListpackWriter {
    /// Whether disputed back lengths are written as Redis 7.0 does.
    pads: bool,
    entries: Vec<u8>,
    count: usize,
    has_disputed_entry: bool,
}

impl ListpackWriter {
    pub(in crate::rdb) fn new(dialect: Dialect) -> Self {
        let pads = dialect < Dialect::Valkey9;
        ListpackWriter { pads, entries: Vec::new(), count: 0, has_disputed_entry: false }
    }

    #[inline(always)]
    pub(in crate::rdb) fn integer(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        match number {
            0..0x80 => self.push(&bytes[..1], &[]),
            -0x8000..0x8000 => self.push(&[0xf1], &bytes[..2]),
            -0x8000_0000..0x8000_0000 => self.push(&[0xf3], &bytes[..4]),
            _ => self.push(&[0xf4], &bytes),
        }
    }

    pub(in crate::rdb) fn count(&mut self, count: usize) {
        self.integer((count as u64).cast_signed());
    }

    /// Appends a string, which must be shorter than 4 GiB.
    pub(in crate::rdb) fn string(&mut self, bytes: &[u8]) {
        let [a, b, c, d, ..] = (bytes.len() as u64).to_le_bytes();
        match bytes.len() {
            ..0x40 => self.push(&[0x80 | a], bytes),
            0x40..0x1000 => self.push(&[0xe0 | b, a], bytes),
            _ => self.push(&[0xf0, a, b, c, d], bytes),
        }
    }

    #[inline(always)]
    fn push(&mut self, head: &[u8], body: &[u8]) {
        let size = head.len() + body.len();
        self.entries.extend_from_slice(head);
        self.entries.extend_from_slice(body);
        if let Ok(size @ ..0x80) = u8::try_from(size) {
            self.entries.push(size);
        } else if self.pads && is_disputed(size) {
            self.entries.push(0);
            self.entries.extend(back_length(size).map(|byte| byte | 0x80));
        } else {
            self.entries.extend(back_length(size));
        }
        self.count += 1;
        self.has_disputed_entry |= is_disputed(size);
    }

    /// Writes the listpack as a string.
    pub(in crate::rdb) fn finish(self, writer: &mut Writer) -> Result {
        if self.has_disputed_entry && self.pads {
            writer.loss = Some(Loss::DisputedLength);
        } else if self.has_disputed_entry {
            // A server that expects the other back length accepts the listpack, and crashes when
            // it reads the entry. This version makes all of those reject the payload instead.
            writer.require(writer.dialect.version());
        }
        let size = u32::try_from(self.entries.len() + 7).map_err(|_| Error::Malformed)?;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        let parts = [&size.to_le_bytes()[..], &count.to_le_bytes(), &self.entries, &[END]];
        writer.string(&parts.concat())
    }
}
