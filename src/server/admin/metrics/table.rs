//! Every metric's name, type, help text and source. The table in `docs/metrics.md` is generated
//! from this output.

use std::time::Duration;

use kvorum_core::conditions::Condition;
use kvorum_core::delays::Delay;

use super::search::SEARCH;
use super::shards::SHARDS;
use super::tiering::TIERING;
use super::{Kind, Metric, Samples, Source, seconds};
use crate::admin::query::ReactorStatus;
use crate::admin::report::Report;
use crate::stats::latencies::{Group, reason};
use crate::workers::archive::ArchiveStatus;

pub const fn gauge(
    name: &'static str,
    help: &'static str,
    print: fn(&Source<'_>, &mut Samples<'_>),
) -> Metric {
    Metric { name, kind: Kind::Gauge, help, print }
}

pub const fn counter(
    name: &'static str,
    help: &'static str,
    print: fn(&Source<'_>, &mut Samples<'_>),
) -> Metric {
    Metric { name, kind: Kind::Counter, help, print }
}

pub const fn histogram(
    name: &'static str,
    help: &'static str,
    print: fn(&Source<'_>, &mut Samples<'_>),
) -> Metric {
    Metric { name, kind: Kind::Histogram, help, print }
}

impl Source<'_> {
    /// Yields the reactor's current status, or nothing while it does not respond.
    fn status(&self) -> impl Iterator<Item = &ReactorStatus> {
        self.view.status().into_iter()
    }

    /// Yields the report in that status.
    fn report(&self) -> impl Iterator<Item = &Report> {
        self.status().map(|status| &status.report)
    }

    /// Yields the archive's status, on a node that has one.
    fn archive(&self) -> impl Iterator<Item = &ArchiveStatus> {
        self.report().filter_map(|report| report.archive.as_ref())
    }
}

/// Prints the samples that a service has reported under the metric's name.
fn of_service(source: &Source<'_>, out: &mut Samples<'_>) {
    for (name, labels, value) in source.report().flat_map(|report| &report.services.samples) {
        match labels.is_empty() {
            _ if *name != out.name => {}
            true => out.one(value),
            false => out.with_labels(labels, value),
        }
    }
}

/// All metrics, by topic.
pub const METRICS: [&[Metric]; 12] = [
    &CLUSTER, &SHARDS, &REQUESTS, &ETCD, &MEMCACHED, &CONSUL, &MEMORY, &TIERING, &SEARCH, &DISK,
    &ARCHIVE, &PROCESS,
];

const ETCD: [Metric; 7] = [
    counter(
        "kvorum_etcd_requests_total",
        "Finished etcd calls, by method and gRPC code.",
        of_service,
    ),
    gauge("kvorum_etcd_watches", "Watches of etcd clients on this node.", of_service),
    gauge("kvorum_etcd_revision", "Current revision of the etcd keyspace.", of_service),
    gauge("kvorum_etcd_compacted_revision", "Revision of the last compaction.", of_service),
    gauge("kvorum_etcd_keys", "Keys in the etcd keyspace.", of_service),
    gauge("kvorum_etcd_leases", "Leases in the etcd keyspace.", of_service),
    gauge("kvorum_etcd_bytes", "Memory of the etcd keyspace, with its history.", of_service),
];

const CONSUL: [Metric; 7] = [
    counter(
        "kvorum_consul_requests_total",
        "Answered Consul requests, by method, route and HTTP status.",
        of_service,
    ),
    gauge("kvorum_consul_blocking_queries", "Blocking queries that wait on this node.", of_service),
    gauge("kvorum_consul_sessions", "Sessions of Consul clients.", of_service),
    gauge("kvorum_consul_instances", "Service instances in the catalog.", of_service),
    gauge("kvorum_consul_checks", "Health checks in the catalog, by status.", of_service),
    counter(
        "kvorum_consul_probes_total",
        "HTTP and TCP checks that this node has run, by status.",
        of_service,
    ),
    counter(
        "kvorum_dns_queries_total",
        "Answered DNS queries, by transport and response code.",
        of_service,
    ),
];

const MEMCACHED: [Metric; 2] = [
    gauge("kvorum_memcached_connections", "Open Memcached connections.", |source, out| {
        source.report().filter_map(|it| it.memcached).for_each(|it| out.one(it.connections));
    }),
    counter(
        "kvorum_memcached_operations_total",
        "Memcached operations, one per key, by command and result: hit, miss or conflict.",
        |source, out| {
            let port = source.report().filter_map(|report| report.memcached);
            for (command, counts) in port.flat_map(|port| port.operations) {
                for (result, count) in ["hit", "miss", "conflict"].into_iter().zip(counts) {
                    out.with_labels(format_args!("command={command:?},result={result:?}"), count);
                }
            }
        },
    ),
];

const CLUSTER: [Metric; 24] = [
    gauge(
        "kvorum_condition",
        "Whether this node has the condition in the label.",
        |source, out| {
            for (report, it) in
                source.report().flat_map(|report| Condition::ALL.map(|it| (report, it)))
            {
                out.labeled("condition", it.row().name, u8::from(report.conditions.has(it)));
            }
        },
    ),
    gauge("kvorum_build_info", "Always 1. The label is the kvorum version.", |_, out| {
        out.labeled("version", env!("CARGO_PKG_VERSION"), 1);
    }),
    gauge("kvorum_cluster_version", "Cluster version that is in effect.", |source, out| {
        source.report().for_each(|report| out.one(report.versions.in_effect));
    }),
    gauge(
        "kvorum_cluster_version_hold",
        "This node's --hold-cluster-version, or 0 without it.",
        |source, out| source.report().for_each(|it| out.one(it.versions.held.unwrap_or(0))),
    ),
    gauge(
        "kvorum_member_cluster_version",
        "Highest cluster version that a member accepts.",
        |source, out| {
            for (id, version) in source.report().flat_map(|report| &report.versions.members) {
                out.labeled("member", id, version);
            }
        },
    ),
    gauge("kvorum_node_id", "ID of this node.", |source, out| {
        source.report().for_each(|report| out.one(report.id));
    }),
    gauge("kvorum_has_leader", "Whether this node has a leader.", |source, out| {
        source.report().for_each(|report| out.one(u8::from(report.node.leader.is_some())));
    }),
    gauge("kvorum_is_leader", "Whether this node is the leader.", |source, out| {
        source.report().for_each(|report| out.one(u8::from(report.node.leader == Some(report.id))));
    }),
    gauge(
        "kvorum_has_read_lease",
        "Whether this node holds the read lease, or a grant.",
        |source, out| {
            source.report().for_each(|it| out.one(u8::from(it.holds_read_lease == Some(true))));
        },
    ),
    counter(
        "kvorum_follower_reads_total",
        "Linearizable reads at a follower with a read lease: local, or why the leader was asked.",
        |source, out| {
            for (path, count) in source.report().flat_map(|it| it.read_paths.counts()) {
                out.labeled("path", path.name(), count);
            }
        },
    ),
    gauge(
        "kvorum_data_age_seconds",
        "Time since this node last had all the writes that its leader reported as committed.",
        |source, out| source.report().for_each(|it| out.one(it.data_age.as_secs_f64())),
    ),
    gauge("kvorum_term", "Current Raft term.", |source, out| {
        source.report().for_each(|report| out.one(report.node.term.0));
    }),
    counter(
        "kvorum_leader_changes_total",
        "Leader changes seen by this node, including changes to no leader.",
        |source, out| source.status().for_each(|status| out.one(status.leader_changes)),
    ),
    gauge("kvorum_members", "Members of the cluster, by role.", |source, out| {
        for report in source.report() {
            let voters = report.members.iter().filter(|member| member.is_voter).count();
            out.labeled("role", "voter", voters);
            out.labeled("role", "learner", report.members.len() - voters);
        }
    }),
    gauge("kvorum_last_index", "Index of the last entry in this node's log.", |source, out| {
        source.report().for_each(|report| out.one(report.node.last.0));
    }),
    gauge(
        "kvorum_durable_index",
        "Index of the last entry that this node has stored as --fsync requires.",
        |source, out| {
            source.report().for_each(|report| out.one(report.node.durable.0));
        },
    ),
    gauge("kvorum_committed_index", "Commit index of this node.", |source, out| {
        source.report().for_each(|report| out.one(report.node.committed.0));
    }),
    gauge(
        "kvorum_applied_index",
        "Index of the last entry that this node has applied.",
        |source, out| {
            source.report().for_each(|report| out.one(report.node.applied.0));
        },
    ),
    gauge(
        "kvorum_member_connected",
        "Whether a member has responded within the election timeout. Leader only.",
        |source, out| {
            for (id, replica) in replicas(source) {
                out.labeled("member", id, u8::from(replica.is_here));
            }
        },
    ),
    gauge(
        "kvorum_member_lag_entries",
        "Replication lag of a member: entries that it has not stored durably. Leader only.",
        |source, out| {
            let last = source.report().map(|report| report.node.last.0).next().unwrap_or_default();
            for (id, replica) in replicas(source) {
                out.labeled("member", id, last.saturating_sub(replica.durable));
            }
        },
    ),
    gauge(
        "kvorum_member_lag_bytes",
        "Estimated replication lag of a member in bytes. Leader only.",
        |source, out| {
            for status in source.status() {
                for (id, replica) in replicas(source) {
                    out.labeled("member", id, source.history.bytes_after(replica.durable, status));
                }
            }
        },
    ),
    gauge(
        "kvorum_member_clock_ahead_seconds",
        "Clock offset of another voter; positive if it is ahead of this node's clock.",
        |source, out| {
            for member in source.report().flat_map(|report| &report.members) {
                if let Some(ahead_ms) = member.clock_ahead_ms {
                    out.labeled("member", member.id, ahead_ms as f64 / 1e3);
                }
            }
        },
    ),
    gauge(
        "kvorum_relaxed",
        "Whether a guarantee is relaxed: majority writes (w), linearizable reads (r), or fsync \
         before the reply (fsync).",
        |source, out| {
            for report in source.report() {
                for promise in ["w", "r", "fsync"] {
                    let is_relaxed = report.relaxed.iter().any(|(word, _)| *word == promise);
                    out.labeled("promise", promise, u8::from(is_relaxed));
                }
            }
        },
    ),
    gauge(
        "kvorum_loop_silent_seconds",
        "Time for which the event loop has not responded. Its metrics are omitted meanwhile.",
        |source, out| out.one(source.view.silent_for.unwrap_or_default().as_secs_f64()),
    ),
];

/// Yields each replica's progress, on the leader.
fn replicas<'a>(
    source: &'a Source<'_>,
) -> impl Iterator<Item = (kvorum_protocol::NodeId, crate::admin::report::CopyReport)> + 'a {
    let members = source.report().flat_map(|report| &report.members);
    members.filter_map(|member| Some((member.id, member.copy?)))
}

const REQUESTS: [Metric; 18] = [
    counter("kvorum_requests_total", "Client requests received.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.commands_total));
    }),
    histogram(
        "kvorum_request_duration_seconds",
        "Request latency from receipt to reply, by group: read, write (including the wait for \
         its quorum), script, other.",
        |source, out| {
            for report in source.report() {
                for group in Group::ALL {
                    let labels = format!("group=\"{}\",", group.word());
                    out.histogram(&labels, &report.latencies.groups[group as usize]);
                }
            }
        },
    ),
    counter("kvorum_requests_refused_total", "Rejected requests, by error code.", |source, out| {
        for report in source.report() {
            for (at, count) in report.latencies.refused.iter().enumerate() {
                out.labeled("reason", reason(at), count);
            }
        }
    }),
    counter("kvorum_read_hits_total", "GETs that found their key.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.hits));
    }),
    counter("kvorum_read_misses_total", "GETs that did not find their key.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.misses));
    }),
    histogram(
        "kvorum_turn_duration_seconds",
        "Duration of event loop iterations. The rate of the sum is the utilization, from 0 to 1.",
        |source, out| {
            source.report().for_each(|report| out.histogram("", &report.latencies.turns));
        },
    ),
    gauge("kvorum_connections", "Open client connections.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.connected_clients));
    }),
    gauge("kvorum_connections_max", "Limit on client connections.", |source, out| {
        source.report().for_each(|report| out.one(report.connections_max));
    }),
    counter("kvorum_connections_accepted_total", "Client connections accepted.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.connections_total));
    }),
    counter(
        "kvorum_connections_refused_total",
        "Client connections rejected at the limit.",
        |source, out| {
            source.report().for_each(|report| out.one(report.stats.connections_rejected));
        },
    ),
    counter(
        "kvorum_connections_slowed_total",
        "Times that a connection was paused for 10 ms, because its address or user exceeded a \
         rate limit.",
        |source, out| source.report().for_each(|report| out.one(report.slowed_total)),
    ),
    counter(
        "kvorum_write_delays_total",
        "Times that this node delayed a write, by reason. Each retry of a write counts.",
        |source, out| {
            for report in source.report() {
                for delay in Delay::ALL {
                    out.labeled("reason", delay.row().name, report.delays.count(delay));
                }
            }
        },
    ),
    counter(
        "kvorum_writes_throttled_seconds_total",
        "Time for which this node, as the leader, delayed writes so that a voter could catch up.",
        |source, out| {
            source.report().for_each(|report| out.one(report.throttled_time.as_secs_f64()));
        },
    ),
    counter(
        "kvorum_search_throttled_writes_total",
        "Writes of documents whose replies this node delayed until the indexes had caught up.",
        |source, out| source.report().for_each(|report| out.one(report.search_throttled_total)),
    ),
    gauge("kvorum_watches", "Active key watches.", |source, out| {
        source.report().for_each(|report| out.one(report.watches));
    }),
    gauge("kvorum_subscriptions", "Pub/sub subscriptions, by kind.", |source, out| {
        for stats in source.report().map(|report| &report.stats) {
            out.labeled("kind", "channel", stats.channels);
            out.labeled("kind", "pattern", stats.patterns);
            out.labeled("kind", "shard_channel", stats.shard_channels);
        }
    }),
    gauge("kvorum_blocked_clients", "Clients that wait in a blocking command.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.blocked_clients));
    }),
    gauge(
        "kvorum_tracking_connections",
        "Connections that use client-side caching (CLIENT TRACKING).",
        |source, out| {
            source.report().for_each(|report| out.one(report.stats.tracking_clients));
        },
    ),
];

const MEMORY: [Metric; 6] = [
    gauge(
        "kvorum_memory_bytes",
        "Memory by kind: keys (with their values, even if cold), key_indexes (for listings and \
         scans), sessions, history (for watches), buffers (of connections), log (entries kept for \
         members), watches.",
        |source, out| {
            for (kind, bytes) in source.report().flat_map(|report| &report.memory) {
                out.labeled("kind", kind, bytes);
            }
        },
    ),
    gauge(
        "kvorum_memory_max_bytes",
        "Memory limit for keys and sessions (--memory-max); absent without a limit.",
        |source, out| {
            source.report().filter_map(|report| report.memory_max).for_each(|max| out.one(max));
        },
    ),
    gauge("kvorum_keys", "Number of keys.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.keys));
    }),
    gauge("kvorum_sessions", "Number of client sessions.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.sessions));
    }),
    counter("kvorum_expired_keys_total", "Keys removed by expiry.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.expired));
    }),
    counter("kvorum_evicted_keys_total", "Keys evicted at the memory limit.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.evicted));
    }),
];

const DISK: [Metric; 19] = [
    gauge(
        "kvorum_peer_round_trip_seconds",
        "Round trip to the leader, or on the leader to the nearest majority.",
        |source, out| {
            let round_trip = source.report().filter_map(|report| report.round_trip);
            round_trip.for_each(|it| out.one(it.as_secs_f64()));
        },
    ),
    histogram(
        "kvorum_log_sync_duration_seconds",
        "Latency of writing records to the log and syncing them.",
        |source, out| {
            if let Some(reading) = &source.view.reading {
                out.histogram("", &reading.syncs);
            }
        },
    ),
    gauge(
        "kvorum_log_write_pending_seconds",
        "Age of the oldest log write or sync in progress; 0 if there is none.",
        |source, out| out.one(source.view.disk_busy_for.as_secs_f64()),
    ),
    counter("kvorum_log_written_bytes_total", "Bytes written to the log.", |source, out| {
        source.status().for_each(|status| out.one(status.snapshots.appended_bytes));
    }),
    gauge("kvorum_log_bytes", "Size of the log on disk.", |source, out| {
        source.status().for_each(|status| out.one(status.snapshots.log_bytes));
    }),
    gauge("kvorum_disk_free_bytes", "Free space on the data disk.", |source, out| {
        source.view.disk_space.iter().for_each(|(free, _)| out.one(free));
    }),
    gauge(
        "kvorum_limit_bytes",
        "The limits of the data, by `resource`: memory, floor or disk.",
        |source, out| {
            let gauges = source.report().flat_map(|report| &report.limits);
            gauges.for_each(|it| out.labeled("resource", it.resource.name(), it.max));
        },
    ),
    gauge(
        "kvorum_limit_used_bytes",
        "The size of the data, as each limit counts it.",
        |source, out| {
            let gauges = source.report().flat_map(|report| &report.limits);
            gauges.for_each(|it| out.labeled("resource", it.resource.name(), it.used));
        },
    ),
    gauge("kvorum_database_bytes", "Size of the keys and values, by `database`.", |source, out| {
        let all = source.report().flat_map(|report| &report.databases);
        all.for_each(|it| out.labeled("database", it.number, it.bytes));
    }),
    gauge("kvorum_database_limit_bytes", "The sizes in --database-limits.", |source, out| {
        let all = source.report().flat_map(|report| &report.databases);
        let all = all.filter_map(|it| Some((it.number, it.limit.bytes_max?)));
        all.for_each(|(number, max)| out.labeled("database", number, max));
    }),
    gauge("kvorum_disk_size_bytes", "Size of the data disk.", |source, out| {
        source.view.disk_space.iter().for_each(|(_, all)| out.one(all));
    }),
    gauge(
        "kvorum_certificate_expiry_timestamp_seconds",
        "Expiry time of this node's TLS certificate; absent without TLS.",
        |source, out| {
            source.view.certificate_expiry_s.iter().for_each(|expiry_s| out.one(expiry_s))
        },
    ),
    gauge(
        "kvorum_snapshot_timestamp_seconds",
        "Completion time of the last snapshot, or the start time of the process.",
        |source, out| {
            source.report().for_each(|report| out.one(report.stats.snapshots.saved_at_s));
        },
    ),
    gauge(
        "kvorum_snapshot_index",
        "Index of the last entry in the last snapshot.",
        |source, out| {
            source.report().for_each(|report| out.one(report.stats.snapshots.index));
        },
    ),
    gauge("kvorum_snapshot_in_progress", "Whether a snapshot is being written.", |source, out| {
        let snapshots = source.report().map(|report| report.stats.snapshots);
        snapshots.for_each(|snapshots| out.one(u8::from(snapshots.in_progress)));
    }),
    gauge(
        "kvorum_snapshot_duration_seconds",
        "Duration of the last snapshot that this process wrote.",
        |source, out| {
            source.status().for_each(|status| out.one(status.snapshots.took.as_secs_f64()));
        },
    ),
    gauge("kvorum_snapshot_bytes", "Size of the last snapshot.", |source, out| {
        source.status().for_each(|status| out.one(status.snapshots.bytes));
    }),
    counter("kvorum_snapshots_total", "Snapshots completed.", |source, out| {
        source.status().for_each(|status| out.one(status.snapshots.finished));
    }),
    counter("kvorum_snapshot_failures_total", "Snapshots that failed.", |source, out| {
        source.status().for_each(|status| out.one(status.snapshots.failed));
    }),
];

const ARCHIVE: [Metric; 7] = [
    gauge(
        "kvorum_archive_index",
        "Index of the last entry that can be restored from the archive. Like all archive metrics, \
         absent without --archive-dir.",
        |source, out| source.archive().for_each(|archive| out.one(archive.index)),
    ),
    gauge(
        "kvorum_archive_lag_seconds",
        "Age of the oldest committed entry that cannot be restored from the archive yet.",
        |source, out| source.archive().for_each(|archive| out.one(archive.lag.as_secs_f64())),
    ),
    gauge(
        "kvorum_archive_timestamp_seconds",
        "Log time of the last entry that can be restored from the archive, or 0.",
        |source, out| {
            let time = |it: &ArchiveStatus| Duration::from_millis(it.progress.restorable.time.0);
            source.archive().for_each(|archive| out.one(time(archive).as_secs_f64()));
        },
    ),
    gauge(
        "kvorum_archive_bytes",
        "Size of this node's files in the archive. The leader reports that of a bucket.",
        |source, out| {
            source.archive().for_each(|archive| out.one(archive.progress.bytes));
        },
    ),
    gauge(
        "kvorum_archive_failing",
        "Whether the last attempt to archive the log or a snapshot failed.",
        |source, out| {
            source
                .archive()
                .for_each(|archive| out.one(u8::from(archive.progress.failure.is_some())));
        },
    ),
    counter("kvorum_archive_failures_total", "Attempts to archive that failed.", |source, out| {
        source.archive().for_each(|archive| out.one(archive.progress.failures));
    }),
    counter(
        "kvorum_archive_gaps_total",
        "Times that the archive missed entries and resumed from a snapshot.",
        |source, out| source.archive().for_each(|archive| out.one(archive.progress.gaps)),
    ),
];

const PROCESS: [Metric; 5] = [
    counter(
        "process_cpu_seconds_total",
        "User and system CPU time of the process.",
        |source, out| {
            out.one(seconds(source.process.cpu_user_us + source.process.cpu_system_us));
        },
    ),
    gauge("process_resident_memory_bytes", "Resident memory of the process.", |source, out| {
        out.one(source.process.resident_bytes);
    }),
    gauge("process_open_fds", "Open file descriptors.", |source, out| {
        out.one(source.descriptors.0)
    }),
    gauge("process_max_fds", "Limit on open file descriptors.", |source, out| {
        out.one(source.descriptors.1)
    }),
    gauge("process_start_time_seconds", "Start time of the process.", |source, out| {
        out.one(source.view.start_unix_s);
    }),
];
