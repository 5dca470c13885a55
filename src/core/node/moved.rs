//! Methods whose callers have yet to use the accessors of [`Node`].

use std::time::Duration;

use kvorum_protocol::{Batch, LogIndex, Lsn, MemberList, NodeId, Term};

use crate::node::Node;
use crate::raft::{
    ClusterEvent, Keepalive, LogEnd, MemberProgress, Record, SnapshotPart, TransferError,
};
use crate::refusal::Refusal;
use crate::time::Now;

impl Node {
    /// Moved to `raft().election().not_leader`.
    #[inline]
    pub fn not_leader(&self) -> Refusal {
        self.raft().election().not_leader()
    }

    /// Moved to `raft().log().lost_until`.
    #[inline]
    pub fn lost_until(&self) -> LogIndex {
        self.raft().log().lost_until()
    }

    /// Moved to `raft().log().committed_terms`.
    #[inline]
    pub fn committed_terms(&self) -> Vec<(LogIndex, Term)> {
        self.raft().log().committed_terms()
    }

    /// Moved to `raft().membership().is_removed`.
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.raft().membership().is_removed()
    }

    /// Moved to `raft().clocks().clock_offsets`.
    #[inline]
    pub fn clock_offsets(&self, now: &Now) -> impl Iterator<Item = (NodeId, i64)> {
        self.raft().clocks().clock_offsets(now)
    }

    /// Moved to `raft().log().floor`.
    #[inline]
    pub fn log_floor(&self) -> LogIndex {
        self.raft().log().floor()
    }

    /// Moved to `raft().log().memory_bytes`.
    #[inline]
    pub fn log_memory_bytes(&self) -> usize {
        self.raft().log().memory_bytes()
    }

    /// Moved to `raft().log().committed_end`.
    #[inline]
    pub fn committed_end(&self) -> LogEnd {
        self.raft().log().committed_end()
    }

    /// Moved to `raft().membership().index`.
    #[inline]
    pub fn members_index(&self) -> LogIndex {
        self.raft().membership().index()
    }

    /// Moved to `raft().membership().committed`.
    #[inline]
    pub fn committed_members(&self) -> (LogIndex, &MemberList) {
        self.raft().membership().committed()
    }

    /// Moved to `raft().membership().version`.
    #[inline]
    pub fn members_version(&self) -> u64 {
        self.raft().membership().version()
    }

    /// Moved to `raft().election().is_retired`.
    #[inline]
    pub fn is_retired(&self) -> bool {
        self.raft().election().is_retired()
    }

    /// Moved to `raft().membership().is_alone`.
    #[inline]
    pub fn is_alone(&self) -> bool {
        self.raft().membership().is_alone()
    }

    /// Moved to `raft().throttle().is_closed`.
    #[inline]
    pub fn is_throttled(&self) -> bool {
        self.raft().throttle().is_closed()
    }

    /// Moved to `raft().throttle().closed_total`.
    #[inline]
    pub fn throttled_time(&self) -> Duration {
        self.raft().throttle().closed_total()
    }

    /// Moved to `raft().voters`.
    #[inline]
    pub fn voters(&self) -> &[NodeId] {
        self.raft().voters()
    }

    /// Moved to `raft_mut().note_contact`.
    #[inline]
    pub fn heard(&mut self, now: &Now, member: NodeId) {
        self.raft_mut().note_contact(now, member)
    }

    /// Moved to `raft_mut().member_disconnected`.
    #[inline]
    pub fn member_disconnected(&mut self, member: NodeId) {
        self.raft_mut().member_disconnected(member)
    }

    /// Moved to `raft_mut().fetched`.
    #[inline]
    pub fn fetched(&mut self, now: &Now, member: NodeId, from: LogIndex, batches: Vec<Batch>) {
        self.raft_mut().fetched(now, member, from, batches)
    }

    /// Moved to `raft_mut().snapshot_fetched`.
    #[inline]
    pub fn snapshot_fetched(&mut self, now: &Now, member: NodeId, part: Option<SnapshotPart>) {
        self.raft_mut().snapshot_fetched(now, member, part)
    }

    /// Moved to `raft_mut().snapshot_kept`.
    #[inline]
    pub fn snapshot_kept(&mut self, index: LogIndex, file: u64, offset: u64) {
        self.raft_mut().snapshot_kept(index, file, offset)
    }

    /// Moved to `raft_mut().compact`.
    #[inline]
    pub fn compact(&mut self, snapshot: LogIndex, retains_for_members: bool) -> LogIndex {
        self.raft_mut().compact(snapshot, retains_for_members)
    }

    /// Moved to `raft_mut().transfer`.
    #[inline]
    pub fn transfer(&mut self, now: &Now, to: Option<NodeId>) -> Result<(), TransferError> {
        self.raft_mut().transfer(now, to)
    }

    /// Moved to `raft_mut().set_version_of`.
    #[inline]
    pub fn met(&mut self, id: NodeId, cluster_version: u16) {
        self.raft_mut().set_version_of(id, cluster_version)
    }

    /// Moved to `raft_mut().take_event`.
    #[inline]
    pub fn take_event(&mut self) -> Option<ClusterEvent> {
        self.raft_mut().take_event()
    }

    /// Moved to `raft().keepalive`.
    #[inline]
    pub fn keepalive(&self) -> Option<Keepalive> {
        self.raft().keepalive()
    }

    /// Moved to `raft().is_reachable`.
    #[inline]
    pub fn is_reachable(&self, member: NodeId) -> bool {
        self.raft().is_reachable(member)
    }

    /// Moved to `raft().is_transferring`.
    #[inline]
    pub fn is_transferring(&self) -> bool {
        self.raft().is_transferring()
    }

    /// Moved to `raft().records`.
    #[inline]
    pub fn records(&self) -> &[(Lsn, Record)] {
        self.raft().records()
    }

    /// Moved to `raft().has_records`.
    #[inline]
    pub fn has_records(&self) -> bool {
        self.raft().has_records()
    }

    /// Moved to `raft().progress`.
    #[inline]
    pub fn progress(&self) -> impl Iterator<Item = MemberProgress> {
        self.raft().progress()
    }
}
