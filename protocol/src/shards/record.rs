//! The replicated state of a group in a sharded store. It is one item of the
//! [`SETTINGS`](crate::limits::SETTINGS) database, so snapshots contain this encoding.

use sha2::{Digest as _, Sha256};

use super::map::{Group, Map};
use super::slots::SlotSet;
use super::steps::Handover;
use crate::hash::mix;

/// The key of the [`Record`].
pub const RECORD_KEY: &[u8] = b"shards";

/// A group's replicated state for sharding: the map, the secret and the moves.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Record {
    /// The groups and their slots.
    #[prost(message, required, tag = 1)]
    pub map: Map,
    /// The password of [`GROUP_USER`](super::GROUP_USER) at every group of the store.
    #[prost(string, tag = 2)]
    pub secret: String,
    /// The [version](super::Users::version) of the root's users that this group has.
    #[prost(uint64, tag = 3)]
    pub users_version: u64,
    /// The move from this group that is in progress.
    #[prost(message, optional, tag = 4)]
    pub departure: Option<Departure>,
    /// The outcome of the last move from this group.
    #[prost(message, required, tag = 5)]
    pub verdict: Verdict,
    /// The attempt whose keys are arriving.
    #[prost(message, optional, tag = 6)]
    pub arrival: Option<Arrival>,
    /// Attempts up to this one cannot be opened any more.
    #[prost(message, required, tag = 7)]
    pub last_attempt: Attempt,
    /// The number of the last move whose slots this group has taken.
    #[prost(uint64, tag = 8)]
    pub last_taken: u64,
    /// The moves of the store. Only the root has any.
    #[prost(message, required, tag = 9)]
    pub schedule: Schedule,
}

/// The root's part of the record.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Schedule {
    /// The highest group number that is in use or reserved.
    #[prost(uint32, tag = 1)]
    pub last_group: u32,
    /// The highest move number.
    #[prost(uint64, tag = 2)]
    pub last_move: u64,
    /// The moves of the last plan, finished or not.
    #[prost(message, repeated, tag = 3)]
    pub moves: Vec<Move>,
    /// No move starts before this log time, because a backup is being taken.
    #[prost(uint64, tag = 4)]
    pub held_until_ms: u64,
}

/// A move of slots between two groups.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Move {
    /// Its number, which becomes the epoch of its slots.
    #[prost(uint64, tag = 1)]
    pub number: u64,
    /// The group that owns the slots before it.
    #[prost(uint32, tag = 2)]
    pub source: u32,
    /// The group that owns the slots after it.
    #[prost(uint32, tag = 3)]
    pub target: u32,
    /// The slots.
    #[prost(message, required, tag = 4)]
    pub slots: SlotSet,
    /// Its state at the root.
    #[prost(enumeration = "MoveState", tag = 5)]
    pub state: i32,
    /// The cause, if it has failed.
    #[prost(string, tag = 6)]
    pub failure: String,
}

/// The state of a move at the root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum MoveState {
    /// It waits for an earlier move of one of its groups, or for a backup.
    Waiting = 0,
    /// The source has the order, or is about to receive it.
    Running = 1,
    /// The root has ordered the source to abort it. The source may already have committed it.
    Cancelling = 2,
    /// The target owns the slots, and the source has deleted its copies.
    Done = 3,
    /// The slots have stayed at the source.
    Failed = 4,
}

/// A move, as its source records it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Departure {
    /// The root's order.
    #[prost(message, required, tag = 1)]
    pub order: Move,
    /// Its phase.
    #[prost(enumeration = "Phase", tag = 2)]
    pub phase: i32,
    /// The index of the entry that began this phase.
    #[prost(uint64, tag = 3)]
    pub index: u64,
    /// The log time of that entry.
    #[prost(uint64, tag = 4)]
    pub time_ms: u64,
    /// The log time at which the order arrived.
    #[prost(uint64, tag = 5)]
    pub started_ms: u64,
}

/// The phase of a move at its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Phase {
    /// The source serves the slots, and copies their keys.
    Copying = 0,
    /// Writes wait while the last changes are copied.
    Fenced = 1,
    /// The slots belong to the target.
    Given = 2,
    /// The slots stay at the source. The order has the cause.
    Aborted = 3,
}

/// The outcome of a move.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Verdict {
    /// The number of the move; 0 before the first.
    #[prost(uint64, tag = 1)]
    pub number: u64,
    /// The cause, if it has failed.
    #[prost(string, optional, tag = 2)]
    pub failure: Option<String>,
}

/// One leader's attempt at a move. A later attempt compares greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Attempt {
    /// The number of the move.
    #[prost(uint64, tag = 1)]
    pub number: u64,
    /// The term of the source's leader.
    #[prost(uint64, tag = 2)]
    pub term: u64,
    /// Counts the attempts of that leader.
    #[prost(uint64, tag = 3)]
    pub count: u64,
}

/// The last attempt, as its target records it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Arrival {
    /// The source group.
    #[prost(uint32, tag = 1)]
    pub source: u32,
    /// The slots.
    #[prost(message, required, tag = 2)]
    pub slots: SlotSet,
    /// The number of pieces applied.
    #[prost(uint64, tag = 3)]
    pub pieces: u64,
    /// Whether the last piece had matching totals, so that the source may give the slots away.
    #[prost(bool, tag = 4)]
    pub is_ready: bool,
}

impl Phase {
    /// Returns its name in STATUS, the metrics and the output of `kvorum shard`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Phase::Copying => "copying",
            Phase::Fenced => "fenced",
            Phase::Given => "given",
            Phase::Aborted => "aborted",
        }
    }
}

impl Departure {
    /// Returns the handover of a move that is given.
    #[must_use]
    pub fn handover(&self) -> Handover {
        Handover { order: self.order.clone(), index: self.index, time_ms: self.time_ms }
    }
}

impl Attempt {
    /// Returns the attempt after which a move can have no other.
    #[must_use]
    pub fn last_of(number: u64) -> Attempt {
        Attempt { number, term: u64::MAX, count: u64::MAX }
    }
}

impl Move {
    /// Whether the move is neither done nor failed.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !matches!(self.state(), MoveState::Done | MoveState::Failed)
    }

    /// Whether a group is its source or its target.
    #[must_use]
    pub fn involves(&self, group: u32) -> bool {
        self.source == group || self.target == group
    }
}

impl Record {
    /// Returns the record of this group after a restore. It has no address of the original store,
    /// and neither its id nor its secret, so it cannot disturb that store. The restored groups of
    /// one store get the same id and secret. Each group has a cluster id but no members until it is
    /// added again.
    #[must_use]
    pub fn restored(self) -> Record {
        let Record { map, secret, schedule, .. } = self;
        let groups = map.groups.iter().map(|it| Group {
            number: it.number,
            cluster: it.cluster.max(1),
            ..Group::default()
        });
        let secret = hex::encode(Sha256::digest(secret));
        let Schedule { last_group, last_move, .. } = schedule;
        Record {
            map: Map {
                store: mix(map.store, 0x9e37_79b9_7f4a_7c15),
                groups: groups.collect(),
                ..map
            },
            secret,
            schedule: Schedule { last_group, last_move, ..Schedule::default() },
            ..Record::default()
        }
    }
}
