//! Requests that cover all groups of a sharded store.

use serde_json::{Value, json};

use super::Session;
use crate::console::error::Error;
use crate::console::store::Group;

/// A part of a list that is sorted by key.
pub struct Page<T> {
    pub rows: Vec<(Vec<u8>, T)>,
    pub has_more: bool,
}

impl<T> Page<T> {
    /// Merges pages that start at the same key. The result ends with the first incomplete page,
    /// because the next key of that page is unknown.
    pub fn merge(pages: Vec<Page<T>>) -> Page<T> {
        let ends = pages.iter().filter(|page| page.has_more).filter_map(|page| page.rows.last());
        let end = ends.map(|(key, _)| key).min().cloned();
        let mut rows = Vec::from_iter(pages.into_iter().flat_map(|page| page.rows));
        rows.retain(|(key, _)| end.as_ref().is_none_or(|end| key <= end));
        rows.sort_by(|one, other| one.0.cmp(&other.0));
        // A key that moves meanwhile can be in two pages.
        rows.dedup_by(|one, other| one.0 == other.0);
        Page { rows, has_more: end.is_some() }
    }

    /// Keeps at most `count` rows.
    pub fn limit(mut self, count: usize) -> Page<T> {
        self.has_more |= self.rows.len() > count;
        self.rows.truncate(count);
        self
    }
}

impl Session {
    pub(super) fn groups(&self) -> Value {
        let map = self.store.map.as_ref();
        let groups = map.iter().flat_map(|map| &map.groups).map(|group| group.number);
        json!({ "own": map.map(|map| map.own), "groups": Vec::from_iter(groups) })
    }

    /// Calls `read` in each group that owns slots. A group that fails is recorded as missing, and
    /// skipped for the rest of the request.
    pub(super) fn each_group<T>(
        &mut self,
        mut read: impl FnMut(&mut Session, Group) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut results = Vec::new();
        for group in self.store.owners() {
            if self.missing.contains_key(&group) {
                continue;
            }
            match self.store.enter(group).and_then(|()| read(self, group)) {
                Ok(result) => results.push(result),
                Err(error) if self.store.is_split() && is_outage(&error) => {
                    self.missing.insert(group, error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(results)
    }
}

/// Whether an error concerns one group, and not the request or the session.
fn is_outage(error: &Error) -> bool {
    match error {
        Error::Reply(message) => !message.starts_with("NOPERM"),
        error => *error != Error::Disconnected,
    }
}
