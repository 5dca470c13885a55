//! The warnings of `kvorum status` about the settings and the conditions of one group's members.

use kvorum_core::conditions::{Condition, Conditions};

use super::{Row, has_no_leader};

/// The fields whose flags must be equal on all members that have them.
const COMMON: [&str; 4] =
    ["memcached_database", "consul_database", "consul_datacenter", "consul_check_networks"];

pub(super) fn warnings(rows: &[Row]) -> impl Iterator<Item = String> {
    COMMON
        .into_iter()
        .filter_map(|name| difference(rows, name))
        .chain(rows.iter().flat_map(|row| describe(row, rows)))
}

fn difference(rows: &[Row], name: &str) -> Option<String> {
    let mut values = rows.iter().filter_map(|row| Some((&row.server, row.field(name)?)));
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

fn of(row: &Row) -> Conditions {
    // A member of release 0.1.3 has only this field, which also shows the state without a delay.
    let of_tiering = match row.field("tiering") {
        Some("disk_full") => Condition::ValueDiskFull.row().name,
        Some("memory_full") => Condition::FloorFull.row().name,
        _ => "",
    };
    Conditions::parse(&[row.field("conditions").unwrap_or_default(), of_tiering].join(","))
}

/// Yields the conditions of a member that no other warning covers.
fn describe(row: &Row, rows: &[Row]) -> impl Iterator<Item = String> {
    let conditions = of(row);
    // The warnings of the machines have all conditions that reach a leader.
    let is_listed = row.field("machine").is_some() && !conditions.has(Condition::NoLeader);
    let is_covered = move |condition: &Condition| match condition {
        Condition::NoLeader => has_no_leader(rows),
        Condition::Outdated | Condition::NotFormed => row.field("suspended").is_some(),
        Condition::SettingsDiffer => true,
        _ => is_listed,
    };
    conditions.iter().filter(move |it| !is_covered(it)).map(|it| format!("{}: {it}", row.server))
}
