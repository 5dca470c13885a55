//! `kvorum restore --dry-run`: proves that a source can be restored, and keeps nothing.

use kvorum_protocol::shards::Group;
use kvorum_storage::archive::Rfc3339;

use super::{Archived, History, NewNode, RestoreError, RestoreFlags, Spill, Stopped, map_of};
use crate::Error;
use crate::downloads::Downloads;
use crate::output::Stdout;
use crate::snapshot_file::{summaries, verify_source};

pub(super) fn run(flags: &RestoreFlags) -> Result<(), Error> {
    if flags.group.is_some() {
        return Err(Error::Refused("--dry-run verifies all groups; omit --group".into()));
    }
    kvorum_crash::install(false);
    let resident_max = match flags.config {
        Some(_) => NewNode::of(flags)?.resident_max,
        None => flags.resident_max,
    };
    let spill = Spill { resident_max, directory: Downloads::temporary().0 };
    let goal = match (flags.goal()?, &flags.sources[..]) {
        (Some(goal), _) => goal,
        (None, [source]) if source.is_dir() => {
            let members = kvorum_machine::directory::members(source).into_values();
            return members.into_iter().try_for_each(|path| {
                Stopped::read(&path, &spill, &flags.skipped, flags.skip_damaged_values)?.print()
            });
        }
        (None, [source]) => {
            let lines = summaries(&verify_source(source)?);
            return lines.iter().try_for_each(|(text, _)| writeln!(Stdout, "verified: {text}"));
        }
        (None, _) => return Err(RestoreError::Sources.into()),
    };
    let (history, first) = History::open(&flags.sources, goal, &flags.at, spill)?;
    let map = map_of(&first.remains).cloned().unwrap_or_default();
    let mut has_faults = report(first)?;
    let is_other = |group: &&Group| group.number != map.own && !flags.at.is_in_one_group();
    for group in map.groups.iter().filter(is_other) {
        has_faults |= report(history.read_group(group, flags.allow_idle)?)?;
    }
    if has_faults {
        return Err(Error::Command("the archive has faults, which the lines above name".into()));
    }
    Ok(())
}

/// Prints the point that a group has reached, and returns whether it has faults.
fn report(archived: Archived) -> Result<bool, Error> {
    let Archived { cluster, remains, confirmed, has_faults, .. } = archived;
    let (state, end) = (&remains.state, remains.head.end);
    let group = map_of(&remains).map(|map| format!(" group={}", map.own)).unwrap_or_default();
    let word = if has_faults { "faulty" } else { "verified" };
    writeln!(
        Stdout,
        "{word}: version={} time={} keys={} hash={:016x} hash_matched_at={confirmed} \
         cluster={:016x}{group}",
        end.index,
        Rfc3339(end.time),
        state.store.keys(),
        state.hash(),
        cluster.0
    )?;
    Ok(has_faults)
}
