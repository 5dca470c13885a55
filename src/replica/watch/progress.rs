//! Schedules progress notifications, which confirm that a watch has seen everything up to
//! an entry. One is sent when a watch catches up, and then about once a second while there are new
//! entries. So a reconnecting client can resume from a recent version even if its keys have not
//! changed.

use std::time::Duration;

use kvorum_protocol::LogIndex;

use kvorum_core::Instant;

/// The interval between rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// A large round is sent in slices: 2000 notifications per second take about 3 % of a core.
const SLICE_WATCHES: usize = 100;
const SLICE_INTERVAL: Duration = Duration::from_millis(50);

/// After this many entries between two slices the node is busy, and a slice is smaller.
const BUSY_ENTRIES: u64 = 500;
const BUSY_SLICE_WATCHES: usize = 20;

/// The state of the notification rounds.
#[derive(Default)]
pub struct Progress {
    /// Watches that have just caught up.
    caught_up: Vec<usize>,
    /// Every watch has a notification for this entry or a later one.
    confirmed: LogIndex,
    /// The last entry when the round began.
    round_index: LogIndex,
    /// The next watch in this round; 0 between rounds.
    next: usize,
    /// The last entry at the last slice.
    slice_index: LogIndex,
    /// When the next slice or round is due.
    at: Instant,
}

impl Progress {
    /// Schedules a notification for a watch that has caught up.
    pub fn schedule(&mut self, id: usize) {
        self.caught_up.push(id);
    }

    /// Calls `send` for each watch that is due; it returns whether it sent a notification. All
    /// watch ids are below `end`. `is_complete` is false while an expired key has no event yet.
    pub fn send(
        &mut self,
        now: Instant,
        live: LogIndex,
        is_complete: bool,
        end: usize,
        mut send: impl FnMut(usize) -> bool,
    ) {
        if is_complete {
            for id in self.caught_up.drain(..) {
                send(id);
            }
        } else if !self.caught_up.is_empty() {
            // Defer these notifications to a full round.
            self.caught_up.clear();
            self.confirmed = LogIndex(0);
        }
        if self.confirmed == live || now < self.at {
            return;
        }
        self.at = now.after(SLICE_INTERVAL);
        if !is_complete {
            return;
        }
        if self.next == 0 {
            self.round_index = live;
        }
        let entries = live.0.saturating_sub(std::mem::replace(&mut self.slice_index, live).0);
        let is_busy = self.next > 0 && entries >= BUSY_ENTRIES;
        let sent_max = if is_busy { BUSY_SLICE_WATCHES } else { SLICE_WATCHES };
        let mut sent = 0;
        while self.next < end && sent < sent_max {
            sent += usize::from(send(self.next));
            self.next += 1;
        }
        if self.next >= end {
            self.next = 0;
            self.confirmed = self.round_index;
            self.at = now.after(INTERVAL);
        }
    }

    /// Returns when the next notification is due.
    pub fn deadline(&self, live: LogIndex) -> Instant {
        if self.confirmed == live { Instant::NEVER } else { self.at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_takes_longer_for_a_round_and_skips_no_watch() {
        for (entries_a_slice, slices) in [(1, 3), (1000, 11)] {
            let (mut progress, mut confirmed) = (Progress::default(), Vec::new());
            for slice in 1..=slices {
                assert!(confirmed.len() < 300);
                let live = LogIndex(slice * entries_a_slice);
                progress.send(progress.deadline(live), live, true, 300, |id| {
                    confirmed.push(id);
                    true
                });
            }
            assert!(confirmed.into_iter().eq(0..300));
        }
    }
}
