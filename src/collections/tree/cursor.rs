//! Writes of one record at a position that a search has found.
//!
//! A write follows the recorded path without comparing or counting. It returns to the inner nodes
//! only if the leaf has a new first record, or has to be split or merged. No path leads to a page.

use super::leaf::{Leaf, WEIGHT_MAX, WEIGHT_MIN};
use super::records::{Position, Records};
use super::{CHILDREN_MAX, Node, Subtree, Tree, locate, refill, total_len};

/// The number of records from which the first and the last leaf keep their spare capacity, so that
/// a queue does not reallocate. In a smaller tree, that capacity would be a large share.
const QUEUE_LEN_MIN: usize = 1024;

/// The child to follow in each inner node, starting with the root's in the lowest bits. It has
/// space for 12 levels, which hold at least 8 TiB. The default leads to the first leaf.
#[derive(Clone, Copy, Default)]
pub(super) struct Path(u64);

impl Path {
    const BITS: u32 = CHILDREN_MAX.next_power_of_two().ilog2();

    #[inline(always)]
    pub(super) fn set(&mut self, depth: u32, child: usize) {
        self.0 |= (child as u64).wrapping_shl(depth.wrapping_mul(Self::BITS));
    }

    #[inline(always)]
    fn pop(&mut self) -> usize {
        let child = usize::from(self.0.to_le_bytes()[0]) % (1 << Self::BITS);
        self.0 >>= Self::BITS;
        child
    }

    fn is_first(self) -> bool {
        self.0 == 0
    }
}

/// A position in a tree and its clones, valid until the next write. The default is the start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cursor {
    pub(super) path: Path,
    pub(super) position: Position,
}

impl Tree {
    /// Returns the cursor at `rank`, or at the end if `rank` is beyond it.
    #[inline]
    pub(crate) fn seek(&self, rank: usize) -> Cursor {
        let (Some(mut subtree), 1..) = (self.root.as_ref(), rank) else { return Cursor::default() };
        let (mut path, mut depth, mut rank) = (Path::default(), 0, rank.min(subtree.len));
        loop {
            match &*subtree.node {
                Node::Leaf(leaf) => return Cursor { path, position: leaf.records().seek(rank) },
                Node::Page(_) => unreachable!("the page was thawed"),
                Node::Inner(children) => {
                    let (at, rest) = locate(children, subtree.len, rank);
                    path.set(depth, at);
                    subtree = &children[at];
                    rank = rest;
                    depth = depth.wrapping_add(1);
                }
            }
        }
    }

    /// Returns the number of records before a cursor.
    pub(crate) fn rank(&self, Cursor { mut path, position }: Cursor) -> usize {
        let Some(mut subtree) = self.root.as_ref() else { return 0 };
        let mut rank = position.index;
        while let Node::Inner(children) = &*subtree.node {
            let (before, rest) = children.split_at(path.pop());
            rank += match before.len() <= rest.len() {
                true => before.iter().fold(0, |sum, child| child.len.wrapping_add(sum)),
                false => rest.iter().fold(subtree.len, |sum, child| sum.wrapping_sub(child.len)),
            };
            subtree = &rest[0];
        }
        rank
    }

    /// Returns an existing record.
    #[inline]
    pub(crate) fn get_at(&self, Cursor { mut path, position }: Cursor) -> Option<&[u8]> {
        let mut subtree = self.root.as_ref()?;
        loop {
            match &*subtree.node {
                Node::Leaf(leaf) => return Some(leaf.records().at(position)),
                Node::Page(_) => unreachable!("the page was thawed"),
                Node::Inner(children) => subtree = &children[path.pop()],
            }
        }
    }

    /// Inserts the concatenation of `parts` as a record.
    pub(crate) fn insert_at<const N: usize>(&mut self, cursor: Cursor, parts: &[&[u8]; N]) {
        let Cursor { path, position } = cursor;
        let len = self.root.get_or_insert_with(|| Subtree::new(Node::Leaf(Leaf::default()))).len;
        let (leaf, is_last) = self.leaf_mut(path, 1);
        let fits = leaf.weight() + Leaf::weight_of(total_len(parts)) <= WEIGHT_MAX;
        let is_front = path.is_first() && position.index == 0;
        // Starting a new leaf keeps the old one full, so pushes and ascending keys waste no space.
        if !fits && (is_front || is_last && position.index == leaf.len()) {
            let capacity = if len < QUEUE_LEN_MIN { 0 } else { leaf.bytes().len() };
            let mut new = Leaf::with_capacity(capacity);
            new.insert(Position::default(), parts);
            let right = if is_front { std::mem::replace(leaf, new) } else { new };
            return self.rebalance(path, Some(right));
        }
        leaf.insert(position, parts);
        let prefix = (position.index == 0).then(|| leaf.prefix());
        self.finish(path, fits, prefix);
    }

    /// Appends records, a leaf at a time.
    pub(crate) fn append(&mut self, mut records: Records<'_>) {
        while let Some(first) = records.next() {
            // This starts a new leaf if the last one is full.
            self.insert(self.len(), &[first]);
            let path = self.seek(self.len()).path;
            let mut weight = self.leaf_mut(path, 0).0.weight();
            let fitting = records.lengths.iter().take_while(|&&length| {
                weight += Leaf::weight_of(length.into());
                weight <= WEIGHT_MAX
            });
            let count = fitting.count();
            let (leaf, _) = self.leaf_mut(path, count.cast_signed());
            *leaf = Leaf::concat(leaf.records(), records.slice(0..count));
            records = records.slice(count..records.len());
        }
    }

    /// Replaces an existing record with the concatenation of `parts`.
    pub(crate) fn replace_at<const N: usize>(&mut self, cursor: Cursor, parts: &[&[u8]; N]) {
        self.change(cursor, 0, |leaf| leaf.replace(cursor.position, parts));
    }

    /// Removes an existing record, after calling `visit` with it.
    pub(crate) fn remove_at(&mut self, cursor: Cursor, visit: impl FnOnce(&[u8])) {
        self.change(cursor, -1, |leaf| {
            visit(leaf.records().at(cursor.position));
            leaf.remove(cursor.position);
        });
    }

    /// Applies a change that adds `added` records to a leaf, and may make it smaller.
    #[inline(always)]
    fn change(&mut self, cursor: Cursor, added: isize, change: impl FnOnce(&mut Leaf)) {
        let (Cursor { path, position }, len) = (cursor, self.len());
        let (leaf, is_last) = self.leaf_mut(path, added);
        change(leaf);
        let is_outer = is_last || path.is_first();
        if !is_outer || len < QUEUE_LEN_MIN {
            leaf.shrink();
        }
        let weights = if is_outer { 1 } else { WEIGHT_MIN }..=WEIGHT_MAX;
        let is_balanced = weights.contains(&leaf.weight());
        let prefix = (position.index == 0).then(|| leaf.prefix());
        self.finish(path, is_balanced, prefix);
    }

    /// Adds `added` to the lengths on a path. Returns its leaf, and whether that is the last one.
    #[inline(always)]
    fn leaf_mut(&mut self, mut path: Path, added: isize) -> (&mut Leaf, bool) {
        let (mut subtree, mut is_last) = (self.root.as_mut().expect("the path exists"), true);
        loop {
            subtree.len = subtree.len.wrapping_add_signed(added);
            match subtree.node.make_mut() {
                Node::Leaf(leaf) => return (leaf, is_last),
                Node::Page(_) => unreachable!("the page was thawed"),
                Node::Inner(children) => {
                    let at = path.pop();
                    is_last &= at + 1 == children.len();
                    subtree = &mut children[at];
                }
            }
        }
    }

    /// Updates the inner nodes after a change of a leaf, which may have a new `prefix`.
    #[inline(always)]
    fn finish(&mut self, mut path: Path, is_balanced: bool, prefix: Option<u64>) {
        if !is_balanced {
            return self.rebalance(path, None);
        }
        let Some((prefix, mut subtree)) = prefix.zip(self.root.as_mut()) else { return };
        loop {
            if path.is_first() {
                subtree.prefix = prefix;
            }
            let Node::Inner(children) = subtree.node.make_mut() else { return };
            subtree = &mut children[path.pop()];
        }
    }

    /// Restores the invariants on a path. `sibling` is a new leaf to insert after the path's leaf,
    /// and the lengths on the path already include it.
    #[cold]
    fn rebalance(&mut self, path: Path, sibling: Option<Leaf>) {
        self.root.take_if(|root| root.len == 0);
        let Some(root) = &mut self.root else { return };
        match root.rebalance(path, sibling) {
            Some(right) => *root = Subtree::new(Node::Inner(vec![root.clone(), right])),
            None => root.collapse(),
        }
    }
}

impl Subtree {
    /// Does the work of [`Tree::rebalance`], and returns the new right sibling, if any.
    fn rebalance(&mut self, mut path: Path, mut sibling: Option<Leaf>) -> Option<Self> {
        let node = self.node.make_mut();
        if let Node::Inner(children) = node {
            let at = path.pop();
            match children[at].rebalance(path, sibling.take()) {
                Some(right) => {
                    children.reserve_exact(1);
                    children.insert(at + 1, right);
                }
                None if children[at].len == 0 => drop(children.remove(at)),
                None => refill(children, at),
            }
        }
        self.prefix = node.prefix();
        let right = match sibling {
            Some(leaf) => Self::new(Node::Leaf(leaf)),
            None => node.is_overfull().then(|| node.split())?,
        };
        self.len -= right.len;
        Some(right)
    }
}
