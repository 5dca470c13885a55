//! An intset: the width of its integers in bytes (`u32`), their count (`u32`), and the integers in
//! ascending order.

use std::borrow::Cow;

use super::Container;
use crate::rdb::cursor::Cursor;
use crate::rdb::reader::digits;
use crate::rdb::{Result, ensure};

pub(in crate::rdb) struct Intset<'a> {
    rest: Cursor<'a>,
    width: usize,
    previous: Option<i64>,
}

impl<'a> Intset<'a> {
    pub(in crate::rdb) fn open(bytes: &'a [u8]) -> Result<Self> {
        let mut rest = Cursor(bytes);
        let (width, count) = (rest.size()?, rest.size()?);
        ensure(matches!(width, 2 | 4 | 8) && count.checked_mul(width) == Some(rest.0.len()))?;
        Ok(Intset { rest, width, previous: None })
    }
}

impl<'a> Container<'a> for Intset<'a> {
    fn next(&mut self) -> Result<Option<Cow<'a, [u8]>>> {
        if self.rest.0.is_empty() {
            return Ok(None);
        }
        let number = self.rest.signed(self.width)?;
        ensure(self.previous.replace(number) < Some(number))?;
        Ok(Some(digits(number)))
    }
}
