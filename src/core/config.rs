//! The configuration of a node.

use std::time::Duration;

use kvorum_commands::DatabaseLimits;
pub use kvorum_commands::EvictionPolicy as Evict;
use kvorum_protocol::{MemberList, NodeId, Quorum};

use crate::raft::{RaftConfig, SyncSetting, UNSYNCED_ENTRIES_MAX};

/// See [`NodeConfig::promotion_lag_max`]. Under load, even a healthy member lags by a few thousand
/// entries.
const PROMOTION_LAG_MAX: u64 = 16_384;

/// Encoding or applying a piece of small keys takes about half a millisecond.
const PIECE_BYTES: usize = 128 << 10;

/// The default of `--history-bytes`.
const HISTORY_BYTES_DEFAULT: usize = 32 << 20;

/// The watch history uses at most the memory limit divided by this.
const HISTORY_PART: u64 = 16;

/// Lets a busy cluster compare state hashes every second, at negligible cost.
pub const CHECKPOINT_ENTRIES: u64 = 4096;

/// A few milliseconds of work, which is short compared with the heartbeat interval.
const SLICE_STEPS: u64 = 250_000;

/// A memory limit that a node shares with members of other groups.
#[derive(Clone, Debug)]
pub struct MemoryPool {
    /// The limit of all of them together.
    pub total: u64,
    /// This node's usual part of it. Unlike its limit, this rarely changes.
    pub share: u64,
    /// Their groups.
    pub groups: Vec<u32>,
}

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This node.
    pub id: NodeId,
    /// The initial members, including this node. They become the first entry of an empty log; after
    /// that, the log determines membership.
    pub members: MemberList,
    /// Joins an existing cluster instead of bootstrapping an empty log.
    pub joins: bool,
    /// Lets a majority of voters with empty logs elect a leader, without waiting for the others.
    pub bootstraps_with_majority: bool,
    /// The cluster version does not rise above this one while this node is a member.
    pub held_version: Option<u16>,
    /// Default write quorum (W).
    pub write_quorum: Quorum,
    /// Default read quorum (R).
    pub read_quorum: Quorum,
    /// Default time that a request may wait for its quorum.
    pub quorum_timeout: Duration,
    /// Bytes of keys, values, table and sessions beyond which writes are refused.
    pub memory_max: Option<u64>,
    /// The pool of which `memory_max` is the part that is available now, if any.
    pub memory_pool: Option<MemoryPool>,
    /// This process's share of the memory of its container or host.
    pub physical_bytes: u64,
    /// The policy for evicting keys at the memory limit.
    pub evict: Evict,
    /// The limits and policies of single databases.
    pub database_limits: DatabaseLimits,
    /// Maximum size of the watch history in bytes.
    pub history_bytes: usize,
    /// Maximum age of the watch history, in log time.
    pub history_ms: Option<u64>,
    /// The age at which the history of the etcd keyspace is compacted. [`Duration::MAX`] selects
    /// compaction by size instead. `None` also switches off compaction under memory pressure.
    pub etcd_retention: Option<Duration>,
    /// The size at which that history is compacted, if it has no retention by age.
    pub etcd_history_bytes_max: u64,
    /// Bytes of applied batches that stay in memory for members that lag a little.
    pub log_cache_bytes: usize,
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// A follower starts an election after a random time of one to two times this without a message
    /// from the leader.
    pub election_timeout: Duration,
    /// Initial delay before unacknowledged entries are resent; it grows with each retry. Messages
    /// are only lost when a connection breaks, which is reported immediately, so this can be long.
    /// Slow links require that.
    pub resend_timeout: Duration,
    /// The duration of the read lease, if this member requests and promises one.
    pub read_lease: Option<Duration>,
    /// When the member syncs its log, and whether it confirms entries before that.
    pub fsync: SyncSetting,
    /// The most committed entries that no majority has synced. It must be equal on all members.
    pub unsynced_entries_max: u32,
    /// A learner that lags by more entries is not promoted, because it could delay commits.
    pub promotion_lag_max: u64,
    /// The state hash is recorded at indexes that are multiples of this. It must be equal on all
    /// nodes, or their hashes cannot be compared.
    pub checkpoint_entries: u64,
    /// Applying pauses until the next tick after this many script steps.
    pub slice_steps: u64,
    /// The size of the pieces in which a move sends its keys.
    pub piece_bytes: usize,
    /// Seed of the random number generator.
    pub seed: u64,
}

impl NodeConfig {
    /// The defaults of the command line, for tests and benchmarks.
    #[must_use]
    pub fn new(id: NodeId, members: MemberList) -> NodeConfig {
        NodeConfig {
            id,
            members,
            joins: false,
            bootstraps_with_majority: false,
            held_version: None,
            write_quorum: Quorum::Majority,
            read_quorum: Quorum::Majority,
            quorum_timeout: Duration::from_secs(5),
            memory_max: None,
            memory_pool: None,
            physical_bytes: u64::MAX,
            evict: Evict::None,
            database_limits: DatabaseLimits::default(),
            history_bytes: HISTORY_BYTES_DEFAULT,
            history_ms: None,
            etcd_retention: Some(Duration::MAX),
            etcd_history_bytes_max: 1 << 30,
            log_cache_bytes: HISTORY_BYTES_DEFAULT,
            heartbeat: Duration::from_millis(50),
            election_timeout: Duration::from_millis(300),
            resend_timeout: Duration::from_secs(10),
            read_lease: None,
            fsync: SyncSetting::default(),
            unsynced_entries_max: UNSYNCED_ENTRIES_MAX,
            promotion_lag_max: PROMOTION_LAG_MAX,
            checkpoint_entries: CHECKPOINT_ENTRIES,
            slice_steps: SLICE_STEPS,
            piece_bytes: PIECE_BYTES,
            seed: 1,
        }
    }

    /// Returns the settings of Raft.
    pub(crate) fn for_raft(&self) -> RaftConfig {
        RaftConfig {
            id: self.id,
            bootstraps_with_majority: self.bootstraps_with_majority,
            heartbeat: self.heartbeat,
            election_timeout: self.election_timeout,
            resend_timeout: self.resend_timeout,
            read_lease: self.read_lease,
            fsync: self.fsync,
            unsynced_entries_max: self.unsynced_entries_max,
            request_timeout: self.quorum_timeout,
            promotion_lag_max: self.promotion_lag_max,
            log_cache_bytes: self.log_cache_bytes,
            seed: self.seed,
            quorums: [self.write_quorum, self.read_quorum],
        }
    }

    /// Returns the memory from which the sizes of the histories and the usage table derive.
    pub(crate) fn memory_share(&self) -> Option<u64> {
        self.memory_pool.as_ref().map(|pool| pool.share).or(self.memory_max)
    }

    /// Returns the most memory that the node can get.
    #[must_use]
    pub fn memory_total(&self) -> Option<u64> {
        self.memory_pool.as_ref().map(|pool| pool.total).or(self.memory_max)
    }

    /// Whether the eviction policy may remove any key.
    #[must_use]
    pub fn evicts_any(&self) -> bool {
        let own = self.database_limits.iter().map(|(_, limit)| limit.policy);
        own.chain([self.evict]).all(Evict::evicts_any)
    }

    /// Returns the limit within which slots from the group `source` must fit. In a pool, that group
    /// or eviction may free the memory for them.
    pub(crate) fn memory_for_move(&self, source: u32) -> Option<u64> {
        let is_freed = self.evicts_any()
            || self.memory_pool.as_ref().is_some_and(|pool| pool.groups.contains(&source));
        if is_freed { self.memory_total() } else { self.memory_max }
    }

    /// Returns the size limit of the watch history, reduced under a memory limit in favour of keys.
    pub(super) fn history_bytes_max(&self) -> usize {
        let part = self.memory_share().map_or(u64::MAX, |max| max / HISTORY_PART);
        usize::try_from(part).unwrap_or(usize::MAX).min(self.history_bytes)
    }

    /// Returns the read quorum of barriers, which are never local.
    #[must_use]
    pub fn barrier_quorum(&self) -> Quorum {
        match self.read_quorum {
            Quorum::Count(1) => Quorum::Majority,
            quorum => quorum,
        }
    }

    /// Returns the initial retry timeout of a query.
    pub(crate) fn query_timeout(&self) -> Duration {
        self.heartbeat * 3
    }
}
