//! The status page's warnings and their remedies. The alerts in `docs/prometheus-alerts.yml` cover
//! the same conditions.

use std::time::Duration;

use super::pages::View;
use crate::server::admin::inquiry::Sight;

/// The log needs space to grow, and a new snapshot needs space beside the old one.
const DISK_FREE_PERCENT_MIN: u64 = 10;

const MEMORY_PERCENT_MAX: u64 = 90;

/// Under load, even a healthy member lags by some thousand entries.
const LAG_ENTRIES_MAX: u64 = 100_000;

/// A larger clock skew means that the clocks are not synchronized.
const CLOCK_APART_MAX_MS: u64 = 1000;

/// A disk that takes longer for one write of the log holds all writes up.
const DISK_BUSY_MAX: Duration = Duration::from_secs(1);

/// Time to order a new certificate.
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
    if let Some((free, all)) = view.room
        && free < all / 100 * DISK_FREE_PERCENT_MIN
    {
        warn(
            format!("The disk of the data directory has {} left", size(free)),
            "Free some space, or move the directory to a larger disk. Before it is full, writes \
             are refused and reads go on.",
        );
    }
    if view.disk_busy_for > DISK_BUSY_MAX {
        warn(
            format!("The disk has not taken a write for {} s", view.disk_busy_for.as_secs()),
            "Look at the disk: dmesg, iostat -x. Another node can lead meanwhile: kvorum transfer.",
        );
    }
    if let Some(ends_s) = view.certificate_ends_s {
        let left_s = ends_s.saturating_sub(view.start_unix_s + view.runs_for.as_secs());
        if left_s < CERTIFICATE_LEFT_MIN_S {
            let end = match left_s / 86_400 {
                _ if left_s == 0 => "has expired".to_owned(),
                0 => "ends within a day".to_owned(),
                days => format!("ends in {days} days"),
            };
            warn(
                format!("The certificate of this node {end}"),
                "Put a new one in its place: it is read again by itself. Without, clients and \
                 other nodes refuse this one.",
            );
        }
    }
    if let Some(sight) = view.sight() {
        warn_of_node(sight, &mut warn);
        warn_of_members(sight, &mut warn);
    }
    warnings
}

fn warn_of_node(sight: &Sight, warn: &mut impl FnMut(String, &str)) {
    let report = &sight.report;
    if report.leader.is_none() {
        warn(
            "No leader is known: nothing is written, and no read is certain".into(),
            "A majority of the voters has to run and reach each other at their peer ports. \
             kvorum status --servers with all of them shows who answers.",
        );
    }
    if report.is_open {
        warn(
            "Whoever reaches the client port from another machine can read and write all".into(),
            "Add a user (kvorum user add) and start with --require-login, or listen on loopback.",
        );
    }
    for (word, words) in &report.relaxed {
        let remedy = match *word {
            "w" => "Start without --write-quorum, if that is not what you want.",
            "r" => "Start without --read-quorum, if that is not what you want.",
            _ => "Start without --fsync, if that is not what you want.",
        };
        warn(format!("A promise is relaxed: {words}"), remedy);
    }
    if let Some(max) = report.memory_max
        && !report.evicts
        && report.memory[0].1 + report.memory[1].1 > max / 100 * MEMORY_PERCENT_MAX
    {
        warn(
            format!("Keys and values are near --memory-max, {}", size(max)),
            "Delete keys, let them end by time, give --evict, or start the nodes with a larger \
             --memory-max. When it is full, writes are refused.",
        );
    }
    if report.stats.connected_clients * 100 > report.connections_max * MEMORY_PERCENT_MAX {
        warn(
            format!("{} of {} connections are in use", report.stats.connected_clients, {
                report.connections_max
            }),
            "Let programs share connections, or start with a larger --connections-max.",
        );
    }
    if report.stats.snapshots.has_failed {
        warn(
            "The last snapshot was not written, and the log grows".into(),
            "The log of this node says why: most often the disk is full.",
        );
    }
}

fn warn_of_members(sight: &Sight, warn: &mut impl FnMut(String, &str)) {
    let report = &sight.report;
    for member in &report.members {
        let id = member.id;
        if let Some(copy) = member.copy {
            let lag = report.last.saturating_sub(copy.durable);
            if !copy.is_here {
                warn(
                    format!("Node {id} does not answer"),
                    "Start it again, or look at the network between the peer ports. If it will not \
                     come back: kvorum member remove, then kvorum member add.",
                );
            } else if lag > LAG_ENTRIES_MAX {
                warn(
                    format!("Node {id} lacks {lag} entries"),
                    "It catches up by itself if its disk and network are as fast as the leader's.",
                );
            }
        }
        if let Some(ahead_ms) = member.clock_ahead_ms
            && ahead_ms.unsigned_abs() > CLOCK_APART_MAX_MS
        {
            let ahead = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = ahead_ms.unsigned_abs() / 1000;
            warn(
                format!("The clock of node {id} is {seconds} s {ahead} the one here"),
                "Have both machines set their clocks by NTP: chronyc tracking, timedatectl.",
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
