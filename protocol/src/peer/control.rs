//! The frames for the core that [`Message`](super::Message), a released enum, does not have.

use super::{Durability, LeaderTime, Lease};
use crate::error::DecodeError;

/// A frame of the control lane, which is sent after the messages of its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Control {
    /// A LEASE frame.
    Lease(Lease),
    /// A DURABILITY frame.
    Durability(Durability),
    /// A TIME frame.
    Time(LeaderTime),
}

impl Control {
    /// Appends the frame to `out`.
    pub fn encode_frame(&self, out: &mut Vec<u8>) {
        match self {
            Control::Lease(lease) => lease.encode_frame(out),
            Control::Durability(frame) => frame.encode_frame(out),
            Control::Time(frame) => frame.encode_frame(out),
        }
    }

    /// Decodes a complete frame. Returns `None` for a frame of another kind.
    ///
    /// # Errors
    /// The checksum, the flags or the body is invalid.
    #[inline]
    pub fn decode_frame(bytes: &[u8]) -> Result<Option<Control>, DecodeError> {
        if let Some(lease) = Lease::decode_frame(bytes)? {
            return Ok(Some(Control::Lease(lease)));
        }
        if let Some(frame) = Durability::decode_frame(bytes)? {
            return Ok(Some(Control::Durability(frame)));
        }
        Ok(LeaderTime::decode_frame(bytes)?.map(Control::Time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::frame::{Phase, frame_bytes};
    use crate::peer::{Level, Notice};
    use crate::types::{LogIndex, LogTimeMs, Term};

    #[test]
    fn a_frame_round_trips_and_damage_is_detected() {
        let (term, index, wanted, start) = (Term(5), LogIndex(1), LogIndex(2), 3);
        let leases = [false, true].map(|is_promise| {
            Control::Lease(Lease { is_promise, term, monotonic_ns: 1, wall_ms: 2, duration_ms: 3 })
        });
        let (setting, uncertainty) = (Level::Relaxed, Level::Replicated);
        let notices = [
            (
                Level::Always,
                Notice::Progress { setting, uncertainty, written: index, wanted, start },
            ),
            (Level::Replicated, Notice::Policy { wanted, start, target: index }),
            (Level::Relaxed, Notice::Vote { claim: index }),
            (Level::Always, Notice::PreVote { claim: index }),
        ];
        let notices =
            notices.map(|(level, notice)| Control::Durability(Durability { term, level, notice }));
        let time = Control::Time(LeaderTime { term, time: LogTimeMs(7) });
        for frame in leases.into_iter().chain(notices).chain([time]) {
            let mut bytes = Vec::new();
            frame.encode_frame(&mut bytes);
            assert_eq!(frame_bytes(&bytes, Phase::Open), Ok(Some(bytes.len())));
            assert_eq!(Control::decode_frame(&bytes), Ok(Some(frame)));
            for at in 0..bytes.len() {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1;
                assert!(!matches!(Control::decode_frame(&damaged), Ok(Some(_))), "byte {at}");
            }
        }
    }
}
