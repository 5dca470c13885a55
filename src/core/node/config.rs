//! What a node is told once.

use std::time::Duration;

use kvorum_protocol::{MemberList, NodeId, Quorum};

use crate::core::waiting::eviction::Evict;

/// See [`NodeConfig::promotion_lag_max`]. Under load a member that keeps up lacks some thousand at
/// any moment.
const PROMOTION_LAG_MAX: u64 = 16_384;

/// The default of `--history-bytes`.
const HISTORY_BYTES_DEFAULT: usize = 32 << 20;

/// Of a limited memory the history takes at most this part.
const HISTORY_PART: u64 = 16;

/// Often enough for a busy cluster to compare its states every second, and too rarely to be felt.
pub const CHECKPOINT_ENTRIES: u64 = 4096;

/// A few milliseconds: little beside a heartbeat.
const SLICE_STEPS: u64 = 250_000;

/// How one node runs.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This node.
    pub id: NodeId,
    /// The members of the first boot, this node among them; written as the first entry of an empty
    /// log. Later the log says who is a member.
    pub members: MemberList,
    /// An empty log is left empty: its entries come from a cluster that has begun already.
    pub joins: bool,
    /// W of a write that does not say its own.
    pub write_quorum: Quorum,
    /// R of a read that does not say its own.
    pub read_quorum: Quorum,
    /// How long a request may wait for W or R unless it says its own.
    pub quorum_timeout: Duration,
    /// Bytes of keys, values, table and sessions beyond which writes are refused.
    pub memory_max: Option<u64>,
    /// Which keys make room instead.
    pub evict: Evict,
    /// Bytes of the last entries that are kept for those who watch keys.
    pub history_bytes: usize,
    /// What is older than this, by log time, is not kept for them.
    pub history_ms: Option<u64>,
    /// Bytes of applied batches that stay in memory for members that lag a little.
    pub log_cache_bytes: usize,
    /// How often a leader shows that it is alive.
    pub heartbeat: Duration,
    /// A follower that hears nothing stands for election after a random time of one to two of
    /// these.
    pub election_timeout: Duration,
    /// Entries that were sent and not acknowledged are sent again after this time, and after a
    /// longer one each time. A connection loses nothing unless it breaks, which is told at once:
    /// so this may be long, and has to be for slow links.
    pub resend_timeout: Duration,
    /// A learner that lacks more entries than these is not promoted: commits could have to wait for
    /// it.
    pub promotion_lag_max: u64,
    /// The hash of the state is noted at the indexes that are a multiple of this: the same on all
    /// nodes of a cluster, or they can not be compared.
    pub checkpoint_entries: u64,
    /// Applying pauses until the next tick when it has taken this many steps, as scripts count
    /// them.
    pub slice_steps: u64,
    /// For everything that is left to chance.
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
            write_quorum: Quorum::Majority,
            read_quorum: Quorum::Majority,
            quorum_timeout: Duration::from_secs(5),
            memory_max: None,
            evict: Evict::None,
            history_bytes: HISTORY_BYTES_DEFAULT,
            history_ms: None,
            log_cache_bytes: HISTORY_BYTES_DEFAULT,
            heartbeat: Duration::from_millis(50),
            election_timeout: Duration::from_millis(300),
            resend_timeout: Duration::from_secs(10),
            promotion_lag_max: PROMOTION_LAG_MAX,
            checkpoint_entries: CHECKPOINT_ENTRIES,
            slice_steps: SLICE_STEPS,
            seed: 1,
        }
    }
}

impl NodeConfig {
    /// What the history may take: keys come first where memory is limited.
    pub(super) fn history_bytes_max(&self) -> usize {
        let part = self.memory_max.map_or(u64::MAX, |max| max / HISTORY_PART);
        usize::try_from(part).unwrap_or(usize::MAX).min(self.history_bytes)
    }
}
