//! The flags of `kvorum serve`.

use std::path::PathBuf;

/// All flags of `kvorum serve`. Values stay unparsed, so that flags, variables and the file share
/// one parser.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(about = None, long_about = None)]
pub struct ServeFlags {
    /// TOML file with any of these settings, spelled with `_`; also KVORUM_CONFIG
    #[arg(long, value_name = "FILE", help_heading = "Node")]
    pub config: Option<PathBuf>,

    /// Node id, from 1 to 65535; `ordinal` is the number at the end of the host name plus 1, so
    /// kvorum-0 is node 1 [default: 1]
    #[arg(long, value_name = "N", help_heading = "Node")]
    pub id: Option<String>,

    /// Directory for the log and snapshots; created if missing [default: kvorum-data]
    #[arg(long, value_name = "DIR", help_heading = "Node")]
    pub data: Option<String>,

    /// Time for which the node fails /readyz but keeps serving after SIGTERM, such as 500ms or 10s;
    /// a second signal ends it [default: 0]
    #[arg(long, value_name = "TIME", help_heading = "Node")]
    pub shutdown_delay: Option<String>,

    /// Client address, for RESP and the binary and text protocols [default: this node's member
    /// entry, else 127.0.0.1:6379]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub listen: Option<String>,

    /// Address for connections from the other nodes [default: this node's member entry]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub peer_listen: Option<String>,

    /// Client address to advertise, if it differs from --listen, as with a mapped port [default:
    /// the listen address]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub advertise: Option<String>,

    /// Peer address to advertise, if it differs from --peer-listen [default: the peer listen
    /// address]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub peer_advertise: Option<String>,

    /// Additional RESP-only address, which also accepts inline commands [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub resp_listen: Option<String>,

    /// Unix domain socket that serves the protocols of --listen, without TLS [default: none]
    #[arg(long, value_name = "PATH", help_heading = "Network")]
    pub unix_socket: Option<String>,

    /// Permissions of --unix-socket in octal; clients need write permission [default: 600]
    #[arg(long, value_name = "MODE", help_heading = "Network")]
    pub unix_socket_mode: Option<String>,

    /// Address for Redis Cluster clients; if it equals --listen, that port runs in cluster mode
    /// [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub cluster_listen: Option<String>,

    /// Address to advertise for --cluster-listen [default: its address, with the advertised client
    /// host if it is a wildcard or --advertise is set]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub cluster_advertise: Option<String>,

    /// Address that serves only Sentinel's commands, for libraries that check the server's mode
    /// [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub sentinel_listen: Option<String>,

    /// Address to advertise for --sentinel-listen [default: as for --cluster-advertise]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub sentinel_advertise: Option<String>,

    /// Master name that Sentinel clients ask for; the same on every node [default: mymaster]
    #[arg(long, value_name = "NAME", help_heading = "Network")]
    pub sentinel_name: Option<String>,

    /// Address for etcd clients: gRPC and the JSON gateway [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub etcd_listen: Option<String>,

    /// Address to advertise for --etcd-listen [default: as for --cluster-advertise]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub etcd_advertise: Option<String>,

    /// HTTP address for Prometheus metrics, health checks and the status page [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub http_listen: Option<String>,

    /// HTTP address for the console, a data browser; beyond loopback it requires users and TLS
    /// [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub console_listen: Option<String>,

    /// Role that INFO, ROLE and HELLO report on the client port; with `master`, a library that
    /// checks the role writes through any node [default: actual]
    #[arg(long, value_name = "actual|master", help_heading = "Network")]
    pub report_role: Option<String>,

    /// Address for Memcached clients, usually with port 11211 [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Network")]
    pub memcached_listen: Option<String>,

    /// Database of Memcached's items, which flush_all empties; must match on all nodes [default:
    /// 15]
    #[arg(long, value_name = "N", help_heading = "Network")]
    pub memcached_database: Option<String>,

    /// A voter, such as 1=127.0.0.1:6381/127.0.0.1:7381; repeat it, with the same list on every
    /// node
    #[arg(long, value_name = "ID=CLIENT/PEER", help_heading = "Cluster")]
    pub member: Vec<String>,

    /// A non-voting replica; repeat it, with the same list on every node
    #[arg(long, value_name = "ID=CLIENT/PEER", help_heading = "Cluster")]
    pub learner: Vec<String>,

    /// Join the running cluster that has these servers, after `kvorum member add`
    #[arg(long, value_name = "HOST:PORT,...", help_heading = "Cluster")]
    pub join: Vec<String>,

    /// Interval between the leader's heartbeats [default: 50]
    #[arg(long, value_name = "MS", help_heading = "Cluster")]
    pub heartbeat_ms: Option<String>,

    /// Election timeout T: a follower starts an election after a random time in [T, 2T) without a
    /// message from the leader [default: 300]
    #[arg(long, value_name = "MS", help_heading = "Cluster")]
    pub election_timeout_ms: Option<String>,

    /// Truncate a damaged log at startup, and recover the entries from the cluster [default: false]
    ///
    /// Runs `kvorum repair` at every start, without confirmation. The vote and the index of the
    /// last acknowledged entry are preserved; if they cannot be determined, the node refuses to
    /// start.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Cluster")]
    pub repair_from_peers: Option<String>,

    /// Keep the cluster version at or below N, so that an upgrade can be undone; 11 allows going
    /// back to release 0.1.5 [default: none]
    #[arg(long, value_name = "N", help_heading = "Cluster")]
    pub hold_cluster_version: Option<String>,

    /// Form a new cluster once a majority of its voters run, instead of all; only for the first
    /// start [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Cluster")]
    pub bootstrap_majority: Option<String>,

    /// W: the number of voters that must store a write before it is acknowledged [default:
    /// majority]
    #[arg(long, value_name = "majority|all|N", help_heading = "Consistency and durability")]
    pub write_quorum: Option<String>,

    /// R: the number of voters that a read consults; 1 reads local state [default: majority]
    #[arg(long, value_name = "majority|N", help_heading = "Consistency and durability")]
    pub read_quorum: Option<String>,

    /// Maximum time that a request waits for W or R [default: 5000]
    #[arg(long, value_name = "MS", help_heading = "Consistency and durability")]
    pub quorum_timeout_ms: Option<String>,

    /// How a follower serves the writes of Redis clients: it forwards them to the leader, or
    /// answers READONLY [default: forward]
    #[arg(long, value_name = "forward|redirect", help_heading = "Consistency and durability")]
    pub follower_writes: Option<String>,

    /// In a sharded store, transfer leadership to even out the number of leaders on each host
    /// [default: true]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Consistency and durability")]
    pub spread_leaders: Option<String>,

    /// When a write is acknowledged: once a majority has synced it (always), or also once all
    /// voters have written it (replicated), or once a majority has written it, with a sync every MS
    /// milliseconds or never [default: always]
    #[arg(long, value_name = "always|replicated|MS|never")]
    #[arg(help_heading = "Consistency and durability")]
    pub fsync: Option<String>,

    /// Take a snapshot when the log has grown by this percentage of the data size [default: 100]
    #[arg(long, value_name = "PERCENT", help_heading = "Consistency and durability")]
    pub snapshot_log_percent: Option<String>,

    /// Minimum log growth between snapshots [default: 1/16 of the free disk space, at least 128mb
    /// and at most 512mb]
    #[arg(long, value_name = "SIZE", help_heading = "Consistency and durability")]
    pub snapshot_log_bytes_min: Option<String>,

    /// Directory or s3://BUCKET/PREFIX that receives copies of the snapshots and the log, for
    /// point-in-time recovery [default: none]
    #[arg(long, value_name = "DIR|URL", help_heading = "Consistency and durability")]
    pub archive_dir: Option<String>,

    /// How far back the archive reaches, such as 12h or 30d [default: 7d]
    #[arg(long, value_name = "TIME", help_heading = "Consistency and durability")]
    pub archive_retention: Option<String>,

    /// Least time between uploads of the log to a bucket, from 100ms to 10m [default: 3s]
    #[arg(long, value_name = "TIME", help_heading = "Consistency and durability")]
    pub archive_interval: Option<String>,

    /// Require clients to authenticate [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Security")]
    pub require_login: Option<String>,

    /// File with the password of the `default` user, like Redis's `requirepass`
    ///
    /// Without it, KVORUM_PASSWORD has the password, unless the node has --join or KVORUM_USER
    /// names another user. The cluster stores the password once most voters have it, and ACL LIST
    /// shows a hash of zeros. Without --cluster-secret-file or required peer TLS, the password also
    /// authenticates the peers.
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub password_file: Option<String>,

    /// File with the shared secret that authenticates peers; without it or required peer TLS, peers
    /// can connect only over loopback
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub cluster_secret_file: Option<String>,

    /// TLS for clients; `optional` also accepts plaintext [default: optional with a certificate,
    /// else off]
    #[arg(long, value_name = "off|optional|required", help_heading = "Security")]
    pub tls: Option<String>,

    /// TLS between nodes; `optional` falls back to plaintext for peers without TLS [default: off]
    #[arg(long, value_name = "off|optional|required", help_heading = "Security")]
    pub peer_tls: Option<String>,

    /// This node's certificate (PEM), followed by any intermediate certificates
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub tls_cert_file: Option<String>,

    /// Private key of this node's certificate
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub tls_key_file: Option<String>,

    /// CA certificates that verify peers and client certificates
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub tls_ca_cert_file: Option<String>,

    /// Require TLS clients to present a certificate that --tls-ca-cert-file verifies [default:
    /// false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Security")]
    pub tls_require_client_cert: Option<String>,

    /// Let clients of --sentinel-listen find the leader without authentication [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Security")]
    pub sentinel_anonymous: Option<String>,

    /// Serve clients without a password only over loopback, like Redis's `protected-mode`; `false`
    /// opens a server without a password to all hosts [default: true]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Security")]
    pub protected_mode: Option<String>,

    /// Let a client certificate authenticate the user of the same name, without a password
    /// [default: true]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Security")]
    pub tls_cert_login: Option<String>,

    /// The oldest version of TLS that clients may use [default: 1.2]
    #[arg(long, value_name = "1.2|1.3", help_heading = "Security")]
    pub tls_min_version: Option<String>,

    /// File with the shared secret that lets the machines manage each other's groups [default:
    /// --cluster-secret-file]
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub machine_secret_file: Option<String>,

    /// Memory limit for keys, values and search indexes, such as 512mb or 4GiB, like Redis's
    /// `maxmemory` [default: none]
    #[arg(long, value_name = "SIZE", help_heading = "Memory and keys")]
    pub memory_max: Option<String>,

    /// Eviction policy at the limits of memory and disk: none (reject writes), lru (least recently
    /// used), lfu (least frequently used), lrm (least recently modified) or random; for keys with a
    /// TTL only: ttl (soonest expiry), volatile-lru, volatile-lfu, volatile-lrm or volatile-random
    /// [default: none]
    #[arg(long, value_name = "POLICY", help_heading = "Memory and keys")]
    pub evict: Option<String>,

    /// Maximum key size, at most 65535 [default: 65535]
    #[arg(long, value_name = "SIZE", help_heading = "Memory and keys")]
    pub key_bytes_max: Option<String>,

    /// Maximum size of a string, a field or an element, at most 64mb [default: 64mb, or in a
    /// container 1/8 of the memory beyond --memory-max, at least 8mb]
    #[arg(long, value_name = "SIZE", help_heading = "Memory and keys")]
    pub value_bytes_max: Option<String>,

    /// Keyspace notifications to publish, in Redis's syntax such as KEA, until CONFIG SET sets them
    /// for the cluster [default: none]
    #[arg(long, value_name = "LETTERS", help_heading = "Memory and keys")]
    pub notify_keyspace_events: Option<String>,

    /// Size of the history from which watches resume after a reconnect [default: 32mb; less in a
    /// small container, and 4mb on a single node until its first watch or LIST]
    #[arg(long, value_name = "SIZE", help_heading = "Memory and keys")]
    pub history_bytes: Option<String>,

    /// Maximum age of the watch history [default: none]
    #[arg(long, value_name = "MS", help_heading = "Memory and keys")]
    pub history_ms: Option<String>,

    /// Age at which the history of the etcd keyspace is compacted, such as 10m or 2h; auto compacts
    /// it at 1 GiB, and off leaves compaction to the clients [default: auto]
    #[arg(long, value_name = "TIME|auto|off", help_heading = "Memory and keys")]
    pub etcd_compaction_retention: Option<String>,

    /// Memory for keys and values on this node, at least 16mb; values that do not fit move to the
    /// disk, so that the data can grow up to --memory-max [default: none]
    #[arg(
        long,
        value_name = "SIZE",
        help_heading = "Memory and keys",
        allow_negative_numbers = true
    )]
    pub resident_max: Option<String>,

    /// With --resident-max, let snapshots refer to the cold values instead of copying them; a
    /// damaged value then needs a peer or a backup [default: auto, with three or more voters]
    #[arg(long, value_name = "auto|true|false", help_heading = "Memory and keys")]
    pub incremental_snapshots: Option<String>,

    /// Memory limits and eviction policies of single databases, such as 1=512mb:lru,2=1gb; --evict
    /// does not apply to these databases [default: none]
    #[arg(long, value_name = "DB=SIZE:POLICY,...", help_heading = "Memory and keys")]
    pub database_limits: Option<String>,

    /// Largest total size of the commands between MULTI and EXEC, at most 256mb [default: 128mb]
    #[arg(long, value_name = "SIZE", help_heading = "Memory and keys")]
    pub transaction_bytes_max: Option<String>,

    /// Largest write of an etcd client, at most 32mb, like etcd's --max-request-bytes [default:
    /// 1536kb]
    #[arg(long, value_name = "SIZE", help_heading = "Memory and keys")]
    pub etcd_request_bytes_max: Option<String>,

    /// Most operations in a branch of an etcd transaction, at most 32768, like etcd's --max-txn-ops
    /// [default: 128]
    #[arg(long, value_name = "N", help_heading = "Memory and keys")]
    pub etcd_txn_ops_max: Option<String>,

    /// Maximum number of client connections [default: 10000]
    #[arg(long, value_name = "N", help_heading = "Client limits")]
    pub connections_max: Option<String>,

    /// Total limit for the output buffers of all clients, such as 512mb or 4GiB [default: 1gb; less
    /// in a small container]
    #[arg(long, value_name = "SIZE", help_heading = "Client limits")]
    pub client_output_max: Option<String>,

    /// Maximum number of connections per client IP address [default: none]
    #[arg(long, value_name = "N", help_heading = "Client limits")]
    pub connections_per_address_max: Option<String>,

    /// Rate limit per client IP address; faster clients are throttled [default: none]
    #[arg(long, value_name = "N", help_heading = "Client limits")]
    pub requests_per_second_max: Option<String>,

    /// Limit for buffered requests and replies per client IP address [default: none]
    #[arg(long, value_name = "SIZE", help_heading = "Client limits")]
    pub memory_per_address_max: Option<String>,

    /// Maximum number of connections per authenticated user [default: none]
    #[arg(long, value_name = "N", help_heading = "Client limits")]
    pub connections_per_user_max: Option<String>,

    /// Rate limit per user; faster clients are throttled [default: none]
    #[arg(long, value_name = "N", help_heading = "Client limits")]
    pub requests_per_second_per_user_max: Option<String>,

    /// Limit for buffered requests and replies per user [default: none]
    #[arg(long, value_name = "SIZE", help_heading = "Client limits")]
    pub memory_per_user_max: Option<String>,

    /// Format of the log on standard error; json writes one object per line [default: text]
    #[arg(long, value_name = "text|json", help_heading = "Logging")]
    pub log_format: Option<String>,

    /// Log level: error, warn, info, debug or trace; RUST_LOG overrides it, also per module
    /// [default: info]
    #[arg(long, value_name = "LEVEL", help_heading = "Logging")]
    pub log_level: Option<String>,

    /// Audit log of writes, authentications and denied requests, as JSON lines; reopened on SIGHUP
    /// [default: none]
    #[arg(long, value_name = "FILE", help_heading = "Logging")]
    pub audit_log_file: Option<String>,

    /// Include reads in the audit log [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Logging")]
    pub audit_reads: Option<String>,

    /// Log every message between this node and its peers [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Logging")]
    pub trace_peers: Option<String>,

    /// Maximum time in microseconds that two threads busy-poll between frequent small writes;
    /// lowers latency but uses more CPU [default: 500; 0 on one core or under a CPU quota]
    #[arg(long, value_name = "US", help_heading = "Performance")]
    pub busy_poll_us: Option<String>,

    /// Let each member answer linearizable reads without contacting another; a failover and a
    /// start then take about this long; from 30 to 2000, on all members [default: 0, no lease]
    #[arg(long, value_name = "MS", help_heading = "Performance")]
    pub read_lease_ms: Option<String>,

    /// Address for Consul's HTTP API, usually with port 8500 [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Consul")]
    pub consul_listen: Option<String>,

    /// Address for DNS queries about services, usually with port 8600 [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Consul")]
    pub dns_listen: Option<String>,

    /// Answer the DNS queries of other hosts in protected mode; DNS has no authentication [default:
    /// false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Consul")]
    pub dns_anonymous: Option<String>,

    /// Database that Consul's keys share with Redis clients; must match on all nodes [default: the
    /// one that the store has recorded, or else one of their own]
    #[arg(long, value_name = "N", help_heading = "Consul")]
    pub consul_database: Option<String>,

    /// Name of the datacenter in Consul's API and in DNS; must match on all nodes [default: dc1]
    #[arg(long, value_name = "NAME", help_heading = "Consul")]
    pub consul_datacenter: Option<String>,

    /// End a session after its TTL instead of twice that, and allow a
    /// DeregisterCriticalServiceAfter below one minute; unsafe for Patroni [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = "Consul")]
    pub consul_exact_timers: Option<String>,

    /// Networks that health checks may connect to, besides the address that registered them;
    /// must match on all nodes [default: none]
    #[arg(long, value_name = "CIDR,...", help_heading = "Consul")]
    pub consul_check_networks: Option<String>,

    /// Number of Raft groups that share the keys, each on a core of its own; it can be raised later
    /// [default: a single node]
    ///
    /// With any setting of this section, the server is a machine that runs members of the groups,
    /// and --id and --member name machines. Group N uses the client, peer and cluster ports that
    /// are N - 1 above the configured ones. Several groups need Redis Cluster clients.
    #[arg(long, value_name = "N", help_heading = "Machines")]
    pub groups: Option<String>,

    /// Number of voters in each group, each on another machine [default: 3; a single group or an
    /// adopted cluster keeps a higher number]
    #[arg(long, value_name = "N", help_heading = "Machines")]
    pub voters: Option<String>,

    /// Zone of this machine; the voters of each group are spread over the zones [default: none]
    #[arg(long, value_name = "NAME", help_heading = "Machines")]
    pub zone: Option<String>,

    /// Preferred zone for the leaders [default: none]
    #[arg(long, value_name = "NAME", help_heading = "Machines")]
    pub leader_zone: Option<String>,

    /// Self-repair: replace the members of a machine that alone has been unreachable for this long,
    /// such as 10m [default: never]
    #[arg(long, value_name = "TIME", help_heading = "Machines")]
    pub repair_after: Option<String>,

    /// Kubernetes StatefulSet whose pods are the machines [default: none]
    ///
    /// A pod with an empty volume adds or replaces its machine, the machines of deleted replicas
    /// are removed, and five or more machines have five voters. Needs --advertise, --peer-advertise
    /// and a service account that may get the StatefulSet, or its URL at a `kubectl proxy`.
    #[arg(long, value_name = "NAME|URL", help_heading = "Machines")]
    pub stateful_set: Option<String>,

    /// Move every value to the disk as soon as possible, for tests
    #[arg(long, value_name = "true|false", hide = true)]
    pub spill_everything: Option<String>,

    /// The group of a member that a machine has started.
    #[arg(long, value_name = "N", hide = true)]
    pub machine_group: Option<String>,

    /// The number of members among which a machine divides its buffers.
    #[arg(long, value_name = "N", hide = true)]
    pub machine_members: Option<String>,

    /// Whether the machine has adopted a node of a running cluster.
    #[arg(long, value_name = "BOOL", hide = true)]
    pub machine_adopted: Option<String>,

    /// The group's peer addresses on the other machines, while the ids there are unknown.
    #[arg(long, value_name = "ADDRESSES", hide = true)]
    pub machine_peers: Option<String>,
}

/// Pairs the names of the settings with their values. It does not compile if one is missing.
macro_rules! fields {
    ($flags:expr => $($name:ident)*) => {{
        let ServeFlags { config: _, $($name),* } = $flags;
        vec![$((stringify!($name), $name.as_slice())),*]
    }};
}

impl ServeFlags {
    /// Returns each setting's name in the file, and the values of its flag.
    pub(super) fn words(&self) -> Vec<(&'static str, &[String])> {
        fields! { self =>
            id data shutdown_delay listen peer_listen advertise peer_advertise resp_listen
            unix_socket unix_socket_mode cluster_listen cluster_advertise sentinel_listen
            sentinel_advertise sentinel_name etcd_listen etcd_advertise http_listen console_listen
            report_role memcached_listen memcached_database member learner join heartbeat_ms
            election_timeout_ms repair_from_peers hold_cluster_version bootstrap_majority
            write_quorum read_quorum quorum_timeout_ms follower_writes spread_leaders fsync
            snapshot_log_percent snapshot_log_bytes_min archive_dir archive_retention
            archive_interval require_login password_file cluster_secret_file tls peer_tls
            tls_cert_file tls_key_file tls_ca_cert_file tls_require_client_cert sentinel_anonymous
            protected_mode tls_cert_login tls_min_version machine_secret_file memory_max evict
            key_bytes_max value_bytes_max notify_keyspace_events history_bytes history_ms
            etcd_compaction_retention resident_max incremental_snapshots database_limits
            transaction_bytes_max etcd_request_bytes_max etcd_txn_ops_max connections_max
            client_output_max connections_per_address_max requests_per_second_max
            memory_per_address_max connections_per_user_max requests_per_second_per_user_max
            memory_per_user_max log_format log_level audit_log_file audit_reads trace_peers
            busy_poll_us read_lease_ms consul_listen dns_listen dns_anonymous consul_database
            consul_datacenter consul_exact_timers consul_check_networks groups voters zone
            leader_zone repair_after stateful_set spill_everything machine_group machine_members
            machine_adopted machine_peers
        }
    }
}
