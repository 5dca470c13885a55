//! Measures request latency without extra clock reads.
//!
//! A turn reads the clock at its start. Requests that it admits carry that time as a stamp, which
//! returns with the reply in a later turn. The replies of one turn mostly share a stamp, so they
//! are counted and added to a bucket together.
//!
//! A request answered in its own turn is charged the whole turn. This makes up for the unmeasured
//! time before the turn began: on average, a request waits for half a turn, and is served halfway
//! through the next.

use kvorum_commands::AuditClass;
use kvorum_core::Instant;
use kvorum_protocol::{Command, ErrorCode, Op, Read, Response};

use crate::stats::histogram::{Histogram, micros};

/// A class of requests with its own histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// A read.
    Read = 0,
    /// A write, which goes through the log.
    Write = 1,
    /// A script or a function.
    Script = 2,
    /// Anything else: PING, INFO, MEMBER and similar commands.
    Other = 3,
}

impl Group {
    /// All groups, in order.
    pub const ALL: [Group; 4] = [Group::Read, Group::Write, Group::Script, Group::Other];

    /// Returns the group of a write.
    #[inline]
    pub fn of(command: &Command<'_>) -> Group {
        match command.op {
            Op::Call(call) if call.is_script() => Group::Script,
            _ => Group::Write,
        }
    }

    /// Returns the group of a read.
    #[inline]
    pub fn of_read(read: &Read<'_>) -> Group {
        match read {
            Read::Call(call) if call.is_script() => Group::Script,
            _ => Group::Read,
        }
    }

    /// Returns the group of an etcd call.
    pub fn of_class(class: AuditClass) -> Group {
        match class {
            AuditClass::Read => Group::Read,
            AuditClass::Change => Group::Write,
            _ => Group::Other,
        }
    }

    /// Returns the metric label.
    pub fn word(self) -> &'static str {
        match self {
            Group::Read => "read",
            Group::Write => "write",
            Group::Script => "script",
            Group::Other => "other",
        }
    }
}

/// A stamp is a time in microseconds, with the group in these low bits. It wraps every 18 minutes,
/// so longer waits are undercounted.
const GROUP_BITS: u32 = 2;
const GROUP_MASK: u32 = (1 << GROUP_BITS) - 1;

/// The number of refusal reasons: the error codes, plus `not_leader`.
pub const REASONS: usize = ErrorCode::ALL.len() + 1;

/// Returns the metric label of a refusal reason.
pub fn reason(at: usize) -> String {
    ErrorCode::ALL.get(at).map_or("not_leader".into(), |code| code.word().to_ascii_lowercase())
}

/// Latencies and refusal counts since the process started.
#[derive(Clone, Debug, Default)]
pub struct Latencies {
    /// By group.
    pub groups: [Histogram; Group::ALL.len()],
    /// How long turns took.
    pub turns: Histogram,
    /// By [`reason`].
    pub refused: [u64; REASONS],
    /// The current time, shifted as in a stamp.
    now: u32,
    /// The start of the current turn; `None` once it is recorded.
    began_at: Option<Instant>,
    /// By group, the last reply's stamp, and the number of consecutive replies with it.
    latest: [(u32, u64); Group::ALL.len()],
    /// Requests answered immediately in this turn.
    immediate: [u64; Group::ALL.len()],
    /// Requests of this turn that wait for their reply.
    admitted: u64,
    /// The request counter at the start of the turn.
    requests_before: u64,
}

impl Latencies {
    /// Counts a refusal, if [`reason_of`] returned one.
    #[inline]
    pub fn refuse(&mut self, reason: Option<usize>) {
        if let Some(reason) = reason {
            self.refused[reason] += 1;
        }
    }

    /// Counts a request that is refused before it reaches the core.
    #[cold]
    pub fn refuse_with(&mut self, code: ErrorCode) {
        self.refuse(reason_of_code(code));
    }

    /// Starts measuring a turn.
    pub fn begin_turn(&mut self, now: Instant, requests_total: u64) {
        self.end_turn(now, requests_total);
        self.began_at = Some(now);
        self.requests_before = requests_total;
        self.advance(now);
    }

    /// Advances the time within a turn, for the replies that follow.
    pub fn advance(&mut self, now: Instant) {
        (0..Group::ALL.len()).for_each(|group| self.record_latest(group));
        #[allow(clippy::cast_possible_truncation, reason = "stamps wrap around")]
        let micros = (now.0 / 1000) as u32;
        self.now = micros << GROUP_BITS;
    }

    /// Records the turn, unless it is already recorded.
    pub fn end_turn(&mut self, now: Instant, requests_total: u64) {
        let Some(began_at) = self.began_at.take() else { return };
        let took_us = micros(now.since(began_at));
        self.turns.add(took_us, 1);
        let mut immediate = std::mem::take(&mut self.immediate);
        // The remaining requests did not involve the core.
        let known = immediate.iter().sum::<u64>() + std::mem::take(&mut self.admitted);
        let all = requests_total - self.requests_before;
        immediate[Group::Other as usize] += all.saturating_sub(known);
        for (histogram, count) in self.groups.iter_mut().zip(immediate) {
            if count > 0 {
                histogram.add(took_us, count);
            }
        }
    }

    /// Returns the stamp for a new request.
    #[inline]
    pub fn stamp(&self, group: Group) -> u32 {
        self.now | group as u32
    }

    /// Counts a request that waits for its reply.
    #[inline]
    pub fn wait(&mut self) {
        self.admitted += 1;
    }

    /// Counts a request that was answered immediately.
    #[inline]
    pub fn answer(&mut self, group: Group) {
        self.immediate[group as usize] += 1;
    }

    /// Records the reply to a request with this stamp.
    #[inline]
    pub fn complete(&mut self, stamp: u32) {
        let group = (stamp & GROUP_MASK) as usize;
        if stamp != self.latest[group].0 {
            self.record_latest(group);
            self.latest[group].0 = stamp;
        }
        self.latest[group].1 += 1;
    }

    #[inline]
    fn record_latest(&mut self, group: usize) {
        let (stamp, count) = std::mem::take(&mut self.latest[group]);
        if count > 0 {
            let took_us = self.now.wrapping_sub(stamp & !GROUP_MASK) >> GROUP_BITS;
            self.groups[group].add(u64::from(took_us), count);
        }
    }
}

/// Returns the refusal reason of a response, if it is an error or a redirect.
#[inline]
pub fn reason_of(response: &Response<'_>) -> Option<usize> {
    match response {
        Response::Error { code, .. } => reason_of_code(*code),
        Response::NotLeader { .. } => Some(REASONS - 1),
        _ => None,
    }
}

fn reason_of_code(code: ErrorCode) -> Option<usize> {
    ErrorCode::ALL.iter().position(|other| *other == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> Instant {
        Instant(micros * 1000)
    }

    #[test]
    fn an_answer_is_measured_from_the_turn_of_its_request() {
        let mut latencies = Latencies::default();
        latencies.begin_turn(at(100), 0);
        let stamps = [Group::Write, Group::Write, Group::Read].map(|group| latencies.stamp(group));
        stamps.iter().for_each(|_| latencies.wait());
        latencies.answer(Group::Read);
        // Five requests: three wait, one was answered, and one was a PING.
        latencies.begin_turn(at(140), 5);
        latencies.complete(stamps[0]);
        latencies.advance(at(1_100));
        latencies.complete(stamps[1]);
        latencies.complete(stamps[2]);
        latencies.end_turn(at(1_200), 5);
        latencies.begin_turn(at(9_000), 5);
        let [read, write, script, other] = latencies.groups;
        assert_eq!((read.count(), read.sum_us), (2, 40 + 1_000));
        assert_eq!((write.count(), write.sum_us), (2, 40 + 1_000));
        assert_eq!((script.count(), other.count(), other.sum_us), (0, 1, 40));
        assert_eq!((latencies.turns.count(), latencies.turns.sum_us), (2, 40 + 1_060));
    }

    #[test]
    fn the_time_in_a_stamp_wraps_around() {
        let mut latencies = Latencies::default();
        let end = 1 << (u32::BITS - GROUP_BITS);
        latencies.begin_turn(at(end - 10), 0);
        let stamp = latencies.stamp(Group::Script);
        latencies.begin_turn(at(end + 5), 0);
        latencies.complete(stamp);
        latencies.begin_turn(at(end + 6), 0);
        assert_eq!(latencies.groups[Group::Script as usize].sum_us, 15);
    }
}
