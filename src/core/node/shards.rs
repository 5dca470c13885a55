//! The interface for a [sharded store](crate::shards).

use kvorum_protocol::shards::{GroupMember, Map, Status, StepError};
use kvorum_protocol::{ClusterId, LogIndex};
use kvorum_state::store::extension::StatusExtension;

use crate::node::Node;
use crate::shards::{Copied, Evidence, Rejection, Trust};
use crate::time::{Instant, Now};

impl Node {
    /// Reports the group's cluster id and members. A leader announces nothing before this call.
    #[inline]
    pub fn describe_group(&mut self, cluster: ClusterId, members: Vec<GroupMember>) {
        self.shards.describe_group(cluster, members)
    }

    /// Reports the outcome of a [`StepRequest`](crate::StepRequest).
    #[inline]
    pub fn step_replied(&mut self, now: &Now, id: u64, outcome: Result<(), StepError>) {
        self.shards.step_replied(&mut self.replicated, now, id, outcome)
    }

    /// Returns the additions to [`shard_status`](Node::shard_status).
    #[must_use]
    #[inline]
    pub fn shard_status_extension(&self) -> StatusExtension {
        self.shards.shard_status_extension(&self.replicated)
    }

    /// Returns the node's report, without the fields that the server fills in.
    #[must_use]
    #[inline]
    pub fn shard_status(&self) -> Status {
        self.shards.shard_status(&self.replicated)
    }

    /// Returns the handle that takes the answers of the other groups.
    pub fn answers(&mut self) -> Answers<'_> {
        Answers(self)
    }

    /// Returns the answers of the other groups, if they suspend this node.
    #[must_use]
    pub fn evidence(&self) -> Option<&Evidence> {
        self.shards.evidence(&self.replicated)
    }

    /// Returns the record that this node of the root has started from a copy.
    #[must_use]
    pub fn copied(&self) -> Option<&Copied> {
        self.shards.copied(&self.replicated)
    }

    /// Takes over that record from an earlier process.
    pub fn restore_copied(&mut self, copied: Copied) {
        self.shards.restore_copied(copied);
    }

    /// Makes this node serve no key until it is sharded.
    pub fn await_store(&mut self) {
        self.shards.await_store(&mut self.replicated);
    }

    /// Makes the requests for keys and users wait for the first machines of a store, or ends that.
    pub fn set_awaits_machines(&mut self, awaits: bool) {
        self.shards.set_awaits_machines(&mut self.replicated, awaits);
    }

    /// Whether requests wait for the first machines.
    #[must_use]
    pub fn awaits_machines(&self) -> bool {
        self.shards.awaits_machines()
    }

    /// Reports whether a store expects one of its groups at this node, which is not sharded.
    #[inline]
    pub fn set_lost(&mut self, is_lost: bool) {
        self.shards.set_lost(&mut self.replicated, is_lost)
    }

    /// Whether the store has gone on without this node's data.
    #[must_use]
    #[inline]
    pub fn is_superseded(&self) -> bool {
        self.shards.is_superseded(&self.replicated)
    }

    /// Makes the requests for slots wait while the other groups are first asked.
    #[inline]
    pub fn set_asking(&mut self, is_asking: bool) {
        self.shards.set_asking(&mut self.replicated, is_asking)
    }

    /// Whether the requests for slots wait for the first answers.
    #[inline]
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.shards.is_asking()
    }

    /// Records which server responds at the client address of a group's member.
    #[inline]
    pub fn set_trust(&mut self, group: u32, address: &str, trust: Trust) {
        self.shards.set_trust(group, address, trust)
    }

    /// Returns which server responds at the client address of a group's member.
    #[must_use]
    #[inline]
    pub fn trust(&self, group: u32, address: &str) -> Trust {
        self.shards.trust(group, address)
    }

    /// Returns the error with which this node refuses all slots, if it does.
    #[must_use]
    #[inline]
    pub fn suspension(&self) -> Option<&'static str> {
        self.shards.suspension(&self.replicated)
    }

    /// Whether this node is about to rotate the secret, and needs a new one.
    #[must_use]
    #[inline]
    pub fn wants_secret(&self) -> bool {
        self.shards.wants_secret(&self.replicated)
    }

    /// Supplies a random secret for the next rotation.
    #[inline]
    pub fn propose_secret(&mut self, secret: String) {
        self.shards.propose_secret(&self.replicated, secret)
    }
}

/// Passes the answers of other groups and members to a node.
pub struct Answers<'a>(&'a mut Node);

impl Answers<'_> {
    /// Reports the cluster id and the map of the server at the address of a group's member; `None`
    /// if it is not sharded. Returns whether it is that member.
    pub fn witness(self, group: u32, address: &str, found: Option<(u64, &Map)>) -> Trust {
        self.0.shards.witness(&mut self.0.replicated, group, address, found)
    }

    /// Reports the root's index at which a member of another group has received the users.
    pub fn witness_users(self, version: LogIndex) {
        self.0.shards.witness_users(&mut self.0.replicated, version)
    }

    /// Reports that the member at an address rejects a store's secret with some version.
    pub fn note_rejection(self, address: &str, rejection: Rejection, secret: (u64, u64)) {
        self.0.shards.note_rejection(&mut self.0.replicated, address, rejection, secret)
    }

    /// Reports the last time at which this group is known to have had no subscriber, or `None` if
    /// it has one.
    #[inline]
    pub fn note_audience(self, now: Instant, empty_at: Option<Instant>) {
        self.0.shards.note_audience(&self.0.replicated, now, empty_at);
    }

    /// Takes over the answers that an earlier process has received.
    pub fn restore_evidence(self, evidence: Evidence) {
        self.0.shards.restore_evidence(&mut self.0.replicated, evidence);
    }
}
