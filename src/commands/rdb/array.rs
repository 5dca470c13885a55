//! Arrays: the number of values, whether a cursor follows, the index before the cursor, and then
//! each value after its index and a tag.

use std::borrow::Cow;

use kvorum_collections::{ARRAY_INDEX_MAX, Array};

use super::dialect::{Dialect, Loss};
use super::payload::Version;
use super::reader::{Reader, digits};
use super::writer::Writer;
use super::{Error, Result, ensure, types};
use crate::score;

const STRING: u64 = 0;
const INTEGER: u64 = 1;
const FLOAT: u64 = 2;
const SHORT_STRING: u64 = 3;

pub(super) fn write(writer: &mut Writer, array: Array<'_>) -> Result {
    writer.raw(&[types::ARRAY])?;
    writer.require(Version::REDIS_8_8);
    if writer.dialect < Dialect::Redis8_8 {
        writer.loss = Some(Loss::Arrays);
        return Ok(());
    }
    writer.count(array.count());
    let newest = array.cursor().checked_sub(1);
    writer.length(newest.is_some().into());
    newest.into_iter().for_each(|index| writer.length(index));
    array.range(0..=ARRAY_INDEX_MAX).try_for_each(|(index, value)| {
        writer.length(index);
        writer.length(STRING);
        writer.string(value)
    })
}

/// Reads the cursor, which follows the number of values.
pub(super) fn read_cursor(reader: &mut Reader<'_>) -> Result<u64> {
    match reader.length()? {
        0 => Ok(0),
        1 => Ok(reader.length()?.wrapping_add(1)),
        _ => Err(Error::Malformed),
    }
}

/// Reads an index and its value.
pub(super) fn read_value<'a>(reader: &mut Reader<'a>) -> Result<(u64, Cow<'a, [u8]>)> {
    let index = reader.length()?;
    ensure(index <= ARRAY_INDEX_MAX)?;
    let value = match reader.length()? {
        STRING | SHORT_STRING => reader.string()?,
        INTEGER => digits(i64::from_le_bytes(reader.array()?)),
        FLOAT => {
            let (number, mut text) = (f64::from_le_bytes(reader.array()?), Vec::new());
            ensure(number.is_finite())?;
            score::print(&mut text, number);
            if !text.iter().any(|byte| b".e".contains(byte)) {
                text.extend(b".0");
            }
            text.into()
        }
        _ => return Err(Error::Malformed),
    };
    Ok((index, value))
}
