//! Getters for the status of a node.

use std::time::Duration;

use kvorum_etcd::View;
use kvorum_protocol::{LogIndex, NodeId, Term};
use kvorum_state::State;
use kvorum_state::store::Store;

use crate::config::NodeConfig;
use crate::node::Node;
use crate::raft::{Raft, RaftRole};
use crate::replicated::ReplicatedState;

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
        self.replicated.raft.leader()
    }

    /// Returns the time since the state was current, apart from the delay of a heartbeat. If the
    /// node has not caught up since its start, that is the age of its last entry.
    #[must_use]
    pub fn data_age(&self) -> Duration {
        let of_last_entry = || self.state().read_time.0.saturating_sub(self.store().time().0);
        self.raft().state_age().unwrap_or_else(|| Duration::from_millis(of_last_entry()))
    }

    /// The keys of the state, for prefetching and for counting them.
    #[inline]
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.replicated.state.store
    }

    /// Returns the state machine.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.replicated.state
    }

    /// Whether this node is the leader, ready or not.
    #[inline]
    #[must_use]
    pub fn leads(&self) -> bool {
        self.replicated.raft.is_leader()
    }

    /// Returns the counts of writes in flight.
    #[inline]
    #[must_use]
    pub fn writers(&self) -> Writers {
        let (open, open_bytes) =
            (self.replicated.raft.log().open_entries(), self.replicated.raft.log().open_bytes());
        Writers { waiting: self.requests.writes.count(), open, open_bytes }
    }

    /// Whether no write can proceed before another member's acknowledgement, even if the local log
    /// becomes durable.
    #[must_use]
    pub fn awaits_only_acks(&self) -> bool {
        let raft = &self.replicated.raft;
        raft.sync_state().awaits_first_ack()
            && !raft.has_records()
            && self.requests.writes.first_other().is_none()
    }

    /// Returns the configuration.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.replicated.config
    }

    /// The figures that STATUS and INFO show.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        NodeStatus {
            role: self.replicated.raft.election().role(),
            term: self.replicated.raft.term(),
            leader: self.replicated.raft.leader(),
            committed: self.replicated.raft.log().committed(),
            applied: self.replicated.raft.log().applied(),
            last: self.replicated.raft.log().end().index,
            durable: self.replicated.raft.log().durable(),
            keys: self.replicated.state.store.keys(),
            sessions: self.replicated.state.sessions.len(),
            memory_bytes: self.replicated.state.bytes(),
            ended: self.replicated.state.ended,
            evicted: self.replicated.state.evicted,
            reads_found: self.replicated.read_counts.hits.get(),
            reads_missed: self.replicated.read_counts.misses.get(),
        }
    }

    /// Returns the node's Raft state.
    #[inline]
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.replicated.raft
    }

    /// Returns the etcd keyspace as far as it is applied, or `None` while a snapshot is loaded.
    #[inline]
    #[must_use]
    pub fn etcd(&self) -> Option<View<'_>> {
        self.replicated.etcd()
    }

    /// Returns the cluster version that is in effect.
    #[must_use]
    #[inline]
    pub fn cluster_version(&self) -> u16 {
        self.replicated.cluster_version()
    }

    /// Whether this node is the leader and has applied the first entry of its term.
    #[must_use]
    #[inline]
    pub fn is_ready(&self) -> bool {
        self.replicated.is_ready()
    }

    /// Returns the index of the last applied entry.
    #[inline]
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.replicated.applied()
    }

    /// Returns the replicated state machine.
    #[inline]
    #[must_use]
    pub fn replicated(&self) -> &ReplicatedState {
        &self.replicated
    }
}
