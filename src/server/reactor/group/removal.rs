//! Tracks this node's removal from the cluster. A removed node redirects its clients for a while,
//! and then exits.

use kvorum_protocol::limits::RETIREMENT;

use crate::clock;
use kvorum_core::{Instant, Node};

/// Whether and when the cluster has removed this node.
#[derive(Default)]
pub struct Removal {
    /// [`Node::members_version`] at the last check.
    members_version: u64,
    removed_at: Option<Instant>,
}

impl Removal {
    /// Whether the member list has changed, and no longer has this node. A leader continues until
    /// it has a successor.
    pub(super) fn is_in_log(&mut self, node: &Node) -> bool {
        let version = node.members_version();
        if version == self.members_version || node.leads() {
            return false;
        }
        self.members_version = version;
        node.is_removed()
    }

    /// Starts the redirect period, unless it has already started.
    pub(super) fn record(&mut self, now: Instant) {
        self.removed_at.get_or_insert(now);
    }

    /// Returns the end of the redirect period.
    pub(super) fn deadline(&self) -> Instant {
        self.removed_at.map_or(Instant::NEVER, |at| at.after(RETIREMENT))
    }

    /// Whether this node has been removed.
    pub fn is_removed(&self) -> bool {
        self.removed_at.is_some()
    }

    /// Whether the redirect period has elapsed.
    pub fn must_exit(&self) -> bool {
        self.is_removed() && clock::monotonic() >= self.deadline()
    }
}
