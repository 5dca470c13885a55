//! The log's guaranteed capacity, and the preparation of the next segment that provides it.

use std::time::{Duration, Instant};

use kvorum_core::{NextSegment, RECORD_OVERHEAD_BYTES};

use super::Writer;
use crate::disk::BLOCK_BYTES;
use crate::wal::LogBudget;
use crate::wal::layout::SEGMENT_HEADER_BYTES;
use crate::wal::spare::Spare;

/// The retry delay after the disk had no space for a larger segment.
const DENIAL_RETRY: Duration = Duration::from_secs(1);

impl Writer {
    /// Returns the guaranteed capacity in bytes, minus the reserve for terms and votes. Each record
    /// counts as its [`footprint`](crate::wal::footprint). A segment under preparation is excluded:
    /// if its creation failed, batches admitted against it could use up the reserve.
    #[must_use]
    pub fn room(&self) -> u64 {
        if self.refused.is_some() {
            return 0;
        }
        let staged = self.buffer.len().next_multiple_of(BLOCK_BYTES) as u64;
        let active = (self.active.bytes - self.active.offset).checked_sub(staged);
        let spare = self.spare().map_or(0, |spare| spare.bytes - SEGMENT_HEADER_BYTES as u64);
        // A record that does not fit in the active segment leaves the rest of it unused.
        let capacity = active.map_or(spare.saturating_sub(staged), |active| active.max(spare));
        // Only the usual size remains after the segments are replaced.
        let kept = match self.spares.replaces_oversized {
            true => (self.usual_bytes() - SEGMENT_HEADER_BYTES as u64).saturating_sub(staged),
            false => u64::MAX,
        };
        capacity.min(kept).saturating_sub(self.config.reserve_bytes)
    }

    /// Limits the space that the log takes beyond its records. Segments grow only after the next
    /// rollover, because the capacity of the present spare is promised.
    pub fn set_budget(&mut self, budget: LogBudget) {
        self.budgeted_bytes_max = budget.segment_bytes_max.min(self.configured_bytes_max);
        self.config.segment_bytes_max = self.config.segment_bytes_max.min(self.budgeted_bytes_max);
        self.spares.replaces_oversized = budget.replaces_oversized;
        self.spares.use_reserve(budget.reserve);
        self.spares.kept_bytes_max = budget.recycle_bytes_max.min(self.config.recycle_bytes_max);
    }

    /// Returns the lengths of the active segment and of the next one.
    #[must_use]
    pub fn open_bytes(&self) -> [u64; 2] {
        [self.active.bytes, self.spares.ready(0).map_or_else(|| self.usual_bytes(), |it| it.bytes)]
    }

    /// Returns the length of the next segment, unless a large batch needs more.
    pub(super) fn usual_bytes(&self) -> u64 {
        self.config.segment_bytes(self.active.sequence + 1)
    }

    /// Returns the next segment, if it is ready.
    fn spare(&self) -> Option<&Spare> {
        self.spares.ready(self.usual_bytes())
    }

    /// Returns whether the next segment could not be created, or the active one could not be
    /// overwritten. While this is true, there is no point in retrying a [`write`](Writer::write)
    /// that failed with `NoSpace`. [`maintain`](Writer::maintain) returns when to check again.
    #[must_use]
    pub fn lacks_next_segment(&self) -> bool {
        match &self.refused {
            Some(refused) => !refused.is_due(),
            None => self.spare().is_none() && self.spares.has_failed(),
        }
    }

    /// Returns the status of the next segment. It is `Lacking` only for a disk problem, usually
    /// lack of space, and not when the process is out of file descriptors.
    #[must_use]
    pub fn next_segment(&self) -> NextSegment {
        match self.spare() {
            _ if self.refused.is_some() || self.denied_until.is_some() => NextSegment::Lacking,
            Some(_) => NextSegment::Ready,
            None if self.spares.has_failed() && !self.spares.is_out_of_descriptors() => {
                NextSegment::Lacking
            }
            None => NextSegment::Coming,
        }
    }

    /// Requests capacity for a batch that did not fit. If the next segment is too short,
    /// [`maintain`](Writer::maintain) creates a longer one. If the disk has no space for that, the
    /// short one is kept and reported as `Lacking` for a while.
    pub fn make_space(&mut self, now: Instant, batch_bytes: usize) {
        let beside =
            SEGMENT_HEADER_BYTES as u64 + RECORD_OVERHEAD_BYTES + self.config.reserve_bytes;
        let needed = batch_bytes as u64 + beside;
        let is_short = self.spare().is_some_and(|spare| spare.bytes < needed);
        if !is_short || self.denied_until.is_some() {
            return;
        }
        // Add a margin, because other writes use the same capacity meanwhile.
        let bytes = (needed + self.config.largest_batch()).next_multiple_of(BLOCK_BYTES as u64);
        match self.spares.has_space_for(bytes, 0) {
            true => self.wanted_bytes = bytes,
            false => self.denied_until = Some(now + DENIAL_RETRY),
        }
    }

    /// Whether a stopped member will replace the active segment with a shorter one.
    fn is_active_oversized(&self) -> bool {
        self.spares.replaces_oversized && self.active.bytes > self.usual_bytes()
    }

    /// Whether a shorter segment should replace the active one now. Before a snapshot covers it,
    /// that would free nothing, and the next spare would take that snapshot's space.
    pub(super) fn replaces_active(&self) -> bool {
        self.is_active_oversized() && self.staged_state.end.index <= self.released
    }

    /// Whether the active segment takes no further record, not even a mark.
    pub(super) fn mark_needs_rollover(&self) -> bool {
        self.is_rolling || self.active.offset + BLOCK_BYTES as u64 > self.active.bytes
    }

    /// Whether a mark would block until the next segment exists, which only a shutdown and a
    /// repair accept.
    pub(super) fn postpones_mark(&self) -> bool {
        self.mark_needs_rollover() && self.spare().is_none()
    }

    /// Whether a mark would seal an oversized segment before
    /// [`replaces_active`](Writer::replaces_active) allows it. A refused rollover is always
    /// completed.
    pub(super) fn mark_awaits_snapshot(&self) -> bool {
        self.mark_needs_rollover()
            && !self.is_rolling
            && self.is_active_oversized()
            && !self.replaces_active()
    }

    /// Whether the active segment should be sealed now, although no staged record needs the next.
    pub(super) fn needs_forced_rollover(&self) -> bool {
        (self.is_rolling || self.replaces_active())
            && self.staged.is_empty()
            && self.spare().is_some()
            && !self.lacks_next_segment()
    }

    /// Drives the preparation of the next segment, and returns when to call again.
    pub(super) fn maintain_spares(&mut self, now: Instant) -> Option<Instant> {
        let next = self.active.sequence + 1;
        let bytes = self.usual_bytes().max(self.wanted_bytes);
        let is_urgent =
            self.wanted_bytes > 0 || self.config.needs_next(self.active.bytes, self.active.offset);
        let at = self.spares.maintain(now, next, (self.usual_bytes(), bytes), is_urgent);
        if self.spares.has_failed() && self.wanted_bytes > 0 {
            self.denied_until = Some(now + DENIAL_RETRY);
        }
        if self.spares.has_failed() || self.spares.ready(bytes).is_some() {
            self.wanted_bytes = 0;
        }
        self.denied_until.take_if(|until| *until <= now);
        at.into_iter().chain(self.denied_until).min()
    }
}
