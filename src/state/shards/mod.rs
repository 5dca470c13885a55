//! Decides whether a group of a sharded store serves a request, and encodes the [`items`] of a
//! move.

pub mod items;

use kvorum_commands::keyspace::ShardGroup;
use kvorum_commands::reach::{Target, each_target, only_slot};
use kvorum_protocol::Request;
use kvorum_protocol::limits::CONSUL;
use kvorum_protocol::resp::Args;
use kvorum_protocol::shards::{Map, Phase, ROOT, Record, SlotUsage};

use crate::import::is_holding;
use crate::store::{SlotState, Store};

/// The way in which a group treats a request. For several keys, the greatest value decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    /// It is executed.
    Serve,
    /// It waits until the fence is lifted or the move is committed.
    Fenced,
    /// The slot belongs to another group, and is probably about to arrive.
    Awaited(u16),
    /// The slot belongs to another group.
    Moved(u16),
    /// The group refuses it, for this reason.
    Refuse(&'static str),
}

/// Returns the route of a request in a sharded store. `note` is called for each target.
#[inline]
pub fn route(
    store: &Store,
    request: &Request<'_>,
    cluster_version: u16,
    args: &mut Args,
    mut note: impl FnMut(Target),
) -> Route {
    let (mut route, writes) = (Route::Serve, matches!(request, Request::Write(_)));
    if let Some(target) = only_slot(request, cluster_version).map(Target::Slot) {
        note(target);
        return route_of(store, target, writes);
    }
    each_target(request, cluster_version, args, &mut |target| {
        note(target);
        route = route.max(route_of(store, target, writes));
    });
    route
}

#[inline]
fn route_of(store: &Store, target: Target, writes: bool) -> Route {
    let Target::Slot(slot) = target else {
        return store
            .slots
            .record()
            .map_or(Route::Serve, |record| route_in_group(store, record, target));
    };
    match store.slots.state(slot) {
        SlotState::Fenced if writes => Route::Fenced,
        // The target serves no write before the entry that ends the fence is committed here.
        SlotState::Served | SlotState::Fenced => Route::Serve,
        SlotState::Awaited => Route::Awaited(slot),
        SlotState::Foreign | SlotState::Arriving => Route::Moved(slot),
    }
}

#[cold]
fn route_in_group(store: &Store, record: &Record, target: Target) -> Route {
    let Record { map, departure, arrival, .. } = record;
    let awaits_outcome = store.slots.extension().awaits_outcome();
    let is_handing_over = departure.as_ref().is_some_and(|it| it.phase() == Phase::Fenced)
        || arrival.as_ref().is_some_and(|it| it.is_ready);
    let has_others = map.groups.iter().any(|group| group.number != map.own);
    match target {
        Target::Flush if is_handing_over || awaits_outcome => Route::Fenced,
        Target::Databases if has_others => {
            Route::Refuse("SWAPDB is not allowed in a sharded store")
        }
        Target::UnnamedKeys if map.is_split() || departure.is_some() => {
            Route::Refuse("patterns in BY and GET are not allowed in a sharded store")
        }
        Target::RootLease if map.own != ROOT => Route::Refuse(
            "only group 1 has leases without a slot; grant the lease with LEASE GRANTFOR",
        ),
        Target::Users if map.own != ROOT => Route::Refuse("only group 1 changes the users"),
        Target::Import if departure.is_some() || arrival.is_some() || awaits_outcome => {
            Route::Refuse("slots are moving; import again when kvorum shard list shows no move")
        }
        _ => Route::Serve,
    }
}

impl ShardGroup for Store {
    fn map(&self) -> &Map {
        &self.slots.record().expect("only a sharded store is used as a group").map
    }

    fn usage(&self) -> Option<SlotUsage> {
        if self.slots.is_counting() {
            return None;
        }
        let slots = self.map().slots_of(self.map().own);
        let totals = slots.iter().map(|slot| self.slots.totals(std::iter::once(slot))).collect();
        Some(SlotUsage { slots, totals, pinned: self.leased_keys().pinned_slots() })
    }

    fn serves(&self, target: Target, writes: bool) -> bool {
        route_of(self, target, writes) == Route::Serve
    }
}

/// Whether a cluster has data, and therefore cannot join a store.
pub fn holds_data(store: &Store) -> bool {
    store.keys() > 0
        || store.has_indexes()
        || store.leases.has_any()
        || store.etcd.is_used()
        || store.database(CONSUL).count().0 > 0
        || is_holding(store, store.time())
}
