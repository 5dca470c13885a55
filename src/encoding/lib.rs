//! Converts input to UTF-8: strips a byte-order mark, and decodes UTF-16 with or without one.
//!
//! Internal crate, no stable API.

use std::io::{self, BufRead, ErrorKind, Read};

/// How much is decoded at once.
const TEXT_BYTES: usize = 8192;

/// The number of leading bytes needed to detect the encoding.
const START_BYTES: usize = 4;

/// Returns `input` as UTF-8. Input in an undetected encoding passes through unchanged.
///
/// # Errors
/// Errors of `input`, and [`ErrorKind::InvalidData`]: immediately for UTF-32, and during reading
/// for invalid UTF-16.
pub fn utf8<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut start = Vec::with_capacity(START_BYTES);
    input.by_ref().take(START_BYTES as u64).read_to_end(&mut start)?;
    let little: fn([u8; 2]) -> u16 = u16::from_le_bytes;
    // Two leading ASCII characters, as in JSON, reveal the encoding without a byte-order mark.
    let (mark_bytes, unit) = match *start {
        [0xFF, 0xFE, 0, 0]
        | [0, 0, 0xFE, 0xFF]
        | [b'{' | b'[', 0, 0, 0]
        | [0, 0, 0, b'{' | b'['] => {
            return Err(invalid("the input is UTF-32; save it as UTF-8"));
        }
        [0xEF, 0xBB, 0xBF, ..] => (3, None),
        [0xFF, 0xFE, ..] => (2, Some(little)),
        [0xFE, 0xFF, ..] => (2, Some(u16::from_be_bytes as _)),
        [1..=0x7F, 0, 1..=0x7F, 0] => (0, Some(little)),
        [0, 1..=0x7F, 0, 1..=0x7F] => (0, Some(u16::from_be_bytes as _)),
        _ => (0, None),
    };
    start.drain(..mark_bytes);
    let input = io::Cursor::new(start).chain(input);
    Ok(match unit {
        None => Box::new(input),
        Some(unit) => {
            Box::new(Utf16 { input, unit, text: String::new(), consumed: 0, failure: None })
        }
    })
}

/// Like [`utf8`], for the whole contents of a file. Returns `None` if they are not text.
#[must_use]
pub fn text(bytes: &[u8]) -> Option<String> {
    io::read_to_string(utf8(bytes).ok()?).ok()
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

/// Reads UTF-16 as UTF-8.
struct Utf16<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
    text: String,
    /// The bytes of `text` already consumed.
    consumed: usize,
    /// An error to return once `text` is consumed.
    failure: Option<io::Error>,
}

impl<R: BufRead> Utf16<R> {
    fn next_unit(&mut self) -> io::Result<Option<u16>> {
        if self.input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut bytes = [0; 2];
        self.input.read_exact(&mut bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => invalid("the UTF-16 input ends within a character"),
            _ => error,
        })?;
        Ok(Some((self.unit)(bytes)))
    }

    fn next_char(&mut self) -> io::Result<Option<char>> {
        let Some(first) = self.next_unit()? else { return Ok(None) };
        let second = match first {
            0xD800..0xDC00 => self.next_unit()?,
            _ => None,
        };
        let units = [Some(first), second].into_iter().flatten();
        match char::decode_utf16(units).next() {
            Some(Ok(char)) => Ok(Some(char)),
            _ => Err(invalid("the UTF-16 input has an unpaired surrogate; save it as UTF-8")),
        }
    }
}

impl<R: BufRead> BufRead for Utf16<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.consumed == self.text.len() {
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
            self.text.clear();
            self.consumed = 0;
            while self.text.len() < TEXT_BYTES {
                match self.next_char() {
                    Ok(Some(char)) => self.text.push(char),
                    Ok(None) => break,
                    // Return the valid text before the error first.
                    Err(error) if !self.text.is_empty() => {
                        self.failure = Some(error);
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(&self.text.as_bytes()[self.consumed..])
    }

    fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(out)?;
        self.consume(read);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> io::Result<String> {
        let mut text = String::new();
        utf8(bytes)?.read_to_string(&mut text)?;
        Ok(text)
    }

    #[test]
    fn every_usual_encoding_gives_the_same_text() {
        // Long enough for several rounds, with characters of one and of two units.
        let text = "{\"k\":\"\u{e4}\u{1f600}\"}\r\n".repeat(2000);
        let bytes_of = |unit: fn(u16) -> [u8; 2], text: &str| -> Vec<u8> {
            text.encode_utf16().flat_map(unit).collect()
        };
        for text in [&text, "[]", ""] {
            let marked = format!("\u{feff}{text}");
            assert_eq!(read(text.as_bytes()).unwrap(), text);
            assert_eq!(read(marked.as_bytes()).unwrap(), text);
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(read(&bytes_of(unit, &marked)).unwrap(), text);
                assert_eq!(read(&bytes_of(unit, text)).unwrap(), text);
            }
        }
    }

    #[test]
    fn invalid_text_is_reported_after_the_valid_part() {
        for (bytes, expected) in [
            (&b"\xff\xfe\0\0{\0\0\0"[..], "UTF-32"),
            (b"{\0\0\0\"\0\0\0", "UTF-32"),
            (b"\xff\xfea\0b", "ends within a character"),
            (b"\xff\xfea\0\x00\xd8", "an unpaired surrogate"),
            (b"\xff\xfea\0\x00\xdcb\0", "an unpaired surrogate"),
        ] {
            let error = read(bytes).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData);
            assert!(error.to_string().contains(expected), "{error}");
        }
        let mut input = utf8(&b"\xff\xfea\0b"[..]).unwrap();
        assert_eq!(input.fill_buf().unwrap(), b"a");
    }
}
