//! Detects that this node has lost contact with its cluster.
//!
//! A node without a leader refuses reads, but a subscriber, a watcher or a client-side cache sends
//! no request that could be refused. It would take the silence for an absence of changes. So after
//! a few election timeouts the node closes subscribers and watchers, which reconnect elsewhere, and
//! invalidates all cached keys. Clients that read with R = 1 have accepted stale data, and stay.

use kvorum_core::{Instant, Node, Now};

/// The number of election timeouts without a leader after which a node counts as isolated. An
/// ordinary election, even a repeated one, ends long before.
const ELECTION_TIMEOUTS: u32 = 8;

/// The timer that runs while this node has no leader.
#[derive(Default)]
pub struct Isolation {
    /// When the node counts as isolated; `None` while it has a leader.
    deadline: Option<Instant>,
}

impl Isolation {
    /// Returns true if clients must be notified now. The election timer wakes the loop meanwhile.
    #[inline]
    pub fn check(&mut self, now: &Now, node: &Node) -> bool {
        if node.leader().is_some() || node.is_alone() {
            self.deadline = None;
            return false;
        }
        let next = now.monotonic.after(node.config().election_timeout * ELECTION_TIMEOUTS);
        let is_isolated = now.monotonic >= *self.deadline.get_or_insert(next);
        if is_isolated {
            // Clients that subscribe later are notified in the next round.
            self.deadline = Some(next);
        }
        is_isolated
    }
}
