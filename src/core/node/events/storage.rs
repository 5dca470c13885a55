//! The progress of the log and of snapshots on the disk.

use kvorum_protocol::{Batch, LogIndex, Lsn, NodeId};
use kvorum_state::State;

use crate::node::Node;
use crate::raft::{DirtyFlag, NextSegment, SnapshotPart};
use crate::replicated::SnapshotWalk;
use crate::time::Now;

/// See [`Node::storage`].
pub struct StorageEvents<'a>(pub(super) &'a mut Node);

impl<'a> StorageEvents<'a> {
    /// Reports that the records up to `upto` are durable and synced.
    #[inline]
    pub fn mark_durable(self, upto: Lsn) {
        self.0.replicated.raft.log_mut().mark_durable(upto);
    }

    /// Reports that the records up to `upto` are durable, and those up to `synced` are synced.
    #[inline]
    pub fn mark_stored(self, upto: Lsn, synced: Lsn) {
        self.0.replicated.raft.log_mut().mark_stored(upto, synced);
    }

    /// Takes the position up to which the shell must sync the log.
    #[inline]
    pub fn take_sync_request(self) -> Option<Lsn> {
        self.0.replicated.raft.sync_state_mut().take_sync_request()
    }

    /// Takes the dirty flag that the shell must store.
    #[inline]
    pub fn take_flag_request(self) -> Option<DirtyFlag> {
        self.0.replicated.raft.sync_state_mut().take_flag_request()
    }

    /// Reports the dirty flag that the disk has now.
    #[inline]
    pub fn flag_stored(self, flag: Option<DirtyFlag>) {
        self.0.replicated.raft.sync_state_mut().flag_stored(flag.map(|flag| flag.level));
    }

    /// Reports the guaranteed log capacity after the record at `written`, including the next
    /// segment if it is ready.
    #[inline]
    pub fn set_log_capacity(self, written: Lsn, bytes: u64, next: NextSegment) {
        self.0.replicated.raft.log_mut().set_capacity(written, bytes, next);
    }

    /// Takes the size of a batch that did not fit into the log, so that the shell can try to free
    /// space.
    #[inline]
    pub fn take_wanted_capacity(self) -> Option<usize> {
        self.0.replicated.raft.log_mut().take_wanted_capacity()
    }

    /// Makes new writes wait, so that a snapshot gets the remaining disk space, or ends that.
    #[inline]
    pub fn set_log_paused(self, is_paused: bool) {
        self.0.replicated.raft.log_mut().set_paused(is_paused);
    }

    /// Reports a durable snapshot, and returns the index up to which the log may be deleted.
    #[inline]
    pub fn compact(self, snapshot: LogIndex, retains_for_members: bool) -> LogIndex {
        self.0.replicated.raft.compact(snapshot, retains_for_members)
    }

    /// Delivers the batches that a [`Fetch`](crate::Fetch) has requested for a member.
    #[inline]
    pub fn fetched(self, now: &Now, member: NodeId, from: LogIndex, batches: Vec<Batch>) {
        self.0.replicated.raft.fetched(now, member, from, batches);
    }

    /// Delivers the part that a [`SnapshotFetch`](crate::SnapshotFetch) has requested for a member.
    #[inline]
    pub fn snapshot_fetched(self, now: &Now, member: NodeId, part: Option<SnapshotPart>) {
        self.0.replicated.raft.snapshot_fetched(now, member, part);
    }

    /// Sends a member the newest snapshot, in place of entries for which it has no space.
    #[inline]
    pub fn send_snapshot(self, member: NodeId) {
        self.0.replicated.raft.send_snapshot(member);
    }

    /// Reports how much of the leader's snapshot is stored.
    #[inline]
    pub fn snapshot_kept(self, index: LogIndex, file: u64, offset: u64) {
        self.0.replicated.raft.snapshot_kept(index, file, offset);
    }

    /// Delivers the state that was built from the leader's snapshot.
    #[inline]
    pub fn loaded(self, state: State) {
        self.0.replicated.loaded(state);
    }

    /// Returns the handle that takes a snapshot.
    #[inline]
    pub fn snapshot_walk(self) -> SnapshotWalk<'a> {
        self.0.replicated.snapshot_walk()
    }
}
