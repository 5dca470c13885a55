//! Finds the candidates of a query: a set of documents that includes all its matches.
//!
//! Posting lists are combined at once. A pattern or a range must first be [expanded](Expansion),
//! which may cost more than testing the candidates of the other clauses. So all expansions advance
//! in rounds of growing length, and each stops when it has become that expensive.

use roaring::RoaringBitmap;

use super::{Expansion, Node, Query, Scoring};
use crate::index::{Index, Slot};

/// The work of combining the posting lists, which happens in one step. A unit is 256 documents.
const VISITS_MAX: usize = 20_000;

/// The work of each expansion in the first round, and the factor from one round to the next.
const FIRST_ROUND_WORK: usize = 1024;
const ROUND_FACTOR: usize = 4;

/// Testing a candidate costs at least as much as expanding this many numbers.
const CANDIDATE_WORK: usize = 2;

/// The progress of planning.
#[derive(Default)]
pub struct Plan {
    /// The work that each expansion may have done by the end of this round.
    round_work: usize,
    /// The number of candidates after the last round.
    candidates: usize,
}

impl Query {
    /// Looks up its terms. Call it again after each change of the index, but without `scoring`, so
    /// that the scores of a job stay comparable.
    pub fn bind(&mut self, index: &Index, scoring: Option<&Scoring>) {
        for term in &mut self.terms {
            term.id = index.terms.id(&term.slot.key(&term.text));
            let count = || term.id.map_or(1, |id| index.terms.all[id].count());
            term.rarity =
                scoring.map_or(term.rarity, |it| it.rarity(count(), term.slot >= Slot::WORD));
        }
    }

    /// Discards the expansions.
    pub fn start_plan(&mut self) -> Plan {
        self.root.each_expanded(&mut |node| {
            node.expansion_mut().into_iter().for_each(|it| *it = Expansion::default());
        });
        Plan::default()
    }

    /// Does about `work` of a plan. Returns the memory of the expansions, and at the end also the
    /// candidates.
    pub fn plan(
        &mut self,
        plan: &mut Plan,
        index: &Index,
        mut work: usize,
    ) -> (usize, Option<RoaringBitmap>) {
        let mut bytes = 0;
        self.root.each_expanded(&mut |node| {
            let end = plan.round_work.min(node.worth(index, plan.candidates));
            work = work.saturating_sub(node.expand(index, end, work));
            bytes += node.expansion_mut().map_or(0, |it| it.bytes());
        });
        if work == 0 {
            return (bytes, None);
        }
        let found = Planner { query: self, index, visits_left: VISITS_MAX }.find(&self.root);
        plan.candidates =
            found.as_ref().unwrap_or(&index.all).len().try_into().unwrap_or(usize::MAX);
        plan.round_work = plan.round_work.saturating_mul(ROUND_FACTOR).max(FIRST_ROUND_WORK);
        let mut continues = false;
        self.root.each_expanded(&mut |node| {
            let worth = node.worth(index, plan.candidates);
            continues |=
                node.expansion_mut().is_some_and(|it| !it.is_complete() && it.work < worth);
        });
        (bytes, (!continues).then(|| found.unwrap_or_else(|| index.all.clone())))
    }
}

impl Node {
    /// Visits the patterns and the ranges.
    fn each_expanded(&mut self, each: &mut dyn FnMut(&mut Node)) {
        match self {
            Node::And(all) | Node::Or(all) => all.iter_mut().for_each(|it| it.each_expanded(each)),
            Node::Not(inner)
            | Node::Optional(inner)
            | Node::Weighted(_, inner)
            | Node::Phrase(inner, _) => inner.each_expanded(each),
            Node::Pattern(..) | Node::Range(..) | Node::Circle(..) => each(self),
            _ => {}
        }
    }

    fn expansion_mut(&mut self) -> Option<&mut Expansion> {
        match self {
            Node::Pattern(.., it) | Node::Range(.., it) | Node::Circle(.., it) => Some(it),
            _ => None,
        }
    }

    /// Returns the work that its expansion can save. Without one, a pattern is compared with each
    /// term of each candidate.
    fn worth(&self, index: &Index, candidates: usize) -> usize {
        let cells = index.cells / usize::try_from(index.count()).unwrap_or(usize::MAX).max(1);
        let each = if let Node::Pattern(..) = self { 4 * cells } else { 0 };
        candidates.saturating_mul(CANDIDATE_WORK + each)
    }

    /// Continues its expansion by at most `work`, and up to a total of `end`. Returns the work.
    fn expand(&mut self, index: &Index, end: usize, work: usize) -> usize {
        let incomplete = self.expansion_mut().filter(|it| !it.is_complete());
        let Some(start) = incomplete.map(|it| it.work).filter(|start| *start < end && work > 0)
        else {
            return 0;
        };
        let end = end.min(start + work);
        match self {
            Node::Pattern(slot, _, pattern, it) => it.scan_terms(index, *slot, pattern, end),
            Node::Range(slot, range, it) => it.scan_numbers(index, *slot, range, |_| true, end),
            Node::Circle(slot, circle, it) => {
                it.scan_numbers(index, *slot, &circle.codes(), circle.may_contain(), end)
            }
            _ => {}
        }
        self.expansion_mut().map_or(0, |it| 1 + it.work - start)
    }
}

struct Planner<'a> {
    query: &'a Query,
    index: &'a Index,
    visits_left: usize,
}

impl Planner<'_> {
    fn visit(&mut self, documents: u64) -> Option<()> {
        let cost = 1 + usize::try_from(documents / 256).unwrap_or(VISITS_MAX);
        self.visits_left = self.visits_left.checked_sub(cost)?;
        Some(())
    }

    /// Returns `None` if any document may match.
    fn find(&mut self, node: &Node) -> Option<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        self.add(node, &mut found).map(|()| found)
    }

    fn add(&mut self, node: &Node, found: &mut RoaringBitmap) -> Option<()> {
        let index = self.index;
        match node {
            Node::Nothing => {}
            Node::All | Node::Not(_) | Node::Optional(_) | Node::Near(..) => return None,
            Node::Weighted(_, inner) | Node::Phrase(inner, ..) => self.add(inner, found)?,
            Node::Or(any) => any.iter().try_for_each(|node| self.add(node, found))?,
            Node::And(all) => {
                *found |=
                    all.iter().filter_map(|node| self.find(node)).reduce(|all, it| all & it)?;
            }
            Node::Term(term) => {
                if let Some(term) = self.query.terms[*term].id.map(|id| &index.terms.all[id]) {
                    self.visit(term.count()).map(|()| term.add_to(found))?;
                }
            }
            Node::Pattern(.., it) | Node::Range(.., it) | Node::Circle(.., it) => {
                let documents = it.documents()?;
                self.visit(documents.len()).map(|()| *found |= documents)?;
            }
            Node::Ids(ids) => *found |= ids,
            Node::Keys(keys) => found.extend(keys.iter().filter_map(|key| index.id(key))),
        }
        Some(())
    }
}
