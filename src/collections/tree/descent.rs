//! Prefetches the path of a search.
//!
//! A search in a large tree waits for one cache miss after another: a node, its children, the next
//! node, and so on. A [`Descent`] takes that path one miss at a time, so a caller that advances
//! several in turn waits for all their misses at once. It affects only the speed of later searches.

use std::sync::Arc;

use super::search::interpolate;
use super::{Node, Subtree, Tree};

const LINE_BYTES: usize = 64;

/// The bytes to prefetch on each side of the estimated position in a leaf. For records of 100
/// bytes, this is about one standard deviation of the estimate.
const MARGIN_BYTES: usize = 4 * LINE_BYTES;

/// The position of a prefetching search in a tree whose prefixes are uniformly distributed.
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
        let estimate = |len| interpolate(self.target, [self.subtree.prefix, self.end], len);
        match (&*self.subtree.node, self.child) {
            (Node::Leaf(leaf), _) => {
                let bytes = leaf.bytes();
                let near = &bytes[estimate(bytes.len()).saturating_sub(MARGIN_BYTES)..];
                let near = near.iter().step_by(LINE_BYTES).take(2 * MARGIN_BYTES / LINE_BYTES + 1);
                // The lengths of the records are at the end.
                near.chain(bytes.last()).for_each(|byte| prefetch(byte));
                return false;
            }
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
                (self.subtree, self.child) = (&children[at], None);
                let node = Arc::as_ptr(&self.subtree.node);
                prefetch(node.cast());
                prefetch(node.wrapping_add(1).cast::<u8>().wrapping_sub(1));
            }
        }
        true
    }
}
