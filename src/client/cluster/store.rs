//! Routing in a sharded store.
//!
//! A client begins as the client of one cluster, its *seed*. It detects a store from the seed's
//! `MEMBERS` reply, or from the first `MOVED` or `SHARDED` error. It then fetches the map, and has
//! one [`Cluster`] for each group, with its own session, router and pools. The connections of these
//! send `SHARD AWARE`, and check the store id and the group number.
//!
//! - The map is a hint. Maps are merged by epoch, so a stale reply cannot undo a newer one.
//! - A write leaves its group only if the group replies `MOVED`, or if no attempt can have arrived.
//!   In a session, `MOVED` is the final outcome of all attempts. A write is thus applied once.
//! - While a group is unreachable, the map is fetched from the others, because the group may have
//!   given its slots away.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use kvorum_protocol::shards::{Group, Map, ROOT};

use super::Cluster;
use crate::route::Router;

/// The state that all threads of a client share about its store.
#[derive(Debug)]
pub(crate) struct Store {
    /// The number of the seed's group.
    pub(crate) seed: u32,
    view: RwLock<Arc<View>>,
    /// Rotates the groups from which the map is fetched.
    turn: AtomicUsize,
}

/// The map at one time, and its groups.
#[derive(Debug)]
pub(crate) struct View {
    /// The merged maps. Its `own` is 0, which is no group.
    pub(crate) map: Map,
    pub(crate) groups: BTreeMap<u32, Arc<Cluster>>,
    /// Whether more than one group has slots.
    pub(crate) is_split: bool,
}

impl Store {
    /// Creates the state from the seed's map.
    pub(crate) fn new(seed: &Cluster, map: &Map) -> Store {
        let empty = Map { own: 0, groups: Vec::new(), ..Map::new(map.store, Group::default()) };
        let view = View { map: empty, groups: BTreeMap::new(), is_split: false };
        let view = RwLock::new(Arc::new(view));
        let store = Store { seed: map.own, view, turn: AtomicUsize::new(0) };
        store.learn(seed, map);
        store
    }

    /// Returns the current view. It is replaced only if the map changes.
    pub(crate) fn view(&self) -> Arc<View> {
        // Ignore poisoning: the view is replaced in one step.
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Merges a valid map into the view, unless it is of another store.
    pub(crate) fn learn(&self, seed: &Cluster, news: &Map) {
        let mut view = self.view.write().unwrap_or_else(PoisonError::into_inner);
        let mut map = view.map.clone();
        map.merge(news);
        if news.store != map.store || map == view.map {
            return;
        }
        let groups = map.groups.iter().map(|group| {
            let known = view.groups.get(&group.number).cloned();
            let cluster = known.unwrap_or_else(|| self.new_group(seed, map.store, group.number));
            if view.map.group(group.number) != Some(group) {
                cluster.with_router(|router| add_members(router, group));
            }
            (group.number, cluster)
        });
        let groups = groups.collect();
        let is_split = map.claims.windows(2).any(|pair| pair[0].group != pair[1].group);
        *view = Arc::new(View { map, groups, is_split });
    }

    fn new_group(&self, seed: &Cluster, store: u64, number: u32) -> Arc<Cluster> {
        // The seed addresses may be the only ones at which their group is reachable.
        let is_seed = number == self.seed;
        let router = if is_seed { seed.fork_router() } else { Router::new([], rand::random()) };
        Arc::new(seed.pinned(number, router, seed.home.of_group(store, number)))
    }

    /// Returns the group for requests without a key: the seed's, unless it has left the store.
    pub(crate) fn default_group(&self, view: &View) -> u32 {
        if view.groups.contains_key(&self.seed) { self.seed } else { ROOT }
    }

    /// Returns each group but `excluded` in turn.
    pub(crate) fn next_group<'v>(&self, view: &'v View, excluded: u32) -> Option<&'v Arc<Cluster>> {
        let others = || view.groups.values().filter(|group| group.number != excluded);
        others().nth(self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(others().count())?)
    }
}

fn add_members(router: &mut Router, group: &Group) {
    group.members.iter().for_each(|member| router.add(&member.client));
    if let Some(leader) = group.leader().filter(|_| router.leader().is_none()) {
        router.learn_leader(&leader.client);
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::GroupMember;

    use super::*;
    use crate::{Client, Options};

    /// Returns the map of a store in which a move has brought slots 0 to 99 to group 2.
    fn map(store: u64, epoch: u64) -> Map {
        let mut map = Map::new(store, Group::default());
        let members = vec![GroupMember { client: "b:1".into(), ..GroupMember::default() }];
        map.groups.push(Group { number: 2, members, ..Group::default() });
        map.assign(&"0-99".parse().unwrap(), 2, epoch);
        map
    }

    #[test]
    fn neither_a_stale_map_nor_one_of_another_store_changes_the_view() {
        let seed = Client::new(["a:1"], Options::default()).unwrap().cluster;
        let store = Store::new(&seed, &Map::new(7, Group::default()));
        store.learn(&seed, &map(8, 1));
        assert!(!store.view().is_split && store.view().groups.len() == 1);
        store.learn(&seed, &map(7, 1));
        let view = store.view();
        assert!(view.is_split && view.groups[&2].with_router(|it| it.find("b:1").is_some()));
        store.learn(&seed, &map(7, 0));
        assert!(Arc::ptr_eq(&view, &store.view()));
    }
}
