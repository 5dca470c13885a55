//! Restores one group of a sharded store.

use std::io::{self, Write};
use std::path::Path;

use kvorum_protocol::shards::{Map, ROOT};

use super::RestoreError;
use kvorum_storage::snapshot::Section;

/// Returns the snapshot of `group`, or the only one.
pub(super) fn select(
    sections: Vec<Section>,
    group: Option<u32>,
    backup: &Path,
) -> Result<Section, RestoreError> {
    let groups: Vec<_> = sections.iter().filter_map(|section| section.group).collect();
    let found = sections.into_iter().find(|section| groups.len() <= 1 || section.group == group);
    found.ok_or_else(|| RestoreError::Groups { path: backup.to_owned(), groups, missing: group })
}

/// Prints the slots of a restored group, and how to complete the store.
pub(super) fn print_steps(map: &Map, out: &mut dyn Write) -> io::Result<()> {
    let others = list(map.groups.iter().map(|group| group.number).filter(|it| *it != map.own));
    if others.is_empty() {
        return Ok(());
    }
    writeln!(out, "group={} slots={}", map.own, map.slots_of(map.own))?;
    writeln!(out, "restore and start the other groups: {others}")?;
    if map.own == ROOT {
        writeln!(out, "a group that still runs needs no restore: add it with --force")?;
    }
    let which = if map.own == ROOT { "each of them" } else { "this group" };
    writeln!(out, "then add {which}: kvorum shard add ADDRESS --servers ADDRESS_OF_GROUP_1")
}

pub(super) fn list(groups: impl Iterator<Item = u32>) -> String {
    groups.map(|number| number.to_string()).collect::<Vec<_>>().join(", ")
}
