//! The leader's work on a timeline besides uploads. A *survey* lists all its objects, looks for a
//! hole, and deletes the expired ones. A *brief* one lists only the newest objects. Both run
//! on their own thread, so that they never delay the log.

use std::sync::{Arc, OnceLock};

use kvorum_bucket::{Address, Bucket, Error, Object, PAGE_KEYS};
use kvorum_core::LogEnd;
use kvorum_protocol::LogIndex;

use super::names::{SEGMENTS, SegmentName, base_of, precedes};
use super::search::Tip;
use crate::archive::destination::CHECK_MS;
use crate::archive::error::ArchiveError;
use crate::archive::feed::Order;
use crate::archive::inventory::Base;
use crate::archive::retention::Retention;
use crate::{OnDemand, ThreadOptions};

/// A restore pays for each request, so a segment counts as at least this size. A trickle of writes
/// then causes a base after a few hours.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// The page size after a failed request. A server can be too slow for a full page.
const SMALL_PAGE_KEYS: usize = 100;

/// A brief survey follows this long after the last listing that has succeeded. It notices another
/// writer, or that the objects are gone.
const BRIEF_PAUSE_MS: u64 = 30_000;

/// This often, a brief survey also lists the segments that the latest state needs.
const LATEST_PAUSE_MS: u64 = 5 * 60_000;

/// The size of a timeline, and the schedule of its surveys.
pub(super) struct Maintenance {
    thread: OnDemand<(Job, Arc<OnceLock<Survey>>)>,
    running: Option<Running>,
    /// The time of the next full survey.
    due_at_ms: u64,
    /// The start of the last brief or successful survey, or else of the first one.
    checked_at_ms: Option<u64>,
    /// The start of the last brief survey that has listed the segments after the newest base.
    latest_at_ms: Option<u64>,
    /// Whether the unfinished uploads of former leaders have been aborted.
    has_aborted: bool,
    /// The first object of the last deletion.
    deleted: Option<String>,
    pub size: Size,
    /// The error of the last full survey.
    pub failure: Option<Arc<str>>,
    /// The error of a brief survey, until a listing succeeds.
    pub brief_failure: Option<Arc<str>>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    /// The size of all objects.
    pub bytes: u64,
    /// The work of replaying the segments after the newest base, in bytes.
    pub log_bytes: u64,
}

struct Running {
    result: Arc<OnceLock<Survey>>,
    at_ms: u64,
    /// The end of the timeline and its newest base at the start.
    end: Option<LogEnd>,
    base: Option<LogEnd>,
    is_brief: bool,
    aborts_uploads: bool,
    /// The segments that have been uploaded since.
    added: Size,
}

/// Batches that are missing between two objects of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Hole {
    pub start: LogEnd,
    pub end: LogEnd,
    /// The index after which the run starts.
    pub run: LogIndex,
}

/// The result of a survey, for the writer.
pub(super) struct Findings {
    pub is_brief: bool,
    /// Whether the newest objects are not those that the writer has uploaded.
    pub has_other_tip: bool,
    /// The newest hole.
    pub hole: Option<Hole>,
}

impl Maintenance {
    pub fn new() -> Maintenance {
        let run = |(job, result): (Job, Arc<OnceLock<Survey>>)| _ = result.set(job.run());
        Maintenance {
            thread: OnDemand::new(ThreadOptions::named("kvorum-survey"), run),
            running: None,
            due_at_ms: 0,
            checked_at_ms: None,
            latest_at_ms: None,
            has_aborted: false,
            deleted: None,
            size: Size::default(),
            failure: None,
            brief_failure: None,
        }
    }

    /// Forgets the timeline, because the node is not its leader.
    pub fn reset(&mut self) {
        self.thread.clear();
        (self.running, self.deleted, self.failure) = (None, None, None);
        (self.has_aborted, self.size) = (false, Size::default());
        (self.due_at_ms, self.checked_at_ms, self.brief_failure) = (0, None, None);
    }

    /// Whether a survey would abort an upload in parts that starts now.
    pub fn is_aborting(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.aborts_uploads)
    }

    pub fn add_segment(&mut self, tip: &Tip, segment: &SegmentName, bytes: u64) {
        self.size.add_segment(tip, segment, bytes);
        self.running.iter_mut().for_each(|it| it.added.add_segment(tip, segment, bytes));
    }

    pub fn add_base(&mut self, base: &Base) {
        self.size = Size { bytes: self.size.bytes.saturating_add(base.info.bytes), log_bytes: 0 };
        // The survey that aborts uploads must come before the next base.
        if !self.has_aborted {
            self.hasten();
        }
    }

    /// Makes the next full survey due.
    pub fn hasten(&mut self) {
        self.due_at_ms = 0;
    }

    /// Starts a survey if one is due.
    pub fn start(&mut self, bucket: &Bucket, tip: &Tip, order: &Order, retention: &Retention) {
        if self.running.is_some() || tip.base.is_none() {
            return;
        }
        let checked_at_ms = *self.checked_at_ms.get_or_insert(order.now_ms);
        // A run without a base is about to get one, whose upload must go on.
        let aborts_uploads = !self.has_aborted && tip.has_history();
        let is_brief = !aborts_uploads && order.has_passed(BRIEF_PAUSE_MS, Some(checked_at_ms));
        if !is_brief && order.now_ms < self.due_at_ms {
            return;
        }
        self.has_aborted |= aborts_uploads;
        let checks_latest = is_brief && order.has_passed(LATEST_PAUSE_MS, self.latest_at_ms);
        if checks_latest {
            self.latest_at_ms = Some(order.now_ms);
        }
        let job = Job {
            bucket: bucket.clone(),
            tip: tip.clone(),
            retention: retention.clone(),
            is_brief,
            checks_latest,
            aborts_uploads,
            deleted: self.deleted.take_if(|_| !is_brief),
        };
        let result = Arc::new(OnceLock::new());
        self.thread.submit((job, Arc::clone(&result)));
        let (at_ms, end, base, added) = (order.now_ms, tip.end(), tip.base_end(), Size::default());
        self.running = Some(Running { result, at_ms, end, base, is_brief, aborts_uploads, added });
    }

    /// Returns the findings of a survey that has just succeeded, and schedules the next one.
    pub fn collect(&mut self, tip: &Tip, retention: &Retention) -> Option<Findings> {
        let running = self.running.take_if(|it| it.result.get().is_some())?;
        let survey = running.result.get()?;
        if running.is_brief || survey.listed.is_some() {
            self.checked_at_ms = Some(running.at_ms);
            self.brief_failure = survey.failure.clone().filter(|_| running.is_brief);
        }
        if !running.is_brief {
            match (&survey.failure, &self.failure) {
                (Some(error), None) => {
                    log::warn!("archiving continues, but expired objects stay: {error}");
                }
                (None, Some(_)) => log::info!("the archive's expired objects are deleted again"),
                _ => {}
            }
            self.failure.clone_from(&survey.failure);
            self.deleted.clone_from(&survey.deleted);
            // The pause grows with the listing, so that the cost per day is constant.
            let pages = survey.objects.div_ceil(PAGE_KEYS).max(1) as u64;
            self.due_at_ms = running.at_ms + pause_ms(retention) * pages;
        }
        let listed = survey.listed.as_ref()?;
        let has_same_base = tip.base_end() == running.base;
        if has_same_base && !running.is_brief {
            self.size = Size {
                bytes: listed.size.bytes.saturating_add(running.added.bytes),
                log_bytes: listed.size.log_bytes.saturating_add(running.added.log_bytes),
            };
        }
        // The listing may include uploads that have followed its start.
        let [before, end, now] =
            [running.end, listed.end, tip.end()].map(|it| it.map(|it| it.index));
        let has_own_end =
            [running.end, tip.end()].contains(&listed.end) || before < end && end < now;
        let has_other_tip =
            has_same_base && tip.has_history() && (listed.base != running.base || !has_own_end);
        Some(Findings { is_brief: running.is_brief, has_other_tip, hole: listed.hole })
    }
}

/// Returns the least time between full surveys.
pub(super) fn pause_ms(retention: &Retention) -> u64 {
    CHECK_MS.min(retention.period_ms / 4)
}

impl Size {
    fn add_segment(&mut self, tip: &Tip, segment: &SegmentName, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        if tip.base_end().is_none_or(|base| base.index <= segment.span.start.index) {
            self.log_bytes = self.log_bytes.saturating_add(bytes.max(SEGMENT_BYTES_MIN));
        }
    }
}

struct Job {
    bucket: Bucket,
    tip: Tip,
    retention: Retention,
    is_brief: bool,
    checks_latest: bool,
    aborts_uploads: bool,
    /// The first object of the last deletion.
    deleted: Option<String>,
}

#[derive(Default)]
struct Survey {
    /// The number of objects that were listed, even if a later request has failed.
    objects: usize,
    /// `None` if the listing has failed.
    listed: Option<Listed>,
    /// The first object that was deleted.
    deleted: Option<String>,
    failure: Option<Arc<str>>,
}

struct Listed {
    /// The end of the timeline and its newest base.
    end: Option<LogEnd>,
    base: Option<LogEnd>,
    hole: Option<Hole>,
    /// The size without the objects that have been deleted, or uploaded meanwhile.
    size: Size,
}

/// The objects of a timeline, newest first.
#[derive(Default)]
struct Objects {
    bases: Vec<(LogEnd, Object)>,
    segments: Vec<(SegmentName, Object)>,
}

impl Job {
    fn run(&self) -> Survey {
        if self.is_brief {
            return match self.run_brief() {
                Ok(listed) => Survey { listed: Some(listed), ..Survey::default() },
                Err(error) => {
                    Survey { failure: Some(error.to_string().into()), ..Survey::default() }
                }
            };
        }
        if self.aborts_uploads {
            // A former leader may have died during an upload. The permissions are optional.
            let _ = self.bucket.abort_uploads(&self.tip.directory);
        }
        let mut survey = Survey::default();
        let mut objects = match self.list(None, &mut survey.objects) {
            Ok(objects) => objects,
            Err(error) => return Survey { failure: Some(error.to_string().into()), ..survey },
        };
        let base = objects.bases.first().map(|(end, _)| *end);
        let end = self.end(objects.segments.first().map(|(it, _)| it.span.end), base);
        let expired = self.take_expired(&mut objects);
        let mut size = Size::default();
        for (segment, object) in &objects.segments {
            if self.tip.end().is_some_and(|end| segment.span.end.index <= end.index) {
                size.add_segment(&self.tip, segment, object.bytes);
            }
        }
        let first = expired.first().map(|object| object.name.clone());
        let mut left = &expired[..];
        match &first {
            Some(name) if self.deleted == first => {
                let address = self.tip.directory.join(name);
                let message = format!("{address} remains after its deletion; check the server");
                survey.failure = Some(message.into());
            }
            _ => {
                let deleted = delete(&self.bucket, &self.tip.directory, &mut left);
                survey.failure = deleted.err().map(|error| error.to_string().into());
            }
        }
        survey.deleted = first.filter(|_| left.len() < expired.len());
        let others = objects.bases.iter().map(|(_, object)| object).chain(left);
        size.bytes = others.fold(size.bytes, |bytes, object| bytes.saturating_add(object.bytes));
        let bases = Vec::from_iter(objects.bases.iter().map(|(end, _)| *end));
        let hole = self.find_hole(&bases, &objects.segments);
        Survey { listed: Some(Listed { end, base, hole, size }), ..survey }
    }

    fn run_brief(&self) -> Result<Listed, ArchiveError> {
        let mut tip = self.tip.clone();
        tip.read(&self.bucket, LogIndex(0))?;
        let base = tip.base_end();
        // A full survey reports a server that fails long listings.
        let hole = base.filter(|_| self.checks_latest).and_then(|base| {
            self.find_hole(&[base], &self.list(Some(base.index), &mut 0).ok()?.segments)
        });
        Ok(Listed { end: self.end(tip.end(), base), base, hole, size: Size::default() })
    }

    /// Returns the end of a timeline, given its newest segment and base. After a gap, a run is only
    /// a base until the next write.
    fn end(&self, last: Option<LogEnd>, base: Option<LogEnd>) -> Option<LogEnd> {
        let is_base_only =
            base == self.tip.end() && last.map(|it| it.index) < base.map(|it| it.index);
        if is_base_only { base } else { last }
    }

    /// Lists all objects, or only the segments back to the index `since`.
    fn list(&self, since: Option<LogIndex>, count: &mut usize) -> Result<Objects, Error> {
        let Tip { directory, timeline, .. } = &self.tip;
        let (mut objects, mut after) = (Objects::default(), SEGMENTS.to_owned());
        let (mut page_keys, kind) = (PAGE_KEYS, since.map_or("", |_| SEGMENTS));
        loop {
            let mut page = match self.bucket.list(directory, kind, Some(&after), page_keys) {
                Err(_) if page_keys > SMALL_PAGE_KEYS => {
                    page_keys = SMALL_PAGE_KEYS;
                    continue;
                }
                page => page?,
            };
            // A server that repeats a page must not keep the survey going.
            page.retain(|object| object.name > after);
            *count += page.len();
            let next = page.get(page_keys - 1).map(|last| last.name.clone());
            for object in page {
                if let Some(segment) = SegmentName::decode(&object.name) {
                    objects.segments.push((segment, object));
                } else if let Some(base) = base_of(&object, directory, timeline.cluster) {
                    objects.bases.push((base.end, object));
                }
            }
            let oldest = objects.segments.last().map(|(it, _)| it.span.end.index);
            let is_enough = since.zip(oldest).is_some_and(|(since, oldest)| oldest <= since);
            let Some(next) = next.filter(|_| !is_enough) else { return Ok(objects) };
            after = next;
        }
    }

    /// Removes and returns the objects before the newest expired base. The bases come first, so
    /// that each remaining one keeps its log if the deletion stops.
    fn take_expired(&self, objects: &mut Objects) -> Vec<Object> {
        let last = self.tip.end().unwrap_or_default().index;
        let ends = objects.bases.iter().map(|(end, _)| *end);
        let expired = ends.filter(|end| end.index <= last && self.retention.has_expired(end));
        let kept = expired.map(|end| end.index).max().unwrap_or_default();
        let bases = objects.bases.extract_if(.., |(end, _)| end.index < kept);
        // The segment that ends at the base stays, because it may be the last one.
        let segments = objects.segments.extract_if(.., |(it, _)| it.span.end.index < kept);
        bases.map(|it| it.1).chain(segments.map(|it| it.1)).collect()
    }

    /// Follows the segments back from the end. Missing batches are a hole if a base of their run
    /// precedes them. Otherwise they have expired, or are a gap.
    fn find_hole(&self, bases: &[LogEnd], segments: &[(SegmentName, Object)]) -> Option<Hole> {
        let (mut run, mut end) = self.tip.run?;
        let hole = |run: LogIndex, earlier: LogEnd, end: LogEnd| {
            let base = *bases.iter().rfind(|base| base.index >= run)?;
            let start = if base.index > earlier.index { base } else { earlier };
            (start.index < end.index).then_some(Hole { start, end, run })
        };
        for (segment, _) in segments {
            if precedes(&segment.span.end, &end) {
                if let Some(hole) = hole(run, segment.span.end, end) {
                    return Some(hole);
                }
                (run, end) = (segment.run, segment.span.start);
            }
        }
        hole(run, LogEnd::default(), end)
    }
}

/// Deletes objects in order. After an error, `left` has the remaining ones.
fn delete(bucket: &Bucket, directory: &Address, left: &mut &[Object]) -> Result<(), Error> {
    while !left.is_empty() {
        *left = &left[bucket.delete(directory, &left[..left.len().min(PAGE_KEYS)])?..];
    }
    Ok(())
}
