//! Values that never decrease while a process runs.

use kvorum_core::{NodeStatus, RaftRole};
use kvorum_protocol::{LogIndex, Term};

use crate::world::{Checked, Place, ensure};

/// The last observed status of a process.
#[derive(Clone, Copy, Default)]
pub struct Life {
    pub term: Term,
    pub committed: LogIndex,
    pub applied: LogIndex,
    is_leader: bool,
}

impl Life {
    /// Term, commit index and applied index never decrease. Applied entries are committed, and
    /// committed entries are in the log.
    pub fn advance(&mut self, place: Place, status: &NodeStatus) -> Checked {
        let NodeStatus { role, term, committed, applied, last, durable, .. } = *status;
        let rises = term >= self.term && committed >= self.committed && applied >= self.applied;
        ensure(rises, "term, commit and applied index never go back", || {
            let before = (self.term, self.committed, self.applied);
            format!("n{}: from {before:?} to {status:?}", place + 1)
        })?;
        let ordered = applied <= committed && committed <= last && durable <= last;
        ensure(ordered, "applied <= committed <= last, durable <= last", || {
            format!("n{}: {status:?}", place + 1)
        })?;
        let is_leader = matches!(role, RaftRole::Leader { .. });
        *self = Life { term, committed, applied, is_leader };
        Ok(())
    }

    /// Whether it led this term when it was last seen.
    pub fn leads(&self, term: Term) -> bool {
        self.is_leader && self.term == term
    }
}
