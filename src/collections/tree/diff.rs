//! The differences between two trees, found in small steps.
//!
//! A subtree or a long record that both trees share has one address, and is skipped unread. The
//! addresses themselves never reach the result, but the places of pages affect its length.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::leaf::{WEIGHT_MAX, is_spilled};
use super::pages::address_of;
use super::{Node, Page, Span, Subtree, Tree, locate};

/// Returns the two parts of a record by which its tree is sorted.
pub(crate) type KeyOf = fn(&[u8]) -> (&[u8], &[u8]);

/// A walk through two trees. Applying its steps in order turns the old tree into the new one.
pub(crate) struct Diff {
    old: Side,
    new: Side,
    order: Order,
}

struct Side {
    tree: Tree,
    /// The rank of the next record.
    rank: usize,
}

enum Order {
    /// Records with equal keys correspond.
    Sorted(KeyOf),
    /// Records have no keys, so the walk is aligned at the records that the trees share.
    Unsorted(Gap),
}

/// The records that precede the next shared one, in an unsorted walk.
enum Gap {
    /// Both trees are searched in turn, so the work is proportional to the longer side of the gap.
    Searching {
        /// The rank in the old and the new tree at which the search continues.
        next: [usize; 2],
        /// The rank of each [anchor](Tree::anchor) so far, by its side and its address.
        seen: BTreeMap<(usize, usize), usize>,
    },
    /// The rank in the old and the new tree at which the gap ends.
    Until([usize; 2]),
}

/// A record that was removed, added or replaced. A step that found no difference has no records.
#[derive(Clone, Copy, Default)]
pub(crate) struct Step<'a> {
    pub(crate) old: Option<&'a [u8]>,
    pub(crate) new: Option<&'a [u8]>,
    /// The rank of the record once all earlier steps are applied.
    pub(crate) rank: usize,
    /// The number of bytes in the records that the step has read.
    pub(crate) bytes_read: usize,
}

impl Diff {
    /// Compares trees that are sorted by unique keys.
    pub(crate) fn sorted(old: Tree, new: Tree, key_of: KeyOf) -> Self {
        Self::new(old, new, Order::Sorted(key_of))
    }

    /// Compares trees without an order. Near a change, up to a leaf of equal records is replaced.
    pub(crate) fn unsorted(old: Tree, new: Tree) -> Self {
        Self::new(old, new, Order::Unsorted(Gap::Until([0, 0])))
    }

    fn new(old: Tree, new: Tree, order: Order) -> Self {
        Self { old: Side { tree: old, rank: 0 }, new: Side { tree: new, rank: 0 }, order }
    }

    /// Returns the pages among the next `count` leaves and pages, if it is certain to read them.
    pub(crate) fn next_pages(&self, count: usize) -> impl Iterator<Item = &Page> {
        let count = if self.old.rank == self.old.tree.len() { count } else { 0 };
        self.new.tree.spans(self.new.rank, false).take(count).filter_map(Span::page)
    }

    /// Advances by at most one difference, reading about one leaf or record of each tree. Returns
    /// `None` at the end of both trees.
    pub(crate) fn step(&mut self) -> Option<Step<'_>> {
        let Self { old, new, order } = self;
        [&mut old.tree, &mut new.tree]
            .into_iter()
            .filter(|it| it.held() > 1)
            .for_each(Tree::release);
        let (ranks, lens) = ([old.rank, new.rank], [old.tree.len(), new.tree.len()]);
        if ranks == lens {
            return None;
        }
        let mut step = Step { rank: new.rank, ..Step::default() };
        let (mut equal, ends) = match order {
            Order::Sorted(_) => (shared_len(old, new), lens),
            Order::Unsorted(Gap::Until(ends)) if *ends != ranks => (0, *ends),
            Order::Unsorted(gap @ Gap::Until(_)) => {
                let shared = shared_len(old, new);
                old.rank += shared;
                new.rank += shared;
                *gap = Gap::Searching { next: [old.rank, new.rank], seen: BTreeMap::new() };
                return Some(step);
            }
            Order::Unsorted(gap) => {
                gap.search([&old.tree, &new.tree]);
                return Some(step);
            }
        };
        if equal == 0 {
            let pairs = old.tree.range(old.rank..ends[0]).zip(new.tree.range(new.rank..ends[1]));
            for (old, new) in pairs.take(old.tree.rest_of_leaf(old.rank)) {
                let is_shared = std::ptr::eq(old, new);
                if step.bytes_read > WEIGHT_MAX || !is_shared && old != new {
                    break;
                }
                step.bytes_read += if is_shared { 1 } else { 1 + old.len() };
                equal += 1;
            }
        }
        if equal == 0 {
            step.old = old.tree.get(old.rank).filter(|_| old.rank < ends[0]);
            step.new = new.tree.get(new.rank).filter(|_| new.rank < ends[1]);
            if let (Order::Sorted(key_of), Some(old), Some(new)) = (order, step.old, step.new) {
                match key_of(old).cmp(&key_of(new)) {
                    Ordering::Less => step.new = None,
                    Ordering::Greater => step.old = None,
                    Ordering::Equal => {}
                }
            }
            step.bytes_read = step.old.iter().chain(&step.new).map(|record| record.len()).sum();
        }
        old.rank += equal + usize::from(step.old.is_some());
        new.rank += equal + usize::from(step.new.is_some());
        Some(step)
    }
}

impl Gap {
    /// Visits one more anchor of each tree.
    fn search(&mut self, trees: [&Tree; 2]) {
        let Self::Searching { next, seen } = self else { return };
        let lens = trees.map(Tree::len);
        if *next == lens {
            *self = Self::Until(lens);
            return;
        }
        for (side, tree) in trees.into_iter().enumerate() {
            let Some((rank, address)) = tree.anchor(next[side]) else {
                next[side] = tree.len();
                continue;
            };
            if let Some(&other) = seen.get(&(1 - side, address)) {
                *self = Self::Until(if side == 0 { [rank, other] } else { [other, rank] });
                return;
            }
            seen.insert((side, address), rank);
            next[side] = rank + 1;
        }
    }
}

/// Returns the length of the largest subtree, or else of the record, that comes next on both sides.
fn shared_len(old: &Side, new: &Side) -> usize {
    let is_shared = |ours: &&Subtree| {
        new.tree.subtrees_from(new.rank).any(|theirs| ours.node.as_ptr() == theirs.node.as_ptr())
    };
    if let Some(subtree) = old.tree.subtrees_from(old.rank).find(is_shared) {
        return subtree.len;
    }
    let records = old.tree.get(old.rank).zip(new.tree.get(new.rank));
    records.is_some_and(|(old, new)| std::ptr::eq(old, new)).into()
}

impl Tree {
    /// Returns the subtrees whose first record is at `rank`, the largest first.
    fn subtrees_from(&self, rank: usize) -> impl Iterator<Item = &Subtree> {
        let root = self.root.as_ref().filter(|root| rank < root.len).map(|root| (root, rank));
        let path = std::iter::successors(root, |&(subtree, rank)| {
            let Node::Inner(children) = &*subtree.node else { return None };
            let (at, rest) = locate(children, subtree.len, rank);
            Some((&children[at], rest))
        });
        path.filter_map(|(subtree, rank)| (rank == 0).then_some(subtree))
    }

    /// Returns the number of records from `rank` to the end of its leaf.
    fn rest_of_leaf(&self, rank: usize) -> usize {
        self.leaf_at(rank).map_or(0, |(records, index)| records.len() - index)
    }

    /// Returns the rank and the address of the first anchor from `rank` on. An anchor is a record
    /// at the start of an allocation: the first one of a leaf or a page, or a spilled one.
    fn anchor(&self, rank: usize) -> Option<(usize, usize)> {
        self.spans(rank, false).find_map(|span| match span {
            Span::Paged(ranks, page) => {
                (ranks.start >= rank).then(|| (ranks.start, address_of(page)))
            }
            Span::Resident(ranks, records) => {
                let first = ranks.start.max(rank);
                let mut rest = (first..).zip(records.slice(first - ranks.start..records.len()));
                let (at, record) = rest.find(|(at, it)| *at == ranks.start || is_spilled(it))?;
                Some((at, record.as_ptr().addr()))
            }
        })
    }
}
