//! The writes that change a group's [`Record`](super::Record).
//!
//! A step is the command `SHARD STEP envelope`. A piece is `SHARD PIECE envelope items`, which is
//! subject to the memory limit. The reply is a string, or a [`StepError`].

use std::fmt;

use prost::Message as _;

use super::map::Map;
use super::record::{Attempt, Move, Verdict};
use super::slots::SlotSet;
use crate::command::Call;

/// A step and its recipient.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Envelope {
    /// The id of the store. `Reserve` and `Join` ignore it.
    #[prost(uint64, tag = 1)]
    pub store: u64,
    /// The number of the receiving group. `Reserve` and `Join` ignore it.
    #[prost(uint32, tag = 2)]
    pub to: u32,
    /// An index of the sender's log. The step is applied only at a higher index.
    #[prost(uint64, tag = 3)]
    pub index: u64,
    /// The sender's log time.
    #[prost(uint64, tag = 4)]
    pub time_ms: u64,
    /// The step.
    #[prost(
        oneof = "Step",
        tags = "10, 11, 12, 13, 14, 15, 20, 21, 22, 23, 24, 25, 30, 31, 32, 33, 34, 35"
    )]
    pub step: Option<Step>,
}

/// A change of a group's record. Operators send those up to `Hold`, other groups those up to
/// `Publish`, and a leader appends the rest to its own log.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Step {
    /// Reserves a group number at the root, and replies with the [`Invitation`] for it. A cluster
    /// that is not sharded first becomes the root of a store with the given id, root and secret.
    #[prost(message, tag = 10)]
    Reserve(Invitation),
    /// Makes an empty cluster a group. It then announces itself.
    #[prost(message, tag = 11)]
    Join(Invitation),
    /// Schedules moves at the root, and replies with the [`Plan`] in which they have numbers.
    #[prost(message, tag = 12)]
    Plan(Plan),
    /// Cancels the open moves at the root, unless its plan is later than the move with this number.
    #[prost(uint64, tag = 13)]
    Cancel(u64),
    /// Removes a group without slots, at the root.
    #[prost(uint32, tag = 14)]
    Remove(u32),
    /// Keeps the root from starting moves for this many milliseconds.
    #[prost(uint64, tag = 15)]
    Hold(u64),
    /// Updates the map.
    #[prost(message, tag = 20)]
    Announce(Announcement),
    /// Begins an attempt at the target.
    #[prost(message, tag = 21)]
    Open(Offer),
    /// Stores keys at the target.
    #[prost(message, tag = 22)]
    Piece(Piece),
    /// Makes the target the owner.
    #[prost(message, tag = 23)]
    Take(Handover),
    /// Makes the target discard the keys of the move with this number.
    #[prost(uint64, tag = 24)]
    Drop(u64),
    /// Delivers the pub/sub messages of another group.
    #[prost(message, tag = 25)]
    Publish(Publications),
    /// Raises the fence of the move with this number.
    #[prost(uint64, tag = 30)]
    Fence(u64),
    /// Lifts the fence of the move with this number.
    #[prost(uint64, tag = 31)]
    Lift(u64),
    /// Commits the move whose fence is the entry at this index.
    #[prost(uint64, tag = 32)]
    Give(u64),
    /// Aborts a move that is not committed.
    #[prost(message, tag = 33)]
    Abort(Verdict),
    /// Deletes keys of slots that the group neither owns nor receives.
    #[prost(message, tag = 34)]
    Purge(Purge),
    /// Ends the move with this number, whose outcome the target has confirmed.
    #[prost(uint64, tag = 35)]
    Finish(u64),
}

/// The map and the secret with which a new group joins a store.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Invitation {
    /// The root's map, in which [`own`](Map::own) is the number of the new group.
    #[prost(message, required, tag = 1)]
    pub map: Map,
    /// The [secret](super::Record::secret).
    #[prost(string, tag = 2)]
    pub secret: String,
}

/// Moves that run in this order, or in parallel where they have no group in common.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Plan {
    /// The root's [last move](super::Schedule::last_move) when the plan was made. The root refuses
    /// the plan if it has scheduled another since.
    #[prost(uint64, tag = 1)]
    pub base: u64,
    /// The moves. The root assigns their numbers and states.
    #[prost(message, repeated, tag = 2)]
    pub moves: Vec<Move>,
}

/// An update that one group sends to another.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Announcement {
    /// The sender and its claims. The root includes all groups and claims.
    #[prost(message, required, tag = 1)]
    pub map: Map,
    /// For the root: the outcome of the sender's last move.
    #[prost(message, optional, tag = 2)]
    pub verdict: Option<Verdict>,
    /// From the root: the move of which the recipient is the source.
    #[prost(message, optional, tag = 3)]
    pub order: Option<Move>,
    /// From the root: all users.
    #[prost(message, optional, tag = 4)]
    pub users: Option<Users>,
}

/// The users of the root.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Users {
    /// An index of the root's log at which it had these users.
    #[prost(uint64, tag = 1)]
    pub version: u64,
    /// The users.
    #[prost(message, repeated, tag = 2)]
    pub users: Vec<User>,
}

/// An item of the [`USERS`](crate::limits::USERS) database.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct User {
    /// The name.
    #[prost(bytes, tag = 1)]
    pub name: Vec<u8>,
    /// The ACL rules, with hashed passwords.
    #[prost(bytes, tag = 2)]
    pub rules: Vec<u8>,
}

/// The start of an attempt.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Offer {
    /// The attempt.
    #[prost(message, required, tag = 1)]
    pub attempt: Attempt,
    /// The source group.
    #[prost(uint32, tag = 2)]
    pub source: u32,
    /// The slots.
    #[prost(message, required, tag = 3)]
    pub slots: SlotSet,
    /// The memory that the keys take at the source.
    #[prost(uint64, tag = 4)]
    pub memory_bytes: u64,
    /// The cluster version of the source, which the target must have too.
    #[prost(uint32, tag = 5)]
    pub cluster_version: u32,
}

/// The header of some items of an attempt. `src/state/shards/items.rs` specifies the items.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Piece {
    /// The attempt.
    #[prost(message, required, tag = 1)]
    pub attempt: Attempt,
    /// The number of earlier pieces.
    #[prost(uint64, tag = 2)]
    pub sequence: u64,
    /// The source's totals, if it is fenced and has nothing more to send.
    #[prost(message, optional, tag = 3)]
    pub totals: Option<Totals>,
}

/// The size of some slots. It is the same on all nodes that hold their keys.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Totals {
    /// The keys in all databases, including expired ones that are not removed yet.
    #[prost(uint64, tag = 1)]
    pub keys: u64,
    /// The bytes of their names and values, with a fixed overhead for each.
    #[prost(uint64, tag = 2)]
    pub bytes: u64,
    /// The leases.
    #[prost(uint64, tag = 3)]
    pub leases: u64,
}

/// A committed move. The histories of both groups have it, for the clients that merge watches.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Handover {
    /// The move.
    #[prost(message, required, tag = 1)]
    pub order: Move,
    /// The index of `Give` in the source's log. The source has no later event of these slots.
    #[prost(uint64, tag = 2)]
    pub index: u64,
    /// The log time of `Give`.
    #[prost(uint64, tag = 3)]
    pub time_ms: u64,
}

/// Pub/sub messages, in the order of their publication.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Publications {
    /// The messages.
    #[prost(message, repeated, tag = 1)]
    pub all: Vec<Publication>,
}

/// A pub/sub message.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Publication {
    /// The channel.
    #[prost(bytes = "bytes", tag = 1)]
    pub channel: bytes::Bytes,
    /// The payload.
    #[prost(bytes = "bytes", tag = 2)]
    pub message: bytes::Bytes,
}

/// Items to delete.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Purge {
    /// The store index of each item's database, followed by its key.
    #[prost(bytes, repeated, tag = 1)]
    pub names: Vec<Vec<u8>>,
}

/// The reason why a step has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepError {
    /// A retry of the step may succeed. It may have been applied, if its reply is lost.
    Retry(String),
    /// The attempt is over, and the source must start another.
    Restart(String),
    /// The step can never succeed, and has changed nothing.
    Refused(String),
}

impl Envelope {
    /// Addresses a step to a group.
    #[must_use]
    pub fn new(store: u64, to: u32, step: Step) -> Envelope {
        Envelope { store, to, step: Some(step), ..Envelope::default() }
    }

    /// Returns the encoded [`Call`] of the step. Only a piece has `items`.
    #[must_use]
    pub fn encode_call(&self, items: &[u8]) -> Vec<u8> {
        self.encode_extended_call(&(), items)
    }

    /// Like [`encode_call`](Envelope::encode_call), with the fields of `extension` after its own.
    #[must_use]
    pub fn encode_extended_call(&self, extension: &impl prost::Message, items: &[u8]) -> Vec<u8> {
        let (mut envelope, mut call) = (self.encode_to_vec(), Vec::new());
        envelope.extend(extension.encode_to_vec());
        match self.step {
            Some(Step::Piece(_)) => {
                Call::encode(0, [b"SHARD", b"PIECE", &envelope[..], items].into_iter(), &mut call)
            }
            _ => Call::encode(0, [&b"SHARD"[..], b"STEP", &envelope].into_iter(), &mut call),
        };
        call
    }
}

impl StepError {
    /// Reads the text of an error reply, which [`Display`](fmt::Display) writes.
    #[must_use]
    pub fn parse(text: &str) -> StepError {
        match text.split_once(' ') {
            Some(("TRYAGAIN", cause)) => StepError::Retry(cause.into()),
            Some(("RESTART", cause)) => StepError::Restart(cause.into()),
            Some(("ERR", cause)) => StepError::Refused(cause.into()),
            _ => StepError::Refused(text.into()),
        }
    }

    /// Returns the text without its code.
    #[must_use]
    pub fn cause(&self) -> &str {
        let (StepError::Retry(cause) | StepError::Restart(cause) | StepError::Refused(cause)) =
            self;
        cause
    }
}

impl fmt::Display for StepError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StepError::Retry(cause) => write!(f, "TRYAGAIN {cause}"),
            StepError::Restart(cause) => write!(f, "RESTART {cause}"),
            StepError::Refused(cause) => write!(f, "ERR {cause}"),
        }
    }
}
