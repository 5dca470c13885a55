//! Tests and scores one document, with the formulas of Redis. Its `TFIDF` also divides by the
//! distance between the words, which would need their positions.

use std::cell::OnceCell;

use kvorum_protocol::limits::DOCUMENT_TESTS_MAX;

use super::{Mask, Node, Proximity, Query};
use crate::content::{Content, scalars};
use crate::index::{Cell, Document, Index, Slot, by_term};
use crate::schema::Flag;
use crate::text;

/// The parameters of BM25 in Redis 7.4, which keeps them as `f32`.
const K1: f32 = 1.2;
const B: f32 = 0.5;

/// The distance between the words of two values, as in Redis.
const VALUE_GAP: usize = 100;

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
    /// Without it, a phrase matches if its words do.
    pub content: Option<Content<'a>>,
    /// The number of tests so far. Beyond [`DOCUMENT_TESTS_MAX`], all results are meaningless.
    pub work: usize,
}

impl Matcher<'_> {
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
    fn spend(&mut self, tests: usize) -> Option<()> {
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
            Node::Pattern(slot, fields, pattern) => {
                let scores = by_term(document.cells(*slot)).map_while(|cells| {
                    let term = &self.index.terms.all[cells[0].id()];
                    self.spend(pattern.cost(term.text()))?;
                    let weight =
                        self.term_weight(cells, *fields).filter(|_| pattern.matches(term.text()));
                    Some(weight.map(|weight| weight * self.scoring.rarity(term.count())))
                });
                // The best term counts, because the order of the terms differs between nodes.
                scores.flatten().reduce(f64::max)
            }
            Node::Phrase(inner, proximity) => {
                let score = self.test(inner)?;
                (self.content.is_none() || self.has_phrase(inner, *proximity)?).then_some(score)
            }
            Node::Range(slot, range) => {
                self.any(*slot, 1, |it| range.contains(&it)).map(|()| is_tf_idf)
            }
            Node::Circle(slot, circle) => {
                self.any(*slot, 8, |it| circle.contains(it)).map(|()| is_tf_idf)
            }
            Node::Near(probe, radius) => (self.distance(*probe)? <= *radius).then_some(0.0),
            Node::Keys(keys) => keys.contains(&*document.key).then_some(0.0),
        }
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

    /// Reads the text of the document, because the index has no positions.
    fn has_phrase(
        &mut self,
        node: &Node,
        Proximity { slop, is_ordered }: Proximity,
    ) -> Option<bool> {
        let (schema, mut groups) = (self.index.schema(), Vec::new());
        self.query.words(node, &mut groups);
        self.spend(groups.len() + schema.fields.len())?;
        let fields =
            groups.iter().try_fold(0, |all, it| Some(all | self.query.fields_of_word(it)?))?;
        // For each group, the latest position of its word, or of the start of the words up to it.
        let (mut starts, mut position) = (vec![None; groups.len()], 0_usize);
        for field in
            schema.fields.iter().filter(|it| it.mask() & fields != 0 && !it.has(Flag::NoIndex))
        {
            // The path has succeeded for the index, so it can only have exceeded its work.
            let found = self.content.as_mut()?.find(&field.place);
            for datum in scalars(&found.inspect_err(|_| self.work += DOCUMENT_TESTS_MAX).ok()?) {
                position += VALUE_GAP;
                self.spend(datum.text().len() / 2)?;
                for word in text::words(&datum.string().ok()?)
                    .filter(|it| !schema.stopwords.contains(&**it))
                {
                    let has_stem =
                        !field.has(Flag::NoStem) && word.len() >= text::STEMMED_BYTES_MIN;
                    let stem = if has_stem { OnceCell::new() } else { OnceCell::from(None) };
                    position += 1;
                    for (at, group) in groups.iter().enumerate().rev() {
                        if self.is_word(group, field.mask(), &word, &stem) {
                            starts[at] =
                                if is_ordered && at > 0 { starts[at - 1] } else { Some(position) };
                        }
                    }
                    self.spend(if has_stem && stem.get().is_some() { 8 } else { 0 })?;
                    let others = starts
                        .iter()
                        .min()?
                        .map(|it| (position + 1 - it).saturating_sub(groups.len()));
                    if others.is_some_and(|others| others <= slop.unwrap_or(usize::MAX)) {
                        return Some(true);
                    }
                }
            }
        }
        Some(false)
    }

    /// Whether a word of a field matches a part of a phrase.
    fn is_word(
        &mut self,
        node: &Node,
        field: Mask,
        word: &[u8],
        stem: &OnceCell<Option<Vec<u8>>>,
    ) -> bool {
        self.work += 1;
        let form = |slot| match slot {
            Slot::STEM => stem.get_or_init(|| text::stem(word)).as_deref(),
            _ => Some(word),
        };
        match node {
            Node::Or(any) => any.iter().any(|node| self.is_word(node, field, word, stem)),
            Node::Pattern(slot, fields, pattern) if fields & field != 0 => self
                .spend(pattern.cost(word))
                .and(form(*slot))
                .is_some_and(|it| pattern.matches(it)),
            Node::Term(term) => {
                let term = &self.query.terms[*term];
                term.fields & field != 0 && form(term.slot) == Some(&term.text)
            }
            _ => false,
        }
    }
}
