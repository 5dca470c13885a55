//! Moves the values out of sparse segments, once [`ValueFiles::mark_sparse`] finds enough.
//!
//! A segment has no keys, so a pass over the table finds the values. That also keeps them in the
//! order in which snapshots read them. The segments know their pages, which follow last.

use kvorum_values::{Extent, Location, Record, Statistics, ValueFiles};

use super::{SLICE_ITEMS, STEP_BYTES, Tiering, find};
use crate::store::{BUCKETS, Item, Table};

/// The values of one job.
const BATCH_BYTES: usize = 2 << 20;

#[derive(Default)]
pub(super) struct Compaction {
    /// The next bucket, during a pass. It is `BUCKETS` while the pages move.
    bucket: Option<usize>,
    batch: Vec<(u64, Extent)>,
    batch_bytes: usize,
    has_job: bool,
    /// The pass has begun on a full disk, and moves no more values than the memory holds.
    is_in_memory: bool,
    /// The sizes at the start of the pass.
    at_start: Statistics,
}

impl Compaction {
    /// Whether the files have grown by this multiple of the values during the pass, or faster
    /// towards their quota than the pass advances. Garbage alone delays no write, because one
    /// deletion can leave any amount of it.
    #[inline]
    pub fn lags(&self, files: &ValueFiles, factor: usize) -> bool {
        self.is_running() && {
            let (now, at_start, quota) = (files.statistics(), self.at_start, files.quota());
            let unit = now.live_bytes.max(at_start.live_bytes) + files.sizes().segment_bytes_min;
            let eighth = quota.saturating_sub(at_start.file_bytes).max(quota / 8) / 8;
            let paced = eighth * factor + eighth * 5 / BUCKETS * self.bucket.unwrap_or(BUCKETS);
            now.file_bytes > at_start.file_bytes + paced.min(factor * unit)
        }
    }

    #[inline]
    pub fn is_running(&self) -> bool {
        self.bucket.is_some() || self.has_job
    }

    pub fn can_continue(&self, files: &ValueFiles) -> bool {
        self.bucket.is_some() && !self.has_job && (files.has_capacity() || self.is_in_memory)
    }

    /// Starts a pass if one is due, and visits a slice of the table.
    pub fn advance(&mut self, table: &Table, settings: &Tiering) {
        let (files, has_failed) = (&*settings.files, settings.files.has_failed());
        if has_failed && !self.is_in_memory && !self.has_job {
            *self = Compaction::default();
        }
        if !self.is_running() && files.mark_sparse(3 * STEP_BYTES + settings.resident_max / 16) {
            self.is_in_memory = has_failed;
            self.bucket = Some(0);
            self.at_start = files.statistics();
        }
        let mut visited = 0;
        while visited < SLICE_ITEMS
            && self.can_continue(files)
            && let Some(number) = self.bucket
        {
            let Some(bucket) = table.buckets.get(number) else {
                match self.batch.is_empty() {
                    true => self.has_job = files.relocate_pages(BATCH_BYTES),
                    false => self.submit(files),
                }
                return self.bucket = self.has_job.then_some(number);
            };
            visited += bucket.len();
            bucket.iter().for_each(Item::prefetch_key);
            for item in bucket.iter() {
                let must_move = item.record().is_some_and(Record::is_in_sparse_segment);
                let Some(extent) = must_move.then(|| item.extent()).flatten() else { continue };
                self.batch_bytes += extent.value_len();
                self.batch.push((table.hash_of(item).0, extent));
                if self.batch_bytes >= BATCH_BYTES {
                    // The bucket is visited again afterwards.
                    return self.submit(files);
                }
            }
            self.bucket = Some(number + 1);
        }
    }

    fn submit(&mut self, files: &ValueFiles) {
        files.relocate(std::mem::take(&mut self.batch));
        self.batch_bytes = 0;
        self.has_job = true;
    }

    pub fn complete(&mut self, table: &mut Table, records: Vec<(u64, Location, Record)>) {
        self.has_job = false;
        for (hash, former, record) in records {
            if let Some(item) = find(table, hash, former) {
                item.relocate(record);
            }
        }
    }
}
