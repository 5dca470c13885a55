//! A node's status and statistics, independent of the client protocol.

use crate::types::{ClusterId, LogIndex, NodeId, Quorum, Term};

/// A node's current Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// The leader of its term.
    Leader,
    /// A voter that follows, or looks for, a leader.
    Follower,
    /// A voter that stands for election.
    Candidate,
    /// A replica without a vote.
    Learner,
}

impl NodeRole {
    /// As the text protocol's STATUS prints it.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            NodeRole::Leader => "leader",
            NodeRole::Follower => "follower",
            NodeRole::Candidate => "candidate",
            NodeRole::Learner => "learner",
        }
    }
}

/// The node's view of the cluster, and its log positions.
#[derive(Clone, Copy, Debug)]
pub struct ClusterFacts<'a> {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// This node.
    pub node_id: NodeId,
    /// Its role.
    pub role: NodeRole,
    /// The current term.
    pub term: Term,
    /// The leader of the term, when it is known; this node itself when it leads.
    pub leader: Option<LeaderFacts<'a>>,
    /// The commit index.
    pub commit: LogIndex,
    /// The last entry applied to the store.
    pub applied: LogIndex,
    /// The last entry of the log.
    pub last: LogIndex,
    /// The last entry that is durable here.
    pub durable: LogIndex,
    /// All voters, this node included.
    pub voters: &'a [NodeId],
    /// All learners.
    pub learners: &'a [NodeId],
    /// The nodes that replicate from this one; empty unless it is the leader.
    pub replicas: &'a [ReplicaFacts<'a>],
    /// W of connections that did not choose one.
    pub write_quorum: Quorum,
    /// R of connections that did not choose one.
    pub read_quorum: Quorum,
    /// The settings that relax a default guarantee: any of `w`, `r` and `fsync`.
    pub relaxed: &'a [&'a str],
}

/// The leader, as another node sees it.
#[derive(Clone, Copy, Debug)]
pub struct LeaderFacts<'a> {
    /// Its node id.
    pub node_id: NodeId,
    /// Its client address, `host:port`.
    pub address: &'a str,
    /// Whether there is a connection to it.
    pub connected: bool,
    /// Seconds since its last message.
    pub silent_s: u64,
}

/// A node that replicates from this leader.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaFacts<'a> {
    /// Its client address, `host:port`.
    pub address: &'a str,
    /// The last entry that it holds durably.
    pub durable: LogIndex,
    /// Whether there is a connection to it.
    pub connected: bool,
    /// Seconds since it last acknowledged anything.
    pub silent_s: u64,
}

/// The process.
#[derive(Clone, Copy, Debug)]
pub struct ServerFacts<'a> {
    /// The version of kvorum.
    pub version: &'a str,
    /// 40 hexadecimal digits, drawn when the process starts.
    pub run_id: &'a str,
    /// The process id.
    pub process_id: u32,
    /// The client port.
    pub tcp_port: u16,
    /// Microseconds since 1970, by the wall clock.
    pub unix_time_us: u64,
    /// Seconds since the process started.
    pub uptime_s: u64,
    /// The fsync policy.
    pub fsync: Fsync,
    /// The data directory.
    pub data_dir: &'a str,
    /// `--connections-max`.
    pub connections_max: usize,
    /// `--memory-max`, in bytes.
    pub memory_max: Option<u64>,
    /// The `maxmemory-policy` name.
    pub memory_policy: &'a str,
    /// `--value-bytes-max`.
    pub value_bytes_max: usize,
    /// Whether the node is still replaying its log. Until then it serves only this status.
    pub loading: bool,
    /// The zone of its machine.
    pub zone: Option<&'a str>,
}

/// The fsync policy, which decides when a write counts as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// After fdatasync.
    Always,
    /// fdatasync comes at this interval, in milliseconds. 0 is `--fsync replicated`.
    EveryMs(u64),
    /// Left to the operating system.
    Never,
}

/// Counters since the process started, and sizes now.
#[derive(Clone, Copy, Debug, Default)]
pub struct StatsFacts {
    /// Keys in the store.
    pub keys: u64,
    /// Sessions of clients in the state.
    pub sessions: u64,
    /// Bytes that the store and the buffers use.
    pub used_memory: u64,
    /// The part of `used_memory` that the buffers of connections use.
    pub buffer_memory: u64,
    /// Large collections that are removed and not freed yet.
    pub lazy_free_pending: u64,
    /// Large collections that have been freed in slices.
    pub lazy_freed: u64,
    /// Scripts in the script cache.
    pub cached_scripts: u64,
    /// The peak of `used_memory`.
    pub used_memory_peak: u64,
    /// Resident set size, in bytes.
    pub resident_memory: u64,
    /// Connections open, of all client protocols.
    pub connected_clients: u64,
    /// Connections accepted.
    pub connections_total: u64,
    /// Connections refused over `--connections-max`.
    pub connections_rejected: u64,
    /// Requests executed.
    pub commands_total: u64,
    /// The recent rate of requests per second.
    pub commands_per_second: u64,
    /// Bytes received from clients.
    pub input_bytes_total: u64,
    /// Bytes sent to clients.
    pub output_bytes_total: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys removed by expiry.
    pub expired: u64,
    /// Keys evicted.
    pub evicted: u64,
    /// Channels with subscribers.
    pub channels: u64,
    /// Patterns with subscribers.
    pub patterns: u64,
    /// Shard channels with subscribers.
    pub shard_channels: u64,
    /// Commands that wait for an element, or for the end of `CLIENT PAUSE`.
    pub blocked_clients: u64,
    /// Connections with client-side cache tracking enabled.
    pub tracking_clients: u64,
    /// Keys in the tracking table.
    pub tracked_keys: u64,
    /// Pairs of a tracked key and a connection that has read it.
    pub tracked_items: u64,
    /// Distinct prefixes of the connections that track in broadcast mode.
    pub tracked_prefixes: u64,
    /// Status of the node's own snapshots.
    pub snapshots: SnapshotFacts,
    /// CPU time in user mode, in microseconds.
    pub cpu_user_us: u64,
    /// CPU time in the kernel, in microseconds.
    pub cpu_system_us: u64,
}

/// The snapshots of a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotFacts {
    /// The last entry that the newest one on the disk covers; 0 without one.
    pub index: LogIndex,
    /// Whether one is being made, or is about to be.
    pub in_progress: bool,
    /// The Unix time in seconds of the last snapshot, or of the process start if there has been
    /// none since.
    pub saved_at_s: u64,
    /// Whether the last attempt failed.
    pub has_failed: bool,
}
