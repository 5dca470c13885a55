//! Finds the documents of a pattern or a range by a scan of the index that can be interrupted.
//!
//! The index may change between the steps. The result is exact for the documents that have not
//! changed since the first one, and a job tests the others anyway.

use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use crate::index::{Index, Slot};
use crate::text::{Pattern, Verdict};

/// After this many terms of a dead end, a search for the next one is faster than the scan.
const SKIPPED_TERMS_MAX: usize = 4;

/// The work of that search, and of adding the documents of a term.
const SEEK_WORK: usize = 12;
const TERM_WORK: usize = 8;

#[derive(Default)]
pub struct Expansion {
    /// The place at which the scan continues.
    next: Next,
    /// The work so far, in tests.
    pub(super) work: usize,
    documents: RoaringBitmap,
    /// The ids of the terms that match a pattern.
    terms: RoaringBitmap,
}

#[derive(Default, PartialEq, Eq)]
enum Next {
    #[default]
    Start,
    Term(Vec<u8>),
    Number(u64, u32),
    End,
}

impl Expansion {
    pub(super) fn is_complete(&self) -> bool {
        self.next == Next::End
    }

    /// Returns the documents once it is complete.
    pub(super) fn documents(&self) -> Option<&RoaringBitmap> {
        self.is_complete().then_some(&self.documents)
    }

    /// Returns the matching terms once it is complete.
    pub(super) fn terms(&self) -> Option<&RoaringBitmap> {
        self.is_complete().then_some(&self.terms)
    }

    pub(super) fn bytes(&self) -> usize {
        // An id takes two bytes, or one bit in a dense set.
        let bytes =
            |ids: &RoaringBitmap| (2 * ids.len()).min(u64::from(ids.max().unwrap_or(0)) / 8);
        (bytes(&self.documents) + bytes(&self.terms)).try_into().unwrap_or(usize::MAX)
    }

    /// Scans numbers until its work has reached `end`, and keeps those that may match.
    pub(super) fn scan_numbers(
        &mut self,
        index: &Index,
        slot: Slot,
        range: &RangeInclusive<u64>,
        may_match: impl Fn(u64) -> bool,
        end: usize,
    ) {
        let (number, id) = if let Next::Number(number, id) = self.next {
            (number, id)
        } else {
            (*range.start(), 0)
        };
        let mut numbers = index.numbers(slot, number, id, *range.end());
        let scanned = numbers.by_ref().take(end - self.work).inspect(|_| self.work += 1);
        let mut ids = Vec::from_iter(scanned.filter(|it| may_match(it.0)).map(|it| it.1));
        self.next = numbers.next().map_or(Next::End, |(number, id)| Next::Number(number, id));
        ids.sort_unstable();
        self.documents.extend(ids);
    }

    /// Scans the dictionary until its work has reached `end`.
    pub(super) fn scan_terms(&mut self, index: &Index, slot: Slot, pattern: &Pattern, end: usize) {
        let prefix = slot.key(pattern.prefix());
        let mut terms =
            index.terms.from(if let Next::Term(key) = &self.next { key } else { &prefix });
        // The key at which the current dead end stops, and the number of its terms so far.
        let (mut resumption, mut skipped) = (Vec::new(), 0);
        self.next = loop {
            let Some((key, id)) = terms.next().filter(|it| it.0.starts_with(&prefix)) else {
                break Next::End;
            };
            if self.work >= end {
                break Next::Term(key.into());
            }
            if *key < *resumption {
                skipped += 1;
                self.work += 1;
                if skipped == SKIPPED_TERMS_MAX {
                    terms = index.terms.from(&resumption);
                    self.work += SEEK_WORK;
                }
                continue;
            }
            let text = &key[size_of::<Slot>()..];
            self.work += pattern.cost(text);
            match pattern.test(text) {
                Verdict::Match => {
                    let term = &index.terms.all[id];
                    term.add_to(&mut self.documents);
                    self.terms.insert(id);
                    self.work += TERM_WORK + usize::try_from(term.count() / 16).unwrap_or(0);
                }
                Verdict::Mismatch => {}
                Verdict::DeadEnd(len, next) => {
                    key[..size_of::<Slot>() + len].clone_into(&mut resumption);
                    match next {
                        Some(next) => resumption.extend(next.encode_utf8(&mut [0; 4]).bytes()),
                        None => resumption.push(u8::MAX),
                    }
                    skipped = 0;
                }
            }
        };
    }
}
