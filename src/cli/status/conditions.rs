//! The warnings of `kvorum status` about the settings and the conditions of one group's members.

use std::collections::BTreeSet;

use kvorum_core::conditions::{Condition, Conditions};
use percent_encoding::percent_decode_str;

use super::{Answer, Row, has_no_leader, latest_members};

/// The fields whose flags must be equal on all members that have them.
const COMMON: [&str; 4] =
    ["memcached_database", "consul_database", "consul_datacenter", "consul_check_networks"];

/// Returns the warnings, except for the conditions that those `of_machines` name.
pub(super) fn warnings(rows: &[Row], of_machines: Conditions) -> Vec<String> {
    let mut lines =
        Vec::from_iter(COMMON.into_iter().filter_map(|name| difference(rows, name, None)));
    let has_difference = !lines.is_empty();
    // It corrects the advice of the conditions, so it comes before them.
    lines.extend(limit_of_minority(rows));
    lines.extend(difference(rows, "memory_max", None));
    lines.extend(difference(rows, "database_limits", Some("none")));
    for row in rows {
        let is_covered = |condition: &Condition| match condition {
            Condition::NoLeader | Condition::AwaitingVoters if has_no_leader(rows) => true,
            Condition::Outdated | Condition::NotFormed if is_suspended(rows) => true,
            Condition::SettingsDiffer if has_difference => true,
            // The machines' warnings have only the conditions that reach a leader.
            _ => !of(row).has(Condition::NoLeader) && of_machines.has(*condition),
        };
        let conditions = of(row).iter().filter(|it| !is_covered(it));
        let cause = row.field("archive_error").map(|it| percent_decode_str(it).decode_utf8_lossy());
        let of_cause = [Condition::ArchiveFailing, Condition::ArchiveGrowing];
        let of_cause = of_cause.into_iter().find(|it| cause.is_some() && of(row).has(*it));
        lines.extend(
            conditions.filter(|it| Some(*it) != of_cause).map(|it| format!("{}: {it}", row.server)),
        );
        lines.extend(of_cause.zip(cause).map(|(condition, cause)| {
            let cause = cause.replace(char::is_control, " ");
            format!(
                "{}: {}: {}: {cause}",
                row.server,
                condition.row().name,
                condition.row().problem
            )
        }));
    }
    lines
}

/// Explains a disk limit that holds only because a voter is down.
fn limit_of_minority(rows: &[Row]) -> Option<String> {
    rows.iter().find(|row| of(row).has(Condition::DiskLimit))?;
    let list = &latest_members(rows)?.members;
    let is_voter = |row: &&Row| list.voters().any(|voter| Some(voter.id) == row.id());
    let voters = || rows.iter().filter(is_voter);
    let is_full = |row: &&Row| of(row).has(Condition::DiskTooSmall);
    let is_down = |row: &&Row| matches!(row.answer, Answer::Silent { is_running: false, .. });
    let (full, silent) = (&voters().find(is_full)?.server, &voters().find(is_down)?.server);
    // Several addresses may lead to one member.
    let unable = voters().filter(|row| is_full(row) || is_down(row)).filter_map(Row::id);
    if 2 * BTreeSet::from_iter(unable).len() < list.voters().count() {
        return None;
    }
    Some(format!(
        "no majority can store writes, because {silent} is down and the disk of {full} is too \
         small; start {silent}, or free space on {full}, before you delete any key"
    ))
}

/// Compares a field of the members that respond. Those without it have the `default`, if any.
fn difference(rows: &[Row], name: &str, default: Option<&str>) -> Option<String> {
    let mut values = rows.iter().filter_map(|row| {
        Some((&row.server, row.field(name).or(row.field("cluster_version").and(default))?))
    });
    let (server, value) = values.next()?;
    let (other, other_value) = values.find(|it| it.1 != value)?;
    Some(format!(
        "{server} has --{} {value} and {other} has {other_value}; use the same value on all nodes",
        name.replace('_', "-")
    ))
}

/// Whether a server is unfit. The lack of any leader, or a removal, is no failure of a server.
pub(super) fn has_unfit(named: &[Row], rows: &[Row]) -> bool {
    !has_no_leader(rows)
        && named.iter().map(of).any(|it| !it.is_fit() && !it.has(Condition::Leaving))
}

pub(super) fn of(row: &Row) -> Conditions {
    // Unlike the conditions, this field shows the state without a delay.
    let of_tiering = match row.field("tiering") {
        Some("disk_full") => Condition::ValueDiskFull.row().name,
        Some("memory_full") => Condition::FloorFull.row().name,
        _ => "",
    };
    Conditions::parse(&[row.field("conditions").unwrap_or_default(), of_tiering].join(","))
}

fn is_suspended(rows: &[Row]) -> bool {
    rows.iter().any(|row| row.field("role") == Some("leader") && row.field("suspended").is_some())
}
