//! Schedules progress notifications (*marks*), which confirm that a watch has seen everything up to
//! an entry. One is sent when a watch catches up, and then about once a second while there are new
//! entries. So a reconnecting client can resume from a recent version even if its keys have not
//! changed.

use std::time::Duration;

use kvorum_protocol::LogIndex;

use crate::core::Instant;

/// The interval between rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// A large round is sent in slices: 2000 marks per second take about 3 % of a core.
const SLICE_MARKS: usize = 100;
const SLICE_INTERVAL: Duration = Duration::from_millis(50);

/// After so many entries between two slices the node is busy, and a slice is smaller.
const BUSY_ENTRIES: u64 = 500;
const BUSY_SLICE_MARKS: usize = 20;

/// The state of the notification rounds.
#[derive(Default)]
pub struct Marks {
    /// Watches that have just caught up.
    owed: Vec<usize>,
    /// Every watch has a mark for this entry or a later one.
    told: LogIndex,
    /// The last entry when the round began.
    begun: LogIndex,
    /// The next watch in this round; 0 between rounds.
    next: usize,
    /// The last entry at the last slice.
    sliced: LogIndex,
    /// When the next slice or round is due.
    at: Instant,
}

impl Marks {
    /// Schedules a mark for a watch that has caught up.
    pub fn owe(&mut self, id: usize) {
        self.owed.push(id);
    }

    /// Calls `tell` for each watch that is due; it returns whether it sent a mark. All watch ids
    /// are below `end`.
    pub fn tell(
        &mut self,
        now: Instant,
        live: LogIndex,
        is_true: bool,
        end: usize,
        mut tell: impl FnMut(usize) -> bool,
    ) {
        if is_true {
            for id in self.owed.drain(..) {
                tell(id);
            }
        } else if !self.owed.is_empty() {
            // Defer these marks to a full round.
            self.owed.clear();
            self.told = LogIndex(0);
        }
        if self.told == live || now < self.at {
            return;
        }
        self.at = now.after(SLICE_INTERVAL);
        if !is_true {
            return;
        }
        if self.next == 0 {
            self.begun = live;
        }
        let entries = live.0.saturating_sub(std::mem::replace(&mut self.sliced, live).0);
        let is_busy = self.next > 0 && entries >= BUSY_ENTRIES;
        let marks_max = if is_busy { BUSY_SLICE_MARKS } else { SLICE_MARKS };
        let mut marks = 0;
        while self.next < end && marks < marks_max {
            marks += usize::from(tell(self.next));
            self.next += 1;
        }
        if self.next >= end {
            (self.next, self.told) = (0, self.begun);
            self.at = now.after(INTERVAL);
        }
    }

    /// Returns when the next mark is due.
    pub fn deadline(&self, live: LogIndex) -> Instant {
        if self.told == live { Instant::NEVER } else { self.at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_takes_longer_for_a_round_and_forgets_nobody() {
        for (entries_a_slice, slices) in [(1, 3), (1000, 11)] {
            let (mut marks, mut told) = (Marks::default(), Vec::new());
            for slice in 1..=slices {
                assert!(told.len() < 300);
                let live = LogIndex(slice * entries_a_slice);
                marks.tell(marks.deadline(live), live, true, 300, |id| {
                    told.push(id);
                    true
                });
            }
            assert!(told.into_iter().eq(0..300));
        }
    }
}
