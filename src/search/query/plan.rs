//! Finds the candidates of a query: a set of documents that includes all its matches.
//!
//! This runs at once, so its work is limited. A clause that would need more, such as a prefix of a
//! million terms, excludes no document, and is left to the matcher, which runs in slices.

use roaring::RoaringBitmap;

use super::{Node, Query, Scoring};
use crate::index::Index;

/// The numbers and terms that a plan may visit.
const VISITS_MAX: usize = 20_000;

impl Query {
    /// Looks up its terms. Call it again after each change of the index, but without `scoring`, so
    /// that the scores of a job stay comparable.
    pub fn bind(&mut self, index: &Index, scoring: Option<&Scoring>) {
        for term in &mut self.terms {
            term.id = index.terms.id(&term.slot.key(&term.text));
            let count = || term.id.map_or(1, |id| index.terms.all[id].count());
            term.rarity = scoring.map_or(term.rarity, |it| it.rarity(count()));
        }
    }

    pub fn candidates(&self, index: &Index) -> RoaringBitmap {
        let mut planner = Planner { query: self, index, visits_left: VISITS_MAX };
        planner.find(&self.root).unwrap_or_else(|| index.all.clone())
    }
}

struct Planner<'a> {
    query: &'a Query,
    index: &'a Index,
    visits_left: usize,
}

impl Planner<'_> {
    fn visit(&mut self, count: usize) -> Option<()> {
        self.visits_left = self.visits_left.saturating_sub(count);
        (self.visits_left > 0).then_some(())
    }

    /// Returns `None` if any document may match.
    fn find(&mut self, node: &Node) -> Option<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        self.add(node, &mut found).map(|()| found)
    }

    fn add(&mut self, node: &Node, found: &mut RoaringBitmap) -> Option<()> {
        let index = self.index;
        let cost = |count: u64| 1 + usize::try_from(count / 256).unwrap_or(VISITS_MAX);
        match node {
            Node::Nothing => {}
            Node::All | Node::Not(_) | Node::Optional(_) | Node::Near(..) => return None,
            Node::Weighted(_, inner) | Node::Phrase(inner, ..) => self.add(inner, found)?,
            Node::Or(any) => any.iter().try_for_each(|node| self.add(node, found))?,
            Node::And(all) => *found |= self.intersect(all)?,
            Node::Term(term) => {
                if let Some(term) = self.query.terms[*term].id.map(|id| &index.terms.all[id]) {
                    self.visit(cost(term.count())).map(|()| term.add_to(found))?;
                }
            }
            Node::Pattern(slot, _, pattern) => {
                for term in index.terms.with_prefix(&slot.key(pattern.prefix())) {
                    self.visit(pattern.cost(term.text()))?;
                    if pattern.matches(term.text()) {
                        self.visit(4 * cost(term.count())).map(|()| term.add_to(found))?;
                    }
                }
            }
            Node::Range(slot, range) => {
                self.add_all(&mut index.within(*slot, range.clone()), found)?
            }
            Node::Circle(slot, circle) => {
                self.add_all(&mut index.within(*slot, circle.codes()), found)?
            }
            Node::Keys(keys) => {
                self.add_all(&mut keys.iter().filter_map(|key| index.id(key)), found)?
            }
        }
        Some(())
    }

    fn add_all(
        &mut self,
        ids: &mut dyn Iterator<Item = u32>,
        found: &mut RoaringBitmap,
    ) -> Option<()> {
        let mut ids = Vec::from_iter(ids.take(self.visits_left));
        self.visit(ids.len())?;
        ids.sort_unstable();
        found.extend(ids);
        Some(())
    }

    /// Starts with the posting lists. No clause may cost more than testing the candidates so far,
    /// or use up the visits of the later ones.
    fn intersect(&mut self, all: &[Node]) -> Option<RoaringBitmap> {
        let is_slow =
            |node: &&Node| matches!(node, Node::Pattern(..) | Node::Range(..) | Node::Circle(..));
        let mut common: Option<RoaringBitmap> = None;
        for node in all.iter().filter(|it| !is_slow(it)).chain(all.iter().filter(is_slow)) {
            let count = common.as_ref().and_then(|it| it.len().try_into().ok());
            let reserved = self.visits_left - count.unwrap_or(usize::MAX).min(self.visits_left / 2);
            self.visits_left -= reserved;
            common = match (common, self.find(node)) {
                (Some(common), Some(own)) => Some(common & own),
                (common, own) => common.or(own),
            };
            self.visits_left += reserved;
        }
        common
    }
}
