//! Tests whether some words are close to each other in a document.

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
        self.spend(1 + tokens.len() / TOKENS_PER_TEST)?;

        let starts = vec![None; parts.len()];
        let mut window = Window { proximity, starts, position: 0, parts: Vec::new() };
        let mut is_in_field = false;
        for token in tokens {
            let is_stem = matches!(token, Token::Cell(cell) if cell as usize >= words);
            if !is_stem && !window.parts.is_empty() {
                self.spend(1 + parts.len() / TOKENS_PER_TEST)?;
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
            Node::Or(any) => any.iter().try_for_each(|node| self.add_cells(node, part, wanted))?,
            Node::Pattern(slot, fields, pattern, expansion) => {
                self.terms_of(*slot, pattern, expansion)?.iter().for_each(|it| add(it, *fields));
            }
            Node::Term(term) => {
                let term = &self.query.terms[*term];
                let cells = term.id.map(|id| self.document.occurrences(term.slot, id));
                add(cells.unwrap_or_default(), term.fields);
            }
            _ => {}
        }
        self.spend(1)
    }
}
