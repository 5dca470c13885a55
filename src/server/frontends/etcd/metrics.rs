//! `/metrics`: the series of etcd's alert rules and dashboard for which kvorum has an equivalent.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_etcd::{Code, View};
use kvorum_protocol::NodeId;

use super::calls::VERSION;
use super::methods::Method;
use super::task::Shared;
use crate::service::{Histogram, Host, Kind, ProcessUse, Samples, micros};

/// The content type of the page.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The counters of the etcd port.
#[derive(Default)]
pub struct Counts {
    /// The number of calls of each method, and the latencies of the short ones.
    started: BTreeMap<Method, (u64, Histogram)>,
    pub finished: BTreeMap<(Method, Code), u64>,
    received_bytes: u64,
    sent_bytes: u64,
    /// The last leader, and the number of leaders so far.
    leaders: (Option<NodeId>, u64),
}

impl Counts {
    pub fn start(&mut self, method: Option<Method>) {
        method.into_iter().for_each(|method| self.started.entry(method).or_default().0 += 1);
    }

    pub fn finish(&mut self, method: Option<Method>, code: Code) {
        method
            .into_iter()
            .for_each(|method| *self.finished.entry((method, code)).or_default() += 1);
    }

    pub fn add_latency(&mut self, method: Method, took: Duration) {
        self.started.entry(method).or_default().1.add(micros(took), 1);
    }

    pub fn add_traffic(&mut self, (received, sent): (usize, usize)) {
        self.received_bytes += received as u64;
        self.sent_bytes += sent as u64;
    }

    /// Records the current leader, which is new if it differs or if the node `had_none`.
    pub fn note_leader(&mut self, leader: NodeId, had_none: bool) {
        self.leaders.1 += u64::from(self.leaders.0.replace(leader) != Some(leader) || had_none);
    }

    pub fn has_seen_leader(&self) -> bool {
        self.leaders.0.is_some()
    }
}

/// Formats the page.
pub fn print(host: &Host<'_>, shared: &Shared) -> String {
    let mut out = String::with_capacity(32 << 10);
    print_server(host, shared, &mut out);
    host.node().etcd().into_iter().for_each(|view| print_keyspace(view, shared, &mut out));
    print_calls(&shared.counts, &mut out);
    let (process, out) = (ProcessUse::read(), &mut out);
    gauge(out, "process_resident_memory_bytes", "Resident memory.").one(process.resident_bytes);
    counter(out, "process_cpu_seconds_total", "User and system CPU time.")
        .one((process.cpu_user_us + process.cpu_system_us) as f64 / 1e6);
    std::mem::take(out)
}

fn gauge<'a>(out: &'a mut String, name: &'static str, help: &str) -> Samples<'a> {
    Samples::begin(out, name, Kind::Gauge, help)
}

fn counter<'a>(out: &'a mut String, name: &'static str, help: &str) -> Samples<'a> {
    Samples::begin(out, name, Kind::Counter, help)
}

fn print_server(host: &Host<'_>, shared: &Shared, out: &mut String) {
    let node = host.node();
    let (id, status, counts) = (node.config().id, node.status(), &shared.counts);
    gauge(out, "etcd_server_id", "Always 1. The label is the member ID.").labeled(
        "server_id",
        format_args!("{:x}", id.0),
        1,
    );
    gauge(out, "etcd_server_version", "Always 1. The label is the version of the API.").labeled(
        "server_version",
        VERSION,
        1,
    );
    for (name, help, value) in [
        ("etcd_server_has_leader", "Whether there is a leader.", node.leader().is_some()),
        ("etcd_server_is_leader", "Whether this member is the leader.", node.leads()),
        ("etcd_server_is_learner", "Whether it has no vote.", !node.raft().voters().contains(&id)),
    ] {
        gauge(out, name, help).one(u8::from(value));
    }
    let pending = status.last.0.saturating_sub(node.applied().0);
    for (name, help, value) in [
        ("etcd_server_proposals_committed_total", "Commit index.", status.committed.0),
        ("etcd_server_proposals_applied_total", "Applied index.", node.applied().0),
        ("etcd_server_proposals_pending", "Log entries that are not applied yet.", pending),
    ] {
        gauge(out, name, help).one(value);
    }
    counter(out, "etcd_server_proposals_failed_total", "Writes without a leader or a quorum.")
        .one(shared.queue.failed_writes);
    counter(out, "etcd_server_leader_changes_seen_total", "Leaders seen.").one(counts.leaders.1);
    if let Some(max) = node.config().memory_max {
        gauge(out, "etcd_server_quota_backend_bytes", "The value of --memory-max.").one(max);
    }
    let name = "etcd_disk_wal_fsync_duration_seconds";
    Samples::begin(out, name, Kind::Histogram, "Latency of writing and syncing the log.")
        .histogram("", &host.sync_times());
}

fn print_keyspace(view: View<'_>, shared: &Shared, out: &mut String) {
    let stats = view.stats();
    // An alert recommends `defrag` when the size in use is far lower, which would not help here.
    let [revision, compacted] = [view.revision(), view.compacted()].map(i64::unsigned_abs);
    for (name, help, value) in [
        ("etcd_mvcc_db_total_size_in_bytes", "Memory of the keys and their history.", stats.bytes),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "Equal to the total size.", stats.bytes),
        ("etcd_debugging_mvcc_keys_total", "Keys.", stats.keys),
        ("etcd_debugging_mvcc_current_revision", "Current revision.", revision),
        ("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", compacted),
        ("etcd_debugging_mvcc_watcher_total", "Watches.", shared.watches.len() as u64),
    ] {
        gauge(out, name, help).one(value);
    }
}

fn print_calls(counts: &Counts, out: &mut String) {
    let mut started = counter(out, "grpc_server_started_total", "Calls that have started.");
    for method in Method::ALL {
        started.with_labels(labels(*method), counts.started.get(method).map_or(0, |it| it.0));
    }
    // The dashboard subtracts these from the started calls, so each method needs a series.
    let mut finished = counts.finished.clone();
    Method::ALL.iter().for_each(|method| _ = finished.entry((*method, Code::Ok)).or_default());
    let mut handled = counter(out, "grpc_server_handled_total", "Calls that have ended.");
    for ((method, code), count) in finished {
        let code = if code == Code::Ok { "OK".to_owned() } else { format!("{code:?}") };
        handled.with_labels(format_args!("grpc_code=\"{code}\",{}", labels(method)), count);
    }
    let name = "grpc_server_handling_seconds";
    let mut latencies = Samples::begin(out, name, Kind::Histogram, "Latency of unary calls.");
    for (method, (_, histogram)) in counts.started.iter().filter(|(it, _)| !it.is_long()) {
        latencies.histogram(&format!("{},", labels(*method)), histogram);
    }
    counter(out, "etcd_network_client_grpc_received_bytes_total", "Bytes of requests.")
        .one(counts.received_bytes);
    counter(out, "etcd_network_client_grpc_sent_bytes_total", "Bytes of gRPC responses.")
        .one(counts.sent_bytes);
}

fn labels(method: Method) -> String {
    let (service, name) = method.path()[1..].split_once('/').expect("a path has two parts");
    let kind = match method {
        _ if method.receives_stream() => "bidi_stream",
        _ if method.streams() => "server_stream",
        _ => "unary",
    };
    format!("grpc_method=\"{name}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
}
