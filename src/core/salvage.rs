//! Salvages the state from one node's snapshot and log, including uncommitted entries, as the
//! initial state of a new cluster.

use std::collections::BTreeMap;

use kvorum_protocol::{LogIndex, MemberList};
use kvorum_state::State;

use crate::recovery::Recovery;
use crate::replicated::snapshot_head;
use crate::snapshot::SnapshotHead;

/// The state salvaged from one node.
pub struct SalvagedState {
    /// The header for a snapshot of this state.
    pub head: SnapshotHead,
    /// Its keys and sessions.
    pub state: State,
    /// The last index known to be committed. The state also includes later entries, which may never
    /// have been acknowledged.
    pub decided: LogIndex,
    /// The entries that were to be skipped, with their descriptions. `None`: the entry is covered
    /// by the snapshot, or lies after the end of the log.
    pub skipped: BTreeMap<LogIndex, Option<String>>,
}

impl SalvagedState {
    /// Advances the revision of the etcd keyspace by `margin`, and compacts its history there.
    pub fn advance_etcd_revision(&mut self, margin: u64) {
        self.state.advance_etcd_revision(margin);
        self.head.state_hash = self.state.hash();
    }

    /// Detaches a group from the sharded store that it was a part of: see `Record::restored`.
    pub fn leave_store(&mut self) {
        let store = &mut self.state.store;
        store.detach(store.applied());
        self.head.state_hash = self.state.hash();
    }
}

impl Recovery {
    /// Treats the entries at these indexes as no-ops. Only a restore may do so, because the state
    /// then differs from that of the other members.
    #[must_use]
    pub fn skipping(mut self, indexes: impl IntoIterator<Item = LogIndex>) -> Recovery {
        self.skipped = indexes.into_iter().map(|index| (index, None)).collect();
        self
    }

    /// Applies all entries in the log. `members` is the member list of the new cluster.
    #[must_use]
    pub fn into_remains(mut self, members: MemberList) -> SalvagedState {
        // A log that does not reach the snapshot's end adds nothing to it.
        self.void_log();
        let decided = self.log.committed.index;
        self.committed(self.last_index());
        let end = self.log.committed;
        let head = snapshot_head(&self.state, &self.log.terms, end, LogIndex(0), members);
        SalvagedState { head, state: self.state, decided, skipped: self.skipped }
    }
}
