//! Measures the age of the archive's files in the node's running time.
//!
//! A wall clock can jump, and with fewer than three voters log time jumps with it. So the node
//! records how far the archive reached at which time of its monotonic clock.

use std::time::Duration;

use kvorum_core::LogEnd;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::feed::Order;

/// Files expire at most this fraction of the retention period late.
const MARKS_PER_PERIOD: u64 = 64;

/// The marks are saved this often. A crash loses the running time since, which only delays expiry.
const SAVE_PAUSE_MS_MAX: u64 = 10 * 60_000;

/// A former end of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The last index.
    pub index: LogIndex,
    /// Its log time.
    pub time: LogTimeMs,
    /// How long the node has run since.
    pub age_ms: u64,
}

/// The retention period, and the ages of the positions in the archive.
#[derive(Clone)]
pub(super) struct Retention {
    pub period_ms: u64,
    /// Oldest first.
    pub marks: Vec<Mark>,
    /// The monotonic time of the last order.
    now_ms: Option<u64>,
    /// The later of the wall clock and the log time.
    date_ms: u64,
    unsaved_ms: u64,
}

impl Retention {
    pub fn new(period: Duration, marks: Vec<Mark>) -> Retention {
        let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        Retention { period_ms, marks, now_ms: None, date_ms: 0, unsaved_ms: 0 }
    }

    /// Advances to the time of an order. Returns whether the marks should be saved.
    pub fn advance(&mut self, order: &Order) -> bool {
        let passed_ms = self.now_ms.replace(order.now_ms).map(|it| order.now_ms.saturating_sub(it));
        let passed_ms = passed_ms.unwrap_or(0);
        self.date_ms = order.wall_ms.max(order.committed.time.0);
        self.marks.iter_mut().for_each(|it| it.age_ms = it.age_ms.saturating_add(passed_ms));
        let expired = self.marks.iter().rposition(|mark| mark.age_ms >= self.period_ms);
        self.marks.drain(..expired.unwrap_or(0));
        self.unsaved_ms += passed_ms;
        let is_due = order.is_final || self.unsaved_ms >= SAVE_PAUSE_MS_MAX.min(self.period_ms / 4);
        if is_due {
            self.unsaved_ms = 0;
        }
        is_due
    }

    /// Records the end of the archive.
    pub fn note(&mut self, end: Option<LogEnd>) {
        let Some(LogEnd { index, time, .. }) = end else { return };
        // After a rollback, the higher indexes belong to entries that are still to come.
        self.marks.retain(|mark| mark.index <= index);
        let spacing_ms = self.period_ms / MARKS_PER_PERIOD;
        if self.marks.last().is_none_or(|last| last.index < index && last.age_ms >= spacing_ms) {
            self.marks.push(Mark { index, time, age_ms: 0 });
        }
    }

    /// Returns the least age of a position. Before the first mark only log times are known, as on
    /// a new member of a group.
    pub fn age_ms(&self, end: &LogEnd) -> u64 {
        match self.marks.iter().enumerate().find(|(_, mark)| mark.index >= end.index) {
            Some((0, first)) => {
                first.age_ms.saturating_add(first.time.0.saturating_sub(end.time.0))
            }
            Some((_, mark)) => mark.age_ms,
            None => 0,
        }
    }

    /// Whether a position is older than the retention period, both by its age and by the date.
    pub fn has_expired(&self, end: &LogEnd) -> bool {
        self.age_ms(end).min(self.date_ms.saturating_sub(end.time.0)) >= self.period_ms
    }
}
