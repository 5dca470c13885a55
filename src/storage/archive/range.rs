//! An unbroken part of one cluster's history, put together from the files of several members.

use std::ops::ControlFlow;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId, LogIndex, LogTimeMs};

use super::error::ArchiveError;
use super::inventory::Base;
use super::part::{BaseFile, Part, Prefetch, Source};
use super::point::{Coverage, Point, Span, Timeline, continues};
use super::segment::Visit;

/// An unbroken part of one cluster's history.
pub struct Range {
    /// The cluster.
    pub cluster: ClusterId,
    /// The timeline, if some of the history is in a bucket.
    timeline: Option<Timeline>,
    /// The directories of its files.
    sources: Vec<Source>,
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
    /// A cluster that is created again with the same members has the same ID, and so has a copy of
    /// a store. Only the checksum chain tells their histories apart. If a checksum cannot be read,
    /// they stay apart, and `errors` gets the cause.
    pub(super) fn join(
        parts: Vec<Part>,
        mut bases: Vec<(BaseFile, Base)>,
        errors: &mut Vec<ArchiveError>,
    ) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        for mut chain in Range::chains(parts) {
            if let Some(range) = ranges.iter_mut().find(|range| range.agrees_with(&chain, errors)) {
                range.merge(chain);
            } else {
                if let Some(trunk) = ranges.iter().find(|range| range.has_branch(&chain)) {
                    chain.inherit(trunk);
                }
                ranges.push(chain);
            }
        }
        bases.sort_by_key(|(_, base)| base.end.index);
        for (file, base) in bases {
            let (cluster, timeline, at) = (base.cluster, file.timeline(), base.end);
            let fits = |range: &&mut Range| {
                range.is_of(cluster, timeline)
                    && (range.has_boundary(&at) || range.part_around(&at).is_some())
            };
            let mut owners = Vec::from_iter(ranges.iter_mut().filter(fits));
            if !matches!(&owners[..], [only] if only.sources.contains(&file.source())) {
                owners.retain(|range| range.may_have(&at, errors));
            }
            owners.iter_mut().for_each(|range| range.bases.push((file.clone(), base.clone())));
            if owners.is_empty() {
                let span = Span { start: at, first_time: at.time, end: at };
                let (sources, bases) = (vec![file.source()], vec![(file, base)]);
                ranges.push(Range { cluster, timeline, sources, span, parts: Vec::new(), bases });
            }
        }
        ranges.sort_by_key(|range| (range.span.first_time, range.span.start.index));
        ranges
    }

    /// Links the parts of each directory whose ends meet, in the order of their starts.
    fn chains(mut parts: Vec<Part>) -> Vec<Range> {
        let mut chains: Vec<Range> = Vec::new();
        // The initial member list alone has no time, and is no history.
        parts.retain(|part| part.span.first_time > LogTimeMs(0));
        parts.sort_by_key(|part| part.span.start.index);
        for part in parts {
            let (cluster, timeline, span) = (part.cluster, part.timeline(), part.span);
            let key = (cluster, part.source(), span.start);
            match chains.iter_mut().rfind(|it| (it.cluster, it.sources[0], it.span.end) == key) {
                Some(chain) => {
                    chain.span.end = span.end;
                    chain.parts.push(part);
                }
                None => {
                    let (sources, parts) = (vec![part.source()], vec![part]);
                    chains.push(Range {
                        cluster,
                        timeline,
                        sources,
                        span,
                        parts,
                        bases: Vec::new(),
                    });
                }
            }
        }
        chains
    }

    /// Two timelines stay apart even while they are equal, because each has its own writer.
    fn is_of(&self, cluster: ClusterId, timeline: Option<Timeline>) -> bool {
        self.cluster == cluster
            && self.timeline.zip(timeline).is_none_or(|(own, other)| own == other)
    }

    /// Whether a chain that does not start before this range belongs to its history. The checksum
    /// at the earlier end covers all that they share.
    fn agrees_with(&self, chain: &Range, errors: &mut Vec<ArchiveError>) -> bool {
        let is_longer = chain.span.end.index > self.span.end.index;
        let (longer, end) = if is_longer { (chain, self.span.end) } else { (self, chain.span.end) };
        self.is_of(chain.cluster, chain.timeline) && longer.may_have(&end, errors)
    }

    fn merge(&mut self, mut chain: Range) {
        self.timeline = self.timeline.or(chain.timeline);
        if chain.span.end.index > self.span.end.index {
            self.span.end = chain.span.end;
        }
        self.sources.append(&mut chain.sources);
        self.parts.append(&mut chain.parts);
        self.parts.sort_by_key(|part| part.span.start.index);
    }

    /// Whether a chain of another history starts within this range, in the same directory.
    fn has_branch(&self, chain: &Range) -> bool {
        self.shares_source_with(chain) && self.has_boundary(&chain.span.start)
    }

    /// Adds the parts that precede a branch.
    fn inherit(&mut self, trunk: &Range) {
        let mut shared = Vec::new();
        for part in trunk.parts.iter().rev() {
            if part.span.end == self.span.start {
                self.span = Span { end: self.span.end, ..part.span };
                shared.push(part.clone());
            }
        }
        self.parts.splice(..0, shared.into_iter().rev());
    }

    fn shares_source_with(&self, other: &Range) -> bool {
        self.cluster == other.cluster && self.sources.iter().any(|it| other.sources.contains(it))
    }

    fn has_boundary(&self, at: &LogEnd) -> bool {
        self.span.start == *at || self.parts.iter().any(|part| part.span.end == *at)
    }

    fn part_around(&self, at: &LogEnd) -> Option<&Part> {
        self.parts.iter().find(|part| part.span.brackets(at))
    }

    /// Whether this history has the position. Reads at most the part around it.
    fn has(&self, at: &LogEnd) -> Result<bool, ArchiveError> {
        let mut is_found = self.has_boundary(at);
        if let Some(part) = self.part_around(at).filter(|_| !is_found) {
            let until = Some(Point::Version(at.index));
            self.read(part.span.start, until, &mut Vec::new(), &mut |batch, _| {
                is_found = LogEnd::of(batch.header()) == *at;
                let is_before = batch.header().last_index() < at.index;
                if is_before { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        Ok(is_found)
    }

    /// Like `has`, but also true if the part is damaged there, because reading checks the rest.
    fn may_have(&self, at: &LogEnd, errors: &mut Vec<ArchiveError>) -> bool {
        match self.has(at) {
            Ok(is_found) => is_found,
            Err(ArchiveError::Damaged { .. }) => true,
            Err(ArchiveError::Wal(error)) if error.is_damage() => true,
            Err(error) => {
                errors.push(error);
                false
            }
        }
    }

    /// Whether the range only skips versions up to a time, as a restored cluster does before its
    /// first entry. Such batches keep the log time of the base.
    pub(super) fn only_skips_until(&self, time: LogTimeMs) -> bool {
        let Span { start, first_time, .. } = self.span;
        let mut skips = false;
        if first_time == start.time {
            // The replay reports an error.
            _ = self.read(start, Some(Point::Time(time)), &mut Vec::new(), &mut |batch, _| {
                skips = batch.is_gap() || skips && batch.header().log_time > time;
                if batch.is_gap() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
        }
        skips
    }

    /// Whether a restored cluster has skipped a version before its first entry.
    pub(super) fn skips(&self, version: LogIndex) -> bool {
        let Span { start, first_time, .. } = self.span;
        let mut skips = false;
        if first_time == start.time && version > start.index {
            // The replay reports an error.
            _ = self.read(
                start,
                Some(Point::Version(version)),
                &mut Vec::new(),
                &mut |batch, _| {
                    skips = batch.is_gap() && version < batch.header().last_index();
                    if batch.is_gap() && !skips {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                },
            );
        }
        skips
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
        // The first base may be from a moment at which the clock was ahead.
        let later = self.parts.iter().filter(|part| part.span.start.index >= first.0);
        let first = (first.0, later.map(|part| part.span.first_time).fold(first.1, Ord::min));
        let last = self.end();
        Some(Coverage { cluster: self.cluster, timeline: self.timeline, first, last })
    }

    /// Returns its timeline, if some of the history is in a bucket.
    #[must_use]
    pub fn timeline(&self) -> Option<Timeline> {
        self.timeline
    }

    /// Returns its last version and time, even if it has no base.
    #[must_use]
    pub fn end(&self) -> (LogIndex, LogTimeMs) {
        (self.span.end.index, self.span.end.time)
    }

    /// Whether this range continues an earlier one of its store, after a gap.
    #[must_use]
    pub fn succeeds(&self, earlier: &Range) -> bool {
        let (own, end) = (&self.span, earlier.span.end);
        let is_later = self.is_of(earlier.cluster, earlier.timeline) && end.time <= own.first_time;
        end.index < own.start.index && (self.shares_source_with(earlier) || is_later)
    }

    /// Whether the other range is only the beginning of this history.
    #[must_use]
    pub fn extends(&self, other: &Range) -> bool {
        self.cluster == other.cluster && self.has(&other.span.end).unwrap_or(false)
    }

    /// Whether the other range is a beginning that a leader has left in a timeline when it was
    /// deposed. With a base, it can also be a store that has stayed behind its copy.
    #[must_use]
    pub fn supersedes(&self, other: &Range) -> bool {
        other.bases.is_empty() && self.extends(other)
    }

    /// Whether the other range is a second history of this cluster from the same period.
    pub(super) fn competes_with(&self, other: &Range) -> bool {
        let reaches =
            |a: &Span, b: &Span| a.end.index >= b.start.index && a.end.time >= b.first_time;
        self.cluster == other.cluster
            && !other.bases.is_empty()
            && reaches(&self.span, &other.span)
            && reaches(&other.span, &self.span)
    }

    /// Passes the batches to `visit` in order, until it breaks. May omit those before `since`, and
    /// those after `until`.
    ///
    /// # Errors
    /// A file is damaged, and no other file has its batches.
    pub fn read_since(
        &self,
        since: LogTimeMs,
        until: Option<Point>,
        visit: &mut dyn FnMut(&Batch) -> ControlFlow<()>,
    ) -> Result<(), ArchiveError> {
        let until = until.filter(|_| !self.goes_back());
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
