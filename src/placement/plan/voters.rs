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
use crate::limits::Limits;
use crate::record::{Goal, Group, Machine, Placement, Policy, State};
use crate::survey::Report;

/// The weight of an empty group, by which a nearly empty store is balanced.
const GROUP_WEIGHT: u64 = 64 << 20;

/// The most groups that a machine receives at a time.
pub(super) const ARRIVALS_MAX: usize = 2;

/// The most groups with data that change at a time.
const CHANGES_MAX: usize = 8;

/// The founder of a repeated attempt to form a group has one of this many ids, from this one on.
const RETRY_IDS: u32 = 1 << 15;

/// The load of a machine once the current changes have ended.
#[derive(Clone, Copy, Default)]
struct Load {
    weight: u64,
    /// The bytes of its members, including those that are leaving.
    bytes: u64,
    capacity: u64,
    arrivals: usize,
}

/// How badly a machine's zone suits a group's other voters. The first field matters most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Misfit {
    /// The voters in the same zone.
    neighbours: usize,
    /// The leaders' zone would have no voter.
    misses_leader_zone: bool,
}

/// The rank of a machine for a voter. The lowest is best, and the first field matters most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    misfit: Misfit,
    /// The machine cannot take the voter yet.
    must_wait: bool,
    /// The machine has no learner of the group.
    needs_copy: bool,
    weight: u64,
}

/// The value of an optional move. The highest is best, and the first field matters most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Gain {
    /// It lowers the misfit.
    spreads: bool,
    /// The difference between the two loads.
    gap: u64,
    /// It needs no leadership transfer.
    is_follower: bool,
}

/// A change of a group's voters, by machine.
struct Move {
    from: Option<u32>,
    to: Option<u32>,
}

/// The view of the store from which the moves of a round are chosen.
struct Chooser<'a> {
    planner: &'a Planner<'a>,
    policy: &'a Policy,
    /// The loads, in the order of the machines.
    loads: Vec<Load>,
    /// For each zone, the positions of the machines that may get voters, by ascending weight.
    zones: Vec<Vec<usize>>,
}

impl Planner<'_> {
    pub(super) fn choose_voters(&mut self, policy: &Policy) {
        for number in ROOT + 1..=policy.groups {
            let is_known = [&self.survey.joined, &self.survey.removed];
            let is_known = is_known.iter().any(|numbers| numbers.contains(&number));
            // A forming group has no data, so it can start again on other machines.
            let has_failed = |group: &Group| {
                group.cluster.is_none()
                    && !self.survey.reports.contains_key(&number)
                    && group.members.iter().any(|it| self.cannot_arrive(it))
            };
            if !is_known && self.placement.group(number).is_none_or(has_failed) {
                self.create_group(policy, number);
            }
        }
        for (at, Move { from, to }) in Chooser::new(self, policy).moves() {
            let group = &mut self.placement.groups[at];
            let Some(to) = to else {
                from.inspect(|from| group.release(&self.placement.machines, *from));
                continue;
            };
            if group.on(to).is_none() {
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
        let Some(founder) = group.members.first_mut() else { return };
        if self.placement.group(number).is_some() {
            // Members of the last attempt may still run. Their reports must not count for this one.
            let offset = u32::try_from(created % u64::from(RETRY_IDS)).expect("below RETRY_IDS");
            founder.node = RETRY_IDS + offset;
            let founder = *founder;
            group.members.retain(|it| *it == founder || it.node != founder.node);
        }
        self.placement.put_group(group);
    }
}

impl<'a> Chooser<'a> {
    fn new(planner: &'a Planner<'a>, policy: &'a Policy) -> Chooser<'a> {
        let Planner { placement, survey, .. } = planner;
        let mut zones: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (at, machine) in placement.machines.iter().enumerate() {
            let is_sound = planner.is_expected(machine) && !planner.faulty.contains(&machine.id);
            if machine.takes_voters() && is_sound {
                zones.entry(&machine.zone).or_default().push(at);
            }
        }
        let limits = Limits::new(placement, survey);
        let empty = |machine| Load { capacity: limits.capacity(machine), ..Load::default() };
        let loads = placement.machines.iter().map(empty).collect();
        let mut chooser = Chooser { planner, policy, loads, zones: zones.into_values().collect() };
        for group in &placement.groups {
            let (weight, report) = (chooser.weight(group), survey.reports.get(&group.number));
            for member in &group.members {
                chooser.load_mut(member.machine).bytes += report.map_or(0, |it| it.bytes);
            }
            for voter in group.voters() {
                let load = chooser.load_mut(voter.machine);
                let is_arriving = report.is_some_and(|it| !it.is_voter(voter.id()));
                load.weight += weight;
                load.arrivals += usize::from(is_arriving && !group.is_new);
            }
        }
        chooser.sort();
        chooser
    }

    fn load(&self, machine: u32) -> Load {
        self.loads[self.planner.placement.position(machine)]
    }

    fn load_mut(&mut self, machine: u32) -> &mut Load {
        &mut self.loads[self.planner.placement.position(machine)]
    }

    fn sort(&mut self) {
        self.zones.iter_mut().for_each(|zone| zone.sort_by_key(|at| self.loads[*at].weight));
    }

    /// The root is on every machine, so its voters do not affect the balance.
    fn weight(&self, group: &Group) -> u64 {
        if group.number == ROOT { 0 } else { self.planner.survey.bytes(group) + GROUP_WEIGHT }
    }

    /// Returns the moves that start now, with the positions of their groups.
    fn moves(mut self) -> Vec<(usize, Move)> {
        let Planner { placement, survey, .. } = self.planner;
        let (mut idle, mut moves, mut moves_max) = (Vec::new(), Vec::new(), CHANGES_MAX);
        // The loads are uncertain while a machine or a group is down, and while slots move.
        let mut may_improve = self.planner.are_all_up() && survey.moving.is_empty();
        for (at, group) in placement.groups.iter().enumerate() {
            match survey.managed(group) {
                None => may_improve &= group.members.is_empty(),
                Some(report) if !is_changing(group, report) => idle.push((at, group, report)),
                Some(report) if is_blocked(group, report) => {
                    idle.push((at, group, report));
                    may_improve = false;
                }
                Some(_) => {
                    // A new group has no data to copy, so it does not count.
                    moves_max = moves_max.saturating_sub(usize::from(!group.is_new));
                    // Balancing must not take the space for the group's next move.
                    may_improve &= !group.voters().any(|it| placement.host(it).is_vacating());
                }
            }
        }
        if moves_max == 0 {
            return moves;
        }
        // The groups with the fewest responsive voters are the most urgent. Among them the large
        // ones go first, so that the small ones can even out the loads.
        idle.sort_by_cached_key(|(_, group, report)| {
            (responsive_voters(group, report), Reverse(report.bytes))
        });
        for (at, group, _) in &idle {
            if moves.len() < moves_max
                && let Some(needed) = self.needed_move(group)
            {
                may_improve = false;
                moves.extend(self.start(group, &needed).then_some((*at, needed)));
            }
        }
        // Optional moves come last, and only if no group needs one, since both use the same space
        // and bandwidth. Each changes the loads, so the best is chosen anew, once for each group.
        while may_improve && moves.len() < moves_max {
            let voters = idle.iter().flat_map(|it| it.1.voters().map(move |voter| (it, voter)));
            let options = voters.filter_map(|((at, group, _), voter)| {
                Some((self.improvement(group, placement.host(voter))?, *at))
            });
            let Some(((_, best), at)) = options.max_by_key(|((gain, _), _)| *gain) else { break };
            may_improve = self.start(&placement.groups[at], &best);
            moves.extend(may_improve.then_some((at, best)));
            idle.retain(|it| it.0 != at);
        }
        moves
    }

    /// Adds a move to the loads. Returns false if it must wait for the other moves to its machine.
    fn start(&mut self, group: &Group, change: &Move) -> bool {
        let (weight, bytes) = (self.weight(group), self.planner.survey.bytes(group));
        let has_member = change.to.is_some_and(|to| group.on(to).is_some());
        if let Some(load) = change.to.map(|to| self.load_mut(to)) {
            if load.arrivals >= ARRIVALS_MAX {
                return false;
            }
            load.weight += weight;
            load.bytes += if has_member { 0 } else { bytes };
            load.arrivals += usize::from(!group.is_new);
        }
        change.from.inspect(|from| self.load_mut(*from).weight -= weight);
        self.sort();
        true
    }

    /// Returns the move that a group needs to have its number of voters on machines that stay.
    fn needed_move(&self, group: &Group) -> Option<Move> {
        let placement = &self.planner.placement;
        let hosts: Vec<&Machine> = group.voters().map(|it| placement.host(it)).collect();
        if hosts.len() > placement.voters_of(group) {
            let worst = hosts.iter().max_by_key(|it| {
                let fit = self.misfit(group, Some(it.id))(it);
                let health = (!self.planner.is_up(it), self.planner.faulty.contains(&it.id));
                (it.is_vacating(), it.is_learner, health, fit, self.load(it.id).weight)
            });
            return Some(Move { from: worst.map(|it| it.id), to: None });
        }
        let can_vacate = |machine: &&&Machine| {
            let successor = machine.successor.and_then(|id| placement.machine(id));
            let is_awaited = |it: &Machine| !it.is_vacating() && !self.is_ready(it);
            placement.loses_voter(group, machine) && !successor.is_some_and(is_awaited)
        };
        let from = hosts.iter().filter(can_vacate).min_by_key(|it| self.planner.is_up(it));
        let from = from.map(|it| it.id);
        if from.is_none() && hosts.len() == placement.voters_of(group) {
            return None;
        }
        Some(Move { from, to: Some(self.target(group, from)?.id) })
    }

    /// Returns the best move of a voter if it is worth making.
    fn improvement(&self, group: &Group, from: &Machine) -> Option<(Gain, Move)> {
        let Planner { placement, survey, .. } = self.planner;
        let (misfit, weight) = (self.misfit(group, Some(from.id)), self.weight(group));
        let (present, load) = (misfit(from), self.load(from.id).weight);
        let gain = |to: usize| {
            let misfit = misfit(&placement.machines[to]);
            let gap = load.saturating_sub(self.loads[to].weight);
            // Any gap above the weight would narrow. The margin keeps changing sizes from causing
            // moves.
            let balances = misfit == present && weight > 0 && gap > weight + weight / 2;
            (misfit < present || balances).then_some((misfit < present, gap))
        };
        // No machine of a zone gains more than its lightest, which rules out most voters quickly.
        self.zones.iter().find_map(|zone| gain(zone[0]))?;
        let to = self.target(group, Some(from.id)).filter(|_| from.state() == State::Active)?;
        let (spreads, gap) = gain(placement.position(to.id))?;
        let is_follower = survey.leader(group) != Some(from.id);
        Some((Gain { spreads, gap, is_follower }, Move { from: Some(from.id), to: Some(to.id) }))
    }

    fn is_ready(&self, machine: &Machine) -> bool {
        machine.is_in_service() && self.planner.is_up(machine)
    }

    /// Returns the best machine for a new voter, which replaces the one on `from`. Returns `None`
    /// if a better zone will soon have a machine for it, because the data would be copied twice.
    fn target(&self, group: &Group, from: Option<u32>) -> Option<&'a Machine> {
        let Planner { placement: Placement { machines, .. }, survey, .. } = self.planner;
        let (report, misfit) = (survey.reports.get(&group.number), self.misfit(group, from));
        let bytes = report.map_or(0, |it| it.bytes);
        let is_demoted = |id| self.planner.placement.machine(id).is_some_and(|it| it.is_learner);
        let takes_learners = group.number == ROOT || from.is_some_and(is_demoted);
        // Ties go to another machine for each group, which spreads the founders and their
        // leadership.
        let turn = |at: usize| Reverse((at + group.number as usize) % machines.len());
        let mut best: Option<(Rank, _, usize)> = None;
        for zone in &self.zones {
            let misfit = misfit(&machines[zone[0]]);
            for &at in zone {
                let (machine, load) = (&machines[at], self.loads[at]);
                // The remaining machines of this zone are heavier, so none can rank better.
                let needs_copy = !takes_learners;
                let ideal = Rank { misfit, must_wait: false, needs_copy, weight: load.weight };
                if best.is_some_and(|(rank, _, _)| rank < ideal) {
                    break;
                }
                let has_space = load.bytes + bytes <= load.capacity;
                let must_wait = match group.on(machine.id).map(|it| (it.goal(), it.id())) {
                    Some((Goal::Learner, _)) if takes_learners => !self.is_ready(machine),
                    Some((Goal::Leaving, id)) if report.is_some_and(|it| !it.is_voter(id)) => true,
                    None if group.number != ROOT && (has_space || group.is_new) => {
                        !self.is_ready(machine)
                    }
                    _ => continue,
                };
                let needs_copy = !group.has_learner_on(machine.id);
                let option = (Rank { must_wait, needs_copy, ..ideal }, turn(at), at);
                best = Some(best.map_or(option, |best| option.min(best)));
            }
        }
        best.and_then(|(rank, _, at)| (!rank.must_wait).then_some(&machines[at]))
    }

    /// Returns how badly a machine suits the voters other than the one on `from`.
    fn misfit(&self, group: &Group, from: Option<u32>) -> impl Fn(&Machine) -> Misfit {
        let others = group.voters().filter(|it| Some(it.machine) != from);
        let zones: Vec<_> = others.map(|it| &self.planner.placement.host(it).zone).collect();
        let preferred = &self.policy.leader_zone;
        let lacks_preferred = preferred.is_some() && !zones.contains(&preferred);
        move |machine| {
            let neighbours = zones.iter().filter(|zone| ***zone == machine.zone).count();
            Misfit { neighbours, misses_leader_zone: lacks_preferred && machine.zone != *preferred }
        }
    }
}

fn responsive_voters(group: &Group, report: &Report) -> usize {
    group.voters().filter(|it| report.responsive.contains(&it.id())).count()
}

/// Whether a change needs another move to end, because the voters that stay have no majority.
fn is_blocked(group: &Group, report: &Report) -> bool {
    group.voters().all(|it| report.is_voter(it.id()))
        && responsive_voters(group, report) <= group.voters().count() / 2
}
