//! A copy-on-write B-tree of byte strings (records), addressed by rank.
//!
//! The tree does not know how records are ordered. A caller that keeps them sorted gets a cursor
//! from [`Tree::find`], and then inserts or removes at that cursor. Instead of separator keys,
//! which could be megabytes long, each subtree carries the first 8 bytes of its first record.
//!
//! All leaves have the same depth, and no node is empty. Every node is at least a quarter full,
//! except for the root and the first and last leaf. A write copies the nodes on its path that are
//! shared with a clone, and changes the others in place.
//!
//! A tree that is only changed by rank can also have [pages](pages), which are not in memory.

mod cursor;
mod diff;
mod leaf;
mod pages;
mod records;
mod relocate;
mod search;

use std::ops::Range;

pub(crate) use crate::element::total_len;
pub(crate) use cursor::Cursor;
pub(crate) use diff::{Diff, KeyOf, Step};
use leaf::{Leaf, WEIGHT_MAX, WEIGHT_MIN};
pub(crate) use leaf::{concat_into, resize_at};
use pages::Paging;
pub(crate) use pages::Span;
pub use pages::{Page, PageBytes, PageContents, PageSource};
use records::Spilled;
pub(crate) use records::{Found, Position, Records};
pub(crate) use search::{Key, interpolate};

use crate::Summary;
use crate::cpu::Shared;

const CHILDREN_MAX: usize = 32;

#[derive(Clone, Default)]
pub(crate) struct Tree {
    root: Option<Subtree>,
    /// Exists while there are pages.
    paging: Option<Box<Paging>>,
}

#[derive(Clone)]
struct Subtree {
    node: Shared<Node>,
    /// The number of records.
    len: usize,
    /// The [`prefix`] of the first record.
    prefix: u64,
}

#[derive(Clone)]
enum Node {
    Leaf(Leaf),
    Inner(Vec<Subtree>),
    Page(Box<Page>),
}

impl Tree {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.len)
    }

    pub(crate) fn get(&self, rank: usize) -> Option<&[u8]> {
        let (records, index) = self.leaf_at(rank)?;
        records.get(index)
    }

    /// Returns the [`prefix`] of the first record, in constant time.
    pub(crate) fn first_prefix(&self) -> Option<u64> {
        self.root.as_ref().map(|root| root.prefix)
    }

    pub(crate) fn range(&self, ranks: Range<usize>) -> Iter<'_> {
        Iter { tree: Some(self), unread: clamp(ranks, self.len()), ..Iter::default() }
    }

    /// Inserts the concatenation of `parts` as the record at `rank`.
    pub(crate) fn insert<const N: usize>(&mut self, rank: usize, parts: &[&[u8]; N]) {
        if !self.has_pages() || !self.insert_beside_page(rank, parts) {
            self.insert_at(self.seek(rank), parts);
        }
    }

    /// Replaces the existing record at `rank` with the concatenation of `parts`.
    pub(crate) fn replace<const N: usize>(&mut self, rank: usize, parts: &[&[u8]; N]) {
        if self.has_pages() {
            self.limit_thawed();
            self.thaw(rank);
        }
        self.replace_at(self.seek(rank), parts);
    }

    pub(crate) fn remove(&mut self, ranks: Range<usize>) {
        self.drain(ranks, |_| {});
    }

    /// Removes records, and calls `visit` with each of them. Whole pages are not read: it returns
    /// their totals instead.
    pub(crate) fn drain(&mut self, ranks: Range<usize>, mut visit: impl FnMut(&[u8])) -> Summary {
        let (mut unread, mut ranks) = (Summary::default(), clamp(ranks, self.len()));
        if self.has_pages() {
            (unread, ranks) = self.remove_pages(ranks);
        }
        if ranks.len() == 1 {
            self.remove_at(self.seek(ranks.start), visit);
        } else if let Some(root) = self.root.take_if(|root| root.len == ranks.len()) {
            root.for_each(&mut visit);
        } else if let Some(root) = &mut self.root
            && !ranks.is_empty()
        {
            root.drain(ranks, &mut visit);
            root.collapse();
        }
        unread
    }

    /// Returns the leaf that holds `rank`, and the index in it. Each record of a page counts as a
    /// leaf.
    #[inline(always)]
    fn leaf_at(&self, mut rank: usize) -> Option<(Records<'_>, usize)> {
        let mut subtree = self.root.as_ref().filter(|root| rank < root.len)?;
        loop {
            match &*subtree.node {
                Node::Leaf(leaf) => return Some((leaf.records(), rank)),
                Node::Page(page) => return Some((Records::one(self.paged_record(page, rank)), 0)),
                Node::Inner(children) => {
                    let (at, rest) = locate(children, subtree.len, rank);
                    subtree = &children[at];
                    rank = rest;
                }
            }
        }
    }
}

impl Subtree {
    fn new(node: Node) -> Self {
        let len = match &node {
            Node::Leaf(leaf) => leaf.len(),
            Node::Page(page) => page.len(),
            Node::Inner(children) => children.iter().map(|child| child.len).sum(),
        };
        Self { len, prefix: node.prefix(), node: Shared::new(node) }
    }

    /// Returns the first record, or only its start if it is in a page.
    fn first(&self) -> Option<&[u8]> {
        match &*self.node {
            Node::Page(page) => Some(&page.contents.first),
            Node::Leaf(leaf) => leaf.records().next(),
            Node::Inner(children) => children.first()?.first(),
        }
    }

    fn for_each(&self, visit: &mut impl FnMut(&[u8])) {
        match &*self.node {
            Node::Leaf(leaf) => leaf.records().for_each(visit),
            Node::Inner(children) => children.iter().for_each(|child| child.for_each(visit)),
            Node::Page(_) => unreachable!("pages are removed first"),
        }
    }

    /// Replaces a root that has only one child with that child, repeatedly.
    fn collapse(&mut self) {
        while let Node::Inner(children) = &*self.node
            && let [only] = children.as_slice()
        {
            *self = only.clone();
        }
    }

    /// Removes some, but not all, records. The node may be left underfull, and so may a chain of
    /// only children below it.
    fn drain(&mut self, ranks: Range<usize>, visit: &mut impl FnMut(&[u8])) {
        let node = self.node.make_mut();
        match node {
            Node::Leaf(leaf) => leaf.drain(ranks.clone(), visit),
            Node::Page(_) => unreachable!("pages are removed first"),
            Node::Inner(children) => {
                let (first, mut start) = locate(children, self.len, ranks.start);
                let (mut at, mut remaining) = (first, ranks.len());
                while remaining > 0 {
                    let count = remaining.min(children[at].len - start);
                    if count == children[at].len {
                        children.remove(at).for_each(visit);
                    } else {
                        children[at].drain(start..start + count, visit);
                        at += 1;
                    }
                    start = 0;
                    remaining -= count;
                }
                (first..at).rev().for_each(|changed| refill(children, changed));
            }
        }
        self.len -= ranks.len();
        if ranks.start == 0 {
            self.prefix = node.prefix();
        }
    }
}

impl Node {
    fn prefix(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.prefix(),
            Self::Page(page) => prefix(&page.contents.first),
            Self::Inner(children) => children.first().map_or(0, |child| child.prefix),
        }
    }

    fn is_underfull(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.weight() < WEIGHT_MIN,
            Self::Inner(children) => children.len() < CHILDREN_MAX / 4,
            Self::Page(_) => false,
        }
    }

    fn is_overfull(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.weight() > WEIGHT_MAX,
            Self::Inner(children) => children.len() > CHILDREN_MAX,
            Self::Page(_) => false,
        }
    }

    /// Removes and returns the second half.
    #[cold]
    fn split(&mut self) -> Subtree {
        Subtree::new(match self {
            Self::Leaf(leaf) => Self::Leaf(leaf.split()),
            Self::Page(_) => unreachable!("a page is never overfull"),
            Self::Inner(children) => {
                let right = children.split_off(children.len() / 2);
                children.shrink_to_fit();
                Self::Inner(right)
            }
        })
    }

    /// Returns the concatenation of two siblings, which may be overfull.
    fn concat(&self, right: &Self) -> Self {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => {
                Self::Leaf(Leaf::concat(left.records(), right.records()))
            }
            (Self::Inner(left), Self::Inner(right)) => {
                let mut children = [left.as_slice(), right].concat();
                // An only child could not be refilled so far, because it had no sibling.
                refill(&mut children, left.len());
                refill(&mut children, left.len() - 1);
                Self::Inner(children)
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

/// Merges the child at `at`, if there is one, with its siblings until it is no longer underfull.
#[inline]
fn refill(children: &mut Vec<Subtree>, mut at: usize) {
    while children.len() > 1 && children.get(at).is_some_and(|child| child.node.is_underfull()) {
        at = at.min(children.len() - 2);
        if children[at..at + 2].iter().any(|child| matches!(*child.node, Node::Page(_))) {
            return;
        }
        merge(children, at);
    }
}

/// Merges the child at `at` with the next one, and splits the result if it is overfull.
#[cold]
fn merge(children: &mut Vec<Subtree>, at: usize) {
    let mut merged = children[at].node.concat(&children[at + 1].node);
    let right = merged.is_overfull().then(|| merged.split());
    children.splice(at..at + 2, std::iter::once(Subtree::new(merged)).chain(right));
}

/// Returns the child that holds `rank`, and the rank within it. The `children` hold `len` records,
/// and the rank `len` belongs to the last one. Starts from the nearer end.
#[inline]
fn locate(children: &[Subtree], len: usize, mut rank: usize) -> (usize, usize) {
    if rank < len / 2 {
        for (at, child) in children.iter().enumerate() {
            let Some(rest) = rank.checked_sub(child.len) else { return (at, rank) };
            rank = rest;
        }
    } else {
        let mut from_end = len - rank;
        for (at, child) in children.iter().enumerate().rev() {
            if from_end <= child.len {
                return (at, child.len - from_end);
            }
            from_end -= child.len;
        }
    }
    unreachable!("the children hold `len` records")
}

/// Returns the first 8 bytes of a record as a big-endian number, padded with zeros.
#[inline]
pub(crate) fn prefix(record: &[u8]) -> u64 {
    match record.first_chunk() {
        Some(first) => u64::from_be_bytes(*first),
        None => record.iter().rfold(0, |prefix, &byte| prefix >> 8 | u64::from(byte) << 56),
    }
}

/// Returns the first position in `range` that does not match, by binary search.
pub(crate) fn bisect(mut range: Range<usize>, mut matches: impl FnMut(usize) -> bool) -> usize {
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        if matches(middle) {
            range.start = middle + 1;
        } else {
            range.end = middle;
        }
    }
    range.start
}

/// Returns the part of `ranks` that is below `len`.
pub(crate) fn clamp(ranks: Range<usize>, len: usize) -> Range<usize> {
    let end = ranks.end.min(len);
    ranks.start.min(end)..end
}

/// An iterator over records. It descends from the root for each leaf, so it needs no stack.
#[derive(Clone, Default)]
pub(crate) struct Iter<'a> {
    tree: Option<&'a Tree>,
    front: Records<'a>,
    /// The ranks between `front` and `back`.
    unread: Range<usize>,
    back: Records<'a>,
}

impl<'a> From<Records<'a>> for Iter<'a> {
    fn from(front: Records<'a>) -> Self {
        Self { front, ..Self::default() }
    }
}

impl Tree {
    /// Returns the records at `ranks` that are in the same leaf as the one at `rank`.
    #[inline(never)]
    pub(crate) fn run_around(&self, rank: usize, ranks: Range<usize>) -> Records<'_> {
        let Some((records, index)) = self.leaf_at(rank) else { return Records::default() };
        let first = rank - index;
        records.slice(ranks.start.saturating_sub(first)..records.len().min(ranks.end - first))
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.front.len() == 0 {
            if self.unread.is_empty() {
                return self.back.next();
            }
            self.front = self.tree?.run_around(self.unread.start, self.unread.clone());
            self.unread.start += self.front.len();
        }
        self.front.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.front.len() + self.unread.len() + self.back.len();
        (len, Some(len))
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline(always)]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.len() == 0 {
            if self.unread.is_empty() {
                return self.front.next_back();
            }
            self.back = self.tree?.run_around(self.unread.end - 1, self.unread.clone());
            self.unread.end -= self.back.len();
        }
        self.back.next_back()
    }
}

impl ExactSizeIterator for Iter<'_> {}

/// The memory of a removed collection, to be freed in slices. Dropping it frees the rest at once.
#[derive(Default)]
pub struct Garbage {
    nodes: Vec<Shared<Node>>,
    spilled: Vec<Spilled>,
}

impl Garbage {
    pub(crate) fn new(trees: impl IntoIterator<Item = Tree>) -> Self {
        let nodes = trees.into_iter().filter_map(|tree| Some(tree.root?.node)).collect();
        Self { nodes, spilled: Vec::new() }
    }

    /// Frees up to `nodes_max` nodes of about 2 KiB, and returns whether nothing is left. A long
    /// element counts as a node. Nodes that a clone still uses are left to that clone.
    pub fn free(&mut self, nodes_max: usize) -> bool {
        for _ in 0..nodes_max {
            if self.spilled.pop().is_some() {
                continue;
            }
            let Some(node) = self.nodes.pop() else { break };
            match node.into_inner() {
                Some(Node::Leaf(leaf)) => self.spilled = leaf.into_spilled(),
                Some(Node::Inner(children)) => {
                    self.nodes.extend(children.into_iter().map(|child| child.node));
                }
                Some(Node::Page(_)) | None => {}
            }
        }
        self.nodes.is_empty() && self.spilled.is_empty()
    }
}

impl std::fmt::Debug for Garbage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Garbage").finish_non_exhaustive()
    }
}

const LINE_BYTES: usize = 64;

/// The bytes to prefetch on each side of the estimated position in a leaf. For records of 100
/// bytes, this is about one standard deviation of the estimate.
const MARGIN_BYTES: usize = 4 * LINE_BYTES;

/// A leaf with this many records has such short ones that half of the margin is enough.
const DENSE_LEN_MIN: usize = 32;

/// The position of a prefetching search in a tree whose prefixes are uniformly distributed.
///
/// A search in a large tree waits for one cache miss after another: a node, its children, the next
/// node, and so on. A descent takes that path one miss at a time, so a caller that advances several
/// in turn waits for all their misses at once. It affects only the speed of later searches.
#[derive(Clone, Copy)]
pub struct Descent<'a> {
    /// The prefix that is searched.
    target: u64,
    subtree: &'a Subtree,
    /// The prefix that follows `subtree`.
    end: u64,
    /// The estimated child, once it has been prefetched.
    child: Option<usize>,
}

impl Tree {
    pub(crate) fn descend(&self, target: u64) -> Option<Descent<'_>> {
        Some(Descent { target, subtree: self.root.as_ref()?, end: u64::MAX, child: None })
    }
}

impl Descent<'_> {
    /// Reads the memory that the last step has prefetched, and calls `prefetch` with the addresses
    /// that the next one needs. Returns false once the leaf's records are prefetched.
    #[inline]
    pub fn step(&mut self, mut prefetch: impl FnMut(*const u8)) -> bool {
        let estimate = |len| {
            interpolate(self.target, [self.subtree.prefix, self.end], len)
                .min(len.saturating_sub(1))
        };
        match (&*self.subtree.node, self.child) {
            (Node::Leaf(leaf), _) => {
                let Records { lengths, inline, .. } = leaf.records();
                let is_dense = lengths.len() >= DENSE_LEN_MIN;
                let margin = if is_dense { MARGIN_BYTES / 2 } else { MARGIN_BYTES };
                let near = &inline[estimate(inline.len()).saturating_sub(margin)..];
                let near = near.iter().step_by(LINE_BYTES).take(2 * margin / LINE_BYTES + 1);
                let lengths = [0, lengths.len() / 2, lengths.len() - 1].map(|at| &lengths[at]);
                lengths.into_iter().chain(near).for_each(|byte| prefetch(byte));
                return false;
            }
            (Node::Page(_), _) => return false,
            (Node::Inner(children), None) => {
                let at = estimate(children.len());
                let child = children.as_ptr().wrapping_add(at);
                prefetch(child.wrapping_sub(1).cast());
                prefetch(child.wrapping_add(2).cast());
                self.child = Some(at);
            }
            (Node::Inner(children), Some(mut at)) => {
                while at > 0 && children[at].prefix > self.target {
                    at -= 1;
                }
                while let Some(next) = children.get(at + 1) {
                    if next.prefix > self.target {
                        self.end = next.prefix;
                        break;
                    }
                    at += 1;
                }
                self.subtree = &children[at];
                self.child = None;
                let node = self.subtree.node.as_ptr();
                // A write reads the reference counts, which precede the node.
                prefetch(node.cast::<usize>().wrapping_sub(2).cast());
                prefetch(node.wrapping_add(1).cast::<u8>().wrapping_sub(1));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests;
