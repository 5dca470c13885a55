//! Connects `kvorum export --to` to its destination.

use kvorum_migrate::groups::Groups;
use kvorum_migrate::redis::{self, Destination, Endpoint};
use kvorum_migrate::target::Usage;

use super::export::{ExportFlags, Snapshot};
use super::recover::{failed, memory_bytes};
use super::values::{Exported, Shared, Values, each_item};
use crate::Error;

/// Connects to a Redis, and checks that it can take the data that `flags` selects.
pub(crate) fn destination(flags: &ExportFlags, endpoint: &Endpoint) -> Result<Destination, Error> {
    let (groups, usage) = if flags.from.is_some() {
        (None, usage_of_backup(flags)?)
    } else {
        let groups = Groups::of(&flags.client.client()?);
        let both = groups.and_then(|groups| Usage::of(&groups).map(|usage| (Some(groups), usage)));
        both.map_err(|error| failed(redis::Error::from(error)))?
    };
    Destination::connect(endpoint, groups.as_ref(), usage, flags.overwrite, flags.ignore_memory_max)
        .map(|redis| redis.skipping_unsupported(flags.skip_unsupported))
        .map_err(failed)
}

fn usage_of_backup(flags: &ExportFlags) -> Result<Usage, Error> {
    let snapshot = Snapshot::open(flags, None)?;
    let (now, mut all, mut usage) = (snapshot.now, Shared::default(), Usage::default());
    let mut count = |exported: Exported<'_>| {
        if let Exported::Key { database, name, value, .. } = exported {
            usage.add(database, memory_bytes(name, value));
        }
        Ok(())
    };
    snapshot.each_group(|reader, map, _| {
        let mut values = Values::new(reader.head(), map, now, &|_, _| true, &mut all, &mut count);
        each_item(reader, |item| values.item(item))?;
        values.finish_large()
    })?;
    Ok(usage)
}
