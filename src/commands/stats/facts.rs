//! The node state that commands can report: [its status](kvorum_protocol::facts) and its RESP
//! connections.

use std::collections::BTreeMap;

use kvorum_protocol::notices::Notices;
use kvorum_protocol::peer::NamedClient;
use kvorum_protocol::{NodeId, cluster_version};

use super::commands::CommandStats;
use super::hot_keys::HotKeys;
use super::indexes::IndexFacts;
use super::slow_log::SlowLog;
use super::topology::{MemberFacts, Topology};
use crate::connection::subscriptions::SubscriptionKind;
use crate::connection::{ConnectionState, Mode};
use crate::database_limits::{DatabaseLimits, DatabaseUse};
use crate::denials::Denials;
use crate::effects::LogLevel;
use crate::keyspace::KeyCount;

pub use kvorum_protocol::facts::{
    ClusterFacts, Fsync, LeaderFacts, NodeRole, ReplicaFacts, ServerFacts, SnapshotFacts,
    StatsFacts,
};

/// The cluster version, and the versions that limit it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionFacts {
    /// The cluster version that is in effect.
    pub in_effect: u16,
    /// This node's `--hold-cluster-version`.
    pub held: Option<u16>,
    /// The highest version that each member accepts, as far as the members have reported it.
    pub members: Vec<(NodeId, u16)>,
}

impl VersionFacts {
    /// Returns the fields of INFO and STATUS.
    #[must_use]
    pub fn fields(&self) -> [(&'static str, String); 4] {
        let members = self.members.iter().map(|(id, version)| format!("{id}:{version}"));
        [
            ("cluster_version", self.in_effect.to_string()),
            ("cluster_version_max", cluster_version::NEWEST.to_string()),
            ("cluster_version_hold", self.held.map_or("none".into(), |held| held.to_string())),
            ("member_versions", members.collect::<Vec<_>>().join(",")),
        ]
    }
}

/// The state of a node when a command is [executed](crate::dispatch::execute()).
///
/// `other_clients` must omit the requesting connection, because `execute` borrows its
/// [`ConnectionState`]. The event loop takes that state out of its table for the call (the default
/// is cheap) and then puts it back.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// The requesting connection.
    pub client: ClientFacts<'a>,
    /// Calls its argument once for every other RESP connection, in any order.
    pub other_clients: ClientVisitor<'a>,
    /// Visits the named clients of the other members, unless the port presents one node.
    pub remote_clients: RemoteClientVisitor<'a>,
    /// Returns the number of subscribers to a name, on the nodes that the port presents.
    pub subscribers: &'a dyn Fn(SubscriptionKind, &[u8]) -> u64,
    /// Visits the visible names that have subscribers on those nodes, possibly more than once.
    pub each_subscription: SubscriptionVisitor<'a>,
    /// Whether the port reports the role `master`.
    pub is_master: bool,
    /// The node's view of the cluster.
    pub cluster: ClusterFacts<'a>,
    /// Returns the cluster version.
    pub versions: &'a dyn Fn() -> VersionFacts,
    /// The mode of the connection's port.
    pub mode: Mode,
    /// Returns the members with their addresses for that mode.
    pub topology: &'a dyn Fn() -> Topology,
    /// Visits the readable keys of a database in the node's own state, which may be stale.
    pub each_key: KeyVisitor<'a>,
    /// The process: version, clocks, addresses, settings.
    pub server: ServerFacts<'a>,
    /// Counters and sizes.
    pub stats: StatsFacts,
    /// Returns the fields of `INFO tiering`, or none without `--resident-max`.
    pub tiering: &'a dyn Fn() -> Vec<(&'static str, String)>,
    /// Returns the figures that only `INFO` reports.
    pub resources: &'a dyn Fn() -> ResourceFacts,
    /// Returns the fields on the delays of writes.
    pub delays: &'a dyn Fn() -> Vec<(String, String)>,
    /// Returns the figures of the search indexes.
    pub indexes: &'a dyn Fn() -> Vec<IndexFacts>,
    /// The key counts of each database.
    pub databases: &'a [KeyCount],
    /// The sizes of the databases that have keys or limits.
    pub database_use: &'a [DatabaseUse],
    /// This node's `--database-limits`.
    pub database_limits: &'a DatabaseLimits,
    /// User information, and the result of checking the command's password.
    pub users: UserFacts<'a>,
    /// The slow log.
    pub slow_log: &'a SlowLog,
    /// Per-command statistics.
    pub commands: &'a CommandStats,
    /// The most used keys.
    pub hot_keys: &'a HotKeys,
    /// The upper bound for `maxclients`: its value at startup.
    pub connections_room: usize,
    /// The limit on unread output of all clients together, in bytes.
    pub client_output_max: usize,
    /// The number of pending forwarded writes, or `None` if this node does not forward writes.
    pub forwarded_writes: Option<usize>,
    /// The host of the client port.
    pub bind: &'a str,
    /// The path of the server's program.
    pub executable: &'a str,
    /// The settings that only `CONFIG SET` changes.
    pub settings: &'a LocalSettings,
    /// The log level.
    pub log_level: LogLevel,
    /// The `notify-keyspace-events` setting.
    pub notices: Notices,
    /// The step limit of scripts that is in force.
    pub script_steps_max: i64,
    /// The remaining capacity for subscriptions, in bytes: see
    /// [`SUBSCRIPTION_BYTES_MAX`](kvorum_protocol::limits::SUBSCRIPTION_BYTES_MAX).
    pub subscription_room_bytes: usize,
}

impl Facts<'_> {
    /// Whether the client sees the connections and the denials of a user.
    pub(crate) fn sees_user(&self, name: &str) -> bool {
        self.users.sees_others || name == self.client.user
    }
}

/// The inputs of authentication and ACL commands.
#[derive(Clone, Copy)]
pub struct UserFacts<'a> {
    /// Whether the [`credentials`](crate::admin::connection::credentials) in the command are right;
    /// `None`: it has none.
    pub login: Option<bool>,
    /// Whether the connection must still authenticate.
    pub needs_login: bool,
    /// Whether unauthenticated connections act as `default`, which has no password.
    pub default_is_open: bool,
    /// Whether there is a user of this name.
    pub has: &'a dyn Fn(&[u8]) -> bool,
    /// Whether the connection's user may read a key of a database.
    pub may_read: &'a dyn Fn(u8, &[u8]) -> bool,
    /// Whether it may read all keys of all databases.
    pub may_read_all: bool,
    /// Returns the name of a logged command, and those of its keys that the user may read.
    pub readable_words: WordFilter<'a>,
    /// Whether it sees the connections and the denials of other users.
    pub sees_others: bool,
    /// Recent denials, for `ACL LOG`.
    pub denials: &'a Denials,
    /// Fills a buffer with cryptographically secure random bytes.
    pub draw: &'a dyn Fn(&mut [u8]),
}

/// Selects words of a command; see [`UserFacts::readable_words`].
pub type WordFilter<'a> = &'a dyn Fn(&[Vec<u8>]) -> Vec<Vec<u8>>;

/// Visits connections; see [`Facts::other_clients`].
pub type ClientVisitor<'a> = &'a dyn Fn(&mut dyn FnMut(ClientFacts<'_>, &ConnectionState));

/// Visits connections; see [`Facts::remote_clients`].
pub type RemoteClientVisitor<'a> = &'a dyn Fn(&mut dyn FnMut(&NamedClient));

/// Visits channels or patterns; see [`Facts::each_subscription`].
pub type SubscriptionVisitor<'a> = &'a dyn Fn(SubscriptionKind, &mut dyn FnMut(&[u8]));

/// Visits keys; see [`Facts::each_key`].
pub type KeyVisitor<'a> = &'a dyn Fn(u8, &mut dyn FnMut(&[u8]));

/// One connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientFacts<'a> {
    /// The connection id, which is unique in the cluster while its node runs.
    pub id: u64,
    /// The authenticated user.
    pub user: &'a str,
    /// The client's address.
    pub address: &'a str,
    /// The node's address that it is connected to.
    pub local_address: &'a str,
    /// Seconds since it was accepted.
    pub age_s: u64,
    /// Seconds since it last sent something.
    pub idle_s: u64,
    /// Whether it waits in a blocking command.
    pub is_blocked: bool,
    /// Its socket and buffers.
    pub socket: SocketFacts,
}

/// The socket and the buffers of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketFacts {
    /// The file descriptor.
    pub descriptor: i32,
    /// Bytes that are received and not executed yet.
    pub input_bytes: usize,
    /// Bytes of replies that are not sent yet.
    pub output_bytes: usize,
    /// The memory of all buffers.
    pub memory_bytes: usize,
}

/// The use of the memory, the network and the disk, beyond [`StatsFacts`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ResourceFacts {
    /// The memory of the container or the host, whichever is less.
    pub physical_bytes: u64,
    /// The part of `used_memory` that indexes of key names take. No limit counts it.
    pub key_index_bytes: u64,
    /// The part of `used_memory` that an empty node has.
    pub startup_bytes: u64,
    /// The memory of a new Lua interpreter, and that of the compiled scripts and libraries.
    pub script_bytes: [u64; 2],
    /// The number of function libraries.
    pub libraries: u64,
    /// The number of functions in them.
    pub functions: u64,
    /// Whether the heap is being defragmented.
    pub is_defragmenting: bool,
    /// The recent rates of the clients' input and output.
    pub bytes_per_second: [u64; 2],
    /// The snapshots that this process has completed.
    pub snapshots: u64,
    /// The duration of the last one.
    pub snapshot_time: std::time::Duration,
    /// The size of the last one.
    pub snapshot_bytes: u64,
    /// The size of the log.
    pub log_bytes: u64,
}

/// The Redis version that kvorum reports. Clients choose their commands by it.
pub const REDIS_VERSION: &str = "7.4.0";

/// The memory of all members of a machine.
#[derive(Clone, Copy, Debug)]
pub struct MachineMemory {
    /// The bytes that count against the limit.
    pub used: u64,
    /// The limit.
    pub max: Option<u64>,
}

/// The settings of a node that `ServerFacts` does not have.
#[derive(Debug)]
pub struct LocalSettings {
    /// `tracking-table-max-keys`. 0 means no limit.
    pub tracked_keys_max: usize,
    /// The tuning parameters that have been set, by their first name.
    pub tuning: BTreeMap<&'static str, String>,
    /// `maxmemory` and its use, if the node shares it with the other members of a machine.
    pub machine_memory: Option<MachineMemory>,
    /// `--resident-max`, which the members of a machine share.
    pub resident_max: Option<usize>,
    /// The database of the Memcached port, if there is one.
    pub memcached_database: Option<u8>,
    /// The database of the Consul port, if there is one.
    pub consul_database: Option<u8>,
    /// The database that the store reserves for Consul's keys, if there is one.
    pub reserved_database: Option<u8>,
    /// `protected-mode`.
    pub is_protected: bool,
}

impl Default for LocalSettings {
    /// Redis's defaults.
    fn default() -> LocalSettings {
        LocalSettings {
            tracked_keys_max: 1_000_000,
            tuning: BTreeMap::new(),
            machine_memory: None,
            resident_max: None,
            memcached_database: None,
            consul_database: None,
            reserved_database: None,
            is_protected: true,
        }
    }
}

/// Returns the Sentinels except this node, with their addresses.
pub(crate) fn other_sentinels<'t>(
    facts: &Facts<'_>,
    topology: &'t Topology,
) -> Vec<(&'t MemberFacts, &'t str)> {
    let others = topology.members().filter(|member| member.id != facts.cluster.node_id);
    others.filter_map(|member| Some((member, member.sentinel_address.as_deref()?))).collect()
}
