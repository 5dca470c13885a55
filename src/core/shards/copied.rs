//! The entries that a root may have lost because all its voters run on copies.
//!
//! Their first leader skips indexes, so the log passes those at which other groups have received
//! the users. A group that has users from a skipped index proves that the copies are old.

use std::ops::Range;

use kvorum_protocol::peer::generation;
use kvorum_protocol::{LogIndex, Term};

/// The indexes that a leader has skipped, and its term.
pub(crate) type Gap = (Term, Range<LogIndex>);

/// The record of a node whose files were a copy. The server stores it, because the other groups may
/// be down until after a restart.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Copied {
    /// The term of the copy.
    #[prost(uint64, tag = 1)]
    term: u64,
    /// The start of the first gap in a later term.
    #[prost(uint64, tag = 2)]
    gap_start: u64,
    /// Its end, or 0 while there is none.
    #[prost(uint64, tag = 3)]
    gap_end: u64,
}

impl Copied {
    pub(super) fn in_term(term: Term) -> Copied {
        Copied { term: term.0, ..Copied::default() }
    }

    pub(super) fn has_gap(&self) -> bool {
        self.gap_end != 0
    }

    pub(super) fn note_gap(&mut self, (term, skipped): &Gap) {
        if !self.has_gap() && self.term < term.0 {
            (self.gap_start, self.gap_end) = (skipped.start.0, skipped.end.0);
        }
    }

    /// Whether the node lacks the entry at an index. A rebuild before the `current` term has
    /// accepted that.
    #[inline]
    pub(super) fn has_lost(&self, index: u64, current: Term) -> bool {
        (self.gap_start..self.gap_end).contains(&index)
            && generation(current.0) == generation(self.term)
    }
}
