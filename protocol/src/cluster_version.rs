//! Cluster versions, which gate changes to the state machine.
//!
//! All nodes apply the same log entries and must reach the same state. A new or changed command
//! therefore takes effect only from a given *cluster version* on. A log entry raises the version
//! once all members run a release that supports it.

use crate::command::{Transaction, TransactionBuilder};

/// The version of releases that do not report one: values, sessions and membership.
pub const OLDEST: u16 = 1;

/// Adds commands with arguments, transactions, expiry and databases.
pub const COMMANDS: u16 = 2;

/// Scripts count interpreter loops as steps, `redis.acl_check_cmd` checks the user's permissions,
/// and a `BITFIELD` that changes nothing keeps its key's version.
pub const COUNTED_LOOPS: u16 = 3;

/// Hardens scripts, leases and memory admission, and adds replicated settings. The table in
/// `docs/operations.md` lists the changes.
pub const HARDENED: u16 = 4;

/// Adds hashes, sets, sorted sets and lists.
pub const COLLECTIONS: u16 = 5;

/// Adds streams, geospatial indexes, HyperLogLog, `DUMP` and `RESTORE`.
pub const STREAMS: u16 = 6;

/// Lets an entry name the member that has forwarded it.
pub const FORWARDING: u16 = STREAMS;

/// Adds the etcd keyspace.
pub const ETCD: u16 = 7;

/// Adds [sharding](crate::shards), and gaps in the log.
pub const SHARDS: u16 = 8;

/// All changes of release 0.1.3. The table in `docs/operations.md` lists them.
pub const RELEASE_0_1_3: u16 = 9;

/// The highest version that this release supports.
pub const NEWEST: u16 = RELEASE_0_1_3;

/// Each release, with the highest version that it supports.
pub const RELEASES: &[(&str, u16)] =
    &[("0.1.0", OLDEST), ("0.1.1", COUNTED_LOOPS), ("0.1.2", SHARDS), ("0.1.3", RELEASE_0_1_3)];

/// Returns the first release that supports `version`.
#[must_use]
pub fn first_release(version: u16) -> Option<&'static str> {
    RELEASES.iter().find(|(_, newest)| *newest >= version).map(|(release, _)| *release)
}

/// Lists the features that need a version above `held`, or returns "no feature".
#[must_use]
pub fn features_above(held: u16) -> String {
    const FEATURES: [(u16, &str); 8] = [
        (COMMANDS, "all writes but SET, MSET and DEL"),
        (COUNTED_LOOPS, "permission checks in scripts"),
        (HARDENED, "lease owners, replicated settings"),
        (COLLECTIONS, "hashes, sets, sorted sets, lists"),
        (STREAMS, "streams, write forwarding"),
        (ETCD, "the etcd keyspace, IMPORT"),
        (SHARDS, "sharding"),
        (
            RELEASE_0_1_3,
            "repairs of a sharded store, permission checks of forwarded writes, arrays",
        ),
    ];
    let above = FEATURES.iter().filter(|(version, _)| *version > held);
    let names: Vec<&str> = above.map(|(_, names)| *names).collect();
    if names.is_empty() { "no feature".to_owned() } else { names.join(", ") }
}

/// The name of the call in an [`announcement`]. No command has it.
const ANNOUNCEMENT: &[u8] = b"CLUSTER-VERSION";

/// Encodes the read with which a client announces [`NEWEST`] before it requests a snapshot. The
/// version is in the branch of a transaction that never runs, so any server accepts it.
pub fn announcement(out: &mut Vec<u8>) -> Transaction<'_> {
    let (mut builder, version) = (TransactionBuilder::default(), NEWEST.to_string());
    builder.otherwise(0, [ANNOUNCEMENT, version.as_bytes()].into_iter());
    out.clear();
    builder.encode(out);
    Transaction::decode(out).expect("it was just encoded")
}

/// Returns the version in an [`announcement`].
#[must_use]
pub fn announced(transaction: Transaction<'_>) -> Option<u16> {
    let mut words = transaction.calls(false).next()?.iter();
    let version = words.next().filter(|name| *name == ANNOUNCEMENT).and(words.next())?;
    str::from_utf8(version).ok()?.parse().ok().filter(|version| *version >= ETCD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_release_is_listed_with_the_newest_version() {
        assert_eq!(RELEASES.last(), Some(&(env!("CARGO_PKG_VERSION"), NEWEST)));
        assert_eq!([4, 8, NEWEST + 1].map(first_release), [Some("0.1.2"), Some("0.1.2"), None]);
    }

    #[test]
    fn a_hold_disables_the_features_of_later_versions() {
        assert!(features_above(STREAMS).starts_with("the etcd keyspace, IMPORT, sharding, "));
        assert_eq!(features_above(NEWEST), "no feature");
    }
}
