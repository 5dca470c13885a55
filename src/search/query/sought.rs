//! The words that a query seeks: for the distance between them, and to mark them in a text.

use std::collections::BTreeMap;

use super::{Mask, Node, Query};
use crate::index::Slot;
use crate::text::{Pattern, Verdict};

/// The words, stems and patterns of a query that are not negated, with their fields.
#[derive(Default)]
pub struct Sought {
    words: BTreeMap<Vec<u8>, Mask>,
    stems: BTreeMap<Vec<u8>, Mask>,
    patterns: Vec<(Pattern, Mask)>,
}

impl Sought {
    pub fn of(query: &Query) -> Sought {
        let mut sought = Sought::default();
        query.any_word(&query.root, &mut |node| {
            match node {
                Node::Term(at) => {
                    let term = &query.terms[*at];
                    let all =
                        if term.slot == Slot::WORD { &mut sought.words } else { &mut sought.stems };
                    *all.entry(term.text.clone()).or_default() |= term.fields;
                }
                Node::Pattern(Slot::WORD, fields, pattern, _) => {
                    sought.patterns.push((pattern.clone(), *fields))
                }
                _ => {}
            }
            false
        });
        sought
    }

    /// Whether it has a word of a field, or that word's stem. Adds its tests to `work`.
    pub fn has(
        &self,
        word: &[u8],
        stem: impl FnOnce() -> Option<Vec<u8>>,
        field: Mask,
        work: &mut usize,
    ) -> bool {
        let is_in =
            |all: &BTreeMap<_, Mask>, it: &[u8]| all.get(it).is_some_and(|it| it & field != 0);
        *work += self.patterns.iter().map(|it| it.0.cost(word)).sum::<usize>();
        is_in(&self.words, word)
            || self.patterns.iter().any(|it| it.1 & field != 0 && it.0.test(word) == Verdict::Match)
            || !self.stems.is_empty() && stem().is_some_and(|it| is_in(&self.stems, &it))
    }
}

impl Query {
    /// Whether `test` accepts a word or a pattern of a node that is not negated.
    fn any_word(&self, node: &Node, test: &mut dyn FnMut(&Node) -> bool) -> bool {
        match node {
            Node::And(all) | Node::Or(all) => all.iter().any(|it| self.any_word(it, test)),
            Node::Optional(inner) | Node::Weighted(_, inner) | Node::Phrase(inner, _) => {
                self.any_word(inner, test)
            }
            _ => self.fields_of_word(node).is_some() && test(node),
        }
    }

    /// Returns the parts between which distances count: the operands with words of the outermost
    /// intersection or union that has several.
    pub(super) fn parts(&self) -> Vec<&Node> {
        let (mut node, mut parts) = (&self.root, Vec::new());
        loop {
            let is_stem = |it: &Node| match it {
                Node::Term(at) => self.terms[*at].slot == Slot::STEM,
                other => matches!(other, Node::Pattern(Slot::STEM, ..)),
            };
            match node {
                // A union with a stem has the forms of one word.
                Node::Or(all) if all.iter().any(is_stem) => return parts,
                Node::And(all) | Node::Or(all) => {
                    parts.extend(all.iter().filter(|it| self.any_word(it, &mut |_| true)))
                }
                Node::Optional(inner) | Node::Weighted(_, inner) | Node::Phrase(inner, _) => {
                    parts.push(inner)
                }
                _ => {}
            }
            let [only] = parts[..] else { return parts };
            node = only;
            parts.clear();
        }
    }
}
