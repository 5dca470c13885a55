//! Getters for the status of a node.

use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::node::{Node, NodeConfig};
use crate::raft::RaftRole;
use crate::raft::log::LogEnd;
use crate::time::Instant;
use kvorum_state::State;
use kvorum_state::sessions::Sessions;
use kvorum_state::store::Store;

/// The leader's view of a member's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// The member.
    pub id: NodeId,
    /// The last index at which its log matches the leader's.
    pub matched: LogIndex,
    /// The last matching index that is durable on the member.
    pub durable: LogIndex,
    /// When its last message arrived.
    pub heard_at: Option<Instant>,
}

/// The figures that STATUS and INFO show.
#[derive(Clone, Copy, Debug)]
pub struct NodeStatus {
    /// Role in the current term.
    pub role: RaftRole,
    /// Current term.
    pub term: Term,
    /// Leader, as far as known.
    pub leader: Option<NodeId>,
    /// Index of the last committed entry.
    pub committed: LogIndex,
    /// Index of the last applied entry.
    pub applied: LogIndex,
    /// Index of the last entry in the log.
    pub last: LogIndex,
    /// Index of the last locally durable entry.
    pub durable: LogIndex,
    /// How many keys there are.
    pub keys: usize,
    /// How many sessions there are.
    pub sessions: usize,
    /// Bytes of keys, values, table and sessions.
    pub memory_bytes: usize,
    /// Number of keys expired since startup.
    pub ended: u64,
    /// Number of keys evicted since startup.
    pub evicted: u64,
    /// Number of GETs that found their key.
    pub reads_found: u64,
    /// Number of GETs that did not find their key.
    pub reads_missed: u64,
}

/// Counts the GETs that found their key, and those that did not.
#[derive(Default)]
pub(crate) struct ReadCounts {
    hits: u64,
    misses: u64,
}

impl ReadCounts {
    /// Counts one GET.
    #[inline(always)]
    pub(crate) fn count(&mut self, is_hit: bool) {
        self.hits += u64::from(is_hit);
        self.misses += u64::from(!is_hit);
    }
}

/// The writes in flight on a leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Writers {
    /// Number of writes awaiting a reply.
    pub waiting: usize,
    /// Entries in the open batch.
    pub open: usize,
    /// Their bytes.
    pub open_bytes: usize,
}

impl Node {
    /// Returns the leader, if known.
    #[inline]
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.leader()
    }

    /// Bytes of entries that are kept in memory.
    #[must_use]
    pub fn log_memory_bytes(&self) -> usize {
        self.log.memory_bytes()
    }

    /// The keys of the state, for prefetching and for counting them.
    #[inline]
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.state.store
    }

    /// The sessions of the state.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.state.sessions
    }

    /// Returns the state machine.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Whether this node is the leader and has applied the first entry of its term.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let RaftRole::Leader { first_index } = self.raft.role() else { return false };
        first_index <= self.applied()
    }

    /// Returns the last index held before a repair, or 0 once it is durable again. Other members
    /// may rely on all entries up to it.
    #[must_use]
    pub fn lost_until(&self) -> LogIndex {
        let claim = self.log.durable_claim();
        if claim.index == self.log.durable() { LogIndex(0) } else { claim.index }
    }

    /// Whether this node is the leader, ready or not.
    #[inline]
    #[must_use]
    pub fn leads(&self) -> bool {
        self.raft.is_leader()
    }

    /// Returns the index of the last applied entry.
    #[inline]
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.log.applied()
    }

    /// Returns the end of the last committed batch.
    #[must_use]
    pub fn committed_end(&self) -> LogEnd {
        *self.log.committed_end()
    }

    /// Returns the first index of each term among the committed entries that are not compacted.
    #[must_use]
    pub fn committed_terms(&self) -> Vec<(LogIndex, Term)> {
        self.log.terms().between(self.log.floor(), self.log.committed().next())
    }

    /// Returns the counts of writes in flight.
    #[inline]
    #[must_use]
    pub fn writers(&self) -> Writers {
        let (open, open_bytes) = (self.log.open_entries(), self.log.open_bytes());
        Writers { waiting: self.pending.writes.count(), open, open_bytes }
    }

    /// Returns the replication progress of the other members. Empty unless this node is the leader.
    pub fn progress(&self) -> impl Iterator<Item = MemberProgress> {
        self.leading.iter().flat_map(|leading| leading.members.iter()).map(|member| {
            MemberProgress {
                id: member.id,
                matched: member.matched,
                durable: member.durable,
                heard_at: member.last_contact,
            }
        })
    }

    /// The voters, in the order of their ids.
    #[must_use]
    pub fn voters(&self) -> &[NodeId] {
        self.raft.voters()
    }

    /// Returns the configuration.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// The figures that STATUS and INFO show.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        NodeStatus {
            role: self.raft.role(),
            term: self.raft.term(),
            leader: self.raft.leader(),
            committed: self.log.committed(),
            applied: self.log.applied(),
            last: self.log.end().index,
            durable: self.log.durable(),
            keys: self.state.store.keys(),
            sessions: self.state.sessions.len(),
            memory_bytes: self.state.bytes(),
            ended: self.state.ended,
            evicted: self.state.evicted,
            reads_found: self.read_counts.hits,
            reads_missed: self.read_counts.misses,
        }
    }
}
