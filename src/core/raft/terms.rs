//! A compact map from log indexes to terms.

use std::collections::BTreeMap;

use kvorum_protocol::{BatchHeader, LogIndex, Term};

/// The checksum of each term's first batch with entries, where it is known.
///
/// A voter that has gone back to an old copy can lead a term again. The checksum distinguishes the
/// two leaderships, also after compaction. A [gap](kvorum_protocol::Batch::is_gap) would not.
pub type TermCrcs = BTreeMap<Term, u32>;

/// The terms of all entries from index 1. Terms never decrease along a log, so only the first index
/// of each term is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The first entry of each term, and the term; both strictly ascending.
    firsts: Vec<(LogIndex, Term)>,
    /// The last entry; 0 when there is none.
    last: LogIndex,
    crcs: TermCrcs,
    /// Whether the last term is known to have only gaps so far.
    awaits_crc: bool,
}

impl Terms {
    /// Builds the map from the first index of each term and the last index of the log. Returns
    /// `None` if they cannot describe a valid log.
    #[must_use]
    pub fn from_firsts(firsts: Vec<(LogIndex, Term)>, last: LogIndex) -> Option<Terms> {
        let begins = firsts.first().map_or(last == LogIndex(0), |(first, _)| first.0 == 1);
        let ends = firsts.last().is_none_or(|(first, _)| *first <= last);
        let mut pairs = firsts.windows(2);
        let ascends = pairs.all(|pair| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1);
        (begins && ends && ascends).then(|| Terms { firsts, last, ..Terms::default() })
    }

    /// Adds the checksums that a snapshot has recorded.
    #[must_use]
    pub fn with_crcs(self, crcs: TermCrcs) -> Terms {
        Terms { crcs, ..self }
    }

    /// Appends a batch.
    ///
    /// # Panics
    /// When the log would not grow, or the term would decrease.
    pub fn push_batch(&mut self, header: &BatchHeader, is_gap: bool) {
        self.push(header.last_index(), header.term);
        if self.awaits_crc && !is_gap {
            self.awaits_crc = false;
            self.crcs.insert(header.term, header.crc);
        }
    }

    fn push(&mut self, last: LogIndex, term: Term) {
        assert!(last > self.last, "the log grows");
        match self.firsts.last() {
            Some((_, latest)) if *latest == term => {}
            latest => {
                assert!(latest.is_none_or(|(_, latest)| *latest < term), "terms never go down");
                self.firsts.push((self.last.next(), term));
                self.awaits_crc = true;
            }
        }
        self.last = last;
    }

    /// Removes the entries after `last`.
    pub fn truncate(&mut self, last: LogIndex) {
        self.last = self.last.min(last);
        let kept = self.firsts.partition_point(|(first, _)| *first <= self.last);
        self.firsts.truncate(kept);
        self.crcs = self.crcs_up_to(self.last);
        self.awaits_crc = false;
    }

    /// Returns the checksum that identifies a term.
    #[must_use]
    pub fn crc_of(&self, term: Term) -> Option<u32> {
        self.crcs.get(&term).copied()
    }

    /// Returns the checksums of the terms of the entries up to `last`.
    #[must_use]
    pub fn crcs_up_to(&self, last: LogIndex) -> TermCrcs {
        let term = self.term_at(last.min(self.last)).expect("bounded by the last entry");
        self.crcs.range(..=term).map(|(term, crc)| (*term, *crc)).collect()
    }

    /// Returns the term of an entry: 0 before the first entry, `None` after the last.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index > self.last {
            return None;
        }
        let started = self.firsts.partition_point(|(first, _)| *first <= index);
        Some(started.checked_sub(1).map_or(Term(0), |at| self.firsts[at].1))
    }

    /// Returns the last entry up to `index` whose term is at most `term`, and its term. This finds
    /// the common prefix of two logs in one step per conflicting term.
    #[must_use]
    pub fn last_up_to(&self, index: LogIndex, term: Term) -> (LogIndex, Term) {
        let index = index.min(self.last);
        let later = self.firsts.partition_point(|(_, first_term)| *first_term <= term);
        let bound = self.firsts.get(later).map_or(self.last, |(first, _)| LogIndex(first.0 - 1));
        let found = index.min(bound);
        (found, self.term_at(found).expect("bounded by the last entry"))
    }

    /// The terms of the entries from `from` to before `end`: the first entry of each.
    #[must_use]
    pub fn between(&self, from: LogIndex, end: LogIndex) -> Vec<(LogIndex, Term)> {
        let started = self.firsts.partition_point(|(first, _)| *first <= from);
        let ended = self.firsts.partition_point(|(first, _)| *first < end);
        self.firsts[started.saturating_sub(1)..ended].to_vec()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{BatchBuilder, Command, LogTimeMs, Op};

    use super::*;

    /// Entries 1 to 3 of term 1, 4 and 5 of term 4, 6 of term 6.
    fn terms() -> Terms {
        let mut terms = Terms::default();
        for (last, term) in [(2, 1), (3, 1), (5, 4), (6, 6)] {
            terms.push(LogIndex(last), Term(term));
        }
        terms
    }

    #[test]
    fn every_entry_has_the_term_it_was_pushed_with() {
        let found: Vec<_> = (0..=7).map(|index| terms().term_at(LogIndex(index))).collect();
        let expected = [0, 1, 1, 1, 4, 4, 6].map(|term| Some(Term(term)));
        assert_eq!(found, [&expected[..], &[None]].concat());
    }

    #[test]
    fn a_truncation_drops_the_later_terms() {
        let mut terms = terms();
        terms.truncate(LogIndex(4));
        assert_eq!(terms.term_at(LogIndex(4)), Some(Term(4)));
        assert_eq!(terms.term_at(LogIndex(5)), None);
        terms.truncate(LogIndex(3));
        terms.push(LogIndex(4), Term(2));
        assert_eq!(terms.term_at(LogIndex(4)), Some(Term(2)));
    }

    #[test]
    fn a_term_has_the_checksum_of_its_first_entries_or_none() {
        // The snapshot ends within term 1, whose first batch is therefore unknown.
        let mut terms = Terms::from_firsts(vec![(LogIndex(1), Term(1))], LogIndex(1)).unwrap();
        let mut crcs = Vec::new();
        for (term, is_gap) in [(1, false), (2, true), (2, false), (2, false), (3, false)] {
            let mut builder = BatchBuilder::new(terms.last.next());
            builder.push(&Command::new(Op::Noop));
            let header = *builder.seal(Term(term), LogTimeMs(1), 0).unwrap().header();
            terms.push_batch(&header, is_gap);
            crcs.push(header.crc);
        }
        let found = |terms: &Terms| [1, 2, 3].map(|term| terms.crc_of(Term(term)));
        assert_eq!(found(&terms), [None, Some(crcs[2]), Some(crcs[4])]);
        terms.truncate(LogIndex(5));
        assert_eq!(found(&terms), [None, Some(crcs[2]), None]);
    }

    #[test]
    fn the_last_common_candidate_is_found_by_term() {
        let found = |index, term| {
            let (index, term) = terms().last_up_to(LogIndex(index), Term(term));
            (index.0, term.0)
        };
        assert_eq!(found(9, 9), (6, 6));
        assert_eq!(found(6, 5), (5, 4));
        assert_eq!(found(4, 5), (4, 4));
        assert_eq!(found(6, 3), (3, 1));
        assert_eq!(found(2, 3), (2, 1));
        assert_eq!(found(6, 0), (0, 0));
    }

    #[test]
    fn a_range_names_each_of_its_terms_once() {
        let pairs = |from, end| {
            let found = terms().between(LogIndex(from), LogIndex(end));
            found.iter().map(|(first, term)| (first.0, term.0)).collect::<Vec<_>>()
        };
        assert_eq!(pairs(2, 6), [(1, 1), (4, 4)]);
        assert_eq!(pairs(5, 7), [(4, 4), (6, 6)]);
        assert_eq!(pairs(1, 4), [(1, 1)]);
    }
}
