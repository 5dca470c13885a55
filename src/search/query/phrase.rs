//! Tests whether some words are close to each other in a document, and measures how close.

use super::{Mask, Matcher, Node, Proximity};
use crate::index::{Cell, Slot, Token};

/// The distance between the words of two values, as in Redis.
const VALUE_GAP: usize = 100;

/// The tokens that count as one test.
const TOKENS_PER_TEST: usize = 8;

/// The progress of a phrase through a text. A *part* of a phrase matches one word.
struct Window {
    proximity: Proximity,
    /// For each part, the latest position of its word, or of the start of the words up to it.
    starts: Vec<Option<usize>>,
    /// The position of the current word, and the parts that it or its stem matches.
    position: usize,
    parts: Vec<usize>,
}

impl Window {
    /// Ends the current word, and returns whether it completes the phrase.
    fn end_word(&mut self) -> bool {
        let Window { proximity: Proximity { slop, is_ordered }, starts, position, parts } = self;
        parts.sort_unstable();
        for at in parts.drain(..).rev() {
            starts[at] = if *is_ordered && at > 0 { starts[at - 1] } else { Some(*position) };
        }
        let first = starts.iter().min().copied().flatten();
        let others = first.map(|it| (*position + 1 - it).saturating_sub(starts.len()));
        others.is_some_and(|others| others <= slop.unwrap_or(usize::MAX))
    }
}

/// A document with more words and stems costs a phrase no more tests.
const CHARGED_TOKENS_MAX: usize = 1 << 20;

impl Matcher<'_> {
    /// Returns `None` if the tests of the document are used up.
    pub(super) fn has_phrase(&mut self, node: &Node, proximity: Proximity) -> Option<bool> {
        let (mut parts, mut wanted) = (Vec::new(), Vec::new());
        self.query.words(node, &mut parts);
        let fields =
            parts.iter().try_fold(0, |all, it| Some(all | self.query.fields_of_word(it)?))?;
        for (at, part) in parts.iter().enumerate() {
            self.add_cells(part, at, &mut wanted)?;
        }
        wanted.sort_unstable();
        let filter = wanted.iter().fold(0_u128, |bits, (cell, _)| bits | 1 << (cell % 128));
        let (words, tokens) =
            (self.document.cells(Slot::WORD).len(), self.index.word_order(self.document)?.tokens());
        // One large document must not use up the tests, which would fail the whole query.
        let (scale, mut ended) = (1 + tokens.len() / CHARGED_TOKENS_MAX, 0_usize);
        self.spend(1 + tokens.len() / TOKENS_PER_TEST / scale)?;

        let starts = vec![None; parts.len()];
        let mut window = Window { proximity, starts, position: 0, parts: Vec::new() };
        let mut is_in_field = false;
        for token in tokens {
            let is_stem = matches!(token, Token::Cell(cell) if cell as usize >= words);
            if !is_stem && !window.parts.is_empty() {
                if ended.is_multiple_of(scale) {
                    self.spend(1 + parts.len() / TOKENS_PER_TEST)?;
                }
                ended += 1;
                if window.end_word() {
                    return Some(true);
                }
            }
            match token {
                Token::Value(ordinal) => {
                    is_in_field = fields >> ordinal & 1 != 0;
                    window.position += if is_in_field { VALUE_GAP } else { 0 };
                }
                Token::Cell(cell) if is_in_field => {
                    let cell = cell as usize;
                    window.position += usize::from(!is_stem);
                    if filter >> (cell % 128) & 1 != 0 {
                        let later = &wanted[wanted.partition_point(|it| it.0 < cell)..];
                        window
                            .parts
                            .extend(later.iter().take_while(|it| it.0 == cell).map(|it| it.1));
                    }
                }
                Token::Cell(_) => {}
            }
        }
        Some(!window.parts.is_empty() && window.end_word())
    }

    /// Returns the divisor of a score, as in Redis: the root of the summed squares of the shortest
    /// distances between each part of the query and the next one that the document has.
    pub fn word_distance(&mut self) -> f64 {
        if !self.scoring.scorer.counts_distance() || self.query.nearest.is_some() {
            return 1.0;
        }
        self.squared_word_distances().map_or(1, |sum| sum.isqrt().max(1)) as f64
    }

    fn squared_word_distances(&mut self) -> Option<usize> {
        let (mut wanted, mut count) = (Vec::new(), 0);
        for part in Some(self.query.parts()).filter(|it| it.len() > 1)? {
            let before = wanted.len();
            self.add_cells(part, count, &mut wanted)?;
            count += usize::from(wanted.len() > before);
        }
        let tokens = self.index.word_order(self.document).filter(|_| count > 1)?.tokens();
        self.spend(1 + tokens.len().min(CHARGED_TOKENS_MAX) / TOKENS_PER_TEST)?;
        wanted.sort_unstable();
        let filter = wanted.iter().fold(0_u128, |bits, (cell, _)| bits | 1 << (cell % 128));
        let (words, mut position) = (self.document.cells(Slot::WORD).len(), 0);
        // The latest position of each part, and its shortest distance to the next part.
        let mut parts = vec![(None, usize::MAX); count];
        for token in tokens {
            let Token::Cell(cell) = token else { continue };
            let cell = cell as usize;
            position += usize::from(cell < words);
            if filter >> (cell % 128) & 1 == 0 {
                continue;
            }
            let later = &wanted[wanted.partition_point(|it| it.0 < cell)..];
            for &(_, part) in later.iter().take_while(|it| it.0 == cell) {
                self.spend(1)?;
                parts[part].0 = Some(position);
                for first in part.saturating_sub(1)..(part + 1).min(count - 1) {
                    if let (Some(one), Some(other)) = (parts[first].0, parts[first + 1].0) {
                        parts[first].1 = parts[first].1.min(one.abs_diff(other));
                    }
                }
            }
        }
        Some(parts.iter().filter_map(|it| it.1.checked_pow(2)).sum())
    }

    /// Adds the position of each text cell that matches a node, paired with the number of its part.
    fn add_cells(
        &mut self,
        node: &Node,
        part: usize,
        wanted: &mut Vec<(usize, usize)>,
    ) -> Option<()> {
        let first = self.document.text_cells().as_ptr().addr();
        let mut add = |cells: &[Cell], fields: Mask| {
            let in_fields = cells.iter().filter(|cell| fields >> cell.ordinal & 1 != 0);
            let offsets = in_fields.map(|cell| std::ptr::from_ref(cell).addr() - first);
            wanted.extend(offsets.map(|offset| (offset / size_of::<Cell>(), part)));
        };
        match node {
            Node::Or(any) | Node::And(any) => {
                any.iter().try_for_each(|node| self.add_cells(node, part, wanted))?
            }
            Node::Optional(inner) | Node::Weighted(_, inner) | Node::Phrase(inner, _) => {
                self.add_cells(inner, part, wanted)?
            }
            Node::Pattern(slot @ (Slot::WORD | Slot::STEM), fields, pattern, expansion) => {
                self.terms_of(*slot, pattern, expansion)?.iter().for_each(|it| add(it, *fields));
            }
            Node::Term(term) if self.query.terms[*term].slot >= Slot::WORD => {
                let term = &self.query.terms[*term];
                let cells = term.id.map(|id| self.document.occurrences(term.slot, id));
                add(cells.unwrap_or_default(), term.fields);
            }
            _ => {}
        }
        self.spend(1)
    }
}
