//! The properties of each plan, and those of a settled store.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_placement::{Forecast, Goal, Machine, Placement, Plan, State, Step, Survey};
use kvorum_protocol::shards::ROOT;
use kvorum_protocol::{Change, MemberList, NodeId};

use crate::world::{World, host_of};

pub fn has_majority(list: &MemberList, nodes: &BTreeSet<NodeId>) -> bool {
    2 * list.voters().filter(|it| nodes.contains(&it.id)).count() > list.voters().count()
}

/// Checks a plan without relying on the refusals of Raft.
pub fn plan(Plan { placement: after, steps }: &Plan, before: &Placement, survey: &Survey) {
    assert_eq!(BTreeSet::from_iter(steps.iter().map(|it| it.0)).len(), steps.len());
    assert!(steps.iter().filter(|it| matches!(it.1, Step::Transfer(_))).count() <= 8);
    for (number, step) in steps {
        let (report, Step::Change(change, _)) = (&survey.reports[number], step) else { continue };
        // An old placement may not fit the member list.
        let Ok(list) = report.members.changed(change) else { continue };
        assert!(has_majority(&list, &report.responsive), "a step leaves no majority");
        if let Change::Remove(id) | Change::Demote(id) = change {
            let member = after.group(*number).unwrap().member(*id);
            assert!(member.is_some_and(|it| it.goal() != Goal::Voter), "a wanted voter leaves");
        }
    }
    for old in before.groups.iter().filter(|it| it.cluster.is_some()) {
        let new = after.group(old.number).unwrap();
        assert_eq!(old.created, new.created, "a group with data is founded again");
        assert!(!new.members.is_empty(), "a group has no members");
        let machines = BTreeSet::from_iter(new.members.iter().map(|it| it.machine));
        assert_eq!(machines.len(), new.members.len(), "two members share a machine");
        let Some(report) = survey.reports.get(&old.number) else {
            assert_eq!(old, new, "a group changes without a majority");
            continue;
        };
        let [had, has] = [old, new].map(|group| {
            let voters = group.members.iter().filter(|it| it.goal() == Goal::Voter);
            voters.filter(|it| it.replaces.is_none() && report.is_voter(it.id())).count()
        });
        assert!(has >= had.min(after.voters()), "a voter leaves before its replacement votes");
    }
    assert!(after.is_valid());
    let [old, new] = [before, after].map(|it| arrivals(it, survey));
    for (_, machine) in new.difference(&old) {
        let groups = BTreeSet::from_iter(new.iter().map(|it| it.0)).len();
        assert!(
            groups <= 8 && new.iter().filter(|it| it.1 == *machine).count() <= 2,
            "too many moves"
        );
    }
    for (number, id) in new.difference(&old).filter(|it| it.0 != ROOT) {
        let max = after.machine(*id).unwrap().capacity.unwrap_or(u64::MAX);
        assert!(bytes_on(after, survey, *id) <= max, "group {number} exceeds a capacity");
    }
    let lost = after.machines.iter().filter(|it| it.state() == State::Lost);
    for id in lost.map(|it| it.id).filter(|id| before.machine(*id).unwrap().state() != State::Lost)
    {
        let down = survey.down_ms.keys().filter_map(|id| before.machine(*id));
        let down = down.filter(|it| it.state() == State::Active && it.directory.is_some());
        assert_eq!(down.count(), 1, "self-repair starts while several machines are down");
        let delay = after.policy.as_ref().unwrap().repair_after_ms;
        assert!(delay.is_some_and(|ms| survey.down_ms[&id] >= ms), "self-repair starts early");
    }
}

/// Returns the groups and the machines of the future voters that receive data.
fn arrivals(placement: &Placement, survey: &Survey) -> BTreeSet<(u32, u32)> {
    let groups = survey.groups(placement).filter(|(group, report)| {
        !group.is_new && report.members.voters().all(|it| group.member(it.id).is_some())
    });
    BTreeSet::from_iter(groups.flat_map(|(group, report)| {
        group.voters().filter(|it| !report.is_voter(it.id())).map(|it| (group.number, it.machine))
    }))
}

pub fn bytes_on(placement: &Placement, survey: &Survey, id: u32) -> u64 {
    placement.members_on(id).map(|it| survey.bytes(it.0)).sum()
}

/// Checks a settled store whose machines are all up and active.
pub fn settled(world: &mut World) {
    let (placement, survey) = &world.observe();
    let (policy, machines) = (placement.policy.as_ref().unwrap(), &placement.machines);
    assert_eq!(*policy, machines[0].policy);
    assert!(
        placement.is_formed() && survey.reports.len() == policy.groups as usize,
        "a group is down"
    );
    assert_eq!(placement.root().members.len(), machines.len());
    let weight = |number| if number == ROOT { 0 } else { world.store.bytes[&number] + (64 << 20) };
    let loads = BTreeMap::from_iter(machines.iter().map(|it| {
        let data = &world.store.hosts[&it.id].data;
        assert_eq!(data.len(), placement.members_on(it.id).count(), "data is missing or left over");
        (it.id, data.keys().map(|number| weight(*number)).sum::<u64>())
    }));
    let (mut leaders, mut successors) = (Vec::new(), Vec::new());
    for (group, report) in survey.groups(placement) {
        let number = group.number;
        assert_eq!(report.members.members().len(), group.members.len(), "a member is left over");
        assert_eq!(report.current.len(), group.members.len(), "a member does not run");
        assert!(group.members.iter().all(|it| it.goal() != Goal::Leaving), "a change does not end");
        let ids = Vec::from_iter(report.members.voters().map(host_of));
        let (hosts, mut free): (Vec<_>, Vec<_>) =
            machines.iter().partition(|it| ids.contains(&it.id));
        free.retain(|it| {
            let fits = |max| bytes_on(placement, survey, it.id) + report.bytes <= max;
            number == ROOT || it.capacity.is_none_or(fits)
        });
        assert_eq!(hosts.len(), placement.voters().min(hosts.len() + free.len()), "wrong voters");
        let in_zone = |machine: &Machine| hosts.iter().filter(|it| it.zone == machine.zone).count();
        for (from, to) in hosts.iter().flat_map(|from| free.iter().map(move |to| (from, to))) {
            assert!(in_zone(from) <= in_zone(to) + 1, "the zones are uneven");
            let is_neutral = from.zone == to.zone
                || in_zone(from) > in_zone(to) && from.zone != policy.leader_zone;
            let is_even = loads[&from.id] <= loads[&to.id] + weight(number) * 3 / 2;
            assert!(is_even || !is_neutral || number == ROOT, "the bytes are uneven");
        }
        let is_preferred = |it: &&Machine| it.zone == policy.leader_zone;
        let has_preferred = hosts.iter().chain(&free).any(is_preferred);
        let suitable = hosts.into_iter().filter(|it| is_preferred(it) || !has_preferred);
        let (leader, suitable) =
            (survey.leader(group).unwrap(), Vec::from_iter(suitable.map(|it| it.id)));
        assert!(suitable.contains(&leader), "a leader is outside its zone");
        leaders.push(leader);
        successors.extend(suitable.into_iter().map(|to| (leader, to)));
    }
    // The spread is optimal if no chain of transfers ends at a machine with two leaders fewer.
    let count = |id: u32| leaders.iter().filter(|it| **it == id).count();
    let mut fewest = BTreeMap::from_iter(machines.iter().map(|it| (it.id, count(it.id))));
    while let Some((from, to)) = successors.iter().find(|(from, to)| fewest[to] < fewest[from]) {
        fewest.insert(*from, fewest[to]);
    }
    let is_even = fewest.iter().all(|(id, fewest)| count(*id) <= fewest + 1);
    assert!(is_even || !policy.spreads_leaders, "the leaders are uneven");
    assert_eq!(Forecast::new(placement, survey).steps, []);
}
