//! Chooses the machines of each group's voters.
//!
//! The aims, in order: each group has its number of voters on machines that stay; the voters are
//! spread over the zones, with one in the leaders' zone; the machines hold equally many bytes.
//! A move for a later aim never harms an earlier one, and lowers a sum of squares: that of the
//! group's voters by zone, or that of the machines' loads. So every plan ends.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kvorum_protocol::shards::ROOT;

use super::{Planner, assign, is_changing};
use crate::record::{Goal, Group, Machine, Policy, State};

/// The weight of an empty group, by which a nearly empty store is balanced.
const GROUP_WEIGHT: u64 = 64 << 20;

/// The most groups that a machine receives at a time.
const ARRIVALS_MAX: usize = 2;

/// The most groups with data that change at a time.
const CHANGES_MAX: usize = 8;

/// The load of a machine once the current changes have ended.
#[derive(Clone, Copy, Default)]
struct Load {
    weight: u64,
    /// The bytes of its members, including those that are leaving.
    bytes: u64,
    arrivals: usize,
}

/// A change of a group's voters, by machine.
struct Move {
    from: Option<u32>,
    to: Option<u32>,
}

/// The view of the store from which one move is chosen.
struct Chooser<'a> {
    planner: &'a Planner<'a>,
    policy: &'a Policy,
    loads: BTreeMap<u32, Load>,
}

impl Planner<'_> {
    pub(super) fn choose_voters(&mut self, policy: &Policy) {
        for number in ROOT..=policy.groups {
            let is_known = [&self.survey.joined, &self.survey.removed];
            let is_known = is_known.iter().any(|numbers| numbers.contains(&number));
            if !is_known && self.placement.group(number).is_none() {
                self.create_group(policy, number);
            }
        }
        for _ in 0..CHANGES_MAX {
            let Some((at, Move { from, to })) = Chooser::new(self, policy).next() else { break };
            let group = &mut self.placement.groups[at];
            let Some(to) = to else {
                from.inspect(|from| group.release(*from));
                continue;
            };
            if group.number != ROOT {
                assign(group, self.survey.reports.get(&group.number), to, Goal::Voter);
            }
            group.set_goal(to, Goal::Voter, from);
        }
    }

    fn create_group(&mut self, policy: &Policy, number: u32) {
        let created = self.placement.version;
        let mut group = Group { number, created, is_new: true, ..Group::default() };
        let chooser = Chooser::new(self, policy);
        for _ in 0..self.placement.voters() {
            let Some(machine) = chooser.target(&group, None) else { break };
            assign(&mut group, None, machine.id, Goal::Voter);
        }
        if !group.members.is_empty() {
            self.placement.put_group(group);
        }
    }
}

impl<'a> Chooser<'a> {
    fn new(planner: &'a Planner<'a>, policy: &'a Policy) -> Chooser<'a> {
        let loads = planner.placement.machines.iter().map(|it| (it.id, Load::default())).collect();
        let mut chooser = Chooser { planner, policy, loads };
        for group in &planner.placement.groups {
            let (weight, report) =
                (chooser.weight(group), planner.survey.reports.get(&group.number));
            for member in &group.members {
                chooser.loads.entry(member.machine).or_default().bytes +=
                    planner.survey.bytes(group);
            }
            for voter in group.voters() {
                let load = chooser.loads.entry(voter.machine).or_default();
                let is_arriving = report.is_some_and(|it| !it.is_voter(voter.id()));
                load.weight += weight;
                load.arrivals += usize::from(is_arriving && !group.is_new);
            }
        }
        chooser
    }

    /// The root is on every machine, so its voters do not affect the balance.
    fn weight(&self, group: &Group) -> u64 {
        if group.number == ROOT { 0 } else { self.planner.survey.bytes(group) + GROUP_WEIGHT }
    }

    /// Returns the most urgent move that can start now, with the position of its group.
    fn next(&self) -> Option<(usize, Move)> {
        let Planner { placement, survey, .. } = self.planner;
        let groups = placement.groups.iter().enumerate();
        let groups = groups.filter_map(|(at, group)| Some((at, group, survey.managed(group)?)));
        let (changing, idle): (Vec<_>, Vec<_>) = groups.partition(|it| is_changing(it.1, it.2));
        if changing.iter().filter(|it| !it.1.is_new).count() >= CHANGES_MAX {
            return None;
        }
        let can_start = |it: &Move| it.to.is_none_or(|to| self.loads[&to].arrivals < ARRIVALS_MAX);
        let needed = idle.iter().filter_map(|it| Some((it.0, self.needed_move(it.1)?)));
        let mut needed = needed.peekable();
        if needed.peek().is_some() {
            return needed.find(|it| can_start(&it.1));
        }
        // The loads are uncertain while a machine or a group is down, and while slots move.
        let is_complete = |it: &Group| it.members.is_empty() || survey.managed(it).is_some();
        if !self.planner.are_all_up()
            || !placement.groups.iter().all(is_complete)
            || !survey.moving.is_empty()
        {
            return None;
        }
        let moves = idle.iter().flat_map(|(at, group, _)| {
            group
                .voters()
                .filter_map(|it| Some((self.improvement(group, placement.host(it))?, *at)))
        });
        let ((_, best), at) = moves.max_by_key(|((gain, _), _)| *gain)?;
        can_start(&best).then_some((at, best))
    }

    /// Returns the move that a group needs to have its number of voters on machines that stay.
    fn needed_move(&self, group: &Group) -> Option<Move> {
        let placement = &self.planner.placement;
        let hosts: Vec<&Machine> = group.voters().map(|it| placement.host(it)).collect();
        if hosts.len() > placement.voters() {
            let worst = hosts.iter().max_by_key(|it| {
                let fit = self.misfit(group, Some(it.id))(it);
                (it.is_vacating(), !self.planner.is_up(it), fit, self.loads[&it.id].weight)
            });
            return Some(Move { from: worst.map(|it| it.id), to: None });
        }
        let can_vacate = |machine: &&&Machine| {
            let successor = machine.successor.and_then(|id| placement.machine(id));
            let is_awaited = |it: &Machine| !it.is_vacating() && !self.planner.is_up(it);
            machine.is_vacating() && !successor.is_some_and(is_awaited)
        };
        let from = hosts.iter().filter(can_vacate).min_by_key(|it| self.planner.is_up(it));
        let from = from.map(|it| it.id);
        if from.is_none() && hosts.len() == placement.voters() {
            return None;
        }
        Some(Move { from, to: Some(self.target(group, from)?.id) })
    }

    /// Returns the best move of a voter if it is worth making. Its gain is whether it improves the
    /// zones, and the difference between the two loads.
    fn improvement(&self, group: &Group, from: &Machine) -> Option<((bool, u64), Move)> {
        let to = self.target(group, Some(from.id)).filter(|_| from.state() == State::Active)?;
        let (misfit, weight) = (self.misfit(group, Some(from.id)), self.weight(group));
        let gap = self.loads[&from.id].weight.saturating_sub(self.loads[&to.id].weight);
        // Any gap above the weight would narrow. The margin keeps changing sizes from causing
        // moves.
        let balances = misfit(to) == misfit(from) && weight > 0 && gap > weight + weight / 2;
        let spreads = misfit(to) < misfit(from);
        let change = Move { from: Some(from.id), to: Some(to.id) };
        (spreads || balances).then_some(((spreads, gap), change))
    }

    /// Returns the best machine for a new voter, which replaces the one on `from`.
    fn target(&self, group: &Group, from: Option<u32>) -> Option<&'a Machine> {
        let Planner { placement, survey, .. } = self.planner;
        let (bytes, misfit) = (survey.bytes(group), self.misfit(group, from));
        let has_space = |machine: &Machine| match group.on(machine.id) {
            Some(member) => member.goal() == Goal::Learner,
            None if group.number == ROOT => false,
            None if group.is_new => true,
            None => machine.capacity.is_none_or(|max| self.loads[&machine.id].bytes + bytes <= max),
        };
        let is_active = |it: &Machine| it.is_in_service() && it.state() == State::Active;
        let machines = placement.machines.iter().enumerate();
        let machines =
            machines.filter(|(_, it)| is_active(it) && self.planner.is_up(it) && has_space(it));
        // Ties go to another machine for each group, which spreads the founders and their
        // leadership.
        let turn = |at: usize| (at + group.number as usize) % placement.machines.len();
        let rank = |(at, it): &(usize, &Machine)| {
            (misfit(it), self.loads[&it.id].weight, Reverse(turn(*at)))
        };
        machines.min_by_key(rank).map(|(_, machine)| machine)
    }

    /// Returns how badly a machine suits the voters other than the one on `from`: how many of them
    /// share its zone, and whether the leaders' zone would have no voter.
    fn misfit(&self, group: &Group, from: Option<u32>) -> impl Fn(&Machine) -> (usize, bool) {
        let others = group.voters().filter(|it| Some(it.machine) != from);
        let zones: Vec<_> = others.map(|it| &self.planner.placement.host(it).zone).collect();
        let preferred = &self.policy.leader_zone;
        let lacks_preferred = preferred.is_some() && !zones.contains(&preferred);
        move |machine| {
            let neighbours = zones.iter().filter(|zone| ***zone == machine.zone).count();
            (neighbours, lacks_preferred && machine.zone != *preferred)
        }
    }
}
