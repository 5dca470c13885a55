//! Tests and scores one document, with the formulas of Redis. Its `TFIDF` also divides by the
//! distance between the words, which would need a pass over the text of each match.

use kvorum_protocol::limits::DOCUMENT_TESTS_MAX;

use super::{Expansion, Mask, Node, Query};
use crate::content::Content;
use crate::index::{Cell, Document, Index, Slot, by_term};
use crate::text::{Pattern, Verdict};

/// The parameters of BM25 in Redis 7.4, which keeps them as `f32`.
const K1: f32 = 1.2;
const B: f32 = 0.5;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scorer {
    TfIdf,
    Bm25,
}

/// A scorer, and the statistics of the index at the start of a job.
pub struct Scoring {
    scorer: Scorer,
    documents: f64,
    average_length: f64,
}

impl Scoring {
    pub fn new(scorer: Scorer, index: &Index) -> Scoring {
        let documents = index.count() as f64;
        Scoring {
            scorer,
            documents,
            average_length: index.length.max(1) as f64 / documents.max(1.0),
        }
    }

    /// Returns the inverse document frequency of a term that `count` documents have.
    pub(super) fn rarity(&self, count: u64) -> f64 {
        let count = count as f64;
        match self.scorer {
            Scorer::TfIdf => (1.0 + (self.documents + 1.0) / count).log2().floor(),
            Scorer::Bm25 => (1.0 + ((self.documents - count).max(0.0) + 0.5) / (count + 0.5)).ln(),
        }
    }
}

pub struct Matcher<'a> {
    pub query: &'a Query,
    pub scoring: &'a Scoring,
    pub index: &'a Index,
    pub document: &'a Document,
    /// Whether the document has changed since the job began, so that no expansion covers it.
    pub has_changed: bool,
    /// The value, if a column needs it.
    pub content: Option<Content<'a>>,
    /// The number of tests so far. Beyond [`DOCUMENT_TESTS_MAX`], all results are meaningless.
    pub work: usize,
}

impl<'a> Matcher<'a> {
    /// Returns the score of the document if it matches.
    #[inline]
    pub fn score(&mut self) -> Option<f64> {
        let is_unfiltered = self.query.nearest.is_some() && matches!(self.query.root, Node::All);
        let sum = if is_unfiltered {
            0.0
        } else {
            self.test(&self.query.root)? * self.index.schema().score
        };
        Some(match self.scoring.scorer {
            Scorer::TfIdf if sum > 0.0 => sum / f64::from(self.document.frequency_max),
            _ => sum,
        })
    }

    /// Returns the distance from a probe to the nearest vector of its field, if there is one.
    pub fn distance(&mut self, probe: usize) -> Option<f64> {
        let probe = &self.query.probes[probe];
        let cells = self.document.cells(probe.slot);
        self.spend(cells.len() * (1 + probe.vector.bytes() / 128))?;
        let distance =
            |it: &Cell| self.index.vectors[it.id()].distance(&probe.vector, probe.metric);
        cells.iter().map(distance).reduce(f64::min)
    }

    #[inline]
    pub(super) fn spend(&mut self, tests: usize) -> Option<()> {
        self.work += tests;
        (self.work <= DOCUMENT_TESTS_MAX).then_some(())
    }

    fn test(&mut self, node: &Node) -> Option<f64> {
        let (document, is_tf_idf) =
            (self.document, f64::from(self.scoring.scorer == Scorer::TfIdf));
        self.spend(1)?;
        match node {
            Node::Nothing => None,
            Node::All => Some(self.weight(1.0)),
            Node::And(all) => all.iter().map(|node| self.test(node)).sum(),
            Node::Or(any) => {
                any.iter().filter_map(|node| self.test(node)).reduce(|sum, it| sum + it)
            }
            Node::Not(inner) => self.test(inner).xor(Some(0.0)),
            Node::Optional(inner) => self.test(inner).or(Some(0.0)),
            Node::Weighted(weight, inner) => Some(weight * self.test(inner)?),
            Node::Term(term) => {
                let term = &self.query.terms[*term];
                Some(
                    term.rarity
                        * self
                            .term_weight(document.occurrences(term.slot, term.id?), term.fields)?,
                )
            }
            Node::Pattern(slot, fields, pattern, expansion) => {
                let scores =
                    self.terms_of(*slot, pattern, expansion)?.into_iter().filter_map(|cells| {
                        let count = self.index.terms.all[cells[0].id()].count();
                        Some(self.term_weight(cells, *fields)? * self.scoring.rarity(count))
                    });
                // The best term counts, because the order of the terms differs between nodes.
                scores.reduce(f64::max)
            }
            Node::Phrase(inner, proximity) => {
                let score = self.test(inner)?;
                self.has_phrase(inner, *proximity)?.then_some(score)
            }
            Node::Range(slot, range, _) => {
                self.any(*slot, 1, |it| range.contains(&it)).map(|()| is_tf_idf)
            }
            Node::Circle(slot, circle, _) => {
                self.any(*slot, 8, |it| circle.contains(it)).map(|()| is_tf_idf)
            }
            Node::Near(probe, radius) => (self.distance(*probe)? <= *radius).then_some(0.0),
            Node::Keys(keys) => keys.contains(&*document.key).then_some(0.0),
        }
    }

    /// Returns the cells of each of the document's terms that matches a pattern.
    pub(super) fn terms_of(
        &mut self,
        slot: Slot,
        pattern: &Pattern,
        expansion: &Expansion,
    ) -> Option<Vec<&'a [Cell]>> {
        let (document, cells) = (self.document, self.document.cells(slot));
        if let Some(terms) = expansion.terms().filter(|_| !self.has_changed) {
            self.spend(1 + cells.len().min(terms.len().try_into().ok()?) / 2)?;
            return Some(match terms.len() < cells.len() as u64 / 4 {
                true => {
                    let all = terms.iter().map(|id| document.occurrences(slot, id));
                    all.filter(|cells| !cells.is_empty()).collect()
                }
                false => by_term(cells).filter(|cells| terms.contains(cells[0].id())).collect(),
            });
        }
        let mut found = Vec::new();
        for cells in by_term(cells) {
            let text = self.index.terms.all[cells[0].id()].text();
            self.spend(pattern.cost(text))?;
            found.extend((pattern.test(text) == Verdict::Match).then_some(cells));
        }
        Some(found)
    }

    fn any(&mut self, slot: Slot, cost: usize, test: impl Fn(u64) -> bool) -> Option<()> {
        let cells = self.document.cells(slot);
        self.spend(cost * cells.len()).filter(|()| cells.iter().any(|cell| test(cell.value)))
    }

    /// As in Redis, a term that is in one of the `fields` counts with its frequency in all.
    #[inline]
    fn term_weight(&self, cells: &[Cell], fields: Mask) -> Option<f64> {
        let is_found = cells.iter().any(|cell| fields >> cell.ordinal & 1 != 0);
        is_found.then(|| self.weight(cells.iter().map(|cell| f64::from(cell.frequency())).sum()))
    }

    #[inline]
    fn weight(&self, frequency: f64) -> f64 {
        if self.scoring.scorer == Scorer::TfIdf {
            return frequency;
        }
        let length = f64::from(B) * f64::from(self.document.length) / self.scoring.average_length;
        frequency * f64::from(K1 + 1.0)
            / (frequency + f64::from(K1) * (f64::from(1.0 - B) + length))
    }
}
