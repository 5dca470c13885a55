//! Log time: the replicated clock.
//!
//! Every batch carries a log time, and all expiry on all nodes is based on it. The leader assigns
//! it, but the leader's clock may be wrong. Log time is therefore the later of:
//!
//! - The time that the clocks of a majority of all voters have reached. Nodes send their wall
//!   clocks with heartbeats, acknowledgements and votes ([`Message::Clock`]). The receiver
//!   extrapolates each voter's last reading with its monotonic clock, even after the voter fails.
//!   With three or more voters, no single clock can move log time, not even the leader's.
//! - The last log time that the leader assigned, plus nine tenths of the monotonic time since. Log
//!   time thus never decreases, and clocks that were set back gradually catch up with it.
//!
//! One or two voters cannot outvote a wrong clock. They use the leader's, and report its jumps to
//! the shell.
//!
//! Voters of older releases do not send their clocks. As long as they may be a majority, log time
//! follows the leader's clock, and stands still while that clock is behind it.

use std::fmt;
use std::time::Duration;

use kvorum_protocol::limits::VOTERS_MAX;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogTimeMs, NodeId};

use crate::node::Node;
use crate::raft::quorum::{majority, reached_by};
use crate::time::{Instant, Now};
use kvorum_crash::inject_bug;

/// The cluster version from which members exchange clocks.
const SINCE_CLUSTER_VERSION: u16 = 2;

/// With at most this many voters, a wrong clock cannot be outvoted, so the leader's is used.
const OWN_CLOCK_VOTERS_MAX: usize = 2;

/// A smaller clock correction is not reported as a jump.
const JUMP_MIN_MS: u64 = 60_000;

/// A wall clock reading, and the monotonic time at which it was received.
#[derive(Clone, Copy, Debug)]
struct Reading {
    ms: u64,
    at: Instant,
}

impl Reading {
    /// Extrapolates the reading to `now`.
    fn carried_to(self, now: Instant) -> u64 {
        self.ms.saturating_add(whole_ms(now.since(self.at)))
    }

    /// Extrapolates the reading to `now` at nine tenths of the speed.
    fn slowly_to(self, now: Instant) -> u64 {
        let elapsed = whole_ms(now.since(self.at));
        self.ms.saturating_add(elapsed - elapsed.div_ceil(10))
    }
}

fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A jump of the local wall clock while log time depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockJump {
    /// Forward, in milliseconds.
    Forward(u64),
    /// Backward, in milliseconds.
    Back(u64),
}

impl ClockJump {
    fn between(expected_ms: u64, ms: u64) -> Option<ClockJump> {
        match (ms.saturating_sub(expected_ms), expected_ms.saturating_sub(ms)) {
            (by, _) if by > JUMP_MIN_MS => Some(ClockJump::Forward(by)),
            (_, by) if by > JUMP_MIN_MS => Some(ClockJump::Back(by)),
            _ => None,
        }
    }
}

impl fmt::Display for ClockJump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClockJump::Forward(by) => {
                let seconds = by / 1000;
                write!(
                    f,
                    "the clock of this machine was set forward by {seconds} s: keys and leases \
                     expire that much earlier"
                )
            }
            ClockJump::Back(by) => {
                let seconds = by / 1000;
                write!(
                    f,
                    "the clock of this machine was set back by {seconds} s: keys and leases may \
                     expire later"
                )
            }
        }
    }
}

/// The clocks that a node knows of.
#[derive(Debug, Default)]
pub struct Clocks {
    own: Option<Reading>,
    /// The last readings of the other voters.
    others: Vec<(NodeId, Reading)>,
    /// The log time that this leader gave when it last followed the clocks.
    assigned: Option<Reading>,
    /// The latest time observed by a read that waits for the next batch. That batch must not be
    /// earlier.
    promised: LogTimeMs,
    /// When this node last sent its clock.
    sent_at: Option<Instant>,
    jump: Option<ClockJump>,
}

impl Clocks {
    /// Reads the local clock and returns the jump since the last reading, if any. The first reading
    /// is expected to be no earlier than `last`, the time of the log's end.
    fn read_own(&mut self, now: &Now, last: LogTimeMs) -> Option<ClockJump> {
        let expected =
            self.own.map_or(last.0.max(now.wall_ms), |own| own.carried_to(now.monotonic));
        self.own = Some(Reading { ms: now.wall_ms, at: now.monotonic });
        ClockJump::between(expected, now.wall_ms)
    }

    /// Records another node's clock reading.
    fn record(&mut self, from: NodeId, wall_ms: u64, now: Instant) {
        let reading = Reading { ms: wall_ms, at: now };
        match self.others.iter_mut().find(|(id, _)| *id == from) {
            Some((_, before)) => *before = reading,
            None => self.others.push((from, reading)),
        }
    }

    /// Returns the log time for the batch after one with time `last`, using the time that `count`
    /// of `voters` have reached. `own` is this node.
    fn log_time(
        &self,
        own: NodeId,
        (count, voters): (usize, &[NodeId]),
        last: LogTimeMs,
        now: &Now,
    ) -> LogTimeMs {
        let reached = self.reached(own, (count, voters), now).unwrap_or_default();
        let extrapolated = self.assigned.map_or(0, |assigned| assigned.slowly_to(now.monotonic));
        last.max(LogTimeMs(reached.max(extrapolated)))
    }

    /// Returns the time that `count` voters' clocks have reached, or `None` with too few readings.
    fn reached(&self, own: NodeId, (count, voters): (usize, &[NodeId]), now: &Now) -> Option<u64> {
        if voters.len() <= OWN_CLOCK_VOTERS_MAX {
            return Some(now.wall_ms);
        }
        let time_of = |voter: &NodeId| {
            if *voter == own {
                return Some(now.wall_ms);
            }
            let (_, reading) = self.others.iter().find(|(id, _)| id == voter)?;
            Some(reading.carried_to(now.monotonic))
        };
        reached_by(count, voters.iter().filter_map(time_of))
    }

    /// Resets the extrapolation, so that a new leader starts from its log and not from an earlier
    /// leadership.
    pub fn reset_extrapolation(&mut self) {
        (self.assigned, self.promised) = (None, LogTimeMs(0));
    }

    /// Guarantees that the next batch has at least this log time, whatever clock readings arrive.
    pub(crate) fn promise(&mut self, time: LogTimeMs) {
        self.promised = self.promised.max(time);
    }

    /// Records the log time assigned to a batch.
    fn assign(&mut self, time: LogTimeMs, now: Instant) {
        // Keep the reference point while extrapolating, so that fractions of a millisecond are not
        // lost with each batch.
        if self.assigned.is_none_or(|assigned| assigned.slowly_to(now) < time.0) {
            self.assigned = Some(Reading { ms: time.0, at: now });
        }
    }

    /// Whether it is time to send this node's clock. If so, records it as sent.
    fn begin_sending(&mut self, now: Instant, heartbeat: Duration) -> bool {
        // Heartbeats can also be sent early.
        let is_due = self.sent_at.is_none_or(|at| now.since(at) >= heartbeat / 2);
        if is_due {
            self.sent_at = Some(now);
        }
        is_due
    }
}

impl Node {
    /// The log time that the next batch would get if this node sealed it now.
    #[must_use]
    pub fn log_time_now(&self, now: &Now) -> LogTimeMs {
        let last = self.log.end().time;
        if !self.has_shared_time() {
            return last.max(LogTimeMs(now.wall_ms));
        }
        let voters = self.raft.voters();
        let count = majority(voters.len());
        inject_bug!(self, FastestClockDecides, count = 1);
        self.clocks.log_time(self.config.id, (count, voters), last, now)
    }

    /// Returns the log time for the batch being sealed, and records it as assigned.
    pub(crate) fn take_log_time(&mut self, now: &Now) -> LogTimeMs {
        let promised = std::mem::take(&mut self.clocks.promised);
        let time = self.log_time_now(now).max(promised);
        self.clocks.assign(time, now.monotonic);
        time
    }

    /// Updates the time that reads observe.
    pub(crate) fn update_read_time(&mut self, now: &Now) {
        self.state.read_time = self.log_time_now(now);
    }

    /// Whether the voters exchange clocks. After a restart, the entry that raised the cluster
    /// version may not be applied yet; the versions that the voters support then decide.
    fn has_shared_time(&self) -> bool {
        inject_bug!(self, LeadersClockDecides, return false);
        let voters = self.raft.voters();
        let knows = |voter: &&NodeId| **voter == self.config.id || self.wants_clocks(**voter);
        self.state.metadata.version >= SINCE_CLUSTER_VERSION
            || voters.len() > OWN_CLOCK_VOTERS_MAX
                && voters.iter().filter(knows).count() >= majority(voters.len())
    }

    fn wants_clocks(&self, member: NodeId) -> bool {
        self.versions.of(member).is_some_and(|known| known >= SINCE_CLUSTER_VERSION)
    }

    /// Checks whether the local wall clock has jumped.
    pub(crate) fn check_clock_jump(&mut self, now: &Now) {
        let jump = self.clocks.read_own(now, self.log.end().time);
        if self.raft.is_voter() && self.raft.voters().len() <= OWN_CLOCK_VOTERS_MAX {
            self.clocks.jump = jump.or(self.clocks.jump);
        }
    }

    /// Returns how many milliseconds each other voter's clock is ahead of the local one. Network
    /// latency makes those clocks appear slow.
    pub fn clock_offsets(&self, now: &Now) -> impl Iterator<Item = (NodeId, i64)> {
        self.clocks.others.iter().map(|(id, reading)| {
            (*id, reading.carried_to(now.monotonic).wrapping_sub(now.wall_ms).cast_signed())
        })
    }

    /// Takes the last jump of the local clock, if log time follows that clock.
    pub fn take_clock_jump(&mut self) -> Option<ClockJump> {
        self.clocks.jump.take()
    }

    /// Sends this node's clock to `to`, unless it was sent recently.
    pub(crate) fn send_clock(&mut self, to: &[NodeId]) {
        if self.clocks.begin_sending(self.now, self.config.heartbeat) {
            to.iter().for_each(|member| self.send_clock_now(*member));
        }
    }

    /// Sends this node's clock to a member whose version supports it.
    pub(crate) fn send_clock_now(&mut self, to: NodeId) {
        let Some(own) = self.clocks.own.filter(|_| self.wants_clocks(to)) else { return };
        let (term, wall_ms) = (self.raft.term(), own.carried_to(self.now));
        self.send(to, Message::Clock { term, wall_ms });
    }

    pub(crate) fn on_clock(&mut self, from: NodeId, wall_ms: u64) {
        self.clocks.record(from, wall_ms, self.now);
        if self.clocks.others.len() > usize::from(VOTERS_MAX) {
            let voters = self.raft.voters();
            self.clocks.others.retain(|(id, _)| voters.contains(id));
        }
    }
}

#[cfg(test)]
mod tests;
