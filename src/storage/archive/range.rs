//! An unbroken part of one cluster's history, put together from the files of several members.

use std::ops::ControlFlow;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId, LogIndex, LogTimeMs};

use super::error::ArchiveError;
use super::inventory::Base;
use super::part::{BaseFile, Part, Prefetch};
use super::point::{Coverage, Point, Span, Timeline, continues};
use super::segment::Visit;

/// An unbroken part of one cluster's history.
pub struct Range {
    /// The cluster.
    pub cluster: ClusterId,
    /// The timeline, if some of the history is in a bucket.
    timeline: Option<Timeline>,
    /// For a base without any batches, `start` and `end` are equal.
    pub(super) span: Span,
    /// Sorted by their starts. They may overlap.
    pub(super) parts: Vec<Part>,
    /// The bases within the span, oldest first.
    pub(super) bases: Vec<(BaseFile, Base)>,
}

impl Range {
    /// Joins parts and bases into ranges, oldest first.
    ///
    /// A cluster that is created again with the same members has the same ID, and uses the same
    /// indexes. Its log times tell the two histories apart, and reading checks the checksum chain.
    pub(super) fn join(mut parts: Vec<Part>, mut bases: Vec<(BaseFile, Base)>) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        // The initial member list alone has no time, and is no history.
        parts.retain(|part| part.span.first_time > LogTimeMs(0));
        parts.sort_by_key(|part| part.span.start.index);
        for part in parts {
            let (cluster, timeline, span) = (part.cluster, part.timeline(), part.span);
            match ranges
                .iter_mut()
                .find(|range| range.is_of(cluster, timeline) && range.meets(&span))
            {
                Some(range) => {
                    range.timeline = range.timeline.or(timeline);
                    if span.end.index > range.span.end.index {
                        range.span.end = span.end;
                    }
                    range.parts.push(part);
                }
                None => ranges.push(Range {
                    cluster,
                    timeline,
                    span,
                    parts: vec![part],
                    bases: Vec::new(),
                }),
            }
        }
        bases.sort_by_key(|(_, base)| base.end.index);
        for (file, base) in bases {
            let (cluster, timeline) = (base.cluster, file.timeline());
            let contains = |range: &Range| range.is_of(cluster, timeline) && range.contains(&base);
            if !ranges.iter().any(contains) {
                let span = Span { start: base.end, first_time: base.end.time, end: base.end };
                ranges.push(Range {
                    cluster,
                    timeline,
                    span,
                    parts: Vec::new(),
                    bases: Vec::new(),
                });
            }
            for range in ranges.iter_mut().filter(|range| contains(range)) {
                range.bases.push((file.clone(), base.clone()));
            }
        }
        ranges.sort_by_key(|range| (range.span.first_time, range.span.start.index));
        ranges
    }

    /// Two timelines may overlap in indexes and times, and still differ.
    fn is_of(&self, cluster: ClusterId, timeline: Option<Timeline>) -> bool {
        self.cluster == cluster
            && self.timeline.zip(timeline).is_none_or(|(own, other)| own == other)
    }

    /// Whether batches that do not start before this range continue or overlap it.
    fn meets(&self, other: &Span) -> bool {
        let own = &self.span;
        other.start == own.end
            || other.start.index < own.end.index
                && other.first_time <= own.end.time
                && own.first_time <= other.end.time
    }

    fn contains(&self, base: &Base) -> bool {
        let (Span { start, first_time, end }, at) = (self.span, base.end);
        let is_within = (start.index.next()..=end.index).contains(&at.index)
            && (first_time..=end.time).contains(&at.time);
        at == start || is_within
    }

    /// Whether the range starts with the cluster's first entry, and so needs no base.
    pub(super) fn is_complete(&self) -> bool {
        self.span.start.index == LogIndex(0)
    }

    /// Returns the points that can be restored; `None` if the range has no base.
    #[must_use]
    pub fn coverage(&self) -> Option<Coverage> {
        let first = match self.is_complete() {
            true => (LogIndex(1), self.span.first_time),
            false => self.bases.first().map(|(_, base)| (base.end.index, base.end.time))?,
        };
        let last = self.end();
        Some(Coverage { cluster: self.cluster, timeline: self.timeline, first, last })
    }

    /// Returns its timeline, if some of the history is in a bucket.
    #[must_use]
    pub fn timeline(&self) -> Option<Timeline> {
        self.timeline
    }

    /// Returns the position before its first batch, and the time of that batch.
    #[must_use]
    pub fn start(&self) -> (LogIndex, LogTimeMs) {
        (self.span.start.index, self.span.first_time)
    }

    /// Returns its last version and time, even if it has no base.
    #[must_use]
    pub fn end(&self) -> (LogIndex, LogTimeMs) {
        (self.span.end.index, self.span.end.time)
    }

    /// Whether this history has the last batch of another range, and therefore all its writes.
    #[must_use]
    pub fn includes_end_of(&self, other: &Range) -> bool {
        let (end, mut is_found) = (other.span.end, false);
        let mut compare = |batch: &Batch| {
            is_found = LogEnd::of(batch.header()) == end;
            let is_before = batch.header().last_index() < end.index;
            if is_before { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        self.cluster == other.cluster
            && (self.span.start.index..=self.span.end.index).contains(&end.index)
            && self.read_since(end.time, Some(Point::Version(end.index)), &mut compare).is_ok()
            && is_found
    }

    /// Passes the batches to `visit` in order, until it breaks. May omit those before `since`, and
    /// `visit` is expected to break after `until`.
    ///
    /// # Errors
    /// A file is damaged, and no other file has its batches.
    pub fn read_since(
        &self,
        since: LogTimeMs,
        until: Option<Point>,
        visit: &mut dyn FnMut(&Batch) -> ControlFlow<()>,
    ) -> Result<(), ArchiveError> {
        let starts = self.parts.iter().map(|part| part.span.start);
        let start = starts.take_while(|start| start.time < since).last();
        self.read(start.unwrap_or(self.span.start), until, &mut Vec::new(), &mut |it, _| visit(it))
    }

    /// Passes the batches after `end` to `visit` in order, until it breaks. Adds to `avoided` the
    /// errors of the files that other files have replaced.
    pub(super) fn read(
        &self,
        mut end: LogEnd,
        until: Option<Point>,
        avoided: &mut Vec<ArchiveError>,
        visit: Visit<'_>,
    ) -> Result<(), ArchiveError> {
        let (mut errors, mut prefetch) = (Vec::new(), Prefetch::new(&self.parts, until));
        for (at, part) in self.parts.iter().enumerate() {
            if part.span.end.index <= end.index || part.span.start.index > end.index {
                continue;
            }
            // No batch of this part is wanted, so it need not be downloaded.
            if until.is_some_and(|point| !point.includes(end.index.next(), part.span.first_time)) {
                avoided.append(&mut errors);
                return Ok(());
            }
            let mut flow = ControlFlow::Continue(());
            let result = prefetch.read(at, &mut |batch, checkpoint| {
                if batch.header().last_index() <= end.index {
                    return ControlFlow::Continue(());
                }
                if !continues(&end, batch.header()) {
                    return ControlFlow::Break(());
                }
                end = LogEnd::of(batch.header());
                flow = visit(batch, checkpoint);
                flow
            });
            if flow.is_break() {
                avoided.append(&mut errors);
                return Ok(());
            }
            if end.index < part.span.end.index {
                errors.push(result.err().unwrap_or_else(|| part.mismatch(&end)));
            }
        }
        if end.index < self.span.end.index {
            return Err(errors.pop().expect("the parts cover the span"));
        }
        avoided.append(&mut errors);
        Ok(())
    }
}
