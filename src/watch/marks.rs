//! When watchers are told that they have heard everything up to an entry: when they have caught up,
//! and then about once a second while there are new entries. So who comes back later need not begin
//! at an old one, although his keys have not changed for long.

use std::time::Duration;

use kvorum_protocol::LogIndex;

use crate::core::Instant;

/// Between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// A round of many is told in slices: 2000 marks a second take about 3 % of a processor.
const SLICE_MARKS: usize = 100;
const SLICE_INTERVAL: Duration = Duration::from_millis(50);

/// After so many entries between two slices the node is busy, and a slice is smaller.
const BUSY_ENTRIES: u64 = 500;
const BUSY_SLICE_MARKS: usize = 20;

/// The rounds in which marks are told.
#[derive(Default)]
pub struct Marks {
    /// Who has just caught up.
    owed: Vec<usize>,
    /// Everybody has a mark for this entry, or a later one.
    told: LogIndex,
    /// The last entry when the round began.
    begun: LogIndex,
    /// Who comes next in it; 0 between two rounds.
    next: usize,
    /// The last entry at the last slice.
    sliced: LogIndex,
    /// When it goes on, or the next one begins.
    at: Instant,
}

impl Marks {
    /// This watch has caught up.
    pub fn owe(&mut self, id: usize) {
        self.owed.push(id);
    }

    /// Tells those whose turn it is: calls `tell` for each, which answers whether it needed a mark.
    /// All of them have a number below `end`.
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
            // They are told in a round of all.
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

    /// When there is something to tell although nothing happens.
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
