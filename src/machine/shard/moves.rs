//! Plans moves of slots, checks them and submits them to the root.

use std::collections::BTreeMap;

use kvorum_core::shards::absent_groups;
use kvorum_placement::Placement;
use kvorum_protocol::shards::{Claim, Map, Move, Plan, ROOT, SlotSet, Status, Step};

use super::planner::Layout;
use super::store::{Store, addresses, decode, placement_of};
use crate::polling::ask_all;
use crate::text::{printable, ranges, size, warn};
use crate::{Error, Seeds};

/// The most applications that an error names.
const CLIENTS_SHOWN: usize = 10;

/// The purpose of a plan.
#[derive(Clone, Copy)]
pub enum Goal<'a> {
    /// The same number of bytes in all groups.
    Balance,
    /// The slots and their target.
    Move(&'a SlotSet, u32),
    /// No slots in this group.
    Remove(u32),
}

/// The reports of the leaders, by group.
pub type Reports = BTreeMap<u32, Status>;

/// Starts the moves that balance a store without moves. Returns whether any are needed.
pub(crate) fn start_balance(seeds: &Seeds) -> Result<bool, Error> {
    let store = Store::open(seeds)?;
    let (layout, reports) = plan(&store, Goal::Balance, &[])?;
    check(&store, &layout, &reports, false)?;
    let planned = layout.moves();
    if planned.is_empty() { Ok(false) } else { submit(&store, planned).map(|_| true) }
}

/// Checks the goal, and plans the moves that it needs after the `open` ones.
pub fn plan(store: &Store, goal: Goal<'_>, open: &[Move]) -> Result<(Layout, Reports), Error> {
    let map = &store.map;
    check_owners(map)?;
    if let Some(group) = absent_groups(map).next() {
        return Err(Error::Refused(format!(
            "the restored group {group} is missing; run `kvorum shard add` for it, or `kvorum \
             shard abandon {group}`"
        )));
    }
    let mut groups: Vec<u32> = map.groups.iter().map(|group| group.number).collect();
    match goal {
        Goal::Balance => {}
        Goal::Move(slots, target) => {
            store.check_group(target)?;
            // The move does not depend on the other groups.
            groups.retain(|it| *it == target || slots.iter().any(|slot| map.owner(slot) == *it));
        }
        Goal::Remove(ROOT) => {
            let message = "group 1 is the root, which cannot be removed; to empty it, use `kvorum \
                           shard move`";
            return Err(Error::Refused(message.to_owned()));
        }
        Goal::Remove(group) => {
            store.check_group(group)?;
            // A group without slots can be removed while it is down.
            groups.retain(|_| !map.slots_of(group).is_empty());
        }
    }
    if !open.is_empty() && !matches!(goal, Goal::Balance) {
        // Only the pinned slots affect whether anything is left to do.
        groups = vec![ROOT];
    }
    let (mut layout, mut reports) = (Layout::new(map, open.iter()), Reports::new());
    let is_needed = |group: u32| match goal {
        Goal::Balance => group == ROOT,
        Goal::Move(..) => true,
        Goal::Remove(leaving) => group == ROOT || group == leaving,
    };
    for (group, is_up) in ask_all(groups.clone(), |it| is_needed(*it) || store.responds(*it)) {
        if !is_up {
            warn(&format!("warning: group {group} is down, and is left out"));
            groups.retain(|it| *it != group);
            layout.leave_out(group);
        }
    }
    let survey = |group: &u32| {
        let (remote, status) = store.query(*group)?;
        Ok::<_, Error>((remote.usage()?, status))
    };
    for (group, reply) in ask_all(groups, survey) {
        let (usage, status) = reply?;
        layout.measure(&usage);
        reports.insert(group, status);
    }
    if let Some(memory_max) = reports.values().filter_map(|it| it.memory_max).min()
        && let Some(leader) = store.status.group.leader()
        && placement_of(&store.root.client, &leader.client).is_some()
    {
        layout.fit_moves_into(memory_max);
    }
    match goal {
        Goal::Balance if reports.len() > 1 && spares_root(store) => layout.balance_without(ROOT),
        Goal::Balance => layout.balance(),
        Goal::Move(slots, target) => layout.assign(slots, target),
        Goal::Remove(group) => layout.drain(group),
    }
    report_pinned(goal, &layout)?;
    Ok((layout, reports))
}

/// Fails if the planned moves would exceed a memory limit, or break a group or an application.
pub fn check(store: &Store, layout: &Layout, reports: &Reports, force: bool) -> Result<(), Error> {
    let planned = layout.moves();
    check_memory(&planned, layout, reports)?;
    check_versions(store, &planned, reports, force)?;
    if !force && !planned.is_empty() && !store.map.is_split() {
        check_applications(store)?;
    }
    Ok(())
}

/// Schedules moves, and returns them with their numbers.
pub fn submit(store: &Store, moves: Vec<Move>) -> Result<Vec<Move>, Error> {
    let plan = Plan { base: store.status.schedule.last_move, moves };
    Ok(decode::<Plan>(&store.step(Step::Plan(plan))?)?.moves)
}

/// Whether the root has so many members on machines that it should own no slots.
fn spares_root(store: &Store) -> bool {
    let root = &store.status.group;
    let is_spared =
        |(_, placement): (_, Option<Placement>)| placement.is_some_and(|it| it.spares_root());
    root.members.iter().any(|it| !it.is_voter)
        && store.root.placement(root.cluster).is_ok_and(is_spared)
}

/// Fails if an interrupted `shard abandon` has left slots without an owner.
pub fn check_owners(map: &Map) -> Result<(), Error> {
    let orphaned = map.claims.iter().find(|claim| map.removed.contains(&claim.group));
    orphaned.map_or(Ok(()), |Claim { group, .. }| {
        Err(Error::Failed(format!(
            "slots {} have no owner; repeat `kvorum shard abandon {group}`, with its --refill if \
             it had one",
            ranges(&map.slots_of(*group))
        )))
    })
}

/// Warns of the pinned slots that the plan skips. Fails if `move` has no others.
fn report_pinned(goal: Goal<'_>, layout: &Layout) -> Result<(), Error> {
    let pinned = layout.pinned();
    let skipped = match goal {
        Goal::Balance => pinned,
        Goal::Move(slots, _) => slots.iter().filter(|slot| pinned.contains(*slot)).collect(),
        Goal::Remove(_) => return Ok(()),
    };
    let (noun, verb) = if skipped.len() == 1 { ("slot", "stays") } else { ("slots", "stay") };
    let message = format!(
        "{noun} {} {verb} in group 1, because a lease that was granted without a slot has keys \
         there; revoke it or let it expire (see LEASE LIST at the cluster port of group 1)",
        ranges(&skipped)
    );
    if matches!(goal, Goal::Move(slots, _) if *slots == skipped) {
        return Err(Error::Refused(message));
    }
    if !skipped.is_empty() {
        warn(&format!("warning: {message}"));
    }
    Ok(())
}

/// Fails if the groups of a move accept different cluster versions. `force` allows a move to the
/// higher version, after which the keys cannot move back.
fn check_versions(
    store: &Store,
    planned: &[Move],
    reports: &Reports,
    force: bool,
) -> Result<(), Error> {
    let mut versions = BTreeMap::new();
    for (group, report) in reports {
        if let Some(leader) = report.group.leader() {
            versions.insert(*group, store.root.accepted_version(&leader.client)?);
        }
    }
    let back =
        planned.iter().filter(|_| !force).map(|it| (it.source, it.target, "; or use --force"));
    for (older, newer, or) in planned.iter().map(|it| (it.target, it.source, "")).chain(back) {
        if let (Some(low), Some(high)) = (versions.get(&older), versions.get(&newer))
            && low < high
        {
            return Err(Error::Refused(format!(
                "group {newer} accepts cluster version {high}, so its slots cannot move to group \
                 {older}, which accepts only {low}; upgrade the members of group {older}, and \
                 remove their --hold-cluster-version{or}"
            )));
        }
    }
    Ok(())
}

/// Fails if a target has no memory for all that it receives. It checks again before each move.
fn check_memory(moves: &[Move], layout: &Layout, reports: &Reports) -> Result<(), Error> {
    for (group, status) in reports {
        let Some(max) = status.memory_max else { continue };
        let arriving = moves.iter().filter(|order| order.target == *group);
        let needed = layout.totals(&arriving.flat_map(|order| order.slots.iter()).collect()).bytes;
        let free = max.saturating_sub(status.memory_bytes);
        if needed > free {
            return Err(Error::Refused(format!(
                "group {group} does not have enough memory: the slots need {}, and {} is free; \
                 raise its --memory-max or add another group",
                size(needed),
                size(free)
            )));
        }
    }
    Ok(())
}

/// Fails if a reachable member of the root reports applications that the first move would break.
fn check_applications(store: &Store) -> Result<(), Error> {
    let replies = ask_all(addresses(&store.status.group), |server| {
        store.root.report_of(server).map(|it| it.status)
    });
    let statuses = replies.into_iter().filter_map(|(_, status)| status.ok());
    let mut clients: Vec<String> = statuses.flat_map(|status| status.unaware_clients).collect();
    clients.sort_unstable();
    clients.dedup();
    if clients.iter().any(|it| it.ends_with("kind=consul")) {
        return Err(Error::Refused(
            "group 1 has --consul-listen, whose keys and locks fail once the slots are divided; \
             give the Consul clients a cluster of their own, or if they use only the catalog and \
             DNS, run the `kvorum shard` command with --force"
                .to_owned(),
        ));
    }
    // The other clients have been through a split before.
    if store.map.epoch() > 0 {
        return Ok(());
    }
    // The Rust client starts to route at the split.
    clients.retain(|it| !it.ends_with("kind=binary"));
    if clients.is_empty() {
        return Ok(());
    }
    let remedy = if clients.iter().any(|it| it.ends_with("kind=memcached")) {
        "give the Memcached clients a cluster of their own and switch any others"
    } else {
        "switch them"
    };
    Err(Error::Refused(format!(
        "the first move would break these recent clients: {}; {remedy} to a cluster client on \
         the cluster port, or run the `kvorum shard` command with --force",
        enumerate(&clients)
    )))
}

fn enumerate(clients: &[String]) -> String {
    let (shown, hidden) = clients.split_at(clients.len().min(CLIENTS_SHOWN));
    let more =
        if hidden.is_empty() { String::new() } else { format!(" and {} more", hidden.len()) };
    printable(&shown.join(", ")) + &more
}
