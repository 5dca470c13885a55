//! Executes the [plans](kvorum_placement::plan()) of a store, joins its new groups to it, and gives
//! them their slots. A failed step is simply planned again.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use kvorum_core::shards::is_complete;
use kvorum_placement::{Group, Placement, Plan, State, Step, Survey, Wait, plan, waits};
use kvorum_protocol::shards::{MoveState, ROOT, Status};
use kvorum_server::MachineMonitor;

use super::failures::Failures;
use super::stateful_set::StatefulSet;
use crate::connection::Connection;
use crate::polling::ask_all;
use crate::shard::{join, moves, rejoin, store};
use crate::{Error, Seeds};

/// After this long without a round, another machine may have been the controller.
const HANDOVER: Duration = Duration::from_secs(3);

/// The interval between two surveys of a store without work. A survey wakes all groups.
const IDLE_INTERVAL: Duration = Duration::from_secs(4);

/// A failure is reported once the rounds have been failing for this long.
const PROBLEM_DELAY: Duration = Duration::from_secs(5);

/// The shortest time between two attempts to balance the slots.
const BALANCE_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a group's transfer. It doubles up to the maximum until the placement changes.
const TRANSFER_BACKOFF_MIN: Duration = Duration::from_secs(1);
const TRANSFER_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The timers of the controller. A successor starts them again.
#[derive(Default)]
struct Controller {
    /// When each unreachable machine was first found so, by its id and its directory.
    down_since: BTreeMap<(u32, Option<u64>), Instant>,
    /// By group: the version of the placement at the last transfer, its time, and the pause after
    /// it.
    transfers: BTreeMap<u32, (u64, Instant, Duration)>,
    /// The time of the last attempt to balance the slots, and its failure.
    balanced: Option<(Instant, Option<String>)>,
    /// The number of the first move that has failed in this division of the slots.
    first_failed: Option<u64>,
    /// The failure of a later attempt, which stays reported while the next one runs.
    repeated_failure: Option<String>,
    failing_since: Option<Instant>,
    /// The changes that could not go on in the last round.
    waits: Vec<Wait>,
    /// The version of the placement and the time at which a round has last found nothing to do.
    idle: Option<(u64, Instant)>,
}

/// Runs a round for each message.
pub(super) fn run(
    rounds: &Receiver<Seeds>,
    monitor: &MachineMonitor,
    mut set: Option<StatefulSet>,
) {
    let (mut controller, mut connection) = (Controller::default(), None);
    let mut failures = Failures::default();
    loop {
        monitor.set_waits(controller.waits.clone());
        let seeds = match rounds.recv_timeout(HANDOVER) {
            Ok(seeds) => seeds,
            Err(RecvTimeoutError::Timeout) => {
                controller = Controller::default();
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let has_same_login = |it: &Connection| it.seeds.options.login == seeds.options.login;
        let kept = connection.take().filter(has_same_login);
        let opened = kept.map_or_else(|| Connection::new(seeds), Ok);
        let round = opened.and_then(|mut it| controller.round(&mut it, set.as_mut()).map(|()| it));
        match failures.check("plan for the store", round) {
            Some(opened) => connection = Some(opened),
            None => controller.down_since.clear(),
        }
    }
}

impl Controller {
    fn round(
        &mut self,
        connection: &mut Connection,
        set: Option<&mut StatefulSet>,
    ) -> Result<(), Error> {
        let mut stored = connection.read()?;
        let before = stored.required()?.clone();
        if self
            .idle
            .is_some_and(|(version, at)| version == before.version && at.elapsed() < IDLE_INTERVAL)
        {
            return Ok(());
        }
        let (mut survey, root) = connection.survey(&before)?;
        self.time_outages(&before, &mut survey);
        let resized = set.filter(|_| before.policy.is_some()).map(|it| it.resize(&before, &survey));
        let (wanted, refusal) = resized.unwrap_or_else(|| (before.clone(), None));
        let Plan { placement, mut steps } = plan(&wanted, &survey);
        let is_idle = steps.is_empty() && is_healthy(&before, &survey, &root);
        self.idle = is_idle.then(|| (before.version, Instant::now()));
        if !connection.replace(&mut stored, placement)? {
            return Ok(());
        }
        let mut placement = stored.required()?.clone();
        log_changes(&before, &placement);
        steps.retain(|(group, step)| {
            !matches!(step, Step::Transfer(_)) || self.may_transfer(*group, placement.version)
        });
        let slots = self.divide_slots(connection, &mut placement, &survey, &root);
        let results = ask_all(steps, |(group, step)| take(connection, *group, step));
        let slots = slots.err().or_else(|| self.repeated_failure.clone().map(Error::Failed));
        self.waits = waits(&placement, &survey);
        for ((group, step), result) in results {
            let failed = |error| Wait::of_step(&placement, group, &step, &error);
            self.waits.extend(result.err().and_then(failed));
        }
        let blocked = self.waits.iter().find(|wait| wait.needs_operator());
        let failure = slots.or_else(|| blocked.map(|wait| Error::Failed(wait.to_string())));
        self.note_failure(&mut placement, failure.or(refusal.map(Error::Failed)));
        connection.replace(&mut stored, placement).map(drop)
    }

    fn time_outages(&mut self, placement: &Placement, survey: &mut Survey) {
        let reachable = survey.reachable(placement);
        let down = placement
            .machines
            .iter()
            .filter(|it| !reachable.contains(&it.id))
            .map(|it| (it.id, it.directory));
        let since = |id| self.down_since.get(&id).copied().unwrap_or_else(Instant::now);
        self.down_since = down.map(|id| (id, since(id))).collect();
        let ms = |since: &Instant| since.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        survey.down_ms = self.down_since.iter().map(|((id, _), since)| (*id, ms(since))).collect();
    }

    /// Limits the transfers of a group, because one that keeps failing keeps pausing its writes.
    fn may_transfer(&mut self, group: u32, version: u64) -> bool {
        let backoff = match self.transfers.get(&group) {
            Some((_, at, _)) if at.elapsed() < TRANSFER_BACKOFF_MIN => return false,
            Some((former, at, pause)) if *former == version && at.elapsed() < *pause => {
                return false;
            }
            Some((former, at, pause)) if *former == version && at.elapsed() < 3 * *pause => {
                2 * *pause
            }
            _ => TRANSFER_BACKOFF_MIN,
        };
        self.transfers.insert(group, (version, Instant::now(), backoff.min(TRANSFER_BACKOFF_MAX)));
        true
    }

    fn note_failure(&mut self, placement: &mut Placement, failure: Option<Error>) {
        let Some(failure) = failure else {
            self.failing_since = None;
            placement.problem = None;
            return;
        };
        let since = self.failing_since.get_or_insert_with(Instant::now);
        let problem = format!("the placement is blocked: {failure}");
        if since.elapsed() >= PROBLEM_DELAY && placement.problem.as_ref() != Some(&problem) {
            log::warn!("{problem}");
            *since = Instant::now();
            placement.problem = Some(problem);
        }
    }

    /// Joins the formed groups to the store. Once all have joined, moves slots to the new ones.
    fn divide_slots(
        &mut self,
        connection: &Connection,
        placement: &mut Placement,
        survey: &Survey,
        root: &Status,
    ) -> Result<(), Error> {
        let have_joined = join_groups(connection, placement, survey, root)?;
        let Some(map) = root.map.as_ref().filter(|_| have_joined && survey.moving.is_empty())
        else {
            return Ok(());
        };
        let failed = root.schedule.moves.iter().find(|order| order.state() == MoveState::Failed);
        let mut new = placement.groups.iter().filter(|group| group.is_new);
        let is_needed = new.any(|group| failed.is_some() || map.slots_of(group.number).is_empty())
            || placement.spares_root() && !map.slots_of(ROOT).is_empty();
        if is_needed {
            self.repeated_failure = failed
                .filter(|it| *self.first_failed.get_or_insert(it.number) != it.number)
                .map(|it| format!("slots of group {} cannot move: {}", it.source, it.failure));
            if let Some((_, failure)) =
                self.balanced.as_ref().filter(|it| it.0.elapsed() < BALANCE_INTERVAL)
            {
                return failure.clone().map_or(Ok(()), |failure| Err(Error::Failed(failure)));
            }
            let started = moves::start_balance(&connection.seeds);
            self.balanced = Some((Instant::now(), started.as_ref().err().map(Error::to_string)));
            if started? {
                log::info!("dividing the slots among {} groups", map.groups.len());
                return Ok(());
            }
        }
        self.first_failed = None;
        self.repeated_failure = None;
        placement.groups.iter_mut().for_each(|group| group.is_new = false);
        Ok(())
    }
}

/// Whether all members have caught up, and the root knows them at their addresses.
fn is_healthy(placement: &Placement, survey: &Survey, root: &Status) -> bool {
    let is_current = |group: &Group| {
        let report = survey.reports.get(&group.number);
        group
            .members
            .iter()
            .all(|member| report.is_some_and(|it| it.current.contains(&member.id())))
    };
    placement.is_formed()
        && placement.groups.iter().all(is_current)
        && root.uninformed.is_empty()
        && survey.moving.is_empty()
        && root.map.iter().all(is_complete)
}

/// Returns whether all groups are in the root's map and have its users.
fn join_groups(
    connection: &Connection,
    placement: &Placement,
    survey: &Survey,
    root: &Status,
) -> Result<bool, Error> {
    let mut have_joined = true;
    for group in placement.groups[1..].iter().filter(|group| !group.members.is_empty()) {
        let number = group.number;
        let known = root.map.as_ref().and_then(|map| map.group(number)).map(store::addresses);
        let addresses = placement.addresses(group);
        match known {
            _ if group.cluster.is_none() || !survey.reports.contains_key(&number) => {}
            None => join::invite(&connection.root, number, connection.group(number))?,
            Some(known) if !known.iter().any(|address| addresses.contains(address)) => {
                rejoin::reconnect(&connection.root, connection.group(number))?;
            }
            Some(_) if root.uninformed.contains(&number) => {}
            Some(_) => continue,
        }
        have_joined = false;
    }
    Ok(have_joined)
}

fn take(connection: &Connection, group: u32, step: &Step) -> Result<(), Error> {
    let remote = connection.group(group);
    let result = match step {
        Step::Change(change, base) => remote.client.change_members(change, Some(*base)).map(drop),
        Step::Transfer(to) => remote.client.transfer(Some(*to)),
    };
    result.map_err(|error| remote.error(error))
}

/// Logs the decisions of a plan. The groups log the steps.
fn log_changes(before: &Placement, after: &Placement) {
    for old in &before.machines {
        let id = old.id;
        match (old.state(), after.machine(id).map(|it| it.state())) {
            (State::Active, Some(State::Lost)) => log::warn!(
                "self-repair: machine {id} has been unreachable for --repair-after; replacing its \
                 members on the other machines"
            ),
            (State::Lost, Some(State::Active)) => log::info!("machine {id} has returned"),
            (State::Active, Some(State::Leaving)) => {
                log::info!("removing machine {id}, because the StatefulSet has no pod for it");
            }
            (_, None) => log::info!("machine {id} has been removed"),
            _ => {}
        }
    }
    for group in &after.groups {
        let (number, old) = (group.number, before.group(group.number));
        let is_old = |node| old.is_some_and(|old| old.voters().any(|it| it.node == node));
        for voter in group.voters().filter(|voter| !is_old(voter.node)) {
            let from = voter.replaces.map(|id| format!(" instead of machine {id}"));
            log::info!(
                "group {number} gets a voter on machine {}{}",
                voter.machine,
                from.unwrap_or_default()
            );
        }
    }
}
