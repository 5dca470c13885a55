//! The status page's warnings and their remedies. The alerts in `docs/prometheus-alerts.yml` cover
//! the same conditions.

use std::time::Duration;

use kvorum_core::shards::without_code;
use kvorum_state::store::tier::Pressure;

use super::pages::View;
use crate::admin::query::ReactorStatus;
use crate::stats::tiering::TieringStats;
use crate::workers::archive::ArchiveStatus;

/// The log needs space to grow, and a new snapshot needs space beside the old one.
const DISK_FREE_PERCENT_MIN: u64 = 10;

/// Applies to the memory limits and to the connection limit.
const USAGE_PERCENT_MAX: u64 = 90;

/// Under load, even a healthy member lags by some thousand entries.
const LAG_ENTRIES_MAX: u64 = 100_000;

/// A larger clock skew means that the clocks are not synchronized.
const CLOCK_SKEW_MAX_MS: u64 = 1000;

/// A log write that takes longer than this delays all client writes noticeably.
const DISK_BUSY_MAX: Duration = Duration::from_secs(1);

/// Leaves enough time to obtain a new certificate.
const CERTIFICATE_LEFT_MIN_S: u64 = 14 * 86_400;

/// A warning and its remedy.
pub struct Warning {
    /// The problem.
    pub what: String,
    /// The remedy.
    pub remedy: String,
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
            format!("The data disk has only {} free", size(free)),
            "Free some space, or move the data directory to a larger disk. When the disk is \
             nearly full, writes are rejected and reads continue.",
        );
    }
    if view.disk_busy_for > DISK_BUSY_MAX {
        warn(
            format!("A log write has been pending for {} s", view.disk_busy_for.as_secs()),
            "Check the disk with dmesg and iostat -x. To move leadership to another node, run \
             kvorum transfer.",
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
        status.report.tiering.iter().for_each(|tiering| warn_about_tiering(tiering, &mut warn));
        status.report.archive.iter().for_each(|archive| warn_about_archive(archive, &mut warn));
    }
    warnings
}

fn warn_about_node(status: &ReactorStatus, warn: &mut impl FnMut(String, &str)) {
    let report = &status.report;
    if report.node.leader.is_none() {
        warn(
            "No leader: writes and linearizable reads fail".into(),
            "A majority of the voters must be running and able to reach each other's peer ports. \
             Run kvorum status with all nodes in --servers to see which ones respond.",
        );
    }
    if let Some((cause, remedy)) = report.suspension.and_then(|error| error.split_once("; ")) {
        let cause = without_code(cause);
        warn(format!("No slot is served: {cause}"), &format!("To repair it, {remedy}."));
    }
    if report.is_open {
        warn(
            "No authentication: any remote client can read and write all keys".into(),
            "Add a user (kvorum user add) and start with --require-login, or listen on loopback.",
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
        && !report.evicts
        && used > max / 100 * USAGE_PERCENT_MAX
    {
        warn(
            format!("Memory use is near the --memory-max limit of {}", size(max)),
            "Delete keys, set TTLs, enable --evict, or raise --memory-max on all nodes. At the \
             limit, writes are rejected.",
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
    let floor = tiering.floor_bytes as u64;
    if floor > tiering.resident_max as u64 / 100 * USAGE_PERCENT_MAX {
        warn(
            format!("--resident-max is nearly full: {} cannot move to the disk", size(floor)),
            "Keys, small values and large collections stay in memory. Delete some, or raise \
             --resident-max. At the limit, writes are rejected.",
        );
    }
    if tiering.pressure == Some(Pressure::DiskFull) {
        warn(
            "The value files cannot be written, so the data cannot grow".into(),
            "See this node's log output for the cause, which is usually a full disk.",
        );
    }
}

fn warn_about_archive(archive: &ArchiveStatus, warn: &mut impl FnMut(String, &str)) {
    let problem = match (archive.progress.is_failing, archive.is_lagging()) {
        (true, _) => "Archiving fails".to_owned(),
        (false, true) => format!("The archive lags by {} s", archive.lag.as_secs()),
        (false, false) => return,
    };
    warn(
        format!("{problem}: writes after version {} cannot be restored from it", archive.index),
        "See this node's log output for the cause, and check that the disk of --archive-dir is \
         mounted, responds and has free space.",
    );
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

/// Formats a size with a binary unit.
fn size(bytes: u64) -> String {
    let units = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let unit = units.iter().find(|(_, shift)| bytes >> shift > 0);
    unit.map_or(format!("{bytes} bytes"), |(name, shift)| format!("{} {name}", bytes >> shift))
}
