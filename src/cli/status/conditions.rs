//! The warnings of `kvorum status` about the settings and the resources of one group's members.

use super::Row;

/// The fields whose flags must be equal on all members that have them.
const COMMON: [&str; 4] =
    ["memcached_database", "consul_database", "consul_datacenter", "consul_check_networks"];

pub(super) fn warnings(rows: &[Row]) -> impl Iterator<Item = String> {
    COMMON
        .into_iter()
        .filter_map(|name| difference(rows, name))
        .chain(rows.iter().filter_map(tiering))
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

fn tiering(row: &Row) -> Option<String> {
    let problem = match row.field("tiering")? {
        "disk_full" => "cannot write its value files; free disk space, or raise --resident-max",
        "memory_full" => {
            "exceeds --resident-max with its floor, the data that must stay in memory; see INFO \
             tiering, and delete keys or raise the limit"
        }
        _ => return None,
    };
    Some(format!("{} {problem}", row.server))
}
