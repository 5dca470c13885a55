//! Collects the node's status on demand, for STATUS, INFO, HELLO, ROLE and CLIENT LIST.

use std::sync::LazyLock;

use kvorum_commands::acl::User;
use kvorum_commands::keyspace::{KeyCount, Keyspace};
use kvorum_commands::{
    ClientFacts, ConnectionState, Facts, IndexFacts, LogLevel, Mode, Observed, ResourceFacts,
    SocketFacts, SubscriptionKind, UserFacts, cached_scripts, describe_client, function_counts,
};
use kvorum_core::delays::Delay;
use kvorum_protocol::NodeId;
use kvorum_protocol::facts::{
    ClusterFacts, Fsync, LeaderFacts, NodeRole, ReplicaFacts, ServerFacts, StatsFacts,
};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::peer::NamedClient;
use kvorum_protocol::resp::Args;
use kvorum_state::settings;
use kvorum_state::store::search::Indexing;
use log::LevelFilter;

use crate::admission::READ_BUFFER_BYTES;
use crate::discovery::{client_address, cluster_address, topology};
use crate::logging;
use crate::request::{Baseline, ClientState, TurnContext};
use crate::stats::process::ProcessUse;
use crate::stats::tiering::TieringStats;
use kvorum_config::{self as config, Relaxed};

static EXECUTABLE: LazyLock<String> =
    LazyLock::new(|| std::env::current_exe().unwrap_or_default().to_string_lossy().into_owned());

/// Calls `visit` with the current status. `login` is whether the command's password is correct.
/// Process statistics cost two file reads, so they are included only if `wants_process`.
pub fn with_facts<R>(
    client: &ClientState,
    mode: Mode,
    (addresses, socket): ([&str; 2], SocketFacts),
    turn: &TurnContext<'_>,
    login: Option<bool>,
    wants_process: bool,
    visit: impl FnOnce(&Facts<'_>) -> R,
) -> R {
    let others = |visit: &mut dyn FnMut(ClientFacts<'_>, &ConnectionState)| {
        let database = turn.server.control.settings.memcached_database;
        let memcached = database.map(|it| ConnectionState::of_protocol("memcached", it));
        for other in turn.clients.others().filter(|other| other.is_open) {
            let Some(addresses) = other.addresses else { continue };
            let facts = client_facts(other.client, addresses, other.socket, turn);
            let state = if other.is_memcached { memcached.as_ref() } else { other.resp };
            visit(facts, state.unwrap_or(&ConnectionState::default()));
        }
    };
    let process = if wants_process { ProcessUse::read() } else { ProcessUse::default() };
    let data_dir = turn.server.config.data.to_string_lossy();
    let forwards = turn.server.config.follower_writes == config::FollowerWrites::Forward
        && turn.node.replicated().forwards_writes();
    let listen = turn.server.config.listen.as_ref().unwrap_or(&turn.server.address);
    let state = turn.node.state().view(0);
    let databases: Vec<KeyCount> =
        (0..DATABASES).map(|number| turn.node.state().reported_count(number)).collect();
    let mut stats = stats_facts(turn, &process, &turn.server.control.baseline);
    // Tools divide by `used_memory`, which in Redis includes fixed allocations and is never 0.
    for bytes in [&mut stats.used_memory, &mut stats.used_memory_peak, &mut stats.buffer_memory] {
        *bytes += READ_BUFFER_BYTES as u64;
    }
    let (presence, is_one_server) = (&turn.pubsub.subscribers.presence, mode == Mode::Standalone);
    let is_anonymous = mode == Mode::Sentinel && turn.server.config.sentinel_anonymous;
    let is_only_master = is_one_server && turn.server.config.reports_master;
    let access = &client.access;
    let may_read = |database, key: &[u8]| access.passes(|user| user.may_read(database, key));
    let sees_channel = |name: &&[u8]| access.passes(|user| user.sees_channel(name));
    with_cluster(turn, mode, |cluster| {
        let replicas = if is_only_master { &[] } else { cluster.replicas };
        visit(&Facts {
            client: client_facts(client, addresses, socket, turn),
            other_clients: &others,
            remote_clients: &|visit| {
                presence.named_clients().filter(|_| is_one_server).for_each(visit)
            },
            subscribers: &|kind, name| match sees_channel(&name) {
                true => presence.subscribers(kind, name, is_one_server),
                false => 0,
            },
            each_subscription: &|kind, visit| {
                presence.names(kind, is_one_server).filter(sees_channel).for_each(visit)
            },
            is_master: cluster.role == NodeRole::Leader || is_only_master && forwards,
            cluster: ClusterFacts { replicas, ..*cluster },
            versions: &|| turn.node.replicated().versions().facts(),
            mode,
            topology: &|| topology(turn.directory(), mode),
            each_key: &|database, visit| {
                state.of(database).each_matching(&mut |key| may_read(database, key), visit)
            },
            server: server_facts(turn, &data_dir),
            stats,
            tiering: &|| tiering_stats(turn).map_or_else(Vec::new, |it| it.fields()),
            resources: &|| resource_facts(turn),
            delays: &|| delay_fields(turn),
            indexes: &|| {
                index_facts(turn, |prefixes| access.passes(|it| it.may_read_index(prefixes)))
            },
            databases: &databases,
            database_use: &Vec::from_iter(turn.node.replicated().gauges().databases()),
            database_limits: &turn.node.config().database_limits,
            users: UserFacts {
                login,
                needs_login: client.access.needs_login() && !is_anonymous,
                default_is_open: turn.server.users.allows_anonymous(),
                has: &|name| turn.server.users.has(name),
                may_read: &may_read,
                may_read_all: access.passes(User::may_read_all),
                readable_words: &|words| readable_words(words, may_read),
                sees_others: access.passes(User::sees_other_users),
                denials: &turn.server.users.denials,
                draw: &|bytes| rand::fill(bytes),
            },
            slow_log: &turn.server.control.slow_log,
            commands: &turn.server.observers.commands,
            hot_keys: &turn.server.observers.hot_keys,
            connections_room: turn.server.admission.connections_ceiling(),
            client_output_max: turn.server.buffers.output_max,
            forwarded_writes: forwards.then(|| turn.node.forwarded_writes()),
            bind: listen.rsplit_once(':').map_or(listen, |(host, _)| host),
            executable: &EXECUTABLE,
            settings: &turn.server.control.settings,
            log_level: log_level(),
            notices: turn.node.replicated().notices(),
            script_steps_max: settings::script_steps_max(turn.node.store()),
            subscription_room_bytes: turn.pubsub.subscribers.bytes_left(),
        })
    })
}

/// Returns the name of a logged command, and its keys that are readable in every database, because
/// an entry does not record its own.
fn readable_words(words: &[Vec<u8>], may_read: impl Fn(u8, &[u8]) -> bool) -> Vec<Vec<u8>> {
    let Some(name) = words.first() else { return Vec::new() };
    let mut args = Args::new();
    words.iter().for_each(|word| args.add(word));
    let mut keys = Observed::new(args.of(&[])).keys();
    keys.retain(|key| (0..DATABASES).all(|database| may_read(database, key)));
    [&name[..]].into_iter().chain(keys).map(<[u8]>::to_vec).collect()
}

/// Calls `visit` for each RESP connection that has a name, except on Sentinel ports.
pub fn each_named_client(turn: &TurnContext<'_>, mut visit: impl FnMut(NamedClient)) {
    for connection in turn.clients.others().filter(|connection| connection.is_open) {
        let Some((state, addresses)) = connection.resp.zip(connection.addresses) else { continue };
        if !state.name().is_empty() && state.mode() != Mode::Sentinel {
            let facts = client_facts(connection.client, addresses, connection.socket, turn);
            let mut line = String::new();
            describe_client(&mut line, &facts, state);
            visit(NamedClient { id: facts.id, is_subscribed: state.is_subscribed(), line });
        }
    }
}

/// Returns the current reason for which writes wait, and the count of each one that has occurred.
fn delay_fields(turn: &TurnContext<'_>) -> Vec<(String, String)> {
    let delays = turn.node.replicated().delays();
    let current = delays.current(turn.now.monotonic).map_or("none", |it| it.row().name);
    let counts = Delay::ALL.into_iter().filter(|it| delays.count(*it) > 0);
    let counts =
        counts.map(|it| (format!("write_delays_{}", it.row().name), delays.count(it).to_string()));
    [("write_delay".to_owned(), current.to_owned())].into_iter().chain(counts).collect()
}

fn log_level() -> LogLevel {
    match logging::level() {
        LevelFilter::Trace => LogLevel::Debug,
        LevelFilter::Debug => LogLevel::Verbose,
        LevelFilter::Info => LogLevel::Notice,
        LevelFilter::Off | LevelFilter::Error | LevelFilter::Warn => LogLevel::Warning,
    }
}

/// Calls `visit` with this node's current cluster status, and the addresses for `mode`.
pub fn with_cluster<R>(
    turn: &TurnContext<'_>,
    mode: Mode,
    visit: impl FnOnce(&ClusterFacts<'_>) -> R,
) -> R {
    let status = turn.node.status();
    let node = turn.node.config();
    // A known leader was in contact well within the last second.
    let leader = status.leader.and_then(|node_id| {
        let address = data_address(turn, mode, node_id)?;
        Some(LeaderFacts { node_id, address, connected: true, silent_s: 0 })
    });
    let learners: Vec<NodeId> = turn.node.members().learners().map(|member| member.id).collect();
    let relaxed: Vec<&str> = relaxed(turn).iter().map(|relaxed| relaxed.word()).collect();
    visit(&ClusterFacts {
        cluster_id: turn.group.cluster_id,
        node_id: node.id,
        role: status.role.into(),
        term: status.term,
        leader,
        commit: status.committed,
        applied: status.applied,
        last: status.last,
        durable: status.durable,
        voters: turn.node.raft().voters(),
        learners: &learners,
        replicas: &replicas(turn, mode),
        write_quorum: node.write_quorum,
        read_quorum: node.read_quorum,
        relaxed: &relaxed,
    })
}

/// Returns a member's cluster port in cluster mode, if it has one, and otherwise its client port.
fn data_address<'t>(turn: &'t TurnContext<'_>, mode: Mode, id: NodeId) -> Option<&'t str> {
    let own_kind = (mode == Mode::Cluster).then(|| cluster_address(turn.directory(), id)).flatten();
    own_kind.or_else(|| client_address(turn.directory(), id))
}

/// Returns the guarantees that the configuration relaxes.
fn relaxed(turn: &TurnContext<'_>) -> Vec<Relaxed> {
    turn.server.config.relaxed(turn.node.raft().voters().len())
}

/// Returns this node's replicas; empty unless it is the leader.
fn replicas<'t>(turn: &'t TurnContext<'_>, mode: Mode) -> Vec<ReplicaFacts<'t>> {
    let replicas = turn.node.raft().progress().filter_map(|member| {
        let silent = member.heard_at.map(|heard_at| turn.now.monotonic.since(heard_at));
        Some(ReplicaFacts {
            address: data_address(turn, mode, member.id)?,
            durable: member.durable,
            connected: silent.is_some_and(|silent| silent < turn.node.config().election_timeout),
            silent_s: silent.unwrap_or_default().as_secs(),
        })
    });
    replicas.collect()
}

fn client_facts<'a>(
    client: &'a ClientState,
    [address, local_address]: [&'a str; 2],
    socket: SocketFacts,
    turn: &TurnContext<'_>,
) -> ClientFacts<'a> {
    let now = turn.now.monotonic;
    ClientFacts {
        id: client.number,
        user: client.user(),
        address,
        local_address,
        age_s: now.since(client.since).as_secs(),
        idle_s: now.since(client.served_at).as_secs(),
        is_blocked: turn.waiters.has(client.id),
        socket,
    }
}

fn server_facts<'a>(turn: &'a TurnContext<'_>, data_dir: &'a str) -> ServerFacts<'a> {
    let config = &turn.server.config;
    let port = turn.server.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    ServerFacts {
        version: env!("CARGO_PKG_VERSION"),
        run_id: &turn.server.run_id,
        zone: turn.server.config.zone.as_deref(),
        process_id: std::process::id(),
        tcp_port: port.unwrap_or_default(),
        unix_time_us: turn.now.wall_ms * 1000,
        uptime_s: turn.now.monotonic.since(kvorum_core::Instant::default()).as_secs(),
        fsync: match config.fsync {
            config::Fsync::Always => Fsync::Always,
            config::Fsync::EveryMs(ms) => Fsync::EveryMs(ms),
            config::Fsync::Never => Fsync::Never,
        },
        data_dir,
        connections_max: turn.server.admission.connections_max,
        memory_max: config.memory_bytes_max,
        memory_policy: turn.node.config().evict.word(),
        value_bytes_max: config.limits.value_bytes_max,
        loading: turn.node.replicated().is_loading(),
    }
}

/// Returns the counters since `baseline`, and the current sizes.
pub fn stats_facts(
    turn: &TurnContext<'_>,
    process: &ProcessUse,
    baseline: &Baseline,
) -> StatsFacts {
    let status = turn.node.status();
    let Baseline { connections, rejected, requests, reads, traffic_bytes, lazy_freed } = *baseline;
    let [lazy_free_pending, lazy_freed_total] = turn.node.store().discarded.counts();
    let server = &turn.server;
    let key_index_bytes = turn.node.store().key_index_bytes();
    let used_memory = status.memory_bytes + server.buffers.bytes() + key_index_bytes;
    let listeners = |kind| turn.pubsub.subscribers.count(kind) as u64;
    StatsFacts {
        keys: status.keys as u64,
        sessions: status.sessions as u64,
        channels: listeners(SubscriptionKind::Channel),
        patterns: listeners(SubscriptionKind::Pattern),
        shard_channels: listeners(SubscriptionKind::ShardChannel),
        blocked_clients: (turn.waiters.len() + server.control.delayed(turn.node)) as u64,
        tracking_clients: turn.pubsub.trackers.len() as u64,
        tracked_keys: turn.pubsub.trackers.keys() as u64,
        tracked_items: turn.pubsub.trackers.items() as u64,
        tracked_prefixes: turn.pubsub.trackers.prefixes() as u64,
        buffer_memory: server.buffers.bytes() as u64,
        lazy_free_pending,
        // A snapshot from the leader replaces the store and its count.
        lazy_freed: lazy_freed_total.saturating_sub(lazy_freed),
        cached_scripts: cached_scripts(&turn.node.state().view(0)),
        snapshots: turn.group.snapshots,
        used_memory: used_memory as u64,
        used_memory_peak: used_memory.max(server.counters.memory_bytes_peak()) as u64,
        commands_per_second: server.counters.requests_per_second(turn.now.monotonic),
        input_bytes_total: server.counters.input_bytes - traffic_bytes[0],
        output_bytes_total: server.counters.output_bytes - traffic_bytes[1],
        resident_memory: process.resident_bytes,
        connected_clients: turn.clients.count() as u64,
        connections_total: turn.server.counters.connections - connections,
        connections_rejected: turn.server.counters.rejected_connections - rejected,
        commands_total: turn.server.counters.requests - requests,
        hits: status.reads_found - reads[0],
        misses: status.reads_missed - reads[1],
        expired: status.ended,
        evicted: status.evicted,
        cpu_user_us: process.cpu_user_us,
        cpu_system_us: process.cpu_system_us,
    }
}

fn resource_facts(turn: &TurnContext<'_>) -> ResourceFacts {
    let (state, snapshots) = (turn.node.state(), &turn.group.snapshot_counts);
    let [libraries, functions] = function_counts(&state.view(0));
    ResourceFacts {
        physical_bytes: turn.server.config.physical_bytes(),
        startup_bytes: READ_BUFFER_BYTES as u64,
        key_index_bytes: state.store.key_index_bytes() as u64,
        script_bytes: state.scripts.bytes().map(|bytes| bytes as u64),
        libraries,
        functions,
        is_defragmenting: state.store.maintenance.is_defragmenting(),
        bytes_per_second: turn.server.counters.bytes_per_second(turn.now.monotonic),
        snapshots: snapshots.finished,
        snapshot_time: snapshots.took,
        snapshot_bytes: snapshots.bytes,
        log_bytes: snapshots.log_bytes,
    }
}

/// Returns the figures of the search indexes whose prefixes pass `is_shown`.
pub fn index_facts(
    turn: &TurnContext<'_>,
    is_shown: impl Fn(&[Vec<u8>]) -> bool,
) -> Vec<IndexFacts> {
    let statuses = Indexing::of(turn.node.store()).statuses().filter(|it| is_shown(it.prefixes));
    let indexes = statuses.map(|it| IndexFacts {
        label: IndexFacts::label_of(it.name),
        documents: it.documents,
        bytes: it.bytes as u64,
        built: it.built,
        is_paused: it.is_paused,
        throttles_writes: turn.index_pause.is_on(),
        pending: it.pending as u64,
        failures: it.failures,
    });
    indexes.collect()
}

/// Returns the statistics of tiering, or `None` without `--resident-max`.
pub fn tiering_stats(turn: &TurnContext<'_>) -> Option<TieringStats> {
    TieringStats::new(turn.node, &turn.server.values.read_times)
}
