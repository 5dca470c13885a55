//! Deletion by pattern. The preview returns keys with their stamps, and the deletion takes that
//! list instead of the pattern. A key that was created or changed after the preview is kept.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvorum_protocol::shards::hash_slot;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Session;
use super::bytes::{Key, encode};
use super::edit::{command, is_lock};
use super::groups::Page;
use super::scan::{MATCHES_MAX, Scan};
use crate::error::Error;

/// A request starts no further transaction after this time.
const DELETION_MAX: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
pub struct Deletion {
    keys: Vec<Previewed>,
}

#[derive(Deserialize)]
struct Previewed {
    name: Key,
    stamp: u64,
}

#[derive(Default, Serialize)]
struct DeleteCounts {
    deleted: usize,
    changed: usize,
    failed: usize,
    /// The keys that may or may not have been deleted.
    unknown: usize,
    /// The cause of a failure whose keys may have been deleted, or else of the first one.
    error: Option<String>,
}

impl DeleteCounts {
    fn add_error(&mut self, error: &Error, keys: usize) {
        let message = error.message();
        let is_in_doubt = matches!(error, Error::InDoubt(_)) || message.starts_with("INDOUBT");
        let count = if is_in_doubt { &mut self.unknown } else { &mut self.failed };
        *count += keys;
        if is_in_doubt || self.error.is_none() {
            self.error = Some(message.to_owned());
        }
    }
}

impl Session {
    /// Returns the next keys that match a pattern, with their stamps. Omits locks.
    pub(super) fn preview(&mut self, scan: &Scan) -> Result<Value, Error> {
        if scan.pattern.is_empty() {
            return Err(Error::Invalid("enter a pattern, such as cache:*".into()));
        }
        let mut found = Vec::new();
        let mut result = self.find(scan, |listed| found.push(listed.key.to_vec()))?;
        let pages = self.each_group(|session, group| {
            let keys =
                found.iter().map(Vec::as_slice).filter(|it| session.store.owner(it) == group);
            let keys = Vec::from_iter(keys);
            let stamps = session.stamps(&keys)?;
            let store = &mut session.store;
            // The type in the listing may be older than the stamp.
            let kinds = store.with_node(|node| node.call_each(&[b"TYPE"], &keys))?;
            let leases = store.with_node(|node| node.call_each(&[b"LEASE", b"OF"], &keys))?;
            let rows = keys.iter().enumerate().filter(|(at, _)| !is_lock(&leases[*at]));
            let rows = rows.filter_map(|(at, key)| {
                let kind = Some(kinds[at].text()).filter(|it| it != "none" && scan.includes(it))?;
                let row = json!({ "name": encode(key), "type": kind, "stamp": stamps[at] });
                Some((key.to_vec(), row))
            });
            Ok(Page { rows: rows.collect(), has_more: false })
        })?;
        result["keys"] = Page::merge(pages).rows.into_iter().map(|(_, row)| row).collect();
        Ok(result)
    }

    /// Deletes the keys that still have their stamps.
    pub(super) fn delete(&mut self, deletion: &Deletion) -> Result<Value, Error> {
        if deletion.keys.len() > MATCHES_MAX {
            return Err(Error::Invalid(format!("a request deletes at most {MATCHES_MAX} keys")));
        }
        // A transaction needs keys of one slot, and fails as a whole if one key is denied.
        let mut batches: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in &deletion.keys {
            let slot = self.store.map.is_some().then(|| hash_slot(&key.name));
            batches.entry((slot, self.permits(&[b"DEL", &key.name]))).or_default().push(key);
        }
        let mut batches = Vec::from_iter(batches.values().map(Vec::as_slice));
        let (mut outcome, deadline) = (DeleteCounts::default(), Instant::now() + DELETION_MAX);
        while let Some(batch) = batches.pop() {
            let result = match Instant::now() < deadline {
                true => self.delete_unchanged(batch),
                false => Err(Error::Unavailable("the deletion has timed out; repeat it")),
            };
            match result {
                Ok(count) => {
                    outcome.deleted += count;
                    outcome.changed += batch.len() - count;
                }
                Err(Error::Conflict) if batch.len() == 1 => outcome.changed += 1,
                Err(Error::Conflict) => batches.extend(batch.chunks(batch.len().div_ceil(2))),
                Err(Error::Disconnected) => return Err(Error::Disconnected),
                Err(error) => outcome.add_error(&error, batch.len()),
            }
        }
        Ok(json!(outcome))
    }

    /// Runs one transaction, and returns the number of keys that it has deleted.
    fn delete_unchanged(&mut self, batch: &[&Previewed]) -> Result<usize, Error> {
        let keys = Vec::from_iter(batch.iter().map(|key| &*key.name));
        let replies = self.transaction(&keys, |session| {
            let stamps = session.stamps(&keys)?;
            let same = batch.iter().zip(stamps).filter(|(it, now)| *now == Some(it.stamp));
            let mut del = command(&[b"DEL"]);
            del.extend(same.map(|(key, _)| key.name.to_vec()));
            Ok(Vec::from_iter((del.len() > 1).then_some(del)))
        })?;
        let count = replies.first().and_then(|reply| usize::try_from(reply.number()?).ok());
        Ok(count.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_in_doubt_is_not_counted_as_failed() {
        let mut outcome = DeleteCounts::default();
        outcome.add_error(&Error::Reply("NOPERM denied".into()), 1);
        outcome.add_error(&Error::Reply("INDOUBT no leader".into()), 2);
        outcome.add_error(&Error::InDoubt("no reply".into()), 4);
        outcome.add_error(&Error::Unreachable("down".into()), 8);
        assert_eq!((outcome.failed, outcome.unknown), (9, 6));
        assert_eq!(outcome.error.as_deref(), Some("no reply"));
    }
}
