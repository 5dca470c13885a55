//! `kvorum shard rebuild`: [rebuilds](kvorum_core::rebuild) groups that have lost their majority.
//!
//! The command takes a `census`, shows the `plan`, and sends each group's order to one member. It
//! then makes the groups agree on the slots. Until that, a rebuilt group reports that it is
//! suspended, so running the command again continues it.

mod census;
mod plan;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvorum_client::Value;
use kvorum_core::shards::{ExtraStep, Rejoin};
use kvorum_machine::polling::{ask_all, pause};
use kvorum_machine::shard::repair::{Survey, union};
use kvorum_machine::shard::secret;
use kvorum_machine::shard::store::Remote;
use kvorum_machine::text::printable;
use kvorum_placement::listed;
use kvorum_protocol::shards::{ROOT, SlotSet};
use serde_json::json;

use super::Flags;
use super::secret::await_rotation;
use crate::Error;
use crate::confirmation::{ConfirmationFlags, confirm_loss};
use crate::output::{note, warn};
use census::Census;
use plan::{Plan, Source};

/// A member that has accepted its order closes its ports within this time.
const STOP_MAX: Duration = Duration::from_secs(3);

/// The time for a member to load its data and write a snapshot, and for the others to install it.
const REBUILD_MAX: Duration = Duration::from_secs(60 * 60);

#[derive(Debug, clap::Args)]
pub(crate) struct RebuildFlags {
    /// The numbers of the groups [default: all that have no majority]
    #[arg(value_name = "N")]
    groups: Vec<u32>,
    #[command(flatten)]
    confirmation: ConfirmationFlags,
    #[command(flatten)]
    common: Flags,
}

pub(super) fn run(flags: &RebuildFlags) -> Result<(), Error> {
    rebuild_groups(&flags.groups, &flags.confirmation, &flags.common, None)
}

/// Rebuilds the groups without a majority for another command, whose step `next` follows.
pub(crate) fn all_groups(
    confirmation: &ConfirmationFlags,
    flags: &Flags,
    next: &str,
) -> Result<(), Error> {
    rebuild_groups(&[], confirmation, flags, Some(next))
}

fn rebuild_groups(
    named: &[u32],
    confirmation: &ConfirmationFlags,
    Flags { client, json }: &Flags,
    next: Option<&str>,
) -> Result<(), Error> {
    let seeds = Remote::of_seeds(&client.seeds()?)?;
    let (mut confirmed, mut deadline) = (None, client.deadline());
    let (census, mut plan) = loop {
        let census = Census::take(client, &seeds)?;
        let plan = Plan::new(&census, named)?;
        if plan.may_change() && Instant::now() < deadline {
            pause();
            continue;
        }
        if let Some(refusal) = plan.doubt {
            return Err(Error::Refused(refusal));
        }
        if confirmed.as_ref() == Some(&plan) || plan.sources.is_empty() && plan.emptied.is_empty() {
            break (census, plan);
        }
        if confirmed.is_some() {
            warn("the store has changed since that plan; this is the new one");
        }
        plan.print(json)?;
        if confirmation.dry_run {
            return check_complete(&plan);
        }
        confirm_loss(confirmation.yes, "a rebuild can lose writes, and cannot be undone")?;
        confirmed = Some(plan);
        deadline = client.deadline();
    };
    let groups = listed("group", &plan.rebuilt);
    if plan.rebuilt.is_empty() {
        check_complete(&plan)?;
        let scope = if named.is_empty() { "every group" } else { "each named group" };
        return json
            .print(format!("nothing to rebuild: {scope} has a leader"), &json!({"rebuilt": []}));
    }
    if confirmation.dry_run {
        let text = format!("the rebuild of {groups} is unfinished; finishing it loses no write");
        return json.print(text, &json!({ "groups": [], "empty": "" }));
    }
    let present = census.map.groups.iter().filter(|it| !plan.absent.contains(&it.number));
    let remotes = present.map(|group| Ok((group.number, census.connect(client, group)?)));
    let mut remotes = remotes.collect::<Result<BTreeMap<_, _>, Error>>()?;
    let results = ask_all(plan.sources.iter().collect(), |it| rebuild(&remotes[&it.group], it));
    let failed = results.into_iter().filter_map(|(it, result)| Some((it.group, result.err()?)));
    let failed = Vec::from_iter(failed.inspect(|(_, error)| warn(error)).map(|(group, _)| group));
    // The other groups need not wait for these.
    plan.rebuilt.retain(|group| !failed.contains(group));
    remotes.retain(|group, _| !failed.contains(group));
    plan.absent.extend(&failed);
    if plan.rebuilt.is_empty() || failed.contains(&ROOT) {
        return Err(Error::Exited(1));
    }
    let groups = listed("group", &plan.rebuilt);
    if census.is_sharded {
        rejoin(census.map.store, &remotes, &plan).map_err(|error| {
            Error::Shard(format!("{error}; the rebuild of {groups} ends when you run it again"))
        })?;
    }
    let cluster = census.map.group(ROOT).map_or(0, |root| root.cluster);
    let next = next.unwrap_or_else(|| match remotes[&ROOT].placement(cluster) {
        Ok((_, Some(_))) => "`kvorum machine list` shows the machines to replace or remove",
        _ => "add new members with `kvorum member add`",
    });
    json.print(format!("rebuilt {groups}; {next}"), &json!({ "rebuilt": plan.rebuilt }))?;
    check_complete(&plan)?;
    if failed.is_empty() { Ok(()) } else { Err(Error::Exited(1)) }
}

/// Fails if a group is down that this command cannot rebuild.
fn check_complete(plan: &Plan) -> Result<(), Error> {
    if !plan.leaderless.is_empty() {
        return Err(Error::Shard(format!(
            "most voters of {} run, but elect no leader; check their logs, disks and peer ports, \
             and stop those that are beyond repair",
            listed("group", &plan.leaderless)
        )));
    }
    let remedy = match plan.extinct.first() {
        None => return Ok(()),
        Some(&ROOT) => "use `kvorum restore`",
        Some(_) => "drop their keys with `kvorum shard abandon`",
    };
    let groups = listed("group", &plan.extinct);
    Err(Error::Shard(format!("no member of {groups} responds; start one, or {remedy}")))
}

/// Sends a member its order, and waits until its group has a leader.
fn rebuild(remote: &Remote, Source { group, address, order, .. }: &Source) -> Result<(), Error> {
    let failed = |cause: &str| {
        Err(Error::Shard(printable(&format!("cannot rebuild group {group} at {address}: {cause}"))))
    };
    let words = ["SHARD", "REBUILD", &order.to_string()];
    match remote.retry(|| remote.client.ask_server(address, &words)) {
        Ok(Value::Error(message)) => return failed(message.trim_start_matches("ERR ")),
        Err(error) => return failed(&error.to_string()),
        Ok(_) => {}
    }
    let (start, mut has_noted) = (Instant::now(), false);
    while start.elapsed() < REBUILD_MAX {
        let is_late = start.elapsed() > STOP_MAX;
        match remote.report_of(address).map(|report| report.extension.last_index > order.last.0) {
            Ok(true) if remote.report().is_ok() => return Ok(()),
            Ok(false) if is_late => {
                return failed("it has written no snapshot; check its disk and its log");
            }
            _ if is_late && !std::mem::replace(&mut has_noted, true) => {
                note(format_args!(
                    "waiting for group {group}; if {address} has stopped, interrupt this command, \
                     and run it again"
                ));
            }
            _ => pause(),
        }
    }
    failed("the group has no leader yet; see the log, and run the command again")
}

/// Makes the groups that have a majority agree on the secret and the slots.
fn rejoin(store: u64, remotes: &BTreeMap<u32, Remote>, plan: &Plan) -> Result<(), Error> {
    let survey = || Survey::take(remotes.iter().map(|(number, it)| (*number, it)), store);
    let first = survey()?;
    let newest = first.reports().max_by_key(|(_, it)| it.extension.secret_version);
    let newest = newest.map_or(ROOT, |(number, _)| number);
    for group in plan.rebuilt.iter().filter(|group| **group != newest) {
        secret::share((newest, &remotes[&newest]), store, (*group, &remotes[group]))?;
    }
    check_moves(&first, plan)?;
    let send = |index, steps: Vec<(u32, ExtraStep)>| {
        steps.into_iter().try_for_each(|(group, step)| {
            remotes[&group].extra_step((store, group), index, step).map(drop)
        })
    };
    let last_move = first.statuses().map(|(_, it)| it.schedule.last_move).max().unwrap_or(0);
    let steps = Rejoin::new(&first.holdings(), &plan.rebuilt, last_move);
    send(0, steps.end_moves(&first.holdings()))?;
    let second = survey()?;
    let (assignments, lost) = steps.assign(&second.holdings());
    let is_confirmed = |slots: SlotSet| slots.iter().all(|slot| plan.emptied.contains(slot));
    if !is_confirmed(union(&lost)) {
        return Err(Error::Shard("more slots have lost their keys than the plan showed".into()));
    }
    // The lost members may have given out versions for these slots.
    send(second.index(), assignments)?;
    send(0, vec![(ROOT, ExtraStep::RequestRotation(()))])?;
    send(0, steps.resume(&survey()?.holdings()))?;
    await_rotation(&remotes[&ROOT])
}

/// Fails if only a group without a majority knows the outcome of a rebuilt group's move.
fn check_moves(survey: &Survey<'_>, plan: &Plan) -> Result<(), Error> {
    let ends = survey.reports().flat_map(|(own, report)| {
        let orders = report.status.schedule.moves.iter().filter(|order| order.is_open());
        let copies = report.extension.copies.iter().map(move |copy| (own, copy.peer));
        orders.flat_map(|it| [(it.source, it.target), (it.target, it.source)]).chain(copies)
    });
    let mut ends =
        ends.filter(|(own, peer)| plan.rebuilt.contains(own) && plan.absent.contains(peer));
    ends.next().map_or(Ok(()), |(own, peer)| {
        let command = if plan.extinct.contains(&peer) { "abandon" } else { "rebuild" };
        Err(Error::Shard(format!(
            "group {own} was exchanging slots with group {peer}, which has no majority; start that \
             group, or run `kvorum shard {command} {peer}`"
        )))
    })
}
