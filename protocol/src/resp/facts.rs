//! What the commands are told that only a node can answer: [its facts](crate::facts), and those of
//! its RESP connections.

use super::acl::Denials;
use super::connection_state::ConnectionState;
use super::hot_keys::HotKeys;
use super::observed::CommandStats;
use super::orders::LogLevel;
use super::slow_log::SlowLog;
use crate::keyspace::KeyCount;
use crate::notices::Notices;

pub use crate::facts::{
    ClusterFacts, Fsync, LeaderFacts, NodeRole, ReplicaFacts, ServerFacts, SnapshotFacts,
    StatsFacts,
};

/// The state of a node at the moment when a command is [executed](super::execute()).
///
/// `other_clients` has to leave out the connection that asks: its [`ConnectionState`] is borrowed
/// by `execute`. A reactor takes that out of its table for the call (it has a cheap default) and
/// puts it back.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// The connection that asks.
    pub client: ClientFacts<'a>,
    /// Calls its argument once for every other RESP connection, in any order.
    pub other_clients: ClientVisitor<'a>,
    /// The node's place in the cluster.
    pub cluster: ClusterFacts<'a>,
    /// The process: version, clocks, addresses, settings.
    pub server: ServerFacts<'a>,
    /// Counters and sizes.
    pub stats: StatsFacts,
    /// How many keys each database has.
    pub databases: &'a [KeyCount],
    /// What is known of users, and of a password in the command.
    pub users: UserFacts<'a>,
    /// The commands that took long.
    pub slow_log: &'a SlowLog,
    /// How often each command was sent.
    pub commands: &'a CommandStats,
    /// Which keys are used most.
    pub hot_keys: &'a HotKeys,
    /// The most that `maxclients` can be: what the node was started with.
    pub connections_room: usize,
    /// What all clients together may have unread, in bytes.
    pub client_output_max: usize,
    /// What is logged.
    pub log_level: LogLevel,
    /// What is published of the things that happen to keys.
    pub notices: Notices,
    /// The step limit of scripts that is in force.
    pub script_steps_max: i64,
    /// What connections may still subscribe to, in bytes: see
    /// [`SUBSCRIPTION_BYTES_MAX`](crate::limits::SUBSCRIPTION_BYTES_MAX).
    pub subscription_room_bytes: usize,
}

/// What commands about users are told.
#[derive(Clone, Copy)]
pub struct UserFacts<'a> {
    /// Whether the [`credentials`](super::credentials) in the command are right; `None`: it has
    /// none.
    pub login: Option<bool>,
    /// Nobody has logged in, and somebody has to.
    pub needs_login: bool,
    /// Whoever has not logged in is `default`, who has no password.
    pub default_is_open: bool,
    /// Whether there is a user of this name.
    pub has: &'a dyn Fn(&[u8]) -> bool,
    /// What was denied lately.
    pub denials: &'a Denials,
    /// Fills a buffer with random bytes that nobody can guess.
    pub draw: &'a dyn Fn(&mut [u8]),
}

/// Visits connections; see [`Facts::other_clients`].
pub type ClientVisitor<'a> = &'a dyn Fn(&mut dyn FnMut(ClientFacts<'_>, &ConnectionState));

/// One connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientFacts<'a> {
    /// Its number, never used twice by one process.
    pub id: u64,
    /// The user that has logged in.
    pub user: &'a str,
    /// The client's address.
    pub address: &'a str,
    /// The node's address that it is connected to.
    pub local_address: &'a str,
    /// Seconds since it was accepted.
    pub age_s: u64,
    /// Seconds since it last sent something.
    pub idle_s: u64,
}
