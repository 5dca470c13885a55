//! All settings of a node: the released [`Config`], and the settings added since.

use std::time::Duration;

use kvorum_commands::{DatabaseLimits, EvictionPolicy};
use kvorum_consul::target::Networks;
use kvorum_etcd::limits::Limits;
use kvorum_protocol::limits::{DATABASES, TRANSACTION_BYTES_DEFAULT, TRANSACTION_BYTES_MAX};

use super::container::RESIDENT_BYTES_MIN;
use super::{
    CgroupLimits, Config, ConfigError, Evict, FollowerWrites, Footprint, RawConfig, Supervised,
    given, number, size, value,
};

/// A shorter read lease would need more than 100 renewals a second.
const READ_LEASE_MIN: Duration = Duration::from_millis(30);

/// The longest read lease. A failover takes as long, and must end before clients get errors.
#[doc(hidden)]
pub const READ_LEASE_MAX: Duration = Duration::from_secs(2);

/// With the time of an order and of an upload, a write reaches the bucket within five seconds.
const ARCHIVE_INTERVAL_DEFAULT: Duration = Duration::from_secs(3);

/// All settings of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The settings of release 0.1.2.
    pub base: Config,
    /// The cluster version does not rise above this one while this node is a member.
    pub hold_cluster_version: Option<u16>,
    /// Whether a majority of empty voters may form a cluster.
    pub bootstrap_majority: bool,
    /// Whether clients without a password are served only over loopback. `None` means that they
    /// are, and that the operator has not confirmed this for the data of an earlier release.
    pub protected_mode: Option<bool>,
    /// Whether a client certificate authenticates the user of the same name.
    pub tls_cert_login: bool,
    /// Whether clients with TLS 1.2 are refused.
    pub requires_tls13: bool,
    /// The duration of the read lease, if there is one.
    pub read_lease: Option<Duration>,
    /// The settings for Redis clients.
    pub redis: RedisSettings,
    /// The settings for etcd clients.
    pub etcd: EtcdSettings,
    /// The settings of the Memcached port, if there is one.
    pub memcached: Option<MemcachedSettings>,
    /// The settings for Consul clients.
    pub consul: ConsulSettings,
    /// Whether a single node keeps less than [`Config::history_bytes`] until its first watch or
    /// `LIST`.
    pub reduces_history: bool,
    /// The memory for keys and values, if cold values move to the disk.
    pub resident_max: Option<usize>,
    /// Whether snapshots refer to the cold values, unless the number of voters decides.
    pub incremental_snapshots: Option<bool>,
    /// The least time between uploads of the log to a bucket.
    pub archive_interval: Duration,
    #[doc(hidden)]
    pub database_limits: DatabaseLimits,
    /// The policy for which [`Config::evict`] stands.
    exact_policy: EvictionPolicy,
    /// Whether all values count as cold, for tests.
    #[doc(hidden)]
    pub spills_everything: bool,
    /// Set if a machine runs this node.
    pub supervised: Option<Supervised>,
}

/// The settings for etcd clients that are newer than release 0.1.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdSettings {
    /// The limit on an encoded write.
    pub request_bytes_max: usize,
    /// The limit on the operations in a branch of a transaction.
    pub txn_ops_max: usize,
}

impl Default for EtcdSettings {
    fn default() -> EtcdSettings {
        let Limits { request_bytes, txn_ops } = Limits::DEFAULT;
        EtcdSettings { request_bytes_max: request_bytes, txn_ops_max: txn_ops }
    }
}

impl EtcdSettings {
    fn new(raw: &RawConfig) -> Result<EtcdSettings, ConfigError> {
        let (default, max) = (Limits::DEFAULT, Limits::MAX);
        let ops = number(raw, "etcd_txn_ops_max", default.txn_ops as u64, max.txn_ops as u64)?;
        Ok(EtcdSettings {
            request_bytes_max: size(raw, "etcd_request_bytes_max", max.request_bytes)?
                .unwrap_or(default.request_bytes),
            txn_ops_max: usize::try_from(ops).expect("it is at most a usize"),
        })
    }

    /// Returns them in the form that the keyspace checks.
    #[doc(hidden)]
    pub fn limits(self) -> Limits {
        Limits { request_bytes: self.request_bytes_max, txn_ops: self.txn_ops_max }
    }
}

/// The settings of the Memcached port.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemcachedSettings {
    /// Its address.
    pub listen: String,
    /// The database of the items.
    pub database: u8,
}

impl MemcachedSettings {
    fn new(raw: &RawConfig) -> Result<Option<MemcachedSettings>, ConfigError> {
        // `flush_all` empties the database, so the default is far from those of Redis clients.
        let database = given(raw, "memcached_database", database)?.unwrap_or(DATABASES - 1);
        let listen = given(raw, "memcached_listen", value::address)?;
        Ok(listen.map(|listen| MemcachedSettings { listen, database }))
    }
}

/// Returns `--resident-max` alone.
///
/// # Errors
/// It is invalid.
pub fn resident_max_of(raw: &RawConfig) -> Result<Option<usize>, ConfigError> {
    let parse = |word: &str| (word != "none").then(|| parse_resident_max(word)).transpose();
    Ok(given(raw, "resident_max", parse)?.flatten())
}

/// Parses `--resident-max`.
///
/// # Errors
/// A description of the valid values.
pub fn parse_resident_max(word: &str) -> Result<usize, String> {
    let bytes = value::size(word, u64::MAX).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.filter(|bytes| *bytes >= RESIDENT_BYTES_MIN).ok_or(
        "a size of at least 16mb and below 16 EiB, in whole units, such as 1536mb or 4GiB".into(),
    )
}

fn database(word: &str) -> Result<u8, String> {
    word.parse()
        .ok()
        .filter(|it| *it < DATABASES)
        .ok_or(format!("a number from 0 to {}", DATABASES - 1))
}

/// The settings for Consul clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsulSettings {
    /// The address of the HTTP API.
    pub listen: Option<String>,
    /// The address for DNS.
    pub dns_listen: Option<String>,
    /// Whether DNS answers other hosts in protected mode.
    pub dns_anonymous: bool,
    /// The value of `--consul-database`. Without one, the store determines the database.
    pub shared_database: Option<u8>,
    /// The name of the datacenter, in lower case.
    pub datacenter: String,
    /// Whether sessions and critical instances end without Consul's grace periods.
    pub has_exact_timers: bool,
    #[doc(hidden)]
    pub check_networks: Networks,
}

impl Default for ConsulSettings {
    fn default() -> ConsulSettings {
        ConsulSettings::new(&RawConfig::default()).expect("the defaults are valid")
    }
}

impl ConsulSettings {
    fn new(raw: &RawConfig) -> Result<ConsulSettings, ConfigError> {
        let label = |word: &str| {
            let is_plain = word.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
            match is_plain && (1..64).contains(&word.len()) {
                true => Ok(word.to_ascii_lowercase()),
                false => Err("a name of up to 63 letters, digits, hyphens and underscores".into()),
            }
        };
        let dns_listen = given(raw, "dns_listen", value::address)?;
        let is_anonymous = |word: &str| match value::boolean(word)? {
            true if dns_listen.is_none() => {
                Err("possible without a DNS port; set --dns-listen".into())
            }
            is_anonymous => Ok(is_anonymous),
        };
        let shared_database = given(raw, "consul_database", database)?;
        Ok(ConsulSettings {
            listen: given(raw, "consul_listen", value::address)?,
            dns_anonymous: given(raw, "dns_anonymous", is_anonymous)?.unwrap_or(false),
            dns_listen,
            shared_database,
            datacenter: given(raw, "consul_datacenter", label)?.unwrap_or("dc1".into()),
            has_exact_timers: given(raw, "consul_exact_timers", value::boolean)?.unwrap_or(false),
            check_networks: given(raw, "consul_check_networks", str::parse)?.unwrap_or_default(),
        })
    }
}

/// The settings for Redis clients that are newer than release 0.1.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RedisSettings {
    /// Whether the client port of every node that forwards writes reports the role `master`.
    pub reports_master: bool,
    /// Whether the Sentinel port answers queries without authentication.
    pub sentinel_anonymous: bool,
    /// The limit on the commands of one transaction.
    pub transaction_bytes_max: usize,
}

impl Default for RedisSettings {
    fn default() -> RedisSettings {
        let transaction_bytes_max = TRANSACTION_BYTES_DEFAULT;
        RedisSettings { reports_master: false, sentinel_anonymous: false, transaction_bytes_max }
    }
}

impl RedisSettings {
    fn new(raw: &RawConfig, base: &Config) -> Result<RedisSettings, ConfigError> {
        let reports_master = |word: &str| match word.to_ascii_lowercase().as_str() {
            "master" if base.follower_writes == FollowerWrites::Redirect => {
                Err("possible with --follower-writes redirect; use 'actual'".into())
            }
            "master" => Ok(true),
            "actual" => Ok(false),
            _ => Err("'actual' or 'master'".into()),
        };
        let is_anonymous = |word: &str| match value::boolean(word)? {
            true if base.sentinel_port.is_none() => {
                Err("possible without a Sentinel port; set --sentinel-listen".into())
            }
            is_anonymous => Ok(is_anonymous),
        };
        Ok(RedisSettings {
            reports_master: given(raw, "report_role", reports_master)?.unwrap_or(false),
            sentinel_anonymous: given(raw, "sentinel_anonymous", is_anonymous)?.unwrap_or(false),
            transaction_bytes_max: size(raw, "transaction_bytes_max", TRANSACTION_BYTES_MAX)?
                .unwrap_or(TRANSACTION_BYTES_DEFAULT),
        })
    }
}

impl Settings {
    /// Whether the DNS port serves only loopback clients. A query has no credentials, so a password
    /// does not change this.
    #[must_use]
    pub fn protects_dns(&self) -> bool {
        self.protected_mode != Some(false) && !self.consul.dns_anonymous
    }

    /// Parses the raw values, and fits the defaults into the container's limits.
    ///
    /// # Errors
    /// A value is invalid or conflicts with another.
    pub fn new(raw: &RawConfig, limits: CgroupLimits) -> Result<Settings, ConfigError> {
        let supervised = Supervised::new(raw)?;
        let members = supervised.as_ref().map_or(1, |it| it.members);
        let resident_max = resident_max_of(raw)?;
        let base = Config::new(raw)?.shared_by(Footprint { members, resident_max }, raw, limits);
        let held = given(raw, "hold_cluster_version", value::held_version)?.flatten();
        let lease = |word: &str| match word.parse().map(Duration::from_millis) {
            Ok(Duration::ZERO) => Ok(None),
            Ok(lease) if (READ_LEASE_MIN..=READ_LEASE_MAX).contains(&lease) => Ok(Some(lease)),
            _ => Err("0 or a plain number of milliseconds from 30 to 2000".into()),
        };
        Ok(Settings {
            incremental_snapshots: incremental_snapshots_of(raw)?,
            archive_interval: given(raw, "archive_interval", value::archive_interval)?
                .unwrap_or(ARCHIVE_INTERVAL_DEFAULT),
            protected_mode: given(raw, "protected_mode", value::boolean)?,
            tls_cert_login: given(raw, "tls_cert_login", value::boolean)?.unwrap_or(true),
            requires_tls13: given(raw, "tls_min_version", value::is_tls13)?.unwrap_or(false),
            read_lease: given(raw, "read_lease_ms", lease)?.flatten(),
            database_limits: given(raw, "database_limits", |word| Ok(word.parse()?))?
                .unwrap_or_default(),
            exact_policy: given(raw, "evict", value::evict)?.unwrap_or_default(),
            redis: RedisSettings::new(raw, &base)?,
            etcd: EtcdSettings::new(raw)?,
            memcached: MemcachedSettings::new(raw)?,
            consul: ConsulSettings::new(raw)?,
            resident_max,
            spills_everything: given(raw, "spill_everything", value::boolean)?.unwrap_or(false),
            supervised,
            reduces_history: raw.get("history_bytes").is_none(),
            base,
            hold_cluster_version: held,
            bootstrap_majority: given(raw, "bootstrap_majority", value::boolean)?.unwrap_or(false),
        })
    }

    /// Returns this process's share of the memory of its container or host.
    #[doc(hidden)]
    #[must_use]
    pub fn physical_share(&self) -> u64 {
        let members = self.supervised.as_ref().map_or(1, |it| it.members.max(1));
        self.base.physical_bytes() / u64::from(members)
    }

    /// Returns the eviction policy. A program may have changed [`Config::evict`].
    #[doc(hidden)]
    #[must_use]
    pub fn eviction_policy(&self) -> EvictionPolicy {
        match self.base.evict {
            evict if evict == Evict::nearest(self.exact_policy) => self.exact_policy,
            Evict::None => EvictionPolicy::None,
            Evict::Ttl => EvictionPolicy::Ttl,
            Evict::Lru => EvictionPolicy::Lru,
            Evict::Lfu => EvictionPolicy::Lfu,
        }
    }
}

/// Parses `--incremental-snapshots`, which is `None` for `auto`.
pub(super) fn incremental_snapshots_of(raw: &RawConfig) -> Result<Option<bool>, ConfigError> {
    let parse = |word: &str| match word {
        "auto" => Ok(None),
        _ => value::boolean(word).map(Some).map_err(|_| "auto, true or false".into()),
    };
    Ok(given(raw, "incremental_snapshots", parse)?.flatten())
}

impl From<Config> for Settings {
    fn from(base: Config) -> Settings {
        let (redis, etcd, consul) = Default::default();
        Settings {
            base,
            hold_cluster_version: None,
            bootstrap_majority: false,
            protected_mode: None,
            tls_cert_login: true,
            requires_tls13: false,
            read_lease: None,
            redis,
            etcd,
            memcached: None,
            consul,
            reduces_history: false,
            resident_max: None,
            incremental_snapshots: None,
            archive_interval: ARCHIVE_INTERVAL_DEFAULT,
            database_limits: DatabaseLimits::default(),
            exact_policy: EvictionPolicy::None,
            spills_everything: false,
            supervised: None,
        }
    }
}
