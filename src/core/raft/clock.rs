//! Log time: the replicated clock.
//!
//! Every batch carries a log time, and all expiry on all nodes is based on it. The leader assigns
//! it, but the leader's clock may be wrong. Log time is therefore the later of:
//!
//! - The time that the clocks of a majority of all voters have reached. Nodes send their wall
//!   clocks with heartbeats, acknowledgements and votes ([`Message::Clock`]). The receiver
//!   extrapolates each voter's last reading with its monotonic clock, even after the voter fails.
//!   With three or more voters, no single clock can move log time, not even the leader's.
//! - The last log time that the leader assigned, plus nine tenths of the monotonic time since, so
//!   that clocks which were set back gradually catch up with it.
//!
//! One or two voters cannot outvote a wrong clock. They use the leader's, and report its jumps to
//! the shell. [`course`](super::course) decides which jumps log time follows.
//!
//! Only the leader receives the clocks of a majority. It sends its log time to the other members
//! with its heartbeats and with each read index, and they extrapolate it for reads and dry runs.

use std::fmt;
use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::limits::VOTERS_MAX;
use kvorum_protocol::peer::{LeaderTime, Message};
use kvorum_protocol::{LogTimeMs, NodeId, Term};

use crate::raft::Raft;
use crate::raft::course::{Course, JUMP_MIN_MS};
use crate::raft::local::Local;
use crate::raft::quorum::{majority, reached_by};
use crate::time::{Instant, Now};

/// With at most this many voters, a wrong clock cannot be outvoted, so the leader's is used.
const OWN_CLOCK_VOTERS_MAX: usize = 2;

/// A wall clock reading, and the monotonic time at which it was received.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub ms: u64,
    pub at: Instant,
}

impl Reading {
    /// Extrapolates the reading to `now`.
    pub fn carried_to(self, now: Instant) -> u64 {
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

/// A jump of the local wall clock while log time depends on it, or a correction of log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockJump {
    /// Forward, in milliseconds.
    Forward(u64),
    /// Backward, in milliseconds.
    Back(u64),
    /// This leader has set log time back, in milliseconds.
    Rewound(u64),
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
            ClockJump::Forward(by) => write!(
                f,
                "the clock of this machine was set forward by {} s: if that lasts, keys expire \
                 by the new time",
                by / 1000
            ),
            ClockJump::Back(by) => write!(
                f,
                "the clock of this machine was set back by {} s; if keys with an absolute expiry \
                 time now expire early, restart the node, without --hold-cluster-version",
                by / 1000
            ),
            ClockJump::Rewound(by) => write!(
                f,
                "log time was {} s ahead of the clocks, and follows them again: keys that have \
                 got a TTL meanwhile expire that much later",
                by / 1000
            ),
        }
    }
}

/// The clocks that a node knows of.
#[derive(Debug, Default)]
pub struct Clocks {
    own: Option<Reading>,
    /// The last readings of the other voters.
    others: Vec<(NodeId, Reading)>,
    /// The last log time that another member has sent as the leader of a term, and its arrival.
    of_leader: Option<(Term, LeaderTime, Instant)>,
    /// The log time that this leader gave when it last followed the clocks.
    assigned: Option<Reading>,
    /// The latest time observed by a read that waits for the next batch. That batch must not be
    /// earlier.
    promised: LogTimeMs,
    /// The earlier time that the open batch gets instead.
    corrected: Option<LogTimeMs>,
    /// When this node last sent its clock.
    sent_at: Option<Instant>,
    jump: Option<ClockJump>,
    /// The course of the clocks during this leadership.
    course: Course,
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
        count: usize,
        voters: &[NodeId],
        last: LogTimeMs,
        now: &Now,
    ) -> LogTimeMs {
        let reached = self.reached(own, count, voters, now).unwrap_or_default();
        let reached = self.course.limit(reached, now.monotonic);
        let extrapolated = self.assigned.map_or(0, |assigned| assigned.slowly_to(now.monotonic));
        last.max(LogTimeMs(reached.max(extrapolated)))
    }

    /// Returns the time that `count` voters' clocks have reached, or `None` with too few readings.
    fn reached(&self, own: NodeId, count: usize, voters: &[NodeId], now: &Now) -> Option<u64> {
        if voters.len() <= OWN_CLOCK_VOTERS_MAX {
            return Some(now.wall_ms);
        }
        reached_by(count, self.of_voters(own, voters, now))
    }

    /// Returns the earliest time that the clocks of a majority have not passed.
    fn not_passed(&self, own: NodeId, voters: &[NodeId], now: &Now) -> Option<u64> {
        let reversed = self.of_voters(own, voters, now).map(|ms| !ms);
        reached_by(majority(voters.len()), reversed).map(|ms| !ms)
    }

    /// Returns the known clocks of `voters`.
    fn of_voters(&self, own: NodeId, voters: &[NodeId], now: &Now) -> impl Iterator<Item = u64> {
        voters.iter().filter_map(move |voter| {
            if *voter == own {
                return Some(now.wall_ms);
            }
            let (_, reading) = self.others.iter().find(|(id, _)| id == voter)?;
            Some(reading.carried_to(now.monotonic))
        })
    }

    /// Starts a leadership from the log, whose time is `last`, and not from an earlier leadership.
    pub(super) fn begin_leadership(&mut self, last: LogTimeMs, now: &Now) {
        self.of_leader = None;
        self.assigned = None;
        self.promised = LogTimeMs(0);
        self.course = Course::new(last, now);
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

    /// Returns how many milliseconds each other voter's clock is ahead of the local one. Network
    /// latency makes those clocks appear slow.
    pub fn clock_offsets(&self, now: &Now) -> impl Iterator<Item = (NodeId, i64)> {
        self.others.iter().map(|(id, reading)| {
            (*id, reading.carried_to(now.monotonic).wrapping_sub(now.wall_ms).cast_signed())
        })
    }

    /// Takes the last jump of the local clock, if log time follows that clock.
    pub(crate) fn take_jump(&mut self) -> Option<ClockJump> {
        self.jump.take()
    }
}

impl Local {
    /// Returns the log time for the batch being sealed, and records it as assigned.
    pub(super) fn take_log_time(&mut self, now: &Now) -> LogTimeMs {
        let promised = std::mem::take(&mut self.clocks.promised);
        let corrected = self.clocks.corrected.take();
        let time = corrected.unwrap_or_else(|| self.log_time(now).max(promised));
        self.clocks.assign(time, now.monotonic);
        time
    }

    /// Checks whether the wall clocks have jumped.
    pub(super) fn check_clock_jump(&mut self, now: &Now) {
        let jump = self.clocks.read_own(now, self.log.end().time);
        if self.election.is_voter() && self.election.voters().len() <= OWN_CLOCK_VOTERS_MAX {
            self.clocks.jump = jump.or(self.clocks.jump);
        }
        let voters = self.election.voters();
        if self.election.is_leader()
            && let Some(ms) =
                self.clocks.reached(self.config.id, majority(voters.len()), voters, now)
        {
            self.clocks.course.observe(ms, now.monotonic);
        }
    }

    /// Sends this node's clock to `to`, unless it was sent recently.
    pub(super) fn send_clock(&mut self, to: &[NodeId]) {
        if self.clocks.begin_sending(self.now, self.config.heartbeat) {
            for member in to {
                self.send_clock_now(*member);
                if let Some(time) = self.log_time_for(*member) {
                    let term = self.election.term();
                    self.outbox.ready.messages.push((*member, Message::Time { term, time }));
                }
            }
        }
    }

    /// On a leader, returns its log time for a member whose version supports it.
    fn log_time_for(&self, to: NodeId) -> Option<LeaderTime> {
        let is_shared = self.accepts_log_time(to) && self.election.leader() == Some(self.config.id);
        is_shared
            .then(|| LeaderTime { log: self.log_time(&self.last_now()), monotonic_ns: self.now.0 })
    }

    /// Returns both clocks as of the last event.
    pub(super) fn last_now(&self) -> Now {
        let wall_ms = self.clocks.own.map_or(0, |own| own.carried_to(self.now));
        Now { monotonic: self.now, wall_ms }
    }

    /// Returns the time of the voters' clocks, even if the log is ahead of them.
    pub(super) fn time_of_clocks(&self) -> LogTimeMs {
        let (now, voters) = (self.last_now(), self.election.voters());
        let reached = self.clocks.reached(self.config.id, majority(voters.len()), voters, &now);
        LogTimeMs(reached.unwrap_or(now.wall_ms))
    }

    /// Returns the log time of the present leader, or of the last one while there is none.
    fn time_of_leader(&self, now: Instant) -> Option<LogTimeMs> {
        inject_bug!(self, TimeStandsStillAtFollower, return Some(LogTimeMs(0)));
        let (term, time, at) = self.clocks.of_leader?;
        let is_current = term == self.election.term() || self.election.leader().is_none();
        is_current.then(|| LogTimeMs(Reading { ms: time.log.0, at }.carried_to(now)))
    }

    /// Sends this node's clock to a member.
    pub(super) fn send_clock_now(&mut self, to: NodeId) {
        let Some(own) = self.clocks.own else { return };
        let (term, wall_ms) = (self.election.term(), own.carried_to(self.now));
        self.send(to, Message::Clock { term, wall_ms });
    }

    pub(super) fn on_clock(&mut self, from: NodeId, wall_ms: u64) {
        self.clocks.record(from, wall_ms, self.now);
        if self.clocks.others.len() > usize::from(VOTERS_MAX) {
            let voters = self.election.voters();
            self.clocks.others.retain(|(id, _)| voters.contains(id));
        }
    }

    /// The log time that the next batch would get if this node sealed it now.
    #[must_use]
    pub(super) fn log_time(&self, now: &Now) -> LogTimeMs {
        let last = self.log.end().time;
        inject_bug!(self, LeadersClockDecides, return last.max(LogTimeMs(now.wall_ms)));
        let voters = self.election.voters();
        let count = majority(voters.len());
        inject_bug!(self, FastestClockDecides, count = 1);
        self.clocks.log_time(self.config.id, count, voters, last, now)
    }
}

impl Raft {
    /// Returns both clocks as of the last event.
    pub(crate) fn last_now(&self) -> Now {
        self.local.last_now()
    }

    /// Returns the log time that a batch would get if the leader sealed it now.
    pub(crate) fn log_time(&self, now: &Now) -> LogTimeMs {
        match self.local.time_of_leader(now.monotonic).filter(|_| !self.is_leader()) {
            Some(time) => time.max(self.local.log.end().time),
            None => self.local.log_time(now),
        }
    }

    /// Whether [`log_time`](Raft::log_time) advances as it does on the leader. Without the leader's
    /// time, that needs the clocks of a majority.
    pub(crate) fn has_current_time(&self) -> bool {
        let local = &self.local;
        let voters = local.election.voters();
        let count = majority(voters.len());
        let reached = || local.clocks.reached(local.config.id, count, voters, &local.last_now());
        self.is_leader()
            || local.time_of_leader(local.now).is_some()
            || voters.len() > OWN_CLOCK_VOTERS_MAX && reached().is_some()
    }

    /// On a leader whose log time is far ahead of the clocks, returns the time to go back to.
    #[inline]
    pub(crate) fn corrected_time(&self, now: &Now) -> Option<LogTimeMs> {
        let Local { clocks, election, config, log, .. } = &self.local;
        if !self.is_leader() || !clocks.course.is_behind(log.end().time, now.monotonic) {
            return None;
        }
        let time = clocks.not_passed(config.id, election.voters(), now)?;
        inject_bug!(
            self.local,
            SlowestClockRewinds,
            time = clocks.of_voters(config.id, election.voters(), now).min()?
        );
        let is_far = time.saturating_add(JUMP_MIN_MS) < log.end().time.0;
        (is_far && clocks.course.may_return_to(time, now.monotonic)).then_some(LogTimeMs(time))
    }

    /// Gives the open batch the [corrected time](Raft::corrected_time).
    pub(crate) fn rewind(&mut self, time: LogTimeMs) {
        let Local { clocks, log, .. } = &mut self.local;
        clocks.jump = Some(ClockJump::Rewound(log.end().time.0 - time.0));
        clocks.assigned = None;
        clocks.corrected = Some(time);
    }

    /// On a leader, returns the log time to send to a member.
    pub(crate) fn log_time_for(&self, to: NodeId) -> Option<LeaderTime> {
        self.local.log_time_for(to)
    }

    /// Handles the log time in a frame. It changes neither the term nor the leader.
    pub(crate) fn receive_log_time(
        &mut self,
        now: &Now,
        from: NodeId,
        term: Term,
        time: LeaderTime,
    ) {
        let Local { election, clocks, .. } = &mut self.local;
        // Log time cannot order the frames: the leader's clock may be corrected before any entry.
        let is_late = (clocks.of_leader)
            .is_some_and(|(of, last, _)| of == term && time.monotonic_ns < last.monotonic_ns);
        if term == election.term() && election.leader() == Some(from) && !is_late {
            clocks.of_leader = Some((term, time, now.monotonic));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(elapsed_ms: u64, wall_ms: u64) -> Now {
        Now { monotonic: Instant::default().after(Duration::from_millis(elapsed_ms)), wall_ms }
    }

    #[test]
    fn one_or_two_voters_follow_the_leaders_clock() {
        for voters in [&[NodeId(1)][..], &[NodeId(1), NodeId(2)]] {
            let mut clocks = Clocks::default();
            clocks.record(NodeId(2), 1, Instant::default());
            let time = |clocks: &mut Clocks, last, elapsed_ms, wall_ms| {
                let now = now(elapsed_ms, wall_ms);
                let count = majority(voters.len());
                let time = clocks.log_time(NodeId(1), count, voters, LogTimeMs(last), &now);
                clocks.assign(time, now.monotonic);
                time.0
            };
            assert_eq!(time(&mut clocks, 0, 0, 5000), 5000);
            assert_eq!(time(&mut clocks, 5000, 100, 5100), 5100);
            // Set back by four seconds: on its own course, however often it is asked.
            let mut last = 5100;
            for elapsed_ms in 101..1100 {
                last = time(&mut clocks, last, elapsed_ms, 1000 + elapsed_ms);
            }
            assert_eq!(last, 5100 + 899);
            assert_eq!(time(&mut clocks, last, 1100, 9000), 9000);
            // A restart: the log remembers what the clock does not.
            let mut clocks = Clocks::default();
            assert_eq!(time(&mut clocks, 9000, 0, 50), 9000);
            assert_eq!(time(&mut clocks, 9000, 1000, 1050), 9900);
        }
    }

    #[test]
    fn a_jump_of_more_than_a_minute_is_reported_once() {
        let mut clocks = Clocks::default();
        let log_end = LogTimeMs(1_000_000);
        assert_eq!(clocks.read_own(&now(0, 1_500_000), log_end), None);
        assert_eq!(clocks.read_own(&now(1000, 1_561_000), log_end), None);
        assert_eq!(
            clocks.read_own(&now(2000, 1_762_000), log_end),
            Some(ClockJump::Forward(200_000))
        );
        assert_eq!(clocks.read_own(&now(3000, 1_763_000), log_end), None);
        assert_eq!(clocks.read_own(&now(4000, 1_664_000), log_end), Some(ClockJump::Back(100_000)));
        // It was set back between two readings.
        let mut clocks = Clocks::default();
        assert_eq!(clocks.read_own(&now(0, 900_000), log_end), Some(ClockJump::Back(100_000)));
        assert_eq!(clocks.read_own(&now(1, 900_001), log_end), None);
    }

    #[test]
    fn no_number_is_too_large() {
        let mut clocks = Clocks::default();
        let voters = [NodeId(1), NodeId(2), NodeId(3)];
        for id in [2, 3] {
            clocks.record(NodeId(id), u64::MAX, Instant::default());
        }
        let far = now(u64::MAX / 1_000_000, u64::MAX);
        let time = clocks.log_time(NodeId(1), 2, &voters, LogTimeMs(1), &far);
        clocks.assign(time, far.monotonic);
        assert_eq!(time, LogTimeMs(u64::MAX));
        assert_eq!(clocks.log_time(NodeId(1), 2, &voters, time, &far), time);
    }
}
