//! Reads lengths and strings.
//!
//! A *length* is any unsigned number. Its first byte selects the form:
//!
//! | first byte | number |
//! |---|---|
//! | `00xxxxxx` | 6 bits |
//! | `01xxxxxx` | 14 bits with the next byte, big-endian |
//! | `0x80`, `0x81` | the next 32 or 64 bits, big-endian |
//!
//! A *string* is a length followed by that many bytes, or one of these:
//!
//! | first byte | string |
//! |---|---|
//! | `0xc0`, `0xc1`, `0xc2` | the decimal digits of the next 8, 16 or 32 bits, little-endian |
//! | `0xc3` | the compressed length, the original length, and LZF data |

use std::borrow::Cow;

use super::cursor::Cursor;
use super::{Error, Result, check_limit, ensure, lzf};

/// Counts and bounds the work of decoding, which compression makes independent of the input's size.
pub(crate) struct Budget {
    /// The elements decoded so far.
    pub(crate) elements: usize,
    /// The bytes so far that were decompressed, or that the format stores once for many elements.
    pub(crate) inflated_bytes: usize,
    elements_max: usize,
    inflated_bytes_max: usize,
}

impl Budget {
    pub(crate) fn new(elements_max: usize, inflated_bytes_max: usize) -> Budget {
        Budget { elements: 0, inflated_bytes: 0, elements_max, inflated_bytes_max }
    }

    pub(super) fn count_element(&mut self) -> Result {
        self.elements += 1;
        check_limit("number of elements in the payload", self.elements, self.elements_max)
    }

    pub(super) fn inflate(&mut self, bytes: usize) -> Result {
        let total = self.inflated_bytes.saturating_add(bytes);
        check_limit("decompressed size of the payload", total, self.inflated_bytes_max)?;
        self.inflated_bytes = total;
        Ok(())
    }
}

/// The only way in which the decoders consume their input.
pub(super) struct Reader<'a> {
    input: Cursor<'a>,
    pub(super) budget: &'a mut Budget,
}

impl<'a> Reader<'a> {
    pub(super) fn new(input: &'a [u8], budget: &'a mut Budget) -> Reader<'a> {
        Reader { input: Cursor(input), budget }
    }

    /// Returns the next byte without consuming it, or `None` at the end.
    pub(super) fn peek(&self) -> Option<u8> {
        self.input.0.first().copied()
    }

    pub(super) fn byte(&mut self) -> Result<u8> {
        self.input.byte()
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.input.array()
    }

    pub(super) fn length(&mut self) -> Result<u64> {
        match self.byte()? {
            first @ ..0x40 => Ok(first.into()),
            first @ 0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(Error::Malformed),
        }
    }

    fn size(&mut self) -> Result<usize> {
        self.length()?.try_into().map_err(|_| Error::Malformed)
    }

    /// Reads a Unix time in milliseconds, where -1 means none.
    pub(super) fn time(&mut self) -> Result<Option<u64>> {
        let time = i64::from_le_bytes(self.array()?);
        ensure(time >= -1).map(|()| time.try_into().ok())
    }

    pub(super) fn string(&mut self) -> Result<Cow<'a, [u8]>> {
        if self.peek() < Some(0xc0) {
            let len = self.size()?;
            return self.input.take(len).map(Cow::Borrowed);
        }
        match self.byte()? {
            first @ 0xc0..=0xc2 => self.input.signed(1 << (first & 3)).map(digits),
            0xc3 => {
                let (compressed_len, len) = (self.size()?, self.size()?);
                let compressed = self.input.take(compressed_len)?;
                self.budget.inflate(len)?;
                lzf::decompress(compressed, len).map(Cow::Owned)
            }
            _ => Err(Error::Malformed),
        }
    }

    /// Reads a score in the format before Redis 4: text after a one-byte length, whose highest
    /// values stand for NaN and the infinities.
    pub(super) fn text_score(&mut self) -> Result<f64> {
        match self.byte()? {
            253 => Ok(f64::NAN),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            len => parse(self.input.take(len.into())?),
        }
    }

    /// Checks that the whole input was read.
    pub(super) fn finish(self) -> Result {
        ensure(self.peek().is_none())
    }
}

/// Returns the string that an integer encoding stands for.
pub(super) fn digits(number: i64) -> Cow<'static, [u8]> {
    Cow::Owned(itoa::Buffer::new().format(number).into())
}

/// Parses a decimal number.
pub(super) fn parse<T: std::str::FromStr>(text: &[u8]) -> Result<T> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Error::Malformed)
}
