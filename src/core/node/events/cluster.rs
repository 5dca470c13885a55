//! Reports on the other members that arrive outside Raft's messages.

use kvorum_protocol::NodeId;

use crate::node::Node;
use crate::raft::{ClusterEvent, HealthReport, TransferError};
use crate::time::{Instant, Now};

/// See [`Node::cluster`].
pub struct ClusterEvents<'a>(pub(super) &'a mut Node);

impl ClusterEvents<'_> {
    /// Reports the highest cluster version that a member supports.
    #[inline]
    pub fn set_version_of(self, member: NodeId, cluster_version: u16) {
        self.0.replicated.raft.set_version_of(member, cluster_version);
    }

    /// Reports that part of a message has arrived from a member.
    #[inline]
    pub fn note_contact(self, now: &Now, member: NodeId) {
        self.0.replicated.raft.note_contact(now, member);
    }

    /// Reports that the connection to a member has closed.
    #[inline]
    pub fn member_disconnected(self, member: NodeId) {
        self.0.replicated.raft.member_disconnected(member);
    }

    /// Sets a member's conditions and limits, or forgets them.
    #[inline]
    pub fn set_report(self, member: NodeId, report: Option<HealthReport>) {
        self.0.replicated.raft.health_mut().set_report(member, report);
    }

    /// Marks the members whose clients wait for changes.
    #[inline]
    pub fn set_watching_members(self, has_watchers: impl Fn(NodeId) -> bool) {
        self.0.replicated.raft.set_watching_members(has_watchers);
    }

    /// Sets the subscribers of all members.
    #[inline]
    pub fn set_subscribers(self, encoded: Vec<u8>) {
        self.0.replicated.set_subscribers(encoded);
    }

    /// Begins or ends a delay of the first election, which the only voter would start at once.
    #[inline]
    pub fn set_election_delay(self, until: Instant, is_on: bool) {
        self.0.replicated.raft.set_election_delay(until, is_on);
    }

    /// Starts to transfer the leadership to `to`, or to the best voter.
    ///
    /// # Errors
    /// When this node is not the leader, or the target cannot take over.
    #[inline]
    pub fn transfer(self, now: &Now, to: Option<NodeId>) -> Result<(), TransferError> {
        self.0.replicated.raft.transfer(now, to)
    }

    /// Releases this member's grant for good, so that no write waits for it after its stop.
    pub fn stop_holding(self) {
        self.0.replicated.raft.stop_holding();
    }

    /// Takes the oldest unreported event, such as an election.
    #[inline]
    pub fn take_event(self) -> Option<ClusterEvent> {
        self.0.replicated.raft.take_event()
    }
}
