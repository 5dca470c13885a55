//! The deterministic core of a node, without sockets, files, clocks, threads or global randomness.
//!
//! Internal crate, no stable API. The server and the simulator drive the same [`Node`]. The code
//! that drives it and performs its I/O is called the shell.
//!
//! # Modules
//! Each module uses only those listed before it.
//! - [`conditions`]: the table of a member's lasting problems.
//! - `raft`: [`Raft`], with the log, elections, replication, membership and [`Health`].
//! - `replicated`: the [`ReplicatedState`], which joins Raft with the applied [`state`], and its
//!   [`limits`].
//! - `duties`: expiry, eviction, compaction and state hash checks.
//! - [`shards`]: the leader's work in a sharded store, such as moving slots.
//! - `requests`: client requests, from admission to reply, and their forwarding.
//! - `recovery`: rebuilds the state from a snapshot and the log.
//! - `node`: the [`Node`], which composes all of these and produces the [`Output`].
//!
//! # The path of a SET
//! 1. [`Node::write_as`] admits the command (`requests/writes.rs`): it assigns an index in the open
//!    batch of the log and queues the pending write.
//! 2. Once per turn, [`Node::seal`] closes the batch into a WAL record and sends the same bytes to
//!    the other members (`raft/leading.rs`).
//! 3. On each follower, [`Node::receive`] appends the batch to the log (`raft/following.rs`). The
//!    follower acknowledges it once it is durable.
//! 4. The shell reports that the local record is synced.
//! 5. [`Node::poll`] commits the entries that are durable on a majority (`raft::quorum`), applies
//!    them ([`state::apply`]) and replies. A retried write is found in the
//!    [`sessions`](state::sessions) and answered without being applied again.
//!
//! # The path of a GET
//! [`Node::read`] (`requests/reads.rs`) replies from the store immediately on a single node or with
//! R = 1. A cluster's leader also reads immediately, but holds the reply until it has confirmed
//! its leadership. A follower requests a read index and waits until it has applied it, unless a
//! grant lets it answer by itself (`requests/local_reads.rs`).
//!
//! # Snapshots
//! A snapshot of the state at one index is written while later entries are applied.
//! [`snapshot`] describes the snapshot point, and [`Store::walk`](state::store::Store::walk)
//! returns the keys as of that point, one slice at a time.
//!
//! # The turn
//! A turn is one iteration of the event loop, whose order `src/replica/turn.rs` defines. The shell
//! executes the [`Output`] after each call. The core never outputs an action that must still wait.

mod capacity;
pub mod conditions;
mod config;
pub mod delays;
mod duties;
mod node;
mod options;
mod output;
mod raft;
pub mod rebuild;
mod recovery;
mod refusal;
mod replicated;
mod requests;
mod salvage;
mod sampling;
pub mod search;
pub mod shards;
pub mod snapshot;
mod time;

pub use config::{Evict, MemoryPool, NodeConfig};
pub use duties::hash_check::Disagreement;
pub use kvorum_etcd as etcd;
pub use kvorum_state as state;
pub use node::{
    ClientEvents, ClusterEvents, HostEvents, Node, NodeStatus, SettingEvents, Shortcuts,
    StorageEvents, Writers,
};
pub use options::{DryRunOutcome, Options, ReadContext, ReadOutcome, WriteOutcome};
pub use output::{Answer, Output, Reply, ReplyTo, TimedRequest};
pub use raft::{
    Ballot, ChangeRefusal, ClockJump, ClusterEvent, Coverage, DirtyFlag, Election, EntryId,
    EventKind, EventReason, Fetch, Formation, Health, HealthReport, Keepalive, Leadership, LogEnd,
    MemberProgress, NextSegment, RECORD_OVERHEAD_BYTES, Raft, RaftRole, ReadLease, Record,
    SnapshotFetch, SnapshotPart, SyncSetting, SyncState, TermCrcs, TransferError, Violation,
    majority, reached_by,
};
pub use recovery::{Recovery, ReplayError};
pub use refusal::{DocumentBound, Refusal};
pub use replicated::{ReplicatedState, SnapshotWalk, Versions, limits};
pub use requests::admission::AdmissionState;
pub use requests::authorization::{Authentication, Principal, UndecidedUsers};
pub use requests::local_reads::{FollowerRead, ReadPath, ReadPaths, ReadScope};
pub use requests::replica_wait::Wait;
pub use requests::runs::Run;
pub use salvage::SalvagedState;
pub use sampling::Sampling;
pub use shards::{Lane, StepRequest};
pub use snapshot::SnapshotHead;
pub use state::sessions::SessionBounds;
pub use time::{Instant, Now};
