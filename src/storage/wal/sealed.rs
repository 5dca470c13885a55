//! Tracks the full segments, and decides which of them a snapshot has made unnecessary.

use std::collections::VecDeque;

use kvorum_protocol::LogIndex;

use super::spare::Released;

/// The segments before the active one, oldest first.
#[derive(Default)]
pub(super) struct SealedSegments(VecDeque<Sealed>);

struct Sealed {
    sequence: u64,
    bytes: u64,
    /// The end of the log when the segment was sealed, as in the header of the next one.
    end: LogIndex,
    /// The lowest end of the log since then. The segment's later entries are truncated. It does not
    /// decrease from one segment to the next.
    valid_end: LogIndex,
}

impl SealedSegments {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|sealed| sealed.bytes).sum()
    }

    /// Adds a segment, after which the log ends at `end`.
    pub fn push(&mut self, sequence: u64, bytes: u64, end: LogIndex) {
        assert!(self.0.back().is_none_or(|last| last.valid_end <= end), "truncations are reported");
        self.0.push_back(Sealed { sequence, bytes, end, valid_end: end });
    }

    /// Takes the end of the log after a later record. Returns whether that record has truncated any
    /// entry of these segments.
    pub fn truncate(&mut self, end: LogIndex) -> bool {
        let mut has_truncated = false;
        for sealed in self.0.iter_mut().rev().take_while(|sealed| sealed.valid_end > end) {
            sealed.valid_end = end;
            has_truncated = true;
        }
        has_truncated
    }

    /// Removes the oldest segment if a snapshot at `index` covers its entries. With
    /// `drops_truncated`, its truncated entries do not count.
    pub fn pop_covered(&mut self, index: LogIndex, drops_truncated: bool) -> Option<Released> {
        let is_covered =
            |it: &mut Sealed| it.end <= index || drops_truncated && it.valid_end <= index;
        let Sealed { sequence, bytes, .. } = self.0.pop_front_if(is_covered)?;
        Some(Released { sequence, bytes })
    }
}
