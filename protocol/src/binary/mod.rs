//! The binary protocol: length-prefixed, checksummed frames with a request id. `protocol/SPEC.md`
//! is the specification, and this module is its reference implementation.
//!
//! ```text
//! preface   89 'K' 'V' 'O' 'R' 'M' version 0A            both sides send it once, first
//!
//! request    0         4            8       9          10           12                 end-4
//!           +---------+------------+-------+----------+------------+------------------+-----+
//!           | length  | request_id | level | reserved | timeout_ms | operation        | crc |
//!           +---------+------------+-------+----------+------------+------------------+-----+
//! operation  0        1       2            4
//!           +--------+-------+------------+------------------------------------+-----+------+
//!           | opcode | flags | key_length | session, sequence  or  min_version | key | rest |
//!           +--------+-------+------------+------------------------------------+-----+------+
//!
//! response   0         4            8        9      10         12        20        end-4
//!           +---------+------------+--------+------+----------+---------+---------+-----+
//!           | length  | request_id | status | kind | reserved | version | body    | crc |
//!           +---------+------------+--------+------+----------+---------+---------+-----+
//! ```
//!
//! Little-endian. `length` counts the bytes after it, including the checksum. `crc` is the CRC-32
//! (IEEE 802.3) of all preceding bytes of the frame, including `length`, so every single-bit error
//! is detected. The operation of a write is byte for byte a [`crate::command`].
//!
//! There are two kinds of error. After a [`FrameError`], the frame boundary or the whole frame is
//! unreliable, and the connection is closed. An intact frame with an invalid request is decoded to
//! its id and a [`DecodeError`]: the server replies with an error and keeps the connection open.

mod request;
mod response;

use crate::error::{DecodeError, ErrorCode};

pub use request::{RequestFrame, RequestHead, decode_request, encode_request, opcode};
pub use response::{
    ResponseFrame, decode_response, encode_collection_change, encode_response, encode_response_at,
    encode_value_head, kind, status,
};

/// The version of the frames that this crate reads and writes.
pub const VERSION: u8 = 1;

/// The first bytes that each side sends. The first byte is neither an ASCII letter nor `*`, which
/// distinguishes this protocol from text and RESP. The last byte detects a transport that rewrites
/// line endings.
pub const PREFACE: [u8; 8] = [0x89, b'K', b'V', b'O', b'R', b'M', VERSION, 0x0A];

/// A reserved request id. A response with this id applies to the whole connection, and is the last
/// one before the server closes it.
pub const CONNECTION_ID: u32 = u32::MAX;

const LENGTH_BYTES: usize = 4;
const CRC_BYTES: usize = 4;
const VERSION_AT: usize = 6;

/// Why the first bytes of a connection are not a supported preface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrefaceError {
    /// The peer uses another protocol; close the connection.
    #[error("this is not the kvorum binary protocol")]
    NotKvorum,
    /// The peer uses another protocol version. A server replies with its own [`PREFACE`], so that
    /// the client can report the version, and closes the connection.
    #[error(
        "the peer uses version {0} of the binary protocol, but this side uses version {VERSION}"
    )]
    Version(u8),
}

/// Checks the preface at the start of a connection and returns its length, or `None` if it is
/// incomplete.
///
/// # Errors
/// Fails at the first mismatching byte, without waiting for the rest.
pub fn decode_preface(input: &[u8]) -> Result<Option<usize>, PrefaceError> {
    let wrong = input.iter().zip(PREFACE).position(|(theirs, ours)| *theirs != ours);
    match wrong {
        // Check the version last: a mismatch after it means another protocol.
        Some(VERSION_AT) => match input.get(VERSION_AT + 1) {
            None => Ok(None),
            Some(0x0A) => Err(PrefaceError::Version(input[VERSION_AT])),
            Some(_) => Err(PrefaceError::NotKvorum),
        },
        Some(_) => Err(PrefaceError::NotKvorum),
        None => Ok((input.len() >= PREFACE.len()).then_some(PREFACE.len())),
    }
}

/// A fatal framing error: the connection must be closed. A server may report it in a final response
/// with [`CONNECTION_ID`] and [`FrameError::code`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length is below that of the smallest frame.
    #[error("a frame length of {0} is too small for any frame")]
    TooShort(u32),
    /// The length is over the limit.
    #[error("a frame length of {length} is over the limit of {limit}")]
    TooLong {
        /// The declared length, in bytes.
        length: u32,
        /// The most that is accepted, in bytes.
        limit: usize,
    },
    /// The frame is corrupt, so its id is unreliable too.
    #[error("frame checksum mismatch")]
    Checksum,
    /// A request carries [`CONNECTION_ID`].
    #[error("request id {CONNECTION_ID} is reserved for the connection")]
    ReservedId,
    /// An intact response that this version cannot decode. Occurs only in clients.
    #[error("invalid response: {0}")]
    Response(DecodeError),
}

impl FrameError {
    /// Returns the error code that a server sends before it closes the connection.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            FrameError::TooLong { .. } => ErrorCode::TooLarge,
            FrameError::TooShort(_)
            | FrameError::Checksum
            | FrameError::ReservedId
            | FrameError::Response(_) => ErrorCode::BadRequest,
        }
    }
}

/// Returns the frame at the start of `input` without its checksum, or `None` if it is incomplete.
/// The length field is checked against the bounds before waiting for the body.
#[inline]
fn take_frame(
    input: &[u8],
    length_min: usize,
    length_max: usize,
) -> Result<Option<&[u8]>, FrameError> {
    let Some(field) = input.first_chunk::<LENGTH_BYTES>() else {
        return Ok(None);
    };
    let field = u32::from_le_bytes(*field);
    let length = field as usize;
    if length < length_min {
        return Err(FrameError::TooShort(field));
    }
    if length > length_max {
        return Err(FrameError::TooLong { length: field, limit: length_max });
    }
    let Some((covered, crc)) =
        input.get(..LENGTH_BYTES + length).and_then(<[u8]>::split_last_chunk::<CRC_BYTES>)
    else {
        return Ok(None);
    };
    if crc32fast::hash(covered) != u32::from_le_bytes(*crc) {
        return Err(FrameError::Checksum);
    }
    Ok(Some(covered))
}

/// Returns the total length of the frame at the start of `input`, or the number of bytes needed to
/// determine it. The length comes from the peer and is not checked against any limit.
#[must_use]
pub fn frame_bytes(input: &[u8]) -> usize {
    match input.first_chunk::<LENGTH_BYTES>() {
        Some(field) => LENGTH_BYTES + u32::from_le_bytes(*field) as usize,
        None => LENGTH_BYTES,
    }
}

/// Appends the checksum of the frame that begins at `start`.
#[inline]
fn put_crc(out: &mut Vec<u8>, start: usize) {
    let crc = crc32fast::hash(&out[start..]);
    out.extend_from_slice(&crc.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preface_is_rejected_at_its_first_wrong_byte() {
        assert_eq!(decode_preface(&PREFACE), Ok(Some(8)));
        assert_eq!(decode_preface(b"\x89KVORM\x01\x0Amore"), Ok(Some(8)));
        for length in 0..PREFACE.len() {
            assert_eq!(decode_preface(&PREFACE[..length]), Ok(None));
        }
        assert_eq!(decode_preface(b"\x89KX"), Err(PrefaceError::NotKvorum));
        assert_eq!(decode_preface(b"\x89KVORM\x02"), Ok(None));
        assert_eq!(decode_preface(b"\x89KVORM\x02\x0A"), Err(PrefaceError::Version(2)));
        assert_eq!(decode_preface(b"\x89KVORM\x02\x0D"), Err(PrefaceError::NotKvorum));
        assert_eq!(decode_preface(b"\x89KVORM\x01\x0D"), Err(PrefaceError::NotKvorum));
    }
}
