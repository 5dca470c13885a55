//! Rules for membership changes (Raft thesis, chapter 4; the bug of 2015:
//! <https://groups.google.com/g/raft-dev/c/t4xj6dJTP6E>).

use kvorum_protocol::{Batch, LogIndex, MemberList, NodeId};

use super::Ledger;
use crate::cluster::nemesis::PROMOTION_LAG_MAX;
use crate::world::image::{LogImage, list_in};
use crate::world::{Checked, Place, ensure, place_of};

/// The data that decides whether a node may become a voter.
pub struct Members {
    /// The furthest that each node's log has ever gone.
    furthest: Vec<LogIndex>,
    /// The end of each node's log when it last accepted a change. The change then seals the open
    /// batch, which no other member can have.
    ends_at_change: Vec<LogIndex>,
}

impl Members {
    pub fn new(nodes: usize) -> Members {
        Members { furthest: vec![LogIndex(0); nodes], ends_at_change: vec![LogIndex(0); nodes] }
    }

    /// Records that a leader whose log had this end has accepted a change.
    pub fn accepts_change(&mut self, place: Place, end: LogIndex) {
        self.ends_at_change[place] = end;
    }

    /// A node has the log up to here.
    pub fn has(&mut self, place: Place, last: LogIndex) {
        self.furthest[place] = self.furthest[place].max(last);
    }

    /// Checks a leader's new batch. A membership change affects at most one voter, follows the
    /// commit of the previous change and of an entry of this term, and promotes no lagging node.
    pub fn changes(&self, place: Place, batch: &Batch, log: &LogImage, ledger: &Ledger) -> Checked {
        let (Some(list), Some((index, before))) = (list_in(batch), log.list()) else {
            return Ok(());
        };
        let (header, ids) = (batch.header(), |list: &MemberList| -> Vec<NodeId> {
            list.voters().map(|voter| voter.id).collect()
        });
        ensure(*index <= ledger.end(), "one change of the members at a time", || {
            format!("n{} makes {header:?} while that of index {index} is open", place + 1)
        })?;
        ensure(ledger.has_committed_in(header.term), "a change follows an own entry", || {
            format!("n{} makes {header:?}, and nothing of that term is committed", place + 1)
        })?;
        let (old, new) = (ids(before), ids(&list));
        let gone = old.iter().filter(|id| !new.contains(id)).count();
        let come: Vec<NodeId> = new.iter().copied().filter(|id| !old.contains(id)).collect();
        ensure(gone + come.len() <= 1, "one voter changes at a time", || {
            format!("n{} makes {new:?} of the voters {old:?}", place + 1)
        })?;
        for id in come {
            let (has, end) = (self.furthest[place_of(id)], self.ends_at_change[place]);
            ensure(has.0 + PROMOTION_LAG_MAX >= end.0, "new voters have the log", || {
                format!("n{id} becomes a voter with {has} of {end}")
            })?;
        }
        Ok(())
    }
}

/// The list in force is the last one in the log, committed or not.
pub fn is_the_last(place: Place, index: LogIndex, list: &MemberList, log: &LogImage) -> Checked {
    // A joining node uses its configured list until its log has one.
    let Some((last_index, last)) = log.list() else { return Ok(()) };
    ensure((*last_index, last) == (index, list), "the last list in the log is in force", || {
        format!("n{} uses the list of index {index}, its log has one at {last_index}", place + 1)
    })
}
