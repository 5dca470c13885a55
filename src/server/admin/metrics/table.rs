//! Every metric's name, type, help text and source. The table in `docs/monitoring.md` is generated
//! from this output.

use super::{Kind, Metric, Samples, Source, seconds};
use crate::server::admin::inquiry::Sight;
use crate::server::stats::latencies::{Group, reason};
use crate::server::stats::report::Report;

const fn gauge(
    name: &'static str,
    help: &'static str,
    print: fn(&Source<'_>, &mut Samples<'_>),
) -> Metric {
    Metric { name, kind: Kind::Gauge, help, print }
}

const fn counter(
    name: &'static str,
    help: &'static str,
    print: fn(&Source<'_>, &mut Samples<'_>),
) -> Metric {
    Metric { name, kind: Kind::Counter, help, print }
}

const fn histogram(
    name: &'static str,
    help: &'static str,
    print: fn(&Source<'_>, &mut Samples<'_>),
) -> Metric {
    Metric { name, kind: Kind::Histogram, help, print }
}

impl Source<'_> {
    /// Yields the reactor's current status, or nothing while it does not respond.
    fn sight(&self) -> impl Iterator<Item = &Sight> {
        self.view.sight().into_iter()
    }

    /// Yields the report in that status.
    fn report(&self) -> impl Iterator<Item = &Report> {
        self.sight().map(|sight| &sight.report)
    }
}

/// All metrics, by topic.
pub const METRICS: [&[Metric]; 5] = [&CLUSTER, &REQUESTS, &MEMORY, &DISK, &PROCESS];

const CLUSTER: [Metric; 17] = [
    gauge("kvorum_build_info", "Always 1; the label has the version.", |_, out| {
        out.of("version", env!("CARGO_PKG_VERSION"), 1);
    }),
    gauge("kvorum_node_id", "The id of this node.", |source, out| {
        source.report().for_each(|report| out.one(report.id));
    }),
    gauge("kvorum_has_leader", "Whether this node knows a leader.", |source, out| {
        source.report().for_each(|report| out.one(u8::from(report.leader.is_some())));
    }),
    gauge("kvorum_is_leader", "Whether this node leads.", |source, out| {
        source.report().for_each(|report| out.one(u8::from(report.leader == Some(report.id))));
    }),
    gauge("kvorum_term", "The term; it grows with each election.", |source, out| {
        source.report().for_each(|report| out.one(report.term));
    }),
    counter(
        "kvorum_leader_changes_total",
        "How often another leader was known, or none.",
        |source, out| source.sight().for_each(|sight| out.one(sight.leader_changes)),
    ),
    gauge("kvorum_members", "Members of the cluster, by role.", |source, out| {
        for report in source.report() {
            let voters = report.members.iter().filter(|member| member.is_voter).count();
            out.of("role", "voter", voters);
            out.of("role", "learner", report.members.len() - voters);
        }
    }),
    gauge("kvorum_last_index", "The last entry of the log here.", |source, out| {
        source.report().for_each(|report| out.one(report.last));
    }),
    gauge("kvorum_durable_index", "The last entry that is durable here.", |source, out| {
        source.report().for_each(|report| out.one(report.durable));
    }),
    gauge("kvorum_committed_index", "The last entry known to be committed.", |source, out| {
        source.report().for_each(|report| out.one(report.committed));
    }),
    gauge("kvorum_applied_index", "The last entry that reads see here.", |source, out| {
        source.report().for_each(|report| out.one(report.applied));
    }),
    gauge(
        "kvorum_member_connected",
        "Whether a member has answered within the election timeout. Only the leader knows.",
        |source, out| {
            for (id, copy) in copies(source) {
                out.of("member", id, u8::from(copy.is_here));
            }
        },
    ),
    gauge(
        "kvorum_member_lag_entries",
        "Entries that a member does not hold durably. Only the leader knows.",
        |source, out| {
            let last = source.report().map(|report| report.last).next().unwrap_or_default();
            for (id, copy) in copies(source) {
                out.of("member", id, last.saturating_sub(copy.durable));
            }
        },
    ),
    gauge(
        "kvorum_member_lag_bytes",
        "About how many bytes of the log these are. Only the leader knows.",
        |source, out| {
            for sight in source.sight() {
                for (id, copy) in copies(source) {
                    out.of("member", id, source.history.bytes_behind(copy.durable, sight));
                }
            }
        },
    ),
    gauge(
        "kvorum_member_clock_ahead_seconds",
        "By how much the clock of another voter is ahead of the one here.",
        |source, out| {
            for member in source.report().flat_map(|report| &report.members) {
                if let Some(ahead_ms) = member.clock_ahead_ms {
                    out.of("member", member.id, ahead_ms as f64 / 1e3);
                }
            }
        },
    ),
    gauge(
        "kvorum_relaxed",
        "Whether a promise is given up: acknowledged writes of a majority (w), reads that are not \
         stale (r), a sync before the answer (fsync).",
        |source, out| {
            for report in source.report() {
                for promise in ["w", "r", "fsync"] {
                    let is_relaxed = report.relaxed.iter().any(|(word, _)| *word == promise);
                    out.of("promise", promise, u8::from(is_relaxed));
                }
            }
        },
    ),
    gauge(
        "kvorum_loop_silent_seconds",
        "For how long the loop has not turned. All that it would tell is left out then.",
        |source, out| out.one(source.view.silent_for.unwrap_or_default().as_secs_f64()),
    ),
];

/// Yields each replica's progress, on the leader.
fn copies<'a>(
    source: &'a Source<'_>,
) -> impl Iterator<Item = (kvorum_protocol::NodeId, crate::server::stats::report::CopyReport)> + 'a
{
    let members = source.report().flat_map(|report| &report.members);
    members.filter_map(|member| Some((member.id, member.copy?)))
}

const REQUESTS: [Metric; 14] = [
    counter("kvorum_requests_total", "Requests of all clients.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.commands_total));
    }),
    histogram(
        "kvorum_request_duration_seconds",
        "From the turn of the loop that reads a request to its answer, by group: read, write \
         (until it has its quorum), script, other.",
        |source, out| {
            for report in source.report() {
                for group in Group::ALL {
                    let labels = format!("group=\"{}\",", group.word());
                    out.histogram(&labels, &report.latencies.groups[group as usize]);
                }
            }
        },
    ),
    counter(
        "kvorum_requests_refused_total",
        "Requests that were not carried out, by the code of their error.",
        |source, out| {
            for report in source.report() {
                for (at, count) in report.latencies.refused.iter().enumerate() {
                    out.of("reason", reason(at), count);
                }
            }
        },
    ),
    counter("kvorum_read_hits_total", "GETs that found their key.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.hits));
    }),
    counter("kvorum_read_misses_total", "GETs that did not.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.misses));
    }),
    histogram(
        "kvorum_turn_duration_seconds",
        "Turns of the loop. The rate of the sum is how busy its thread is, at most 1.",
        |source, out| {
            source.report().for_each(|report| out.histogram("", &report.latencies.turns));
        },
    ),
    gauge("kvorum_connections", "Connections of clients.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.connected_clients));
    }),
    gauge("kvorum_connections_max", "How many there can be.", |source, out| {
        source.report().for_each(|report| out.one(report.connections_max));
    }),
    counter("kvorum_connections_accepted_total", "Connections that came.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.connections_total));
    }),
    counter("kvorum_connections_refused_total", "Those that were too many.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.connections_rejected));
    }),
    counter(
        "kvorum_connections_slowed_total",
        "How often a connection was not read for 10 ms, since its address or user had sent more \
         requests than it may.",
        |source, out| source.report().for_each(|report| out.one(report.slowed_total)),
    ),
    gauge("kvorum_watches", "Watches of keys.", |source, out| {
        source.report().for_each(|report| out.one(report.watches));
    }),
    gauge("kvorum_subscriptions", "What RESP clients listen to, by kind.", |source, out| {
        for stats in source.report().map(|report| &report.stats) {
            out.of("kind", "channel", stats.channels);
            out.of("kind", "pattern", stats.patterns);
            out.of("kind", "shard_channel", stats.shard_channels);
        }
    }),
    gauge(
        "kvorum_tracking_connections",
        "Connections that are told when keys change which they have read.",
        |source, out| {
            source.report().for_each(|report| out.one(report.stats.tracking_clients));
        },
    ),
];

const MEMORY: [Metric; 6] = [
    gauge(
        "kvorum_memory_bytes",
        "Memory by kind: keys (with their values), sessions, history (for watches), buffers (of \
         connections), log (entries kept for members), watches.",
        |source, out| {
            for (kind, bytes) in source.report().flat_map(|report| &report.memory) {
                out.of("kind", kind, bytes);
            }
        },
    ),
    gauge(
        "kvorum_memory_max_bytes",
        "What keys and sessions may take (--memory-max); left out without a limit.",
        |source, out| {
            source.report().filter_map(|report| report.memory_max).for_each(|max| out.one(max));
        },
    ),
    gauge("kvorum_keys", "Keys.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.keys));
    }),
    gauge("kvorum_sessions", "Sessions of clients.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.sessions));
    }),
    counter("kvorum_expired_keys_total", "Keys whose time was over.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.expired));
    }),
    counter("kvorum_evicted_keys_total", "Keys that made room for others.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.evicted));
    }),
];

const DISK: [Metric; 14] = [
    histogram(
        "kvorum_log_sync_duration_seconds",
        "Writing records to the log and syncing them.",
        |source, out| {
            if let Some(moment) = &source.view.moment {
                out.histogram("", &moment.syncs);
            }
        },
    ),
    gauge(
        "kvorum_log_write_pending_seconds",
        "For how long the disk has been busy with the write of the log that is under way.",
        |source, out| out.one(source.view.disk_busy_for.as_secs_f64()),
    ),
    counter("kvorum_log_written_bytes_total", "Bytes written to the log.", |source, out| {
        source.sight().for_each(|sight| out.one(sight.snapshots.appended_bytes));
    }),
    gauge("kvorum_log_bytes", "Length of the log.", |source, out| {
        source.sight().for_each(|sight| out.one(sight.snapshots.log_bytes));
    }),
    gauge("kvorum_disk_free_bytes", "Room on the disk of the data directory.", |source, out| {
        source.view.room.iter().for_each(|(free, _)| out.one(free));
    }),
    gauge("kvorum_disk_size_bytes", "Size of that disk.", |source, out| {
        source.view.room.iter().for_each(|(_, all)| out.one(all));
    }),
    gauge(
        "kvorum_certificate_expiry_timestamp_seconds",
        "When the certificate that the node is serving expires; absent without TLS.",
        |source, out| source.view.certificate_ends_s.iter().for_each(|ends_s| out.one(ends_s)),
    ),
    gauge(
        "kvorum_snapshot_timestamp_seconds",
        "When the last snapshot was finished, or the process began.",
        |source, out| {
            source.report().for_each(|report| out.one(report.stats.snapshots.saved_at_s));
        },
    ),
    gauge("kvorum_snapshot_index", "The last entry that it covers.", |source, out| {
        source.report().for_each(|report| out.one(report.stats.snapshots.index));
    }),
    gauge("kvorum_snapshot_in_progress", "Whether one is being made.", |source, out| {
        let snapshots = source.report().map(|report| report.stats.snapshots);
        snapshots.for_each(|snapshots| out.one(u8::from(snapshots.in_progress)));
    }),
    gauge(
        "kvorum_snapshot_duration_seconds",
        "How long the last one of this process took.",
        |source, out| {
            source.sight().for_each(|sight| out.one(sight.snapshots.took.as_secs_f64()));
        },
    ),
    gauge("kvorum_snapshot_bytes", "Its length.", |source, out| {
        source.sight().for_each(|sight| out.one(sight.snapshots.bytes));
    }),
    counter("kvorum_snapshots_total", "Snapshots that were finished.", |source, out| {
        source.sight().for_each(|sight| out.one(sight.snapshots.finished));
    }),
    counter("kvorum_snapshot_failures_total", "Those that came to nothing.", |source, out| {
        source.sight().for_each(|sight| out.one(sight.snapshots.failed));
    }),
];

const PROCESS: [Metric; 5] = [
    counter("process_cpu_seconds_total", "CPU time of the process.", |source, out| {
        out.one(seconds(source.process.cpu_user_us + source.process.cpu_system_us));
    }),
    gauge("process_resident_memory_bytes", "Memory of the process.", |source, out| {
        out.one(source.process.resident_bytes);
    }),
    gauge("process_open_fds", "Open file descriptors.", |source, out| {
        out.one(source.descriptors.0)
    }),
    gauge("process_max_fds", "How many there can be.", |source, out| out.one(source.descriptors.1)),
    gauge("process_start_time_seconds", "When the process began.", |source, out| {
        out.one(source.view.start_unix_s);
    }),
];
