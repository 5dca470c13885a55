//! The state outside the core that requests use: [`ServerContext`] for the whole process, and
//! [`GroupContext`] for one Raft group.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use kvorum_commands::CommandNumber;
use kvorum_commands::acl::PROTECTED_MODE;
use kvorum_core::Instant;
use kvorum_protocol::facts::SnapshotFacts;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{ClusterId, Limits, NodeId};
use kvorum_replica::snapshots::SnapshotCounts;
use kvorum_storage::wal::Identity;

use super::control::Control;
use super::lookahead::Lookahead;
use super::search::Searches;
use super::unaware::ClosedClients;
use crate::admission::{BufferTotals, ClientTls, ConnectionLimits};
use crate::auth::Users;
use crate::discovery::Discovery;
use crate::logging::AuditLog;
use crate::memory_pool::PoolMember;
use crate::output::OutputMemory;
use crate::shards::Shards;
use crate::stats::Counters;
use crate::stats::latencies::Latencies;
use crate::stats::observers::Observers;
use crate::workers::archive::ArchiveStatus;
use crate::workers::snapshots::SnapshotRequest;
use crate::workers::values::ValueHost;
use crate::workers::wal::SyncTimes;
use kvorum_config::Config;

/// The process-wide state that all connections share.
#[derive(Debug)]
pub struct ServerContext {
    /// The node's settings.
    pub config: Config,
    /// 40 hexadecimal digits, drawn at start.
    pub run_id: String,
    /// This node's client address, with the actual port.
    pub address: String,
    /// Whether `address` follows the connection being served; see [`ServerContext::serve_at`].
    pub advertises_local_address: bool,
    /// The RESP-only port, if any.
    pub resp_port: Option<u16>,
    /// The counters of the Memcached port, if any.
    pub memcached: Option<Rc<kvorum_memcached::Statistics>>,
    /// The state for Sentinel clients and cluster clients.
    pub discovery: Discovery,
    /// The state about the other groups of a sharded store.
    pub shards: Shards,
    /// The latencies of the log.
    pub sync_times: Arc<SyncTimes>,
    /// The unaware clients that have disconnected.
    pub closed_clients: ClosedClients,
    /// TLS for clients; `None` without a certificate.
    pub tls: Option<ClientTls>,
    /// The connection limit and the quotas.
    pub admission: ConnectionLimits,
    /// The memory of all connections' buffers, and its limits.
    pub buffers: BufferTotals,
    /// The memory for the long responses of services.
    pub output_memory: OutputMemory,
    /// The shared memory limit; `None` unless a machine runs this node.
    pub memory_pool: Option<Box<PoolMember>>,
    /// The host of the value files.
    pub values: Arc<ValueHost>,
    /// Users and their permissions.
    pub users: Users,
    /// State that clients control at runtime.
    pub control: Control,
    /// Whether a redis-py client has sent a blocking command since the node started.
    pub has_python_workers: bool,
    /// The pending searches.
    pub searches: Searches,
    /// Counts of connections, requests and bytes.
    pub counters: Counters,
    /// Request and turn latencies.
    pub latencies: Latencies,
    /// Request observers.
    pub observers: Observers,
    /// Buffers that the frontends reuse.
    pub scratch: Scratch,
}

impl ServerContext {
    /// Creates the state of a new server, without TLS.
    pub fn new(
        config: Config,
        address: String,
        connections_max: usize,
        audit: Option<AuditLog>,
        users: Users,
    ) -> ServerContext {
        let run_id: [u8; 20] = rand::random();
        ServerContext {
            run_id: hex::encode(run_id),
            advertises_local_address: kvorum_config::is_wildcard(&address),
            shards: Shards::new(&address),
            address,
            resp_port: None,
            memcached: None,
            discovery: Discovery::default(),
            sync_times: Arc::default(),
            closed_clients: ClosedClients::default(),
            tls: None,
            admission: ConnectionLimits::new(&config, connections_max),
            buffers: BufferTotals::new(&config),
            output_memory: OutputMemory::new(config.limits.value_bytes_max),
            memory_pool: None,
            values: Arc::default(),
            users,
            control: Control::default(),
            has_python_workers: false,
            searches: Searches::default(),
            counters: Counters::default(),
            latencies: Latencies::default(),
            observers: Observers::new(audit),
            scratch: Scratch::default(),
            config,
        }
    }

    /// Counts an executed request. Returns whether an observer needs to see it.
    #[inline]
    pub(super) fn count_request(&mut self, command: CommandNumber) -> bool {
        self.counters.requests += 1;
        self.observers.count(self.counters.requests, command)
    }

    /// Starts a turn's statistics. `state_bytes` is the state's current size.
    pub fn begin_turn(&mut self, now: Instant, state_bytes: usize) {
        self.counters.sample(now, state_bytes + self.buffers.bytes());
        self.latencies.begin_turn(now, self.counters.requests);
    }

    /// Ends a turn's statistics.
    pub fn end_turn(&mut self, now: Instant) {
        self.latencies.end_turn(now, self.counters.requests);
    }

    /// Whether remote clients get the permissions of `default` without authentication.
    pub fn is_open(&self) -> bool {
        let protection = self.users.protection;
        protection.is_exposed && !protection.is_on() && self.users.allows_anonymous()
    }

    /// Warns if the node is open to remote clients or refuses them, or if no user can authenticate.
    pub fn warn_about_access(&self) {
        if self.is_open() {
            log::warn!(
                "this node accepts clients from other machines without authentication; start with \
                 --password-file, or without --protected-mode=false"
            );
        }
        if self.users.protection.is_exposed && self.users.is_protected() && self.users.are_known() {
            log::warn!("{PROTECTED_MODE}");
        }
        if self.users.protection.refuses_dns_clients {
            log::warn!(
                "in protected mode, the DNS port refuses the queries of other hosts; answer them \
                 with --dns-anonymous"
            );
        }
        if self.config.etcd_port.is_some() && self.users.leaves_etcd_open() {
            log::warn!(
                "the user `default` is restricted, but anonymous etcd clients still have the whole \
                 keyspace; unless they need it, run `kvorum user set default resetetcd`"
            );
        }
        if !self.users.can_authenticate() {
            log::warn!(
                "--require-login is set, but no user has a password, so no client can \
                 authenticate; start with --password-file, then create users with `kvorum user add`"
            );
        }
    }

    /// Returns the size limits for requests.
    #[inline]
    pub fn limits(&self) -> Limits {
        self.config.limits
    }
}

/// Buffers that all connections share. Their contents do not last between calls.
#[derive(Debug, Default)]
pub struct Scratch {
    /// The arguments of a RESP command.
    pub args: Args,
    /// RESP commands that are decoded ahead.
    pub lookahead: Lookahead,
    /// The key lists and encoded calls of commands.
    pub lists: Vec<u8>,
    /// The reply of a RESP command.
    pub reply: Vec<u8>,
}

/// The state of one Raft group that is outside its core.
#[derive(Debug)]
pub struct GroupContext {
    /// The cluster id in the data directory.
    pub cluster_id: ClusterId,
    /// The incarnation of this node's data directory. After its removal from the cluster, also
    /// those of the other members.
    pub incarnations: BTreeMap<NodeId, u64>,
    /// The snapshot status.
    pub snapshots: SnapshotFacts,
    /// The statistics of the snapshots and the log.
    pub snapshot_counts: SnapshotCounts,
    /// The archive's status; `None` without `--archive-dir`.
    pub archive: Option<ArchiveStatus>,
    /// The file system of the data directory.
    pub disk: Option<crate::disks::FileSystem>,
    /// Clients' snapshot requests since the last turn.
    snapshot_requests: Vec<SnapshotRequest>,
}

impl GroupContext {
    /// Creates the state for the data directory with this identity.
    pub fn new(identity: &Identity) -> GroupContext {
        GroupContext {
            cluster_id: identity.cluster,
            incarnations: BTreeMap::from([(identity.node, identity.incarnation)]),
            snapshots: SnapshotFacts::default(),
            snapshot_counts: SnapshotCounts::default(),
            archive: None,
            disk: None,
            snapshot_requests: Vec::new(),
        }
    }

    /// Requests a background snapshot.
    pub fn save_snapshot(&mut self) {
        self.request_snapshot(SnapshotRequest::Save);
        // Make it visible to queries later in this turn.
        self.snapshots.in_progress = true;
    }

    /// Queues a request for the end of the turn.
    pub fn request_snapshot(&mut self, request: SnapshotRequest) {
        self.snapshot_requests.push(request);
    }

    /// Takes the queued requests.
    pub fn take_snapshot_requests(&mut self) -> impl Iterator<Item = SnapshotRequest> {
        self.snapshot_requests.drain(..)
    }
}
