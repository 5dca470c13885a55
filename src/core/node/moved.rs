//! Methods whose callers have yet to use the accessors of [`Node`].

use std::time::Duration;

use kvorum_commands::{ScriptTrace, VersionFacts};
use kvorum_protocol::{
    Batch, LogIndex, LogTimeMs, Lsn, MemberList, NodeId, Notices, Quorum, Read, Term,
};
use kvorum_state::State;
use kvorum_state::history::{Notification, Position, Step};
use kvorum_state::sessions::{SessionSlice, Sessions};
use kvorum_state::store::WalkSlice;

use crate::node::Node;
use crate::raft::{
    ClusterEvent, Keepalive, LogEnd, MemberProgress, Record, SnapshotPart, TransferError,
};
use crate::refusal::Refusal;
use crate::snapshot::SnapshotHead;
use crate::time::{Instant, Now};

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

    /// Moved to `machine_mut().defragment`.
    #[inline]
    pub fn defragment(&mut self) {
        self.machine_mut().defragment()
    }

    /// Moved to `machine_mut().set_memory_max`.
    #[inline]
    pub fn set_memory_max(&mut self, bytes: Option<u64>) {
        self.machine_mut().set_memory_max(bytes)
    }

    /// Moved to `machine().check_quorum`.
    #[inline]
    pub fn check_quorum(&self, quorum: Option<Quorum>) -> Result<(), Refusal> {
        self.machine().check_quorum(quorum)
    }

    /// Moved to `machine().log_time_now`.
    #[inline]
    pub fn log_time_now(&self, now: &Now) -> LogTimeMs {
        self.machine().log_time_now(now)
    }

    /// Moved to `machine_mut().retain_etcd_history`.
    #[inline]
    pub fn retain_etcd_history(&mut self, revision: i64) -> bool {
        self.machine_mut().retain_etcd_history(revision)
    }

    /// Moved to `machine().has_etcd_data`.
    #[inline]
    pub fn has_etcd_data(&self) -> bool {
        self.machine().has_etcd_data()
    }

    /// Moved to `machine().is_out_of_memory`.
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.machine().is_out_of_memory()
    }

    /// Moved to `machine_mut().seed_bug`.
    #[inline]
    #[cfg(feature = "seeded-bugs")]
    pub fn seed_bug(&mut self, bug: kvorum_crash::injected_bugs::Bug) {
        self.machine_mut().seed_bug(bug)
    }

    /// Moved to `machine_mut().lose_key`.
    #[inline]
    #[cfg(feature = "seeded-bugs")]
    pub fn lose_key(&mut self, key: &[u8]) {
        self.machine_mut().lose_key(key)
    }

    /// Moved to `machine_mut().begin_snapshot`.
    #[inline]
    pub fn begin_snapshot(&mut self) -> Option<SnapshotHead> {
        self.machine_mut().begin_snapshot()
    }

    /// Moved to `machine_mut().walk_snapshot_sessions`.
    #[inline]
    pub fn walk_snapshot_sessions(
        &mut self,
        slots_max: usize,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> SessionSlice {
        self.machine_mut().walk_snapshot_sessions(slots_max, bytes_max, out)
    }

    /// Moved to `machine_mut().walk_snapshot`.
    #[inline]
    pub fn walk_snapshot(
        &mut self,
        buckets_max: usize,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> WalkSlice {
        self.machine_mut().walk_snapshot(buckets_max, bytes_max, out)
    }

    /// Moved to `machine().stray_bytes`.
    #[inline]
    pub fn stray_bytes(&self) -> usize {
        self.machine().stray_bytes()
    }

    /// Moved to `machine_mut().take_strays`.
    #[inline]
    pub fn take_strays(&mut self) -> Option<(u32, Vec<u8>)> {
        self.machine_mut().take_strays()
    }

    /// Moved to `machine_mut().end_snapshot`.
    #[inline]
    pub fn end_snapshot(&mut self) -> impl Send + use<> {
        self.machine_mut().end_snapshot()
    }

    /// Moved to `machine_mut().loaded`.
    #[inline]
    pub fn loaded(&mut self, state: State) {
        self.machine_mut().loaded(state)
    }

    /// Moved to `machine().is_loading`.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.machine().is_loading()
    }

    /// Moved to `machine().version_for_writes`.
    #[inline]
    pub fn version_for_writes(&self) -> Option<u16> {
        self.machine().version_for_writes()
    }

    /// Moved to `machine().stored_version`.
    #[inline]
    pub fn stored_version(&self) -> u16 {
        self.machine().stored_version()
    }

    /// Moved to `machine().accepted_version`.
    #[inline]
    pub fn accepted_version(&self) -> u16 {
        self.machine().accepted_version()
    }

    /// Moved to `machine().version_facts`.
    #[inline]
    pub fn version_facts(&self) -> VersionFacts {
        self.machine().version_facts()
    }

    /// Moved to `machine().supports`.
    #[inline]
    pub fn supports(&self, version: u16) -> bool {
        self.machine().supports(version)
    }

    /// Moved to `machine().script_steps_max`.
    #[inline]
    pub fn script_steps_max(&self) -> i64 {
        self.machine().script_steps_max()
    }

    /// Moved to `machine().oldest_members`.
    #[inline]
    pub fn oldest_members(&self, version: u16) -> impl Iterator<Item = (NodeId, Option<u16>)> {
        self.machine().oldest_members(version)
    }

    /// Moved to `machine().position`.
    #[inline]
    pub fn position(&self, index: LogIndex) -> Option<Position> {
        self.machine().position(index)
    }

    /// Moved to `machine().here`.
    #[inline]
    pub fn here(&self) -> Position {
        self.machine().here()
    }

    /// Moved to `machine().skip_sets`.
    #[inline]
    pub fn skip_sets(&self, position: &mut Position, is_watched: impl Fn(&[u8]) -> bool) {
        self.machine().skip_sets(position, is_watched)
    }

    /// Moved to `machine().read_whole_history`.
    #[inline]
    pub fn read_whole_history<'a>(
        &'a self,
        position: &mut Position,
        each: impl FnMut(&Notification<'a>),
    ) -> Step {
        self.machine().read_whole_history(position, each)
    }

    /// Moved to `machine_mut().hold_history`.
    #[inline]
    pub fn hold_history(&mut self, position: Option<&Position>) {
        self.machine_mut().hold_history(position)
    }

    /// Moved to `machine().notices`.
    #[inline]
    pub fn notices(&self) -> Notices {
        self.machine().notices()
    }

    /// Moved to `machine_mut().set_notices`.
    #[inline]
    pub fn set_notices(&mut self, default: Notices) {
        self.machine_mut().set_notices(default)
    }

    /// Moved to `machine().has_reported_expiry`.
    #[inline]
    pub fn has_reported_expiry(&self) -> bool {
        self.machine().has_reported_expiry()
    }

    /// Moved to `machine().is_midway`.
    #[inline]
    pub fn is_midway(&self) -> bool {
        self.machine().is_midway()
    }

    /// Moved to `machine_mut().time_writes`.
    #[inline]
    pub fn time_writes(&mut self, clock: fn() -> Instant) {
        self.machine_mut().time_writes(clock)
    }

    /// Moved to `machine_mut().time_entry`.
    #[inline]
    pub fn time_entry(&mut self, index: LogIndex) {
        self.machine_mut().time_entry(index)
    }

    /// Moved to `machine_mut().set_slow_threshold`.
    #[inline]
    pub fn set_slow_threshold(&mut self, slow_from: Option<Duration>) {
        self.machine_mut().set_slow_threshold(slow_from)
    }

    /// Moved to `machine_mut().script_trace`.
    #[inline]
    pub fn script_trace(&mut self) -> &mut ScriptTrace {
        self.machine_mut().script_trace()
    }

    /// Moved to `machine().prefetch`.
    #[inline]
    pub fn prefetch(&self, batch: &Batch) {
        self.machine().prefetch(batch)
    }

    /// Moved to `machine().sessions`.
    #[inline]
    pub fn sessions(&self) -> &Sessions {
        self.machine().sessions()
    }

    /// Moved to `machine().users_print`.
    #[inline]
    pub fn users_print(&self) -> u64 {
        self.machine().users_print()
    }

    /// Moved to `machine().forwards_writes`.
    #[inline]
    pub fn forwards_writes(&self) -> bool {
        self.machine().forwards_writes()
    }

    /// Moved to `machine_mut().has_order_for`.
    #[inline]
    pub fn has_order_for(&mut self, read: &Read<'_>) -> bool {
        self.machine_mut().has_order_for(read)
    }

    /// Moved to `machine().is_blank`.
    #[inline]
    pub fn is_blank(&self) -> bool {
        self.machine().is_blank()
    }
}
