//! The text protocol, for netcat and scripts: one line per request and per reply.
//! `protocol/SPEC.md` has the grammar.
//!
//! A line ends with `\n` or `\r\n`. Exactly one space separates words, so parsing is unambiguous:
//! the key lies between the first and second space, and the value is everything after the second,
//! byte for byte. Every line gets exactly one reply, even if it is empty or invalid. Only two
//! errors close the connection: an HTTP request, and a line over the limit that
//! [has no value](has_value), which is probably no request at all.
//!
//! A value that contains a line break is printed escaped:
//!
//! ```text
//! \n  \r  \\      line feed, carriage return, backslash
//! \xNN            any other control character's bytes, and bytes that are not UTF-8 (hex)
//! ```
//!
//! All other characters are printed as they are, so the escaping is reversible.
//!
//! Reading order: this file splits lines; `verbs` parses them, with `calls` for the verbs that use
//! the command table; `reply` and `escape` encode the replies.

mod calls;
mod escape;
mod reply;
mod set_options;
mod verbs;

use std::fmt;

use crate::command::{Command, Op};
use crate::error::ErrorCode;
use crate::limits::Limits;
use crate::request::Request;

pub use calls::Call;
pub use escape::Escaped;
pub use reply::{
    Shape, encode, encode_collection_change, encode_help, encode_line_error, encode_stream_error,
};
pub use set_options::ends_in_set_option;
use verbs::parse_line;

/// A parsed line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Line<'a> {
    /// A request for the node.
    Request(Request<'a>),
    /// A request that [`Call::request`] has yet to build.
    Call(Call<'a>),
    /// Asks for the verbs: answer with [`encode_help`].
    Help,
    /// Closes the connection after the replies to what came before it.
    Quit,
}

impl<'a> Line<'a> {
    /// Returns the value of a `SET`, `SETEX` or `CAS`.
    #[inline]
    #[must_use]
    pub fn value(&self) -> Option<&'a [u8]> {
        match *self {
            Line::Request(Request::Write(Command { op: Op::Set { value, .. }, .. }))
            | Line::Call(Call::SetFor { value, .. } | Call::CompareAndSet { value, .. }) => {
                Some(value)
            }
            _ => None,
        }
    }
}

/// Why a line is not a request. It is answered with [`encode_line_error`], nothing was applied, and
/// the next line is read as usual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineError<'a> {
    /// The line is empty.
    Empty,
    /// The first word is not a verb.
    UnknownVerb(&'a [u8]),
    /// The verb exists; this is how it is used.
    Usage(&'static str),
    /// A key or value is over its limit.
    TooLarge {
        /// `"key"` or `"value"`.
        what: &'static str,
        /// The most that is accepted, in bytes.
        limit: usize,
    },
}

impl LineError<'_> {
    /// The code of the answer.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            LineError::UnknownVerb(_) => ErrorCode::UnknownCommand,
            LineError::Empty | LineError::Usage(_) => ErrorCode::BadRequest,
            LineError::TooLarge { .. } => ErrorCode::TooLarge,
        }
    }
}

/// The most bytes of an unknown verb, before escaping, that an error quotes.
const SHOWN_BYTES_MAX: usize = 32;

impl fmt::Display for LineError<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LineError::Empty => f.write_str("the line is empty; HELP lists the verbs"),
            LineError::UnknownVerb(word) => {
                let shown = &word[..word.len().min(SHOWN_BYTES_MAX)];
                let dots = if shown.len() < word.len() { "..." } else { "" };
                write!(f, "'{}{dots}' is not a verb; HELP lists them", Escaped(shown))
            }
            LineError::Usage(usage) => write!(f, "usage: {usage}"),
            LineError::TooLarge { what, limit } => {
                write!(f, "the {what} is over the limit of {limit} bytes (--{what}-bytes-max)")
            }
        }
    }
}

impl std::error::Error for LineError<'_> {}

/// Why nothing more can be read from a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// The line is over this many bytes: answer with [`encode_stream_error`] and close.
    #[error("the line is over the limit of {0} bytes (--value-bytes-max); closing")]
    LineTooLong(usize),
    /// An HTTP request, sent by mistake or in a cross-protocol attack: close without a reply.
    #[error("this is HTTP")]
    Http,
}

/// A parsed line or its error, and the bytes consumed, including the line ending.
pub type ParsedLine<'a> = (Result<Line<'a>, LineError<'a>>, usize);

/// Parses the line at the start of `input`, or returns `None` if it is incomplete. `scanned` is the
/// number of bytes in which an earlier call found no line ending. 0 is always correct; the true
/// count avoids rescanning a long line that arrives slowly.
///
/// # Errors
/// The connection must be closed; see [`StreamError`].
#[inline]
pub fn parse<'a>(
    input: &'a [u8],
    scanned: usize,
    limits: &Limits,
) -> Result<Option<ParsedLine<'a>>, StreamError> {
    if is_http(input) {
        return Err(StreamError::Http);
    }
    let line_bytes_max = limits.request_bytes_max();
    let window = &input[..input.len().min(line_bytes_max)];
    let unseen = window.get(scanned..).unwrap_or_default();
    let Some(end) = memchr::memchr(b'\n', unseen).map(|at| scanned + at) else {
        if window.len() == line_bytes_max {
            return Err(StreamError::LineTooLong(line_bytes_max));
        }
        return Ok(None);
    };
    let line = &window[..end];
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    Ok(Some((parse_line(line, limits), end + 1)))
}

/// Returns whether `input` starts with a verb whose value takes the rest of the line. If such a
/// line is too long, its end is still the start of the next request.
#[must_use]
pub fn has_value(input: &[u8]) -> bool {
    ["SET ", "SETEX ", "CAS "].iter().any(|verb| {
        input.get(..verb.len()).is_some_and(|start| start.eq_ignore_ascii_case(verb.as_bytes()))
    })
}

/// Returns whether `input` starts with a SET from a Redis command file: it ends in `\r\n` and its
/// value is in double quotes. Redis strips the quotes, but this protocol would store them.
#[must_use]
pub fn is_quoted_set(input: &[u8]) -> bool {
    let Some(end) = memchr::memchr(b'\n', input) else { return false };
    let Some(line) = input[..end].strip_suffix(b"\r") else { return false };
    let mut words = line.trim_ascii().splitn(3, |byte| *byte == b' ');
    let verb = words.next().unwrap_or_default();
    let value = words.nth(1).unwrap_or_default();
    verb.eq_ignore_ascii_case(b"SET")
        && value.len() > 1
        && value.starts_with(b"\"")
        && value.ends_with(b"\"")
}

/// Returns whether an invalid line is an HTTP request line, such as `GET / HTTP/1.1`.
#[must_use]
pub fn is_http_request(line: &[u8]) -> bool {
    let mut words = line.trim_ascii_end().split(|byte| *byte == b' ');
    let (method, path, version) = (words.next(), words.next(), words.next());
    method.is_some_and(|method| method.iter().all(u8::is_ascii_uppercase))
        && path.is_some()
        && version.is_some_and(|version| version.starts_with(b"HTTP/1."))
        && words.next().is_none()
}

/// A browser can be made to send requests to any port, with lines of the attacker's choice in the
/// body. Its first line or its `Host` header comes before them.
#[inline]
fn is_http(input: &[u8]) -> bool {
    let Some(start) = input.first_chunk::<5>() else {
        return false;
    };
    matches!(start[0], b'P' | b'p' | b'H' | b'h')
        && (start.eq_ignore_ascii_case(b"POST ") || start.eq_ignore_ascii_case(b"Host:"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::Response;

    #[test]
    fn limits_apply_to_the_line_and_to_its_parts() {
        let limits = Limits { key_bytes_max: 3, value_bytes_max: 4 };
        let refused = |line: &[u8], what, limit| {
            let error = LineError::TooLarge { what, limit };
            assert_eq!(parse(line, 0, &limits), Ok(Some((Err(error), line.len()))));
        };
        refused(b"GET abcd\n", "key", 3);
        refused(b"DELETE abcd\r\n", "key", 3);
        refused(b"SET abcd v\n", "key", 3);
        refused(b"SET abc 12345\n", "value", 4);
        std::assert_matches!(parse(b"SET abc 1234\r\n", 0, &limits), Ok(Some((Ok(_), 14))));
    }

    #[test]
    fn an_overlong_line_ends_the_stream_however_it_is_split() {
        let limits = Limits { key_bytes_max: 3, value_bytes_max: 4 };
        let max = limits.request_bytes_max();
        let mut line = vec![b'x'; max - 1];
        assert_eq!(parse(&line, 0, &limits), Ok(None));
        line.push(b'\n');
        std::assert_matches!(parse(&line, 0, &limits), Ok(Some((Err(_), n))) if n == max);
        line.insert(0, b'x');
        assert_eq!(parse(&line, 0, &limits), Err(StreamError::LineTooLong(max)));
        assert_eq!(parse(&line[..max], max - 1, &limits), Err(StreamError::LineTooLong(max)));
    }

    #[test]
    fn a_set_from_a_redis_command_file_is_detected_by_its_quotes_and_line_end() {
        for line in ["SET k \"v\"\r\n", "set k \"two words\"\r\nSET k v\n", "SET k \"\"\r\n"] {
            assert!(is_quoted_set(line.as_bytes()), "{line}");
        }
        for line in [
            "SET k \"v\"\n",
            "SET k v\r\n",
            "SET k \"\r\n",
            "SET k \"v\" \"w\r\n",
            "GET \"k\"\r\n",
            "SET \"k\" v\r\n",
            "SET k \"v\"\r",
            "",
        ] {
            assert!(!is_quoted_set(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn an_http_request_is_detected_by_its_version() {
        for line in ["GET / HTTP/1.1\r\n", "OPTIONS * HTTP/1.0\r\n", "HEAD /x HTTP/1.1\n"] {
            assert!(is_http_request(line.as_bytes()), "{line}");
        }
        for line in ["GET /\r\n", "GET a b HTTP/1.1\n", "HTTP/1.1\n", "get / HTTP/1.1\n", ""] {
            assert!(!is_http_request(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn scanned_bytes_are_not_searched_again() {
        let limits = Limits::default();
        let whole = Ok(Some((Ok(Line::Request(Request::Ping)), 6)));
        assert_eq!(parse(b"PING\r\nPING", 4, &limits), whole);
        assert_eq!(parse(b"PING\r\nPING", 0, &limits), whole);
        assert_eq!(parse(b"PING", 4, &limits), Ok(None));
    }

    #[test]
    fn every_error_message_stays_on_its_line() {
        let mut out = Vec::new();
        let response = Response::Error { code: ErrorCode::Busy, message: "a\nb\r\0" };
        encode(&mut out, Shape::Done, &response);
        assert_eq!(out, b"ERROR BUSY a\\nb\\r\\x00\n");
        out.clear();
        encode_line_error(&mut out, &LineError::UnknownVerb(&[b'a', 0, 0xff, b'\r', b'\\']));
        let line = "ERROR UNKNOWN_COMMAND 'a\\x00\\xff\\r\\\\' is not a verb; HELP lists them\n";
        assert_eq!(std::str::from_utf8(&out), Ok(line));
        out.clear();
        encode_line_error(&mut out, &LineError::UnknownVerb(&[b'a'; 33]));
        assert!(out.starts_with(b"ERROR UNKNOWN_COMMAND 'aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa...'"));
    }
}
