//! Requests that cover all groups of a sharded store.

use kvorum_protocol::shards::{Claim, Map};
use serde_json::{Value, json};

use super::Session;
use crate::error::Error;
use crate::node::Node;
use crate::store::Group;

const MOVING: Error = Error::Unavailable("slots were moving between groups; try again");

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

    /// Calls `read` in each group that owns slots. A group that fails, or whose slots move, is
    /// recorded as missing and skipped for the rest of the request.
    pub(super) fn each_group<T>(
        &mut self,
        mut read: impl FnMut(&mut Session, Group) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut results = Vec::new();
        for group in self.store.owners() {
            if self.missing.contains_key(&group) {
                continue;
            }
            match self.read_group(group, &mut read) {
                Ok(result) => results.push(result),
                Err(error) if self.store.is_split() && is_outage(&error) => {
                    self.missing.insert(group, error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(results)
    }

    /// Calls `read` in one group. A group silently omits the keys of slots that it does not own,
    /// so its map is checked before and after.
    fn read_group<T>(
        &mut self,
        group: Group,
        read: impl FnOnce(&mut Session, Group) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.store.enter(group)?;
        let Some(expected) = self.store.map.clone() else { return read(self, group) };
        let before = self.store.with_node(Node::map)?;
        let result = read(self, group)?;
        let after = self.store.with_node(Node::map)?;
        let is_complete = Some(before.own) == group && has_kept_slots(&expected, &before, &after);
        if is_complete { Ok(result) } else { Err(MOVING) }
    }
}

fn claims_of(map: &Map, group: u32) -> impl Iterator<Item = &Claim> {
    map.claims.iter().filter(move |claim| claim.group == group)
}

/// Whether a group has owned its slots of `expected` for the whole time between two of its maps.
/// A slot that has left and returned has a higher epoch.
fn has_kept_slots(expected: &Map, before: &Map, after: &Map) -> bool {
    let group = before.own;
    let is_owned = |wanted: &Claim| {
        let rest = &before.claims[before.claims.partition_point(|it| it.last < wanted.first)..];
        rest.iter().take_while(|it| it.first <= wanted.last).all(|it| it.group == group)
    };
    claims_of(expected, group).all(is_owned) && claims_of(before, group).eq(claims_of(after, group))
}

/// Whether an error concerns one group, and not the request or the session.
fn is_outage(error: &Error) -> bool {
    match error {
        Error::Reply(message) => !message.starts_with("NOPERM"),
        error => *error != Error::Disconnected,
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::Group;

    use super::*;

    #[test]
    fn a_read_is_complete_only_if_the_group_had_its_slots_throughout() {
        let [start, given, returned] = &[(1, 0), (2, 1), (1, 2)].map(|(owner, epoch)| {
            let mut map = Map::new(7, Group::default());
            map.assign(&"100-199".parse().unwrap(), owner, epoch);
            map
        });
        assert!(has_kept_slots(given, given, given));
        assert!(has_kept_slots(start, returned, returned));
        assert!(!has_kept_slots(start, start, given), "left during the read");
        assert!(!has_kept_slots(start, start, returned), "left and returned");
        assert!(!has_kept_slots(returned, given, given), "not yet taken");
        assert!(!has_kept_slots(returned, given, returned), "taken during the read");
    }
}
