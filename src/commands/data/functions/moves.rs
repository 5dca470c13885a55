//! Keeps a slot move from giving keys other code, or from bringing a deleted library back.

use std::collections::BTreeSet;

use kvorum_protocol::LogIndex;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::FUNCTIONS;

use super::{keep, kept, key, names, names_in, put_names, remove};
use crate::keyspace::{Keyspace, KeyspaceMut, within};

/// The key of the list of the deleted libraries.
const DELETED: &[u8] = b"x";

/// The most deleted libraries that are remembered.
const DELETED_MAX: usize = 1024;

/// Runs a command that may delete libraries, and updates the list of the deleted ones.
pub(super) fn noting_deletions<T>(
    keys: &mut dyn KeyspaceMut,
    command: impl FnOnce(&mut dyn KeyspaceMut) -> T,
) -> T {
    if keys.group().is_none() || !Rules::of(keys.cluster_version()).repairs_shards {
        return command(keys);
    }
    let known = [names_in(keys, DELETED), names(keys)].concat();
    let result = command(keys);
    put_deleted(keys, known);
    result
}

/// Records those of the `known` libraries as deleted that do not exist.
fn put_deleted(keys: &mut dyn KeyspaceMut, mut known: Vec<Vec<u8>>) {
    let mut skipped = BTreeSet::from_iter(names(keys));
    known.retain(|name| skipped.insert(name.clone()));
    let deleted = &known[known.len().saturating_sub(DELETED_MAX)..];
    if deleted != names_in(keys, DELETED) {
        within(keys, FUNCTIONS, |keys| put_names(keys, DELETED, deleted));
    }
}

/// Returns the names of the deleted libraries.
pub fn deleted_libraries(keys: &dyn Keyspace) -> Vec<Vec<u8>> {
    names_in(keys, DELETED)
}

/// Whether a move copies an item because it lists the deleted libraries.
#[must_use]
pub fn lists_deleted_libraries(database: u8, key: &[u8]) -> bool {
    (database, key) == (FUNCTIONS, DELETED)
}

/// Returns the index of the entry that last changed the libraries of a sharded store's group.
pub fn libraries_version(keys: &dyn Keyspace) -> LogIndex {
    let version = |key| Some(keys.of(FUNCTIONS).find(key)?.version);
    version(b"n").max(version(DELETED)).unwrap_or_default()
}

/// Takes an item that a slot move has copied: the code of a library, or the list of the deleted
/// ones. Unless it `replaces` this group's libraries, it must agree with them.
///
/// # Errors
/// The keys of one of the groups would get other code.
pub fn receive_library(
    keys: &mut dyn KeyspaceMut,
    item_key: &[u8],
    value: &[u8],
    replaces: bool,
) -> Result<(), String> {
    let conflict = |name: &[u8], cause: &str| {
        Err(format!(
            "the function library '{}' {cause}; load the same code in both groups, or delete it \
             in both",
            name.escape_ascii()
        ))
    };
    if item_key == DELETED {
        let received = value.split(|byte| *byte == b'\n').skip(1).take(DELETED_MAX);
        let mut known = names_in(keys, DELETED);
        for name in received {
            if !replaces && kept(keys, &key(b'c', name)).is_some() {
                return conflict(name, "was deleted in the source only");
            }
            remove(keys, name);
            known.push(name.to_vec());
        }
        put_deleted(keys, known);
        return Ok(());
    }
    let (name, mut out) = (item_key.get(1..).unwrap_or_default(), Vec::new());
    match kept(keys, item_key) {
        Some(code) if code == value => return Ok(()),
        Some(_) if !replaces => return conflict(name, "has other code in the source"),
        None if !replaces && names_in(keys, DELETED).iter().any(|it| it == name) => {
            return conflict(name, "was deleted in the target only");
        }
        _ => {}
    }
    match keys.library(value, &mut out) {
        Some(it) if noting_deletions(keys, |keys| keep(keys, &it, value, true, &mut out)) => Ok(()),
        _ => conflict(name, &format!("cannot be loaded ({})", out.trim_ascii().escape_ascii())),
    }
}
