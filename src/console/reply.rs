//! Reads RESP2 replies in bounded memory. An element of a collection can have 64 MiB, so the reader
//! keeps only the start of a long string, and discards the rest as it arrives.

use std::io::{self, BufRead, ErrorKind, Read as _};

use kvorum_protocol::resp::{Token, parse_integer};

use super::error::Error;

/// The most bytes kept of one string.
pub const STRING_BYTES_MAX: usize = 256 << 10;

/// Once a reply has used this much, each further string keeps only [`PREVIEW_BYTES`]. Every page of
/// key names is smaller, so no name is cut.
const REPLY_BYTES_SOFT: usize = 2 << 20;
const PREVIEW_BYTES: usize = 128;

/// The most elements kept of one array.
const ELEMENTS_MAX: usize = 4096;

const LINE_BYTES_MAX: u64 = 1 << 20;

/// `COMMAND DOCS` has about half as many levels.
const DEPTH_MAX: usize = 32;

/// The limits of one reply, and its use of them.
pub struct Budget {
    /// The most bytes kept of one string.
    pub string_bytes: usize,
    /// The number of further elements to keep, in all arrays together.
    pub elements: usize,
    /// The size of the strings so far.
    pub used_bytes: usize,
    /// Whether an element was discarded.
    pub is_cut: bool,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget {
            string_bytes: STRING_BYTES_MAX,
            elements: usize::MAX,
            used_bytes: 0,
            is_cut: false,
        }
    }
}

impl Budget {
    /// Counts a string of this length, and returns the number of bytes to keep.
    fn spend(&mut self, length: usize) -> usize {
        let has_space = self.used_bytes < REPLY_BYTES_SOFT;
        let kept = length.min(if has_space { self.string_bytes } else { PREVIEW_BYTES });
        self.used_bytes += kept;
        kept
    }

    fn keep<'a>(&mut self, line: &'a [u8]) -> &'a [u8] {
        &line[..self.spend(line.len())]
    }
}

/// A reply. Accessors return an empty value for a reply of another type.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Reply {
    /// A null string or array.
    #[default]
    Null,
    /// An integer.
    Integer(i64),
    /// The start of a string, and its whole length.
    String(Vec<u8>, usize),
    /// A simple string, such as `OK`.
    Status(Vec<u8>),
    /// An error.
    Error(String),
    /// An array, or the names and values of a map in turn.
    Array(Vec<Reply>),
}

impl Reply {
    /// Reads one reply.
    pub fn read(input: &mut impl BufRead, budget: &mut Budget) -> io::Result<Reply> {
        read_nested(input, budget, DEPTH_MAX)
    }

    /// Converts an error reply to an `Err`.
    pub fn ok(self) -> Result<Reply, Error> {
        match self {
            Reply::Error(message) => Err(Error::Reply(message)),
            reply => Ok(reply),
        }
    }

    /// Returns an integer that is not negative.
    pub fn number(&self) -> Option<u64> {
        if let Reply::Integer(number) = self { u64::try_from(*number).ok() } else { None }
    }

    /// Returns the bytes kept of a string.
    pub fn bytes(&self) -> &[u8] {
        if let Reply::String(bytes, _) | Reply::Status(bytes) = self { bytes } else { &[] }
    }

    /// Returns a string that is known to be text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into_owned()
    }

    /// Returns the elements of an array.
    pub fn elements(&self) -> &[Reply] {
        if let Reply::Array(elements) = self { elements } else { &[] }
    }

    /// Returns an element of an array.
    pub fn at(&self, index: usize) -> &Reply {
        self.elements().get(index).unwrap_or(&Reply::Null)
    }

    /// Returns a field of a map.
    pub fn field(&self, name: &str) -> &Reply {
        let mut pairs = self.elements().as_chunks::<2>().0.iter();
        pairs.find(|pair| pair[0].bytes() == name.as_bytes()).map_or(&Reply::Null, |pair| &pair[1])
    }
}

fn read_nested(input: &mut impl BufRead, budget: &mut Budget, depth: usize) -> io::Result<Reply> {
    let mut line = Vec::new();
    input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    let line = line.strip_suffix(b"\r\n").filter(|_| depth > 0);
    Ok(match line.map_or(Token::Unknown, Token::parse) {
        Token::Simple(text) => Reply::Status(budget.keep(text).to_vec()),
        Token::Error(text) => Reply::Error(String::from_utf8_lossy(budget.keep(text)).into()),
        Token::Integer(text) => Reply::Integer(parse_integer(text).ok_or(ErrorKind::InvalidData)?),
        Token::NullBulk | Token::NullArray => Reply::Null,
        Token::Bulk(length) => {
            let mut bytes = vec![0; budget.spend(length)];
            input.read_exact(&mut bytes)?;
            let rest = (length - bytes.len()) as u64;
            io::copy(&mut input.by_ref().take(rest), &mut io::sink())?;
            input.read_exact(&mut [0; 2])?;
            Reply::String(bytes, length)
        }
        Token::Array(length) => {
            let mut elements = Vec::new();
            for index in 0..length {
                let is_kept = index < ELEMENTS_MAX && budget.elements > 0;
                budget.elements -= usize::from(is_kept);
                budget.is_cut |= !is_kept;
                let element = read_nested(input, budget, depth - 1)?;
                elements.extend(is_kept.then_some(element));
            }
            Reply::Array(elements)
        }
        _ => return Err(ErrorKind::InvalidData.into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &mut &[u8]) -> io::Result<Reply> {
        Reply::read(input, &mut Budget::default())
    }

    #[test]
    fn long_strings_are_cut_and_the_next_reply_is_intact() {
        let length = STRING_BYTES_MAX + 1;
        let string = format!("${length}\r\n{}\r\n", "x".repeat(length));
        let input = format!("*9\r\n{}:7\r\n", string.repeat(9));
        let mut input = input.as_bytes();
        let reply = read(&mut input).unwrap();
        assert_eq!(*reply.at(0), Reply::String(vec![b'x'; STRING_BYTES_MAX], length));
        assert_eq!(*reply.at(8), Reply::String(vec![b'x'; PREVIEW_BYTES], length));
        assert_eq!(read(&mut input).unwrap().number(), Some(7));
    }

    #[test]
    fn a_truncated_reply_is_an_error() {
        let reply = b"*2\r\n$1\r\na\r\n-ERR b\r\n";
        assert!((0..reply.len()).all(|end| read(&mut &reply[..end]).is_err()));
        assert!(read(&mut "*1\r\n".repeat(100).as_bytes()).is_err());
    }
}
