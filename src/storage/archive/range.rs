//! An unbroken part of one cluster's history, put together from the files of several members.

use std::ops::ControlFlow;
use std::sync::Arc;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId, LogIndex, LogTimeMs};

use super::error::ArchiveError;
use super::inventory::Base;
use super::point::{Coverage, Span, continues};
use super::segment::{Segment, segment_name};
use crate::disk::Disk;
use crate::wal;

/// Consecutive committed batches in one directory.
pub(super) struct Part {
    pub disk: Arc<dyn Disk>,
    pub cluster: ClusterId,
    pub span: Span,
    /// `None` if the batches are in a data directory's write-ahead log.
    pub segment: Option<Segment>,
}

impl Part {
    /// Passes at least the part's batches to `visit`, until it breaks.
    pub fn read(
        &self,
        visit: &mut dyn FnMut(&Batch) -> ControlFlow<()>,
    ) -> Result<(), ArchiveError> {
        if let Some(segment) = &self.segment {
            return segment.read(&*self.disk, visit);
        }
        let mut visit_own = |_: &LogEnd, batch: &Batch| {
            visit(batch)?;
            match batch.header().last_index() < self.span.end.index {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        let Some(rest) = wal::read_committed(&*self.disk, &mut visit_own) else { return Ok(()) };
        // The part includes this tail if the node is the only voter.
        match rest.uncommitted.iter().try_for_each(|(start, batch)| visit_own(start, batch)) {
            ControlFlow::Break(()) => Ok(()),
            ControlFlow::Continue(()) => rest.damage.map_or(Ok(()), |damage| Err(damage.into())),
        }
    }

    /// Returns the error for a part that has no batch after `end`, although its span does.
    fn mismatch(&self, end: &LogEnd) -> ArchiveError {
        let name = self.segment.map(|segment| segment_name(segment.sequence));
        let path = self.disk.path(&name.unwrap_or_default());
        let fault = format!("it does not continue the history after version {}", end.index);
        ArchiveError::Damaged { path, offset: 0, fault }
    }
}

/// An unbroken part of one cluster's history.
pub struct Range {
    /// The cluster.
    pub cluster: ClusterId,
    /// For a base without any batches, `start` and `end` are equal.
    pub(super) span: Span,
    /// Sorted by their starts. They may overlap.
    pub(super) parts: Vec<Part>,
    /// The bases within the span, oldest first.
    pub(super) bases: Vec<(Arc<dyn Disk>, Base)>,
}

impl Range {
    /// Joins parts and bases into ranges, oldest first.
    ///
    /// A cluster that is created again with the same members has the same ID, and uses the same
    /// indexes. Its log times tell the two histories apart, and reading checks the checksum chain.
    pub(super) fn join(mut parts: Vec<Part>, mut bases: Vec<(Arc<dyn Disk>, Base)>) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        // The initial member list alone has no time, and is no history.
        parts.retain(|part| part.span.first_time > LogTimeMs(0));
        parts.sort_by_key(|part| part.span.start.index);
        for part in parts {
            let (cluster, span) = (part.cluster, part.span);
            match ranges.iter_mut().find(|range| range.cluster == cluster && range.meets(&span)) {
                Some(range) => {
                    if span.end.index > range.span.end.index {
                        range.span.end = span.end;
                    }
                    range.parts.push(part);
                }
                None => ranges.push(Range { cluster, span, parts: vec![part], bases: Vec::new() }),
            }
        }
        bases.sort_by_key(|(_, base)| base.end.index);
        for (disk, base) in bases {
            if !ranges.iter().any(|range| range.contains(&base)) {
                let span = Span { start: base.end, first_time: base.end.time, end: base.end };
                let cluster = base.cluster;
                ranges.push(Range { cluster, span, parts: Vec::new(), bases: Vec::new() });
            }
            for range in ranges.iter_mut().filter(|range| range.contains(&base)) {
                range.bases.push((Arc::clone(&disk), base.clone()));
            }
        }
        ranges.sort_by_key(|range| (range.span.first_time, range.span.start.index));
        ranges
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
        base.cluster == self.cluster && (at == start || is_within)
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
        let last = (self.span.end.index, self.span.end.time);
        Some(Coverage { cluster: self.cluster, first, last })
    }

    /// Passes the batches to `visit` in order, until it breaks. May omit those before `since`.
    ///
    /// # Errors
    /// A file is damaged, and no other file has its batches.
    pub fn read_since(
        &self,
        since: LogTimeMs,
        visit: &mut dyn FnMut(&Batch) -> ControlFlow<()>,
    ) -> Result<(), ArchiveError> {
        let starts = self.parts.iter().map(|part| part.span.start);
        let start = starts.take_while(|start| start.time < since).last();
        self.read(start.unwrap_or(self.span.start), &mut Vec::new(), visit)
    }

    /// Passes the batches after `end` to `visit` in order, until it breaks. Adds to `avoided` the
    /// errors of the files that other files have replaced.
    pub(super) fn read(
        &self,
        mut end: LogEnd,
        avoided: &mut Vec<ArchiveError>,
        visit: &mut dyn FnMut(&Batch) -> ControlFlow<()>,
    ) -> Result<(), ArchiveError> {
        let mut errors = Vec::new();
        for part in &self.parts {
            if part.span.end.index <= end.index || part.span.start.index > end.index {
                continue;
            }
            let mut flow = ControlFlow::Continue(());
            let result = part.read(&mut |batch| {
                if batch.header().last_index() <= end.index {
                    return ControlFlow::Continue(());
                }
                if !continues(&end, batch.header()) {
                    return ControlFlow::Break(());
                }
                end = LogEnd::of(batch.header());
                flow = visit(batch);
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
