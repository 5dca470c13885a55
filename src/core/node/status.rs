//! Getters for the status of a node.

use kvorum_protocol::{LogIndex, NodeId, Term};
use kvorum_state::State;
use kvorum_state::sessions::Sessions;
use kvorum_state::store::Store;

use crate::node::Node;
use crate::node::config::NodeConfig;
use crate::raft::{Raft, RaftRole};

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
        let RaftRole::Leader { first_index } = self.raft.election().role() else { return false };
        first_index <= self.applied()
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
        self.raft.log().applied()
    }

    /// Returns the counts of writes in flight.
    #[inline]
    #[must_use]
    pub fn writers(&self) -> Writers {
        let (open, open_bytes) = (self.raft.log().open_entries(), self.raft.log().open_bytes());
        Writers { waiting: self.pending.writes.count(), open, open_bytes }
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
            role: self.raft.election().role(),
            term: self.raft.term(),
            leader: self.raft.leader(),
            committed: self.raft.log().committed(),
            applied: self.raft.log().applied(),
            last: self.raft.log().end().index,
            durable: self.raft.log().durable(),
            keys: self.state.store.keys(),
            sessions: self.state.sessions.len(),
            memory_bytes: self.state.bytes(),
            ended: self.state.ended,
            evicted: self.state.evicted,
            reads_found: self.read_counts.hits,
            reads_missed: self.read_counts.misses,
        }
    }

    /// Returns the node's Raft state.
    #[inline]
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the node's Raft state, for the events that concern nothing else.
    #[inline]
    pub fn raft_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }
}
