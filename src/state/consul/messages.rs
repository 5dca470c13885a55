//! The encoded arguments and results of `CONSUL` and `CATALOG`.

use crate::store::registry::{Check, Node, Service, Status};

/// The argument of `CATALOG REGISTER`. The nodes of the service and the checks are ignored.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Registration {
    /// The client's IP address for `/v1/agent/`, which selects the node. Otherwise empty.
    #[prost(string, tag = 1)]
    pub caller: String,
    /// The node, unless there is a caller.
    #[prost(message, required, tag = 2)]
    pub node: Node,
    /// Whether an existing node stays unchanged.
    #[prost(bool, tag = 3)]
    pub keeps_node: bool,
    /// An instance on the node.
    #[prost(message, optional, tag = 4)]
    pub service: Option<Service>,
    /// Checks on the node.
    #[prost(message, repeated, tag = 5)]
    pub checks: Vec<Check>,
    /// Whether the other checks of the instance are removed.
    #[prost(bool, tag = 6)]
    pub replaces_checks: bool,
    /// Whether all existing records stay unchanged, and an existing instance gets no checks.
    #[prost(bool, tag = 7)]
    pub only_adds: bool,
    /// The client's user. It is empty if the write needs no further authorization.
    #[prost(string, tag = 8)]
    pub user: String,
}

impl Registration {
    /// Drops the fields that cluster version 9 does not have.
    pub(super) fn strip_extensions(&mut self) {
        self.user.clear();
        self.service.iter_mut().for_each(|it| (it.socket_path, it.callers) = Default::default());
        for check in &mut self.checks {
            check.output_bytes_max = 0;
            check.definition = Default::default();
            if let Some(it) = &mut check.probe {
                it.is_grpc = false;
                it.uses_tls = false;
                it.failures_before_warning = 0;
            }
        }
    }
}

/// The kind of an [`Update`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Action {
    /// Sets the result of a TTL check, and restarts its TTL.
    Renew = 0,
    /// Sets the result of a check that still has the given version.
    Report = 1,
    /// Removes a check.
    RemoveCheck = 2,
    /// Removes an instance with its checks.
    RemoveService = 3,
    /// Removes a node with its instances, checks and sessions.
    RemoveNode = 4,
    /// Ends the maintenance of an instance, or without an id that of the node.
    EndMaintenance = 5,
    /// Starts it, with the output as its reason. Unlike a registration, this needs no free memory.
    StartMaintenance = 6,
    /// Gives the caller's node the id as its name.
    NameNode = 7,
}

/// The argument of `CATALOG UPDATE`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Update {
    /// Its kind.
    #[prost(enumeration = "Action", tag = 1)]
    pub action: i32,
    /// See [`Registration::caller`].
    #[prost(string, tag = 2)]
    pub caller: String,
    /// The name of the node, unless there is a caller.
    #[prost(string, tag = 3)]
    pub node: String,
    /// The id of the check or the instance.
    #[prost(string, tag = 4)]
    pub id: String,
    /// The new result.
    #[prost(enumeration = "Status", tag = 5)]
    pub status: i32,
    /// The details of that result.
    #[prost(string, tag = 6)]
    pub output: String,
    /// The version of the check that a report belongs to.
    #[prost(uint64, tag = 7)]
    pub version: u64,
    /// See [`Registration::user`].
    #[prost(string, tag = 8)]
    pub user: String,
}

/// The reply of `CATALOG LIST`. Each list is sorted by node and id.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Catalog {
    /// All nodes.
    #[prost(message, repeated, tag = 1)]
    pub nodes: Vec<Node>,
    /// All instances.
    #[prost(message, repeated, tag = 2)]
    pub services: Vec<Service>,
    /// All checks. A probe has only its kind and interval: the rest may have credentials.
    #[prost(message, repeated, tag = 3)]
    pub checks: Vec<Check>,
}

/// The reply of `CONSUL TXN`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TxnResult {
    /// The keys that the operations return, unless one has failed.
    #[prost(message, repeated, tag = 1)]
    pub results: Vec<Entry>,
    /// The operations that have failed.
    #[prost(message, repeated, tag = 2)]
    pub failures: Vec<Failure>,
}

/// A key in an [`TxnResult`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Entry {
    /// The key.
    #[prost(string, tag = 1)]
    pub key: String,
    /// Its value, if the operation is a get.
    #[prost(bytes, tag = 2)]
    pub value: Vec<u8>,
    /// Its metadata.
    #[prost(message, required, tag = 3)]
    pub facts: Facts,
}

/// The metadata of a key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Facts {
    /// `Flags`.
    #[prost(uint64, tag = 1)]
    pub flags: u64,
    /// `CreateIndex`.
    #[prost(uint64, tag = 2)]
    pub created: u64,
    /// `ModifyIndex`.
    #[prost(uint64, tag = 3)]
    pub modified: u64,
    /// `LockIndex`.
    #[prost(uint64, tag = 4)]
    pub lock_count: u64,
    /// The id of its holder; empty if there is none.
    #[prost(string, tag = 5)]
    pub session: String,
}

/// An operation that has failed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Failure {
    /// Its position in the transaction.
    #[prost(uint64, tag = 1)]
    pub position: u64,
    /// The cause, in Consul's words.
    #[prost(string, tag = 2)]
    pub cause: String,
    /// Whether the same operation on `/v1/kv/` returns `false`, and not an error.
    #[prost(bool, tag = 3)]
    pub is_conflict: bool,
}
