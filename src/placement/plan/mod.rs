//! Computes the next placement, and the steps that bring the groups closer to it.
//!
//! This file follows the state of the machines and the members. `voters` chooses the machines of
//! each group's voters, and `learners` those of its learners. `steps` derives the membership
//! changes, and `leaders` the transfers.

mod leaders;
mod learners;
mod steps;
mod voters;

use std::borrow::Cow;
use std::collections::BTreeSet;

use kvorum_protocol::NodeId;
use kvorum_protocol::shards::ROOT;

use crate::record::{Goal, Group, Machine, Member, Placement, Policy, Stage, State};
use crate::survey::{Report, Survey, is_fault};

pub use steps::Step;

/// The time for which a future voter waits for its unreachable machine.
const ARRIVAL_TIMEOUT_MS: u64 = 10_000;

/// A member has the id of its machine. If its group has used that id, it gets one from here on.
pub const SPARE_IDS_START: u16 = 1001;

/// The work of one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The next placement, with the version of the current one.
    pub placement: Placement,
    /// The steps with their groups. They may be taken only after the placement is stored.
    pub steps: Vec<(u32, Step)>,
}

/// Plans one round. The survey must have begun after the placement was read.
#[must_use]
pub fn plan(placement: &Placement, survey: &Survey) -> Plan {
    // A machine runs an earlier attempt to form a group until it has read the placement.
    let mut current = Cow::Borrowed(survey);
    for (group, report) in survey.groups(placement) {
        if group.members.iter().any(|it| it.stage() == Stage::Founding && it.id() != report.leader)
        {
            current.to_mut().reports.remove(&group.number);
        }
    }
    let (survey, reachable) = (&*current, current.reachable(placement));
    let has_fault = |id: &u32| survey.conditions(placement, *id).iter().any(is_fault);
    let is_sound = survey.reports.values().all(|report| report.conditions.is_empty());
    let faulty = reachable.iter().copied().filter(|id| !is_sound && has_fault(id)).collect();
    let mut planner = Planner { placement: placement.clone(), survey, reachable, faulty };
    let mut steps = Vec::new();
    if let Some(root) = survey.reports.get(&ROOT) {
        let policy = planner.agreed_policy(root);
        planner.placement.policy.clone_from(&policy);
        // The first policy needs all machines, so their root members cannot wait for it.
        planner.follow_groups();
        planner.follow_machines(root);
        if let Some(policy) = &policy {
            planner.repair(policy);
            planner.choose_voters(policy);
            planner.choose_learners();
        }
        steps = planner.steps();
    }
    Plan { placement: planner.placement, steps }
}

struct Planner<'a> {
    placement: Placement,
    survey: &'a Survey,
    reachable: BTreeSet<u32>,
    /// The machines on which a member has a [fault](is_fault). They get no further voters.
    faulty: BTreeSet<u32>,
}

impl Planner<'_> {
    /// Returns the policy on which the reachable machines agree, or else the present one. New
    /// groups cannot be undone, so they need all machines, and all members of the root must be
    /// machines.
    fn agreed_policy(&self, root: &Report) -> Option<Policy> {
        let present = self.placement.policy.clone();
        let in_service = self.placement.machines.iter().filter(|it| it.is_in_service());
        let mut policies = in_service.filter(|it| self.is_up(it)).map(|it| &it.policy);
        let Some(agreed) = policies.next().filter(|first| policies.all(|it| it == *first)) else {
            return present;
        };
        let groups = present.map(|it| it.groups);
        let may_grow = self.are_all_up() && root.strangers(self.placement.root()).next().is_none();
        let groups = if may_grow { groups.max(Some(agreed.groups)) } else { groups }?;
        Some(Policy { groups, ..agreed.clone() })
    }

    fn is_up(&self, machine: &Machine) -> bool {
        self.reachable.contains(&machine.id)
    }

    fn are_all_up(&self) -> bool {
        self.placement.machines.iter().all(|it| !it.is_in_service() || self.is_up(it))
    }

    fn is_down_for(&self, machine: &Machine, ms: u64) -> bool {
        !self.is_up(machine) && self.survey.down_ms.get(&machine.id).is_some_and(|it| *it >= ms)
    }

    /// Whether a machine is up, or has been down so briefly that it may be restarting.
    fn is_expected(&self, machine: &Machine) -> bool {
        self.is_up(machine)
            || self.survey.down_ms.get(&machine.id).is_some_and(|ms| *ms < ARRIVAL_TIMEOUT_MS)
    }

    fn follow_groups(&mut self) {
        let mut groups = std::mem::take(&mut self.placement.groups);
        for group in &mut groups {
            let (number, is_forming) = (group.number, group.cluster.is_none());
            let is_taken = is_forming && self.survey.joined.contains(&number);
            if is_taken || self.survey.removed.contains(&number) {
                group.members = Vec::new();
                group.is_new = false;
            } else if let Some(report) = self.survey.reports.get(&number) {
                self.follow_members(group, report);
            }
        }
        self.placement.groups = groups;
    }

    fn cannot_arrive(&self, member: &Member) -> bool {
        let machine = self.placement.host(member);
        !machine.is_in_service() || !self.is_expected(machine)
    }

    /// Records the progress of a group's members.
    fn follow_members(&self, group: &mut Group, report: &Report) {
        for member in group.members.iter_mut().filter(|it| report.members.get(it.id()).is_some()) {
            if report.responsive.contains(&member.id()) {
                member.set_stage(Stage::Started);
            } else if member.stage() == Stage::Planned {
                member.set_stage(Stage::Added);
            }
        }
        let machines = &self.placement.machines;
        for at in 0..group.members.len() {
            let member = group.members[at];
            if report.is_voter(member.id()) {
                group.members[at]
                    .replaces
                    .take()
                    .inspect(|machine| group.release(machines, *machine));
            } else if member.goal() == Goal::Voter && self.cannot_arrive(&member) {
                group.release(machines, member.machine);
            }
        }
        let number = group.number;
        let stays = |member: &Member| {
            let is_cancelled = (member.goal(), member.stage()) == (Goal::Leaving, Stage::Planned)
                && report.members.changed(&self.addition(number, member)).is_err();
            !is_cancelled && !report.members.is_retired(member.id())
        };
        // A group without members would count as removed from the store.
        if group.members.iter().any(stays) {
            group.members.retain(stays);
        }
        if group.cluster.is_none() && !is_changing(group, report) {
            let machines = self.placement.machines.iter().filter(|it| it.can_host_voters()).count();
            let has_voters =
                group.voters().count() >= self.placement.voters_of(group).min(machines);
            group.cluster = has_voters.then_some(report.cluster);
        }
    }

    /// Starts the replacement of a machine's members if it alone has been unreachable for long
    /// enough. Several unreachable machines suggest a partition, which copying data would not help.
    fn repair(&mut self, policy: &Policy) {
        for machine in &mut self.placement.machines {
            if machine.state() == State::Lost && self.reachable.contains(&machine.id) {
                machine.set_state(State::Active);
            }
        }
        let placement = &self.placement;
        let is_needed = |it: &&Machine| {
            it.can_host_voters() || placement.members_on(it.id).any(|it| it.1.goal() == Goal::Voter)
        };
        let (up, down): (Vec<_>, Vec<_>) =
            placement.machines.iter().filter(is_needed).partition(|it| self.is_up(it));
        if let [machine] = down[..]
            && machine.state() == State::Active
            && policy.repair_after_ms.is_some_and(|ms| self.is_down_for(machine, ms))
            && up.iter().filter(|it| it.is_in_service()).count() >= placement.voters()
        {
            self.placement.put_machine(Machine { state: State::Lost.into(), ..machine.clone() });
        }
    }

    /// Gives each machine its member of the root. A leaving machine loses that member last.
    fn follow_machines(&mut self, report: &Report) {
        let machines = self.placement.machines.iter();
        let machines: Vec<_> = machines.map(|it| (it.id, it.state() == State::Leaving)).collect();
        for (id, is_leaving) in machines {
            let stays = !is_leaving || self.placement.members_on(id).any(|it| it.0.number != ROOT);
            let root = &mut self.placement.groups[0];
            match root.on(id).map(Member::goal) {
                None if !is_leaving => assign(root, Some(report), id, Goal::Learner),
                _ if stays => {}
                Some(Goal::Learner) => root.set_goal(id, Goal::Leaving, None),
                Some(Goal::Voter | Goal::Leaving) => {}
                None => {
                    self.placement.machines.retain(|it| it.id != id);
                    self.placement.removed.push(id);
                }
            }
        }
    }
}

/// Whether the voters of a group differ from those in the placement.
pub(crate) fn is_changing(group: &Group, report: &Report) -> bool {
    group.members.iter().any(|it| (it.goal() == Goal::Voter) != report.is_voter(it.id()))
}

/// Adds a member on a machine, with a node id that the group has never used.
fn assign(group: &mut Group, report: Option<&Report>, machine: u32, goal: Goal) {
    let is_used = |id: NodeId| {
        let is_known = |it: &Report| it.members.get(id).is_some() || it.members.is_retired(id);
        group.member(id).is_some() || report.is_some_and(is_known)
    };
    let ids = u16::try_from(machine).into_iter().chain(SPARE_IDS_START..=u16::MAX);
    let stage = if group.members.is_empty() { Stage::Founding } else { Stage::Planned };
    let id = ids.map(NodeId).find(|id| !is_used(*id));
    group.members.extend(id.map(|id| Member::new(id, machine, goal, stage)));
}
