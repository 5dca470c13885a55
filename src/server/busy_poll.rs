//! Busy polling: spins briefly for work before sleeping.
//!
//! A write changes threads four times: from its client to the reactor, to the log thread, and back.
//! In a virtual machine, waking a thread on an idle core takes tens of microseconds, so the
//! wake-ups together cost as much as a sync on a fast disk. While small groups go to such a disk
//! back to back, both threads therefore spin between groups, and yield to any thread that needs
//! their core.

use std::time::Duration;

use kvorum_core::Instant;
use kvorum_storage::Backoff;

use crate::clock;

/// The default of `--busy-poll-us`.
const DEFAULT_US: u64 = 500;

/// The polling window, as a multiple of the sync time.
const SYNCS: u32 = 3;

/// No polling after a larger group: its writes amortize the wake-ups.
const GROUP_BYTES_MAX: u64 = 32 << 10;
const GROUP_ENTRIES_MAX: u64 = 8;

/// Polling raises throughput only if the writers wait for each reply and then write again. A streak
/// of this many groups in close succession shows that, and rarely occurs under a light load.
const STREAK_MIN: u8 = 12;
const STREAK_MAX: u8 = 64;

/// Returns the longest polling window, from `--busy-poll-us`. The default is 0 on a single core,
/// which is never idle during a hand-off.
pub fn window_max(setting_us: Option<u64>) -> Duration {
    let has_cores = || std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1);
    Duration::from_micros(setting_us.unwrap_or_else(|| if has_cores() { DEFAULT_US } else { 0 }))
}

/// Derives the polling window from the groups that the log thread writes.
#[derive(Debug)]
pub struct Window {
    max: Duration,
    /// When the window after the last group would end.
    end: Instant,
    /// Rises with each group that starts within that window, and halves with any other.
    streak: u8,
}

impl Window {
    /// Creates the state for windows up to `max`.
    pub fn new(max: Duration) -> Window {
        Window { max, end: Instant::default(), streak: 0 }
    }

    /// Returns the window after a group of this size, which took `sync_time` from `start` on.
    pub fn after_group(
        &mut self,
        start: Instant,
        sync_time: Duration,
        bytes: u64,
        entries: u64,
    ) -> Duration {
        let is_worth_it =
            sync_time <= self.max && bytes <= GROUP_BYTES_MAX && entries <= GROUP_ENTRIES_MAX;
        let window = if is_worth_it { self.max.min(SYNCS * sync_time) } else { Duration::ZERO };
        self.streak =
            if start <= self.end { STREAK_MAX.min(self.streak + 1) } else { self.streak / 2 };
        self.end = start.after(sync_time + window);
        if self.streak >= STREAK_MIN { window } else { Duration::ZERO }
    }
}

/// Per-thread polling state. Backs off when polling finds no work.
#[derive(Debug, Default)]
pub struct BusyPoll {
    backoff: Backoff,
}

impl BusyPoll {
    /// Calls `poll` until it returns `Some`, for at most `window`. Skips polling during backoff.
    pub fn wait<T>(&mut self, window: Duration, poll: impl FnMut() -> Option<T>) -> Option<T> {
        self.wait_by(clock::monotonic, window, poll)
    }

    fn wait_by<T>(
        &mut self,
        clock: impl Fn() -> Instant,
        window: Duration,
        mut poll: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        if window.is_zero() || self.backoff.skips() {
            return None;
        }
        if let Some(found) = poll() {
            return Some(found);
        }
        let end = clock().after(window);
        loop {
            std::thread::yield_now();
            let found = poll();
            // A late find is a miss too: another thread held the core, and a wake-up would have
            // preempted it.
            if clock() > end {
                self.backoff.miss();
                return found;
            }
            if found.is_some() {
                self.backoff.hit();
                return found;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const US: Duration = Duration::from_micros(1);

    /// Waits 1000 times, for 100 us each, for work that comes after `gap_us`. A poll takes
    /// `poll_us`. Returns how many waits polled, and how many found the work.
    fn waits(busy_poll: &mut BusyPoll, gap_us: u64, poll_us: u64) -> (usize, usize) {
        let (mut polled, mut found) = (0, 0);
        for _ in 0..1000 {
            let now_us = Cell::new(0);
            let poll = || (now_us.replace(now_us.get() + poll_us) >= gap_us).then_some(());
            let outcome = busy_poll.wait_by(|| Instant(1000 * now_us.get()), 100 * US, poll);
            assert!(now_us.get() <= 100 + 2 * poll_us, "it polls beyond its window");
            polled += usize::from(now_us.get() > 0);
            found += usize::from(outcome.is_some());
        }
        (polled, found)
    }

    #[test]
    fn polling_backs_off_on_a_contended_core() {
        assert_eq!(waits(&mut BusyPoll::default(), 50, 3000), (12, 12));
    }

    /// Returns the window after 100 groups, in microseconds.
    fn window_us(max_us: u32, sync_us: u32, gap_us: u32, group_bytes: u64) -> u128 {
        let mut window = Window::new(max_us * US);
        let starts =
            (1..=100).map(|number| Instant::default().after(number * (sync_us + gap_us) * US));
        let last = starts
            .fold(None, |_, start| Some(window.after_group(start, sync_us * US, group_bytes, 1)));
        last.unwrap().as_micros()
    }

    #[test]
    fn only_small_groups_on_a_quick_disk_have_a_window() {
        assert_eq!([30, 200, 501].map(|sync| window_us(500, sync, 50, 4096)), [90, 500, 0]);
        assert_eq!([window_us(500, 30, 50, 1 << 20), window_us(0, 30, 50, 4096)], [0, 0]);
    }

    #[test]
    fn many_writers_have_no_window() {
        let mut window = Window::new(500 * US);
        let starts = (1..=100).map(|number| Instant::default().after(number * 80 * US));
        assert!(starts.map(|at| window.after_group(at, 30 * US, 4096, 9)).all(|it| it.is_zero()));
    }

    #[test]
    fn a_light_load_has_no_window() {
        assert_eq!([400, 800].map(|gap| window_us(500, 200, gap, 4096)), [500, 0]);
    }

    mod slow {
        use super::*;

        #[test]
        fn polling_backs_off_while_work_comes_late() {
            let mut busy_poll = BusyPoll::default();
            assert_eq!(waits(&mut busy_poll, 50, 10), (1000, 1000));
            assert_eq!(waits(&mut busy_poll, 5000, 10), (12, 0));
            assert!(waits(&mut busy_poll, 50, 10).1 > 870);
        }
    }
}
