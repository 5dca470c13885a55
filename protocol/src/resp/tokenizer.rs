//! The tokenizer of RESP2, RESP3 and neutral replies.
//!
//! It never allocates, recurses or panics. A reader that builds a tree from the tokens limits its
//! depth, and must not reserve memory for a length that an untrusted server announces.

use super::decimal::parse_integer;

/// See [`Reply::alternatives`](super::Reply::alternatives). As a token, it is a set of two.
pub(super) const ALTERNATIVES: &[u8] = b"~02\r\n";

/// One line of a reply. The bytes of a string and the elements of an aggregate follow their token.
/// Numbers stay text, because most readers only copy them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// `+`: a simple string.
    Simple(&'a [u8]),
    /// `-`: an error.
    Error(&'a [u8]),
    /// `:`: an integer.
    Integer(&'a [u8]),
    /// `,`: a floating-point number.
    Double(&'a [u8]),
    /// `(`: an integer of any size.
    BigNumber(&'a [u8]),
    /// `#`: a boolean.
    Boolean(bool),
    /// `_`: the null of RESP3.
    Null,
    /// `$-1`: the null string of RESP2.
    NullBulk,
    /// `*-1`: the null array of RESP2.
    NullArray,
    /// `$`: a string of this many bytes.
    Bulk(usize),
    /// `=`: a string of this many bytes, of which the first four are a format such as `txt:`.
    Verbatim(usize),
    /// `*`: an array of this many elements.
    Array(usize),
    /// `~`: a set of this many elements.
    Set(usize),
    /// `%`: a map of this many keys, each followed by its value.
    Map(usize),
    /// An array of this many [pairs](super::Reply::pairs), which RESP2 flattens.
    Pairs(usize),
    /// A [map](super::Reply::paired_map) that RESP2 sends as an array of this many pairs.
    PairedMap(usize),
    /// A line of another type, or with a malformed length.
    Unknown,
}

impl<'a> Token<'a> {
    /// Parses a line without its CRLF. A reader of a stream calls this with each line.
    #[inline(always)]
    #[must_use]
    pub fn parse(line: &'a [u8]) -> Token<'a> {
        let [kind, text @ ..] = line else { return Token::Unknown };
        match (kind, text) {
            (b'+', _) => Token::Simple(text),
            (b'-', _) => Token::Error(text),
            (b':', _) => Token::Integer(text),
            (b',', _) => Token::Double(text),
            (b'(', _) => Token::BigNumber(text),
            (b'#', _) => Token::Boolean(text == b"t"),
            (b'_', _) => Token::Null,
            (b'$', b"-1") => Token::NullBulk,
            (b'*', b"-1") => Token::NullArray,
            (b'*', [b'0', _, ..]) => pair_count(text).map_or(Token::Unknown, Token::Pairs),
            (b'%', [b'0', _, ..]) => pair_count(text).map_or(Token::Unknown, Token::PairedMap),
            (b'$', _) => length(text).map_or(Token::Unknown, Token::Bulk),
            (b'=', _) => length(text).map_or(Token::Unknown, Token::Verbatim),
            (b'*', _) => length(text).map_or(Token::Unknown, Token::Array),
            (b'~', _) => length(text).map_or(Token::Unknown, Token::Set),
            (b'%', _) => length(text).map_or(Token::Unknown, Token::Map),
            _ => Token::Unknown,
        }
    }
}

/// Returns the number of pairs if `length`, the text after an array's `*`, announces an array of
/// pairs.
#[must_use]
pub fn pair_count(length: &[u8]) -> Option<usize> {
    parse_integer(length.strip_prefix(b"0")?)?.try_into().ok()
}

#[inline(always)]
fn length(digits: &[u8]) -> Option<usize> {
    let length = digits.iter().try_fold(0_usize, |length, digit| {
        length.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)? as usize)
    });
    length.filter(|_| !digits.is_empty())
}

/// The fast path for the most common line. Returns the sizes of the line and of its string, if it
/// announces a bulk string of under 1,000 bytes.
#[inline(always)]
fn short_bulk(input: &[u8]) -> Option<(usize, usize)> {
    match *input.first_chunk::<6>()? {
        [b'$', a, b'\r', b'\n', ..] => Some((4, length(&[a])?)),
        [b'$', a, b, b'\r', b'\n', _] => Some((5, length(&[a, b])?)),
        [b'$', a, b, c, b'\r', b'\n'] => Some((6, length(&[a, b, c])?)),
        _ => None,
    }
}

/// Splits replies in memory into tokens.
#[derive(Clone, Debug)]
pub struct Tokenizer<'a> {
    rest: &'a [u8],
}

impl<'a> Tokenizer<'a> {
    /// Starts at the first reply in `input`.
    #[inline]
    #[must_use]
    pub fn new(input: &'a [u8]) -> Tokenizer<'a> {
        Tokenizer { rest: input }
    }

    /// Returns the input that is not consumed yet.
    #[inline]
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Consumes the next line. Returns `None` if it is incomplete.
    #[inline(always)]
    pub fn token(&mut self) -> Option<Token<'a>> {
        self.token_within(usize::MAX)
    }

    /// Like [`token`](Tokenizer::token), but the line must end within `line_bytes_max` bytes.
    #[inline(always)]
    pub fn token_within(&mut self, line_bytes_max: usize) -> Option<Token<'a>> {
        let window = &self.rest[..self.rest.len().min(line_bytes_max)];
        if let Some((line_bytes, length)) = short_bulk(window) {
            self.rest = &self.rest[line_bytes..];
            return Some(Token::Bulk(length));
        }
        let end = window.windows(2).position(|bytes| bytes == b"\r\n")?;
        self.rest = &self.rest[end + 2..];
        Some(Token::parse(&window[..end]))
    }

    /// Consumes the next value if it has [alternatives](super::Reply::alternatives), and returns
    /// the neutral reply for RESP3 or for RESP2.
    #[inline]
    pub fn alternative(&mut self, is_resp3: bool) -> Option<&'a [u8]> {
        self.rest = self.rest.strip_prefix(ALTERNATIVES)?;
        let (resp3, resp2) = (self.values(1), self.values(1));
        Some(if is_resp3 { resp3 } else { resp2 })
    }

    /// Skips a run of short bulk strings, which make up most long replies.
    #[inline(always)]
    pub(super) fn skip_short_bulks(&mut self) {
        while let Some((line_bytes, length)) = short_bulk(self.rest)
            && let Some(rest) = self.rest.get(line_bytes + length + 2..)
        {
            self.rest = rest;
        }
    }

    /// Consumes the string that the last token announced. Returns `None` unless CRLF follows it.
    #[inline(always)]
    pub fn string(&mut self, length: usize) -> Option<&'a [u8]> {
        let (string, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest.strip_prefix(b"\r\n")?;
        Some(string)
    }

    /// Consumes `count` values, including the values nested in them, and returns their encoding.
    /// Stops early if the input is truncated.
    pub(super) fn values(&mut self, mut count: usize) -> &'a [u8] {
        let start = self.rest;
        while count > 0
            && let Some(token) = self.token()
        {
            count = (count - 1).saturating_add(match token {
                Token::Array(length) | Token::Set(length) | Token::Pairs(length) => length,
                Token::Map(keys) | Token::PairedMap(keys) => keys.saturating_mul(2),
                Token::Bulk(length) | Token::Verbatim(length) => {
                    self.string(length);
                    0
                }
                _ => 0,
            });
        }
        &start[..start.len() - self.rest.len()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_token_once_it_ends_within_the_limit() {
        for (line, token) in [
            ("-ERR a\nb", Token::Error(b"ERR a\nb")),
            (":18446744073709551615", Token::Integer(b"18446744073709551615")),
            ("$-1", Token::NullBulk),
            ("$0", Token::Bulk(0)),
            ("$12", Token::Bulk(12)),
            ("$123", Token::Bulk(123)),
            ("$1234", Token::Bulk(1234)),
            ("*0", Token::Array(0)),
            ("*03", Token::Pairs(3)),
            ("%010", Token::PairedMap(10)),
            ("", Token::Unknown),
            ("$", Token::Unknown),
            ("$1x", Token::Unknown),
            ("*-2", Token::Unknown),
            ("*18446744073709551616", Token::Unknown),
        ] {
            let input = format!("{line}\r\n\r\n");
            let mut tokens = Tokenizer::new(input.as_bytes());
            assert!((0..line.len() + 2).all(|limit| tokens.token_within(limit).is_none()));
            assert_eq!((tokens.token(), tokens.rest()), (Some(token), &b"\r\n"[..]), "{line}");
        }
    }
}
