//! Decides which jumps of the wall clocks a leader's [log time](super::clock) follows.
//!
//! A wrong clock and its correction look alike, and only the monotonic clock shows that either has
//! happened. So a jump counts only once it has lasted, and one that is undone by then has no
//! effect. Log time goes back only to a time that can be right: a clock that is set back by mistake
//! would otherwise stop expiry, and its correction would delete the keys that were set meanwhile.

use std::time::Duration;

use kvorum_protocol::LogTimeMs;

use crate::raft::clock::Reading;
use crate::time::{Instant, Now};

/// A smaller correction of a clock is not a jump.
pub(super) const JUMP_MIN_MS: u64 = 60_000;

/// How long a forward jump must last. Following it deletes keys, but so may waiting: after a
/// virtual machine was paused, a TTL that is set during the wait is cut short.
const FORWARD_WAIT: Duration = Duration::from_secs(10);

/// How long a backward jump must last. If it is a correction, keys with an absolute expiry time are
/// dropped during the wait.
const BACKWARD_WAIT: Duration = Duration::from_millis(1500);

/// 1 January 2027. A clock that shows a time before this release is wrong, for example that of a
/// machine which has booted without a battery.
const RELEASE_MS: u64 = 1_798_761_600_000;

/// The time of the clocks, as a leader has observed it.
#[derive(Debug, Default)]
pub(super) struct Course {
    /// The last time that was accepted. The first one of a leadership always is.
    accepted: Option<Reading>,
    /// When the clocks have left that course.
    left_at: Option<Instant>,
    /// A time that the start of the leadership had certainly reached.
    earliest: Option<Reading>,
}

impl Course {
    /// Starts a leadership after a log whose time is `last`. If the clock is behind the log even
    /// now, the log may be wrong, so a restart always ends a wrong log time.
    pub fn new(last: LogTimeMs, now: &Now) -> Course {
        let earliest = Reading { ms: last.0.min(now.wall_ms), at: now.monotonic };
        Course { earliest: Some(earliest), ..Course::default() }
    }

    /// Records the time that the clocks have reached.
    pub fn observe(&mut self, ms: u64, now: Instant) {
        let expected = self.accepted.map_or(ms, |it| it.carried_to(now));
        let wait = if ms > expected { FORWARD_WAIT } else { BACKWARD_WAIT };
        if ms.abs_diff(expected) <= JUMP_MIN_MS
            || now.since(*self.left_at.get_or_insert(now)) >= wait
        {
            self.accepted = Some(Reading { ms, at: now });
            self.left_at = None;
        }
    }

    /// Returns the time `ms` of the clocks, without a forward jump that has not lasted yet.
    #[inline]
    pub fn limit(&self, ms: u64, now: Instant) -> u64 {
        let expected = self.accepted.map_or(ms, |it| it.carried_to(now));
        if ms.saturating_sub(expected) > JUMP_MIN_MS { expected } else { ms }
    }

    /// Whether the accepted time is far behind `time`.
    #[inline]
    pub fn is_behind(&self, time: LogTimeMs, now: Instant) -> bool {
        self.accepted.is_some_and(|it| time.0.saturating_sub(it.carried_to(now)) > JUMP_MIN_MS)
    }

    /// Whether `ms` can be the right time.
    pub fn may_return_to(&self, ms: u64, now: Instant) -> bool {
        let earliest = self.earliest.map_or(0, |it| it.carried_to(now));
        ms >= earliest.saturating_sub(JUMP_MIN_MS).max(RELEASE_MS)
    }
}
