//! A bucket as the archiver's destination. The leader uploads. The other members only list, to
//! learn which entries they need not keep.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use kvorum_bucket::{Address, Bucket, ErrorKind, Retries, Upload};
use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId, LogIndex, LogTimeMs, Term};

use super::maintenance::{Findings, Hole, Maintenance, pause_ms};
use super::names::{SegmentName, base_name};
use super::search::{Relation, Tip, other_tips};
use crate::archive::destination::{Anchor, BaseCopy, Destination, Permits};
use crate::archive::error::ArchiveError;
use crate::archive::feed::{Order, Progress, Role};
use crate::archive::inventory::Base;
use crate::archive::local::Local;
use crate::archive::point::{Checkpoint, Timeline, continues};
use crate::archive::retention::Retention;
use crate::archive::segment::Segment;

/// A follower lists the newest segment and base this often, while the group has writes.
const REFRESH_MS: u64 = 30_000;

/// A follower that has seen the bucket lag lists again after this time.
const LAGGING_REFRESH_MS: u64 = 5000;

/// A follower expects the last write in the bucket after the interval and this time.
const UPLOAD_MS: u64 = 1500;

/// A leader whose log is shorter than a timeline lists again after this time.
const AHEAD_PAUSE_MS: u64 = 1000;

/// Such a leader has a successor, and will soon step down, or else the timeline is that of a copy
/// of the store. After this time, it is the latter.
const AHEAD_MS_MAX: u64 = 10_000;

/// After this many losses in a row, uploading the objects again is no remedy. The pause before the
/// next base then doubles with each loss, this many times at most.
const LOSSES_MAX: u32 = 2;
const DOUBLINGS_MAX: u32 = 7;

/// The pause after an error in filling a hole.
const FILL_PAUSE_MS: u64 = 5000;

/// The archiver retries by itself, and reports the error meanwhile.
const RETRIES: Retries = Retries { patience: Duration::ZERO, report: |_| {} };

/// The settings of an archive in a bucket.
pub struct BucketConfig {
    /// The bucket and the prefix.
    pub address: Address,
    /// The least time between uploads of the log.
    pub interval: Duration,
    /// The last value of [`Progress::timeline`], also from before a restart.
    pub timeline: Option<u64>,
    /// Whether the store is a copy that has no timeline yet. It must not continue its original's.
    pub is_copy: bool,
    /// Returns a random ID for a new timeline.
    pub new_id: fn() -> u64,
}

/// A group's timeline in a bucket, as one member sees it.
pub(in crate::archive) struct SharedBucket {
    archive: Address,
    interval_ms: u64,
    /// The most log bytes per upload.
    write_bytes: usize,
    new_id: fn() -> u64,
    /// `None` until its settings are usable.
    bucket: Option<Bucket>,
    /// The timeline that is known or remembered to be the group's, or else an unused one.
    tip: Tip,
    /// The order of the last listing.
    listed: Option<Listed>,
    /// A run without a base is known to be unbroken only from this index on. Its earlier objects
    /// may have been deleted.
    unbroken_from: LogIndex,
    /// Whether the run has lost a part, until the archiver has counted that.
    has_new_gap: bool,
    /// How often the objects have vanished since a survey last found them.
    losses: u32,
    /// The time of the last of these losses.
    lost_at_ms: u64,
    /// The part of a hole that is still to be uploaded.
    hole: Option<Hole>,
    /// The time and the error of the last attempt to fill it.
    fill_failure: Option<(u64, Arc<str>)>,
    /// The hole that the last survey has found.
    last_hole: Option<Hole>,
    /// The end of the newest hole that cannot be filled. No run reaches across it.
    broken_at: LogIndex,
    /// Since when a timeline has been ahead of this writer's log.
    ahead_since: Option<u64>,
    /// The last entry, and since when it has been the last.
    quiet: (LogIndex, u64),
    /// The start of the last upload, and the entry that it has to reach.
    upload: Option<(u64, LogIndex)>,
    /// Whether the group has had restorable objects, so that a new timeline leaves a gap.
    has_history: bool,
    /// See [`BucketConfig::is_copy`].
    is_copy: bool,
    maintenance: Maintenance,
}

#[derive(Clone, Copy)]
struct Listed {
    at_ms: u64,
    /// The term, if the node was a writer.
    term: Option<Term>,
    /// The log time of the last committed batch.
    time: LogTimeMs,
    /// Whether a survey has found other objects since.
    is_outdated: bool,
}

impl SharedBucket {
    pub fn new(config: BucketConfig, cluster: ClusterId, write_bytes: usize) -> SharedBucket {
        let timeline = Timeline { cluster, id: config.timeline.unwrap_or_else(config.new_id) };
        SharedBucket {
            tip: Tip::empty(&config.address, timeline),
            has_history: config.timeline.is_some(),
            is_copy: config.is_copy,
            archive: config.address,
            interval_ms: u64::try_from(config.interval.as_millis()).unwrap_or(u64::MAX),
            write_bytes,
            new_id: config.new_id,
            bucket: None,
            listed: None,
            unbroken_from: LogIndex(0),
            has_new_gap: false,
            losses: 0,
            lost_at_ms: 0,
            hole: None,
            fill_failure: None,
            last_hole: None,
            broken_at: LogIndex(0),
            ahead_since: None,
            quiet: (LogIndex(0), 0),
            upload: None,
            maintenance: Maintenance::new(),
        }
    }

    fn bucket(&self) -> &Bucket {
        self.bucket.as_ref().expect("the destination is prepared")
    }

    fn end_index(&self) -> LogIndex {
        self.tip.end().map_or(LogIndex(0), |end| end.index)
    }

    /// Whether a writer uploads now: once per interval, up to the entry that was the last then.
    fn is_upload_due(&self, order: &Order) -> bool {
        let Some((at_ms, goal)) = self.upload else { return true };
        order.is_final || self.end_index() < goal || order.has_passed(self.interval_ms, Some(at_ms))
    }

    /// A writer that knows its timeline leaves the listings to its surveys.
    fn is_listing_due(&self, order: &Order, term: Option<Term>) -> bool {
        let Some(listed) = self.listed else { return true };
        let has_passed = |ms| order.has_passed(ms, Some(listed.at_ms));
        if term.is_some() {
            return term != listed.term
                || listed.is_outdated
                || self.ahead_since.is_some() && has_passed(AHEAD_PAUSE_MS);
        }
        let lag_ms = self.tip.end().map(|end| listed.time.0.saturating_sub(end.time.0));
        let is_lagging = lag_ms.is_some_and(|ms| ms > REFRESH_MS);
        let uploaded_at = self.quiet.1 + self.interval_ms + UPLOAD_MS;
        let is_expected = listed.at_ms < uploaded_at && uploaded_at <= order.now_ms;
        let delays_compaction = self.tip.end().is_some_and(|end| end.index < order.snapshot);
        let pause_ms = match (delays_compaction, is_lagging) {
            (true, _) => 0,
            (false, true) => LAGGING_REFRESH_MS,
            (false, false) => REFRESH_MS,
        };
        self.tip.restorable().is_none_or(|end| end.index < order.last())
            && (is_expected || has_passed(pause_ms.max(self.interval_ms)))
    }

    /// Lists the tip of the group's timeline. Returns whether it is the same timeline as before.
    fn refresh(
        &mut self,
        order: &Order,
        local: &mut Local,
        term: Option<Term>,
    ) -> Result<bool, ArchiveError> {
        let (bucket, before) = (self.bucket().clone(), self.tip.end());
        let is_continuing =
            self.listed.is_some_and(|it| it.term == term) && self.ahead_since.is_none();
        self.has_history |= self.tip.has_history();
        self.is_copy &= !self.has_history;
        let mut tip = self.tip.clone();
        tip.read(&bucket, order.floor)?;
        let [former_base, base] = [&self.tip, &tip].map(|it| it.base_end().map(|end| end.index));
        if self.tip.has_history() && !tip.has_history() && base < former_base {
            log::warn!(
                "the snapshot in {} has been deleted; the leader replaces it",
                tip.directory
            );
            // Without any object, the archiver counts the gap when it starts a run.
            self.has_new_gap |= tip.run.is_some();
            (self.losses, self.lost_at_ms) = (self.losses + 1, order.now_ms);
        }
        let is_unchanged = is_continuing && before.is_some() && tip.end() == before;
        let mut relation = match term {
            Some(_) if is_unchanged => Relation::Own,
            _ => tip.relation(order, local)?,
        };
        // A timeline that does not grow may have been left for another one.
        let is_complete = tip.end().is_some_and(|end| end.index >= order.last());
        let is_live = is_continuing && is_unchanged == term.is_some();
        if !self.is_copy && (relation != Relation::Own || !(is_live || is_complete)) {
            for other in other_tips(&bucket, &self.archive, tip.timeline, order.floor)? {
                let its = other.relation(order, local)?;
                self.has_history |= its == Relation::Unknown && other.has_history();
                if its == Relation::Foreign && order.role == Role::Leader && tip.run.is_none() {
                    log::warn!(
                        "{} has the backup of an earlier store with the same members; if this one \
                         should have its data, stop all nodes, and restore that directory",
                        other.directory
                    );
                }
                let rank = |relation, tip: &Tip| (relation, tip.end().map(|end| end.index));
                if its >= Relation::Ahead && rank(its, &other) > rank(relation, &tip) {
                    relation = its;
                    tip = other;
                }
            }
        }
        self.listed = Some(Listed {
            at_ms: order.now_ms,
            term,
            time: order.committed.time,
            is_outdated: false,
        });
        if self.has_new_gap || tip.end() != before {
            self.unbroken_from = tip.end().map_or(LogIndex(0), |end| end.index);
        }
        let is_same = self.adopt(tip, relation, order);
        self.break_run(if is_same { self.broken_at } else { LogIndex(0) });
        Ok(is_same)
    }

    /// Lets the run start after a hole, so that it needs a base from there on.
    fn break_run(&mut self, at: LogIndex) {
        self.broken_at = if at <= self.end_index() { at } else { LogIndex(0) };
        if let Some((start, _)) = &mut self.tip.run {
            *start = self.broken_at.max(*start);
        }
    }

    fn apply(&mut self, Findings { is_brief, has_other_tip, hole }: Findings) {
        if has_other_tip {
            return self.listed.iter_mut().for_each(|listed| listed.is_outdated = true);
        }
        self.losses *= u32::from(!self.tip.has_history());
        if is_brief && hole.is_none() {
            return;
        }
        let hole = hole.filter(|hole| hole.end.index > self.broken_at);
        match mem::replace(&mut self.last_hole, hole) {
            // Filling it has not helped.
            Some(last) if Some(last) == hole => self.give_up(last),
            _ => self.hole = hole,
        }
    }

    /// Uploads the first segment of a hole again, if the node's log still has its batches.
    fn fill(&mut self, hole: Hole, order: &Order, local: &mut Local) -> Result<(), ArchiveError> {
        let Hole { start, end, run } = hole;
        if !local.next_batch(&start, order)?.is_some_and(|next| continues(&start, &next)) {
            self.give_up(hole);
            return Ok(());
        }
        let mut batches = local.fetch(&start, order, self.write_bytes)?;
        batches.retain(|batch| batch.header().last_index() <= end.index);
        match (!batches.is_empty()).then(|| self.put(run, start, &batches, None)).transpose() {
            Ok(Some(start)) if start.index < end.index => self.hole = Some(Hole { start, ..hole }),
            Ok(Some(_)) => {
                let (directory, end) = (&self.tip.directory, end.index);
                log::warn!("{directory} lacked entries up to version {end}; uploaded them again");
                self.maintenance.hasten();
            }
            Ok(None) => self.give_up(hole),
            // The server refuses this object, unless the credentials or the endpoint are failing.
            Err(ArchiveError::Bucket(error))
                if error.kind == ErrorKind::Other
                    && self.bucket().list(&self.tip.directory, "", None, 1).is_ok() =>
            {
                log::warn!("{error}");
                self.give_up(hole);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Turns a hole into a gap.
    fn give_up(&mut self, Hole { start, end, .. }: Hole) {
        log::warn!(
            "{} has lost the entries between versions {} and {}; later points are restored from \
             the next snapshot; check what deletes objects there",
            self.tip.directory,
            start.index,
            end.index
        );
        // A former leader has counted a hole before the run.
        self.has_new_gap |= self.tip.run.is_some_and(|(start, _)| start < end.index);
        self.break_run(end.index);
    }

    /// Uploads a segment, and returns its end.
    fn put(
        &mut self,
        run: LogIndex,
        start: LogEnd,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
    ) -> Result<LogEnd, ArchiveError> {
        let (span, bytes) =
            Segment::of_batches(self.tip.timeline.cluster, start, batches, checkpoint);
        let name = SegmentName { span, run };
        unless_exists(self.bucket().put(&self.tip.directory.join(&name.encode()), &bytes))?;
        self.maintenance.add_segment(&self.tip, &name, bytes.len() as u64);
        Ok(span.end)
    }

    /// Continues with a timeline, or with a new one if it is foreign.
    fn adopt(&mut self, tip: Tip, mut relation: Relation, order: &Order) -> bool {
        let former = self.tip.timeline;
        let is_waiting = relation == Relation::Ahead && order.role != Role::Follower;
        self.ahead_since = is_waiting.then(|| self.ahead_since.unwrap_or(order.now_ms));
        if is_waiting
            && order.role == Role::Leader
            && order.has_passed(AHEAD_MS_MAX, self.ahead_since)
        {
            relation = Relation::Foreign;
            self.ahead_since = None;
        }
        match relation {
            Relation::Foreign => {
                if tip.timeline == former && order.role == Role::Leader {
                    log::warn!(
                        "{} has writes that this store lacks, from a copy of it or from before a \
                         rollback; archiving continues in a new directory",
                        tip.directory
                    );
                }
                self.tip = Tip::empty(&self.archive, Timeline { id: (self.new_id)(), ..former });
            }
            // The node remembers only a timeline that it has recognized.
            Relation::Ahead if tip.timeline != former => {}
            Relation::Own | Relation::Ahead | Relation::Unknown => self.tip = tip,
        }
        self.tip.timeline == former
    }
}

impl Destination for SharedBucket {
    fn prepare(
        &mut self,
        order: &Order,
        local: &mut Local,
        retention: &mut Retention,
    ) -> Result<Permits, ArchiveError> {
        if self.bucket.is_none() {
            self.bucket = Some(Bucket::open(&self.archive, RETRIES)?);
        }
        if order.last() == LogIndex(0) {
            return Ok(Permits::default());
        }
        if self.quiet.0 != order.last() {
            self.quiet = (order.last(), order.now_ms);
        }
        let term = (order.role != Role::Follower).then_some(order.committed.term);
        if let Some(findings) = self.maintenance.collect(&self.tip, retention) {
            self.apply(findings);
        }
        let is_same = !self.is_listing_due(order, term) || self.refresh(order, local, term)?;
        // Only a leader starts a timeline.
        let writes = self.ahead_since.is_none()
            && (order.role == Role::Leader || term.is_some() && self.tip.run.is_some());
        let leads = writes && order.role == Role::Leader;
        let is_due = writes && self.is_upload_due(order);
        let has_news = self.end_index() < order.last();
        if is_due && has_news && self.upload.is_none_or(|(_, goal)| self.end_index() >= goal) {
            self.upload = Some((order.now_ms, order.last()));
        }
        retention.note(self.tip.end());
        if !leads || !is_same || self.tip.run.is_none() {
            self.maintenance.reset();
            (self.hole, self.last_hole, self.fill_failure) = (None, None, None);
            self.losses *= u32::from(leads);
        } else if let Some(hole) = self.hole {
            if order.has_passed(FILL_PAUSE_MS, self.fill_failure.as_ref().map(|it| it.0)) {
                self.hole = None;
                let error = self.fill(hole, order, local).err();
                if let Some(error) = &error {
                    if self.fill_failure.is_none() {
                        log::warn!("replacing a lost object failed and will be retried: {error}");
                    }
                    self.hole = Some(hole);
                }
                self.fill_failure = error.map(|error| (order.now_ms, error.to_string().into()));
            }
        } else if !order.is_final {
            let bucket = self.bucket().clone();
            self.maintenance.start(&bucket, &self.tip, order, retention);
        }
        let is_backing_off = self.losses.checked_sub(LOSSES_MAX).is_some_and(|excess| {
            let pause_ms = pause_ms(retention) << excess.min(DOUBLINGS_MAX);
            !self.tip.has_history() && !order.has_passed(pause_ms, Some(self.lost_at_ms))
        });
        Ok(Permits {
            log: is_due,
            bases: leads && is_same && !is_backing_off,
            defers_base: self.maintenance.is_aborting(),
            has_more: self.hole.is_some() && self.fill_failure.is_none(),
            has_failed: false,
            is_late: self.has_history,
            has_new_gap: mem::take(&mut self.has_new_gap),
        })
    }

    fn close(&mut self) {
        self.listed = None;
    }

    fn reopens_during_copy(&self) -> bool {
        true
    }

    fn end(&self) -> Option<LogEnd> {
        self.tip.end()
    }

    fn describe(&self, progress: &mut Progress) {
        let is_same = progress.timeline == Some(self.tip.timeline.id);
        if self.tip.has_history() {
            progress.timeline = Some(self.tip.timeline.id);
        }
        let is_lost = !is_same || progress.restorable.index >= self.end_index();
        let earlier = if is_lost { LogEnd::default() } else { progress.restorable };
        progress.restorable = self.tip.restorable().unwrap_or(earlier);
        progress.seen_at_ms = self.listed.filter(|it| it.term.is_none()).map(|it| it.at_ms);
        progress.bytes = self.maintenance.size.bytes;
        progress.retention_failure.clone_from(&self.maintenance.failure);
        let vanish = (self.losses >= LOSSES_MAX).then(|| {
            let message = format!(
                "the objects in {} vanish after their upload; stop what deletes them, or move away \
                 an object named {}, or named like another parent of theirs, which hides them",
                self.tip.directory, self.archive
            );
            message.into()
        });
        let unfilled = self.fill_failure.as_ref().map(|it| Arc::clone(&it.1));
        let unlisted = self.maintenance.brief_failure.clone();
        progress.failure = progress.failure.take().or(unfilled).or(unlisted).or(vanish);
    }

    fn restart(&mut self, start: LogEnd) {
        self.tip.run = Some((start.index, start));
        self.unbroken_from = start.index;
    }

    fn append(
        &mut self,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
    ) -> Result<(), ArchiveError> {
        let (run, start) = self.tip.run.expect("the batches follow its end");
        let end = self.put(run, start, batches, checkpoint)?;
        if (start.index, self.tip.base.is_none()) == (run, true) {
            log::info!("archiving to {}", self.tip.directory);
        }
        self.tip.run = Some((run, end));
        Ok(())
    }

    fn anchor(&self) -> Option<Anchor> {
        let (base, log_bytes) = (self.tip.base_of_run()?, self.maintenance.size.log_bytes);
        Some(Anchor { end: base.end, base_bytes: base.info.bytes, log_bytes })
    }

    fn is_newer_base(&self, end: &LogEnd) -> bool {
        self.tip.run.is_some_and(|(start, _)| end.index >= start)
            && (self.tip.base_of_run().is_some() || end.index >= self.unbroken_from)
            && self.tip.base.as_ref().is_none_or(|base| end.index > base.end.index)
    }

    fn create_base(&mut self, base: &Base) -> Result<Box<dyn BaseCopy>, ArchiveError> {
        let address = self.tip.directory.join(&base_name(&base.end));
        let mut upload = unless_exists(self.bucket().upload(&address))?;
        upload.iter_mut().for_each(|upload| upload.expect(base.info.bytes));
        Ok(Box::new(upload))
    }

    fn add_base(&mut self, base: Base) {
        self.maintenance.add_base(&base);
        self.tip.base = Some(base);
    }
}

/// `None` stands for a base that a former leader has uploaded.
impl BaseCopy for Option<Upload> {
    fn write(&mut self, bytes: &[u8], between: &mut dyn FnMut()) -> Result<(), ArchiveError> {
        Ok(self.iter_mut().try_for_each(|upload| upload.write(bytes, between))?)
    }

    fn finish(self: Box<Self>) -> Result<(), ArchiveError> {
        (*self).map_or(Ok(()), |upload| unless_exists(upload.finish()).map(drop))
    }
}

/// A name determines the contents, so an object that exists is as good as a new one.
fn unless_exists<T>(result: Result<T, kvorum_bucket::Error>) -> Result<Option<T>, ArchiveError> {
    match result {
        Err(error) if error.kind == ErrorKind::Exists => Ok(None),
        result => Ok(Some(result?)),
    }
}
