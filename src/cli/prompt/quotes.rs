//! The quotes of `redis-cli`, and quoted keys in piped input, so that a key can contain spaces.
//!
//! Double quotes support the escapes `\n \r \t \a \b \xHH`, and a backslash before any other
//! character yields that character. Single quotes support only `\'`. A quoted value follows the
//! same rules, and an unquoted one extends to the end of the line. A line with an unquoted key is
//! parsed as the text protocol, byte for byte.

use kvorum_protocol::text::{Call, Line, LineError};
use kvorum_protocol::{Command, DecodeError, Limits, Op, Read, Request};

/// A command with a quoted key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Quoted {
    Get {
        key: Vec<u8>,
    },
    Set {
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        key: Vec<u8>,
    },
    /// Any other verb that takes a key.
    Call {
        verb: Vec<u8>,
        words: Vec<Vec<u8>>,
    },
}

const GET: &str = r#"GET "my key"; in quotes, \" is a quote and \\ a backslash"#;
const SET: &str = r#"SET "my key" "my value"; in quotes, \" is a quote and \\ a backslash"#;
const DELETE: &str = r#"DELETE "my key"; in quotes, \" is a quote and \\ a backslash"#;

impl Quoted {
    /// Reads a line, with or without its end; `None` when its key does not begin with a quote.
    pub(super) fn read(line: &[u8]) -> Option<Result<Quoted, LineError<'static>>> {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let (verb, words) = line.split_at(line.iter().position(|byte| *byte == b' ')?);
        let words = words.trim_ascii_start();
        if !starts_quoted(words) {
            return None;
        }
        let is = |name: &[u8]| verb.eq_ignore_ascii_case(name);
        let (quoted, usage) = if is(b"GET") {
            (alone(words).map(|key| Quoted::Get { key }), GET)
        } else if is(b"DELETE") {
            (alone(words).map(|key| Quoted::Delete { key }), DELETE)
        } else if is(b"SET") {
            (set(words), SET)
        } else {
            // A known verb with required arguments returns a usage error when given none.
            Call::from_words(verb, &[], &Limits::MAX)?.err()?;
            let words = call(verb, words).unwrap_or_default();
            return Some(Ok(Quoted::Call { verb: verb.to_vec(), words }));
        };
        let quoted = quoted.ok_or(LineError::Usage(usage));
        Some(quoted.and_then(|quoted| quoted.check().map(|()| quoted)))
    }

    fn check(&self) -> Result<(), LineError<'static>> {
        let (key, value) = match self {
            Quoted::Get { key } | Quoted::Delete { key } => (key, &[][..]),
            Quoted::Set { key, value } => (key, &value[..]),
            // Its arguments are checked in `line`.
            Quoted::Call { .. } => return Ok(()),
        };
        match Command::new(Op::Set { key, value }).check(&Limits::MAX) {
            Err(DecodeError::TooLarge { what, limit }) => Err(LineError::TooLarge { what, limit }),
            Err(other) => unreachable!("only limits are checked here, not: {other}"),
            Ok(()) => Ok(()),
        }
    }

    /// Returns the equivalent text protocol line.
    pub(super) fn line(&self) -> Result<Line<'_>, LineError<'_>> {
        Ok(Line::Request(match self {
            Quoted::Get { key } => Request::Read(Read::Get(key)),
            Quoted::Set { key, value } => Request::Write(Command::new(Op::Set { key, value })),
            Quoted::Delete { key } => Request::Write(Command::new(Op::Delete { key })),
            Quoted::Call { verb, words } => {
                let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                let call = Call::from_words(verb, &words, &Limits::MAX);
                return call.expect("the verb is known").map(Line::Call);
            }
        }))
    }
}

/// The error message for a line that cannot be split into words.
pub(super) const UNBALANCED: &str = "unbalanced quotes; a closing quote must end the argument";

/// Splits a line into words as redis-cli does; `None` if the quotes are unbalanced.
pub(super) fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii());
    while !rest.is_empty() {
        let ends = |byte: &u8| byte.is_ascii_whitespace() || b"\"'".contains(byte);
        let (plain, after) = rest.split_at(rest.iter().position(ends).unwrap_or(rest.len()));
        let (quoted, after) = if starts_quoted(after) { take(after)? } else { (Vec::new(), after) };
        if after.first().is_some_and(|byte| !byte.is_ascii_whitespace()) {
            return None;
        }
        words.push([plain, &quoted].concat());
        rest = after.trim_ascii_start();
    }
    Some(words)
}

/// Splits a line of piped input, in which only a quote at the start of a word is special.
pub(super) fn piped_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii());
    while !rest.is_empty() {
        let word;
        (word, rest) = if starts_quoted(rest) {
            take(rest).filter(|(_, rest)| rest.is_empty() || rest.starts_with(b" "))?
        } else {
            let end = rest.iter().position(|byte| *byte == b' ').unwrap_or(rest.len());
            (rest[..end].to_vec(), &rest[end..])
        };
        words.push(word);
        rest = rest.trim_ascii_start();
    }
    Some(words)
}

fn starts_quoted(words: &[u8]) -> bool {
    matches!(words.first(), Some(b'"' | b'\''))
}

/// Parses a single non-empty quoted word with nothing after it.
fn alone(words: &[u8]) -> Option<Vec<u8>> {
    let (word, rest) = take(words)?;
    (rest.trim_ascii().is_empty() && !word.is_empty()).then_some(word)
}

fn set(words: &[u8]) -> Option<Quoted> {
    let (key, rest) = take(words)?;
    let rest = rest.strip_prefix(b" ")?;
    if key.is_empty() {
        return None;
    }
    Some(Quoted::Set { key, value: value(rest)? })
}

/// Parses a quoted value, or else takes the rest of the line.
fn value(rest: &[u8]) -> Option<Vec<u8>> {
    match rest.trim_ascii_start() {
        words if starts_quoted(words) => {
            let (value, rest) = take(words)?;
            rest.trim_ascii().is_empty().then_some(value)
        }
        _ => Some(rest.to_vec()),
    }
}

/// Parses the arguments of any other verb. `SETEX` and `CAS` have a word between key and value.
fn call(verb: &[u8], after: &[u8]) -> Option<Vec<Vec<u8>>> {
    if ![&b"SETEX"[..], b"CAS"].iter().any(|name| verb.eq_ignore_ascii_case(name)) {
        return piped_words(after);
    }
    let (key, rest) = take(after)?;
    let rest = rest.strip_prefix(b" ")?.trim_ascii_start();
    let (word, rest) = rest.split_at(rest.iter().position(|byte| *byte == b' ')?);
    Some(vec![key, word.to_vec(), value(&rest[1..])?])
}

/// Parses the leading quoted word and returns it with the rest; `None` if it is unterminated.
fn take(words: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (quote, mut rest) = words.split_first()?;
    let mut word = Vec::new();
    loop {
        let (byte, after) = match *rest {
            [] => return None,
            [byte, ref after @ ..] if byte == *quote => return Some((word, after)),
            [b'\\', b'\'', ref after @ ..] => (b'\'', after),
            [b'\\', b'x', high, low, ref after @ ..] if *quote == b'"' => {
                match (hex(high), hex(low)) {
                    (Some(high), Some(low)) => (high << 4 | low, after),
                    _ => (b'x', &rest[2..]),
                }
            }
            [b'\\', escaped, ref after @ ..] if *quote == b'"' => (unescaped(escaped), after),
            [byte, ref after @ ..] => (byte, after),
        };
        word.push(byte);
        rest = after;
    }
}

fn unescaped(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'a' => 7,
        b'b' => 8,
        other => other,
    }
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(key: &str, value: &[u8]) -> Option<Result<Quoted, LineError<'static>>> {
        Some(Ok(Quoted::Set { key: key.as_bytes().to_vec(), value: value.to_vec() }))
    }

    #[test]
    fn quotes_are_read_only_where_the_key_begins_with_one() {
        for (line, expected) in [
            (&br#"SET "my key" "my value""#[..], set("my key", b"my value")),
            (b"set  'my key'  'a \\n b' \r\n", set("my key", b"a \\n b")),
            (br#"SET "my key"  two  words "#, set("my key", b" two  words ")),
            (br#"SET "a\"\\" "\x00\xFf\n\x4\q""#, set("a\"\\", b"\0\xff\nx4q")),
            (br#"SET 'it\'s' """#, set("it's", b"")),
            (br#"SET "k" "#, set("k", b"")),
            (b"SET k \"v\"", None),
            (b"SET k hello world", None),
            (b"SET a\"b v", None),
            (b"PING \"x\"", None),
            (b"GET", None),
        ] {
            assert_eq!(Quoted::read(line), expected, "{}", line.escape_ascii());
        }
        let key = b"a b".to_vec();
        assert_eq!(Quoted::read(b"GET 'a b'"), Some(Ok(Quoted::Get { key: key.clone() })));
        assert_eq!(Quoted::read(b"delete \"a b\""), Some(Ok(Quoted::Delete { key })));
    }

    #[test]
    fn a_quote_inside_a_word_is_special_only_for_redis_cli() {
        let line = b"SET\tk a'b c' \"\"";
        assert_eq!(words(line).unwrap(), [&b"SET"[..], b"k", b"ab c", b""]);
        assert_eq!((words(b"SET k it's"), words(b"SET k 'a'b")), (None, None));
        assert_eq!(piped_words(b"APPEND k it's").unwrap(), [&b"APPEND"[..], b"k", b"it's"]);
    }

    #[test]
    fn every_verb_with_a_key_takes_it_in_quotes() {
        for (line, call) in [
            (&b"TTL 'a b'\r\n"[..], Call::Ttl(b"a b")),
            (b"incr \"a b\" 5", Call::Increment { key: b"a b", by: b"5" }),
            (
                b"SETEX 'a b' 1.5 two  words ",
                Call::SetFor { key: b"a b", ms: 1500, value: b"two  words " },
            ),
            (
                b"CAS 'a b' 7 'c d' ",
                Call::CompareAndSet { key: b"a b", version: b"7", value: b"c d" },
            ),
        ] {
            let quoted = Quoted::read(line).expect("a key in quotes").unwrap();
            assert_eq!(quoted.line(), Ok(Line::Call(call)), "{}", line.escape_ascii());
        }
        for line in [&b"TTL 'a b"[..], b"TTL 'a' 'b'", b"TTL ''", b"SETEX 'a b' 5", b"CAS 'a'x 7 v"]
        {
            let quoted = Quoted::read(line).expect("a key in quotes").unwrap();
            let read = quoted.line();
            assert!(matches!(read, Err(LineError::Usage(_))), "{}", line.escape_ascii());
        }
    }

    #[test]
    fn quotes_that_do_not_end_where_they_should_are_an_error() {
        for line in [
            &br#"SET "my key"#[..],
            br#"SET "my key""#,
            br#"SET "k"v"#,
            br#"SET "" v"#,
            br#"SET "k" "v" EX 5"#,
            br#"SET "k" "v"#,
            br#"GET "a" "b""#,
            br#"DELETE "a\""#,
        ] {
            let read = Quoted::read(line);
            assert!(matches!(read, Some(Err(LineError::Usage(_)))), "{}", line.escape_ascii());
        }
        let long = format!("GET \"{}\"", "k".repeat(70_000));
        let read = Quoted::read(long.as_bytes());
        std::assert_matches!(read, Some(Err(LineError::TooLarge { what: "key", .. })));
    }
}
