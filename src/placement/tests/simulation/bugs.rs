//! Corrupts the plans in one way at a time. The simulation must report the matching violation.

use kvorum_placement::{Goal, Member, Plan, State, Step, plan};
use kvorum_protocol::Change;

use crate::faults;
use crate::world::Bug;

const BUGS: [(&str, Bug); 11] = [
    ("data is deleted before its removal", |plan, _, _| {
        for group in &mut plan.placement.groups[1..] {
            if plan.steps.iter().all(|it| it.0 != group.number) {
                group.members.retain(|it| it.goal() != Goal::Leaving);
            }
        }
    }),
    ("a voter leaves before its replacement votes", |plan, _, _| {
        for group in &mut plan.placement.groups[1..] {
            let replaced = group.members.iter().find_map(|it| it.replaces);
            let members = group.members.iter_mut().filter(|it| Some(it.machine) == replaced);
            members.for_each(|it| it.set_goal(Goal::Leaving));
        }
    }),
    ("a step leaves no majority", |plan, _, survey| {
        for (group, report) in survey.groups(&plan.placement) {
            if let Some(learner) = report.members.learners().next() {
                let step = Step::Change(Change::Promote(learner.id), report.index);
                plan.steps = vec![(group.number, step)];
            }
        }
    }),
    ("two members share a machine", |plan, _, _| {
        members(plan).for_each(|it| it.machine = it.replaces.unwrap_or(it.machine));
    }),
    ("too many moves", |next, _, survey| {
        let mut unlimited = next.placement.clone();
        unlimited.groups.iter_mut().for_each(|it| it.is_new = true);
        let groups = plan(&unlimited, survey).placement.groups;
        next.placement.groups.iter_mut().zip(groups).for_each(|(it, new)| it.members = new.members);
    }),
    ("several machines are down", |plan, _, survey| {
        for machine in &mut plan.placement.machines {
            if survey.down_ms.len() > 1 && survey.down_ms.contains_key(&machine.id) {
                machine.set_state(State::Lost);
            }
        }
    }),
    ("the plan does not end", |plan, before, _| {
        plan.placement.problem = Some(before.version.to_string());
    }),
    ("the zones are uneven", |next, before, survey| {
        let mut blind = before.clone();
        blind.machines.iter_mut().for_each(|it| it.zone = None);
        *next = plan(&blind, survey);
        for machine in &mut next.placement.machines {
            machine.zone.clone_from(&before.machine(machine.id).unwrap().zone);
        }
    }),
    ("the bytes are uneven", |next, before, survey| {
        let mut survey = survey.clone();
        survey.moving.insert(0);
        *next = plan(before, &survey);
    }),
    ("exceeds a capacity", |next, before, survey| {
        let mut survey = survey.clone();
        survey.reports.values_mut().for_each(|it| it.bytes = 0);
        *next = plan(before, &survey);
    }),
    ("the leaders are uneven", |Plan { placement, steps }, _, survey| {
        steps.retain(|(number, step)| {
            let mut voters = placement.group(*number).unwrap().voters();
            matches!(step, Step::Change(..))
                || voters.all(|it| it.id() != survey.reports[number].leader)
        });
    }),
];

fn members(plan: &mut Plan) -> impl Iterator<Item = &mut Member> {
    plan.placement.groups.iter_mut().flat_map(|it| &mut it.members)
}

mod slow {
    use super::*;

    #[test]
    fn the_simulation_finds_each_injected_bug() {
        for (violation, bug) in BUGS {
            let mut failures = (0..100).filter_map(|seed| faults::run(seed, bug).err());
            assert!(failures.any(|it| it.contains(violation)), "not found: {violation}");
        }
    }
}
