//! The commands that change the machines. A command only records its request in the placement.
//! The controller does the work, and the command follows it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use kvorum_machine::connection::Connection;
use kvorum_machine::polling::pause_until;
use kvorum_machine::text::printable;
use kvorum_placement::{
    Forecast, Goal, Machine, Placement, Request, State, Survey, listed, needs_machine,
};
use serde_json::json;

use super::{PlanFlags, list, set_aside};
use crate::Error;
use crate::confirmation::{can_ask, check_can_confirm, confirm};
use crate::output::{counted, note, warn};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A finding is printed once it has lasted this long, because a member takes a moment to start.
const FINDING_DELAY: Duration = Duration::from_secs(3);

/// A group that sends no report may only be busy or electing, so a refusal waits this long for it.
const REPORT_WAIT: Duration = Duration::from_secs(5);

pub(super) fn run(flags: &PlanFlags, request: &Request) -> Result<(), Error> {
    let mut connection = Connection::open(flags.common.client.seeds()?)?;
    if let Request::Demote(_) | Request::Switch(_) = request {
        connection.check_demotes()?;
    }
    let (mut confirmed, mut refused_at) = (None, None);
    loop {
        let mut stored = connection.read()?;
        let (survey, _) = connection.survey(stored.required()?)?;
        let checked = request.check(stored.required()?, &survey);
        if checked.is_err()
            && !survey.failures.is_empty()
            && refused_at.get_or_insert_with(Instant::now).elapsed() < REPORT_WAIT
        {
            pause_until(Instant::now() + POLL_INTERVAL);
            continue;
        }
        refused_at = None;
        let (placement, forecast) = checked.map_err(|cause| Error::Refused(printable(&cause)))?;
        if let Request::Add(new) | Request::Replace(_, Some(new)) = request {
            check_aliases(&placement, new)?;
        }
        // The moves depend on the sizes, which keep changing. So only an answer is tied to them.
        let asks = !flags.confirmation.yes && can_ask();
        let groups = forecast.placement.groups.iter().filter(|_| asks);
        let voters = groups.flat_map(|it| it.voters().map(|voter| (it.number, voter.machine)));
        let basis = (
            BTreeSet::from_iter(voters),
            stored.required()?.machines.clone(),
            survey.reachable(&placement),
            list::findings(&forecast.placement, &forecast.survey),
        );
        if confirmed.as_ref() == Some(&basis) {
            if connection.replace(&mut stored, placement)? {
                return follow(flags, &mut connection, request);
            }
            continue;
        }
        if confirmed.is_some() {
            warn("the store has changed since that plan; this is the new one");
        }
        print_plan(flags, &placement, &survey, &forecast)?;
        set_aside::warn_of_leaving(stored.required()?, request);
        if flags.confirmation.dry_run {
            return Ok(());
        }
        let discards = |it: &Machine| {
            it.directory.is_some()
                && placement.machine(it.id).is_some_and(|it| it.directory.is_none())
        };
        if let Some(Machine { id, .. }) = stored.required()?.machines.iter().find(|it| discards(it))
        {
            let effect = format!("this discards all data of machine {id}");
            check_can_confirm(flags.confirmation.yes, &effect)?;
            warn(format_args!(
                "{effect}; start it with an empty --data, and other machines in --member or --join"
            ));
        }
        // The answer may take long, so the request is checked again afterwards.
        confirm(flags.confirmation.yes || placement == *stored.required()?)?;
        confirmed = Some(basis);
    }
}

/// Fails if the ports of a new machine are those of another one under a different host name.
fn check_aliases(placement: &Placement, new: &Machine) -> Result<(), Error> {
    let groups = placement.policy.as_ref().map_or(1, |policy| policy.groups);
    // A name that cannot be resolved here may still work on the machines.
    let resolve = |it: &Machine| -> Vec<SocketAddr> {
        [&it.client, &it.peer].into_iter().flat_map(|it| it.to_socket_addrs()).flatten().collect()
    };
    let own = resolve(new);
    let overlaps = |other: &SocketAddr| {
        own.iter().any(|it| {
            it.ip().to_canonical() == other.ip().to_canonical()
                && u32::from(it.port().abs_diff(other.port())) < groups
        })
    };
    for other in placement.machines.iter().filter(|it| it.id != new.id) {
        if let Some(address) = resolve(other).into_iter().find(overlaps) {
            return Err(Error::Refused(format!(
                "the new ports overlap those of machine {} at {address}; choose other addresses",
                other.id
            )));
        }
    }
    Ok(())
}

fn print_plan(
    flags: &PlanFlags,
    placement: &Placement,
    survey: &Survey,
    forecast: &Forecast,
) -> Result<(), Error> {
    let changes = list::changes(placement, survey, forecast);
    let (moves, changes_json) = list::table(&changes);
    let (machines, machines_json) = list::machines(&forecast.placement, &forecast.survey);
    let moves = match changes.is_empty() {
        true => "No voter moves.\n".to_owned(),
        false => format!("Voters to move:\n{moves}"),
    };
    let json = json!({ "changes": changes_json, "machines": machines_json });
    flags.common.json.print(format!("{moves}\nAfterwards:\n{machines}"), &json)?;
    for finding in list::findings(&forecast.placement, &forecast.survey) {
        warn(format_args!("warning: afterwards, {finding}"));
    }
    Ok(())
}

/// Prints the progress until the request is complete.
fn follow(flags: &PlanFlags, connection: &mut Connection, request: &Request) -> Result<(), Error> {
    let deadline = flags.wait_ms.map(|ms| Instant::now() + Duration::from_millis(ms.into()));
    // Each finding has the time at which it is due, until it is printed.
    let (mut left, mut findings) = (0, BTreeMap::<String, Option<Instant>>::new());
    loop {
        let current = match connection.observe() {
            Err(error) => vec![error.to_string()],
            Ok((placement, survey)) => {
                let forecast = Forecast::new(&placement, &survey);
                if let Some(result) = result(request, &placement, &survey, &forecast)? {
                    return flags.common.json.print(&result, &json!({ "result": result }));
                }
                let count = list::changes(&placement, &survey, &forecast).len() as u64;
                if std::mem::replace(&mut left, count) != count && count > 0 {
                    note(format_args!("{} remaining", counted(count, "group", "groups")));
                }
                let secrets = list::cut_off_by_secret(&flags.common, &placement, &survey)?;
                [list::findings(&placement, &survey), secrets].concat()
            }
        };
        let now = Instant::now();
        findings.retain(|finding, _| current.contains(finding));
        for finding in current {
            let due = findings.entry(finding.clone()).or_insert(Some(now + FINDING_DELAY));
            due.take_if(|due| *due <= now).inspect(|_| warn(&finding));
        }
        if deadline.is_some_and(|deadline| now >= deadline) {
            let message = "the change is not complete after --wait-ms, and the store continues \
                           with it; see `kvorum machine list`";
            return Err(Error::Shard(message.to_owned()));
        }
        pause_until(now + POLL_INTERVAL);
    }
}

/// Describes the result once the request is complete. Fails if another command has undone it.
fn result(
    request: &Request,
    placement: &Placement,
    survey: &Survey,
    forecast: &Forecast,
) -> Result<Option<String>, Error> {
    let (leaving, arriving) = match request {
        Request::Drain(id) => return drained(placement, survey, *id),
        Request::Demote(ids) | Request::Switch(ids) => {
            return roles_changed(request, ids, placement, survey, forecast);
        }
        Request::Add(new) => (&[][..], Some(new.id)),
        Request::Remove(ids) => (&ids[..], None),
        Request::Replace(id, Some(new)) if new.id != *id => {
            (std::slice::from_ref(id), Some(new.id))
        }
        Request::Replace(id, _)
        | Request::ReplaceMember(id, _)
        | Request::Promote(id)
        | Request::Resume(id) => (&[][..], Some(*id)),
    };
    let stays = |id: &u32| placement.machine(*id).is_some_and(|it| it.state() != State::Leaving);
    if let Some(id) = leaving.iter().copied().find(stays).or(arriving.filter(|id| !stays(id))) {
        return Err(undone(id));
    }
    if let Request::Resume(id) = request
        && survey.reachable(placement).len() < placement.machines.len()
    {
        return Ok(Some(format!("machine {id} is active again")));
    }
    let is_complete = leaving.iter().all(|id| placement.machine(*id).is_none())
        && arriving.is_none_or(|id| survey.reachable(placement).contains(&id))
        && (arriving.is_none() || list::is_settled(placement, survey, forecast));
    let removed = (!leaving.is_empty()).then(|| format!("removed {}", listed("machine", leaving)));
    let active = arriving.map(|id| arrived(placement, survey, id));
    Ok(is_complete.then(|| Vec::from_iter(removed.into_iter().chain(active)).join("; ")))
}

/// Like [`result`], for a demotion or a switch of the machines `ids`.
fn roles_changed(
    request: &Request,
    ids: &[u32],
    placement: &Placement,
    survey: &Survey,
    forecast: &Forecast,
) -> Result<Option<String>, Error> {
    let is_switch = matches!(request, Request::Switch(_));
    let is_undone = |it: &&Machine| match ids.contains(&it.id) {
        true => it.is_learner == is_switch,
        false => is_switch && !it.is_learner,
    };
    if let Some(machine) = placement.machines.iter().find(is_undone) {
        return Err(undone(machine.id));
    }
    let has_moved = survey.groups(placement).all(|(group, report)| {
        group.members.iter().all(|it| !(placement.host(it).is_learner && report.is_voter(it.id())))
    });
    let is_complete = has_moved
        && placement.awaiting_demotion().is_empty()
        && list::is_settled(placement, survey, forecast);
    let machines = listed("machine", ids);
    Ok(is_complete.then(|| match is_switch {
        true => format!("all voters are on {machines}"),
        false => format!("no voter is on {machines}"),
    }))
}

/// Describes an active machine. The controller balances only while all machines are reachable.
fn arrived(placement: &Placement, survey: &Survey, id: u32) -> String {
    if placement.machine(id).is_some_and(|machine| machine.is_learner) {
        return format!("machine {id} has a learner of every group");
    }
    let reachable = survey.reachable(placement);
    let in_service = placement.machines.iter().filter(|it| it.is_in_service());
    let down: Vec<u32> = in_service.map(|it| it.id).filter(|id| !reachable.contains(id)).collect();
    if down.is_empty() && placement.members_on(id).all(|(_, it)| it.goal() != Goal::Voter) {
        return format!(
            "machine {id} is a spare, since no move improves the balance or the zones; to tolerate \
             more failures, raise --voters on all machines"
        );
    }
    if down.is_empty() {
        return format!("machine {id} has its share of the members");
    }
    let down = listed("machine", &down);
    format!("machine {id} is active, but balancing waits for {down} to return or be removed")
}

fn drained(placement: &Placement, survey: &Survey, id: u32) -> Result<Option<String>, Error> {
    if placement.machine(id).is_some_and(|it| it.state() == State::Active) {
        return Err(undone(id));
    }
    let leads = placement.groups.iter().any(|group| survey.leader(group) == Some(id));
    let can_stop = !leads && needs_machine(placement, survey, id).is_empty();
    Ok(can_stop.then(|| {
        format!("machine {id} can be stopped; afterwards, run `kvorum machine resume {id}`")
    }))
}

fn undone(id: u32) -> Error {
    Error::Shard(format!("another command has changed machine {id}; see `kvorum machine list`"))
}
