//! The ordered index from each key to its retained changes: a B+ tree whose nodes count their keys.
//!
//! A node also knows the last revision that created or deleted one of its keys. Its count is right
//! for every revision from then on, so counting a range takes O(log n), and at a past revision only
//! descends into the nodes that have changed since.
//!
//! The shape of the tree differs between nodes of a cluster, so no result may depend on it.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow, Range};
use std::sync::Arc;

use super::records::ChangeId;
use crate::KeyRange;

const CHILDREN_MAX: usize = if cfg!(test) { 8 } else { 64 };

/// Only the root may have fewer children.
const CHILDREN_MIN: usize = CHILDREN_MAX / 4;

pub(super) type Key = Arc<[u8]>;

/// The retained changes of one key, the oldest first, each with whether it is a deletion.
#[derive(Debug, Default)]
pub(super) struct History(VecDeque<(i64, u32, bool)>);

impl History {
    /// Returns the change that holds the key's value at a revision, if the key existed then.
    pub(super) fn at(&self, revision: i64) -> Option<ChangeId> {
        let &(revision, position, is_deletion) = match self.0.back()? {
            newest if newest.0 <= revision => newest,
            _ => &self.0[self.0.partition_point(|it| it.0 <= revision).checked_sub(1)?],
        };
        (!is_deletion).then_some(ChangeId { revision, position })
    }

    /// Returns the change that holds the key's current value.
    pub(super) fn current(&self) -> Option<ChangeId> {
        self.at(i64::MAX)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = ChangeId> {
        self.0.iter().map(|&(revision, position, _)| ChangeId { revision, position })
    }

    pub(super) fn push(&mut self, id: ChangeId, is_deletion: bool) {
        if self.0.is_empty() {
            self.0.reserve_exact(1);
        }
        self.0.push_back((id.revision, id.position, is_deletion));
    }

    pub(super) fn pop_newest(&mut self) {
        self.0.pop_back();
    }

    pub(super) fn pop_oldest(&mut self) -> Option<ChangeId> {
        let (revision, position, _) = self.0.pop_front()?;
        if self.0.len() <= self.0.capacity() / 4 {
            self.0.shrink_to(2 * self.0.len());
        }
        Some(ChangeId { revision, position })
    }
}

/// A tree or a subtree.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The number of keys that exist now.
    live: usize,
    /// No key was created or deleted after this revision.
    changed: i64,
    children: Children,
}

#[derive(Debug)]
enum Children {
    /// No history is empty.
    Leaf(Vec<(Key, History)>),
    /// Each subtree with the lower bound of its keys. The first bound is that of the branch itself.
    Branch(Vec<(Key, Index)>),
}

impl Default for Children {
    fn default() -> Children {
        Children::Leaf(Vec::new())
    }
}

/// Returns the position of a key among the children of a node, or where it would be inserted.
///
/// Each key is an allocation of its own, so a comparison often misses the cache. This search has
/// branches, unlike that of the standard library, so that the CPU loads the next key speculatively.
fn search<T>(children: &[(Key, T)], key: &[u8]) -> Result<usize, usize> {
    let (mut start, mut end) = (0, children.len());
    while start < end {
        let middle = start.midpoint(end);
        match (*children[middle].0).cmp(key) {
            Ordering::Less => start = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => end = middle,
        }
    }
    Err(start)
}

/// Returns the position of the subtree to which a key belongs.
fn subtree_of(subtrees: &[(Key, Index)], key: &[u8]) -> usize {
    search(&subtrees[1..], key).map_or_else(|at| at, |at| at + 1)
}

/// Returns the positions of a leaf's keys that are in a range.
fn keys_in(keys: &[(Key, History)], range: KeyRange<'_>) -> Range<usize> {
    let start = keys.partition_point(|(key, _)| **key < *range.start);
    start..start + keys[start..].partition_point(|(key, _)| !range.ends_before(key))
}

/// Returns the subtrees that overlap a range, each with the limits of the range that concern it.
fn subtrees_in<'a, 'b>(
    subtrees: &'a [(Key, Index)],
    range: KeyRange<'b>,
) -> impl DoubleEndedIterator<Item = (&'a Index, KeyRange<'b>)> {
    let first = subtree_of(subtrees, range.start);
    let last = first + subtrees[first + 1..].partition_point(|(key, _)| !range.ends_before(key));
    (first..=last).map(move |at| {
        let start = if at == first { range.start } else { b"" };
        let end = if at == last { range.end } else { Bound::Unbounded };
        (&subtrees[at].1, KeyRange { start, end })
    })
}

fn in_direction<T>(
    mut items: impl DoubleEndedIterator<Item = T>,
    is_descending: bool,
) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || if is_descending { items.next_back() } else { items.next() })
}

impl Index {
    /// Returns the number of keys that exist now.
    pub(super) fn live(&self) -> usize {
        self.live
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&History> {
        match &self.children {
            Children::Branch(subtrees) => subtrees[subtree_of(subtrees, key)].1.get(key),
            Children::Leaf(keys) => search(keys, key).ok().map(|at| &keys[at].1),
        }
    }

    /// Returns the number of keys in a range at a revision.
    pub(super) fn count(&self, range: KeyRange<'_>, revision: i64) -> usize {
        if self.changed <= revision && range == KeyRange::ALL {
            return self.live;
        }
        match &self.children {
            Children::Branch(subtrees) => {
                subtrees_in(subtrees, range).map(|(tree, range)| tree.count(range, revision)).sum()
            }
            Children::Leaf(keys) => {
                keys[keys_in(keys, range)].iter().filter(|it| it.1.at(revision).is_some()).count()
            }
        }
    }

    /// Visits the keys of a range in order. It may skip those that do not exist at `revision`.
    pub(super) fn visit<B>(
        &self,
        range: KeyRange<'_>,
        revision: i64,
        is_descending: bool,
        each: &mut impl FnMut(&Key, &History) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        match &self.children {
            _ if self.live == 0 && self.changed <= revision => ControlFlow::Continue(()),
            Children::Branch(subtrees) => in_direction(subtrees_in(subtrees, range), is_descending)
                .try_for_each(|(tree, range)| tree.visit(range, revision, is_descending, each)),
            Children::Leaf(keys) => in_direction(keys[keys_in(keys, range)].iter(), is_descending)
                .try_for_each(|(key, history)| each(key, history)),
        }
    }

    /// Calls `each` with all histories, including those of deleted keys.
    pub(super) fn for_each(&self, each: &mut impl FnMut(&History)) {
        match &self.children {
            Children::Branch(subtrees) => subtrees.iter().for_each(|it| it.1.for_each(each)),
            Children::Leaf(keys) => keys.iter().for_each(|(_, history)| each(history)),
        }
    }

    /// Changes the history of a key at a revision. A key without changes is not in the index.
    pub(super) fn update<T>(
        &mut self,
        key: &[u8],
        revision: i64,
        change: impl FnOnce(&Key, &mut History) -> T,
    ) -> T {
        let result = self.update_below(key, revision, change);
        if self.len() > CHILDREN_MAX {
            let upper = self.split();
            let (live, changed) = (self.live + upper.1.live, self.changed);
            let subtrees = vec![(Key::default(), std::mem::take(self)), upper];
            *self = Index { live, changed, children: Children::Branch(subtrees) };
        } else if let Children::Branch(subtrees) = &mut self.children
            && let [(_, only)] = &mut subtrees[..]
        {
            *self = std::mem::take(only);
        }
        result
    }

    /// Like `update`, but leaves it to the caller to split or merge this node.
    fn update_below<T>(
        &mut self,
        key: &[u8],
        revision: i64,
        change: impl FnOnce(&Key, &mut History) -> T,
    ) -> T {
        let (before, after, result);
        match &mut self.children {
            Children::Leaf(keys) => {
                let at = search(keys, key).unwrap_or_else(|at| {
                    keys.insert(at, (key.into(), History::default()));
                    at
                });
                let (key, history) = &mut keys[at];
                before = usize::from(history.current().is_some());
                result = change(key, history);
                after = usize::from(history.current().is_some());
                if history.is_empty() {
                    keys.remove(at);
                }
            }
            Children::Branch(subtrees) => {
                let at = subtree_of(subtrees, key);
                before = subtrees[at].1.live;
                result = subtrees[at].1.update_below(key, revision, change);
                after = subtrees[at].1.live;
                rebalance(subtrees, at);
            }
        }
        if before != after {
            self.live = self.live + after - before;
            self.changed = self.changed.max(revision);
        }
        result
    }

    fn len(&self) -> usize {
        match &self.children {
            Children::Leaf(keys) => keys.len(),
            Children::Branch(subtrees) => subtrees.len(),
        }
    }

    /// Removes the upper half of the children, and returns it with its lower bound.
    fn split(&mut self) -> (Key, Index) {
        fn upper_half<T>(children: &mut Vec<T>) -> Vec<T> {
            let upper = children.split_off(children.len() / 2);
            children.shrink_to_fit();
            upper
        }
        let (bound, live, children) = match &mut self.children {
            Children::Leaf(keys) => {
                let keys = upper_half(keys);
                let live = keys.iter().filter(|(_, history)| history.current().is_some()).count();
                (keys[0].0.clone(), live, Children::Leaf(keys))
            }
            Children::Branch(subtrees) => {
                let subtrees = upper_half(subtrees);
                let live = subtrees.iter().map(|(_, tree)| tree.live).sum();
                (subtrees[0].0.clone(), live, Children::Branch(subtrees))
            }
        };
        self.live -= live;
        (bound, Index { live, changed: self.changed, children })
    }

    /// Appends the children of the next node.
    fn merge(&mut self, next: Index) {
        self.live += next.live;
        self.changed = self.changed.max(next.changed);
        match (&mut self.children, next.children) {
            (Children::Leaf(keys), Children::Leaf(more)) => keys.extend(more),
            (Children::Branch(subtrees), Children::Branch(more)) => subtrees.extend(more),
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

/// Merges the subtree at a position with a neighbour if it is too small, and splits it if it is
/// too large.
fn rebalance(subtrees: &mut Vec<(Key, Index)>, mut at: usize) {
    if subtrees[at].1.len() < CHILDREN_MIN {
        at = at.saturating_sub(1);
        let (_, next) = subtrees.remove(at + 1);
        subtrees[at].1.merge(next);
    }
    if subtrees[at].1.len() > CHILDREN_MAX {
        let upper = subtrees[at].1.split();
        subtrees.insert(at + 1, upper);
    }
}

#[cfg(test)]
mod tests;
