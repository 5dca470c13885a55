//! Searches in a tree whose records are sorted, first by their [`prefix`].
//!
//! In each node the search starts at an estimated position and steps from neighbour to neighbour.
//! A good estimate therefore reads only a few cache lines, and never the ends of the node.

use std::cmp::Ordering;

use super::cursor::{Cursor, Path};
use super::leaf::Leaf;
use super::{LINE_BYTES, MARGIN_BYTES, Node, Subtree, Tree, bisect, prefix};
use crate::cpu::prefetch;

/// The target of a search.
pub(crate) trait Key: Copy {
    /// The upper bound of all prefixes, if they are uniformly distributed up to it.
    const END: Option<u64> = None;

    /// Orders the [`prefix`] of a record relative to the key. It must ignore the bytes that a short
    /// record may not have.
    fn compare(self, prefix: u64) -> Ordering;

    /// Orders a record whose prefix compares equal. Returns `Equal` for at most one record.
    fn break_tie(self, record: &[u8]) -> Ordering;

    /// Returns the probable index of the key among the `len` children or records of a node, given
    /// the prefixes that bound the node. It affects only the speed.
    fn estimate(self, _bounds: [u64; 2], len: usize) -> usize {
        len / 2
    }
}

impl<C: Fn(u64) -> Ordering, T: Fn(&[u8]) -> Ordering> Key for &(C, T) {
    fn compare(self, prefix: u64) -> Ordering {
        self.0(prefix)
    }

    fn break_tie(self, record: &[u8]) -> Ordering {
        self.1(record)
    }
}

impl Tree {
    /// Returns the number of records that precede a key, and the record with that key, if any. The
    /// arguments are the methods of a [`Key`].
    pub(crate) fn search(
        &self,
        compare: impl Fn(u64) -> Ordering,
        break_tie: impl Fn(&[u8]) -> Ordering,
    ) -> (usize, Option<&[u8]>) {
        let (cursor, record) = self.find(&(compare, break_tie));
        (self.rank(cursor), record)
    }

    /// Returns the position of a key, and the record with that key, if any.
    ///
    /// The function is inlined so that a caller that ignores the cursor does not compute it.
    #[inline(always)]
    pub(crate) fn find<K: Key>(&self, key: K) -> (Cursor, Option<&[u8]>) {
        let Some((path, leaf, bounds)) = self.find_leaf(key) else { return Default::default() };
        // A step over a spilled record is a cache miss, so it needs a reliable estimate.
        if K::END.is_some() || leaf.records().spilled.is_empty() {
            let start = key.estimate(bounds, leaf.len()).min(leaf.len());
            let (position, record) = leaf.records().walk(start, |prefix| key.compare(prefix));
            match record {
                Some(other) if key.break_tie(other).is_ne() => {}
                _ => return (Cursor { path, position }, record),
            }
        }
        let compare = move |it| key.compare(prefix(it)).then_with(|| key.break_tie(it));
        let (position, record) = leaf.records().bisect(compare);
        (Cursor { path, position }, record)
    }

    /// Prefetches the part of a leaf that inserting or removing a key reads and moves.
    pub(crate) fn prefetch(&self, key: impl Key) {
        let Some((_, leaf, bounds)) = self.find_leaf(key) else { return };
        let bytes = leaf.bytes();
        let start = key.estimate(bounds, bytes.len()).min(bytes.len()).saturating_sub(MARGIN_BYTES);
        bytes[start..].rchunks_exact(LINE_BYTES).for_each(|line| prefetch(&line[LINE_BYTES - 1]));
    }

    /// Returns the only leaf that can hold a key, with its path and the prefixes that bound it.
    #[inline(always)]
    fn find_leaf<K: Key>(&self, key: K) -> Option<(Path, &Leaf, [u64; 2])> {
        let mut subtree = self.root.as_ref()?;
        let (mut path, mut depth, mut end) = (Path::default(), 0, K::END);
        loop {
            let bounds = [subtree.prefix, end.unwrap_or_else(|| subtree.node.last_prefix())];
            let children = match &*subtree.node {
                Node::Leaf(leaf) => return Some((path, leaf, bounds)),
                Node::Inner(children) => &children[..],
                Node::Page(_) => unreachable!("a tree with pages has its own search"),
            };
            let mut at = key.estimate(bounds, children.len()).min(children.len() - 1);
            while at > 0 && key.compare(children[at].prefix).is_gt() {
                at -= 1;
            }
            while let Some(next) = children.get(at + 1) {
                if key.compare(next.prefix).is_gt() {
                    end = Some(next.prefix);
                    break;
                }
                at += 1;
            }
            if key.compare(children[at].prefix).is_eq() {
                at = break_tie(&children[..at + 1], key);
            }
            path.set(depth, at);
            subtree = &children[at];
            depth = depth.wrapping_add(1);
        }
    }
}

/// Returns the child that can hold a key. No child has a greater prefix than the key.
#[cold]
#[inline(never)]
fn break_tie(children: &[Subtree], key: impl Key) -> usize {
    let starts_before = |child: &Subtree| {
        key.compare(child.prefix).is_lt()
            || child.first().is_none_or(|it| key.break_tie(it).is_le())
    };
    bisect(1..children.len(), |at| starts_before(&children[at])) - 1
}

impl Node {
    /// Returns the prefix of the last child or record.
    fn last_prefix(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.records().next_back().map_or(0, prefix),
            Self::Inner(children) => children.last().map_or(0, |child| child.prefix),
            Self::Page(_) => self.prefix(),
        }
    }
}

/// Estimates the index of `target` among `len` uniformly distributed prefixes within `bounds`. The
/// result is below `len` if `target` is within them.
#[inline(always)]
#[expect(clippy::cast_possible_truncation, reason = "it is only an estimate")]
pub(crate) fn interpolate(target: u64, bounds: [u64; 2], len: usize) -> usize {
    // The upper halves are precise enough, and their product with a length cannot overflow.
    let [target, first, last] = [target, bounds[0], bounds[1]].map(|prefix| prefix >> 32);
    let span = last.wrapping_sub(first) as u32;
    (target.saturating_sub(first).wrapping_mul(len as u64) / (u64::from(span) + 1)) as usize
}
