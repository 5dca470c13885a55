//! What a node tells of itself, beside messages and records.

use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::core::node::{Node, NodeConfig};
use crate::core::raft::RaftRole;
use crate::core::state::State;
use crate::core::state::sessions::Sessions;
use crate::core::state::store::Store;
use crate::core::time::Instant;

/// How far a leader knows another member to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// Who.
    pub id: NodeId,
    /// Up to here its log is this node's.
    pub matched: LogIndex,
    /// Up to here that is durable.
    pub durable: LogIndex,
    /// When it was heard last.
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
    /// Index of the last decided entry.
    pub committed: LogIndex,
    /// Index of the last entry in the state.
    pub applied: LogIndex,
    /// Index of the last entry in the log.
    pub last: LogIndex,
    /// Index of the last entry that survives a power cut here.
    pub durable: LogIndex,
    /// How many keys there are.
    pub keys: usize,
    /// How many sessions there are.
    pub sessions: usize,
    /// Bytes of keys, values, table and sessions.
    pub memory_bytes: usize,
    /// How many keys were removed since the start because they had ended.
    pub ended: u64,
    /// How many made room for others.
    pub evicted: u64,
    /// GETs that found their key, and that did not.
    pub reads_found: u64,
    /// See `reads_found`.
    pub reads_missed: u64,
}

/// The writes that are on their way through a leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Writers {
    /// How many wait for their answer.
    pub waiting: usize,
    /// Entries in the open batch.
    pub open: usize,
    /// Their bytes.
    pub open_bytes: usize,
}

impl Node {
    /// Who leads, as far as this node knows.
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

    /// What the applied entries have made.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Whether the node leads, and its state is that of the log it found.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let RaftRole::Leader { first_index } = self.raft.role() else { return false };
        first_index <= self.applied()
    }

    /// The last entry that was here before a repair, as long as it is not durable here again; 0
    /// otherwise. Others may count on everything up to it.
    #[must_use]
    pub fn lost_until(&self) -> LogIndex {
        let claim = self.log.durable_claim();
        if claim.index == self.log.durable() { LogIndex(0) } else { claim.index }
    }

    /// Whether it leads, ready or not.
    #[inline]
    #[must_use]
    pub fn leads(&self) -> bool {
        self.raft.is_leader()
    }

    /// Index of the last entry in the state.
    #[inline]
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.log.applied()
    }

    /// The writes that are on their way.
    #[inline]
    #[must_use]
    pub fn writers(&self) -> Writers {
        let (open, open_bytes) = (self.log.open_entries(), self.log.open_bytes());
        Writers { waiting: self.writes.count(), open, open_bytes }
    }

    /// How far the others are; nobody unless this node leads.
    pub fn progress(&self) -> impl Iterator<Item = MemberProgress> {
        self.leading.iter().flat_map(|leading| leading.members.iter()).map(|member| {
            MemberProgress {
                id: member.id,
                matched: member.matched,
                durable: member.durable,
                heard_at: member.heard_at,
            }
        })
    }

    /// The voters, in the order of their ids.
    #[must_use]
    pub fn voters(&self) -> &[NodeId] {
        self.raft.voters()
    }

    /// What the node was told.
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
            reads_found: self.reads_found,
            reads_missed: self.reads_missed,
        }
    }
}
