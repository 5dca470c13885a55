//! The LEASE frame, with which a leader obtains its read lease. It is sent only to nodes that
//! accept cluster version 10.

use super::frame::{self, kind};
use super::wire::{fields, leader_term};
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
        let start = frame::begin(out, kind::LEASE, self.is_promise.into());
        for field in [self.term.0, self.monotonic_ns, self.wall_ms, self.duration_ms] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        frame::finish(out, start, 0);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::frame::{Phase, frame_bytes};

    #[test]
    fn a_frame_round_trips_and_damage_is_detected() {
        for is_promise in [false, true] {
            let lease =
                Lease { is_promise, term: Term(5), monotonic_ns: 1, wall_ms: 2, duration_ms: 3 };
            let mut bytes = Vec::new();
            lease.encode_frame(&mut bytes);
            assert_eq!(frame_bytes(&bytes, Phase::Open), Ok(Some(bytes.len())));
            assert_eq!(Lease::decode_frame(&bytes), Ok(Some(lease)));
            for at in 0..bytes.len() {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1;
                assert!(!matches!(Lease::decode_frame(&damaged), Ok(Some(_))), "byte {at}");
            }
        }
    }
}
