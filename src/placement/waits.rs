//! Finds out for which machine a move, a removal or a repair waits.

use std::fmt::{self, Display};

use kvorum_core::conditions::Condition;
use kvorum_protocol::Change;

use crate::plan::{Step, is_changing};
use crate::record::{Goal, Group, Member, Placement, State};
use crate::space::Space;
use crate::survey::{Report, Survey, is_fault};

pub(crate) const OTHER_SECRET_REMEDY: &str = "give all machines the same --machine-secret-file, \
    which defaults to --cluster-secret-file";

/// A change of a group that cannot go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The group.
    pub group: u32,
    /// The machine for which it waits.
    pub machine: u32,
    /// The problem of that machine.
    pub reason: Reason,
}

/// The problem of a machine for which a change waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It or its member does not respond.
    Unreachable,
    /// One of its members has this condition.
    Unfit(Condition),
    /// No other machine has the memory or the disk space for its member.
    NoMemory,
    /// It has another secret than most machines.
    OtherSecret,
    /// A step for its member has failed with this error.
    StepFailed(String),
}

impl Reason {
    /// Returns the label of the metric.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Reason::Unreachable => "unreachable",
            Reason::Unfit(condition) => condition.row().name,
            Reason::NoMemory => "no_memory",
            Reason::OtherSecret => "other_secret",
            Reason::StepFailed(_) => "step_failed",
        }
    }
}

impl Wait {
    /// Describes a step that has failed, unless the placement no longer has its member.
    #[must_use]
    pub fn of_step(
        placement: &Placement,
        group: u32,
        step: &Step,
        error: &impl Display,
    ) -> Option<Wait> {
        let id = match step {
            Step::Change(Change::Add(member), _) => member.id,
            Step::Change(Change::Promote(id) | Change::Demote(id) | Change::Remove(id), _)
            | Step::Transfer(id) => *id,
        };
        let machine = placement.group(group)?.member(id)?.machine;
        Some(Wait { group, machine, reason: Reason::StepFailed(error.to_string()) })
    }

    /// Returns false for a member that only catches up.
    #[must_use]
    pub fn needs_operator(&self) -> bool {
        !matches!(self.reason, Reason::Unfit(condition) if !is_fault(condition))
    }
}

impl Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} waits for machine {}: ", self.group, self.machine)?;
        match &self.reason {
            Reason::Unreachable => {
                f.write_str("its member is unreachable; start it and read its log, or replace it")
            }
            Reason::Unfit(condition) => condition.fmt(f),
            Reason::NoMemory => f.write_str("its member fits on no other machine; add a machine"),
            Reason::OtherSecret => write!(f, "its secret differs; {OTHER_SECRET_REMEDY}"),
            Reason::StepFailed(error) => f.write_str(error),
        }
    }
}

/// Returns the changes that cannot go on, with each machine for which they wait.
#[must_use]
pub fn waits(placement: &Placement, survey: &Survey) -> Vec<Wait> {
    let (mut waits, reachable) = (Vec::new(), survey.reachable(placement));
    let of_machine = |id: u32| match reachable.contains(&id) {
        true => survey.conditions(placement, id).iter().find(|it| is_fault(*it)).map(Reason::Unfit),
        false => Some(Reason::Unreachable),
    };
    for machine in survey.with_other_secret(placement) {
        // The controller cannot log in at the leader of such a group.
        let groups = placement.members_on(machine).map(|(group, _)| group.number);
        let groups = groups.filter(|group| survey.failures.contains_key(group));
        waits.extend(groups.map(|group| Wait { group, machine, reason: Reason::OtherSecret }));
    }
    for group in placement.groups.iter().filter(|group| !group.is_new) {
        let mut note = |machine, reason: Option<Reason>| {
            waits.extend(reason.map(|reason| Wait { group: group.number, machine, reason }));
        };
        let must_move = group.voters().any(|it| placement.loses_voter(group, placement.host(it)));
        let Some(report) = survey.reports.get(&group.number) else {
            // Without a leader, the group cannot change its members.
            let voters = group.voters().filter(|_| must_move);
            voters.for_each(|it| note(it.machine, of_machine(it.machine)));
            continue;
        };
        for member in awaited_members(placement, group, report) {
            let unfit = report.conditions_of(member.id()).iter().find(|it| !it.row().is_fit);
            let reason = match report.responsive.contains(&member.id()) {
                true => unfit.map(Reason::Unfit),
                // A member cannot start on a full disk, which the machine's other members report.
                false => of_machine(member.machine).or(Some(Reason::Unreachable)),
            };
            note(member.machine, reason);
        }
        if must_move && !is_changing(group, report) {
            let active = placement.machines.iter().filter(|it| it.takes_voters());
            let targets = active.filter(|it| group.voters().all(|voter| voter.machine != it.id));
            let is_successor =
                |id| group.voters().any(|it| placement.host(it).successor == Some(id));
            let has_target = targets.clone().any(|it| of_machine(it.id).is_none());
            let awaited = targets.filter(|it| !has_target || is_successor(it.id));
            awaited.for_each(|it| note(it.id, of_machine(it.id)));
        }
    }
    let space = Space::new(placement, survey);
    for machine in placement.machines.iter().filter(|it| it.is_vacating()).map(|it| it.id) {
        let groups = space.stalled(machine).into_iter();
        waits.extend(groups.map(|group| Wait { group, machine, reason: Reason::NoMemory }));
    }
    waits
}

/// Yields the members that must be current for the group's next change of voters or leaders.
fn awaited_members<'a>(
    placement: &Placement,
    group: &'a Group,
    report: &Report,
) -> impl Iterator<Item = &'a Member> {
    let awaits_others = |member: &&Member| match member.goal() {
        _ if !report.is_voter(member.id()) => false,
        Goal::Voter => {
            placement.host(member).state() == State::Drained
                && member.id() == report.leader
                && report.current_voters_without(member.id()) == 0
        }
        Goal::Learner | Goal::Leaving => !report.has_majority_without(member.id()),
    };
    let blocked = group.members.iter().find(awaits_others);
    // Without a majority, the group cannot commit the addition of a new member.
    let voters = || report.members.voters();
    let is_stuck = is_changing(group, report)
        && voters().filter(|it| report.current.contains(&it.id)).count() <= voters().count() / 2;
    group.members.iter().filter(move |member| match report.is_voter(member.id()) {
        is_voter if is_stuck => is_voter,
        true => blocked.is_some_and(|it| it != *member),
        false => member.goal() == Goal::Voter,
    })
}
