//! Slows writers down so that a lagging voter can catch up.
//!
//! A majority commits without the slowest voter. Under sustained writes, a voter that has fallen
//! behind the leader's log cache can therefore stay behind, and the cluster has no redundancy to
//! spare. The leader then admits writes in cycles:
//!
//! 1. It admits them for [`ADMIT_TIME`].
//! 2. It admits none until those writes are committed.
//! 3. It pauses for as long as steps 1 and 2 took, and at most for [`PHASE_MAX`].
//!
//! The majority is busy for at least half of each cycle, so writers keep about half of their
//! throughput however slow the voter is. A cycle ends after step 1, or at any time later, if the
//! voter has acknowledged a quarter more than the cycle has admitted. Light loads are therefore not
//! slowed down. Learners, and voters that acknowledge nothing, never start a cycle.

use std::time::Duration;

use crate::raft::Raft;
use crate::time::Instant;

/// The duration of the first step.
const ADMIT_TIME: Duration = Duration::from_millis(20);

/// The longest duration of each other step, which bounds the delay of a write.
const PHASE_MAX: Duration = Duration::from_millis(200);

/// The step of the current cycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// No voter lags.
    #[default]
    Off,
    Admitting,
    Draining,
    Pausing,
}

/// The leader's limit on the admission of writes.
#[derive(Debug, Default)]
pub struct Throttle {
    phase: Phase,
    cycle_start: Instant,
    phase_end: Instant,
    /// The bytes appended in this cycle.
    written_bytes: u64,
    /// The time of the last update.
    updated_at: Instant,
    /// The total time without admission.
    closed_total: Duration,
}

impl Throttle {
    /// Whether writes must wait.
    #[inline]
    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Draining | Phase::Pausing)
    }

    /// Returns the time at which writes are admitted again, or the pause starts.
    pub fn deadline(&self) -> Instant {
        if self.is_closed() { self.phase_end } else { Instant::NEVER }
    }

    /// Returns the total time for which writes have had to wait.
    pub fn closed_total(&self) -> Duration {
        self.closed_total
    }

    /// Records a new batch.
    pub fn note_written(&mut self, bytes: usize) {
        self.written_bytes = self.written_bytes.saturating_add(bytes as u64);
    }

    /// Advances the cycle, and returns whether a new one starts. `acked_bytes` is the least that a
    /// lagging voter has acknowledged in this cycle, or `None` if no voter lags.
    fn update(&mut self, now: Instant, acked_bytes: Option<u64>, is_committed: bool) -> bool {
        let elapsed = now.since(std::mem::replace(&mut self.updated_at, now));
        if self.is_closed() {
            self.closed_total += elapsed;
        }
        let Some(acked_bytes) = acked_bytes else {
            self.phase = Phase::Off;
            return false;
        };
        let is_gaining = acked_bytes - acked_bytes / 5 >= self.written_bytes;
        let has_ended = now >= self.phase_end;
        let (phase, duration) = match self.phase {
            Phase::Admitting if !has_ended => return false,
            Phase::Off => (Phase::Admitting, ADMIT_TIME),
            _ if is_gaining => (Phase::Admitting, ADMIT_TIME),
            Phase::Admitting => (Phase::Draining, PHASE_MAX),
            Phase::Draining if is_committed || has_ended => {
                (Phase::Pausing, now.since(self.cycle_start).min(PHASE_MAX))
            }
            Phase::Pausing if has_ended => (Phase::Admitting, ADMIT_TIME),
            Phase::Draining | Phase::Pausing => return false,
        };
        self.phase = phase;
        self.phase_end = now.after(duration);
        if phase == Phase::Admitting {
            self.cycle_start = now;
            self.written_bytes = 0;
        }
        phase == Phase::Admitting
    }
}

impl Raft {
    /// Advances the throttle's cycle.
    pub(crate) fn update_throttle(&mut self) {
        let (now, timeout) = (self.local.now, self.local.config.election_timeout);
        let members = self.leading.as_mut().map_or(&mut [][..], |leading| &mut leading.members);
        let lagging = members.iter().filter(|member| {
            member.is_voter
                && !member.is_disconnected
                && member.durable.next() < self.local.log.first_in_memory()
                && member.acked_at.is_some_and(|at| now.since(at) < timeout)
        });
        let acked_bytes =
            lagging.map(|member| member.acked_bytes - member.acked_before_cycle).min();
        let is_committed = self.local.log.uncommitted_bytes() + self.local.log.open_bytes() == 0;
        if self.local.throttle.update(now, acked_bytes, is_committed) {
            members.iter_mut().for_each(|member| member.acked_before_cycle = member.acked_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates ten seconds in steps of a millisecond. Writers offer `offered` bytes per step, the
    /// majority commits 1000, and the lagging voter acknowledges `acked`. Returns the admitted
    /// bytes per step, and the longest wait in milliseconds.
    fn simulate(offered: u64, acked: Option<u64>) -> (u64, u64) {
        const UNCOMMITTED_MAX: u64 = 50_000;
        let mut throttle = Throttle::default();
        let (mut uncommitted, mut admitted, mut acked_in_cycle) = (0_u64, 0, 0);
        let (mut wait, mut wait_max) = (0, 0);
        for ms in 0..10_000 {
            wait = if throttle.is_closed() { wait + 1 } else { 0 };
            wait_max = wait_max.max(wait);
            let bytes = if wait > 0 { 0 } else { offered.min(UNCOMMITTED_MAX - uncommitted) };
            throttle.note_written(bytes.try_into().unwrap());
            admitted += bytes;
            uncommitted = (uncommitted + bytes).saturating_sub(1000);
            acked_in_cycle += acked.unwrap_or(0);
            if throttle.update(
                Instant(ms * 1_000_000),
                acked.and(Some(acked_in_cycle)),
                uncommitted == 0,
            ) {
                acked_in_cycle = 0;
            }
        }
        (admitted / 10_000, wait_max)
    }

    #[test]
    fn a_voter_that_is_slightly_too_slow_gains_on_the_leader() {
        for offered in [1000, u64::MAX] {
            let (admitted, _) = simulate(offered, Some(900));
            assert!((650..750).contains(&admitted), "{admitted}");
        }
    }

    #[test]
    fn writers_keep_half_of_their_throughput_however_slow_the_voter_is() {
        for offered in [1000, u64::MAX] {
            let (admitted, wait_ms) = simulate(offered, Some(1));
            assert!((470..550).contains(&admitted) && wait_ms <= 400, "{admitted} {wait_ms}");
        }
    }

    #[test]
    fn writers_do_not_wait_if_no_voter_lags_or_it_gains_anyway() {
        assert_eq!(simulate(1000, None), (1000, 0));
        assert_eq!(simulate(100, Some(200)), (100, 0));
    }
}
