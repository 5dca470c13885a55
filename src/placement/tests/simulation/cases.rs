//! Situations that need a certain outcome, or that random histories rarely reach.

use std::collections::BTreeSet;

use kvorum_placement::{Goal, Machine, Request, Stage, Step, plan, warnings};
use kvorum_protocol::Change;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use crate::checks;
use crate::world::{GIB, World, host_of, machine, policy};

fn start(zones: &[u32], groups: u32, voters: u32) -> World {
    let policy = policy(groups, voters);
    World::new(0, (1..).zip(zones).map(|(id, zone)| machine(id, *zone, &policy)))
}

fn settled(zones: &[u32], groups: u32, voters: u32) -> World {
    let mut world = start(zones, groups, voters);
    world.settle();
    world.taken.clear();
    world
}

/// Returns the machines that have received a member.
fn receivers(world: &World) -> Vec<u32> {
    Vec::from_iter(world.taken.iter().filter_map(|(_, step)| match step {
        Step::Change(Change::Add(entry), _) => Some(host_of(entry)),
        _ => None,
    }))
}

#[test]
fn leaders_spread_evenly_from_random_starts() {
    for count in 4..9 {
        let mut world = settled(&vec![0; count as usize], count, 3);
        for _ in 0..30 {
            for raft in world.store.rafts.values_mut() {
                raft.leader = raft.members.voters().choose(&mut world.random).unwrap().id;
            }
            (0..4).for_each(|_| world.tick());
            checks::settled(&mut world);
        }
    }
}

#[test]
fn a_member_waits_for_its_zone_during_a_restart_but_not_during_an_outage() {
    for (ticks, waits) in [(0, true), (4, true), (10, false)] {
        let mut world = settled(&[0, 1, 2, 0, 1, 2], 12, 3);
        world.request(&Request::Remove(vec![3])).unwrap();
        world.host(6).is_up = false;
        (0..ticks).for_each(|_| world.tick());
        world.host(6).is_up = true;
        world.settle();
        assert_eq!(receivers(&world).iter().all(|id| *id == 6), waits);
        checks::settled(&mut world);
    }
}

#[test]
fn the_members_of_a_replaced_machine_wait_until_its_successor_has_registered() {
    let mut world = settled(&[0; 4], 6, 3);
    world.request(&Request::Replace(1, Some(machine(5, 0, &policy(6, 3))))).unwrap();
    while world.store.placement.machine(5).unwrap().directory.is_none() {
        assert!(receivers(&world).iter().all(|id| *id == 5));
        world.tick();
    }
}

#[test]
fn a_drain_moves_single_voters_and_is_refused_with_two() {
    let mut world = settled(&[0; 3], 6, 1);
    world.request(&Request::Drain(1)).unwrap();
    world.settle();
    world.host(1).is_up = false;
    assert_eq!(world.observe().1.reports.len(), 6);
    let refusal = settled(&[0; 3], 6, 2).request(&Request::Drain(1)).unwrap_err();
    assert!(refusal.contains("raise --voters"), "{refusal}");
}

#[test]
fn a_request_cannot_block_an_earlier_removal() {
    let mut world = settled(&[0; 4], 1, 3);
    world.request(&Request::Remove(vec![1])).unwrap();
    let refusal = world.request(&Request::Remove(vec![4])).unwrap_err();
    assert!(refusal.contains("machine 1, which is leaving"), "{refusal}");
}

#[test]
fn a_late_step_cannot_add_the_member_of_a_removed_machine() {
    let mut world = settled(&[0; 3], 1, 3);
    world.request(&Request::Add(machine(4, 0, &policy(1, 3)))).unwrap();
    let (placement, survey) = world.observe();
    let mut late = plan(&placement, &survey);
    world.store.placement = late.placement.into();
    world.request(&Request::Remove(vec![4])).unwrap();
    world.settle();
    world.take((1, 0), late.steps.remove(0).1);
    world.settle();
    checks::settled(&mut world);
}

#[test]
fn a_repeated_rebuild_keeps_the_new_members() {
    let mut world = settled(&[0; 3], 2, 3);
    world.host(3).is_up = false;
    world.request(&Request::Replace(3, None)).unwrap();
    world.bug = |plan, _, _| plan.steps.retain(|it| it.0 == 1);
    world.settle();
    world.request(&Request::Replace(3, None)).unwrap();
    assert_eq!(world.store.placement.root().on(3).unwrap().goal(), Goal::Learner);
    world.host(3).is_up = true;
    world.settle();
    let before = world.store.placement.clone();
    world.request(&Request::Replace(3, None)).unwrap();
    assert_eq!(world.store.placement, before);
}

#[test]
fn a_move_ends_although_the_operator_removes_the_only_new_voter() {
    let mut world = settled(&[0; 2], 2, 1);
    let old = world.store.placement.groups[1].members[0];
    world.request(&Request::Remove(vec![old.machine])).unwrap();
    while world.store.placement.groups[1].members[0].goal() == Goal::Voter {
        world.tick();
    }
    let new = world.store.placement.groups[1].members[1].id();
    let (key, raft) = world.store.rafts.last_key_value().unwrap();
    world.take(*key, Step::Change(Change::Remove(new), raft.index));
    world.settle();
    assert_eq!(world.store.placement.removed, [old.machine]);
}

#[test]
fn the_report_of_an_earlier_attempt_to_form_a_group_is_ignored() {
    let mut world = start(&[0; 3], 2, 3);
    world.tick();
    world.tick();
    let down = world.store.placement.groups[1].members[2].machine;
    world.host(down).is_up = false;
    let (placement, survey) = world.observe();
    let mut partial = survey.clone();
    partial.reports.remove(&2);
    partial.down_ms.insert(down, 60_000);
    let again = plan(&placement, &partial).placement;
    assert_eq!(plan(&again, &survey).placement.groups[1].members[0].stage(), Stage::Founding);
}

#[test]
fn a_machine_with_an_invalid_id_is_refused() {
    let request = Request::Add(machine(0, 0, &policy(1, 3)));
    assert!(settled(&[0; 3], 1, 3).request(&request).is_err());
}

#[test]
fn a_machine_that_dies_before_the_first_policy_can_be_replaced() {
    let mut world = start(&[0; 3], 3, 3);
    world.host(3).is_up = false;
    world.settle();
    assert!(world.request(&Request::Remove(vec![2])).unwrap_err().contains("still forming"));
    world.request(&Request::Replace(3, Some(machine(4, 0, &policy(3, 3))))).unwrap();
    world.settle();
    assert!(world.store.placement.is_formed() && world.store.placement.machine(3).is_none());
}

#[test]
fn an_added_machine_is_forecast_with_the_settings_of_the_running_ones() {
    let (placement, survey) = settled(&[0; 3], 2, 3).observe();
    let mut raised = (*placement).clone();
    raised.machines.iter_mut().for_each(|it| it.policy.groups = 3);
    let (_, forecast) = Request::Add(machine(4, 0, &policy(3, 3))).check(&raised, &survey).unwrap();
    assert_eq!(forecast.placement.disagreement(), None);
}

/// Gives each machine a capacity with a random number of free bytes.
fn limit(world: &mut World, free: std::ops::Range<u64>) {
    let (placement, survey) = world.observe();
    for (id, host) in &mut world.store.hosts {
        let used = checks::bytes_on(&placement, &survey, *id);
        host.settings.capacity = Some(used + world.random.random_range(free.clone()));
    }
    world.settle();
}

#[test]
fn a_removal_that_the_data_outgrows_names_its_remedies() {
    let mut world = settled(&[0; 4], 5, 3);
    limit(&mut world, 4 * GIB..5 * GIB);
    let shown = |world: &mut World| {
        let (placement, survey) = world.observe();
        warnings(&placement, &survey).concat()
    };
    world.request(&Request::Remove(vec![4])).unwrap();
    assert!(!shown(&mut world).contains("too little memory"));
    world.store.bytes.values_mut().for_each(|bytes| *bytes = 2 * GIB);
    world.settle();
    let text = shown(&mut world);
    assert!(text.contains("too little memory") && text.contains("machine resume 4"), "{text}");
    world.request(&Request::Add(machine(5, 0, &policy(5, 3)))).unwrap();
    world.settle();
    assert_eq!(world.store.placement.removed, [4]);
}

#[test]
fn the_forecast_of_a_replaced_member_expects_its_machine_to_run() {
    let mut world = settled(&[0; 3], 1, 3);
    world.host(3).is_up = false;
    (0..10).for_each(|_| world.tick());
    let (placement, survey) = world.observe();
    let (_, forecast) = Request::ReplaceMember(3, 1).check(&placement, &survey).unwrap();
    assert_eq!(forecast.placement.groups[0].voters().count(), 3);
}

mod slow {
    use super::*;

    #[test]
    fn a_removal_from_nearly_full_machines_is_refused_or_completes() {
        let mut world = settled(&[0; 6], 12, 3);
        let (store, mut accepted, mut has_risk) = (world.store.clone(), 0, false);
        for round in 0..crate::seeds() {
            world.store = store.clone();
            world.trouble = 0.0;
            let ids = (1..=6).sample(&mut world.random, 1 + usize::from(round % 2 == 1));
            limit(&mut world, GIB..3 * GIB * ids.len() as u64);
            if let Err(refusal) = world.request(&Request::Remove(ids.clone())) {
                assert!(refusal.contains("too little memory"), "{refusal}");
                has_risk |= refusal.contains("would stall the removal");
                continue;
            }
            accepted += 1;
            world.trouble = 0.3;
            world.settle();
            assert_eq!(world.store.placement.removed.len(), ids.len(), "round {round} stalls");
        }
        assert!(has_risk, "no removal is refused for the order of its moves");
        assert!(accepted > crate::seeds() / 5, "only {accepted} removals are accepted");
    }
}

#[test]
fn a_switch_moves_all_voters_and_back_without_copying_a_group() {
    for (voters, standby, groups) in [(3, 3, 5), (1, 1, 2), (5, 5, 3), (3, 4, 6)] {
        let mut world = settled(&vec![0; voters as usize], groups, voters);
        let ids = [Vec::from_iter(voters + 1..=voters + standby), Vec::from_iter(1..=voters)];
        for id in &ids[0] {
            let new = machine(*id, 1, &policy(groups, voters));
            world.request(&Request::Add(Machine { is_learner: true, ..new })).unwrap();
        }
        world.settle();
        for ids in &ids {
            world.taken.clear();
            world.request(&Request::Switch(ids.clone())).unwrap();
            world.settle();
            let (placement, survey) = world.observe();
            for (group, report) in survey.groups(&placement) {
                let hosts = Vec::from_iter(report.members.voters().map(host_of));
                assert!(hosts.len() == voters as usize && hosts.iter().all(|it| ids.contains(it)));
                let learners = report.members.learners().map(host_of);
                let (left_over, others): (Vec<_>, Vec<_>) =
                    learners.partition(|it| ids.contains(it));
                assert_eq!(others.len(), placement.machines.len() - ids.len());
                assert!(group.number == 1 || left_over.is_empty(), "{group:?}");
            }
            assert!(standby > voters || receivers(&world).is_empty());
        }
    }
}

#[test]
fn a_demoted_machine_keeps_its_members_and_gets_the_other_groups() {
    let mut world = settled(&[0; 4], 8, 3);
    let (before, _) = world.observe();
    world.request(&Request::Demote(vec![1])).unwrap();
    let refusal = world.request(&Request::Demote(vec![2])).unwrap_err();
    assert!(refusal.contains("only 2 of the machines would take voters"), "{refusal}");
    world.settle();
    let (after, _) = world.observe();
    assert!(after.groups.iter().all(|group| group.has_learner_on(1)));
    for (group, member) in before.members_on(1) {
        assert_eq!(after.group(group.number).unwrap().on(1).unwrap().node, member.node);
    }
}

#[test]
fn a_switch_ends_although_machines_fail_meanwhile() {
    for seed in 0..100 {
        let mut world = settled(&[0; 3], 4, 3);
        world.random = StdRng::seed_from_u64(seed);
        for id in 4..=6 {
            let new = Machine { is_learner: true, ..machine(id, 1, &policy(4, 3)) };
            world.request(&Request::Add(new)).unwrap();
        }
        world.settle();
        world.request(&Request::Switch(vec![4, 5, 6])).unwrap();
        for _ in 0..40 {
            let (id, is_up) = (world.random.random_range(1..=6), world.random.random_bool(0.8));
            world.host(id).is_up = is_up;
            world.tick();
        }
        (1..=6).for_each(|id| world.host(id).is_up = true);
        world.settle();
        let (placement, survey) = world.observe();
        for (group, report) in survey.groups(&placement) {
            let hosts = BTreeSet::from_iter(report.members.voters().map(host_of));
            assert_eq!((hosts, group.members.len()), ([4, 5, 6].into(), 6), "seed {seed}");
        }
    }
}
