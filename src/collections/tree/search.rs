//! Searches in a tree whose records are sorted, first by their [`prefix`].
//!
//! In each node the search starts at an estimated position and steps from neighbour to neighbour.
//! A good estimate therefore reads only a few cache lines, and never the ends of the node.

use std::cmp::Ordering;
use std::ops::Range;

use super::{Node, Subtree, Tree, prefix};

/// The number of steps in a node after which the search bisects the rest of it.
const STEPS_MAX: usize = 24;

/// The number of steps that a tie counts as. Estimates do not help among equal prefixes.
const STEPS_PER_TIE: usize = 8;

impl Tree {
    /// Returns the number of records that precede a key, and the record with that key, if any.
    ///
    /// `compare` orders the [`prefix`] of a record relative to the key. If that returns `Equal`,
    /// `break_tie` orders the record itself. It returns `Equal` for at most one record.
    pub(crate) fn search<'a>(
        &'a self,
        compare: impl Fn(u64) -> Ordering,
        break_tie: impl Fn(&'a [u8]) -> Ordering,
    ) -> (usize, Option<&'a [u8]>) {
        self.search_near(|_, len| len / 2, compare, break_tie)
    }

    /// Like [`Self::search`], but starts in each node where the key probably is. `estimate` gets
    /// the prefixes that bound a node and its number of children or records, and returns an index.
    /// It affects only the speed.
    ///
    /// The function is inlined so that a caller that ignores the rank does not compute it.
    #[inline(always)]
    pub(crate) fn search_near<'a>(
        &'a self,
        estimate: impl Fn([u64; 2], usize) -> usize,
        compare: impl Fn(u64) -> Ordering,
        break_tie: impl Fn(&'a [u8]) -> Ordering,
    ) -> (usize, Option<&'a [u8]>) {
        let Some(mut subtree) = self.root.as_ref() else { return (0, None) };
        let (mut rank, mut next_prefix) = (0_usize, None);
        loop {
            let bounds =
                [subtree.prefix, next_prefix.unwrap_or_else(|| subtree.node.last_prefix())];
            match &*subtree.node {
                Node::Inner(children) => {
                    let found = probe(1..children.len(), estimate(bounds, children.len()), |at| {
                        let child = &children[at];
                        (compare(child.prefix), || child.first().map_or(Ordering::Less, &break_tie))
                    });
                    let at = found.unwrap_or_else(|after| after - 1);
                    rank = rank.wrapping_add(len_before(children, subtree.len, at));
                    next_prefix = children.get(at + 1).map(|next| next.prefix).or(next_prefix);
                    subtree = &children[at];
                }
                Node::Leaf(leaf) => {
                    let (mut cursor, mut last) = (leaf.records().cursor(), None);
                    let found = probe(0..leaf.len(), estimate(bounds, leaf.len()), |at| {
                        let (record, break_tie) = (*last.insert(cursor.seek(at)), &break_tie);
                        (compare(prefix(record)), move || break_tie(record))
                    });
                    let (Ok(at) | Err(at)) = found;
                    return (rank.wrapping_add(at), found.ok().and(last));
                }
            }
        }
    }
}

impl Node {
    /// Returns the prefix of the last child or record.
    fn last_prefix(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.records().next_back().map_or(0, prefix),
            Self::Inner(children) => children.last().map_or(0, |child| child.prefix),
        }
    }
}

/// Estimates the index of `target` among `len` uniformly distributed prefixes within `bounds`. The
/// result is below `len`, unless that is 0.
#[inline(always)]
#[expect(clippy::cast_possible_truncation, reason = "the result is below `len`")]
pub(crate) fn interpolate(target: u64, bounds: [u64; 2], len: usize) -> usize {
    // The upper halves are precise enough, and their product with a length cannot overflow.
    let [target, first, last] = [target, bounds[0], bounds[1]].map(|prefix| prefix >> 32);
    let span = last.saturating_sub(first);
    (target.saturating_sub(first).min(span).wrapping_mul(len as u64) / span.wrapping_add(1))
        as usize
}

/// Searches `range` from `start` on, with the result of [`slice::binary_search`]. `compare` returns
/// the order of the prefix at an index, and a function that breaks a tie.
#[inline(always)]
fn probe<F: FnOnce() -> Ordering>(
    mut range: Range<usize>,
    start: usize,
    mut compare: impl FnMut(usize) -> (Ordering, F),
) -> Result<usize, usize> {
    let (mut at, mut steps) = (start.min(range.end - 1).max(range.start), 0_usize);
    while !range.is_empty() {
        let (ordering, break_tie) = compare(at);
        steps = steps.wrapping_add(if ordering.is_eq() { STEPS_PER_TIE } else { 1 });
        match ordering.then_with(break_tie) {
            Ordering::Equal => return Ok(at),
            Ordering::Less => (range.start, at) = (at + 1, at + 1),
            Ordering::Greater => (range.end, at) = (at, at.wrapping_sub(1)),
        }
        if steps >= STEPS_MAX {
            at = range.start.midpoint(range.end);
        }
    }
    Err(range.start)
}

/// Returns the number of records before the child at `at`. The `children` hold `len` records.
/// Starts from the nearer end.
#[inline(always)]
fn len_before(children: &[Subtree], len: usize, at: usize) -> usize {
    let (before, rest) = children.split_at(at);
    match before.len() <= rest.len() {
        true => before.iter().fold(0, |sum, child| sum.wrapping_add(child.len)),
        false => rest.iter().fold(len, |sum, child| sum.wrapping_sub(child.len)),
    }
}
