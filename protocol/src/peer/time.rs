//! The TIME frame, with which a leader shares its log time. It is sent only to nodes that accept
//! cluster version 12.

use super::frame::{self, kind};
use super::wire::{fields, leader_term, put};
use crate::error::DecodeError;
use crate::types::{LogTimeMs, Term};

/// The log time that a batch would have got when the leader sent this frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct LeaderTime {
    /// The leader's term.
    pub term: Term,
    /// Its log time.
    pub time: LogTimeMs,
}

impl LeaderTime {
    /// Appends the frame to `out`.
    pub fn encode_frame(&self, out: &mut Vec<u8>) {
        put(out, kind::TIME, 0, &[self.term.0, self.time.0], 0);
    }

    /// Decodes a complete frame. Returns `None` for a frame of another kind.
    ///
    /// # Errors
    /// The checksum, the flags or the body is invalid.
    #[inline]
    pub fn decode_frame(bytes: &[u8]) -> Result<Option<LeaderTime>, DecodeError> {
        if bytes.get(8) != Some(&kind::TIME) {
            return Ok(None);
        }
        let (_, 0, body) = frame::open(bytes)? else {
            return Err(DecodeError::Invalid("frame flags"));
        };
        let [term, time] = fields(body)?;
        Ok(Some(LeaderTime { term: leader_term(term)?, time: LogTimeMs(time) }))
    }
}
