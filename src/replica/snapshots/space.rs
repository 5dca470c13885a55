//! Keeps the snapshots and the log within their [budget](crate::budget).
//!
//! The log's *allowance* is what the newest snapshot leaves of their share. The next snapshot
//! begins at half of it, and the log gets the other half as that snapshot advances. It begins
//! earlier if partly covered segments exceed the allowance. A snapshot is also taken only to free
//! the disk: when the log cannot grow or must replace an oversized segment, and after the data has
//! shrunk.

use std::time::Duration;

use kvorum_core::Instant;
use kvorum_crash::inject_bug;
use kvorum_storage::reserve;
use kvorum_storage::wal::ReserveUse;

use crate::budget::scale;

/// The data has shrunk once it has lost half of its peak, and this much or a part of the share.
const SHRUNK_BYTES_MIN: u64 = 32 << 20;

/// The files count as large from this fraction of their share.
const LARGE_PART: u64 = 8;

/// The value files count as large from this fraction of their quota, which is a smaller share.
const LARGE_VALUES_PART: u64 = 3;

/// The delay before the files of deleted data are dropped. A queue may soon be long again.
const TRIM_DELAY: Duration = Duration::from_secs(1);

/// The delay while the disk has ample space. Without an archive, only the log can undo a mistaken
/// `FLUSHALL`.
const UNDO_DELAY: Duration = Duration::from_secs(5 * 60);

/// For this long, a snapshot may lack space only because deleted files are not freed yet.
const SHORTAGE_DELAY: Duration = Duration::from_secs(2);

/// The interval at which a missing or short reserve is allocated again.
const RESERVE_INTERVAL: Duration = Duration::from_secs(10);

/// The figures of one update, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Figures {
    /// [`Budget::history`](crate::budget::Budget::history).
    pub share: u64,
    /// The length of a segment.
    pub segment: u64,
    /// The estimated size of the next snapshot.
    pub snapshot: u64,
    /// The estimated size of the entries that delete all keys.
    pub deletions: u64,
    /// The snapshots and the log on the disk.
    pub files: u64,
    /// Their size if the newest snapshot were a full one.
    pub full_files: u64,
    /// The value files that only the newest snapshot keeps.
    pub retired: u64,
    /// The quota of the value files. A start needs as much of it as the snapshot and the log hold.
    pub values: u64,
    /// The value files that the store uses.
    pub value_files: u64,
    pub is_log_full: bool,
    pub has_archive: bool,
    pub is_incremental: bool,
    /// Whether a snapshot would now let the log replace an oversized segment.
    pub can_free_segment: bool,
}

impl Figures {
    /// Whether the disk has ample space for the files of deleted data, which no archive has.
    fn may_keep_deleted_data(&self) -> bool {
        // Most of those files are value files then, and the share of the log is small.
        let space = match self.is_incremental {
            true => self.values / LARGE_VALUES_PART,
            false => self.share.min(self.values) / LARGE_PART,
        };
        self.files + self.retired < space && !self.is_log_full && !self.has_archive
    }

    /// Whether the files of a deletion that has left most of the data may stay. Without tiering,
    /// such a deletion causes no snapshot at all, so they stay until their space is needed.
    fn may_keep_retired_files(&self) -> bool {
        let fits = self.files + self.retired + self.value_files < self.values - self.values / 4;
        self.may_keep_deleted_data()
            || self.is_incremental && fits && !self.is_log_full && !self.has_archive
    }
}

/// A series of snapshots that have not fitted.
#[derive(Clone, Copy)]
struct Shortage {
    since: Instant,
    /// The space that the last one has found, once the shortage counts as lasting.
    available: Option<u64>,
}

/// The state of the policy. Without an update, it sets no limit.
#[derive(Default)]
pub(super) struct Space {
    figures: Option<Figures>,
    /// The largest size of the data that the files may still hold.
    peak_bytes: u64,
    shrunk_since: Option<Instant>,
    /// The reserve is open to the log until then, because keys are being deleted.
    deletes_until: Instant,
    /// A snapshot must begin in order to free the disk, and the current one has begun for that.
    is_wanted: bool,
    is_freeing: bool,
    shortage: Option<Shortage>,
    /// The requested size of the reserve, and when to request it again.
    reserve_bytes: u64,
    reserve_due: Instant,
    #[cfg(feature = "seeded-bugs")]
    pub bug: Option<kvorum_crash::injected_bugs::Bug>,
}

impl Space {
    pub fn new(file_bytes: u64) -> Space {
        Space { peak_bytes: file_bytes, ..Space::default() }
    }

    pub fn update(&mut self, now: Instant, figures: Figures) {
        let Figures { share, snapshot, is_log_full, .. } = figures;
        let before = self.figures.replace(figures);
        let was_full = before.is_some_and(|it| it.is_log_full);
        if before.is_some_and(|it| it.snapshot > snapshot) {
            self.deletes_until = now.after(TRIM_DELAY);
        }
        self.peak_bytes = self.peak_bytes.max(snapshot);
        inject_bug!(self, PeakNotRaised, self.peak_bytes = 0);
        let has_shrunk = snapshot <= self.peak_bytes / 2
            && self.peak_bytes - snapshot >= SHRUNK_BYTES_MIN.min(share / LARGE_PART);
        self.shrunk_since = has_shrunk.then(|| self.shrunk_since.unwrap_or(now));
        let can_undo = figures.full_files > self.peak_bytes / 2;
        let delay =
            if figures.may_keep_deleted_data() && can_undo { UNDO_DELAY } else { TRIM_DELAY };
        self.is_wanted |= is_log_full && !was_full
            || figures.can_free_segment
            || self.shrunk_since.is_some_and(|since| now.since(since) >= delay);
        self.check_invariants(figures);
    }

    /// Checks the state against the figures of an update.
    fn check_invariants(&self, Figures { share, snapshot, files, .. }: Figures) {
        assert!(self.peak_bytes >= snapshot, "the reserve is sized for all of the data");
        assert!(
            self.is_wanted || self.shortage.is_none_or(|it| it.available.is_some()),
            "a snapshot that waits for space is tried again"
        );
        assert!(
            self.recycled_bytes_max() <= share.saturating_sub(files),
            "recycled segments take only the unused share"
        );
    }

    #[inline]
    pub fn may_keep_retired_files(&self) -> bool {
        self.shortage.is_none() && self.figures.is_some_and(|it| it.may_keep_retired_files())
    }

    /// Whether the log must give way, however little it takes.
    pub fn is_short(&self) -> bool {
        self.is_exceeded_by(0)
    }

    /// Returns the log's allowance beside a snapshot of this size.
    #[inline]
    pub fn allowance(&self, snapshot_bytes: u64) -> u64 {
        // Deletions must go on although the data exceeds its limit.
        self.figures.map_or(u64::MAX, |it| {
            it.share.saturating_sub(snapshot_bytes).max(it.segment.max(snapshot_bytes / 16))
        })
    }

    /// Returns the mean length of the open segments, once there is a budget.
    pub fn segment_bytes(&self) -> Option<u64> {
        self.figures.map(|it| it.segment)
    }

    /// Returns by how much the log may have grown during a snapshot that has written `done` of
    /// `total` bytes. `left` is the allowance that remained at its start.
    pub fn growth_max(&self, left: u64, done: u64, total: u64) -> u64 {
        let left = left.max(self.figures.map_or(0, |it| it.segment / 2));
        // The last quarter is for the writes that are in flight.
        left / 4 + scale(left / 2, done.min(total), total)
    }

    /// Whether files of this size must not be kept for a fallback, a member or the archive.
    #[inline]
    pub fn is_exceeded_by(&self, bytes: u64) -> bool {
        self.figures.is_some_and(|it| bytes > it.share || it.is_log_full || self.shortage.is_some())
    }

    /// Returns the size of the released segments that may be kept for recycling.
    pub fn recycled_bytes_max(&self) -> u64 {
        let figures = self.figures.filter(|_| !self.is_freeing && self.shortage.is_none());
        let unused = figures.map_or(0, |it| it.share.saturating_sub(it.files));
        inject_bug!(self, RecyclesBeyondShare, return unused.next_power_of_two());
        unused.checked_ilog2().map_or(0, |bits| 1 << bits)
    }

    /// Returns the log's use of the reserve. Its part for a snapshot comes first on a full disk.
    /// The log gets the rest while keys are being deleted.
    pub fn reserve_use(&self, now: Instant, is_over_limit: bool) -> ReserveUse {
        let may_shrink = is_over_limit && now < self.deletes_until;
        let is_kept = may_shrink || self.is_short();
        let kept_bytes = if is_kept { reserve::snapshot_part(self.peak_bytes) } else { 0 };
        ReserveUse { kept_bytes, may_shrink }
    }

    /// Returns the size that the reserve should be given now, if any, beside a snapshot of
    /// `snapshot_bytes`.
    pub fn next_reserve(&mut self, now: Instant, snapshot_bytes: u64) -> Option<u64> {
        let Figures { deletions, segment, .. } = self.figures?;
        // The log has a segment to begin with, and takes whole ones.
        let log_bytes = if deletions > segment / 2 { deletions + segment } else { 0 };
        let bytes = reserve::bytes_for(self.peak_bytes, log_bytes, snapshot_bytes);
        // On a full disk, it shrinks only for the log or for a snapshot.
        let is_full = self.shortage.is_some() || now < self.deletes_until;
        let bytes = if is_full { bytes.max(self.reserve_bytes) } else { bytes };
        if bytes == self.reserve_bytes && now < self.reserve_due {
            return None;
        }
        self.reserve_bytes = bytes;
        self.reserve_due = now.after(RESERVE_INTERVAL);
        Some(bytes)
    }

    #[inline]
    pub fn wants_snapshot(&self) -> bool {
        self.is_wanted
    }

    #[inline]
    pub fn has_shrunk(&self) -> bool {
        self.shrunk_since.is_some()
    }

    /// Whether the last snapshot has begun in order to free the disk.
    #[inline]
    pub fn is_freeing(&self) -> bool {
        self.is_freeing
    }

    pub fn on_begin(&mut self) {
        self.is_freeing = self.is_wanted;
    }

    /// Records that the newest snapshot, of this estimated size, has the state at its start.
    pub fn on_success(&mut self, bytes: u64) {
        if self.is_freeing {
            self.peak_bytes = bytes;
            self.is_wanted = false;
        }
        self.shortage = None;
        self.reserve_bytes = 0;
        self.reserve_due = Instant::default();
    }

    /// Records a snapshot that has found only `available` bytes.
    pub fn on_shortage(&mut self, now: Instant, available: u64) {
        self.is_wanted |= self.figures.is_some();
        inject_bug!(self, ShortageNotRetried, self.is_wanted = false);
        self.reserve_due = now;
        let since = self.shortage.map_or(now, |it| it.since);
        let lasts = self.figures.is_none() || now.since(since) >= SHORTAGE_DELAY;
        self.shortage = Some(Shortage { since, available: lasts.then_some(available) });
    }

    /// Whether a snapshot lacks space that may appear at any moment.
    #[inline]
    pub fn awaits_space(&self, now: Instant) -> bool {
        self.shortage
            .is_some_and(|it| it.available.is_none() && now.since(it.since) < 2 * SHORTAGE_DELAY)
    }

    /// Returns the size of the largest snapshot that fits, if that is too small for the data.
    pub fn snapshot_bytes_max(&self) -> Option<u64> {
        self.shortage?.available
    }
}
