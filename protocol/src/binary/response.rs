//! Response frames.

use crate::binary::{CRC_BYTES, FrameError, LENGTH_BYTES, put_crc, take_frame};
use crate::error::{DecodeError, ErrorCode};
use crate::event::{ChangeKind, KeyChange};
use crate::limits::REPLY_BYTES_MAX;
use crate::response::{Response, ValueList};
use crate::types::LogIndex;

/// Response status codes. Values from 0x10 on are [`ErrorCode`] numbers.
pub mod status {
    /// Success; `kind` gives the format of the body.
    pub const OK: u8 = 0;
    /// The key of a GET is absent.
    pub const NOT_FOUND: u8 = 1;
    /// The write was not applied; the body is the leader's client address.
    pub const NOT_LEADER: u8 = 2;
}

/// The body formats of an OK response.
pub mod kind {
    /// Empty (PING, QUORUM, TRANSFER).
    pub const NONE: u8 = 0;
    /// Empty; `version` is the index of the write.
    pub const WRITTEN: u8 = 1;
    /// `u32`: how many keys there were; `version` is the index of the delete.
    pub const DELETED: u8 = 2;
    /// The value; `version` is that of the key.
    pub const VALUE: u8 = 3;
    /// A [`ValueList`](crate::response::ValueList).
    pub const VALUES: u8 = 4;
    /// `u64`.
    pub const NUMBER: u8 = 5;
    /// The leader's client address in UTF-8; empty when none is known.
    pub const LEADER: u8 = 6;
    /// The node's state in UTF-8.
    pub const STATUS: u8 = 7;
    /// A [`MembersLine`](crate::MembersLine) in UTF-8.
    pub const MEMBERS: u8 = 8;
    /// A command's reply in RESP3, with a null array as `*-1`. For a write, `version` is its index.
    pub const REPLY: u8 = 10;
    /// `u64` length of the whole file, then the part; `version` is the index of the snapshot.
    pub const SNAPSHOT_PART: u8 = 9;
    /// Empty; the watch starts after `version`.
    pub const WATCHING: u8 = 11;
    /// `u8` what happened, `u8` whether more of the same entry follows, `u16` length of the key,
    /// key, value; `version` is the entry.
    pub const CHANGED: u8 = 12;
    /// Empty; the watch has received all changes up to `version`.
    pub const PROGRESS: u8 = 13;
    /// Empty; the watch has ended, and a new one can start after `version`.
    pub const BEHIND: u8 = 14;
    /// Like `CHANGED`, for a collection that was written. The value is the name of its type.
    pub const COLLECTION_CHANGED: u8 = 15;
}

/// The change kinds, indexed by their wire value.
const CHANGE_KINDS: [ChangeKind; 4] =
    [ChangeKind::Set, ChangeKind::Deleted, ChangeKind::Expired, ChangeKind::Evicted];

const HEADER_BYTES: usize = 20;

/// The bytes that the length field counts besides the body.
const LENGTH_OVERHEAD: usize = HEADER_BYTES - LENGTH_BYTES + CRC_BYTES;

/// A response frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseFrame<'a> {
    /// The id of the request that it answers, or [`CONNECTION_ID`](crate::binary::CONNECTION_ID).
    pub id: u32,
    /// The answer.
    pub response: Response<'a>,
    /// Whether a [`Response::Changed`] is about a collection. Its value is then the type's name.
    pub is_collection: bool,
}

/// Appends one response frame without an applied index.
///
/// # Panics
/// As [`encode_response_at`].
#[inline]
pub fn encode_response(out: &mut Vec<u8>, request_id: u32, response: &Response<'_>) {
    encode_response_at(out, request_id, response, LogIndex(0));
}

/// Appends one response frame. `applied` is at least the index of the state that was read. It
/// serves as the version of reads that have none, so that clients can request monotonic reads.
///
/// # Panics
/// If the body's length exceeds `u32` (replies are bounded by [`REPLY_BYTES_MAX`]), and for
/// [`Response::Copies`], which no binary request produces.
#[inline]
pub fn encode_response_at(
    out: &mut Vec<u8>,
    request_id: u32,
    response: &Response<'_>,
    applied: LogIndex,
) {
    let count;
    let number;
    let change_head;
    let mut after: [&[u8]; 2] = [&[]; 2];
    let none = LogIndex(0);
    let (status, kind, version, body): (u8, u8, LogIndex, &[u8]) = match *response {
        Response::Value { version, value } => (status::OK, kind::VALUE, version, value),
        Response::Written { version } => (status::OK, kind::WRITTEN, version, &[]),
        Response::NotFound => (status::NOT_FOUND, kind::NONE, applied, &[]),
        Response::Deleted { version, count: deleted } => {
            count = deleted.to_le_bytes();
            (status::OK, kind::DELETED, version, &count)
        }
        Response::Values(values) => (status::OK, kind::VALUES, applied, values.as_bytes()),
        Response::Number(n) => {
            number = n.to_le_bytes();
            (status::OK, kind::NUMBER, applied, &number)
        }
        Response::Reply { version, reply } => (status::OK, kind::REPLY, version, reply),
        Response::Ok => (status::OK, kind::NONE, none, &[]),
        Response::Copies(_) => unreachable!("the binary protocol has no WAIT"),
        Response::Leader(leader) => {
            (status::OK, kind::LEADER, none, leader.unwrap_or_default().as_bytes())
        }
        Response::Status(line) => (status::OK, kind::STATUS, none, line.as_bytes()),
        Response::Members(line) => (status::OK, kind::MEMBERS, none, line.as_bytes()),
        Response::SnapshotPart { index, total_bytes, bytes } => {
            number = total_bytes.to_le_bytes();
            after[0] = bytes;
            (status::OK, kind::SNAPSHOT_PART, index, &number)
        }
        Response::Watching { from } => (status::OK, kind::WATCHING, from, &[]),
        Response::Changed(change) => {
            change_head = head_of(&change);
            after = [change.key, change.value];
            (status::OK, kind::CHANGED, change.version, &change_head)
        }
        Response::Progress { version } => (status::OK, kind::PROGRESS, version, &[]),
        Response::Behind { from } => (status::OK, kind::BEHIND, from, &[]),
        Response::NotLeader { leader } => (status::NOT_LEADER, kind::NONE, none, leader.as_bytes()),
        Response::Error { code, message } => (code as u8, kind::NONE, none, message.as_bytes()),
    };
    let body_bytes = body.len() + after[0].len() + after[1].len();
    let header = header(request_id, status, kind, version, body_bytes);
    let start = out.len();
    out.reserve(HEADER_BYTES + body_bytes + CRC_BYTES);
    out.extend_from_slice(&header);
    out.extend_from_slice(body);
    for part in after.into_iter().filter(|part| !part.is_empty()) {
        out.extend_from_slice(part);
    }
    put_crc(out, start);
}

/// Appends the frame for a collection that was written. The value of `change` is its type's name.
pub fn encode_collection_change(out: &mut Vec<u8>, request_id: u32, change: &KeyChange<'_>) {
    let (start, body) = (out.len(), [&head_of(change)[..], change.key, change.value]);
    let (kind, body_bytes) = (kind::COLLECTION_CHANGED, body.iter().map(|part| part.len()).sum());
    out.extend_from_slice(&header(request_id, status::OK, kind, change.version, body_bytes));
    body.iter().for_each(|part| out.extend_from_slice(part));
    put_crc(out, start);
}

/// Encodes a [`Response::Value`] for zero-copy sending: appends the header, and returns the
/// checksum to send after the value.
///
/// # Panics
/// As [`encode_response_at`].
pub fn encode_value_head(
    out: &mut Vec<u8>,
    request_id: u32,
    version: LogIndex,
    value: &[u8],
) -> [u8; CRC_BYTES] {
    let header = header(request_id, status::OK, kind::VALUE, version, value.len());
    out.extend_from_slice(&header);
    let mut crc = crc32fast::Hasher::new();
    crc.update(&header);
    crc.update(value);
    crc.finalize().to_le_bytes()
}

#[inline]
fn header(
    request_id: u32,
    status: u8,
    kind: u8,
    version: LogIndex,
    body_bytes: usize,
) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(LENGTH_OVERHEAD + body_bytes);
    let length = length.expect("replies are bounded by REPLY_BYTES_MAX");
    let mut header = [0; HEADER_BYTES];
    header[0..4].copy_from_slice(&length.to_le_bytes());
    header[4..8].copy_from_slice(&request_id.to_le_bytes());
    header[8] = status;
    header[9] = kind;
    header[12..20].copy_from_slice(&version.0.to_le_bytes());
    header
}

/// Returns the bytes that precede the key of a change.
fn head_of(change: &KeyChange<'_>) -> [u8; 4] {
    let [low, high] =
        u16::try_from(change.key.len()).expect("bounded by KEY_BYTES_MAX").to_le_bytes();
    [change.kind as u8, u8::from(!change.is_last), low, high]
}

/// Decodes the response frame at the start of `input` and returns it with its length, or `None` if
/// it is incomplete. Ignores fields that the status and kind do not use.
///
/// # Errors
/// The response is corrupt, exceeds [`REPLY_BYTES_MAX`], or is unknown to this version. The outcome
/// of every request in flight is then unknown.
#[inline]
pub fn decode_response(input: &[u8]) -> Result<Option<(ResponseFrame<'_>, usize)>, FrameError> {
    let length_max = REPLY_BYTES_MAX + LENGTH_OVERHEAD;
    let Some(frame) = take_frame(input, LENGTH_OVERHEAD, length_max)? else {
        return Ok(None);
    };
    let (header, body) =
        frame.split_first_chunk::<HEADER_BYTES>().expect("take_frame checked the minimum length");
    let [_, _, _, _, i0, i1, i2, i3, status, kind, _, _, version @ ..] = *header;
    let id = u32::from_le_bytes([i0, i1, i2, i3]);
    let version = LogIndex(u64::from_le_bytes(version));
    let response = decode_body(status, kind, version, body).map_err(FrameError::Response)?;
    let is_collection = (status, kind) == (status::OK, kind::COLLECTION_CHANGED);
    Ok(Some((ResponseFrame { id, response, is_collection }, frame.len() + CRC_BYTES)))
}

#[inline]
fn decode_body(
    status: u8,
    kind: u8,
    version: LogIndex,
    body: &[u8],
) -> Result<Response<'_>, DecodeError> {
    match status {
        status::OK => decode_ok(kind, version, body),
        status::NOT_FOUND => empty(body).map(|()| Response::NotFound),
        status::NOT_LEADER => Ok(Response::NotLeader { leader: utf8(body)? }),
        _ => {
            let code = ErrorCode::from_number(status).ok_or(DecodeError::Invalid("status"))?;
            Ok(Response::Error { code, message: utf8(body)? })
        }
    }
}

#[inline]
fn decode_ok(kind: u8, version: LogIndex, body: &[u8]) -> Result<Response<'_>, DecodeError> {
    Ok(match kind {
        kind::VALUE => Response::Value { version, value: body },
        kind::WRITTEN => {
            empty(body)?;
            Response::Written { version }
        }
        kind::DELETED => Response::Deleted { version, count: u32::from_le_bytes(exactly(body)?) },
        kind::VALUES => Response::Values(ValueList::decode(body)?),
        kind::NUMBER => Response::Number(u64::from_le_bytes(exactly(body)?)),
        kind::NONE => {
            empty(body)?;
            Response::Ok
        }
        kind::REPLY => Response::Reply { version, reply: body },
        kind::LEADER if body.is_empty() => Response::Leader(None),
        kind::LEADER => Response::Leader(Some(utf8(body)?)),
        kind::STATUS => Response::Status(utf8(body)?),
        kind::MEMBERS => Response::Members(utf8(body)?),
        kind::SNAPSHOT_PART => {
            let (total, bytes) = body.split_first_chunk().ok_or(DecodeError::Truncated)?;
            let total_bytes = u64::from_le_bytes(*total);
            Response::SnapshotPart { index: version, total_bytes, bytes }
        }
        kind::WATCHING => empty(body).map(|()| Response::Watching { from: version })?,
        kind::CHANGED | kind::COLLECTION_CHANGED => {
            Response::Changed(decode_change(version, body)?)
        }
        kind::PROGRESS => empty(body).map(|()| Response::Progress { version })?,
        kind::BEHIND => empty(body).map(|()| Response::Behind { from: version })?,
        _ => return Err(DecodeError::Invalid("kind")),
    })
}

fn decode_change(version: LogIndex, body: &[u8]) -> Result<KeyChange<'_>, DecodeError> {
    let (&[kind, more, low, high], rest) =
        body.split_first_chunk().ok_or(DecodeError::Truncated)?;
    let kind = CHANGE_KINDS.get(usize::from(kind)).ok_or(DecodeError::Invalid("change"))?;
    if more > 1 {
        return Err(DecodeError::Invalid("change"));
    }
    let key_length = usize::from(u16::from_le_bytes([low, high]));
    let (key, value) = rest.split_at_checked(key_length).ok_or(DecodeError::Truncated)?;
    if *kind != ChangeKind::Set && !value.is_empty() {
        return Err(DecodeError::TrailingBytes);
    }
    Ok(KeyChange { version, kind: *kind, key, value, is_last: more == 0 })
}

fn empty(body: &[u8]) -> Result<(), DecodeError> {
    if body.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes) }
}

fn exactly<const N: usize>(body: &[u8]) -> Result<[u8; N], DecodeError> {
    let (number, rest) = body.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
    empty(rest).map(|()| *number)
}

fn utf8(body: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(body).map_err(|_| DecodeError::Invalid("UTF-8"))
}
