//! Fails a copy that is known to omit or change data, unless a flag accepts that.

use std::fmt::Display;

use kvorum_protocol::shards::Map;
use kvorum_storage::snapshot::Extras;

use crate::Error;
use crate::output::{counted, warn};

/// Reports data that the destination cannot store as it is. `--skip-unsupported` accepts that.
pub(crate) fn unsupported(is_accepted: bool, what: impl Display) -> Result<(), Error> {
    report(is_accepted, "--skip-unsupported", what)
}

/// Reports a source that lacks data, or changes during the copy. `--allow-partial` accepts that.
pub(crate) fn partial(is_accepted: bool, what: impl Display) -> Result<(), Error> {
    report(is_accepted, "--allow-partial", what)
}

fn report(is_accepted: bool, flag: &str, what: impl Display) -> Result<(), Error> {
    if !is_accepted {
        return Err(Error::Command(format!("{what}; use {flag} to accept that").into()));
    }
    warn(format_args!("warning: {what}"));
    Ok(())
}

/// Reports a source that lacks groups of a sharded store, given the maps of the groups that it has.
pub(super) fn groups(is_accepted: bool, maps: &[&Map]) -> Result<(), Error> {
    let is_present = |number| maps.iter().any(|map| map.own == number);
    let lacks_group = |map: &&Map| {
        map.groups.iter().any(|it| !is_present(it.number) && !map.slots_of(it.number).is_empty())
    };
    if !maps.iter().any(lacks_group) {
        return Ok(());
    }
    let own = Vec::from_iter(maps.iter().map(|map| map.own.to_string())).join(" and ");
    let what = format_args!("the source has only the keys of group {own} of a sharded store");
    partial(is_accepted, what)
}

/// Reports the extras that only a restore brings back, all in one line. `lease_hint` follows the
/// number of leased keys.
pub(super) fn extras(is_accepted: bool, extras: &Extras, lease_hint: &str) -> Result<(), Error> {
    let leased = counted(extras.leased, "lock or leased key", "locks or leased keys");
    let kinds = [
        (extras.leased, leased + lease_hint),
        (extras.etcd, format!("the etcd keyspace ({})", counted(extras.etcd, "key", "keys"))),
        (extras.consul, "Consul's catalog and sessions".to_owned()),
    ];
    let omitted = Vec::from_iter(kinds.into_iter().filter(|it| it.0 > 0).map(|it| it.1));
    if omitted.is_empty() {
        return Ok(());
    }
    let omitted = omitted.join(" and ");
    let what = format_args!("the copy omits {omitted}, which only a backup and its restore keep");
    unsupported(is_accepted, what)
}

/// Reports the pending entries of streams that an import has dropped.
pub(crate) fn pending_entries(is_accepted: bool, count: u64) -> Result<(), Error> {
    if count == 0 {
        return Ok(());
    }
    let entries = counted(count, "pending entry", "pending entries");
    let what = format_args!("consumer groups lost {entries} whose stream entry had been deleted");
    unsupported(is_accepted, what)
}

/// Reports a source that has taken writes since the copy began.
pub(crate) fn writes(is_accepted: bool, has_changed: bool, remedy: &str) -> Result<(), Error> {
    if !has_changed {
        return Ok(());
    }
    let what = format_args!(
        "the source took writes during the copy, which may be missing; for an exact copy, stop its \
         clients, {remedy}"
    );
    partial(is_accepted, what)
}
