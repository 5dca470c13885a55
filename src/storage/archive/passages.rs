//! Finds the version of a time in a history whose log time has gone back.
//!
//! After a step back, either the clock before it or the one after it was wrong, and log time has
//! also jumped forward by at least as much. The log does not distinguish that jump from an idle
//! period, so a time is restored only if no reading of the log gives another version.

use std::ops::ControlFlow;

use kvorum_core::LogEnd;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::error::ArchiveError;
use super::point::{Point, Span};
use super::range::Range;

/// The change of log time from one batch to the next.
#[derive(Clone, Copy)]
struct Interval {
    /// The last entry before it.
    index: LogIndex,
    from: LogTimeMs,
    to: LogTimeMs,
}

impl Interval {
    fn length_ms(&self) -> u64 {
        self.from.0.abs_diff(self.to.0)
    }

    fn passes(&self, time: LogTimeMs) -> bool {
        (self.from..self.to).contains(&time)
    }

    /// Whether this can be the forward jump that a `step` back undoes, or that undoes the step.
    fn may_undo(&self, step: &Interval) -> bool {
        let edge = if self.index < step.index { step.to } else { step.from };
        self.length_ms() >= step.length_ms() && self.passes(edge)
    }
}

impl Range {
    /// Returns the steps back of log time. Each starts a part.
    fn steps_back(&self) -> Vec<Interval> {
        let at_start = |Span { start, first_time, .. }| Interval {
            index: start.index,
            from: start.time,
            to: first_time,
        };
        let starts = self.parts.iter().map(|part| at_start(part.span));
        let mut steps = Vec::from_iter(starts.filter(|it| it.to < it.from));
        steps.dedup_by_key(|it| it.index);
        steps
    }

    /// Whether its log time goes back.
    pub(super) fn goes_back(&self) -> bool {
        !self.steps_back().is_empty()
    }

    /// Returns the forward intervals that pass a time, or are at least `long_ms` long.
    fn intervals(&self, time: LogTimeMs, long_ms: u64) -> Result<Vec<Interval>, ArchiveError> {
        let is_wanted =
            |it: &Interval| it.passes(time) || it.from < it.to && it.length_ms() >= long_ms;
        let mut found = Vec::new();
        for span in self.parts.iter().map(|part| part.span) {
            let from = span.start.time.min(span.first_time);
            if !is_wanted(&Interval { index: span.start.index, from, to: span.end.time }) {
                continue;
            }
            let (mut end, until) = (span.start, Some(Point::Version(span.end.index)));
            self.read(span.start, until, &mut Vec::new(), &mut |batch, _| {
                let next = LogEnd::of(batch.header());
                let interval = Interval { index: end.index, from: end.time, to: next.time };
                // The initial member list has no time.
                if end.time > LogTimeMs(0) && is_wanted(&interval) {
                    found.push(interval);
                }
                end = next;
                let is_before = end.index < span.end.index;
                if is_before { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        // The parts of several members overlap.
        found.sort_by_key(|it| it.index);
        found.dedup_by_key(|it| it.index);
        Ok(found)
    }

    /// Whether the range only seems to contain a time of a `later` one, because it ends after a
    /// jump of the clock over that time.
    pub(super) fn jumps_over(&self, time: LogTimeMs, later: &Range) -> bool {
        let step_ms = self.span.end.time.0.saturating_sub(later.span.first_time.0);
        let is_jump = |it: &Interval| it.length_ms() >= step_ms;
        self.intervals(time, u64::MAX).is_ok_and(|passages| passages.iter().all(is_jump))
    }

    /// Returns the versions that a time can mean, in ascending order, or `None` if log time never
    /// goes back. `first` is the first version that can be restored.
    pub(super) fn versions_at(
        &self,
        time: LogTimeMs,
        first: LogIndex,
    ) -> Result<Option<Vec<LogIndex>>, ArchiveError> {
        let steps = self.steps_back();
        let Some(step_ms) = steps.iter().map(Interval::length_ms).min() else { return Ok(None) };
        let mut intervals = self.intervals(time, step_ms)?;
        intervals.retain(|it| it.index >= first);
        let is_long = |it: &&Interval| it.length_ms() >= step_ms;
        let long = intervals.iter().filter(is_long).count();
        let passages = intervals.iter().filter(|it| it.passes(time));
        let at_end = (self.span.end.time == time).then_some(self.span.end.index);

        // Each step needs a jump, so without further long intervals, none of them is idle.
        let short = passages.clone().filter(|it| !is_long(it)).map(|it| it.index);
        let mut versions = Vec::from_iter(short.chain(at_end));
        if versions.is_empty() || long > steps.iter().filter(|it| it.index >= first).count() {
            for passage in passages.filter(is_long) {
                versions.push(passage.index);
                // The writes between a jump and its step have wrong times.
                versions.extend(steps.iter().filter(|it| passage.may_undo(it)).map(|it| it.index));
            }
        }
        // The range starts after this time, and the start is not known to be in the future.
        let start = self.bases.first().filter(|_| !self.is_complete()).map(|it| it.1.end.time);
        if versions.is_empty() || long > 0 && time < start.unwrap_or(self.span.first_time) {
            versions.push(first);
        }
        versions.retain(|version| *version >= first);
        versions.sort_unstable();
        versions.dedup();
        Ok(Some(versions))
    }
}
