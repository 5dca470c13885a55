//! The status page's warnings and their remedies: the node's conditions, and the early signs of
//! further problems. The alerts in `docs/prometheus-alerts.yml` cover the same.

use bytesize::ByteSize;
use kvorum_core::Formation;
use kvorum_core::conditions::Condition;
use kvorum_core::limits::{Gauge, Resource};
use kvorum_core::shards::without_code;

use super::pages::View;
use crate::admin::query::ReactorStatus;
use crate::stats::tiering::TieringStats;

/// The log needs space to grow, and a new snapshot needs space beside the old one.
const DISK_FREE_PERCENT_MIN: u64 = 10;

/// Applies to the memory limits and to the connection limit.
const USAGE_PERCENT_MAX: u64 = 90;

/// Under load, even a healthy member lags by some thousand entries.
const LAG_ENTRIES_MAX: u64 = 100_000;

/// A larger clock skew means that the clocks are not synchronized.
const CLOCK_SKEW_MAX_MS: u64 = 1000;

/// Leaves enough time to obtain a new certificate.
const CERTIFICATE_LEFT_MIN_S: u64 = 14 * 86_400;

/// A warning and its remedy.
pub struct Warning {
    /// The problem.
    pub what: String,
    /// The remedy.
    pub remedy: String,
}

/// Returns the problem and the remedy of a condition. The error of a `suspension` has the exact
/// ones for the conditions of a whole group, and a `formation` those for a missing leader.
pub fn describe(
    condition: Condition,
    suspension: Option<&'static str>,
    formation: Option<&Formation>,
) -> (String, &'static str) {
    if let Some(formation) = formation.filter(|_| condition == Condition::NoLeader) {
        return (formation.problem(), Formation::REMEDY);
    }
    let exact =
        suspension.filter(|_| [Condition::Outdated, Condition::NotFormed].contains(&condition));
    let exact = exact.and_then(|error| without_code(error).split_once("; "));
    let (problem, remedy) = exact.unwrap_or((condition.row().problem, condition.row().remedy));
    (problem.to_owned(), remedy)
}

/// Returns all current warnings.
pub fn warnings(view: &View) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let mut warn = |what: String, remedy: &str| {
        warnings.push(Warning { what, remedy: remedy.to_owned() });
    };
    if let Some((free, all)) = view.disk_space
        && free < all / 100 * DISK_FREE_PERCENT_MIN
    {
        warn(
            format!("The data disk has only {} free", ByteSize(free)),
            "Free some space, or move the data directory to a larger disk. When the disk is \
             nearly full, writes are rejected and reads continue.",
        );
    }
    if let Some(expiry_s) = view.certificate_expiry_s {
        let left_s = expiry_s.saturating_sub(view.start_unix_s + view.uptime.as_secs());
        if left_s < CERTIFICATE_LEFT_MIN_S {
            let expiry = match left_s / 86_400 {
                _ if left_s == 0 => "has expired".to_owned(),
                0 => "expires within a day".to_owned(),
                days => format!("expires in {days} days"),
            };
            warn(
                format!("The certificate of this node {expiry}"),
                "Replace the certificate file; the node reloads it automatically. Clients and \
                 other nodes reject an expired certificate.",
            );
        }
    }
    if let Some(status) = view.status() {
        warn_about_node(status, &mut warn);
        warn_about_members(status, &mut warn);
        if !status.report.conditions.has(Condition::FloorFull) {
            status.report.tiering.iter().for_each(|tiering| warn_about_tiering(tiering, &mut warn));
        }
    }
    warnings
}

fn warn_about_node(status: &ReactorStatus, warn: &mut impl FnMut(String, &str)) {
    let report = &status.report;
    for condition in report.conditions.iter() {
        let (problem, remedy) = describe(condition, report.suspension, report.formation.as_ref());
        let cause = report.archive.as_ref().and_then(|archive| archive.cause_of(condition));
        warn(capitalized(&problem), &(capitalized(cause.unwrap_or(remedy)) + "."));
    }
    for row in report.lasting_delays.iter().map(|it| it.row()) {
        warn(format!("Writes wait: {}", row.cause), &(capitalized(row.remedy) + "."));
    }
    if report.is_open {
        warn(
            "No authentication: any remote client can read and write all keys".into(),
            "Start with --password-file, or without --protected-mode=false.",
        );
    }
    for (label, description) in &report.relaxed {
        let remedy = match *label {
            "w" => "Start without --write-quorum to restore the default.",
            "r" => "Start without --read-quorum to restore the default.",
            _ => "Start without --fsync to restore the default.",
        };
        warn(format!("A guarantee is relaxed: {description}"), remedy);
    }
    let own = (report.memory[0].1 + report.memory[1].1, report.memory_max);
    if let (used, Some(max)) = report.machine.map_or(own, |it| (it.used, it.max))
        && !(report.evicts || report.conditions.has(Condition::MemoryFull))
        && used.saturating_sub(report.cache_bytes) > max / 100 * USAGE_PERCENT_MAX
    {
        warn(
            format!("Memory use is near the --memory-max limit of {}", ByteSize(max)),
            "Delete keys, drop search indexes, set TTLs, or raise --memory-max on all nodes. For a \
             cache, enable --evict. At the limit, writes are rejected.",
        );
    }
    for it in report.databases.iter().filter(|it| !it.limit.evicts()) {
        if let Some(max) = it.limit.bytes_max.filter(|max| it.bytes > max / 100 * USAGE_PERCENT_MAX)
        {
            warn(
                format!("Database {} is near its limit of {}", it.number, ByteSize(max)),
                "Delete keys, or raise --database-limits. At the limit, its writes are rejected.",
            );
        }
    }
    if report.has_other_limits {
        warn(
            "The --database-limits of this node are not in effect".into(),
            "Set the same value on all nodes.",
        );
    }
    if let Some(disk) = report.limits.iter().find(|it| it.resource == Resource::Disk)
        && !(report.evicts || report.conditions.has(Condition::DiskLimit))
        && (Gauge { used: disk.used.saturating_sub(report.cache_bytes), ..*disk }).percent()
            > USAGE_PERCENT_MAX
    {
        warn(
            format!("The data is near the {} for which the disks have space", ByteSize(disk.max)),
            "Delete keys, or enlarge the disks. For a cache, enable --evict. At the limit, writes \
             are rejected.",
        );
    }
    if report.stats.connected_clients * 100 > report.connections_max * USAGE_PERCENT_MAX {
        warn(
            format!(
                "{} of {} connections are in use",
                report.stats.connected_clients, report.connections_max
            ),
            "Use connection pools in the clients, or raise --connections-max.",
        );
    }
    if report.stats.snapshots.has_failed {
        warn(
            "The last snapshot failed, so the log cannot be compacted".into(),
            "See this node's log output for the cause, which is usually a full disk.",
        );
    }
}

fn warn_about_tiering(tiering: &TieringStats, warn: &mut impl FnMut(String, &str)) {
    let floor = tiering.tier.floor_bytes as u64;
    if floor > tiering.tier.resident_max as u64 / 100 * USAGE_PERCENT_MAX {
        warn(
            format!("--resident-max is nearly full: {} cannot move to the disk", ByteSize(floor)),
            "Keys, small values, large collections and search indexes stay in memory. Delete some, \
             or raise --resident-max. At the limit, writes are rejected.",
        );
    }
}

fn warn_about_members(status: &ReactorStatus, warn: &mut impl FnMut(String, &str)) {
    let report = &status.report;
    for member in &report.members {
        let id = member.id;
        let lag =
            member.copy.map_or(0, |replica| report.node.last.0.saturating_sub(replica.durable));
        if !member.is_reachable {
            let remedy = if report.machine.is_some() {
                "Find its machine with kvorum machine list. Restart it, or check the network \
                 between the peer ports. To replace it, run kvorum machine replace."
            } else {
                "Restart the node, or check the network between the peer ports. To replace it, \
                 run kvorum member remove and then kvorum member add."
            };
            warn(format!("Node {id} is unreachable"), remedy);
        } else if lag > LAG_ENTRIES_MAX {
            warn(
                format!("Node {id} lags by {lag} entries"),
                "The node catches up if its disk and network are as fast as the leader's.",
            );
        }
        if let Some(ahead_ms) = member.clock_ahead_ms
            && ahead_ms.unsigned_abs() > CLOCK_SKEW_MAX_MS
        {
            let ahead = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = ahead_ms.unsigned_abs() / 1000;
            warn(
                format!("The clock of node {id} is {seconds} s {ahead} this node's clock"),
                "Synchronize both clocks with NTP. Check with chronyc tracking or timedatectl.",
            );
        }
    }
}

fn capitalized(text: &str) -> String {
    text[..1].to_uppercase() + &text[1..]
}
