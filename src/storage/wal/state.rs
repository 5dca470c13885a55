//! The state that results from a log's records: the term, the vote and the end of the Raft log.

use std::fmt;

use kvorum_core::{EntryId, LogEnd};
use kvorum_protocol::{BatchHeader, LogIndex, NodeId, Term};

/// The persistent state of a Raft server (Raft paper, figure 2), with the entries reduced to the
/// end of the log. The writer and the reader validate records against it by the same rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The current term.
    pub term: Term,
    /// The candidate voted for in the current term.
    pub voted_for: Option<NodeId>,
    /// The last batch of the replicated log.
    pub end: LogEnd,
    /// The end of the log before a repair truncated it. The index is 0 without a repair.
    pub former_end: EntryId,
}

/// A record with valid checksums that is inconsistent with the preceding records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discontinuity {
    /// The batch does not directly follow the last entry, or its `prev_crc` does not match.
    Batch {
        /// The index that comes next.
        expected: LogIndex,
        /// The index of the batch.
        found: LogIndex,
    },
    /// The batch is older than the one before it, or of a term that was never entered.
    BatchTerm(Term),
    /// The term goes back, or a vote changes within its term.
    Vote {
        /// The current term.
        term: Term,
        /// The term of the record.
        found: Term,
    },
    /// The commit index is past the end of the log.
    Commit {
        /// The commit index.
        commit: LogIndex,
        /// Where the log ends.
        last: LogIndex,
    },
    /// The truncation does not shorten the log, or would cut committed entries.
    Truncation {
        /// Where it would end the log.
        to: LogIndex,
    },
    /// The snapshot holds less than what is committed, or comes from a later term.
    Install {
        /// The snapshot's last index.
        to: LogIndex,
    },
    /// A state or repair record contradicts the preceding records.
    State,
}

impl fmt::Display for Discontinuity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Discontinuity::Batch { expected, found } if expected == found => {
                write!(
                    f,
                    "the batch at index {found} does not match the checksum of the previous batch"
                )
            }
            Discontinuity::Batch { expected, found } => {
                write!(f, "a batch starts at index {found} instead of {expected}")
            }
            Discontinuity::BatchTerm(term) => {
                write!(f, "a batch of term {term} is out of order")
            }
            Discontinuity::Vote { term, found } => {
                write!(f, "a vote in term {found} conflicts with the earlier vote in term {term}")
            }
            Discontinuity::Commit { commit, last } => {
                write!(f, "the commit index {commit} is past the last index {last}")
            }
            Discontinuity::Truncation { to } => {
                write!(f, "a truncation to index {to} is inconsistent with the preceding records")
            }
            Discontinuity::Install { to } => {
                write!(f, "a snapshot at index {to} is inconsistent with the preceding records")
            }
            Discontinuity::State => {
                f.write_str("the recorded state is inconsistent with the preceding records")
            }
        }
    }
}

impl LogState {
    /// Applies a batch record.
    ///
    /// # Errors
    /// The batch does not continue the log. The state is then unchanged.
    #[inline]
    pub fn batch(&mut self, header: &BatchHeader) -> Result<(), Discontinuity> {
        let (expected, found) = (self.end.index.next(), header.first_index);
        if found != expected || header.prev_crc != self.end.crc {
            return Err(Discontinuity::Batch { expected, found });
        }
        if header.term < self.end.term || header.term > self.term {
            return Err(Discontinuity::BatchTerm(header.term));
        }
        self.end = LogEnd {
            index: header.last_index(),
            term: header.term,
            crc: header.crc,
            time: header.log_time,
        };
        self.end.reach(&mut self.former_end);
        Ok(())
    }

    /// Applies a term and vote record.
    ///
    /// # Errors
    /// The term decreases, or the vote changes within a term.
    pub fn term_vote(
        &mut self,
        term: Term,
        voted_for: Option<NodeId>,
    ) -> Result<(), Discontinuity> {
        let changes_vote = self.voted_for.is_some() && voted_for != self.voted_for;
        if term < self.term || (term == self.term && changes_vote) {
            return Err(Discontinuity::Vote { term: self.term, found: term });
        }
        self.term = term;
        self.voted_for = voted_for;
        Ok(())
    }

    /// Truncates the replicated log to `end`.
    ///
    /// # Errors
    /// The log would not shrink, or would lose entries up to `commit`.
    pub fn truncate(&mut self, end: LogEnd, commit: LogIndex) -> Result<(), Discontinuity> {
        if end.index >= self.end.index || end.index < commit || end.term > self.end.term {
            return Err(Discontinuity::Truncation { to: end.index });
        }
        self.end = end;
        Ok(())
    }

    /// Replaces the log with a snapshot, so that the next batch follows `end`.
    ///
    /// # Errors
    /// The snapshot ends before `commit`, or its term is later than the current term.
    pub fn install(&mut self, end: LogEnd, commit: LogIndex) -> Result<(), Discontinuity> {
        if end.index < commit || end.term > self.term {
            return Err(Discontinuity::Install { to: end.index });
        }
        self.end = end;
        self.end.reach(&mut self.former_end);
        Ok(())
    }

    /// Applies a repair record. `repaired` has the current end of the log, with the term, vote and
    /// former end from the truncated part.
    ///
    /// # Errors
    /// The record would roll back the term, the vote or the former end, or is inconsistent.
    pub fn repair(&mut self, repaired: &LogState) -> Result<(), Discontinuity> {
        let mut state = *self;
        state.term_vote(repaired.term, repaired.voted_for)?;
        let (end, former_end) = (self.end, repaired.former_end);
        let forgets = former_end < self.former_end || former_end.term > repaired.term;
        if forgets || repaired.end != end {
            return Err(Discontinuity::State);
        }
        *self = LogState { former_end, ..state };
        Ok(())
    }

    /// Verifies a state record.
    ///
    /// # Errors
    /// `state` differs from the current state.
    #[inline]
    pub fn check(&self, state: &LogState) -> Result<(), Discontinuity> {
        if self == state { Ok(()) } else { Err(Discontinuity::State) }
    }

    /// Verifies a commit index.
    ///
    /// # Errors
    /// `commit` is past the end of the log.
    #[inline]
    pub fn check_commit(&self, commit: LogIndex) -> Result<(), Discontinuity> {
        let last = self.end.index;
        if commit <= last { Ok(()) } else { Err(Discontinuity::Commit { commit, last }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_protocol::LogTimeMs;

    fn batch(first: u64, term: u64, time: u64, prev_crc: u32) -> BatchHeader {
        BatchHeader {
            crc: u32::try_from(first).unwrap() + 100,
            count: 2,
            first_index: LogIndex(first),
            term: Term(term),
            log_time: LogTimeMs(time),
            prev_crc,
        }
    }

    #[test]
    fn batches_are_contiguous_and_monotonic() {
        let mut state = LogState::default();
        assert_eq!(state.batch(&batch(1, 1, 5, 0)), Err(Discontinuity::BatchTerm(Term(1))));
        state.term_vote(Term(2), None).unwrap();
        state.batch(&batch(1, 2, 5, 0)).unwrap();
        assert_eq!(state.end.index, LogIndex(2));
        let gap = Discontinuity::Batch { expected: LogIndex(3), found: LogIndex(4) };
        assert_eq!(state.batch(&batch(4, 2, 5, 101)), Err(gap));
        let chain = Discontinuity::Batch { expected: LogIndex(3), found: LogIndex(3) };
        assert_eq!(state.batch(&batch(3, 2, 5, 7)), Err(chain));
        assert_eq!(state.batch(&batch(3, 1, 5, 101)), Err(Discontinuity::BatchTerm(Term(1))));
        state.batch(&batch(3, 2, 5, 101)).unwrap();
    }

    #[test]
    fn a_term_has_at_most_one_vote() {
        let mut state = LogState::default();
        state.term_vote(Term(2), None).unwrap();
        state.term_vote(Term(2), Some(NodeId(1))).unwrap();
        state.term_vote(Term(2), Some(NodeId(1))).unwrap();
        assert!(state.term_vote(Term(2), Some(NodeId(3))).is_err());
        assert!(state.term_vote(Term(2), None).is_err());
        assert!(state.term_vote(Term(1), Some(NodeId(1))).is_err());
        state.term_vote(Term(3), Some(NodeId(3))).unwrap();
    }

    #[test]
    fn a_truncation_shortens_the_log_and_keeps_committed_entries() {
        let mut state = LogState { term: Term(2), ..LogState::default() };
        state.batch(&batch(1, 1, 5, 0)).unwrap();
        let first = state.end;
        state.batch(&batch(3, 1, 5, 101)).unwrap();
        assert!(state.truncate(state.end, LogIndex(0)).is_err());
        assert!(state.truncate(first, LogIndex(3)).is_err());
        assert!(state.truncate(LogEnd { term: Term(2), ..first }, LogIndex(0)).is_err());
        state.truncate(first, LogIndex(2)).unwrap();
        state.batch(&batch(3, 2, 9, 101)).unwrap();
        state.check_commit(LogIndex(4)).unwrap();
        let beyond = Discontinuity::Commit { commit: LogIndex(5), last: LogIndex(4) };
        assert_eq!(state.check_commit(LogIndex(5)), Err(beyond));
    }

    #[test]
    fn a_snapshot_replaces_a_log_that_lags_it() {
        let mut state = LogState { term: Term(2), ..LogState::default() };
        state.batch(&batch(1, 1, 5, 0)).unwrap();
        let end = LogEnd { index: LogIndex(9), term: Term(2), crc: 77, time: LogTimeMs(8) };
        assert!(state.install(LogEnd { term: Term(3), ..end }, LogIndex(2)).is_err());
        assert!(state.install(end, LogIndex(10)).is_err());
        state.install(end, LogIndex(2)).unwrap();
        state.batch(&batch(10, 2, 8, 77)).unwrap();
    }
}
