//! The leader's commit rule (Raft paper, section 5.3 and figure 2).

use std::collections::BTreeMap;

use kvorum_core::MemberProgress;
use kvorum_protocol::{LogIndex, Term};

use crate::world::image::LogImage;
use crate::world::{Checked, Place, ensure};

/// The index that each node has acknowledged in each term.
#[derive(Default)]
pub struct Counting {
    acked: BTreeMap<(Place, Term), LogIndex>,
}

impl Counting {
    /// Records an acknowledgement.
    pub fn acknowledges(&mut self, place: Place, term: Term, durable: LogIndex) {
        let acked = self.acked.entry((place, term)).or_default();
        *acked = durable.max(*acked);
    }

    /// A leader counts only the acknowledgements of its term: earlier ones may cover replaced
    /// entries.
    pub fn counts(&self, place: Place, term: Term, other: Place, counted: LogIndex) -> Checked {
        let acked = self.acked.get(&(other, term)).copied().unwrap_or_default();
        ensure(counted <= acked, "a leader counts the acknowledgements of its term", || {
            format!(
                "n{} counts {counted} on n{}, which has acknowledged {acked}",
                place + 1,
                other + 1
            )
        })
    }
}

/// The entries that a leader counts are durable, unless a later term has replaced them.
pub fn is_there(
    place: Place,
    term: Term,
    member: &MemberProgress,
    leader: &LogImage,
    sealed: &LogImage,
    durable: &LogImage,
) -> Checked {
    let counted = leader.batch_at(member.durable).map(|batch| *batch.header());
    let Some(counted) = counted.filter(|_| sealed.term <= term) else { return Ok(()) };
    // Entries that a repair has dropped count until the member reports the repair.
    ensure(durable.has_held(&counted), "counted entries are durable", || {
        format!("n{} counts {counted:?} on n{}", place + 1, member.id)
    })
}
