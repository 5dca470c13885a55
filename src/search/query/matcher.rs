//! Tests and scores one document.

use kvorum_protocol::limits::DOCUMENT_TESTS_MAX;

use super::{Expansion, Mask, Node, Query, Scorer, Scoring};
use crate::content::Content;
use crate::index::{Cell, Document, Index, Slot, by_term};
use crate::text::{Pattern, Verdict};
use crate::vector::Vector;

pub struct Matcher<'a> {
    pub query: &'a Query,
    pub scoring: &'a Scoring,
    pub index: &'a Index,
    pub id: u32,
    pub document: &'a Document,
    /// Whether the document has changed since the job began, so that no expansion covers it.
    pub has_changed: bool,
    /// The value, if a column needs it.
    pub content: Option<Content<'a>>,
    /// The number of tests so far. Beyond [`DOCUMENT_TESTS_MAX`], all results are meaningless.
    pub work: usize,
}

impl<'a> Matcher<'a> {
    /// Returns the score of the document if it matches, before the division by the
    /// [distance between its words](Matcher::word_distance).
    #[inline]
    pub fn score(&mut self) -> Option<f64> {
        let is_unfiltered = self.query.nearest.is_some() && matches!(self.query.root, Node::All);
        let sum = if is_unfiltered { 0.0 } else { self.test(&self.query.root)? };
        Some(self.scoring.total(sum, self.index.schema().score, self.document))
    }

    /// Returns the distance from a probe to the nearest vector of its field, if there is one.
    pub fn distance(&mut self, probe: usize) -> Option<f64> {
        let (probe, index) = (&self.query.probes[probe], self.index);
        let cells = self.document.cells(probe.slot);
        self.spend(cells.len() * (1 + probe.vector.bytes() / 128))?;
        let distance = |it: &Vector| it.distance(&probe.vector, probe.space.metric);
        if index.vectors.copy(cells.first()?).is_some() {
            return cells
                .iter()
                .filter_map(|it| index.vectors.copy(it))
                .map(distance)
                .reduce(f64::min);
        }
        self.spend(probe.vector.bytes() / 16)?;
        let place = &index.schema().fields[usize::from(probe.field)].place;
        let datum = *self.content.as_mut()?.find(place, 1).ok()?.first()?;
        Some(distance(&datum.vector(probe.space).ok()??))
    }

    #[inline]
    pub(super) fn spend(&mut self, tests: usize) -> Option<()> {
        self.work += tests;
        (self.work <= DOCUMENT_TESTS_MAX).then_some(())
    }

    fn test(&mut self, node: &Node) -> Option<f64> {
        let (document, scoring) = (self.document, self.scoring);
        self.spend(1)?;
        match node {
            Node::Nothing => None,
            Node::All => Some(scoring.weight(1.0, document)),
            Node::And(all) => all.iter().map(|node| self.test(node)).sum(),
            Node::Or(any) if scoring.scorer == Scorer::DisMax => {
                any.iter().filter_map(|node| self.test(node)).reduce(f64::max)
            }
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
                        Some(
                            self.term_weight(cells, *fields)?
                                * scoring.rarity(count, *slot >= Slot::WORD),
                        )
                    });
                // The best term counts, because the order of the terms differs between nodes.
                scores.reduce(f64::max)
            }
            Node::Phrase(inner, proximity) => {
                let score = self.test(inner)?;
                self.has_phrase(inner, *proximity)?.then_some(score)
            }
            Node::Range(slot, range, _) => self
                .any(*slot, 1, |it| range.contains(&it))
                .map(|()| scoring.number_weight(document)),
            Node::Circle(slot, circle, _) => self
                .any(*slot, 8, |it| circle.contains(it))
                .map(|()| scoring.number_weight(document)),
            Node::Near(probe, radius) => (self.distance(*probe)? <= *radius).then_some(0.0),
            Node::Ids(ids) => ids.contains(self.id).then_some(0.0),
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
        let frequency = || cells.iter().map(|cell| f64::from(cell.frequency())).sum();
        is_found.then(|| self.scoring.weight(frequency(), self.document))
    }
}
