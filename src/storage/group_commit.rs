//! Group commit: decides when the leader submits its batch to an idle disk.
//!
//! Most clients send their next write when the last one is answered. A leader that seals whatever
//! it has splits them into two arbitrary cohorts, each of which waits for the other's sync. The
//! better policy depends on the bottleneck:
//!
//! - **The disk:** the batch *gathers* the writers that were just answered, so that all share one
//!   sync. It waits for at most two sync times, and backs off if they do not return. A single
//!   client with one write at a time never waits.
//! - **The reactor:** the writers are *halved*, so that the disk writes one half while the reactor
//!   serves the other.
//!
//! This affects only performance: the core just sees a longer or shorter turn.

use std::time::Duration;

use kvorum_core::{Instant, Writers};

/// The longest wait after the last reply, however slow the disk is.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// A larger batch does not wait: its size costs more disk time than its sync.
const GATHERED_BYTES_MAX: usize = 128 << 10;

/// A batch does not wait for the last 1/N of the cohort.
const STRAGGLER_IN: usize = 32;

/// With fewer writes a second sync costs as much as the overlap gains, unless they are *heavy*, as
/// transactions and scripts are.
const HALVED_WRITES_MIN: usize = 128;
const HALVED_HEAVY_WRITES_MIN: usize = 32;

/// Writes are heavy when applying them takes more than 1/N of the time to apply and answer them.
/// The kernel spends the rest on sending.
const HEAVY_ONE_IN: u32 = 6;

/// The leader's estimates of its writers and its disk.
#[derive(Debug, Default)]
pub struct GroupCommit {
    /// The most writes that have waited at once since the last batch.
    cohort: usize,
    /// Disk time per group.
    sync_time: Average,
    /// Reactor time to apply and answer one write.
    answer_time: Average,
    /// The part of `answer_time` spent on applying.
    apply_time: Average,
    /// The gathering deadline. `Some` exactly while a batch gathers.
    until: Option<Instant>,
    /// Backs off when gathering times out.
    backoff: Backoff,
}

/// A moving average that one stall hardly moves.
#[derive(Debug, Default)]
struct Average(Duration);

impl Average {
    fn add(&mut self, sample: Duration) {
        let limit = if self.0 < Duration::from_nanos(8) { sample } else { 2 * self.0 };
        self.0 = (7 * self.0 + sample.min(limit)) / 8;
    }
}

impl GroupCommit {
    /// Records the disk time of a group.
    pub fn note_sync(&mut self, took: Duration) {
        self.sync_time.add(took);
    }

    /// Records that `answered` of `waiting` writes completed. `times` are the start, the end of
    /// applying, and the end of sending.
    pub fn note_answers(&mut self, waiting: usize, answered: usize, times: [Instant; 3]) {
        let ([began, applied, ended], answered) = (times, count(answered).max(1));
        self.cohort = self.cohort.max(waiting);
        self.apply_time.add(applied.since(began) / answered);
        self.answer_time.add(ended.since(began) / answered);
        self.until = self.until.map(|_| ended.after(self.wait()));
    }

    /// Records that a batch was sealed with `waiting` writes pending.
    pub fn note_seal(&mut self, waiting: usize) {
        self.cohort = waiting;
        self.until = None;
    }

    /// Returns half the cohort's size, if the writers should be halved.
    #[must_use]
    pub fn half(&self) -> Option<usize> {
        // Reading the writes takes about as long as answering them.
        let is_loop_slower = || 2 * self.answer_time.0 * count(self.cohort) > self.sync_time.0;
        let are_heavy = self.apply_time.0 * HEAVY_ONE_IN > self.answer_time.0;
        let writes_min = if are_heavy { HALVED_HEAVY_WRITES_MIN } else { HALVED_WRITES_MIN };
        (self.cohort >= writes_min && is_loop_slower()).then_some(self.cohort / 2)
    }

    /// Whether the open batch should wait for more writes, though the disk is free.
    pub fn gathers(&mut self, writers: Writers, clock: impl FnOnce() -> Instant) -> bool {
        self.cohort = self.cohort.max(writers.waiting);
        let until = self.until.take();
        if writers.open == 0 || writers.open_bytes > GATHERED_BYTES_MAX || self.half().is_some() {
            return false;
        }
        if writers.open >= self.cohort - self.cohort / STRAGGLER_IN {
            if until.is_some() {
                self.backoff.hit();
            }
            return false;
        }
        if self.backoff.skips() {
            return false;
        }
        let now = clock();
        self.until = Some(until.unwrap_or(now.after(self.wait()))).filter(|at| now < *at);
        if self.until.is_none() {
            self.backoff.miss();
        }
        self.until.is_some()
    }

    /// Returns the gathering deadline, if a batch is gathering.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.until
    }

    fn wait(&self) -> Duration {
        (2 * self.sync_time.0).min(WAIT_MAX)
    }
}

fn count(writes: usize) -> u32 {
    u32::try_from(writes).unwrap_or(u32::MAX)
}

/// If every wait misses, one opportunity in 2 to the power of this is tried.
const MISSES_MAX: u32 = 7;

/// The outcome of recent waits.
#[derive(Debug, Default)]
pub struct Backoff {
    /// Rises with a miss, and falls half as fast with a hit.
    misses: u32,
    /// Opportunities still to skip.
    skips: u32,
}

impl Backoff {
    /// Whether to skip this opportunity.
    pub fn skips(&mut self) -> bool {
        let skips = self.skips > 0;
        self.skips -= u32::from(skips);
        skips
    }

    /// Records a successful wait.
    pub fn hit(&mut self) {
        self.misses = self.misses.saturating_sub(1);
    }

    /// Records a wait that timed out.
    pub fn miss(&mut self) {
        self.skips = (1 << self.misses) - 1;
        self.misses = (self.misses + 2).min(MISSES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(us: u64) -> Instant {
        Instant(us * 1000)
    }

    fn writers(waiting: usize, open: usize) -> Writers {
        Writers { waiting, open, open_bytes: 100 * open }
    }

    /// After many rounds of `cohort` writes, each of which takes a microsecond to answer.
    fn settled(cohort: usize, sync_us: u64) -> GroupCommit {
        let mut group_commit = GroupCommit::default();
        for _ in 0..200 {
            group_commit.note_sync(Duration::from_micros(sync_us));
            group_commit.note_answers(cohort, cohort, [at(0), at(0), at(cohort as u64)]);
        }
        group_commit
    }

    #[test]
    fn a_single_writer_never_waits() {
        assert!(!settled(1, 200).gathers(writers(1, 1), || at(0)));
    }

    #[test]
    fn a_batch_waits_for_the_writers_that_were_just_answered() {
        let mut group_commit = settled(50, 200);
        assert!(group_commit.gathers(writers(50, 15), || at(0)));
        group_commit.note_answers(50, 35, [at(0), at(0), at(300)]);
        assert!(group_commit.gathers(writers(40, 40), || at(600)), "counted from the answers");
        assert!(!group_commit.gathers(writers(49, 49), || at(650)));
        assert_eq!(group_commit.deadline(), None);
    }

    #[test]
    fn no_batch_waits_for_more_than_a_millisecond_and_a_large_one_not_at_all() {
        let mut group_commit = settled(50, 30_000);
        assert!(!group_commit.gathers(Writers { open_bytes: 1 << 20, ..writers(1, 1) }, || at(0)));
        assert!(
            group_commit.gathers(writers(1, 1), || at(0))
                && group_commit.gathers(writers(9, 9), || at(999))
        );
        assert_eq!(group_commit.deadline(), Some(at(1000)));
        assert!(!group_commit.gathers(writers(9, 9), || at(1000)));
        assert_eq!(group_commit.deadline(), None);
    }

    #[test]
    fn waiting_backs_off_until_writers_return() {
        let mut group_commit = settled(2, 200);
        let mut waits_in_1000 = |come: usize| {
            let waited = (0..1000).filter(|_| {
                group_commit.note_seal(2);
                group_commit.gathers(writers(1, 1), || at(0))
                    && !group_commit.gathers(writers(come, come), || at(500))
            });
            waited.count()
        };
        assert_eq!(waits_in_1000(1), 12);
        assert!(waits_in_1000(2) > 870);
    }

    #[test]
    fn only_many_writers_on_a_quick_disk_are_halved() {
        assert_eq!([settled(800, 5000).half(), settled(50, 10).half()], [None; 2]);
        let mut group_commit = settled(800, 200);
        group_commit.note_sync(Duration::from_secs(1));
        assert_eq!(group_commit.half(), Some(400), "one stall changes nothing");
        assert!(!group_commit.gathers(writers(800, 1), || at(0)));
    }

    #[test]
    fn fewer_writers_are_halved_when_their_writes_are_heavy() {
        let half = |cohort, apply_us, sync_us| {
            let mut group_commit = settled(cohort, sync_us);
            (0..200).for_each(|_| {
                group_commit.note_answers(cohort, cohort, [0, apply_us, 600].map(at))
            });
            group_commit.half()
        };
        assert_eq!(half(50, 160, 300), Some(25));
        assert_eq!([half(50, 50, 300), half(50, 160, 5000), half(8, 160, 300)], [None; 3]);
    }
}
