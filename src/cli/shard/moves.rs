//! `kvorum shard balance`, `move` and `remove`: plans moves, checks them and submits them.
//!
//! A command plans for the layout that results from the moves in progress. If nothing is left to
//! do, it is a repetition of the command that has started them, and follows them. Otherwise it
//! competes with that command, and is refused, unless those moves wait for a group that is down.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _, Write as _};

use kvorum_core::shards::{ExtraStep, HeldCopy, absent_groups};
use kvorum_placement::Placement;
use kvorum_protocol::shards::{Claim, Map, Move, MoveState, Plan, ROOT, SlotSet, Status, Step};
use kvorum_server::{Tone, say_event};
use serde_json::{Value as Json, json};

use super::follow::follow;
use super::format::{self, Share, printable, ranges, size};
use super::planner::Layout;
use super::store::{Store, addresses, decode, placement_of};
use super::{PlanFlags, secret};
use crate::Error;
use crate::output::align;
use crate::servers::{ClientError, ClientFlags, ask_all};

/// The most applications that an error names.
const CLIENTS_SHOWN: usize = 10;

/// The purpose of a plan.
#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    Balance,
    /// The slots and their target.
    Move(&'a SlotSet, u32),
    Remove(u32),
}

/// The reports of the leaders, by group.
type Reports = BTreeMap<u32, Status>;

pub(super) fn run(flags: &PlanFlags, goal: Goal<'_>) -> Result<(), Error> {
    let mut store = Store::open(&flags.common.client)?;
    let is_active = |it: &&Move| matches!(it.state(), MoveState::Waiting | MoveState::Running);
    let mut moves: Vec<Move> =
        store.status.schedule.moves.iter().filter(is_active).cloned().collect();
    let (mut layout, mut reports) = plan(&store, goal, &moves)?;
    let stalled = stalling(&store, &moves, &layout.moves());
    if !stalled.is_empty() {
        moves.clear();
        (layout, reports) = plan(&store, goal, &moves)?;
    }
    let planned = layout.moves();
    if let Goal::Remove(group) = goal
        && planned.is_empty()
        && !moves.iter().any(|order| order.involves(group))
    {
        // Their source may be waiting for this group to drop a failed move, until it is removed.
        moves.clear();
    }
    if moves.is_empty() {
        print_plan(flags, &store, goal, &layout, &reports)?;
        check(&store, &layout, &reports, flags.force)?;
    } else if planned.is_empty() {
        warn("these moves are already in progress");
    } else {
        return Err(Error::Refused(
            "another plan is in progress; wait for it (`kvorum shard list`), or run `kvorum shard \
             cancel`"
                .to_owned(),
        ));
    }
    for group in &stalled {
        warn(&format!("this plan cancels the moves of group {group}, which is down"));
    }
    if flags.confirmation.dry_run {
        return Ok(());
    }
    if moves.is_empty() && (!planned.is_empty() || matches!(goal, Goal::Remove(_))) {
        confirm(flags.confirmation.yes)?;
        if !flags.confirmation.yes && can_ask() {
            // The answer may have taken long.
            let basis = |it: &Store<'_>| (it.map.claims.clone(), it.status.schedule.last_move);
            let shown = basis(&store);
            store.refresh()?;
            if basis(&store) != shown || stalled.iter().any(|group| store.responds(*group)) {
                warn("the store has changed since that plan; this is the new one");
                return run(flags, goal);
            }
            // A move waits for a group that has gone down, before its start as after it.
            reports.retain(|group, _| store.responds(*group));
            check(&store, &layout, &reports, flags.force)?;
        }
    }
    for group in stalled {
        store.extra_step(0, ExtraStep::Stall(group))?;
        warn(&format!("cancelled the moves of group {group}, which is down"));
    }
    if !planned.is_empty() {
        moves = submit(&store, planned)?;
    }
    let failures = follow(&flags.common, &mut store, moves)?;
    if let Some(first) = failures.first() {
        let Move { number, source, failure, .. } = first;
        let more = match failures.len() - 1 {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        return Err(Error::Shard(format!(
            "move {number}{more} failed, and its slots stay in group {source}: {}",
            printable(failure)
        )));
    }
    if let Goal::Remove(group) = goal {
        check_handovers(&store, group)?;
        store.step(Step::Remove(group))?;
        secret::await_rotation(&store.root)?;
        let text = format!("removed group {group}; its nodes can be stopped");
        flags.common.json.print(text, &json!({ "removed": group }))?;
    }
    Ok(())
}

/// Starts the moves that balance a store without moves. Returns whether any are needed.
pub(crate) fn start_balance(flags: &ClientFlags) -> Result<bool, Error> {
    let store = Store::open(flags)?;
    let (layout, reports) = plan(&store, Goal::Balance, &[])?;
    check(&store, &layout, &reports, false)?;
    let planned = layout.moves();
    if planned.is_empty() { Ok(false) } else { submit(&store, planned).map(|_| true) }
}

fn check(store: &Store<'_>, layout: &Layout, reports: &Reports, force: bool) -> Result<(), Error> {
    let planned = layout.moves();
    check_memory(&planned, layout, reports)?;
    check_versions(store, &planned, reports, force)?;
    if !force && !planned.is_empty() && !store.map.is_split() {
        check_applications(store)?;
    }
    Ok(())
}

/// Schedules moves, and returns them with their numbers.
fn submit(store: &Store<'_>, moves: Vec<Move>) -> Result<Vec<Move>, Error> {
    let plan = Plan { base: store.status.schedule.last_move, moves };
    Ok(decode::<Plan>(&store.step(Step::Plan(plan))?).map_err(ClientError::Call)?.moves)
}

/// Whether the root has so many members on machines that it should own no slots.
fn spares_root(store: &Store<'_>) -> bool {
    let root = &store.status.group;
    let is_spared =
        |(_, placement): (_, Option<Placement>)| placement.is_some_and(|it| it.spares_root());
    root.members.iter().any(|it| !it.is_voter)
        && store.root.placement(root.cluster).is_ok_and(is_spared)
}

/// Prints a warning, in the format of the log if a machine is planning.
fn warn(message: &str) {
    say_event(Tone::Error, message);
}

/// Returns the groups that do not respond, if each of the active `moves` has one of them, and no
/// `planned` move has.
fn stalling(store: &Store<'_>, moves: &[Move], planned: &[Move]) -> Vec<u32> {
    if planned.is_empty() {
        return Vec::new();
    }
    let groups: BTreeSet<u32> = moves.iter().flat_map(|it| [it.source, it.target]).collect();
    let replies = ask_all(groups.into_iter().collect(), |group| store.responds(*group));
    let silent: Vec<u32> = replies.into_iter().filter(|it| !it.1).map(|it| it.0).collect();
    let is_stalled = |order: &Move| silent.iter().any(|group| order.involves(*group));
    if moves.iter().all(is_stalled) && !planned.iter().any(is_stalled) {
        silent
    } else {
        Vec::new()
    }
}

/// Fails if a group has the only reachable copy of slots that it has given away.
fn check_handovers(store: &Store<'_>, group: u32) -> Result<(), Error> {
    let members = store.map.group(group).map(addresses).unwrap_or_default();
    let leader = ask_all(members, |address| store.root.report_of(address).ok());
    let leader = leader.into_iter().filter_map(|it| it.1).max_by_key(|it| it.extension.index);
    let copies = leader.map(|report| report.extension.copies).unwrap_or_default();
    copies.iter().find(|copy| !copy.is_arrival).map_or(Ok(()), |HeldCopy { number, peer, .. }| {
        Err(Error::Refused(format!(
            "group {group} keeps the keys of move {number} until group {peer} confirms them; start \
             group {peer}, or run `kvorum shard abandon {peer}` if it is lost"
        )))
    })
}

/// Fails if an interrupted `shard abandon` has left slots without an owner.
pub(super) fn check_owners(map: &Map) -> Result<(), Error> {
    let orphaned = map.claims.iter().find(|claim| map.removed.contains(&claim.group));
    orphaned.map_or(Ok(()), |Claim { group, .. }| {
        Err(Error::Shard(format!(
            "slots {} have no owner; repeat `kvorum shard abandon {group}`, with its --refill if \
             it had one",
            ranges(&map.slots_of(*group))
        )))
    })
}

/// Checks the goal, and plans the moves that it needs after the `open` ones.
fn plan(store: &Store<'_>, goal: Goal<'_>, open: &[Move]) -> Result<(Layout, Reports), Error> {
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

fn print_plan(
    flags: &PlanFlags,
    store: &Store<'_>,
    goal: Goal<'_>,
    layout: &Layout,
    reports: &Reports,
) -> Result<(), Error> {
    let mut rows = vec![["from", "to", "slots", "keys", "bytes", "ranges"].map(str::to_owned)];
    let mut moves = Vec::new();
    for Move { source, target, slots, .. } in layout.moves() {
        let (count, totals) = (slots.len(), layout.totals(&slots));
        let [from, to] = [source, target].map(|group| group.to_string());
        let (keys, bytes) = (totals.keys.to_string(), size(totals.bytes));
        rows.push([from, to, count.to_string(), keys, bytes, ranges(&slots)]);
        moves.push(json!({
            "source": source, "target": target, "slots": count, "ranges": slots.to_string(),
            "keys": totals.keys, "bytes": totals.bytes,
        }));
    }
    let shares = store.map.groups.iter().map(|group| {
        let slots = layout.slots_of(group.number);
        let totals = reports.contains_key(&group.number).then(|| layout.totals(&slots));
        let leader = group.leader().map(|leader| leader.client.clone());
        Share { group: group.number, leader, slots, totals }
    });
    let shares: Vec<Share> = shares.collect();
    let text = match goal {
        Goal::Remove(group) if moves.is_empty() => format!("group {group} has no slots"),
        _ if moves.is_empty() => "no move would improve the balance; nothing to move".to_owned(),
        _ => format!("Moves:\n{}\nAfter the moves:\n{}", align(&rows), format::shares(&shares)),
    };
    let groups: Json = shares.iter().map(Share::json).collect();
    let json = json!({ "moves": moves, "groups": groups, "pinned": layout.pinned().to_string() });
    flags.common.json.print(text, &json)
}

/// Fails if the groups of a move accept different cluster versions. `force` allows a move to the
/// higher version, after which the keys cannot move back.
fn check_versions(
    store: &Store<'_>,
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
fn check_applications(store: &Store<'_>) -> Result<(), Error> {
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
    // The current Rust client starts to route at the split, but looks like an old one before it.
    let binary = clients.extract_if(.., |it| it.ends_with("kind=binary"));
    let host = |line: String| Some(line.strip_prefix("addr=")?.split(' ').next()?.to_owned());
    let binary: Vec<String> = binary.filter_map(host).collect();
    if !binary.is_empty() {
        warn(&format!(
            "note: the binary protocol is used from {}, by clients of an unknown release; \
             a kvorum command or Rust client needs an upgrade only if it is older than 0.1.2",
            enumerate(&binary)
        ));
    }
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

/// Whether there is a terminal for a question and its answer.
pub(crate) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for the confirmation of a loss of data, which needs `--yes` without a terminal.
pub(crate) fn confirm_loss(yes: bool, effect: &str) -> Result<(), Error> {
    if !yes && !can_ask() {
        return Err(Error::Refused(format!("{effect}; confirm with --yes")));
    }
    confirm(yes)
}

/// Asks for confirmation if there is a terminal.
pub(crate) fn confirm(yes: bool) -> Result<(), Error> {
    if yes || !can_ask() {
        return Ok(());
    }
    let mut answer = String::new();
    let asked = write!(io::stderr(), "Proceed? [y/N] ");
    asked.and_then(|()| io::stdin().read_line(&mut answer)).map_err(Error::Terminal)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Error::Shard("the plan was not confirmed; nothing was changed".to_owned())),
    }
}
