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

use kvorum_collections::ElementLimits;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::limits::{PIECE_BYTES_MAX, VALUE_BYTES_MAX};

use super::cursor::Cursor;
use super::{Error, Result, check_limit, ensure, lzf};

/// Counts and bounds the work of decoding, which compression makes independent of the input's size.
pub struct Budget {
    /// The elements decoded so far.
    pub(crate) elements: usize,
    /// The bytes so far that were decompressed, or that the format stores once for many elements.
    pub(crate) inflated_bytes: usize,
    elements_max: usize,
    inflated_bytes_max: usize,
}

impl Budget {
    /// Returns an unused budget.
    #[must_use]
    pub fn new(elements_max: usize, inflated_bytes_max: usize) -> Budget {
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

enum Input<'a> {
    Slice(Cursor<'a>),
    Source(&'a mut dyn Source),
}

/// The only way in which the decoders consume their input.
///
/// The reader of a slice fails at the first thing that kvorum cannot store. The reader of a
/// [`Source`] cannot go back, so it *defers* that error and skips to the end of the value.
pub struct Reader<'a> {
    input: Input<'a>,
    pub(super) budget: &'a mut Budget,
    deferred: Option<Error>,
    /// The cluster version that decides what can be stored.
    pub(super) cluster_version: u16,
}

impl<'a> Reader<'a> {
    /// Returns a reader of a slice, whose strings it borrows.
    pub fn new(input: &'a [u8], budget: &'a mut Budget) -> Reader<'a> {
        Reader {
            input: Input::Slice(Cursor(input)),
            budget,
            deferred: None,
            cluster_version: NEWEST,
        }
    }

    /// Returns a reader of a source. It skips strings longer than [`VALUE_BYTES_MAX`].
    pub fn streaming(source: &'a mut dyn Source, budget: &'a mut Budget) -> Reader<'a> {
        Reader { input: Input::Source(source), budget, deferred: None, cluster_version: NEWEST }
    }

    /// Returns the reason why something was skipped. Whatever was read since is meaningless.
    #[must_use]
    pub fn deferred(&self) -> Option<Error> {
        self.deferred
    }

    /// Reports valid content that kvorum cannot store, once that content is consumed.
    pub(super) fn defer(&mut self, error: Error) -> Result {
        match self.input {
            Input::Slice(_) => return Err(error),
            Input::Source(_) => self.deferred.get_or_insert(error),
        };
        Ok(())
    }

    /// Returns the unread bytes that are in memory, which are none only at the end.
    pub fn buffered(&mut self) -> &[u8] {
        match &mut self.input {
            Input::Slice(cursor) => cursor.0,
            Input::Source(source) => source.buffered(),
        }
    }

    /// Returns the next byte without consuming it, or `None` at the end.
    pub(super) fn peek(&mut self) -> Option<u8> {
        self.buffered().first().copied()
    }

    /// Reads one byte.
    pub fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Reads `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        match &mut self.input {
            Input::Slice(cursor) => cursor.array(),
            Input::Source(source) => {
                let (mut array, mut filled) = ([0; N], 0);
                pull(*source, N, |chunk| {
                    array[filled..][..chunk.len()].copy_from_slice(chunk);
                    filled += chunk.len();
                })?;
                Ok(array)
            }
        }
    }

    fn take(&mut self, len: usize) -> Result<Cow<'a, [u8]>> {
        let mut bytes = Vec::new();
        match &mut self.input {
            Input::Slice(cursor) => return cursor.take(len).map(Cow::Borrowed),
            Input::Source(source) => pull(*source, len, |chunk| bytes.extend_from_slice(chunk))?,
        }
        Ok(bytes.into())
    }

    /// Skips `len` bytes of a source if the string that they encode is too long to hold.
    fn skips(&mut self, len: usize, string_len: usize, limit: usize) -> Result<bool> {
        let Input::Source(source) = &mut self.input else { return Ok(false) };
        let Err(error) = check_limit("length of a string", len.max(string_len), limit) else {
            return Ok(false);
        };
        pull(*source, len, |_| {})?;
        self.defer(error).map(|()| true)
    }

    /// Reads a length.
    pub fn length(&mut self) -> Result<u64> {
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

    /// Reads a string. One that is skipped reads as empty.
    #[inline(always)]
    pub fn string(&mut self) -> Result<Cow<'a, [u8]>> {
        // Most strings are short.
        if let Input::Slice(cursor) = &mut self.input
            && let [len @ ..0x40, rest @ ..] = cursor.0
        {
            cursor.0 = rest;
            return cursor.take((*len).into()).map(Cow::Borrowed);
        }
        self.any_string(VALUE_BYTES_MAX)
    }

    /// Reads a string that holds elements, and may thus exceed the largest of them.
    pub(super) fn container(&mut self) -> Result<Cow<'a, [u8]>> {
        self.any_string(PIECE_BYTES_MAX)
    }

    /// Returns the limits of the elements that can be stored.
    pub(super) fn limits(&self) -> ElementLimits {
        ElementLimits::of(self.cluster_version)
    }

    fn any_string(&mut self, limit: usize) -> Result<Cow<'a, [u8]>> {
        if self.peek() < Some(0xc0) {
            let len = self.size()?;
            return if self.skips(len, len, limit)? { Ok(Cow::default()) } else { self.take(len) };
        }
        match self.byte()? {
            0xc0 => Ok(digits(i8::from_le_bytes(self.array()?).into())),
            0xc1 => Ok(digits(i16::from_le_bytes(self.array()?).into())),
            0xc2 => Ok(digits(i32::from_le_bytes(self.array()?).into())),
            0xc3 => {
                let (compressed_len, len) = (self.size()?, self.size()?);
                if self.skips(compressed_len, len, limit)? {
                    return Ok(Cow::default());
                }
                let compressed = self.take(compressed_len)?;
                self.budget.inflate(len)?;
                lzf::decompress(&compressed, len).map(Cow::Owned)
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
            len => parse(&self.take(len.into())?),
        }
    }

    /// Checks that the whole input was read.
    pub(super) fn finish(mut self) -> Result {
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

/// A buffered sequence of bytes. It reports a failure as its end, and keeps the cause.
pub trait Source {
    /// Returns the next bytes without consuming them: at least one, or none at the end.
    fn buffered(&mut self) -> &[u8];

    /// Consumes `len` of the buffered bytes.
    fn advance(&mut self, len: usize);
}

/// Consumes `len` bytes, and passes them to `take` in chunks.
pub(super) fn pull(source: &mut dyn Source, mut len: usize, mut take: impl FnMut(&[u8])) -> Result {
    while len > 0 {
        let buffered = source.buffered();
        let count = buffered.len().min(len);
        if count == 0 {
            return Err(Error::Malformed);
        }
        take(&buffered[..count]);
        source.advance(count);
        len -= count;
    }
    Ok(())
}
