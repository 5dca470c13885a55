//! The leader's work on a timeline besides uploads: measuring it, and deleting its expired objects.
//! Each step makes a few requests, so that the log is not delayed by a long listing.

use std::sync::Arc;

use kvorum_bucket::{Bucket, Error, Object, PAGE_KEYS};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::names::{BASES, SEGMENTS, SegmentName, base_of};
use super::search::Tip;
use crate::archive::feed::Order;
use crate::archive::inventory::Base;

/// A restore pays for each request, so a segment counts as at least this size. A trickle of writes
/// then causes a base after a few hours.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// After a failure, deleting is retried after a quarter of the retention period, or after this
/// time.
const RETRY_PAUSE_MS_MAX: u64 = 10 * 60_000;

/// The size and the retention schedule of a timeline, for one leader's term.
pub(super) struct Maintenance {
    retention_ms: u64,
    /// The segments that are not measured yet follow this name.
    unmeasured: Option<String>,
    /// The size of the measured segments, and of the bases.
    segment_bytes: u64,
    base_bytes: u64,
    /// The work of replaying the measured segments after the newest base, in bytes.
    pub log_bytes: u64,
    /// The time from which there may be objects to delete.
    prune_at_ms: u64,
    /// The first object of the last deletion.
    deleted: Option<String>,
    pub failure: Option<Arc<str>>,
}

impl Maintenance {
    pub fn new(tip: &Tip, retention_ms: u64) -> Maintenance {
        Maintenance {
            retention_ms,
            unmeasured: tip.end().map(|end| SegmentName::before(end.index.next())),
            segment_bytes: 0,
            base_bytes: 0,
            log_bytes: 0,
            prune_at_ms: if tip.base.is_some() { 0 } else { u64::MAX },
            deleted: None,
            failure: None,
        }
    }

    pub fn bytes(&self) -> u64 {
        self.segment_bytes + self.base_bytes
    }

    pub fn add_segment(&mut self, tip: &Tip, segment: &SegmentName, bytes: u64) {
        self.segment_bytes += bytes;
        if tip.base.as_ref().is_none_or(|base| base.end.index <= segment.span.start.index) {
            self.log_bytes += bytes.max(SEGMENT_BYTES_MIN);
        }
    }

    pub fn add_base(&mut self, base: &Base) {
        self.log_bytes = 0;
        self.base_bytes += base.info.bytes;
        self.prune_at_ms = self.prune_at_ms.min(self.expiry_ms(base));
    }

    pub fn is_due(&self, order: &Order) -> bool {
        self.unmeasured.is_some() || order.now_ms >= self.prune_at_ms
    }

    /// Does the next piece of work. A failure to delete does not stop the archive.
    pub fn step(
        &mut self,
        bucket: &Bucket,
        tip: &Tip,
        order: &Order,
        keep_from: LogTimeMs,
    ) -> Result<(), Error> {
        if let Some(after) = &self.unmeasured {
            let page = bucket.list(&tip.directory, SEGMENTS, Some(after), PAGE_KEYS)?;
            self.unmeasured = page.get(PAGE_KEYS - 1).map(|last| last.name.clone());
            for object in &page {
                if let Some(segment) = SegmentName::decode(&object.name) {
                    self.add_segment(tip, &segment, object.bytes);
                }
            }
            return Ok(());
        }
        let (bases, segments) = self.find_expired(bucket, tip, keep_from)?;
        // The bases go first, so that each remaining one keeps its log.
        let expired = if bases.is_empty() { &segments } else { &bases };
        let first = expired.first().map(|object| object.name.clone());
        let deleted = match &first {
            None => Ok(0),
            Some(name) if self.deleted.take() == first => Err(format!(
                "{} remains after its deletion; check the server",
                tip.directory.join(name)
            )),
            Some(_) => bucket.delete(&tip.directory, expired).map_err(|error| error.to_string()),
        };
        match (&deleted, &self.failure) {
            (Err(error), None) => {
                log::warn!("archiving continues, but expired objects stay: {error}")
            }
            (Ok(_), Some(_)) => log::info!("the archive's expired objects are deleted again"),
            _ => {}
        }
        let count = *deleted.as_ref().unwrap_or(&0);
        self.failure = deleted.err().map(Arc::from);
        if self.failure.is_some() {
            self.prune_at_ms = order.now_ms + RETRY_PAUSE_MS_MAX.min(self.retention_ms / 4);
        } else if !expired.is_empty() {
            self.deleted = first;
            let bytes = segments.iter().take(count).map(|it| it.bytes).sum();
            self.segment_bytes = self.segment_bytes.saturating_sub(bytes);
            self.prune_at_ms = 0;
        }
        Ok(())
    }

    /// Returns a page of the bases, or else of the segments, that are older than the newest base
    /// which is not after `keep_from`. Schedules the next search.
    fn find_expired(
        &mut self,
        bucket: &Bucket,
        tip: &Tip,
        keep_from: LogTimeMs,
    ) -> Result<(Vec<Object>, Vec<Object>), Error> {
        let objects = bucket.list(&tip.directory, BASES, None, usize::MAX)?.into_iter();
        let decode = |it: Object| Some((base_of(&it, &tip.directory, tip.timeline.cluster)?, it));
        let bases = Vec::from_iter(objects.filter_map(decode));
        self.base_bytes = bases.iter().map(|(_, object)| object.bytes).sum();
        let end = tip.end().map_or(LogIndex(0), |end| end.index);
        let kept = bases.iter().position(|(it, _)| it.end.time <= keep_from && it.end.index <= end);
        let older = kept.map_or(&[][..], |at| &bases[at + 1..]);
        let older = Vec::from_iter(older.iter().take(PAGE_KEYS).map(|(_, object)| object.clone()));
        let mut segments = Vec::new();
        if let Some(at) = kept.filter(|_| older.is_empty()) {
            // The segment that ends at the base stays, because it may be the last one.
            let base = bases[at].0.end.index;
            let after = SegmentName::before(base);
            segments = bucket.list(&tip.directory, SEGMENTS, Some(&after), PAGE_KEYS)?;
            // A server that lists the wrong objects must not cause their loss.
            let is_older = |segment: SegmentName| segment.span.end.index < base;
            segments.retain(|object| SegmentName::decode(&object.name).is_some_and(is_older));
        }
        let next = bases[..kept.unwrap_or(bases.len())].last();
        let soonest =
            keep_from.0 + self.retention_ms + RETRY_PAUSE_MS_MAX.min(self.retention_ms / 4);
        self.prune_at_ms = next.map_or(u64::MAX, |(base, _)| self.expiry_ms(base).max(soonest));
        Ok((older, segments))
    }

    /// Returns the time at which the objects before a base expire.
    fn expiry_ms(&self, base: &Base) -> u64 {
        base.end.time.0.saturating_add(self.retention_ms)
    }
}
