//! Moves the nodes of a tree to new allocations, so that the allocator can release sparse pages.

use super::{Node, Subtree, Tree};
use crate::cpu::Shared;

/// The work of moving a node, beyond that of its records, in bytes.
const NODE_BYTES: usize = 256;

impl Tree {
    /// Moves the nodes from the record at `rank` on, until their size has used up `budget`. Returns
    /// the rank at which to continue, or `None` at the end. A tree with pages stays in place, and
    /// so do shared nodes, whose copies would only add memory.
    pub(crate) fn relocate(&mut self, rank: usize, budget: &mut usize) -> Option<usize> {
        let has_pages = self.has_pages();
        self.root.as_mut().filter(|root| !has_pages && rank < root.len)?.relocate(rank, budget)
    }
}

impl Subtree {
    fn relocate(&mut self, rank: usize, budget: &mut usize) -> Option<usize> {
        if *budget == 0 {
            return Some(rank);
        }
        if self.node.is_shared() {
            return None;
        }
        if rank == 0 {
            self.node = Shared::new(Node::clone(&self.node));
            *budget = budget.saturating_sub(NODE_BYTES);
        }
        match self.node.make_mut() {
            Node::Leaf(leaf) => *budget = budget.saturating_sub(leaf.relocate_spilled()),
            Node::Inner(children) => {
                let mut start = 0;
                for child in children {
                    if rank < start + child.len
                        && let Some(rest) = child.relocate(rank.saturating_sub(start), budget)
                    {
                        return Some(start + rest);
                    }
                    start += child.len;
                }
            }
            Node::Page(_) => {}
        }
        None
    }
}
