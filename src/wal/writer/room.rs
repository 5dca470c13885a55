//! How much the log is certain to take, and the next segment, which makes it so.

use std::time::{Duration, Instant};

use super::Writer;
use crate::core::{NextSegment, RECORD_OVERHEAD_BYTES};
use crate::disk::BLOCK_BYTES;
use crate::wal::layout::SEGMENT_HEADER_BYTES;
use crate::wal::spare::Spare;

/// For how long the disk is not asked again when it has no space for a longer segment.
const DENIAL: Duration = Duration::from_secs(1);

impl Writer {
    /// How many more bytes of records, each counted as its [`footprint`](crate::wal::footprint),
    /// will certainly find their place; less the reserve for terms and votes. While the next
    /// segment is being made it does not count: what was promised of it could then stand in the way
    /// of votes, which the reserve is for, if it can not be made after all.
    #[must_use]
    pub fn room(&self) -> u64 {
        if self.refused.is_some() {
            return 0;
        }
        let staged = self.buffer.len().next_multiple_of(BLOCK_BYTES) as u64;
        let active = (self.active.bytes - self.active.offset).checked_sub(staged);
        let spare = self.spare().map_or(0, |spare| spare.bytes - SEGMENT_HEADER_BYTES as u64);
        // A record that does not fit into the rest of the active segment leaves that rest empty.
        let room = active.map_or(spare.saturating_sub(staged), |active| active.max(spare));
        room.saturating_sub(self.config.reserve_bytes)
    }

    /// The next segment, if it is made.
    fn spare(&self) -> Option<&Spare> {
        self.spares.ready(self.config.segment_bytes(self.active.sequence + 1))
    }

    /// Whether the next segment could not be made, or what stands in this one not be overwritten.
    /// [`tend`](Writer::tend) tells when that may have changed; until then, a
    /// [`write`](Writer::write) that had [no room](crate::wal::WalError::NoRoom) need not be
    /// repeated.
    #[must_use]
    pub fn lacks_next_segment(&self) -> bool {
        match &self.refused {
            Some(refused) => !refused.is_due(),
            None => self.spare().is_none() && self.spares.has_failed(),
        }
    }

    /// How it stands with the next segment. It only counts as lacking for a reason of the disk,
    /// most likely want of space, and not when this process has too many files open.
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

    /// A batch of this length has found no [room](Writer::room). If the next segment is too short
    /// for it, [`tend`](Writer::tend) has a longer one made. Without space for that it stays, and
    /// counts as lacking for a while.
    pub fn make_room(&mut self, now: Instant, batch_bytes: usize) {
        let beside =
            SEGMENT_HEADER_BYTES as u64 + RECORD_OVERHEAD_BYTES + self.config.reserve_bytes;
        let needed = batch_bytes as u64 + beside;
        let is_short = self.spare().is_some_and(|spare| spare.bytes < needed);
        if !is_short || self.denied_until.is_some() {
            return;
        }
        // Other writes go on, and count against the same room.
        let bytes = (needed + self.config.largest_batch()).next_multiple_of(BLOCK_BYTES as u64);
        match self.spares.has_space_for(bytes) {
            true => self.wanted_bytes = bytes,
            false => self.denied_until = Some(now + DENIAL),
        }
    }

    /// Has the next segment made, and answers when to look again.
    pub(super) fn tend_spares(&mut self, now: Instant) -> Option<Instant> {
        let next = self.active.sequence + 1;
        let bytes = self.config.segment_bytes(next).max(self.wanted_bytes);
        let hurries =
            self.wanted_bytes > 0 || self.config.needs_next(self.active.bytes, self.active.offset);
        let at = self.spares.tend(now, next, bytes, hurries);
        if self.spares.has_failed() || self.spares.ready(bytes).is_some() {
            self.wanted_bytes = 0;
        }
        self.denied_until.take_if(|until| *until <= now);
        at.into_iter().chain(self.denied_until).min()
    }
}
