//! A pipeline's connections to each group, and its updates of the map.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_protocol::shards::SLOTS;

use super::Pipeline;
use super::link::Link;
use super::plan::GroupIndex;
use crate::calls::Calls;
use crate::cluster::{Cluster, View};
use crate::options::CallOptions;

/// How long a pipeline may block to fetch the map.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);

/// The pause between two fetches while a group is unreachable.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// One group of the plan.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) cluster: Arc<Cluster>,
    /// Indexed by [`NodeIndex`](crate::route::NodeIndex).
    pub(super) links: Vec<Link>,
}

/// The map by which the plan routes.
#[derive(Debug, Default)]
pub(super) struct Routes {
    view: Option<Arc<View>>,
    /// A group to which a connection has failed. It may have given its slots away.
    pub(super) unreachable: Option<GroupIndex>,
    /// No map is fetched for an unreachable group before this time.
    rests_until: Option<Instant>,
}

impl Pipeline {
    /// Passes a newer map to the plan, after fetching it if there is a reason.
    #[inline]
    pub(super) fn update_routes(&mut self, now: Instant) {
        let seed = &self.groups[0].cluster;
        let redirected_by = self.plan.take_redirect();
        if redirected_by.is_some() || (seed.routes && seed.home.is_sharded()) {
            self.follow_store(redirected_by, now);
        }
    }

    fn follow_store(&mut self, redirected_by: Option<GroupIndex>, now: Instant) {
        let seed = Arc::clone(&self.groups[0].cluster);
        let is_rested = self.routes.rests_until.is_none_or(|until| until <= now);
        if seed.store.get().is_none() && redirected_by.is_none() && !is_rested {
            return;
        }
        let options = CallOptions { timeout: Some(REFRESH_TIMEOUT), ..CallOptions::default() };
        let Ok(routed) = Calls::new(&seed, options).routed(now) else {
            self.routes.rests_until = Some(Instant::now() + REFRESH_INTERVAL);
            return;
        };
        let number = |index: GroupIndex| match self.groups[usize::from(index)].cluster.number {
            0 => routed.store.seed,
            number => number,
        };
        if let Some(group) = redirected_by {
            routed.refresh(number(group), true);
        } else if let Some(group) = self.routes.unreachable.take_if(|_| is_rested) {
            routed.refresh(number(group), false);
            self.routes.rests_until = Some(Instant::now() + REFRESH_INTERVAL);
        }
        let view = routed.store.view();
        if !self.routes.view.as_ref().is_some_and(|known| Arc::ptr_eq(known, &view)) {
            self.route_by(view);
        }
    }

    #[cold]
    fn route_by(&mut self, view: Arc<View>) {
        // A slot whose owner has no addresses yet is sent to the seed, and redirected.
        let mut owners = vec![0; SLOTS.into()];
        for claim in &view.map.claims {
            let Some(cluster) = view.groups.get(&claim.group) else { continue };
            let known = self.groups.iter().position(|it| Arc::ptr_eq(&it.cluster, cluster));
            let Ok(index) = GroupIndex::try_from(known.unwrap_or(self.groups.len())) else {
                continue;
            };
            if known.is_none() {
                self.plan.add_group(cluster.fork_router(), cluster.reached());
                self.groups.push(Group { cluster: Arc::clone(cluster), links: Vec::new() });
            }
            let members = view.map.group(claim.group).into_iter().flat_map(|it| &it.members);
            members.for_each(|member| self.plan.add_server(index, &member.client));
            claim.slots().for_each(|slot| owners[usize::from(slot)] = index);
        }
        self.plan.set_owners(owners);
        self.routes.view = Some(view);
    }
}
