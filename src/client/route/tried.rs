//! A set of servers.

use super::router::{NODES_MAX, NodeIndex};

/// The servers that were tried without success. A bit set, so that a call allocates nothing.
#[derive(Clone, Debug)]
pub struct Tried {
    words: [u64; NODES_MAX / 64],
}

impl Tried {
    /// The empty set.
    pub const NONE: Tried = Tried { words: [0; NODES_MAX / 64] };

    /// Adds a server.
    pub fn insert(&mut self, node: NodeIndex) {
        self.words[node.0 / 64] |= 1 << (node.0 % 64);
    }

    /// Whether the set contains a server.
    #[must_use]
    pub fn contains(&self, node: NodeIndex) -> bool {
        self.words[node.0 / 64] & (1 << (node.0 % 64)) != 0
    }

    /// Empties the set.
    pub fn clear(&mut self) {
        *self = Tried::NONE;
    }
}

impl Default for Tried {
    fn default() -> Tried {
        Tried::NONE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_set_contains_an_inserted_server() {
        let mut tried = Tried::NONE;
        for node in [0, 63, 64, NODES_MAX - 1].map(NodeIndex) {
            assert!(!tried.contains(node));
            tried.insert(node);
            assert!(tried.contains(node));
        }
        assert!(!tried.contains(NodeIndex(1)));
        tried.clear();
        assert!(!tried.contains(NodeIndex(0)));
    }
}
