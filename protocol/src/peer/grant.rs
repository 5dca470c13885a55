//! The GRANT frame, with which a leader lends a part of its read lease to another member.

use std::fmt;
use std::time::Duration;

use super::frame::{FRAME_HEAD_BYTES, kind};
use super::wire::{fields, index, leader_term, put};
use crate::error::DecodeError;
use crate::types::{LogIndex, LogTimeMs, Term};

/// The length of the frame.
pub(super) const GRANT_BYTES: usize = FRAME_HEAD_BYTES + 6 * 8;

/// A step of the exchange about one member's grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The leader's term.
    pub term: Term,
    /// A random number that identifies the member's process.
    pub process: u64,
    /// The number of that process's request.
    pub request: u64,
    /// The step.
    pub step: GrantStep,
}

/// The purpose of a [`Grant`] frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantStep {
    /// A member requests a grant, or its renewal.
    Request,
    /// A member no longer uses the grants for this request and all earlier ones.
    Release,
    /// The leader commits no entry that the member has not received.
    Granted {
        /// The validity, counted from before the request. It is sent in whole microseconds.
        duration: Duration,
        /// The leader may commit the entries up to this one without a further acknowledgement.
        floor: LogIndex,
        /// The leader's log time.
        time: LogTimeMs,
    },
    /// The leader refuses a request, or recalls a grant. The member replies with a release.
    Refused(GrantRefusal),
}

/// The reason why a leader gives no grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantRefusal {
    /// The leader does not hold the read lease.
    NoLease,
    /// The leadership or the member list is changing.
    Changing,
    /// The member has recently been slow to receive entries.
    Lagging,
    /// The member is a learner whose round trip would slow down the writes.
    Distant,
}

impl GrantRefusal {
    const ALL: [GrantRefusal; 4] = [Self::NoLease, Self::Changing, Self::Lagging, Self::Distant];

    /// Returns its name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["no_lease", "changing", "lagging", "distant"][self as usize]
    }
}

impl fmt::Display for GrantStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GrantStep::Request => f.write_str("step=request"),
            GrantStep::Release => f.write_str("step=release"),
            GrantStep::Granted { duration, floor, .. } => {
                write!(f, "step=granted duration_ms={} floor={floor}", duration.as_millis())
            }
            GrantStep::Refused(reason) => write!(f, "step=refused reason={}", reason.name()),
        }
    }
}

impl Grant {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (flags, [duration_us, floor, time]) = match self.step {
            GrantStep::Request => (0, [0; 3]),
            GrantStep::Release => (1, [0; 3]),
            GrantStep::Granted { duration, floor, time } => {
                let duration_us = duration.as_micros().try_into().expect("a grant is short");
                (2, [duration_us, floor.0, time.0])
            }
            GrantStep::Refused(reason) => (3 + reason as u8, [0; 3]),
        };
        let fields = [self.term.0, self.process, self.request, duration_us, floor, time];
        put(out, kind::GRANT, flags, &fields, 0);
    }

    pub(super) fn decode(flags: u8, body: &[u8]) -> Result<Grant, DecodeError> {
        let [term, process, request, duration_us, floor, time] = fields(body)?;
        let step = match flags {
            2 => GrantStep::Granted {
                duration: Duration::from_micros(duration_us),
                floor: index(floor)?,
                time: LogTimeMs(time),
            },
            _ if [duration_us, floor, time] != [0; 3] => {
                return Err(DecodeError::Invalid("unused field"));
            }
            0 => GrantStep::Request,
            1 => GrantStep::Release,
            _ => {
                let reason = GrantRefusal::ALL.get(usize::from(flags - 3));
                GrantStep::Refused(*reason.ok_or(DecodeError::Invalid("frame flags"))?)
            }
        };
        Ok(Grant { term: leader_term(term)?, process, request, step })
    }
}
