//! `kvorum shard balance`, `move` and `remove`: shows a plan, submits it and follows it.
//!
//! A command plans for the layout that results from the moves in progress. If nothing is left to
//! do, it is a repetition of the command that has started them, and follows them. Otherwise it
//! competes with that command, and is refused, unless those moves wait for a group that is down.

use std::collections::BTreeSet;

use kvorum_core::shards::{ExtraStep, HeldCopy};
use kvorum_machine::polling::ask_all;
use kvorum_machine::shard::moves::{Goal, Reports, check, plan, submit};
use kvorum_machine::shard::planner::Layout;
use kvorum_machine::shard::store::{Store, addresses};
use kvorum_machine::text::{printable, ranges, size};
use kvorum_protocol::shards::{Move, MoveState, Step};
use serde_json::{Value as Json, json};

use super::follow::follow;
use super::format::{self, Share};
use super::{PlanFlags, secret};
use crate::Error;
use crate::confirmation::{can_ask, confirm};
use crate::output::{align, warn};

pub(super) fn run(flags: &PlanFlags, goal: Goal<'_>) -> Result<(), Error> {
    let mut store = Store::open(&flags.common.client.seeds()?)?;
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
        warn(format_args!("this plan cancels the moves of group {group}, which is down"));
    }
    if flags.confirmation.dry_run {
        return Ok(());
    }
    if moves.is_empty() && (!planned.is_empty() || matches!(goal, Goal::Remove(_))) {
        confirm(flags.confirmation.yes)?;
        if !flags.confirmation.yes && can_ask() {
            // The answer may have taken long.
            let basis = |it: &Store| (it.map.claims.clone(), it.status.schedule.last_move);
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
        warn(format_args!("cancelled the moves of group {group}, which is down"));
    }
    if !planned.is_empty() {
        moves = submit(&store, planned)?;
    }
    finish(flags, goal, store, moves)
}

/// Waits for the moves, and then removes the group that they have emptied, if that is the goal.
fn finish(
    flags: &PlanFlags,
    goal: Goal<'_>,
    mut store: Store,
    moves: Vec<Move>,
) -> Result<(), Error> {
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

/// Returns the groups that do not respond, if each of the active `moves` has one of them, and no
/// `planned` move has.
fn stalling(store: &Store, moves: &[Move], planned: &[Move]) -> Vec<u32> {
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
fn check_handovers(store: &Store, group: u32) -> Result<(), Error> {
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

fn print_plan(
    flags: &PlanFlags,
    store: &Store,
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
