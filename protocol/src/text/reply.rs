//! Encoding of text protocol replies.

use std::fmt::{self, Write as _};

use super::escape::{Escaped, put_word, write_escaped};
use super::{LineError, StreamError};
use crate::error::ErrorCode;
use crate::event::{ChangeKind, KeyChange};
use crate::request::Request;
use crate::resp::WRONG_TYPE;
use crate::response::Response;
use crate::types::LogIndex;

/// The reply format, for responses whose wording depends on the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// `OK`.
    #[default]
    Done,
    /// `PONG`.
    Pong,
    /// `OK`, or `NOT_FOUND` for 0 and for a check that has failed.
    Found,
    /// `VALUE n`.
    Value,
    /// `VERSION n`.
    Version,
    /// `TTL seconds`, `TTL none` or `NOT_FOUND`.
    Ttl,
    /// `OK`, or `CONFLICT version=n`.
    Compared,
    /// `KEYS more=yes|no`, and the keys.
    Keys,
}

impl Shape {
    /// Returns the shape for a request that is not a [`Call`](super::Call).
    #[must_use]
    pub fn of(request: &Request<'_>) -> Shape {
        match request {
            Request::Ping => Shape::Pong,
            _ => Shape::Done,
        }
    }
}

/// Appends the reply line for a response.
///
/// # Panics
/// For [`Response::Values`], [`Response::SnapshotPart`] and [`Response::Copies`]: no line asks for
/// them.
#[inline]
pub fn encode(out: &mut Vec<u8>, shape: Shape, response: &Response<'_>) {
    match *response {
        Response::Value { value, .. } => encode_value(out, value),
        Response::NotFound | Response::Deleted { count: 0, .. } => put(out, &[b"NOT_FOUND"]),
        Response::Written { .. } | Response::Deleted { .. } => put(out, &[b"OK"]),
        Response::Ok if shape == Shape::Pong => put(out, &[b"PONG"]),
        Response::Ok => put(out, &[b"OK"]),
        Response::Leader(Some(leader)) => put(out, &[b"LEADER ", leader.as_bytes()]),
        Response::Leader(None) => put(out, &[b"NO_LEADER"]),
        Response::Status(pairs) => put(out, &[b"STATUS ", pairs.as_bytes()]),
        Response::Members(pairs) => put(out, &[b"MEMBERS ", pairs.as_bytes()]),
        Response::NotLeader { leader } => put(out, &[b"NOT_LEADER leader=", leader.as_bytes()]),
        Response::Error { message: WRONG_TYPE, .. } => put_wrong_type(out),
        Response::Error { code, message } => {
            put_error(out, code, format_args!("{}", Escaped(message.as_bytes())));
        }
        Response::Reply { reply, .. } => encode_reply(out, shape, reply),
        // Only SNAPSHOT is answered with a number.
        Response::Number(index) => {
            put(out, &[b"SNAPSHOT index=", index.to_string().as_bytes()]);
        }
        Response::Watching { from } => put_version(out, "WATCHING from=", from),
        Response::Changed(change) => encode_change(out, &change),
        Response::Progress { version } => put_version(out, "PROGRESS ", version),
        Response::Behind { from } => put_version(out, "BEHIND from=", from),
        Response::Values(_) | Response::SnapshotPart { .. } | Response::Copies(_) => {
            unreachable!("no request of the text protocol is answered with {response:?}")
        }
    }
}

/// Appends the reply line for a line that is not a request.
#[cold]
pub fn encode_line_error(out: &mut Vec<u8>, error: &LineError<'_>) {
    put_error(out, error.code(), format_args!("{error}"));
}

/// Appends the last line before the connection is closed; nothing for HTTP.
#[cold]
pub fn encode_stream_error(out: &mut Vec<u8>, error: &StreamError) {
    match error {
        StreamError::LineTooLong(_) => {
            put_error(out, ErrorCode::TooLarge, format_args!("{error}"));
        }
        StreamError::Http => {}
    }
}

/// Appends the reply line for HELP.
pub fn encode_help(out: &mut Vec<u8>) {
    put(
        out,
        &[b"HELP GET key | SET key value | DELETE key | SETEX key seconds value | \
            EXPIRE key seconds | PERSIST key | TTL key | INCR key [by] | VERSION key | \
            CAS key version value | \
            LIST prefix [limit=N] [after=key] (all keys: LIST, or two spaces before limit=) | \
            WHO_IS_LEADER | \
            QUORUM w=<n|majority|all> r=<n|majority> | TRANSFER [id] | \
            MEMBER add id=client/peer|remove id|promote id|demote id | PING | STATUS | \
            MEMBERS | SNAPSHOT | AUTH user password | WATCH [prefix [from=version] [types=all]] | \
            HELP | QUIT"],
    );
}

/// Encodes the reply of a table command. An unexpected reply is printed verbatim as a value.
fn encode_reply(out: &mut Vec<u8>, shape: Shape, reply: &[u8]) {
    if shape == Shape::Keys
        && let Some(line) = keys_line(reply)
    {
        return out.extend_from_slice(&line);
    }
    let reply = reply.strip_suffix(b"\r\n").unwrap_or(reply);
    if let Some(words) = reply.strip_prefix(b"-") {
        if words == WRONG_TYPE.as_bytes() {
            return put_wrong_type(out);
        }
        let words = words.strip_prefix(b"ERR ").unwrap_or(words);
        return put_error(out, ErrorCode::BadRequest, format_args!("{}", Escaped(words)));
    }
    let digits = reply.strip_prefix(b":").unwrap_or_default();
    let number: Option<i64> = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    match (shape, number) {
        (Shape::Done | Shape::Compared, None) if reply == b"+OK" => put(out, &[b"OK"]),
        (Shape::Compared, Some(_)) => put(out, &[b"CONFLICT version=", digits]),
        (Shape::Found, Some(0)) | (Shape::Ttl, Some(-2)) => put(out, &[b"NOT_FOUND"]),
        (Shape::Found, None) if reply == b"*-1" => put(out, &[b"NOT_FOUND"]),
        (Shape::Found, _) => put(out, &[b"OK"]),
        (Shape::Value, Some(_)) => put(out, &[b"VALUE ", digits]),
        (Shape::Version, Some(_)) => put(out, &[b"VERSION ", digits]),
        (Shape::Ttl, Some(-1)) => put(out, &[b"TTL none"]),
        (Shape::Ttl, Some(ms)) => {
            writeln!(Appender(out), "TTL {}.{:03}", ms / 1000, ms.unsigned_abs() % 1000)
                .expect(CANNOT_FAIL);
        }
        _ => encode_value(out, reply),
    }
}

/// The reply line with the keys of a page; `None` when the reply is something else.
fn keys_line(mut reply: &[u8]) -> Option<Vec<u8>> {
    take_line(&mut reply)?.strip_prefix(b"*")?;
    let more = match take_line(&mut reply)? {
        b":0" => "no",
        b":1" => "yes",
        _ => return None,
    };
    take_line(&mut reply)?.strip_prefix(b":")?;
    let mut line = format!("KEYS more={more}").into_bytes();
    while !reply.is_empty() {
        let length = str::from_utf8(take_line(&mut reply)?.strip_prefix(b"$")?).ok()?;
        let (key, after) = reply.split_at_checked(length.parse().ok()?)?;
        reply = after.strip_prefix(b"\r\n")?;
        line.push(b' ');
        put_word(&mut line, key);
    }
    line.push(b'\n');
    Some(line)
}

fn take_line<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = memchr::memchr(b'\n', rest)?;
    let (line, after) = rest.split_at(end);
    *rest = &after[1..];
    line.strip_suffix(b"\r")
}

fn put_version(out: &mut Vec<u8>, words: &str, version: LogIndex) {
    writeln!(Appender(out), "{words}{version}").expect(CANNOT_FAIL);
}

/// Encodes a watch event.
/// Appends the line for a collection that was written. The value of `change` is its type's name.
pub fn encode_collection_change(out: &mut Vec<u8>, change: &KeyChange<'_>) {
    write!(Appender(out), "CHANGED {} ", change.version).expect(CANNOT_FAIL);
    put_word(out, change.key);
    put(out, &[b" ", change.value]);
}

fn encode_change(out: &mut Vec<u8>, change: &KeyChange<'_>) {
    let is_plain = memchr::memchr2(b'\n', b'\r', change.value).is_none();
    let verb = match change.kind {
        ChangeKind::Set if is_plain => "SET",
        ChangeKind::Set => "SET_ESCAPED",
        ChangeKind::Deleted | ChangeKind::Evicted => "DELETE",
        ChangeKind::Expired => "EXPIRED",
    };
    write!(Appender(out), "{verb} {} ", change.version).expect(CANNOT_FAIL);
    put_word(out, change.key);
    if change.kind == ChangeKind::Set {
        out.push(b' ');
        match is_plain {
            true => out.extend_from_slice(change.value),
            false => write_escaped(&mut Appender(out), change.value).expect(CANNOT_FAIL),
        }
    }
    out.push(b'\n');
}

#[inline]
fn encode_value(out: &mut Vec<u8>, value: &[u8]) {
    if memchr::memchr2(b'\n', b'\r', value).is_none() {
        put(out, &[b"VALUE ", value]);
    } else {
        out.extend_from_slice(b"VALUE_ESCAPED ");
        write_escaped(&mut Appender(out), value).expect(CANNOT_FAIL);
        out.push(b'\n');
    }
}

#[inline]
fn put(out: &mut Vec<u8>, parts: &[&[u8]]) {
    out.reserve(parts.iter().map(|part| part.len()).sum::<usize>() + 1);
    for part in parts {
        out.extend_from_slice(part);
    }
    out.push(b'\n');
}

fn put_error(out: &mut Vec<u8>, code: ErrorCode, words: fmt::Arguments<'_>) {
    writeln!(Appender(out), "ERROR {} {words}", code.word()).expect(CANNOT_FAIL);
}

/// Only this protocol has the code `WRONGTYPE`, with which Redis's message begins.
#[cold]
fn put_wrong_type(out: &mut Vec<u8>) {
    put(out, &[b"ERROR ", WRONG_TYPE.as_bytes()]);
}

const CANNOT_FAIL: &str = "appending to a vector cannot fail";

pub(super) struct Appender<'a>(pub &'a mut Vec<u8>);

impl fmt::Write for Appender<'_> {
    #[inline]
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.extend_from_slice(text.as_bytes());
        Ok(())
    }
}
