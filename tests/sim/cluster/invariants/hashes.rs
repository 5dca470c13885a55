//! State machine safety (Raft paper, figure 3) at every moment: equal entries make equal states.

use std::collections::BTreeMap;

use kvorum_protocol::LogIndex;

use crate::world::{Checked, Place, ensure};

/// The state hash at each observed index, and the first node that had it.
#[derive(Default)]
pub struct Hashes {
    seen: BTreeMap<LogIndex, (u64, Place)>,
}

impl Hashes {
    /// All nodes have the same state at the same index, also after a restart.
    pub fn shows(&mut self, place: Place, applied: LogIndex, hash: u64) -> Checked {
        let (known, first) = *self.seen.entry(applied).or_insert((hash, place));
        ensure(known == hash, "equal entries make equal states", || {
            let (first, place) = (first + 1, place + 1);
            format!("at index {applied} n{first} has {known:016x}, n{place} has {hash:016x}")
        })
    }
}
