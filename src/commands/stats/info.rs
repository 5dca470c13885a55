//! `INFO`: the sections and fields that Redis's clients and tools read, with the true values of
//! this node, and some sections of kvorum's own.

use std::fmt::{self, Write};

use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::types::NodeId;

use super::commands::CommandUse;
use super::facts::{Facts, Fsync, REDIS_VERSION, ResourceFacts, other_sentinels};
use super::indexes::IndexFacts;
use crate::command_error::host_and_port;
use crate::connection::Mode;
use crate::database_limits::DatabaseUse;
use crate::keyspace::KeyCount;

type Print = fn(&mut String, &Facts<'_>) -> fmt::Result;

/// `# Server` comes first because redis-cli expects a line ending before `redis_version`.
const SECTIONS: [(&str, Print); 16] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", modules),
    ("Commandstats", command_stats),
    ("Errorstats", error_stats),
    ("Latencystats", latency_stats),
    ("Cluster", cluster),
    ("Kvorum", kvorum),
    ("Tiering", tiering),
    ("Search", search),
    ("Keyspace", keyspace),
];

/// The sections on a Sentinel port.
const SENTINEL_SECTIONS: [(&str, Print); 5] = [
    ("Server", server),
    ("Clients", clients),
    ("Stats", stats),
    ("CPU", cpu),
    ("Sentinel", sentinel),
];

/// The sections that are not printed by default, as in Redis.
const ON_REQUEST: [&str; 2] = ["Commandstats", "Latencystats"];

/// `INFO [section ...]`.
pub(crate) fn print(args: Arguments<'_>, facts: &Facts<'_>, reply: &mut Reply<'_>) {
    let asked = |name: &str| args.from(1).any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let all = asked("all") || asked("everything");
    let defaults = args.len() == 1 || asked("default");
    let mut text = String::new();
    let sections = if facts.mode == Mode::Sentinel { &SENTINEL_SECTIONS[..] } else { &SECTIONS };
    for &(name, section) in sections {
        if !(all || asked(name) || defaults && !ON_REQUEST.contains(&name)) {
            continue;
        }
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        write!(text, "# {name}\r\n")
            .and_then(|()| section(&mut text, facts))
            .expect("a String takes everything");
    }
    reply.verbatim(&text);
}

/// Times are estimated from a sample of calls.
fn command_stats(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    for CommandUse { name, calls, refused, failed, took, .. } in facts.commands.used() {
        let per_call_us = took.as_secs_f64() * 1e6 / calls.max(1) as f64;
        write!(text, "cmdstat_{name}:calls={calls},usec={},", took.as_micros())?;
        write!(text, "usec_per_call={per_call_us:.2},")?;
        write!(text, "rejected_calls={refused},failed_calls={failed}\r\n")?;
    }
    Ok(())
}

fn error_stats(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let mut errors = facts.commands.errors();
    errors.try_for_each(|(code, count)| write!(text, "errorstat_{code}:count={count}\r\n"))
}

/// A percentile is the upper bound of its histogram bucket.
fn latency_stats(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    for CommandUse { name, histogram, .. } in facts.commands.used() {
        let Some(&(highest, calls)) = histogram.last() else { continue };
        let [p50, p99, p999] = [500, 990, 999].map(|permille| {
            let bucket = histogram.iter().find(|(_, within)| within * 1000 >= calls * permille);
            bucket.map_or(highest, |(bound_us, _)| *bound_us)
        });
        write!(text, "latency_percentiles_usec_{name}:")?;
        write!(text, "p50={p50}.000,p99={p99}.000,p99.9={p999}.000\r\n")?;
    }
    Ok(())
}

fn server(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let server = &facts.server;
    write!(text, "redis_version:{REDIS_VERSION}\r\n")?;
    write!(text, "kvorum_version:{}\r\n", server.version)?;
    for (name, value) in (facts.versions)().fields() {
        write!(text, "kvorum_{name}:{value}\r\n")?;
    }
    write!(text, "redis_mode:{}\r\n", facts.mode.word())?;
    write!(text, "os:{} {}\r\n", std::env::consts::OS, std::env::consts::ARCH)?;
    write!(text, "arch_bits:{}\r\n", usize::BITS)?;
    write!(text, "multiplexing_api:epoll\r\nio_threads_active:0\r\n")?;
    // There is no build of Redis, and no `redis.conf`.
    write!(text, "redis_git_sha1:00000000\r\nredis_git_dirty:0\r\nconfig_file:\r\n")?;
    write!(text, "executable:{}\r\n", facts.executable.escape_debug())?;
    write!(text, "process_id:{}\r\n", server.process_id)?;
    write!(text, "run_id:{}\r\n", server.run_id)?;
    write!(text, "tcp_port:{}\r\n", server.tcp_port)?;
    write!(text, "listener0:name=tcp,bind={},port={}\r\n", facts.bind, server.tcp_port)?;
    if let Some(zone) = server.zone {
        write!(text, "availability_zone:{zone}\r\n")?;
    }
    if let Some(database) = facts.settings.consul_database {
        write!(text, "consul_database:{database}\r\n")?;
    }
    if let Some(database) = facts.settings.reserved_database {
        write!(text, "reserved_database:{database}\r\n")?;
    }
    if let Some(database) = facts.settings.memcached_database {
        write!(text, "memcached_database:{database}\r\n")?;
    }
    write!(text, "server_time_usec:{}\r\n", server.unix_time_us)?;
    write!(text, "uptime_in_seconds:{}\r\n", server.uptime_s)?;
    write!(text, "uptime_in_days:{}\r\n", server.uptime_s / 86_400)
}

fn clients(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    write!(text, "connected_clients:{}\r\n", facts.stats.connected_clients)?;
    write!(text, "maxclients:{}\r\n", facts.server.connections_max)?;
    write!(text, "blocked_clients:{}\r\n", facts.stats.blocked_clients)?;
    let (mut subscribed, mut watching, mut largest) = (0, 0, facts.client.socket);
    (facts.other_clients)(&mut |client, state| {
        subscribed += usize::from(state.is_subscribed());
        watching += usize::from(state.watched_keys() > 0);
        largest.input_bytes = largest.input_bytes.max(client.socket.input_bytes);
        largest.output_bytes = largest.output_bytes.max(client.socket.output_bytes);
    });
    write!(text, "pubsub_clients:{subscribed}\r\nwatching_clients:{watching}\r\n")?;
    write!(text, "client_recent_max_input_buffer:{}\r\n", largest.input_bytes)?;
    write!(text, "client_recent_max_output_buffer:{}\r\n", largest.output_bytes)?;
    write!(text, "tracking_clients:{}\r\n", facts.stats.tracking_clients)
}

fn memory(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let (stats, resources) = (&facts.stats, (facts.resources)());
    let [interpreter, compiled] = resources.script_bytes;
    for (name, bytes) in [
        ("used_memory", stats.used_memory),
        ("used_memory_rss", stats.resident_memory),
        ("used_memory_peak", stats.used_memory_peak),
        ("total_system_memory", resources.physical_bytes),
        ("used_memory_lua", interpreter),
        ("used_memory_vm_total", interpreter),
        ("used_memory_scripts", compiled),
        ("used_memory_key_indexes", resources.key_index_bytes),
        ("maxmemory", facts.server.memory_max.unwrap_or(0)),
    ] {
        write!(text, "{name}:{bytes}\r\n{name}_human:{}\r\n", Human(bytes))?;
    }
    let percent = |part: u64, whole: u64| 100.0 * part as f64 / whole.max(1) as f64;
    let overhead = stats.buffer_memory + resources.key_index_bytes;
    let dataset = stats.used_memory - overhead;
    let since_startup = stats.used_memory.saturating_sub(resources.startup_bytes);
    let peak = percent(stats.used_memory, stats.used_memory_peak);
    write!(text, "used_memory_peak_perc:{peak:.2}%\r\n")?;
    write!(text, "used_memory_overhead:{overhead}\r\n")?;
    write!(text, "used_memory_startup:{}\r\n", resources.startup_bytes)?;
    write!(text, "used_memory_dataset:{dataset}\r\n")?;
    write!(text, "used_memory_dataset_perc:{:.2}%\r\n", percent(dataset, since_startup))?;
    write!(text, "number_of_cached_scripts:{}\r\n", stats.cached_scripts)?;
    write!(text, "number_of_functions:{}\r\n", resources.functions)?;
    write!(text, "number_of_libraries:{}\r\n", resources.libraries)?;
    write!(text, "maxmemory_policy:{}\r\n", facts.server.memory_policy)?;
    if let Some(machine) = facts.settings.machine_memory {
        write!(text, "machine_used_memory:{}\r\n", machine.used)?;
        write!(text, "machine_maxmemory:{}\r\n", machine.max.unwrap_or(0))?;
    }
    // Tools take every field whose name starts with `db` for a line of the keyspace section.
    for DatabaseUse { number, bytes, limit, evicted } in facts.database_use {
        let (max, policy) = (limit.bytes_max.unwrap_or(0), limit.policy.word());
        write!(text, "memory_db{number}:")?;
        write!(text, "used={bytes},max={max},policy={policy},evicted={evicted}\r\n")?;
    }
    let ratio = stats.resident_memory as f64 / stats.used_memory.max(1) as f64;
    write!(text, "mem_fragmentation_ratio:{ratio:.2}\r\n")?;
    let beyond_used = stats.resident_memory.saturating_sub(stats.used_memory);
    write!(text, "mem_fragmentation_bytes:{beyond_used}\r\n")?;
    write!(text, "mem_not_counted_for_evict:{overhead}\r\n")?;
    write!(text, "mem_clients_normal:{}\r\n", stats.buffer_memory)?;
    write!(text, "mem_allocator:mimalloc\r\n")?;
    write!(text, "active_defrag_running:{}\r\n", u8::from(resources.is_defragmenting))?;
    zeros(text, "mem_clients_slaves mem_replication_backlog mem_total_replication_buffers")?;
    write!(text, "lazyfree_pending_objects:{}\r\n", stats.lazy_free_pending)?;
    write!(text, "lazyfreed_objects:{}\r\n", stats.lazy_freed)
}

fn persistence(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    write!(text, "loading:{}\r\n", u8::from(facts.server.loading))?;
    let snapshots = &facts.stats.snapshots;
    let changes = facts.cluster.applied.0.saturating_sub(snapshots.index.0);
    write!(text, "rdb_changes_since_last_save:{changes}\r\n")?;
    write!(text, "rdb_bgsave_in_progress:{}\r\n", u8::from(snapshots.in_progress))?;
    write!(text, "rdb_last_save_time:{}\r\n", snapshots.saved_at_s)?;
    let status = if snapshots.has_failed { "err" } else { "ok" };
    write!(text, "rdb_last_bgsave_status:{status}\r\n")?;
    write!(text, "aof_enabled:1\r\n")?;
    write!(text, "aof_rewrite_in_progress:{}\r\n", u8::from(snapshots.in_progress))?;
    let ResourceFacts { snapshots, snapshot_time, snapshot_bytes, log_bytes, .. } =
        (facts.resources)();
    let seconds = if snapshots == 0 { -1 } else { snapshot_time.as_secs().cast_signed() };
    write!(text, "rdb_saves:{snapshots}\r\nrdb_last_bgsave_time_sec:{seconds}\r\n")?;
    write!(text, "aof_rewrites:{snapshots}\r\naof_last_rewrite_time_sec:{seconds}\r\n")?;
    write!(text, "aof_base_size:{snapshot_bytes}\r\n")?;
    write!(text, "aof_current_size:{}\r\n", snapshot_bytes + log_bytes)?;
    zeros(text, "aof_rewrite_scheduled aof_pending_rewrite async_loading")?;
    // A snapshot needs no fork.
    zeros(text, "current_cow_size current_cow_peak rdb_last_cow_size aof_last_cow_size")?;
    write!(text, "aof_last_bgrewrite_status:{status}\r\n")?;
    // A failed log write would have stopped the process.
    write!(text, "aof_last_write_status:ok\r\n")
}

fn stats(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let stats = &facts.stats;
    write!(text, "total_connections_received:{}\r\n", stats.connections_total)?;
    write!(text, "total_commands_processed:{}\r\n", stats.commands_total)?;
    write!(text, "instantaneous_ops_per_sec:{}\r\n", stats.commands_per_second)?;
    write!(text, "total_net_input_bytes:{}\r\n", stats.input_bytes_total)?;
    write!(text, "total_net_output_bytes:{}\r\n", stats.output_bytes_total)?;
    let [input, output] = (facts.resources)().bytes_per_second.map(|it| it as f64 / 1024.0);
    write!(text, "instantaneous_input_kbps:{input:.2}\r\n")?;
    write!(text, "instantaneous_output_kbps:{output:.2}\r\n")?;
    write!(text, "rejected_connections:{}\r\n", stats.connections_rejected)?;
    write!(text, "expired_keys:{}\r\n", stats.expired)?;
    write!(text, "evicted_keys:{}\r\n", stats.evicted)?;
    write!(text, "keyspace_hits:{}\r\n", stats.hits)?;
    write!(text, "keyspace_misses:{}\r\n", stats.misses)?;
    write!(text, "pubsub_channels:{}\r\n", stats.channels)?;
    write!(text, "pubsub_patterns:{}\r\n", stats.patterns)?;
    write!(text, "pubsubshard_channels:{}\r\n", stats.shard_channels)?;
    write!(text, "tracking_total_keys:{}\r\n", stats.tracked_keys)?;
    write!(text, "tracking_total_items:{}\r\n", stats.tracked_items)?;
    write!(text, "tracking_total_prefixes:{}\r\n", stats.tracked_prefixes)?;
    write!(text, "total_error_replies:{}\r\n", facts.commands.errors_total())?;
    for (kind, count) in ["auth", "cmd", "key", "channel"].iter().zip(facts.users.denials.totals) {
        write!(text, "acl_access_denied_{kind}:{count}\r\n")?;
    }
    // There is no fork, no `PSYNC` and no `MIGRATE`.
    zeros(text, "latest_fork_usec total_forks sync_full sync_partial_ok sync_partial_err")?;
    zeros(text, "migrate_cached_sockets slave_expires_tracked_keys")?;
    write!(text, "sessions:{}\r\n", stats.sessions)
}

fn replication(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let cluster = &facts.cluster;
    if facts.is_master {
        write!(text, "role:master\r\n")?;
    } else {
        let (host, port) = cluster.leader.map_or(("", 0), |leader| host_and_port(leader.address));
        let connected = cluster.leader.is_some_and(|leader| leader.connected);
        write!(text, "role:slave\r\n")?;
        write!(text, "master_host:{host}\r\n")?;
        write!(text, "master_port:{port}\r\n")?;
        write!(text, "master_link_status:{}\r\n", if connected { "up" } else { "down" })?;
        if let Some(leader) = cluster.leader {
            write!(text, "master_last_io_seconds_ago:{}\r\n", leader.silent_s)?;
        }
        write!(text, "master_sync_in_progress:{}\r\n", u8::from(facts.server.loading))?;
        write!(text, "slave_repl_offset:{}\r\n", cluster.applied)?;
        write!(text, "slave_read_only:{}\r\n", u8::from(facts.forwarded_writes.is_none()))?;
    }
    let connected = cluster.replicas.iter().filter(|replica| replica.connected);
    write!(text, "connected_slaves:{}\r\n", connected.clone().count())?;
    for (number, replica) in connected.enumerate() {
        let (host, port) = host_and_port(replica.address);
        write!(text, "slave{number}:ip={host},port={port},state=online")?;
        write!(text, ",offset={},lag={}\r\n", replica.durable, replica.silent_s)?;
    }
    // All leaders of a cluster continue one log, which needs no second ID and no backlog.
    write!(text, "master_failover_state:no-failover\r\n")?;
    write!(text, "master_replid:{:040x}\r\nmaster_replid2:{:040}\r\n", cluster.cluster_id.0, 0)?;
    write!(text, "master_repl_offset:{}\r\nsecond_repl_offset:-1\r\n", cluster.commit)?;
    zeros(text, "repl_backlog_active repl_backlog_size")?;
    zeros(text, "repl_backlog_first_byte_offset repl_backlog_histlen")
}

fn cpu(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let (user, system) = (facts.stats.cpu_user_us, facts.stats.cpu_system_us);
    write!(text, "used_cpu_sys:{}.{:06}\r\n", system / 1_000_000, system % 1_000_000)?;
    write!(text, "used_cpu_user:{}.{:06}\r\n", user / 1_000_000, user % 1_000_000)?;
    write!(text, "used_cpu_sys_children:0.000000\r\nused_cpu_user_children:0.000000\r\n")
}

/// Prints the fields of something that never happens in kvorum.
fn zeros(text: &mut String, names: &str) -> fmt::Result {
    names.split(' ').try_for_each(|name| write!(text, "{name}:0\r\n"))
}

fn modules(text: &mut String, _: &Facts<'_>) -> fmt::Result {
    const REST: &str = "api=1,filters=0,usedby=[],using=[],options=[]";
    let mut all = super::modules::MODULES.into_iter();
    all.try_for_each(|(name, version)| write!(text, "module:name={name},ver={version},{REST}\r\n"))
}

fn cluster(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    write!(text, "cluster_enabled:{}\r\n", u8::from(facts.mode == Mode::Cluster))
}

fn sentinel(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let topology = (facts.topology)();
    let (name, (host, port)) = (&topology.name, topology.master.host_and_port());
    let status = if facts.cluster.leader.is_some() { "ok" } else { "sdown" };
    let sentinels = 1 + other_sentinels(facts, &topology).len();
    write!(text, "sentinel_masters:1\r\nsentinel_tilt:0\r\n")?;
    write!(text, "master0:name={name},status={status},address={host}:{port},")?;
    write!(text, "slaves={},sentinels={sentinels}\r\n", topology.replicas.len())
}

fn kvorum(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let cluster = &facts.cluster;
    let leader = cluster.leader.map_or(NodeId(0), |leader| leader.node_id);
    write!(text, "cluster_id:{:016x}\r\n", cluster.cluster_id.0)?;
    write!(text, "node_id:{}\r\n", cluster.node_id)?;
    write!(text, "node_role:{}\r\n", cluster.role.word())?;
    write!(text, "term:{}\r\n", cluster.term)?;
    write!(text, "leader_id:{leader}\r\n")?;
    write!(text, "commit_index:{}\r\n", cluster.commit)?;
    write!(text, "applied_index:{}\r\n", cluster.applied)?;
    write!(text, "last_index:{}\r\n", cluster.last)?;
    write!(text, "durable_index:{}\r\n", cluster.durable)?;
    write!(text, "voters:{}\r\n", List(cluster.voters))?;
    write!(text, "learners:{}\r\n", List(cluster.learners))?;
    write!(text, "write_quorum:{}\r\n", cluster.write_quorum)?;
    write!(text, "read_quorum:{}\r\n", cluster.read_quorum)?;
    match facts.server.fsync {
        Fsync::Always => write!(text, "fsync:always\r\n"),
        Fsync::EveryMs(0) => write!(text, "fsync:replicated\r\n"),
        Fsync::EveryMs(interval) => write!(text, "fsync:{interval}\r\n"),
        Fsync::Never => write!(text, "fsync:never\r\n"),
    }?;
    if let Some(pending) = facts.forwarded_writes {
        write!(text, "forwarded_writes_pending:{pending}\r\n")?;
    }
    for (name, value) in (facts.delays)() {
        write!(text, "{name}:{value}\r\n")?;
    }
    write!(text, "relaxed:{}\r\n", cluster.relaxed.join(","))
}

fn tiering(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let fields = (facts.tiering)();
    write!(text, "tiering_enabled:{}\r\n", u8::from(!fields.is_empty()))?;
    fields.iter().try_for_each(|(name, value)| write!(text, "{name}:{value}\r\n"))
}

fn search(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    let all = (facts.indexes)();
    let sum = |of: fn(&IndexFacts) -> u64| all.iter().map(of).sum::<u64>();
    write!(text, "search_number_of_indexes:{}\r\n", all.len())?;
    write!(text, "search_total_num_docs_in_indexes:{}\r\n", sum(|it| it.documents))?;
    write!(text, "search_used_memory_indexes:{}\r\n", sum(|it| it.bytes))?;
    write!(text, "search_errors_indexing_failures:{}\r\n", sum(|it| it.failures))?;
    for (number, index) in all.iter().enumerate() {
        let IndexFacts { label, documents, bytes, built, pending, failures, .. } = index;
        write!(text, "search_index{number}:name={label},documents={documents},memory={bytes},")?;
        write!(text, "progress={built},pending={pending},failures={failures},")?;
        let [paused, throttled] = [index.is_paused, index.throttles_writes].map(u8::from);
        write!(text, "paused={paused},throttled={throttled}\r\n")?;
    }
    Ok(())
}

/// No line for a database without keys, as in Redis.
fn keyspace(text: &mut String, facts: &Facts<'_>) -> fmt::Result {
    for (number, KeyCount { keys, with_deadline }) in facts.databases.iter().enumerate() {
        if *keys > 0 {
            write!(text, "db{number}:keys={keys},expires={with_deadline},avg_ttl=0\r\n")?;
        }
    }
    Ok(())
}

/// Node ids with commas between them.
struct List<'a>(&'a [NodeId]);

impl fmt::Display for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, id) in self.0.iter().enumerate() {
            let comma = if position == 0 { "" } else { "," };
            write!(f, "{comma}{id}")?;
        }
        Ok(())
    }
}

/// Bytes as Redis prints them for people: `512B`, `1.72M`.
struct Human(u64);

impl fmt::Display for Human {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 < 1024 {
            return write!(f, "{}B", self.0);
        }
        let (unit, shift) = match self.0 {
            0..0x10_0000 => ('K', 10),
            0x10_0000..0x4000_0000 => ('M', 20),
            0x4000_0000..0x100_0000_0000 => ('G', 30),
            _ => ('T', 40),
        };
        let hundredths = (u128::from(self.0) * 100) >> shift;
        write!(f, "{}.{:02}{unit}", hundredths / 100, hundredths % 100)
    }
}
