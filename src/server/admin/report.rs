//! A point-in-time copy of everything that the monitoring endpoints show: the client-visible
//! [status](crate::request::facts) and further details, owned so that another thread can keep it.

use std::time::Duration;

use kvorum_commands::{DatabaseUse, IndexFacts, MachineMemory, VersionFacts};
use kvorum_core::conditions::Conditions;
use kvorum_core::delays::{Delay, Delays};
use kvorum_core::limits::Gauge;
use kvorum_core::{Formation, NodeStatus, ReadPaths};
use kvorum_memcached::Kind;
use kvorum_protocol::facts::StatsFacts;
use kvorum_protocol::{NodeId, Role, shards};

use crate::discovery::client_address;
use crate::request::facts::{index_facts, stats_facts, tiering_stats};
use crate::request::{Baseline, TurnContext};
use crate::service::ServiceReport;
use crate::stats::latencies::Latencies;
use crate::stats::process::ProcessUse;
use crate::stats::tiering::TieringStats;
use crate::workers::archive::ArchiveStatus;

/// A node's status at one moment. Contains no keys, values or client addresses.
#[derive(Clone, Debug)]
pub struct Report {
    /// This node.
    pub id: NodeId,
    /// Its role, term, leader and log indexes.
    pub node: NodeStatus,
    /// Its conditions.
    pub conditions: Conditions,
    /// The voters for which it waits, if its log is empty.
    pub formation: Option<Formation>,
    /// Whether it holds the read lease or a grant, if it has that setting.
    pub holds_read_lease: Option<bool>,
    /// How it has answered linearizable reads as a follower with that setting.
    pub read_paths: ReadPaths,
    /// See [`Node::data_age`](kvorum_core::Node::data_age).
    pub data_age: Duration,
    /// The duration of its recent syncs of the log.
    pub sync_time: Option<Duration>,
    /// See [`TurnContext::round_trip`].
    pub round_trip: Option<Duration>,
    /// All members, including this node.
    pub members: Vec<MemberReport>,
    /// The cluster version.
    pub versions: VersionFacts,
    /// The relaxed guarantees: label and description.
    pub relaxed: Vec<(&'static str, String)>,
    /// Counters since the process started, and current sizes.
    pub stats: StatsFacts,
    /// Request and turn latencies.
    pub latencies: Latencies,
    /// Memory in bytes, by kind.
    pub memory: [(&'static str, u64); 7],
    /// `--memory-max`, or the part of it that a machine's member can use.
    pub memory_max: Option<u64>,
    /// The limits of the data, and their use.
    pub limits: Vec<Gauge>,
    /// The databases that have keys or limits.
    pub databases: Vec<DatabaseUse>,
    /// The size of the databases with an eviction policy of their own.
    pub cache_bytes: u64,
    /// Whether this node's `--database-limits` differ from those in effect.
    pub has_other_limits: bool,
    /// The free space and the size of the data disk.
    pub disk_space: Option<(u64, u64)>,
    /// The memory of the whole machine; `None` without `--groups`.
    pub machine: Option<MachineMemory>,
    /// `None` without `--resident-max`.
    pub tiering: Option<TieringStats>,
    /// The search indexes.
    pub indexes: Vec<IndexFacts>,
    /// `--http-listen`.
    pub http_listen: Option<String>,
    /// Whether keys are evicted at the memory limit.
    pub evicts: bool,
    /// Whether remote clients are served without authentication.
    pub is_open: bool,
    /// The problem, if protected mode may refuse the clients of an earlier release.
    pub former_clients_problem: Option<&'static str>,
    /// The number of key watches.
    pub watches: u64,
    /// The connection limit.
    pub connections_max: u64,
    /// How often a connection was paused by a rate limit.
    pub slowed_total: u64,
    /// The delays of writes since the start.
    pub delays: Delays,
    /// Those that keep recurring.
    pub lasting_delays: Vec<Delay>,
    /// How long writes have waited for lagging voters.
    pub throttled_time: Duration,
    /// How many writes were delayed for searches.
    pub search_throttled_total: u64,
    /// The numbers of the services.
    pub services: ServiceReport,
    /// The counters of the Memcached port, if any.
    pub memcached: Option<MemcachedReport>,
    /// The archive's status; `None` without `--archive-dir`.
    pub archive: Option<ArchiveStatus>,
    /// The groups and moves; `None` if the cluster is not sharded.
    pub shards: Option<shards::Status>,
    /// The error with which the node refuses all slots, if it does.
    pub suspension: Option<&'static str>,
}

/// The counters of the Memcached port.
#[derive(Clone, Copy, Debug)]
pub struct MemcachedReport {
    /// The open connections.
    pub connections: u64,
    /// The hits, misses and token conflicts, by command.
    pub operations: [(&'static str, [u64; 3]); Kind::ALL.len()],
}

/// This node's view of a member.
#[derive(Clone, Debug)]
pub struct MemberReport {
    /// Its node id.
    pub id: NodeId,
    /// Whether it is a voter.
    pub is_voter: bool,
    /// Its client address.
    pub address: String,
    /// Whether this node is connected to it and, as the leader, receives its responses.
    pub is_reachable: bool,
    /// Its HTTP port, on the same host.
    pub http_port: Option<u16>,
    /// Its replication progress. `None` unless this node is the leader, and for the leader itself.
    pub copy: Option<CopyReport>,
    /// How much its clock is ahead of this machine's, in milliseconds.
    pub clock_ahead_ms: Option<i64>,
}

/// The leader's view of a replica.
#[derive(Clone, Copy, Debug)]
pub struct CopyReport {
    /// The last entry that it holds durably.
    pub durable: u64,
    /// Time since its last message; `None` if there was none in this term.
    pub silent: Option<Duration>,
    /// Whether `silent` is below the election timeout.
    pub is_here: bool,
}

impl Report {
    /// Captures the current status.
    pub fn new(turn: &TurnContext<'_>, services: ServiceReport) -> Report {
        let (node, server) = (&turn.node, &turn.server);
        let state = node.state();
        let stats = stats_facts(turn, &ProcessUse::default(), &Baseline::default());
        let relaxed = server.config.relaxed(node.raft().voters().len());
        let bytes = [
            ("keys", state.store.bytes()),
            ("key_indexes", state.store.key_index_bytes()),
            ("sessions", state.sessions.bytes() + state.replies.bytes()),
            ("history", state.history.bytes()),
            ("buffers", server.buffers.bytes()),
            ("log", node.raft().log().memory_bytes()),
            ("watches", turn.watchers.bytes() + services.watch_bytes),
        ];
        Report {
            id: node.config().id,
            node: node.status(),
            conditions: node.raft().health().conditions(),
            formation: node.raft().formation(),
            holds_read_lease: turn.holds_read_lease(),
            read_paths: node.read_paths(),
            data_age: node.data_age(),
            sync_time: server.sync_times.recent(),
            round_trip: turn.round_trip(),
            members: members(turn),
            versions: node.replicated().versions().facts(),
            relaxed: relaxed.iter().map(|relaxed| (relaxed.word(), relaxed.words())).collect(),
            stats,
            latencies: server.latencies.clone(),
            memory: bytes.map(|(kind, bytes)| (kind, bytes as u64)),
            memory_max: server.config.memory_bytes_max,
            limits: node.replicated().gauges().own().collect(),
            databases: node.replicated().gauges().databases().collect(),
            cache_bytes: node.replicated().gauges().cache_bytes(),
            has_other_limits: node.leader().is_some()
                && node.config().database_limits != node.store().target_limits,
            disk_space: turn.group.disk.map(|disk| (disk.free, disk.size)),
            machine: server.control.settings.machine_memory,
            tiering: tiering_stats(turn),
            indexes: index_facts(turn, |_| true),
            http_listen: server.config.http_listen.clone(),
            evicts: node.config().evict != kvorum_core::Evict::None,
            is_open: server.is_open(),
            former_clients_problem: server.users.former_clients_problem(node),
            watches: turn.watchers.len() as u64,
            connections_max: server.admission.connections_max as u64,
            slowed_total: server.counters.rate_limit_pauses,
            delays: *node.replicated().delays(),
            lasting_delays: node.replicated().delays().lasting(turn.now.monotonic).collect(),
            throttled_time: turn.node.raft().throttle().closed_total(),
            search_throttled_total: turn.index_pause.held_total(),
            services,
            memcached: server.memcached.as_ref().map(|statistics| MemcachedReport {
                connections: statistics.connections.get(),
                operations: Kind::ALL.map(|(kind, name)| (name, statistics.counts(kind))),
            }),
            archive: turn.group.archive.clone(),
            shards: state.store.slots.record().map(|_| node.shard_status()),
            suspension: node.suspension(),
        }
    }
}

fn members(turn: &TurnContext<'_>) -> Vec<MemberReport> {
    let node = &turn.node;
    let clocks: Vec<(NodeId, i64)> = node.raft().clocks().clock_offsets(turn.now).collect();
    let members = node.members().members().iter().map(|member| {
        let progress = node.raft().progress().find(|progress| progress.id == member.id);
        let clock = clocks.iter().find(|(id, _)| *id == member.id);
        MemberReport {
            id: member.id,
            is_voter: member.role == Role::Voter,
            address: client_address(turn.directory(), member.id).unwrap_or_default().to_owned(),
            is_reachable: node.raft().is_reachable(member.id),
            http_port: turn.peers.and_then(|peers| peers.http_port(member.id)),
            copy: progress.map(|progress| {
                let silent = progress.heard_at.map(|at| turn.now.monotonic.since(at));
                let is_here = silent.is_some_and(|silent| silent < node.config().election_timeout);
                CopyReport { durable: progress.durable.0, silent, is_here }
            }),
            clock_ahead_ms: clock.map(|(_, ahead_ms)| *ahead_ms),
        }
    });
    members.collect()
}
