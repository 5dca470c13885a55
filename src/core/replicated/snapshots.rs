//! Takes snapshots of the state, and replaces the state with the leader's snapshot.
//!
//! The core chooses the snapshot point and walks the table; the shell writes the file. Once a
//! member's shell has received and verified such a file, [`Node::install`](crate::Node::install)
//! releases the old state. The new state is built afterwards, so the two are never in memory
//! together.

use kvorum_crash::inject_bug;
use kvorum_protocol::{LogIndex, MemberList};
use kvorum_state::State;
use kvorum_state::sessions::{SessionBounds, SessionSlice};
use kvorum_state::store::tier::{self, Tier};
use kvorum_state::store::{ColdItems, WalkSlice};

use crate::raft::{LogEnd, Terms};
use crate::replicated::ReplicatedState;
use crate::replicated::versions::stored_term_crcs;
use crate::snapshot::SnapshotHead;

/// Returns the head of a snapshot of a state, whose log has these terms and is applied up to `end`.
pub(crate) fn snapshot_head(
    state: &State,
    terms: &Terms,
    end: LogEnd,
    members_index: LogIndex,
    members: MemberList,
) -> SnapshotHead {
    SnapshotHead {
        end,
        members,
        members_index,
        terms: terms.between(LogIndex(1), end.index.next()),
        hash_seed: 0,
        state_hash: state.hash(),
        keys: state.store.len() as u64,
        metadata: state.metadata,
        tombstones: state.store.tombstones.clone().unwrap_or_default(),
        term_crcs: stored_term_crcs(state, terms, end.index),
    }
}

/// Takes a snapshot in slices, while later entries are applied.
pub struct SnapshotWalk<'a> {
    replicated: &'a mut ReplicatedState,
}

impl SnapshotWalk<'_> {
    /// Starts a snapshot of the current state. Returns `None` if the state is not ready, for
    /// example in the middle of a batch; retry after the next [`poll`](crate::Node::poll).
    ///
    /// # Panics
    /// When another snapshot is in progress.
    pub fn begin(self) -> Option<SnapshotHead> {
        let replicated = self.replicated;
        if replicated.is_loading() {
            return None;
        }
        let is_behind = replicated.raft.log().applied() != replicated.raft.log().committed();
        replicated.raft.log_mut().set_snapshot_waiting(is_behind);
        if is_behind || !replicated.state.store.table.is_settled() {
            return None;
        }
        let end = replicated.raft.log().committed_end();
        inject_bug!(replicated, SnapshotOfLaterIndex, end = *replicated.raft.log().end());
        replicated.state.sessions.begin_walk(end.index);
        replicated.state.store.begin_walk(end.index);
        let (members_index, members) = replicated.raft.membership().committed();
        let terms = replicated.raft.log().terms();
        Some(snapshot_head(&replicated.state, terms, end, members_index, members.clone()))
    }

    /// Prepares the walk that has just begun for an incremental snapshot.
    pub fn write_back(self) {
        ColdItems::write_back(&mut self.replicated.state.store);
    }

    /// Appends about `bytes_max` bytes of the snapshot's sessions, visiting at most `slots_max`
    /// table slots. Must be called until all sessions are written.
    pub fn next_sessions(
        self,
        slots_max: usize,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> SessionSlice {
        inject_bug!(
            self.replicated,
            SnapshotLosesSessions,
            return self.replicated.state.sessions.skip_walk()
        );
        inject_bug!(
            self.replicated,
            SnapshotOfUsedSessions,
            self.replicated.state.sessions.forget_cut()
        );
        self.replicated.state.sessions.walk(slots_max, bytes_max, out)
    }

    /// Appends about `bytes_max` bytes of the snapshot's items, visiting at most `buckets_max`
    /// buckets.
    pub fn next_items(self, buckets_max: usize, bytes_max: usize, out: &mut Vec<u8>) -> WalkSlice {
        self.replicated.state.store.walk(buckets_max, bytes_max, out)
    }

    /// Takes some pre-images and returns their count and encoding, or `None` if none are left.
    /// A pre-image is the old version of an item that changed before the walk reached it.
    pub fn take_strays(self) -> Option<(u32, Vec<u8>)> {
        inject_bug!(self.replicated, SnapshotMissesPreImage, return None);
        self.replicated.state.store.take_strays()
    }

    /// Takes a batch of the snapshot's items whose values are on the disk.
    pub fn take_cold_items(self) -> Option<ColdItems> {
        ColdItems::take(&mut self.replicated.state.store)
    }

    /// Ends a completed or aborted snapshot. Returns its buffers, which may be slow to drop.
    pub fn end(self) -> impl Send + use<> {
        (self.replicated.state.sessions.end_walk(), self.replicated.state.store.end_walk())
    }
}

impl ReplicatedState {
    /// Returns the operations that take a snapshot.
    #[inline]
    #[must_use]
    pub(crate) fn snapshot_walk(&mut self) -> SnapshotWalk<'_> {
        SnapshotWalk { replicated: self }
    }

    /// Takes the state and leaves an empty one.
    pub(crate) fn unload(&mut self) -> State {
        let State { store, metadata, .. } = &self.state;
        let mut rest = State::with_metadata(*metadata, store.secret(), SessionBounds::default());
        tier::enable(&mut rest.store, Tier::of(store).map(Tier::settings));
        tier::inherit(&mut rest.store, store);
        rest.history = self.state.history.restarted();
        rest.scripts.inherit(&mut self.state.scripts);
        self.raft.log_mut().begin_loading();
        self.index_builds = Default::default();
        let former = std::mem::replace(&mut self.state, rest);
        inject_bug!(self, HistorySurvivesInstall, former = self.with_history_of(former));
        former
    }

    /// Sets the state loaded from the most recently installed snapshot.
    ///
    /// # Panics
    /// When no snapshot is being loaded.
    pub(crate) fn loaded(&mut self, mut state: State) {
        self.raft.log_mut().end_loading();
        state.scripts.inherit(&mut self.state.scripts);
        state.history = std::mem::take(&mut self.state.history);
        // All nodes must order their keys identically, so that a SCAN can resume on any of them.
        state.store.rekey(self.state.store.secret());
        tier::inherit(&mut state.store, &self.state.store);
        self.state = state;
        inject_bug!(self, EtcdIndexLostAtInstall, self.state.store.etcd = Default::default());
        self.set_notices(self.notices());
        inject_bug!(self.seed_state());
    }

    /// Whether the state is empty because that of an installed snapshot is being loaded.
    #[inline]
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.raft.log().is_loading()
    }
}
