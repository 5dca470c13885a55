//! The settings for the clients of Memcached, Consul and etcd.

use kvorum_consul::target::Networks;
use kvorum_etcd::limits::Limits;
use kvorum_protocol::limits::DATABASES;

use super::{ConfigError, RawConfig, given, number, size, value};

/// The settings of the Memcached port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemcachedSettings {
    /// Its address.
    pub listen: String,
    /// The database of the items.
    pub database: u8,
}

impl MemcachedSettings {
    pub(super) fn new(raw: &RawConfig) -> Result<Option<MemcachedSettings>, ConfigError> {
        // `flush_all` empties the database, so the default is far from those of Redis clients.
        let database = given(raw, "memcached_database", database)?.unwrap_or(DATABASES - 1);
        let listen = given(raw, "memcached_listen", value::address)?;
        Ok(listen.map(|listen| MemcachedSettings { listen, database }))
    }
}

/// The settings for Consul clients.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// The networks that health checks may connect to.
    pub check_networks: Networks,
}

impl ConsulSettings {
    pub(super) fn new(raw: &RawConfig) -> Result<ConsulSettings, ConfigError> {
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

pub(super) fn etcd_limits(raw: &RawConfig) -> Result<Limits, ConfigError> {
    let default = Limits::DEFAULT;
    let ops = number(raw, "etcd_txn_ops_max", default.txn_ops as u64, Limits::MAX.txn_ops as u64)?;
    Ok(Limits {
        request_bytes: size(raw, "etcd_request_bytes_max", Limits::MAX.request_bytes)?
            .unwrap_or(default.request_bytes),
        txn_ops: usize::try_from(ops).expect("it is at most a usize"),
    })
}

fn database(word: &str) -> Result<u8, String> {
    word.parse()
        .ok()
        .filter(|it| *it < DATABASES)
        .ok_or(format!("a number from 0 to {}", DATABASES - 1))
}
