//! The pure core: what a node is, without sockets, files, clocks, threads or chance. The server
//! and the simulator drive the same [`Node`].
//!
//! # The rooms
//! - `node`: the [`Node`] itself: what goes in, its turn, what comes out ([`Output`]).
//! - [`raft`]: the log, elections, replication, members; whether all have the same state.
//! - [`waiting`]: requests, from their admission to their answer.
//! - [`state`]: the keys and the sessions, and how entries change them.
//! - [`recovery`]: from what the disk holds to a node.
//!
//! # The path of a SET
//! 1. [`Node::write`] (`waiting/writes.rs`) admits the command: an index in the open batch of the
//!    [`log`](raft::log), and a place among the writes that wait.
//! 2. [`Node::seal`] closes the batch, once a turn, into a record for the disk, and sends the same
//!    bytes to the other members (`raft/leading.rs`).
//! 3. There [`Node::receive`] appends it to the log (`raft/following.rs`), and acknowledges it
//!    when it is durable.
//! 4. [`Node::durable`] says that the record survives a power cut here.
//! 5. [`Node::poll`] decides by the durable marks of a majority ([`raft::quorum`]), executes the
//!    entries ([`state::apply`]), and answers. A write that was sent twice is found in the
//!    [`sessions`](state::sessions) and answered without being applied again.
//!
//! # The path of a GET
//! [`Node::read`] (`waiting/reads.rs`) answers from the store at once if this node is alone, or
//! R = 1. The leader of others takes the answer at once too, and holds it back until a round of
//! heartbeats has shown that it still leads. A node that does not lead asks for the index that it
//! must have applied, and waits for that.
//!
//! # Snapshots
//! The state of one index goes to the disk while later entries change it: [`state::snapshot`] says
//! what was cut, and [`Store::walk`](state::store::Store::walk) hands out the keys as they were
//! then, a slice at a time.
//!
//! # The turn
//! The shell tells what has become durable and what other members say, calls `tick` and `poll`,
//! then `write` and `read` for everything that came in, then `poll` again in a cluster and `seal`,
//! and does what the [`Output`] says each time. The core never says what must still wait.

pub mod node;
pub mod output;
pub mod raft;
pub mod recovery;
pub mod remains;
pub mod sampling;
pub mod seeded;
pub mod state;
pub mod time;
pub mod values;
pub mod waiting;

pub use node::{
    Asker, MemberProgress, Node, NodeConfig, NodeStatus, Options, ReadOutcome, TransferError,
    Violation, WriteOutcome, Writers,
};
pub use output::{
    Answer, Fetch, Output, Record, Refusal, Reply, ReplyTo, SnapshotFetch, SnapshotPart,
};
pub use raft::audit::Disagreement;
pub use raft::clock::ClockJump;
pub use raft::keepalive::Keepalive;
pub use raft::member_changes::ChangeRefusal;
pub use raft::room::{NextSegment, RECORD_OVERHEAD_BYTES};
pub use recovery::{Recovery, ReplayError};
pub use state::sessions::SessionBounds;
pub use state::snapshot::SnapshotHead;
pub use time::{Instant, Now};
pub use waiting::copies::Wait;
