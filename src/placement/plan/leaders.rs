//! Chooses the leadership transfers.
//!
//! A leader first moves to a more suitable voter. The leaders are then spread among equally
//! suitable voters along augmenting paths, as in a bipartite matching: machines with 2, 1 and 0
//! leaders may need a transfer from the first to the second, and one from the second to the third.

use std::cmp::Reverse;
use std::collections::VecDeque;

use kvorum_protocol::NodeId;

use super::{Planner, Step};
use crate::record::{Goal, Group, Member, Policy, State};
use crate::survey::Report;

/// The most transfers in a round. Each one pauses the writes of its group.
const TRANSFERS_MAX: usize = 8;

/// A possible transfer, between the machines at two positions.
#[derive(Clone, Copy)]
struct Transfer {
    group: u32,
    node: NodeId,
    from: usize,
    to: usize,
}

/// The leaders by the position of their machine, as they are after the chosen steps.
struct Leaders {
    counts: Vec<usize>,
    /// The transfers to equally suitable voters.
    options: Vec<Vec<Transfer>>,
    steps: Vec<(u32, Step)>,
}

impl Planner<'_> {
    /// Returns the transfers for these groups.
    pub(super) fn transfers(
        &self,
        policy: &Policy,
        groups: &[(&Group, &Report)],
    ) -> Vec<(u32, Step)> {
        let (placement, machines) = (&self.placement, self.placement.machines.len());
        let (counts, options) = (vec![0; machines], vec![Vec::new(); machines]);
        let mut leaders = Leaders { counts, options, steps: Vec::new() };
        for machine in placement.groups.iter().filter_map(|it| self.survey.leader(it)) {
            leaders.counts[placement.position(machine)] += 1;
        }
        // The root is the last choice, because its transfer also moves the controller.
        for (group, report) in groups.iter().rev() {
            let Some(leader) = group.member(report.leader) else { continue };
            let handicap = |member: &Member| {
                let machine = placement.host(member);
                (
                    member.goal() != Goal::Voter,
                    machine.is_learner,
                    machine.state() != State::Active,
                    report.stalled.contains(&member.id()),
                    policy.leader_zone.is_some() && machine.zone != policy.leader_zone,
                )
            };
            let (from, present) = (placement.position(leader.machine), handicap(leader));
            let can_lead = |id| report.is_voter(id) && report.current.contains(&id);
            let others = group.voters().filter(|it| *it != leader && can_lead(it.id()));
            let options = Vec::from_iter(others.map(|it| {
                let to = placement.position(it.machine);
                (handicap(it), Transfer { group: group.number, node: it.id(), from, to })
            }));
            match options.iter().min_by_key(|(handicap, it)| (handicap, leaders.counts[it.to])) {
                Some((handicap, best)) if *handicap < present => leaders.take(*best),
                // A transfer makes a move of slots start again.
                _ if !policy.spreads_leaders || self.survey.moving.contains(&group.number) => {}
                _ => {
                    let equal = options.iter().filter(|it| it.0 == present);
                    leaders.options[from].extend(equal.map(|it| it.1));
                }
            }
        }
        while leaders.steps.len() < TRANSFERS_MAX
            && let Some(path) = leaders.path()
        {
            path.into_iter().for_each(|transfer| leaders.take(transfer));
        }
        leaders.steps.truncate(TRANSFERS_MAX);
        leaders.steps
    }
}

impl Leaders {
    fn take(&mut self, Transfer { group, node, from, to }: Transfer) {
        self.counts[from] -= 1;
        self.counts[to] += 1;
        self.options[from].retain(|it| it.group != group);
        self.steps.push((group, Step::Transfer(node)));
    }

    /// Returns a shortest path from a machine to one with at least two leaders fewer. The last
    /// transfer comes first, so that a truncated path leaves a shorter one for the next round.
    fn path(&self) -> Option<Vec<Transfer>> {
        let counts = &self.counts;
        let mut machines = Vec::from_iter(0..counts.len());
        machines.sort_by_key(|at| Reverse(counts[*at]));
        let mut reached_by: Vec<Option<Transfer>> = vec![None; counts.len()];
        for sources in machines.chunk_by(|one, next| counts[*one] == counts[*next]) {
            let (count, mut queue) = (counts[sources[0]], VecDeque::from(sources.to_vec()));
            // A machine that an earlier search has reached cannot be on a path.
            while let Some(options) = queue.pop_front().map(|at| &self.options[at]) {
                let best = options.iter().min_by_key(|it| counts[it.to]).copied();
                if best.is_some_and(|it| counts[it.to] + 2 <= count) {
                    return Some(std::iter::successors(best, |it| reached_by[it.from]).collect());
                }
                for option in options {
                    if counts[option.to] < count && reached_by[option.to].is_none() {
                        reached_by[option.to] = Some(*option);
                        queue.push_back(option.to);
                    }
                }
            }
        }
        None
    }
}
