//! Decides whether this member stops replicating, because its disk is too small for the data.

use std::ops::Range;

/// The sizes of the data that a member does not take.
#[derive(Debug, Default)]
pub struct Excessive {
    /// Those for which it has no space, while a quorum has.
    pub alone: Range<u64>,
    /// The size from which it stays stopped although the quorum needs it.
    pub stand_in_from: u64,
}

/// Compares the data and the leader's snapshots with those sizes.
#[derive(Debug, Default)]
pub struct SpaceCheck {
    excessive: Excessive,
    data_bytes: u64,
    /// The size of the entries that `data_bytes` does not include.
    pending_bytes: u64,
    /// The size of the leader's last snapshot if it was refused, or else 0.
    refused_bytes: u64,
    /// Whether the member has stopped, and has not had the leader's committed entries since.
    has_stopped: bool,
}

impl SpaceCheck {
    /// Sets the sizes of the applied data and of the later entries, and the limits.
    pub fn set(&mut self, data_bytes: u64, pending_bytes: u64, excessive: Excessive) {
        self.data_bytes = data_bytes;
        self.pending_bytes = pending_bytes;
        self.excessive = excessive;
    }

    /// Counts a batch, unless the earlier ones may already have reached a limit. A backlog could
    /// otherwise fill the disk between two checks.
    #[inline]
    pub(super) fn accept_batch(&mut self, bytes: usize) -> bool {
        let accepts = !self.is_excessive(self.data_bytes + self.pending_bytes);
        self.pending_bytes += if accepts { bytes as u64 } else { 0 };
        accepts
    }

    fn is_excessive(&self, bytes: u64) -> bool {
        self.excessive.alone.contains(&bytes)
            || self.has_stopped && bytes >= self.excessive.stand_in_from
    }

    /// Returns whether the member must stop. `is_current` means that it lacks no committed entry.
    pub(super) fn check(&mut self, is_current: bool) -> bool {
        self.has_stopped &= !is_current;
        let stops = self.is_excessive(self.data_bytes) || self.is_excessive(self.refused_bytes);
        self.has_stopped |= stops;
        stops
    }

    /// Returns whether the disk has space for the data of the leader's snapshot.
    pub(super) fn accept_snapshot(&mut self, bytes: u64) -> bool {
        self.refused_bytes = if self.is_excessive(bytes) { bytes } else { 0 };
        self.refused_bytes == 0
    }

    /// Forgets the snapshot of the last leader.
    pub(super) fn begin_term(&mut self) {
        self.refused_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_the_quorum_needs_replays_only_a_short_backlog() {
        let mut space = SpaceCheck::default();
        let mut stops = |bytes, quorum_limit, is_current| {
            space.set(bytes, 0, Excessive { alone: 100..quorum_limit, stand_in_from: 120 });
            space.check(is_current)
        };
        assert_eq!([99, 100].map(|bytes| stops(bytes, 900, true)), [false, true]);
        assert_eq!([100, 120].map(|bytes| stops(bytes, 90, false)), [false, true]);
        assert!(!stops(120, 90, true), "only deletions can follow");
    }

    #[test]
    fn a_backlog_pauses_at_the_limit_until_it_is_applied() {
        let mut space = SpaceCheck::default();
        for _ in 0..2 {
            space.set(50, 10, Excessive { alone: 100..900, stand_in_from: 120 });
            assert_eq!([30; 3].map(|bytes| space.accept_batch(bytes)), [true, true, false]);
            assert!(!space.check(false), "the entries may only overwrite keys");
        }
    }
}
