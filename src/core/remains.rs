//! What snapshot and log of one node add up to when nobody is left to decide the rest: the state
//! that a new cluster begins with.

use std::collections::BTreeMap;

use kvorum_protocol::{LogIndex, MemberList};

use super::recovery::Recovery;
use super::state::State;
use super::state::snapshot::SnapshotHead;

/// All that a node had.
pub struct Remains {
    /// What a snapshot of it says of itself.
    pub head: SnapshotHead,
    /// Its keys and sessions.
    pub state: State,
    /// Up to here the node knew that the entries were decided. Those behind are in the state, too:
    /// they were written, and perhaps never acknowledged.
    pub decided: LogIndex,
    /// The entries that were to be skipped, with their descriptions. `None`: the entry is covered
    /// by the snapshot, or lies after the end of the log.
    pub skipped: BTreeMap<LogIndex, Option<String>>,
}

impl Recovery {
    /// Treats the entries at these indexes as no-ops. Only a restore may do so, because the state
    /// then differs from that of the other members.
    #[must_use]
    pub fn skipping(mut self, indexes: impl IntoIterator<Item = LogIndex>) -> Recovery {
        self.skipped = indexes.into_iter().map(|index| (index, None)).collect();
        self
    }

    /// Applies whatever the log holds. `members` are those of the new cluster.
    #[must_use]
    pub fn into_remains(mut self, members: MemberList) -> Remains {
        // What does not reach the end of the snapshot adds nothing to it.
        self.void_log();
        let decided = self.log.committed.index;
        self.committed(self.last_index());
        let end = self.log.committed;
        let head = SnapshotHead {
            end,
            members,
            members_index: LogIndex(0),
            terms: self.log.terms.between(LogIndex(1), end.index.next()),
            hash_seed: 0,
            state_hash: self.state.hash(),
            keys: self.state.store.len() as u64,
            charter: self.state.charter,
        };
        Remains { head, state: self.state, decided, skipped: self.skipped }
    }
}
