//! A watcher receives every change exactly once and in log order, so a mirror built from its events
//! matches the cluster.

use std::collections::BTreeMap;

use kvorum::watch::Target;
use kvorum_protocol::{ChangeKind, KeyChange, LogIndex};

use super::keys::{Keys, Written};
use crate::world::{Checked, ensure};

const EVERY_CHANGE: &str = "who watches is told every change once";

/// What has become of a key.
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

/// The keys that somebody knows who lists them once, and then only hears what becomes of them.
pub struct Copy {
    target: Target,
    /// `None`: it has never listed them.
    keys: Option<BTreeMap<String, String>>,
    /// Everything up to this entry was told.
    told: LogIndex,
    /// What was told of the next one so far.
    part: Vec<Change>,
}

impl Copy {
    pub fn new(target: Target) -> Copy {
        Copy { target, keys: None, told: LogIndex(0), part: Vec::new() }
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn told(&self) -> LogIndex {
        self.told
    }

    pub fn has_begun(&self) -> bool {
        self.keys.is_some()
    }

    /// Begins anew with the keys as the entry at `index` has left them.
    pub fn list(&mut self, keys: &Keys, index: LogIndex) {
        self.keys = Some(keys.at(&self.target, index));
        self.told = index;
        self.part.clear();
    }

    /// The rest of an entry does not come: all of it is told again.
    pub fn forget_part(&mut self) {
        self.part.clear();
    }

    /// Hears one of the things that an entry did.
    pub fn hear(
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
        ensure(version > self.told, EVERY_CHANGE, || {
            format!("{part:?} of {version} is told behind {}", self.told)
        })?;
        let written = keys.written(&self.target, self.told, version);
        let (before, now): (Vec<_>, Vec<_>) =
            written.into_iter().partition(|written| written.version < version);
        are_skipped(&before)?;
        is_all_of(&part, &now, version)?;
        for Change { kind, key, value } in part {
            let copy = self.keys.as_mut().expect("it has listed them");
            match kind {
                ChangeKind::Set => drop(copy.insert(key, value)),
                ChangeKind::Deleted => drop(copy.remove(&key)),
                ChangeKind::Expired => {
                    ensure(keys.has_lapsed(&key, version), "only keys end that are due", || {
                        format!("{key} is told to have ended by {version}")
                    })?;
                    copy.remove(&key);
                }
                ChangeKind::Evicted => unreachable!("no node lacks memory"),
            }
        }
        self.told = version;
        Ok(())
    }

    /// It was told that nothing is missing up to an entry.
    pub fn is_whole(&mut self, keys: &Keys, version: LogIndex) -> Checked {
        ensure(version >= self.told, EVERY_CHANGE, || {
            format!("{version} is called the last behind {}", self.told)
        })?;
        self.lacks_nothing(keys, version)?;
        let (copy, there) = (self.keys.as_ref(), keys.at(&self.target, version));
        ensure(copy == Some(&there), "who watches has the keys of the cluster", || {
            format!("at {version} there are {there:?}, and not {copy:?}")
        })?;
        self.told = version;
        Ok(())
    }

    /// Whether it has heard of all changes up to an entry.
    pub fn lacks_nothing(&self, keys: &Keys, version: LogIndex) -> Checked {
        are_skipped(&keys.written(&self.target, self.told, version))
    }
}

/// None of these was told, and none had to be.
fn are_skipped(written: &[Written<'_>]) -> Checked {
    let missing = written.iter().find(|written| !written.may_be_skipped);
    ensure(missing.is_none(), EVERY_CHANGE, || format!("{missing:?} is not told"))
}

/// What is told of an entry is what it has written: nothing else, nothing twice, and of each key
/// the last value last.
fn is_all_of(part: &[Change], written: &[Written<'_>], version: LogIndex) -> Checked {
    let shown = || format!("{version} is told as {part:?}, and was {written:?}");
    let told: Vec<&Change> =
        part.iter().filter(|change| change.kind != ChangeKind::Expired).collect();
    let keys = told.iter().map(|change| change.key.as_str());
    for key in keys.chain(written.iter().map(|written| written.key)) {
        let told: Vec<_> = told.iter().filter(|change| change.key == key).collect();
        let written: Vec<_> = written.iter().filter(|written| written.key == key).collect();
        let least = written.iter().filter(|written| !written.may_be_skipped).count();
        let is_all = (least..=written.len()).contains(&told.len());
        let is_last = match (told.last(), written.last()) {
            (Some(told), Some(written)) => {
                written.value == (told.kind == ChangeKind::Set).then_some(told.value.as_str())
            }
            (told, _) => told.is_none(),
        };
        ensure(is_all && is_last, EVERY_CHANGE, shown)?;
    }
    Ok(())
}
