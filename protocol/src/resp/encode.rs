//! Replies: the types of RESP2 and RESP3, and how a [`Response`] is printed.

use std::fmt::Debug;
use std::sync::Arc;

use super::decimal::encode_number;
use super::neutral;
use super::slice::Slice;
use crate::detail::Detail;
use crate::error::ErrorCode;
use crate::limits::REPLY_BYTES_MAX;
use crate::response::Response;

/// The version of the protocol that a connection has chosen with `HELLO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// Every connection starts here.
    #[default]
    Resp2,
    /// Adds maps, sets, verbatim strings and one null.
    Resp3,
}

impl Version {
    /// The number in `HELLO` and in `CLIENT INFO`.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Version::Resp2 => 2,
            Version::Resp3 => 3,
        }
    }
}

/// Appends the header of a bulk string. The caller sends the bytes and [`BULK_END`] after it.
///
/// For sending a long value without copying it; [`encode`] appends a whole reply.
#[inline(always)]
pub fn encode_bulk_head(out: &mut Vec<u8>, length: usize) {
    Reply::new(out, Version::Resp2).head(b'$', length as u64);
}

/// Appends a whole string.
#[inline]
pub fn encode_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    // Growing for the line end alone would double the buffer of a large value.
    out.reserve(bytes.len() + BULK_FRAMING_BYTES_MAX);
    append_bulk(out, bytes);
}

#[inline(always)]
fn append_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    encode_bulk_head(out, bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(BULK_END);
}

/// The error of Redis for a command that needs memory while the memory is full.
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The error of Redis for a command on a key of another type.
pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The error for a write while `kvorum import` follows a Redis.
pub const IMPORTING: &str = "READONLY an import is following a Redis, not applied; end it with \
                             kvorum import --switch or --finish";

/// The beginnings of the `BAD_REQUEST` messages that have a Redis error code of their own.
const CODED: [&str; 6] =
    [WRONG_TYPE, "READONLY ", "MOVED ", "CROSSSLOT ", "CLUSTERDOWN ", "SHARDED "];

/// The terminator of a bulk string.
pub const BULK_END: &[u8] = b"\r\n";

/// Appends the reply to a data command.
#[inline(always)]
pub fn encode(out: &mut Vec<u8>, version: Version, shape: Shape, response: &Response<'_>) {
    match *response {
        Response::Value { value, .. } => Reply::new(out, version).bulk(value),
        Response::Written { .. } | Response::Ok => out.extend_from_slice(b"+OK\r\n"),
        _ => encode_other(out, version, shape, response),
    }
}

#[inline]
fn encode_other(out: &mut Vec<u8>, version: Version, shape: Shape, response: &Response<'_>) {
    let mut reply = Reply::new(out, version);
    match *response {
        Response::Value { .. } | Response::Written { .. } | Response::Ok => {
            unreachable!("the caller encodes these")
        }
        Response::NotFound => match shape {
            Shape::Deleted | Shape::Number => reply.unsigned(0),
            Shape::Value | Shape::Values | Shape::Done | Shape::Wait | Shape::Waitaof => {
                reply.null();
            }
            Shape::Read | Shape::Written | Shape::Exec | Shape::Watch => reply.null(),
            Shape::Receivers(_) => reply.null(),
        },
        Response::Number(_) if shape == Shape::Done => reply.simple("OK"),
        Response::Number(number) => reply.unsigned(number),
        Response::Deleted { count, .. } => reply.unsigned(u64::from(count)),
        Response::Values(values) => {
            reply.array(values.len());
            for found in values.iter() {
                match found {
                    Some((_, value)) => reply.bulk(value),
                    None => reply.null(),
                }
            }
        }
        Response::Reply { reply: text, .. } => match shape {
            Shape::Receivers(count) if text.starts_with(b":") => reply.unsigned(count.into()),
            _ => neutral::print(out, version, text),
        },
        Response::Copies(copies) => {
            if shape == Shape::Waitaof {
                reply.array(2);
                reply.unsigned(u64::from(copies.here));
            }
            reply.unsigned(copies.elsewhere as u64);
        }
        Response::Leader(Some(address)) => reply.bulk(address.as_bytes()),
        Response::Leader(None) => reply.null(),
        Response::Status(line) | Response::Members(line) => reply.bulk(line.as_bytes()),
        Response::SnapshotPart { .. } => unreachable!("no RESP command requests a snapshot part"),
        Response::Watching { .. }
        | Response::Changed(_)
        | Response::Progress { .. }
        | Response::Behind { .. } => unreachable!("RESP has no key watches"),
        Response::NotLeader { .. } if shape.is_wait() => {
            reply.error(b"ERR WAIT cannot be used with replica instances.");
        }
        // Every member serves reads, so this node has been removed.
        Response::NotLeader { .. } if !shape.is_write() => {
            reply.failure(
                shape,
                ErrorCode::NoLeader,
                "this node has left the cluster; use another",
            );
        }
        Response::NotLeader { .. } => {
            reply.error(b"READONLY You can't write against a read only replica.");
        }
        Response::Error { code, message } => reply.failure(shape, code, message),
    }
}

/// Writes replies of one version at the end of a buffer.
#[derive(Debug)]
pub struct Reply<'o> {
    /// The buffer that replies are appended to.
    pub out: &'o mut Vec<u8>,
    /// The RESP version of the replies.
    pub version: Version,
    /// The maximum length of `out`. A value that does not fit is replaced by an error.
    end: usize,
    /// The remaining work budget, in units of the time to copy one byte. Only scripts have a limit,
    /// and one that reaches it gets no reply.
    pub work_left: usize,
    /// The slice of its keys that the command processes now.
    pub slice: Slice,
    /// The cluster version whose command table the reply describes. It is the version in force
    /// while an entry or a script runs, because the reply can then become part of the state.
    pub cluster_version: u16,
    /// Where a read may leave a long reply instead of appending it. `None` in entries, scripts and
    /// transactions.
    pub long: Option<&'o mut Option<SharedLongReply>>,
    /// The version to which a neutral reply will be converted, if it is known. A handler that takes
    /// it writes the whole reply in that version.
    pub final_version: Option<Version>,
}

/// The most bytes around a bulk string: `$`, the digits of a `u64` and two line ends.
const BULK_FRAMING_BYTES_MAX: usize = 25;

/// For each small number: a byte for the type, its digits, a line end, and in the last byte the
/// length of all these.
static SHORT_HEADS: [u64; 1000] = {
    let (mut heads, mut number) = ([0; 1000], 0);
    while number < heads.len() {
        let (mut line, mut length, mut rest) = (u16::from_le_bytes(*b"\r\n") as u64, 3, number);
        while length == 3 || rest > 0 {
            line = line << 8 | (b'0' as u64 + rest as u64 % 10);
            length += 1;
            rest /= 10;
        }
        heads[number] = length << 56 | line << 8;
        number += 1;
    }
    heads
};

impl<'o> Reply<'o> {
    /// Creates a writer without a size limit, for replies that are bounded by other means.
    #[inline]
    pub fn new(out: &'o mut Vec<u8>, version: Version) -> Reply<'o> {
        Reply { version, ..Reply::neutral(out, usize::MAX) }
    }

    /// Creates a writer of a neutral reply, whose values may extend `out` up to `end`.
    #[inline]
    pub fn neutral(out: &'o mut Vec<u8>, end: usize) -> Reply<'o> {
        let (version, cluster_version) = (Version::Resp3, crate::cluster_version::NEWEST);
        let (work_left, slice) = (usize::MAX, Slice::WHOLE);
        Reply {
            out,
            version,
            end,
            work_left,
            slice,
            cluster_version,
            long: None,
            final_version: None,
        }
    }

    /// Charges upcoming work to the budget. Returns false if the budget is exhausted.
    pub fn affords(&mut self, work: usize) -> bool {
        self.work_left = self.work_left.saturating_sub(work);
        self.work_left > 0
    }

    /// `+text`: text without line ends.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// `-CODE words`; line ends among the words become spaces.
    #[cold]
    pub fn error(&mut self, text: &[u8]) {
        let start = self.out.len();
        self.line(b'-', text);
        let end = self.out.len() - 2;
        for byte in &mut self.out[start..end] {
            if matches!(byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
    }

    /// `:number`.
    #[inline]
    pub fn unsigned(&mut self, number: u64) {
        self.head(b':', number);
    }

    /// `:number`.
    #[inline]
    pub fn signed(&mut self, number: i64) {
        match u64::try_from(number) {
            Ok(number) => self.unsigned(number),
            Err(_) => encode_number(self.out, b':', number),
        }
    }

    /// `$length` and the bytes.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if !self.has_room(bytes.len()) {
            return;
        }
        encode_bulk(self.out, bytes);
    }

    /// Like [`bulk`](Reply::bulk), for each of many elements. The caller checks the size limit.
    #[inline(always)]
    pub fn element(&mut self, bytes: &[u8]) {
        if bytes.len() < 1000 { append_bulk(self.out, bytes) } else { encode_bulk(self.out, bytes) }
    }

    /// An array of `count` elements that are printed already, in parts.
    pub fn printed_array(&mut self, count: usize, parts: &[&[u8]]) {
        if self.has_room(parts.iter().map(|part| part.len()).sum()) {
            self.array(count);
            parts.iter().for_each(|part| self.out.extend_from_slice(part));
        }
    }

    /// Returns the number of bytes that may still be appended.
    #[inline]
    #[must_use]
    pub fn capacity_left(&self) -> usize {
        self.end.saturating_sub(self.out.len())
    }

    /// Returns whether `bytes` more bytes fit. If not, appends an error instead.
    #[inline]
    fn has_room(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.capacity_left();
        if !fits {
            self.too_large();
        }
        fits
    }

    #[cold]
    #[inline(never)]
    fn too_large(&mut self) {
        let words = format!("ERR the reply is over the limit of {REPLY_BYTES_MAX} bytes");
        self.error(words.as_bytes());
    }

    /// The one null of RESP3; the null bulk string of RESP2.
    #[inline]
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.version {
            Version::Resp2 => b"$-1\r\n",
            Version::Resp3 => b"_\r\n",
        });
    }

    /// The head of an array, before its `count` elements.
    #[inline]
    pub fn array(&mut self, count: usize) {
        self.head(b'*', count as u64);
    }

    /// The null of a command that otherwise returns an array. Only for a neutral reply.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(b"*-1\r\n");
    }

    /// The head of an array of `count` pairs, which RESP2 sends as one flat array. Each pair is an
    /// [`array`](Reply::array) of two simple values. Only for a neutral reply.
    pub fn pairs(&mut self, count: usize) {
        let start = self.out.len();
        self.array(count);
        if count > 0 {
            self.out.insert(start + 1, b'0');
        }
    }

    /// The head of a map with `count` keys, at least one, which RESP2 sends as an array of pairs.
    /// It may hold only strings and plain arrays. Only for a neutral reply.
    pub fn paired_map(&mut self, count: usize) {
        let start = self.out.len();
        self.map(count);
        self.out.insert(start + 1, b'0');
    }

    /// The head of two replies, of which RESP3 sends the first and RESP2 the second. Only for the
    /// start of a command's neutral reply.
    pub fn alternatives(&mut self) {
        self.out.extend_from_slice(super::tokenizer::ALTERNATIVES);
    }

    /// The header of a push message with `count` elements; an array in RESP2.
    pub fn push(&mut self, count: usize) {
        match self.version {
            Version::Resp2 => self.array(count),
            Version::Resp3 => self.head(b'>', count as u64),
        }
    }

    /// The head of a map, before its `count` keys and values in turn; a flat array in RESP2.
    pub fn map(&mut self, count: usize) {
        match self.version {
            Version::Resp2 => self.array(2 * count),
            Version::Resp3 => self.head(b'%', count as u64),
        }
    }

    /// The head of a set, before its `count` elements; an array in RESP2.
    pub fn set(&mut self, count: usize) {
        match self.version {
            Version::Resp2 => self.array(count),
            Version::Resp3 => self.head(b'~', count as u64),
        }
    }

    /// Text for a person, with line ends: a verbatim string, a bulk string in RESP2.
    pub fn verbatim(&mut self, text: &str) {
        if self.version == Version::Resp2 {
            return self.bulk(text.as_bytes());
        }
        self.head(b'=', text.len() as u64 + 4);
        self.out.extend_from_slice(b"txt:");
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// Appends the error of a failed request. Its prefix gives the outcome: after `READONLY`,
    /// `TRYAGAIN`, `OOM`, `MISCONF` and `ERR` the write is never applied; after `INDOUBT` it may
    /// be. Redis Cluster clients retry `TRYAGAIN` automatically.
    #[cold]
    fn failure(&mut self, shape: Shape, code: ErrorCode, message: &str) {
        let word = match code {
            ErrorCode::BadRequest if CODED.iter().any(|code| message.starts_with(code)) => {
                return self.error(message.as_bytes());
            }
            ErrorCode::UnknownCommand
            | ErrorCode::BadRequest
            | ErrorCode::TooLarge
            | ErrorCode::SessionExpired => "ERR",
            ErrorCode::Denied => "NOPERM",
            ErrorCode::LoginRequired => "NOAUTH",
            ErrorCode::NoLeader | ErrorCode::Busy => "TRYAGAIN",
            ErrorCode::LeaderChanged if shape.is_wait() => {
                return self.error(
                    b"UNBLOCKED force unblock from blocking operation, instance state changed \
                      (master -> replica?)",
                );
            }
            ErrorCode::QuorumTimeout | ErrorCode::LeaderChanged if shape.is_write() => "INDOUBT",
            // A read is always safe to retry.
            ErrorCode::QuorumTimeout | ErrorCode::LeaderChanged => "TRYAGAIN",
            // Redis's text would name the wrong limit.
            ErrorCode::MemoryLimit if Detail::of(message) == Some(Detail::OtherMemoryLimit) => {
                "OOM"
            }
            ErrorCode::MemoryLimit => return self.error(OUT_OF_MEMORY.as_bytes()),
            ErrorCode::DiskFull => "MISCONF",
        };
        self.error(format!("{word} {message}").as_bytes());
    }

    #[inline]
    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    /// The kind, a number in decimal, and a line end.
    #[inline(always)]
    fn head(&mut self, kind: u8, number: u64) {
        // Most lengths are small, and a write of a fixed size is several times faster.
        let Some(head) = usize::try_from(number).ok().and_then(|at| SHORT_HEADS.get(at)) else {
            return self.long_head(kind, number);
        };
        let end = self.out.len() + (head >> 56) as usize;
        self.out.extend_from_slice(&(head | u64::from(kind)).to_le_bytes());
        self.out.truncate(end);
    }

    #[inline(never)]
    fn long_head(&mut self, kind: u8, number: u64) {
        encode_number(self.out, kind, number);
    }
}

/// The reply to a read of many elements. It holds an immutable copy of their collection, and
/// encodes them on demand, so that neither the time of a turn nor a buffer grows with their number.
pub trait LongReply: Debug + Send + Sync {
    /// Appends about `bytes` bytes of whole elements, starting with element number `from`. The
    /// first part begins with the reply's header. Returns the start of the next part, if any.
    fn write_part(
        &self,
        from: usize,
        bytes: usize,
        version: Version,
        out: &mut Vec<u8>,
    ) -> Option<usize>;

    /// Appends the whole neutral reply, or an error if it exceeds the size limit.
    fn write_whole(&self, out: &mut Vec<u8>);
}

/// A [`LongReply`] on its way to a connection.
pub type SharedLongReply = Arc<dyn LongReply>;

/// The reply format for the [`Response`](crate::Response) to one data command. The event loop
/// stores it with the request until the response arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Shape {
    /// `OK` (SET, MSET, SAVE).
    Done,
    /// The number of deleted keys (DEL, UNLINK).
    Deleted,
    /// A bulk string, or null (GET).
    Value,
    /// An array of those (MGET).
    Values,
    /// A number; an absent key counts 0 (EXISTS, STRLEN).
    Number,
    /// The number of other nodes that hold the last write (WAIT).
    Wait,
    /// Whether this node does, as 0 or 1, and how many others do (WAITAOF).
    Waitaof,
    /// The neutral reply of a read-only command.
    Read,
    /// The neutral reply of a command that may write.
    Written,
    /// The number of this node's connections that receive the published message.
    Receivers(u32),
    /// The replies of a transaction's commands.
    Exec,
    /// `OK`; the connection stores the keys' versions.
    Watch,
}

impl Shape {
    /// Returns whether the command writes, so that a failure may leave its outcome unknown.
    #[must_use]
    pub fn is_write(self) -> bool {
        match self {
            Shape::Done | Shape::Deleted | Shape::Written | Shape::Exec => true,
            Shape::Receivers(_) => true,
            Shape::Read | Shape::Watch => false,
            Shape::Value | Shape::Values | Shape::Number => false,
            Shape::Wait | Shape::Waitaof => false,
        }
    }

    /// Returns whether the command waits for the replication of an earlier write.
    #[must_use]
    pub fn is_wait(self) -> bool {
        matches!(self, Shape::Wait | Shape::Waitaof)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_printed_in_decimal() {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Version::Resp2);
        for number in [0, 9, 10, 123, 1000, u64::MAX] {
            reply.unsigned(number);
        }
        reply.signed(-1);
        reply.signed(i64::MIN);
        assert_eq!(
            out.escape_ascii().to_string(),
            ":0\\r\\n:9\\r\\n:10\\r\\n:123\\r\\n:1000\\r\\n:18446744073709551615\\r\\n\
             :-1\\r\\n:-9223372036854775808\\r\\n"
        );
    }

    #[test]
    fn a_read_at_a_removed_member_is_not_refused_as_a_write() {
        for (shape, code) in [(Shape::Value, "-TRYAGAIN "), (Shape::Done, "-READONLY ")] {
            let mut out = Vec::new();
            let refusal = Response::NotLeader { leader: "127.0.0.1:1" };
            encode(&mut out, Version::Resp2, shape, &refusal);
            assert!(out.starts_with(code.as_bytes()), "{}", out.escape_ascii());
        }
    }

    #[test]
    fn an_error_is_always_one_line() {
        let mut out = Vec::new();
        Reply::new(&mut out, Version::Resp2).error(b"ERR a\r\nb\n");
        assert_eq!(out, b"-ERR a  b \r\n");
    }
}
