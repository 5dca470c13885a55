//! Framing of the peer protocol.
//!
//! ```text
//!  0     4        8      9       10         12
//! +-----+--------+------+-------+----------+------
//! | crc | length | kind | flags | head_crc | body
//! +-----+--------+------+-------+----------+------
//! ```
//!
//! Little-endian; `length` counts the whole frame. `crc` is the CRC-32 (IEEE 802.3) of everything
//! after it, except in an Append, where it ends before the batches, which have their own checksums.
//! Entries are thus checksummed only once, and the length of a large frame is verified before its
//! buffer is allocated. The other large frames can have a [`head_crc`](add_head_crc) for that,
//! which counts as 0 in `crc`.

use std::ops::Range;

use crate::error::DecodeError;
use crate::limits::{
    HANDSHAKE_FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX, USAGE_BYTES_MAX,
};

/// Bytes before the body.
pub const FRAME_HEAD_BYTES: usize = 12;

/// The bytes of the field `head_crc`.
const HEAD_CRC: Range<usize> = 10..FRAME_HEAD_BYTES;

/// The most bytes needed to detect whether a connection starts with TLS.
pub const TLS_MARK_BYTES: usize = 10;

/// Returns whether a connection that starts with these bytes uses TLS, or `None` if more are
/// needed.
///
/// A ClientHello (RFC 8446, sections 4.1.2 and 5.1) starts with its record type and version, 22 and
/// 3, and has another 3 at byte 9, where a HELLO has its flags, 0. The first two bytes are not
/// enough, because a HELLO starts with a checksum.
#[must_use]
pub fn speaks_tls(begin: &[u8]) -> Option<bool> {
    match begin {
        [] | [22] => None,
        [22, 3, ..] => begin.get(TLS_MARK_BYTES - 1).map(|version| *version == 3),
        _ => Some(false),
    }
}

/// Bytes of an Append before its batches.
pub const APPEND_HEAD_BYTES: usize = FRAME_HEAD_BYTES + 4 * 8;

/// Bytes of a snapshot chunk frame before its data.
pub const SNAPSHOT_HEAD_BYTES: usize = FRAME_HEAD_BYTES + 6 * 8;

/// Bytes of a USAGE frame before its records.
pub const USAGE_HEAD_BYTES: usize = FRAME_HEAD_BYTES + 2 * 8;

/// The most bytes of a message that carries neither entries nor a snapshot.
pub const SMALL_FRAME_BYTES_MAX: usize = FRAME_HEAD_BYTES + 4 * 8;

/// The numbers in the field `kind`.
#[allow(missing_docs, reason = "named like the frames and messages that they stand for")]
pub mod kind {
    pub const HELLO: u8 = 0x01;
    pub const WELCOME: u8 = 0x02;
    pub const PROOF: u8 = 0x03;
    pub const READY: u8 = 0x04;
    pub const REFUSED: u8 = 0x05;

    pub const PRE_VOTE_REQUEST: u8 = 0x10;
    pub const PRE_VOTE_REPLY: u8 = 0x11;
    pub const VOTE_REQUEST: u8 = 0x12;
    pub const VOTE_REPLY: u8 = 0x13;
    pub const APPEND: u8 = 0x14;
    pub const APPEND_REJECT: u8 = 0x15;
    pub const HEARTBEAT: u8 = 0x16;
    pub const ACK: u8 = 0x17;
    pub const TIMEOUT_NOW: u8 = 0x18;
    pub const READ_INDEX_REQUEST: u8 = 0x19;
    pub const READ_INDEX_REPLY: u8 = 0x1a;
    pub const DURABLE_REQUEST: u8 = 0x1b;
    pub const DURABLE_REPLY: u8 = 0x1c;
    pub const SNAPSHOT_ACK: u8 = 0x1d;
    pub const SNAPSHOT_CHUNK: u8 = 0x1e;
    pub const STATE_HASH_REQUEST: u8 = 0x1f;
    pub const STATE_HASH_REPLY: u8 = 0x21;
    pub const STATE_DIFFERS: u8 = 0x22;
    pub const CLOCK: u8 = 0x23;
    pub const USAGE: u8 = 0x26;
    pub const FORWARD: u8 = 0x27;
    pub const FORWARD_REPORT: u8 = 0x28;
    pub const PRESENCE: u8 = 0x29;
    pub const LEASE: u8 = 0x2a;
    pub const DURABILITY: u8 = 0x2b;
    pub const TIME: u8 = 0x2c;
    pub const PROBE: u8 = 0x2d;
    pub const GRANT: u8 = 0x2e;

    pub const DURABLE: u8 = 0x20;
}

/// The phase of a peer connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Only the small handshake frames are allowed.
    Handshake,
    /// The handshake is complete, and messages are allowed.
    Open,
}

/// Returns the length of the frame at the start of `input`, or `None` if more bytes are needed. The
/// length is within the limit for its kind, and is verified for a large Append and for a frame with
/// a `head_crc`.
///
/// # Errors
/// The kind is invalid in this phase, the length is invalid for the kind, or the verification has
/// failed. The rest of the stream is unreadable.
#[inline]
pub fn frame_bytes(input: &[u8], phase: Phase) -> Result<Option<usize>, DecodeError> {
    let Some(head) = input.first_chunk::<FRAME_HEAD_BYTES>() else { return Ok(None) };
    let length = length_of(head);
    let kind = head[8];
    let limit = match (phase, kind) {
        (Phase::Handshake, kind::HELLO..=kind::REFUSED) => HANDSHAKE_FRAME_BYTES_MAX,
        (Phase::Open, kind::APPEND | kind::FORWARD) => PEER_FRAME_BYTES_MAX,
        (Phase::Open, kind::PROBE) => APPEND_HEAD_BYTES + 16,
        (Phase::Open, kind::READ_INDEX_REPLY) => FRAME_HEAD_BYTES + 5 * 8,
        (Phase::Open, kind::GRANT) => super::grant::GRANT_BYTES,
        (Phase::Open, kind::FORWARD_REPORT) => super::forward::REPORT_BYTES_MAX,
        (Phase::Open, kind::PRESENCE) => super::PRESENCE_BYTES_MAX,
        (Phase::Open, kind::SNAPSHOT_CHUNK) => SNAPSHOT_HEAD_BYTES + SNAPSHOT_CHUNK_BYTES_MAX,
        (Phase::Open, kind::USAGE) => USAGE_HEAD_BYTES + USAGE_BYTES_MAX,
        (Phase::Open, kind::PRE_VOTE_REQUEST..=kind::CLOCK | kind::LEASE..=kind::TIME) => {
            SMALL_FRAME_BYTES_MAX
        }
        _ => return Err(DecodeError::UnknownOpcode(kind)),
    };
    if length > limit {
        return Err(DecodeError::TooLarge { what: "frame", limit });
    }
    if length < FRAME_HEAD_BYTES {
        return Err(DecodeError::Invalid("frame length"));
    }
    if kind == kind::APPEND && length > SMALL_FRAME_BYTES_MAX {
        let Some(covered) = input.get(..APPEND_HEAD_BYTES) else { return Ok(None) };
        check_crc(covered)?;
    }
    verify_head(head)?;
    Ok(Some(length))
}

/// Sets `head_crc` in the encoded frame at the start of `frame`, if its kind allows a large frame
/// whose length nothing else verifies.
///
/// After a corrupted length, the receiver would take all later frames for the missing body. On an
/// idle connection, the wait can last for days, and the heartbeats of the other lane hide it.
#[inline]
pub fn add_head_crc(frame: &mut [u8]) {
    use kind::{FORWARD, FORWARD_REPORT, PRESENCE, SNAPSHOT_CHUNK, USAGE};
    if let Some(head) = frame.first_chunk_mut::<FRAME_HEAD_BYTES>()
        && let SNAPSHOT_CHUNK | USAGE | FORWARD | FORWARD_REPORT | PRESENCE = head[8]
    {
        let crc = head_crc(head);
        head[HEAD_CRC].copy_from_slice(&crc);
    }
}

/// Returns the checksum of `length`, `kind` and `flags`. It is never 0, which means none.
fn head_crc(head: &[u8; FRAME_HEAD_BYTES]) -> [u8; 2] {
    let [low, high, ..] = crc32fast::hash(&head[4..HEAD_CRC.start]).to_le_bytes();
    [low | 1, high]
}

/// Verifies `head_crc`, and returns whether it is set.
#[inline]
fn verify_head(head: &[u8; FRAME_HEAD_BYTES]) -> Result<bool, DecodeError> {
    match head[HEAD_CRC] {
        [0, 0] => Ok(false),
        _ if head[HEAD_CRC] == head_crc(head) => Ok(true),
        _ => Err(DecodeError::Checksum),
    }
}

/// Checks a whole frame: its length and its checksum. Answers kind, flags and body.
#[inline]
pub(super) fn open(frame: &[u8]) -> Result<(u8, u8, &[u8]), DecodeError> {
    let (head, body) =
        frame.split_first_chunk::<FRAME_HEAD_BYTES>().ok_or(DecodeError::Truncated)?;
    if length_of(head) != frame.len() {
        return Err(DecodeError::Invalid("frame length"));
    }
    let kind = head[8];
    let covered = match kind {
        kind::APPEND => frame.get(..APPEND_HEAD_BYTES).ok_or(DecodeError::Truncated)?,
        _ => frame,
    };
    match verify_head(head)? {
        true => check_crc_without_head_crc(covered)?,
        false => check_crc(covered)?,
    }
    Ok((kind, head[9], body))
}

/// Begins a frame at the end of `out`; its length and checksum come with [`finish`].
pub(super) fn begin(out: &mut Vec<u8>, kind: u8, flags: u8) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, kind, flags, 0, 0]);
    start
}

/// Completes the frame at `start`. `trailing_bytes` more bytes follow, which the checksum does not
/// cover.
pub(super) fn finish(out: &mut [u8], start: usize, trailing_bytes: usize) {
    let length =
        u32::try_from(out.len() - start + trailing_bytes).expect("bounded by PEER_FRAME_BYTES_MAX");
    out[start + 4..start + 8].copy_from_slice(&length.to_le_bytes());
    let crc = crc32fast::hash(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
}

#[inline]
fn length_of(head: &[u8; FRAME_HEAD_BYTES]) -> usize {
    u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize
}

#[inline]
fn check_crc(covered: &[u8]) -> Result<(), DecodeError> {
    let (crc, rest) = covered.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
    if crc32fast::hash(rest) == u32::from_le_bytes(*crc) {
        Ok(())
    } else {
        Err(DecodeError::Checksum)
    }
}

/// Like `check_crc`, for a frame whose `head_crc` is set.
fn check_crc_without_head_crc(covered: &[u8]) -> Result<(), DecodeError> {
    let mut hasher = crc32fast::Hasher::new();
    for part in [&covered[4..HEAD_CRC.start], &[0, 0], &covered[HEAD_CRC.end..]] {
        hasher.update(part);
    }
    (covered[..4] == hasher.finalize().to_le_bytes()).then_some(()).ok_or(DecodeError::Checksum)
}
