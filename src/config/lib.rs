//! A node's configuration: its flags, its environment and its file.
//!
//! Internal crate, no stable API.
//!
//! [`RawConfig`] holds the unparsed values and their origins. [`Config`] is the typed and fully
//! validated form that the server uses, with units in the field names. [`redis_conf`] converts the
//! configuration of a Redis.

mod conflicts;
mod container;
mod error;
mod flags;
mod machine;
mod protocols;
mod raw;
pub mod redis_conf;
mod relaxed;
mod secret_file;
mod suggest;
mod supervised;
mod value;

use std::path::PathBuf;
use std::time::Duration;

use kvorum_commands::{DatabaseLimits, EvictionPolicy};
use kvorum_protocol::limits::{
    LOG_BYTES_BETWEEN_SNAPSHOTS_MAX, TRANSACTION_BYTES_DEFAULT, TRANSACTION_BYTES_MAX,
};
use kvorum_protocol::{Limits, Member, MemberList, NodeId, Notices, Quorum, Role, limits};
use log::LevelFilter;

pub use container::CgroupLimits;
pub use error::{ConfigError, Origin, redacted};
pub use flags::ServeFlags;
pub use kvorum_storage::Fsync;
pub use machine::MachineSettings;
pub use protocols::{ConsulSettings, MemcachedSettings};
pub use raw::{REBUILD_VARIABLE, RawConfig};
pub use relaxed::Relaxed;
pub use secret_file::{SecretFile, default_password_variable};
pub use suggest::{closest_name, setting_of_redis};
pub use supervised::Supervised;
pub use value::{is_wildcard, name as parse_name, resident_max as parse_resident_max};

use error::Conflict;

/// The default address for client connections.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:6379";

/// The longest time, in milliseconds, that any timeout may be set to: one day.
const TIMEOUT_MS_MAX: u64 = 86_400_000;

/// The most that `snapshot_log_percent` may be.
const LOG_PERCENT_MAX: u64 = 10_000;

/// The default limit on the output buffers of all clients together.
const CLIENT_OUTPUT_BYTES_MAX_DEFAULT: usize = 1 << 30;

/// The limit on the incomplete requests of all clients together.
const CLIENT_INPUT_BYTES_MAX: usize = 2 << 30;

/// The default size of the watch history. It equals the log cache, whose batches it shares.
const HISTORY_BYTES_DEFAULT: usize = 32 << 20;

/// The longest time, in milliseconds, that the history may be set to: a year.
const HISTORY_MS_MAX: u64 = 365 * 86_400_000;

/// By default, the etcd history is compacted by size and not by age.
const ETCD_RETENTION_DEFAULT: Duration = Duration::MAX;

/// The default time that the archive covers.
const ARCHIVE_RETENTION_DEFAULT: Duration = Duration::from_hours(7 * 24);

/// With the time of an order and of an upload, a write reaches the bucket within five seconds.
const ARCHIVE_INTERVAL_DEFAULT: Duration = Duration::from_secs(3);

/// The lowest `--resident-max`.
const RESIDENT_BYTES_MIN: usize = 16 << 20;

/// A shorter read lease would need more than 100 renewals a second.
const READ_LEASE_MIN: Duration = Duration::from_millis(30);

/// The longest read lease. A failover takes as long, and must end before clients get errors.
pub const READ_LEASE_MAX: Duration = Duration::from_secs(2);

/// The upper bound for connection limits.
const CONNECTIONS_MAX: u64 = 1_000_000;

/// The upper bound for rate limits, far above any node's throughput.
const REQUESTS_PER_SECOND_MAX: u64 = 1_000_000_000;

/// The settings that limit what the clients of one address may use together.
const ADDRESS_LIMITS: [&str; 3] =
    ["connections_per_address_max", "requests_per_second_max", "memory_per_address_max"];

/// The settings that limit what the clients of one user may use together.
const USER_LIMITS: [&str; 3] =
    ["connections_per_user_max", "requests_per_second_per_user_max", "memory_per_user_max"];

/// All settings of one node.
///
/// Addresses are `HOST:PORT` as given, where the host may be a name, and an IPv6 address is in
/// brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This node's id.
    pub id: NodeId,
    /// Where the log and the snapshots are; made if missing.
    pub data: PathBuf,
    /// The number of processes that share the container's limits: a machine's members, or 1.
    pub processes: u32,
    /// Set if a machine runs this node.
    pub supervised: Option<Supervised>,
    /// How long the node keeps serving after a stop signal, while it fails its readiness check.
    pub shutdown_delay_ms: u64,
    /// Where clients are served; `None`: at this node's address in the member list, the log's or
    /// on first boot the configured one, or else [`LISTEN_DEFAULT`]. Port 0 takes any free port.
    pub listen: Option<String>,
    /// Where peers are served; `None` without a member list.
    pub peer_listen: Option<String>,
    /// The address advertised to clients, never a wildcard. Defaults to the listen address.
    pub advertise: Option<String>,
    /// The address advertised to peers, never a wildcard. Defaults to the peer listen address.
    pub peer_advertise: Option<String>,
    /// An optional additional port that serves only RESP.
    pub resp_listen: Option<String>,
    /// The optional Unix domain socket, which serves the protocols of the client port.
    pub unix_socket: Option<PathBuf>,
    /// The permissions of that socket.
    pub unix_socket_mode: u32,
    /// The optional port for Redis Cluster clients, which may be the client port.
    pub cluster_port: Option<PortAddresses>,
    /// The optional port that serves only Sentinel's commands.
    pub sentinel_port: Option<PortAddresses>,
    /// The master name for Sentinel clients.
    pub sentinel_name: String,
    /// Whether the Sentinel port answers queries without authentication.
    pub sentinel_anonymous: bool,
    /// The optional port for etcd clients.
    pub etcd_port: Option<PortAddresses>,
    /// The settings of the Memcached port, if there is one.
    pub memcached: Option<MemcachedSettings>,
    /// The settings for Consul clients.
    pub consul: ConsulSettings,
    /// The optional HTTP address for metrics, health checks and the web page.
    pub http_listen: Option<String>,
    /// The optional HTTP address of the console.
    pub console_listen: Option<String>,
    /// The file with the shared secret that authenticates peers. Without it or required peer TLS,
    /// peers are served only on loopback.
    pub cluster_secret_file: Option<PathBuf>,
    /// This node's TLS certificate.
    pub tls_cert_file: Option<PathBuf>,
    /// The key of that certificate.
    pub tls_key_file: Option<PathBuf>,
    /// The trusted CA certificates.
    pub tls_ca_cert_file: Option<PathBuf>,
    /// TLS between nodes. Unless it is off, the certificate, key and CA files are set.
    pub peer_tls: TlsMode,
    /// TLS for clients. Unless it is off, the certificate and key files are set.
    pub client_tls: TlsMode,
    /// Whether TLS clients must present a certificate.
    pub tls_require_client_cert: bool,
    /// Whether a client certificate authenticates the user of the same name.
    pub tls_cert_login: bool,
    /// Whether clients with TLS 1.2 are refused.
    pub requires_tls13: bool,
    /// Whether clients without a password are served only over loopback. `None` means that they
    /// are, and that the operator has not confirmed this for the data of an earlier release.
    pub protected_mode: Option<bool>,
    /// Whether clients must authenticate.
    pub require_login: bool,
    /// Holds the password of the user `default` on this node.
    pub password_file: Option<PathBuf>,
    /// Whether to truncate a damaged log and recover the entries from the cluster.
    pub repair_from_peers: bool,
    /// Whether to print each message between this node and its peers.
    pub trace_peers: bool,
    /// The members of the first boot, this node among them; `None` for a cluster of one, which is
    /// this node. Later boots use the member list in the log.
    pub members: Option<MemberList>,
    /// Servers of the cluster to join if the data directory is empty. If none are given, the node
    /// starts a new cluster.
    pub join: Vec<String>,
    /// Whether a majority of empty voters may form a cluster.
    pub bootstrap_majority: bool,
    /// The cluster version does not rise above this one while this node is a member.
    pub hold_cluster_version: Option<u16>,
    /// The default W, which a request or a connection can override.
    pub write_quorum: Quorum,
    /// The default R, which a request or a connection can override. Never [`Quorum::All`].
    pub read_quorum: Quorum,
    /// How long a request may wait for W or R.
    pub quorum_timeout_ms: u64,
    /// The duration of the read lease, if there is one.
    pub read_lease: Option<Duration>,
    /// The zone of its machine.
    pub zone: Option<String>,
    /// How a node that is not the leader serves RESP writes.
    pub follower_writes: FollowerWrites,
    /// Whether the client port of every node that forwards writes reports the role `master`.
    pub reports_master: bool,
    /// Whether a leader of a sharded store may pass leadership to a host with fewer leaders.
    pub spread_leaders: bool,
    /// When a write counts as durable.
    pub fsync: Fsync,
    /// The maximum time that threads poll before they sleep. `None` selects it for the machine.
    pub busy_poll_us: Option<u64>,
    /// The interval between an idle leader's heartbeats.
    pub heartbeat_ms: u64,
    /// The election timeout T. A follower starts an election after a random time in `[T, 2T)`
    /// without a message from the leader.
    pub election_timeout_ms: u64,
    /// The longest key and value that are accepted.
    pub limits: Limits,
    /// The limit on the commands of one Redis transaction.
    pub transaction_bytes_max: usize,
    /// The limits on the writes of etcd clients.
    pub etcd_limits: kvorum_etcd::limits::Limits,
    /// How many client connections are served at once.
    pub connections_max: usize,
    /// The limit on the output buffers of all clients together.
    pub client_output_bytes_max: usize,
    /// The limit on the incomplete requests of all clients together. Beyond it, connections are
    /// closed.
    pub client_input_bytes_max: usize,
    /// Bytes of applied entries that stay in memory for members that lag a little.
    pub log_cache_bytes: usize,
    /// The memory limit of the container, if there is one; see [`Config::within`].
    pub container_bytes: Option<u64>,
    /// How many bytes keys and values may take before writes are refused; `None`: no limit.
    pub memory_bytes_max: Option<u64>,
    /// The memory for keys and values, if cold values move to the disk.
    pub resident_max: Option<usize>,
    /// Whether all values count as cold, for tests.
    pub spills_everything: bool,
    /// The eviction policy at the memory limit.
    pub evict: EvictionPolicy,
    /// The limits and policies of single databases, to which `evict` does not apply.
    pub database_limits: DatabaseLimits,
    /// The keyspace notifications to publish.
    pub notices: Notices,
    /// The size of the history from which watches resume after a reconnect.
    pub history_bytes: usize,
    /// Whether a single node keeps less than `history_bytes` until its first watch or `LIST`.
    pub reduces_history: bool,
    /// The maximum age of the watch history, if limited.
    pub history_ms: Option<u64>,
    /// The age at which the etcd history is compacted. `None` switches automatic compaction off,
    /// and [`Duration::MAX`] compacts by size.
    pub etcd_compaction_retention: Option<Duration>,
    /// The log growth that triggers a snapshot, as a percentage of the data size.
    pub snapshot_log_percent: u64,
    /// The minimum log growth between snapshots. `None` derives it from the free disk space.
    pub snapshot_log_bytes_min: Option<u64>,
    /// Whether snapshots refer to the cold values, unless the number of voters decides.
    pub incremental_snapshots: Option<bool>,
    /// The archive for point-in-time recovery, if any.
    pub archive_dir: Option<PathBuf>,
    /// How far back the archive reaches.
    pub archive_retention: Duration,
    /// The least time between uploads of the log to a bucket.
    pub archive_interval: Duration,
    /// The format of log messages.
    pub log_format: LogFormat,
    /// The log level, which `RUST_LOG` overrides. `None` uses `RUST_LOG` or the default.
    pub log_level: Option<LevelFilter>,
    /// The audit log file, if any.
    pub audit_log_file: Option<PathBuf>,
    /// Whether the audit log includes reads.
    pub audit_reads: bool,
    /// The quotas per client address.
    pub address_limits: ShareLimits,
    /// The quotas per authenticated user.
    pub user_limits: ShareLimits,
}

/// The addresses of a port that the other members report to their clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortAddresses {
    /// The listen address.
    pub listen: String,
    /// The advertised address, if it is set; never a wildcard.
    pub advertise: Option<String>,
}

/// The quotas shared by the clients of one address or user. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareLimits {
    /// Connections at once.
    pub connections_max: Option<usize>,
    /// Requests a second.
    pub requests_per_second_max: Option<u64>,
    /// Bytes of buffered requests and replies.
    pub memory_bytes_max: Option<usize>,
}

/// The format of log messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// For programs: one object a line.
    Json,
}

/// How a node that is not the leader serves the writes of RESP clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FollowerWrites {
    /// It forwards them to the leader, and holds all requests during an election.
    #[default]
    Forward,
    /// It answers `READONLY`.
    Redirect,
}

/// Whether TLS is used on peer or client connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// Plaintext only.
    #[default]
    Off,
    /// TLS if the other side supports it, otherwise plaintext.
    Optional,
    /// TLS only.
    Required,
}

impl Config {
    /// Parses the raw values, fills in defaults, and checks for conflicts.
    ///
    /// # Errors
    /// A value is invalid or conflicts with another.
    pub fn new(raw: &RawConfig) -> Result<Config, ConfigError> {
        let id = given(raw, "id", value::node_id)?.unwrap_or(NodeId(1));
        let members = members(raw, id)?;
        let own = members.as_ref().and_then(|members| members.get(id));
        let listen = given(raw, "listen", value::address)?;
        let own_peer = own.map(|member| member.peer.clone()).filter(|peer| !peer.is_empty());
        let peer_listen = given(raw, "peer_listen", value::address)?.or(own_peer);
        let tls_cert_file = given(raw, "tls_cert_file", value::file)?;
        let client_tls = if tls_cert_file.is_some() { TlsMode::Optional } else { TlsMode::Off };
        let connections_max = number(raw, "connections_max", 10_000, CONNECTIONS_MAX)?;
        let supervised = Supervised::new(raw)?;
        let follower_writes =
            given(raw, "follower_writes", value::follower_writes)?.unwrap_or_default();
        let reports_master = |word: &str| value::report_role(word, follower_writes);
        let sentinel_port = port_addresses(raw, "sentinel_listen", "sentinel_advertise")?;
        let is_anonymous = |word: &str| match value::boolean(word)? {
            true if sentinel_port.is_none() => {
                Err("possible without a Sentinel port; set --sentinel-listen".into())
            }
            is_anonymous => Ok(is_anonymous),
        };
        let held = given(raw, "hold_cluster_version", value::held_version)?.flatten();
        let database_limits = |word: &str| Ok(word.parse::<DatabaseLimits>()?);
        let resident_max =
            |word: &str| (word != "none").then(|| value::resident_max(word)).transpose();

        let config = Config {
            id,
            data: given(raw, "data", value::directory)?.unwrap_or_else(|| "kvorum-data".into()),
            processes: supervised.as_ref().map_or(1, |it| it.members),
            supervised,
            shutdown_delay_ms: given(raw, "shutdown_delay", value::delay_ms)?.unwrap_or(0),
            listen,
            peer_listen,
            advertise: given(raw, "advertise", value::reachable_address)?,
            peer_advertise: given(raw, "peer_advertise", value::reachable_address)?,
            resp_listen: given(raw, "resp_listen", value::address)?,
            unix_socket: given(raw, "unix_socket", value::file)?,
            unix_socket_mode: given(raw, "unix_socket_mode", value::file_mode)?.unwrap_or(0o600),
            cluster_port: port_addresses(raw, "cluster_listen", "cluster_advertise")?,
            sentinel_anonymous: given(raw, "sentinel_anonymous", is_anonymous)?.unwrap_or(false),
            sentinel_port,
            sentinel_name: given(raw, "sentinel_name", value::name)?
                .unwrap_or_else(|| "mymaster".into()),
            etcd_port: port_addresses(raw, "etcd_listen", "etcd_advertise")?,
            memcached: MemcachedSettings::new(raw)?,
            consul: ConsulSettings::new(raw)?,
            http_listen: given(raw, "http_listen", value::address)?,
            console_listen: given(raw, "console_listen", value::address)?,
            cluster_secret_file: given(raw, "cluster_secret_file", value::file)?,
            tls_cert_file,
            tls_key_file: given(raw, "tls_key_file", value::file)?,
            tls_ca_cert_file: given(raw, "tls_ca_cert_file", value::file)?,
            peer_tls: given(raw, "peer_tls", value::tls_mode)?.unwrap_or_default(),
            client_tls: given(raw, "tls", value::tls_mode)?.unwrap_or(client_tls),
            tls_require_client_cert: switch(raw, "tls_require_client_cert")?,
            tls_cert_login: given(raw, "tls_cert_login", value::boolean)?.unwrap_or(true),
            requires_tls13: given(raw, "tls_min_version", value::is_tls13)?.unwrap_or(false),
            protected_mode: given(raw, "protected_mode", value::boolean)?,
            require_login: switch(raw, "require_login")?,
            password_file: given(raw, "password_file", value::file)?,
            repair_from_peers: switch(raw, "repair_from_peers")?,
            trace_peers: switch(raw, "trace_peers")?,
            members,
            join: raw.get("join").map_or(Ok(Vec::new()), |join| join.parse_all(value::address))?,
            bootstrap_majority: switch(raw, "bootstrap_majority")?,
            hold_cluster_version: held,
            write_quorum: given(raw, "write_quorum", value::write_quorum)?
                .unwrap_or(Quorum::Majority),
            read_quorum: given(raw, "read_quorum", value::read_quorum)?.unwrap_or(Quorum::Majority),
            quorum_timeout_ms: number(raw, "quorum_timeout_ms", 5000, TIMEOUT_MS_MAX)?,
            read_lease: given(raw, "read_lease_ms", value::read_lease)?.flatten(),
            zone: given(raw, "zone", value::name)?,
            follower_writes,
            reports_master: given(raw, "report_role", reports_master)?.unwrap_or(false),
            spread_leaders: given(raw, "spread_leaders", value::boolean)?.unwrap_or(true),
            fsync: given(raw, "fsync", value::fsync)?.unwrap_or(Fsync::Always),
            busy_poll_us: given(raw, "busy_poll_us", value::busy_poll_us)?,
            heartbeat_ms: number(raw, "heartbeat_ms", 50, TIMEOUT_MS_MAX)?,
            election_timeout_ms: number(raw, "election_timeout_ms", 300, TIMEOUT_MS_MAX)?,
            limits: Limits {
                key_bytes_max: size(raw, "key_bytes_max", limits::KEY_BYTES_MAX)?
                    .unwrap_or(limits::KEY_BYTES_MAX),
                value_bytes_max: size(raw, "value_bytes_max", limits::VALUE_BYTES_MAX)?
                    .unwrap_or(limits::VALUE_BYTES_DEFAULT),
            },
            transaction_bytes_max: size(raw, "transaction_bytes_max", TRANSACTION_BYTES_MAX)?
                .unwrap_or(TRANSACTION_BYTES_DEFAULT),
            etcd_limits: protocols::etcd_limits(raw)?,
            connections_max: usize::try_from(connections_max).expect("CONNECTIONS_MAX fits"),
            client_output_bytes_max: size(raw, "client_output_max", usize::MAX)?
                .unwrap_or(CLIENT_OUTPUT_BYTES_MAX_DEFAULT),
            client_input_bytes_max: CLIENT_INPUT_BYTES_MAX,
            log_cache_bytes: HISTORY_BYTES_DEFAULT,
            container_bytes: None,
            memory_bytes_max: given(raw, "memory_max", |word| value::size(word, u64::MAX))?,
            resident_max: given(raw, "resident_max", resident_max)?.flatten(),
            spills_everything: switch(raw, "spill_everything")?,
            evict: given(raw, "evict", value::evict)?.unwrap_or_default(),
            database_limits: given(raw, "database_limits", database_limits)?.unwrap_or_default(),
            notices: given(raw, "notify_keyspace_events", value::notices)?.unwrap_or_default(),
            history_bytes: size(raw, "history_bytes", usize::MAX)?.unwrap_or(HISTORY_BYTES_DEFAULT),
            reduces_history: raw.get("history_bytes").is_none(),
            history_ms: given(raw, "history_ms", |word| value::number(word, HISTORY_MS_MAX))?,
            etcd_compaction_retention: given(
                raw,
                "etcd_compaction_retention",
                value::retention_or_off,
            )?
            .unwrap_or(Some(ETCD_RETENTION_DEFAULT)),
            snapshot_log_percent: number(raw, "snapshot_log_percent", 100, LOG_PERCENT_MAX)?,
            snapshot_log_bytes_min: given(raw, "snapshot_log_bytes_min", |word| {
                value::size(word, LOG_BYTES_BETWEEN_SNAPSHOTS_MAX)
            })?,
            incremental_snapshots: given(raw, "incremental_snapshots", value::boolean_or_auto)?
                .flatten(),
            archive_dir: given(raw, "archive_dir", value::archive)?,
            archive_retention: given(raw, "archive_retention", value::retention)?
                .unwrap_or(ARCHIVE_RETENTION_DEFAULT),
            archive_interval: given(raw, "archive_interval", value::archive_interval)?
                .unwrap_or(ARCHIVE_INTERVAL_DEFAULT),
            log_format: given(raw, "log_format", value::log_format)?.unwrap_or_default(),
            log_level: given(raw, "log_level", value::log_level)?,
            audit_log_file: given(raw, "audit_log_file", value::file)?,
            audit_reads: switch(raw, "audit_reads")?,
            address_limits: share_limits(raw, ADDRESS_LIMITS)?,
            user_limits: share_limits(raw, USER_LIMITS)?,
        };
        config.check(raw)?;
        Ok(config)
    }

    /// Returns whether peers must authenticate, which allows them to connect from other machines.
    #[must_use]
    pub fn proves_peers(&self) -> bool {
        self.cluster_secret_file.is_some() || self.peer_tls == TlsMode::Required
    }

    /// Whether the DNS port serves only loopback clients. A query has no credentials, so a password
    /// does not change this.
    #[must_use]
    pub fn protects_dns(&self) -> bool {
        self.protected_mode != Some(false) && !self.consul.dns_anonymous
    }

    /// How many voters the cluster has at its first boot.
    #[must_use]
    pub fn voter_count(&self) -> usize {
        self.members.as_ref().map_or(1, |members| members.voters().count())
    }
}

/// Parses a setting, if it is set.
fn given<T>(
    raw: &RawConfig,
    key: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, ConfigError> {
    raw.get(key).map(|given| given.parse(parse)).transpose()
}

fn count(raw: &RawConfig, key: &str, max: u64) -> Result<Option<u32>, ConfigError> {
    let number = given(raw, key, |word| value::number(word, max))?;
    Ok(number.map(|number| number.try_into().expect("the limits have 32 bits")))
}

/// On or off; off unless it is given.
fn switch(raw: &RawConfig, key: &str) -> Result<bool, ConfigError> {
    Ok(given(raw, key, value::boolean)?.unwrap_or(false))
}

/// A number from 1 to `max`.
fn number(raw: &RawConfig, key: &str, default: u64, max: u64) -> Result<u64, ConfigError> {
    Ok(given(raw, key, |word| value::number(word, max))?.unwrap_or(default))
}

/// A size in bytes from 1 to `max`.
fn size(raw: &RawConfig, key: &str, max: usize) -> Result<Option<usize>, ConfigError> {
    given(raw, key, |word| {
        let bytes = value::size(word, u64::try_from(max).expect("a usize fits in a u64"))?;
        Ok(usize::try_from(bytes).expect("at most `max`"))
    })
}

/// Parses the addresses of a port from the settings with these names.
fn port_addresses(
    raw: &RawConfig,
    listen: &'static str,
    advertise: &str,
) -> Result<Option<PortAddresses>, ConfigError> {
    match (given(raw, listen, value::address)?, given(raw, advertise, value::reachable_address)?) {
        (None, Some(_)) => {
            Err(Conflict::AdvertiseWithoutPort { listen }.at(raw.origin(&[advertise])))
        }
        (listen, advertise) => Ok(listen.map(|listen| PortAddresses { listen, advertise })),
    }
}

/// Parses the quotas from the settings with these names.
fn share_limits(
    raw: &RawConfig,
    [connections, requests, memory]: [&str; 3],
) -> Result<ShareLimits, ConfigError> {
    let count = |key, max| given(raw, key, |word| value::number(word, max));
    let connections_max = count(connections, CONNECTIONS_MAX)?;
    Ok(ShareLimits {
        connections_max: connections_max
            .map(|count| usize::try_from(count).expect("CONNECTIONS_MAX fits")),
        requests_per_second_max: count(requests, REQUESTS_PER_SECOND_MAX)?,
        memory_bytes_max: size(raw, memory, usize::MAX)?,
    })
}

/// The voters and learners, when there is a list of them.
fn members(raw: &RawConfig, own: NodeId) -> Result<Option<MemberList>, ConfigError> {
    let mut members = Vec::new();
    for (key, role) in [("member", Role::Voter), ("learner", Role::Learner)] {
        if let Some(given) = raw.get(key) {
            members.extend(given.parse_all(|word| value::member(word, role))?);
        }
    }
    let origin = raw.origin(&["member", "learner"]);
    if members.is_empty() {
        return Ok(None);
    }
    if members.iter().all(|member| member.role == Role::Learner) {
        return Err(Conflict::LearnersWithoutVoters.at(origin));
    }
    check_client_addresses(&members).map_err(|conflict| conflict.at(origin))?;
    let members = MemberList::new(members).map_err(|error| Conflict::Members(error).at(origin))?;
    match members.get(own) {
        Some(_) => Ok(Some(members)),
        None => Err(Conflict::OwnIdMissing { id: own }.at(origin)),
    }
}

/// Checks that client addresses are unique, so that a redirect reaches the right node.
fn check_client_addresses(members: &[Member]) -> Result<(), Conflict> {
    for (at, member) in members.iter().enumerate() {
        let client = &member.client;
        let elsewhere = members[..at].iter().any(|other| other.client == *client);
        if elsewhere || members.iter().any(|other| other.peer == *client) {
            return Err(Conflict::DuplicateAddress { address: client.clone() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
