//! The replies of `SHARD STATUS` and `SHARD USAGE`.

use super::map::{Group, Map};
use super::record::{Departure, Schedule};
use super::slots::SlotSet;
use super::steps::Totals;

/// One node's report. A cluster that is not sharded reports too, for `kvorum shard add`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Status {
    /// The map; `None` if the cluster is not sharded.
    #[prost(message, optional, tag = 1)]
    pub map: Option<Map>,
    /// This node's present view of its own group.
    #[prost(message, required, tag = 2)]
    pub group: Group,
    /// The moves of the store, if this group is the root.
    #[prost(message, required, tag = 3)]
    pub schedule: Schedule,
    /// The move of which this group is the source.
    #[prost(message, optional, tag = 4)]
    pub departure: Option<Departure>,
    /// Its progress, if this node is the leader.
    #[prost(message, optional, tag = 5)]
    pub progress: Option<Progress>,
    /// The node's log time.
    #[prost(uint64, tag = 6)]
    pub time_ms: u64,
    /// The size of the slots that the group owns.
    #[prost(message, required, tag = 7)]
    pub totals: Totals,
    /// The memory that counts against `--memory-max`.
    #[prost(uint64, tag = 8)]
    pub memory_bytes: u64,
    /// `--memory-max`.
    #[prost(uint64, optional, tag = 9)]
    pub memory_max: Option<u64>,
    /// The groups that have yet to acknowledge this leader's latest announcement. At the root,
    /// they may not have the latest users.
    #[prost(uint32, repeated, tag = 10)]
    pub uninformed: Vec<u32>,
    /// The clients that have lately used this node in a way that fails once the store is split:
    /// the address, the name and the kind of each.
    #[prost(string, repeated, tag = 11)]
    pub unaware_clients: Vec<String>,
    /// Whether the cluster has keys, leases or etcd data, and therefore cannot join a store.
    #[prost(bool, tag = 12)]
    pub holds_data: bool,
    /// Whether this node has a password from its own settings, such as `--password-file`.
    #[prost(bool, tag = 13)]
    pub has_password: bool,
}

/// The progress of a move.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Progress {
    /// The share of the keys that the first pass has visited, from 0 to 100.
    #[prost(uint32, tag = 1)]
    pub percent: u32,
    /// The bytes that the target has acknowledged in this attempt.
    #[prost(uint64, tag = 2)]
    pub sent_bytes: u64,
    /// The changed keys that are still to be sent.
    #[prost(uint64, tag = 3)]
    pub backlog: u64,
    /// Whether the writers to the slots are slowed down, so that the backlog shrinks.
    #[prost(bool, tag = 4)]
    pub is_throttling: bool,
    /// The reason why the last step has not succeeded, if the move waits for it.
    #[prost(string, optional, tag = 5)]
    pub waits_for: Option<String>,
}

/// The size of each slot of a group.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SlotUsage {
    /// The slots that the group owns.
    #[prost(message, required, tag = 1)]
    pub slots: SlotSet,
    /// The totals of each of them, in ascending order.
    #[prost(message, repeated, tag = 2)]
    pub totals: Vec<Totals>,
    /// The slots that cannot move, because a lease without a slot has a key there or waits for one.
    #[prost(message, required, tag = 3)]
    pub pinned: SlotSet,
}
