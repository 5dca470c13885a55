//! A watcher receives every change exactly once and in log order, so a mirror built from its events
//! matches the cluster.

use std::collections::BTreeMap;

use kvorum_protocol::{ChangeKind, KeyChange, LogIndex};
use kvorum_replica::watch::Target;

use super::keys::{Keys, Written};
use crate::world::{Checked, ensure};

const EVERY_CHANGE: &str = "a watcher receives every change once";

/// A watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    kind: ChangeKind,
    key: String,
    value: String,
}

impl From<&KeyChange<'_>> for Change {
    fn from(change: &KeyChange<'_>) -> Change {
        let text = |bytes| std::str::from_utf8(bytes).expect("clients write text").to_owned();
        Change { kind: change.kind, key: text(change.key), value: text(change.value) }
    }
}

/// A client's mirror of the keys, which it lists once and then updates from events.
pub struct Mirror {
    target: Target,
    /// `None`: it has never listed them.
    keys: Option<BTreeMap<String, String>>,
    /// The last entry whose events were all received.
    position: LogIndex,
    /// The received events of the next entry.
    part: Vec<Change>,
}

impl Mirror {
    pub fn new(target: Target) -> Mirror {
        Mirror { target, keys: None, position: LogIndex(0), part: Vec::new() }
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn position(&self) -> LogIndex {
        self.position
    }

    pub fn has_begun(&self) -> bool {
        self.keys.is_some()
    }

    /// Begins anew with the keys as the entry at `index` has left them.
    pub fn list(&mut self, keys: &Keys, index: LogIndex) {
        self.keys = Some(keys.at(&self.target, index));
        self.position = index;
        self.part.clear();
    }

    /// Drops the events of an incomplete entry, which the next node sends again.
    pub fn forget_part(&mut self) {
        self.part.clear();
    }

    /// Checks and applies one event.
    pub fn receive(
        &mut self,
        keys: &Keys,
        version: LogIndex,
        change: Change,
        is_last: bool,
    ) -> Checked {
        self.part.push(change);
        if !is_last {
            return Ok(());
        }
        let part = std::mem::take(&mut self.part);
        ensure(version > self.position, EVERY_CHANGE, || {
            format!("{part:?} of {version} is reported after {}", self.position)
        })?;
        let written = keys.written(&self.target, self.position, version);
        let (before, now): (Vec<_>, Vec<_>) =
            written.into_iter().partition(|written| written.version < version);
        are_skipped(&before)?;
        is_all_of(&part, &now, version)?;
        for Change { kind, key, value } in part {
            let mirror = self.keys.as_mut().expect("it has listed them");
            match kind {
                ChangeKind::Set => drop(mirror.insert(key, value)),
                ChangeKind::Deleted => drop(mirror.remove(&key)),
                ChangeKind::Expired => {
                    ensure(
                        keys.has_lapsed(&key, version),
                        "only expired keys are reported as expired",
                        || format!("{key} is reported as expired by {version}"),
                    )?;
                    mirror.remove(&key);
                }
                ChangeKind::Evicted => unreachable!("no node lacks memory"),
            }
        }
        self.position = version;
        Ok(())
    }

    /// Checks a progress notification.
    pub fn is_whole(&mut self, keys: &Keys, version: LogIndex) -> Checked {
        ensure(version >= self.position, EVERY_CHANGE, || {
            format!("{version} is reported as progress after {}", self.position)
        })?;
        self.lacks_nothing(keys, version)?;
        let (mirror, there) = (self.keys.as_ref(), keys.at(&self.target, version));
        ensure(mirror == Some(&there), "a watcher has the keys of the cluster", || {
            format!("at {version} there are {there:?}, and not {mirror:?}")
        })?;
        self.position = version;
        Ok(())
    }

    /// Checks that all changes up to an entry were received.
    pub fn lacks_nothing(&self, keys: &Keys, version: LogIndex) -> Checked {
        are_skipped(&keys.written(&self.target, self.position, version))
    }
}

/// Checks that a watch may omit all of these changes.
fn are_skipped(written: &[Written<'_>]) -> Checked {
    let missing = written.iter().find(|written| !written.may_be_skipped);
    ensure(missing.is_none(), EVERY_CHANGE, || format!("{missing:?} is not reported"))
}

/// The events of an entry are exactly its changes, and end with the last value of each key.
fn is_all_of(part: &[Change], written: &[Written<'_>], version: LogIndex) -> Checked {
    let shown = || format!("{version} is reported as {part:?}, and was {written:?}");
    let events: Vec<&Change> =
        part.iter().filter(|change| change.kind != ChangeKind::Expired).collect();
    let keys = events.iter().map(|change| change.key.as_str());
    for key in keys.chain(written.iter().map(|written| written.key)) {
        let events: Vec<_> = events.iter().filter(|change| change.key == key).collect();
        let written: Vec<_> = written.iter().filter(|written| written.key == key).collect();
        let least = written.iter().filter(|written| !written.may_be_skipped).count();
        let is_all = (least..=written.len()).contains(&events.len());
        let is_last = match (events.last(), written.last()) {
            (Some(events), Some(written)) => {
                written.value == (events.kind == ChangeKind::Set).then_some(events.value.as_str())
            }
            (events, _) => events.is_none(),
        };
        ensure(is_all && is_last, EVERY_CHANGE, shown)?;
    }
    Ok(())
}
