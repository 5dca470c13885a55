//! `kvorum machine list`, and the tables that plans share with it.

use std::collections::BTreeSet;

use kvorum_client::Client;
use kvorum_core::conditions::{Condition, Conditions};
use kvorum_machine::Seeds;
use kvorum_machine::connection::{Connection, GROUP_TIMEOUT};
use kvorum_machine::polling::ask_all;
use kvorum_machine::replies::pairs;
use kvorum_machine::text::{printable, size};
use kvorum_placement::{
    Forecast, Limits, Machine, Placement, Reason, Survey, Wait, listed, needs_machine, waits,
    warned_conditions,
};
use serde_json::{Value as Json, json};

use super::{Flags, set_aside};
use crate::Error;
use crate::output::{align, warn};

/// The machines that gain and lose a voter of a group.
pub(super) struct Change {
    group: u32,
    from: Vec<u32>,
    to: Vec<u32>,
    bytes: u64,
}

pub(super) fn run(flags: &Flags) -> Result<(), Error> {
    let (placement, survey) = observe(flags.client.seeds()?)?;
    let forecast = Forecast::new(&placement, &survey);
    let (changes, mut warnings) =
        (changes(&placement, &survey, &forecast), findings(&placement, &survey));
    warnings.extend(cut_off_by_secret(flags, &placement, &survey)?);
    let ((mut text, machines), (pending, changes_json)) =
        (machines(&placement, &survey), table(&changes));
    if !changes.is_empty() {
        text += &format!("\nVoters still to move:\n{pending}");
    }
    if placement.policy.is_some() && !placement.is_formed() && placement.problem.is_none() {
        text += "\nNew groups are waiting for their slots; see `kvorum shard list`.";
    }
    let entries = set_aside::entries(&placement);
    let (kept, set_aside) = set_aside::table(&entries);
    if !entries.is_empty() {
        text = format!(
            "{}\n\nSet aside after a rebuild; see `kvorum recover` and `kvorum machine discard`:\n\
             {kept}",
            text.trim_end()
        );
    }
    let settled = is_settled(&placement, &survey, &forecast)
        && placement.is_formed()
        && placement.disagreement().is_none();
    let json = json!({
        "machines": machines, "changes": changes_json, "warnings": warnings, "settled": settled,
        "set_aside": set_aside,
    });
    flags.json.print(text.trim_end(), &json)?;
    warnings.iter().for_each(warn);
    Ok(())
}

/// Returns a warning for each machine that seems unreachable because of its cluster secret. The
/// leaders' reports lack that condition.
pub(super) fn cut_off_by_secret(
    flags: &Flags,
    placement: &Placement,
    survey: &Survey,
) -> Result<Vec<String>, Error> {
    let mut options = flags.client.options()?;
    options.timeout = options.timeout.min(GROUP_TIMEOUT);
    let reachable = survey.reachable(placement);
    let silent = Vec::from_iter(placement.machines.iter().filter(|it| !reachable.contains(&it.id)));
    let conditions = ask_all(silent, |machine| {
        let client = Client::new([&machine.client], options.clone()).ok()?;
        let status = client.status(&machine.client).ok()?;
        pairs(&status).iter().find(|it| it.0 == "conditions").map(|it| Conditions::parse(it.1))
    });
    let warning = |(machine, conditions): (&Machine, Option<Conditions>)| {
        conditions?.has(Condition::SecretDiffers).then(|| {
            let remedy = Condition::SecretDiffers.row().remedy;
            format!("the cluster secret of machine {} differs; {remedy}", machine.id)
        })
    };
    Ok(conditions.into_iter().filter_map(warning).collect())
}

/// Returns the problems of the machines for `kvorum status`, and the conditions that they name.
pub(crate) fn warnings(mut seeds: Seeds) -> (Vec<String>, Conditions) {
    seeds.options.timeout = seeds.options.timeout.min(GROUP_TIMEOUT);
    match observe(seeds) {
        Ok((placement, survey)) => {
            (findings(&placement, &survey), warned_conditions(&placement, &survey))
        }
        Err(error) => (vec![format!("cannot check the machines: {error}")], Conditions::default()),
    }
}

/// Whether the store responds, and all its groups have their voters and slots.
pub(crate) fn is_formed(seeds: Seeds) -> bool {
    observe(seeds).is_ok_and(|(placement, _)| placement.is_formed())
}

fn observe(seeds: Seeds) -> Result<(Placement, Survey), Error> {
    Ok(Connection::open(seeds)?.observe()?)
}

pub(super) fn findings(placement: &Placement, survey: &Survey) -> Vec<String> {
    kvorum_placement::warnings(placement, survey).iter().map(|line| printable(line)).collect()
}

/// Whether all groups have a leader, and the controller has no member or leader left to move.
pub(super) fn is_settled(placement: &Placement, survey: &Survey, forecast: &Forecast) -> bool {
    let awaits_repair = |wait: &Wait| matches!(wait.reason, Reason::Unfit(_));
    !waits(placement, survey).iter().any(awaits_repair)
        && forecast.steps.is_empty()
        && forecast.placement == *placement
        && survey.covers(placement)
}

/// Returns the differences between the present voters and the forecast ones.
pub(super) fn changes(placement: &Placement, survey: &Survey, forecast: &Forecast) -> Vec<Change> {
    let changes = survey.groups(placement).filter_map(|(group, report)| {
        let before = group.members.iter().filter(|it| report.is_voter(it.id()));
        let before: BTreeSet<_> = before.map(|it| (it.machine, it.node)).collect();
        let after = forecast.placement.group(group.number)?.voters();
        let after: BTreeSet<_> = after.map(|it| (it.machine, it.node)).collect();
        let [from, to] =
            [&before - &after, &after - &before].map(|it| it.iter().map(|it| it.0).collect());
        (before != after).then_some(Change { group: group.number, from, to, bytes: report.bytes })
    });
    changes.collect()
}

pub(super) fn table(changes: &[Change]) -> (String, Json) {
    let mut rows = vec![["group", "from", "to", "bytes"].map(str::to_owned)];
    let machines = |ids: &[u32]| if ids.is_empty() { "-".into() } else { listed("machine", ids) };
    let json = changes.iter().map(|Change { group, from, to, bytes }| {
        rows.push([group.to_string(), machines(from), machines(to), size(*bytes)]);
        json!({ "group": group, "from": from, "to": to, "bytes": bytes })
    });
    let json = json.collect();
    (align(&rows), json)
}

pub(super) fn machines(placement: &Placement, survey: &Survey) -> (String, Json) {
    let head = [
        "id",
        "address",
        "zone",
        "state",
        "reachable",
        "voters",
        "leaders",
        "bytes",
        "can stop",
        "disk free",
        "limit",
    ];
    let limits = Limits::new(placement, survey);
    let (mut rows, reachable) = (vec![head.map(str::to_owned)], survey.reachable(placement));
    let json = placement.machines.iter().map(|machine| {
        let id = machine.id;
        let (mut voters, mut leaders, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (group, member) in placement.members_on(id) {
            let is_voter = match survey.reports.get(&group.number) {
                Some(report) => report.is_voter(member.id()),
                None => group.voters().any(|it| it == member),
            };
            voters.extend(is_voter.then_some(group.number));
            leaders.extend((survey.leader(group) == Some(id)).then_some(group.number));
            bytes += survey.bytes(group);
        }
        let (needing, state) = (needs_machine(placement, survey, id), machine.state().to_string());
        let (disk_free, nearest) = (limits.of_host(machine).disk_free, limits.nearest(machine));
        rows.push([
            id.to_string(),
            printable(&machine.client),
            printable(machine.zone.as_deref().unwrap_or("-")),
            state.clone(),
            if reachable.contains(&id) { "yes" } else { "no" }.to_owned(),
            if machine.is_learner && voters.is_empty() {
                "learner".into()
            } else {
                voters.len().to_string()
            },
            leaders.len().to_string(),
            size(bytes),
            match needing.is_empty() {
                true => "yes".to_owned(),
                false => format!("no: needed by {}", listed("group", &needing)),
            },
            disk_free.map_or_else(|| "-".to_owned(), size),
            nearest.map_or_else(|| "-".to_owned(), |gauge| gauge.to_string()),
        ]);
        let limit =
            nearest.map(|it| json!({ "name": it.resource.name(), "used": it.used, "max": it.max }));
        let conditions = survey.conditions(placement, id).iter().map(|it| it.row().name);
        json!({
            "conditions": Vec::from_iter(conditions), "disk_free": disk_free, "limit": limit,
            "id": id, "client": machine.client, "peer": machine.peer, "zone": machine.zone,
            "state": state, "reachable": reachable.contains(&id), "voters": voters,
            "leaders": leaders, "bytes": bytes, "can_stop": needing.is_empty(),
            "learner": machine.is_learner,
        })
    });
    let json = json.collect();
    (align(&rows), json)
}
