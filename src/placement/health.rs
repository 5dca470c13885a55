//! The findings that an operator should know about.

use std::collections::BTreeMap;

use kvorum_core::conditions::{Condition, Conditions};
use kvorum_core::limits::Resource;
use kvorum_protocol::Role;
use kvorum_protocol::shards::ROOT;

use crate::limits::{FULL_PERCENT, Limits};
use crate::plan::is_changing;
use crate::record::{Goal, Group, Machine, Placement, State};
use crate::space::Space;
use crate::survey::{Report, Survey};
use crate::waits::OTHER_SECRET_REMEDY;

/// The most numbers that a message lists.
const LISTED_MAX: usize = 12;

/// Returns the groups that are not known to keep a majority if a machine stops now. A drained
/// machine may stop at any time, so it does not count.
#[must_use]
pub fn needs_machine(placement: &Placement, survey: &Survey, machine: u32) -> Vec<u32> {
    let needing = placement.members_on(machine).filter(|(group, member)| {
        let Some(report) = survey.reports.get(&group.number) else {
            return member.goal() != Goal::Learner;
        };
        let is_drained =
            |id| group.member(id).is_some_and(|it| placement.host(it).state() == State::Drained);
        let others = report.members.voters().map(|it| it.id).filter(|id| *id != member.id());
        let staying = others.filter(|id| report.current.contains(id) && !is_drained(*id));
        report.is_voter(member.id()) && staying.count() <= report.members.voters().count() / 2
    });
    needing.map(|(group, _)| group.number).collect()
}

/// Returns one line for each problem of a store, with its remedy.
#[must_use]
pub fn warnings(placement: &Placement, survey: &Survey) -> Vec<String> {
    let mut lines: Vec<String> = placement.disagreement().into_iter().collect();
    let reachable = survey.reachable(placement);
    for machine in placement.machines.iter().filter(|it| !reachable.contains(&it.id)) {
        lines.extend(of_unreachable(machine));
    }
    for Machine { id, .. } in placement.machines.iter().filter(|it| !it.set_aside.is_empty()) {
        if survey.conditions(placement, *id).lack_space() {
            lines.push(format!(
                "machine {id} lacks disk space, and has members set aside; see `kvorum machine \
                 discard`"
            ));
        }
    }
    let odd = survey.with_other_secret(placement);
    if !odd.is_empty() {
        lines.push(format!(
            "the secret of {} differs from that of the other machines, which blocks changes of \
             the placement; {OTHER_SECRET_REMEDY}",
            listed("machine", &odd)
        ));
    }
    let mut groups: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for group in placement.groups.iter().filter(|group| !group.members.is_empty()) {
        let mut note = |finding| groups.entry(finding).or_default().push(group.number);
        let Some(report) = survey.reports.get(&group.number) else {
            // The error's own remedy follows its first semicolon.
            let cause = survey.failures.get(&group.number).and_then(|it| it.split("; ").next());
            let cause = cause.map(|it| format!(" ({it})"));
            note(format!(
                "no leader responds{}; start the machines that are down, or run `kvorum shard \
                 rebuild` if they are lost",
                cause.unwrap_or_default()
            ));
            continue;
        };
        of_voters(placement, group, report).into_iter().for_each(&mut note);
        if placement.is_formed() && report.conditions_of(report.leader).has(Condition::NotFormed) {
            note(
                "no key is served until a rebuild or restore ends; see `kvorum shard list`".into(),
            );
        }
        for member in group.members.iter().filter(|it| reachable.contains(&it.machine)) {
            if report.members.get(member.id()).is_some()
                && !report.responsive.contains(&member.id())
            {
                let id = member.machine;
                note(format!(
                    "the member on machine {id} does not respond to its leader; see that machine's \
                     log, and check its disk"
                ));
            }
            let conditions = report.conditions_of(member.id());
            // The placement itself explains why a store has not formed.
            for condition in conditions.iter().filter(|it| *it != Condition::NotFormed) {
                note(format!("machine {}: {condition}", member.machine));
            }
        }
    }
    lines
        .extend(groups.iter().map(|(text, groups)| format!("{}: {text}", listed("group", groups))));
    if let Some(zone) = placement.policy.as_ref().and_then(|policy| policy.leader_zone.as_ref())
        && !placement.machines.iter().any(|machine| machine.zone.as_ref() == Some(zone))
    {
        lines.push(format!("no machine is in zone {zone}; correct --leader-zone or --zone"));
    }
    let machines = placement.machines.iter().filter(|it| reachable.contains(&it.id));
    let limits = Limits::new(placement, survey);
    lines.extend(
        machines.filter_map(|it| of_limit(&limits, it, survey.conditions(placement, it.id))),
    );
    let space = Space::new(placement, survey);
    for machine in placement.machines.iter().filter(|it| it.is_vacating()) {
        let (id, stalled) = (machine.id, space.stalled(machine.id));
        if !stalled.is_empty() {
            let undo = match machine.state() {
                State::Leaving => format!("run `kvorum machine resume {id}`"),
                _ => format!("start machine {id}"),
            };
            lines.push(format!(
                "{} cannot leave machine {id}, because the other machines have too little memory \
                 or disk space; add one, raise their limits, delete keys, or {undo}",
                listed("group", &stalled)
            ));
        }
    }
    lines.extend(placement.problem.clone());
    lines
}

/// Returns the conditions that the [`warnings`] name.
#[must_use]
pub fn warned_conditions(placement: &Placement, survey: &Survey) -> Conditions {
    let machines = survey.reachable(placement).into_iter();
    let mut all = Conditions(machines.fold(0, |all, id| all | survey.conditions(placement, id).0));
    all.set(Condition::NotFormed, false);
    all
}

fn of_unreachable(machine: &Machine) -> Option<String> {
    let id = machine.id;
    let finding = match machine.state() {
        State::Leaving => return None,
        // With another secret, it cannot authenticate, so the store never learns of the attempt.
        _ if machine.directory.is_none() => "has not joined yet, or has another secret",
        State::Lost => "is unreachable, and self-repair has assigned its members to others",
        State::Active | State::Drained => "is unreachable",
    };
    Some(format!("machine {id} {finding}; start it, or read its log if it runs; or replace it"))
}

fn of_limit(limits: &Limits<'_>, machine: &Machine, conditions: Conditions) -> Option<String> {
    let gauge = limits.nearest(machine).filter(|_| !limits.evicts())?;
    let (percent, limit) = (gauge.percent(), gauge.resource.limit());
    // A group keeps writing while only a minority of its disks is full.
    let (effect, remedy) = match gauge.resource {
        Resource::Disk => ("its members stop storing writes", "enlarge the disk"),
        // That condition has the remedy. Indexes need a single group, so no machine would help.
        _ if conditions.has(Condition::IndexesLarge) => return None,
        _ => ("its groups refuse writes", "raise it"),
    };
    (percent >= FULL_PERCENT).then(|| {
        format!(
            "machine {} uses {percent} % of its {limit}, at which {effect}; {remedy}, add a \
             machine, or delete keys",
            machine.id
        )
    })
}

fn of_voters(placement: &Placement, group: &Group, report: &Report) -> Option<String> {
    let mut strangers = report.strangers(group);
    if let Some(stranger) = strangers.find(|it| it.role == Role::Voter || group.number == ROOT) {
        return Some(format!(
            "node {} has not registered as a machine, which blocks the placement; start it with \
             --groups, and check --data if the others should have data, or run `kvorum member \
             remove` if it is lost for good",
            stranger.id
        ));
    }
    let hosts: Vec<&Machine> = group.voters().map(|it| placement.host(it)).collect();
    let (count, wanted) = (hosts.len(), placement.voters_of(group));
    let leader = group.member(report.leader).map(|it| placement.host(it));
    if let Some(Machine { id, .. }) = leader.filter(|it| it.is_learner && count == 0) {
        return Some(format!(
            "the only voter is on machine {id}, which is a learner; add a machine, or run `kvorum \
             machine promote {id}`"
        ));
    }
    if is_changing(group, report) || placement.machines.len() == 1 {
        return None;
    }
    if count < wanted {
        let is_learner =
            |it: &Machine| it.is_learner || group.number != ROOT && group.has_learner_on(it.id);
        let has_learner = placement.machines.iter().any(is_learner);
        let verb = if has_learner { "add or promote" } else { "add" };
        return Some(format!(
            "only {count} of {wanted} voters exist; {verb} a machine, give the others more memory \
             or disk space, or lower --voters"
        ));
    }
    let zones = hosts.iter().filter_map(|it| it.zone.as_ref());
    let is_needed = |zone: &&String| 2 * zones.clone().filter(|it| it == zone).count() >= count;
    let zone = zones.clone().find(is_needed).filter(|_| count > 1)?;
    Some(format!("the loss of zone {zone} would leave no majority; add a machine in another zone"))
}

impl Placement {
    /// Whether a group's voter on a machine must move. The leadership of a group with one voter can
    /// only move together with that voter.
    pub(crate) fn loses_voter(&self, group: &Group, machine: &Machine) -> bool {
        machine.is_vacating()
            || machine.is_learner
            || machine.state() == State::Drained && self.voters_of(group) == 1
    }

    /// Describes a setting of the policy in which the machines differ.
    #[must_use]
    pub fn disagreement(&self) -> Option<String> {
        let mut values: BTreeMap<&str, BTreeMap<String, Vec<u32>>> = BTreeMap::new();
        for machine in self.machines.iter().filter(|machine| machine.is_in_service()) {
            for (name, value) in machine.policy.settings() {
                let value = value.unwrap_or_else(|| "unset".to_owned());
                values.entry(name).or_default().entry(value).or_default().push(machine.id);
            }
        }
        let (name, values) = values.into_iter().find(|(_, values)| values.len() > 1)?;
        let values =
            values.iter().map(|(value, ids)| format!("{value} on {}", listed("machine", ids)));
        Some(format!(
            "--{name} differs between the machines ({}), so it has not taken effect; restart them \
             with the same value",
            values.collect::<Vec<_>>().join("; ")
        ))
    }
}

/// Formats numbers as in `groups 1, 2`.
#[must_use]
pub fn listed(noun: &str, numbers: &[u32]) -> String {
    let shown: Vec<String> = numbers.iter().take(LISTED_MAX).map(u32::to_string).collect();
    match numbers.len() {
        1 => format!("{noun} {}", shown[0]),
        count if count == shown.len() => format!("{noun}s {}", shown.join(", ")),
        count => format!("{noun}s {} and {} more", shown.join(", "), count - shown.len()),
    }
}
