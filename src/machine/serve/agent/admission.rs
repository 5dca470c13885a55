//! Decides whether this machine is the one that the placement has under its id.
//!
//! An id and an address can pass to another host or disk. So a machine stores its random token in
//! its record before it runs any assigned member, and `kvorum machine replace` clears that token.

use kvorum_core::limits::Resource;
use kvorum_placement::{Limits, Machine, Placement, Request};
use kvorum_replica::budget::{Budget, Usage};
use kvorum_server::disks::{DiskMeter, volumes};
use kvorum_storage::wal::Identity;

use crate::connection::Stored;
use crate::directory;
use crate::serve::layout::{Layout, lowered};
use crate::text::size;

pub(super) enum JoinDecision {
    /// The machine may register, and follow the placement.
    Follow,
    /// It is new, and may do that unless it is too small.
    Join,
    /// It runs only the members that it has, until the operator acts.
    Wait(String),
    /// The store has removed it.
    Removed,
    Exit(String),
}

/// `root` is the identity of the machine's member of the root.
pub(super) fn admit(
    layout: &Layout,
    root: Option<Identity>,
    is_founding: bool,
    stored: &Stored,
) -> JoinDecision {
    let (id, data) = (layout.state.id, layout.settings.base.data.display());
    let (saved, placement) = (layout.placement(), stored.placement.as_ref());
    if saved.zip(placement).is_some_and(|(saved, placement)| saved.id != placement.id)
        || root.is_some_and(|it| Some(it.cluster) != stored.members.cluster)
    {
        return JoinDecision::Wait(format!(
            "the servers belong to another store than {data}; check --data, --member and --join, \
             and after a restore, that all nodes were restored from the same sources"
        ));
    }
    let is_removed = placement.is_some_and(|it| it.removed.contains(&id));
    let has_served = saved.is_some() && root.is_some() || layout.state.is_adopted;
    let is_own = |record: &Machine| {
        record.token == Some(layout.state.token)
            || root.is_some_and(|it| record.directory == Some(it.incarnation))
    };
    match placement.and_then(|it| it.machine(id)) {
        None if is_removed && saved.is_some() => JoinDecision::Removed,
        None if saved.is_some()
            && root.is_some_and(|it| stored.members.members.get(it.node).is_none()) =>
        {
            JoinDecision::Wait(format!(
                "the store was rebuilt from data that lacks machine {id}; to use it again, empty \
                 {data} and run `kvorum machine add`"
            ))
        }
        None if !is_removed && (root.is_some() || is_founding) => JoinDecision::Follow,
        None => JoinDecision::Wait(format!(
            "machine {id} is not in the store yet; run `kvorum machine add {id}=CLIENT/PEER`"
        )),
        Some(record) if is_own(record) => JoinDecision::Follow,
        Some(_) if has_served => JoinDecision::Exit(format!(
            "machine {id} has been replaced, so {data} is no longer in use; to run the replacement \
             here, empty that directory"
        )),
        Some(Machine { token: Some(_), .. }) => JoinDecision::Wait(format!(
            "machine {id} is registered with a different data directory than {data}; check --id \
             and --data, or run `kvorum machine replace {id}` if that data is lost"
        )),
        Some(record) => admit_new(layout, record, placement),
    }
}

/// Returns the request that admits a pod of a StatefulSet, if it has never had data.
///
/// Its host name is unique, so the former machine at its address cannot be running. The request is
/// refused unless each group has a leader without that machine, and so all acknowledged writes.
///
/// An empty pod that finds no leader founds a `root` member, which the other machines reject:
/// as an old copy, or as removed if the pod has been replaced before. It does not count as data.
pub(super) fn request_of_pod(
    layout: &Layout,
    root: Option<Identity>,
    stored: &Stored,
) -> Option<Request> {
    let (id, settings) = (layout.state.id, &layout.settings);
    let (data, placement) = (&settings.base.data, stored.placement.as_ref()?);
    let is_rejected = |it: Identity| {
        Some(it.cluster) == stored.members.cluster
            && (directory::is_old_copy(data) || stored.members.members.get(it.node).is_none())
    };
    let is_empty = layout.placement().is_none()
        && !layout.state.is_adopted
        && root.is_none_or(is_rejected)
        && directory::groups(data).is_empty();
    settings.stateful_set.as_ref().filter(|_| is_empty)?;
    let (client, peer) = (settings.base.advertise.clone()?, settings.base.peer_advertise.clone()?);
    let own = Machine { id, client, peer, zone: settings.base.zone.clone(), ..Machine::default() };
    match placement.machine(id) {
        None => Some(Request::Add(own)),
        Some(old) => (old.client == own.client).then_some(Request::Replace(id, Some(own))),
    }
}

/// Checks the settings of a machine that the operator has added.
fn admit_new(
    layout: &Layout,
    Machine { id, client, .. }: &Machine,
    placement: Option<&Placement>,
) -> JoinDecision {
    let policy = placement.and_then(|it| it.policy.as_ref());
    let (groups, needed) = (layout.settings.policy.groups, policy.map_or(1, |it| it.groups));
    match layout.first("advertise").filter(|own| own != client) {
        Some(own) => JoinDecision::Exit(format!(
            "machine {id} was added at {client}, but its settings have {own}; correct --member or \
             --advertise, or run `kvorum machine replace {id} {id}=CLIENT/PEER`"
        )),
        None if groups < needed => JoinDecision::Exit(lowered(groups, needed)),
        None => placement
            .and_then(|it| layout.memory_refusal(it))
            .map_or(JoinDecision::Join, JoinDecision::Exit),
    }
}

/// Refuses a new machine that is too small for its share of the data. It would get members until it
/// is full, and their groups would then refuse writes or evict keys.
pub(super) fn size_refusal(layout: &Layout, limits: &Limits<'_>) -> Option<String> {
    let (id, settings) = (layout.state.id, &layout.settings);
    let floor = settings.base.resident_max.map(|bytes| bytes as u64);
    let measured = DiskMeter::default().measure(std::slice::from_ref(&settings.base.data), &[])[0];
    let keys = floor.filter(|_| settings.base.incremental_snapshots != Some(false));
    // The limit rises with the part of the data that is never in the value files.
    let data = floor.map_or(0, |max| limits.share_of(id, Resource::Floor).unwrap_or(0).min(max));
    let usage = Usage { data, floor: floor.and(Some(data)), keys, ..Usage::default() };
    let disk = measured.map(|it| Budget::of(volumes(it, &[]), usage).data_max);
    let maxima = [settings.base.memory_bytes_max, floor, disk];
    Resource::ALL.into_iter().zip(maxima).find_map(|(resource, max)| {
        let (needed, max) = (size(limits.shortfall(id, resource, max?)?), size(max?));
        let remedy = if resource == Resource::Disk { "use a larger disk" } else { "raise it" };
        Some(format!(
            "machine {id} is too small for its share of the data: its {} is {max}, and must be at \
             least {needed}; {remedy}, or run `kvorum machine remove {id}`",
            resource.limit()
        ))
    })
}
