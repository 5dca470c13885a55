//! `kvorum shard abandon`: gives up groups that are lost for good.
//!
//! The root first removes them, and all other groups learn of it, so that no step of a lost group
//! is applied any more. Only then do their slots get new owners. Until that, the slots have none,
//! and running the command again continues it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kvorum_core::rebuild::VERSION_MARGIN;
use kvorum_core::shards::{ExtraStep, Reconciliation, Scope, is_complete};
use kvorum_machine::shard::repair::{Survey, union};
use kvorum_machine::shard::store::{Remote, Store, decode, is_listening};
use kvorum_machine::text::{describe, size};
use kvorum_protocol::shards::{Map, ROOT, SlotSet, Totals, Verdict};
use serde_json::{Map as Object, json};

use super::refill::Backup;
use super::{Flags, secret};
use crate::Error;
use crate::confirmation::confirm_loss;
use crate::output::warn;
use crate::servers::ClientError;

#[derive(Debug, clap::Args)]
pub(crate) struct AbandonFlags {
    /// The numbers of the lost groups
    #[arg(required = true, value_name = "N")]
    groups: Vec<u32>,
    /// The group that gets their slots [default: the one with the fewest bytes]
    #[arg(long, value_name = "N")]
    to: Option<u32>,
    /// Fill the slots with their keys from a file of `kvorum backup`
    #[arg(long, value_name = "FILE")]
    refill: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the slots that lose their keys, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: Flags,
}

/// The group that gets the empty slots, the slots that other groups keep, and the empty ones.
type Plan = (u32, BTreeMap<u32, SlotSet>, SlotSet);

/// The removal of the lost groups, as the root has committed it.
struct Removal {
    store: u64,
    /// Lists only the removed groups.
    map: Map,
    /// All groups continue above this log index.
    index: u64,
    /// The lowest epoch for the new claims on their slots.
    epoch: u64,
}

pub(super) fn run(flags: &AbandonFlags) -> Result<(), Error> {
    // The answer may take long, so the plan is made again afterwards.
    let mut confirmed = None;
    while let Some(plan) = attempt(flags, confirmed.as_ref())? {
        confirm_loss(flags.yes, "abandoning a group cannot be undone")?;
        confirmed = Some(plan);
    }
    Ok(())
}

/// Abandons the groups, or returns a plan that needs a confirmation first.
fn attempt(flags: &AbandonFlags, confirmed: Option<&Plan>) -> Result<Option<Plan>, Error> {
    let store = Store::open(&flags.common.client.seeds()?)?;
    let (id, lost) = (store.map.store, lost_groups(flags, &store)?);
    let backup = flags.refill.as_deref().map(|file| Backup::open(file, &store.map)).transpose()?;
    let mut remotes = BTreeMap::new();
    for group in store.map.groups.iter().map(|it| it.number).filter(|it| !lost.contains(it)) {
        remotes.insert(group, store.root.connect_to(&store.map, group)?);
    }
    let (first, is_restored) = (survey(&remotes, id)?, !is_complete(&store.map));
    let lightest = first.statuses().min_by_key(|(_, status)| status.totals.bytes);
    let chosen = flags.to.or(confirmed.map(|plan| plan.0));
    let target = chosen.or(lightest.map(|(number, _)| number)).unwrap_or(ROOT);
    if !remotes.contains_key(&target) {
        let message = format!("--to {target} is not a remaining group; see `kvorum shard list`");
        return Err(Error::Refused(message));
    }
    let mut preview = first.reconcile(if is_restored { Scope::Restored } else { Scope::Running });
    let is_finished = preview.kept.is_empty() && preview.lost.is_empty();
    if is_finished && lost.iter().all(|group| store.map.removed.contains(group)) {
        let message = "the group has already left the store, and its slots have other owners";
        return Err(Error::Refused(message.to_owned()));
    }
    let totals = backup.as_ref().map(|it| it.totals(&union(&preview.lost))).transpose()?;
    let plan = (target, preview.kept.clone(), union(&preview.lost));
    let is_new = confirmed != Some(&plan);
    if is_new {
        confirmed.inspect(|_| warn("the store has changed since that plan; this is the new one"));
        print_plan(flags, &preview, target, backup.as_ref().zip(totals))?;
    }
    let free = free_memory(&store, &first, target);
    if let Some(Totals { bytes, .. }) = totals.filter(|totals| totals.bytes > free) {
        return Err(Error::Refused(format!(
            "group {target} does not have enough memory: the keys need at least {}, and {} is \
             free; raise its --memory-max, or name another group with --to",
            size(bytes),
            size(free)
        )));
    }
    if flags.dry_run || is_new && !flags.yes {
        return Ok((!flags.dry_run).then_some(plan));
    }
    if is_restored {
        // The slots whose keys no group has go to a lost group, so that they are refilled below.
        preview.lost = BTreeMap::from([(lost[0], union(&preview.lost))]);
        first.settle(id, &preview)?;
    }
    // The lost groups have given out versions and fencing tokens that no other group has seen.
    // All groups skip them, so that a restored root can learn this index from any of them.
    let index = backup.iter().map(Backup::index).fold(first.index(), u64::max);
    let index = index + VERSION_MARGIN;
    let map = Map { removed: lost.clone(), ..Map::default() };
    let reply = store.extra_step(index, ExtraStep::Abandon(map.clone()))?;
    let epoch = decode::<Verdict>(&reply).map_err(ClientError::Call)?.number;
    let removal = Removal { store: id, map, index, epoch };
    reassign(&remotes, removal, target, backup.as_ref()).map_err(|error| {
        Error::Shard(format!(
            "the slots have no owner until this command is repeated, because of {error}"
        ))
    })?;
    secret::await_rotation(&store.root)?;
    let numbers: Vec<String> = lost.iter().map(u32::to_string).collect();
    let text = format!("abandoned group {}", numbers.join(", "));
    let keys = totals.map_or(0, |totals| totals.keys);
    flags
        .common
        .json
        .print(text, &json!({ "abandoned": lost, "refilled_keys": keys }))
        .map(|()| None)
}

/// Requests the reports of the remaining groups of the store `id`.
fn survey(remotes: &BTreeMap<u32, Remote>, id: u64) -> Result<Survey<'_>, Error> {
    Survey::take(remotes.iter().map(|(number, remote)| (*number, remote)), id).map_err(|error| {
        Error::Shard(format!(
            "{error}; all other groups must respond: start, rebuild or abandon them"
        ))
    })
}

/// Sends the removal to the remaining groups, and gives each slot of the lost ones a new owner.
fn reassign(
    remotes: &BTreeMap<u32, Remote>,
    removal: Removal,
    target: u32,
    backup: Option<&Backup>,
) -> Result<(), Error> {
    let Removal { store: id, map, index, epoch } = removal;
    let remote = &remotes[&target];
    let assign = |group: u32, map| {
        remotes[&group].extra_step((id, group), index, ExtraStep::Assign(map))?;
        Ok::<_, Error>(())
    };
    remotes.keys().try_for_each(|group| assign(*group, map.clone()))?;
    let survey = survey(remotes, id)?;
    let outcome = survey.reconcile(Scope::Running);
    let (epoch, empty) = (epoch.max(outcome.epoch + 1), union(&outcome.lost));
    for (group, slots) in &outcome.kept {
        assign(*group, Reconciliation::claims([(group, slots)], epoch))?;
    }
    if empty.is_empty() {
        return Ok(());
    }
    // A group without slots has none of the store's function libraries.
    let owners = survey.statuses().filter(|(number, status)| {
        outcome.kept.contains_key(number)
            || status.map.as_ref().is_some_and(|map| !map.slots_of(*number).is_empty())
    });
    let owners: Vec<u32> = owners.map(|(number, _)| number).collect();
    let donor = owners.first().filter(|_| !owners.contains(&target));
    if let Some(donor) = donor {
        remote.copy_libraries_from(&remotes[donor])?;
    }
    if let Some(backup) = backup {
        backup.send(id, target, remote, epoch + 1, index, &empty)?;
        if let Some(donor) = donor {
            remote.delete_libraries_of(&remotes[donor], (id, *donor))?;
        }
    }
    assign(target, Reconciliation::claims([(&target, &empty)], epoch + 1))
}

/// Returns the memory that a group has left, beside the remaining groups on each of its machines.
fn free_memory(store: &Store, survey: &Survey<'_>, target: u32) -> u64 {
    let status = |number| survey.statuses().find(|it| it.0 == number).map(|it| it.1);
    let own = status(target).and_then(|it| Some(it.memory_max?.saturating_sub(it.memory_bytes)));
    let placement = store.root.placement(store.status.group.cluster).ok().and_then(|it| it.1);
    let placement = placement.unwrap_or_default();
    let members = placement.group(target).into_iter().flat_map(|group| &group.members);
    let shared = members.filter_map(|member| {
        let groups = placement.members_on(member.machine).filter_map(|it| status(it.0.number));
        let used = groups.map(|it| it.memory_bytes).sum();
        Some(placement.machine(member.machine)?.capacity?.saturating_sub(used))
    });
    shared.chain(own).min().unwrap_or(u64::MAX)
}

/// Returns the groups to abandon in ascending order, after checking that none of them serves slots.
fn lost_groups(flags: &AbandonFlags, store: &Store) -> Result<Vec<u32>, Error> {
    let (map, mut lost) = (&store.map, flags.groups.clone());
    lost.sort_unstable();
    lost.dedup();
    for &number in lost.iter().filter(|number| !map.removed.contains(number)) {
        store.check_group(number)?;
        if number == ROOT {
            let message = "group 1 is the root, which cannot be abandoned; rebuild or restore it";
            return Err(Error::Refused(message.to_owned()));
        }
        let members = map.group(number).map_or(&[][..], |group| &group.members);
        let (mut running, mut has_leader) = (Vec::new(), false);
        for member in members {
            let Ok(report) = store.root.report_of(&member.client) else {
                warn_if_listening(number, &member.client);
                continue;
            };
            let is_it = store.root.check_identity(&report.status, map.store, number).is_ok();
            if is_it && report.extension.suspension.is_none() {
                running.push(&member.client);
                has_leader |= report.status.group.leader == member.id;
            }
        }
        let Some(address) = running.first() else { continue };
        // The operator cannot stop one member of a machine. The machine does so after the removal.
        let is_minority = !has_leader && 2 * running.len() <= members.len();
        let placement = store.root.placement(store.status.group.cluster).ok().and_then(|it| it.1);
        if !is_minority || placement.is_none_or(|it| it.group(number).is_none()) {
            let command = if is_minority { "rebuild" } else { "remove" };
            return Err(Error::Refused(format!(
                "group {number} responds at {address}; `kvorum shard {command} {number}` keeps its \
                 keys. To give them up, stop all its nodes first"
            )));
        }
        warn(format_args!(
            "warning: {address} still has the keys of group {number}; `kvorum shard rebuild` \
             keeps them"
        ));
    }
    Ok(lost)
}

/// Warns of a node that may be frozen, and would serve its slots for a moment when it resumes.
fn warn_if_listening(group: u32, address: &str) {
    if is_listening(address) {
        warn(format_args!(
            "warning: {address} accepts connections, but sends no status; if it is a node \
             of group {group}, stop it first"
        ));
    }
}

fn print_plan(
    flags: &AbandonFlags,
    outcome: &Reconciliation,
    target: u32,
    backup: Option<(&Backup, Totals)>,
) -> Result<(), Error> {
    let lost = union(&outcome.lost);
    let covered = backup.map(|(backup, _)| backup.slots()).unwrap_or_default();
    let keys = backup.map_or(0, |(_, totals)| totals.keys);
    let refill = format!("from the backup (keys: {keys}); LATER WRITES TO THEM ARE LOST");
    let [refilled, empty] = [true, false]
        .map(|is_covered| lost.iter().filter(|it| covered.contains(*it) == is_covered).collect());
    let (mut lines, mut kept) = (Vec::new(), Object::new());
    for (group, slots) in &outcome.kept {
        lines.push(format!(
            "group {group} gets {} with its keys as of their unfinished move; any later writes \
             at the lost group are lost",
            describe(slots)
        ));
        kept.insert(group.to_string(), slots.to_string().into());
    }
    let fates: [(&SlotSet, &str); 2] = [
        (&refilled, &refill),
        (&empty, "empty; ALL THEIR KEYS ARE LOST (--refill takes them from a backup)"),
    ];
    for (slots, fate) in fates.into_iter().filter(|(slots, _)| !slots.is_empty()) {
        lines.push(format!("group {target} gets {} {fate}", describe(slots)));
    }
    let text = if lines.is_empty() { "no slot loses its keys".into() } else { lines.join("\n") };
    let [refilled, empty] = [refilled, empty].map(|slots| slots.to_string());
    let json = json!({ "target": target, "empty": empty, "refilled": refilled, "kept": kept });
    flags.common.json.print(text, &json)
}
