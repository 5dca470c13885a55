//! The LEASE frame, with which a leader obtains its read lease. It is sent only to nodes that
//! accept cluster version 10.

use super::frame::{self, kind};
use super::wire::{fields, leader_term, put};
use crate::error::DecodeError;
use crate::types::Term;

/// A leader's request for a promise, or a member's promise, not to elect another leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Lease {
    /// Whether this is the promise.
    pub is_promise: bool,
    /// The leader's term.
    pub term: Term,
    /// The leader's monotonic clock before it sent the request. The promise repeats it.
    pub monotonic_ns: u64,
    /// The leader's wall clock at that time. The promise repeats it.
    pub wall_ms: u64,
    /// The duration of the promise, which may be shorter than the requested one.
    pub duration_ms: u64,
}

impl Lease {
    /// Appends the frame to `out`.
    pub fn encode_frame(&self, out: &mut Vec<u8>) {
        let fields = [self.term.0, self.monotonic_ns, self.wall_ms, self.duration_ms];
        put(out, kind::LEASE, self.is_promise.into(), &fields, 0);
    }

    /// Decodes a complete frame. Returns `None` for a frame of another kind.
    ///
    /// # Errors
    /// The checksum, the flags or the body is invalid.
    #[inline]
    pub fn decode_frame(bytes: &[u8]) -> Result<Option<Lease>, DecodeError> {
        if bytes.get(8) != Some(&kind::LEASE) {
            return Ok(None);
        }
        let (_, flags @ 0..=1, body) = frame::open(bytes)? else {
            return Err(DecodeError::Invalid("frame flags"));
        };
        let [term, monotonic_ns, wall_ms, duration_ms] = fields(body)?;
        let (is_promise, term) = (flags == 1, leader_term(term)?);
        Ok(Some(Lease { is_promise, term, monotonic_ns, wall_ms, duration_ms }))
    }
}
