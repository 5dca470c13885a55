//! Rebuilds a group that has lost its majority, from the member with the latest log.
//!
//! Raft has no rule for this. The member restarts, and writes a snapshot of its whole log with
//! another member list, and with a far higher term and index. That file is the only commit point:
//! a crash leaves the old group or the new one. The remaining members install it like any snapshot.
//!
//! The lost members cannot return as a second group:
//!
//! - each remaining member rejects them, by their id or their term, which they record on disk;
//! - the other groups of a store know the new term, which [suspends](crate::shards) them;
//! - the root replaces the secret, so no group accepts their steps.
//!
//! The log may lack the last steps of a move. So a group of a store serves no slot until the
//! operator's command has [reconciled](crate::shards::Scope::Rebuilt) it with the others.

use std::fmt;

use kvorum_protocol::peer::TERMS_PER_GENERATION;
use kvorum_protocol::{ClusterId, LogIndex, MemberList, NodeId, Term};
use kvorum_state::store::VERSION_END;
use kvorum_state::store::extension::mark_rebuilt;

use crate::node::Node;
use crate::raft::LogEnd;
use crate::recovery::Recovery;
use crate::salvage::SalvagedState;

pub use kvorum_protocol::peer::generation;

/// The versions that a group skips after it may have lost entries, so that it repeats no fencing
/// token. Each log entry takes one version, so this covers 11 days at a million writes a second.
pub const VERSION_MARGIN: u64 = 1_000_000_000_000;

/// The rebuild that an operator has confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The group's cluster id.
    pub cluster: ClusterId,
    /// The end of the member's log.
    pub last: LogIndex,
    /// The members to remove, including those that the log does not list yet.
    pub lost: Vec<NodeId>,
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{}", self.cluster.0, self.last)?;
        self.lost.iter().try_for_each(|id| write!(f, ",{id}"))
    }
}

impl Order {
    /// Reads the text that [`Display`](fmt::Display) writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Order> {
        let mut words = text.split(',');
        let (cluster, last) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let ids = words.map(|word| word.parse().ok().filter(|id| *id > 0).map(NodeId));
        let lost = ids.collect::<Option<_>>()?;
        Some(Order { cluster: ClusterId(cluster), last: LogIndex(last), lost })
    }

    /// Returns the new member list, if a running node may execute the order.
    ///
    /// # Errors
    /// The reason why it must not.
    pub fn check(&self, cluster: ClusterId, node: &Node) -> Result<MemberList, &'static str> {
        let (log, voters) = (node.raft().log(), node.raft().voters());
        let lost_voters = voters.iter().filter(|id| self.lost.contains(id)).count();
        let is_awaited =
            node.raft().sync_state().awaited_voters().iter().any(|id| self.lost.contains(id));
        if node.leader().is_some() || 2 * lost_voters < voters.len() && !is_awaited {
            return Err("the group has a majority");
        }
        if (cluster, log.end().index) != (self.cluster, self.last) || log.is_loading() {
            return Err("the log has changed since the plan; run the command again");
        }
        if self.last.0 >= VERSION_END.0 / 2 {
            return Err("the version counter would run out; use kvorum restore");
        }
        if node.store().slots.is_sharded() && !node.state().metadata.rules().rebuilds_groups {
            return Err("the group is below cluster version 10; use kvorum restore");
        }
        let members = node.members().rebuilt(node.config().id, &self.lost);
        members.ok_or("this node has not joined its group yet; stop it, and run the command again")
    }

    /// Returns the contents of the snapshot with which node `own` rebuilds its group, or `None` if
    /// its log is not that of the order.
    #[must_use]
    pub fn execute(&self, own: NodeId, recovery: Recovery) -> Option<SalvagedState> {
        let members = recovery.members().filter(|_| recovery.last_index() == self.last)?;
        let (members, term) = (members.rebuilt(own, &self.lost)?, recovery.term());
        let mut remains = recovery.into_remains(members);
        let SalvagedState { head, state, .. } = &mut remains;
        let term = Term((generation(term.max(head.end.term).0) + 1) * TERMS_PER_GENERATION);
        head.terms.push((head.end.index.next(), term));
        head.end = LogEnd { index: LogIndex(head.end.index.0 + VERSION_MARGIN), term, ..head.end };
        head.members_index = head.end.index;
        mark_rebuilt(&mut state.store);
        remains.advance_etcd_revision(VERSION_MARGIN);
        Some(remains)
    }
}
