//! Checks whether the other machines have the space for the members of a vacating machine.

use crate::limits::Limits;
use crate::record::{Group, Machine, Placement, State};
use crate::survey::Survey;

/// The machines that can get members, with their free bytes after the current changes.
pub(crate) struct Space<'a> {
    placement: &'a Placement,
    survey: &'a Survey,
    free: Vec<(u32, u64)>,
}

impl<'a> Space<'a> {
    pub(crate) fn new(placement: &'a Placement, survey: &'a Survey) -> Space<'a> {
        let (reachable, limits) = (survey.reachable(placement), Limits::new(placement, survey));
        let can_receive = |it: &&Machine| {
            it.takes_voters() && (reachable.contains(&it.id) || it.directory.is_none())
        };
        let free = placement.machines.iter().filter(can_receive).map(|machine| {
            let held = placement.groups[1..].iter().filter(|it| has_voter(it, machine.id));
            let used = held.chain([placement.root()]).map(|it| survey.bytes(it)).sum();
            (machine.id, limits.capacity(machine).saturating_sub(used))
        });
        Space { placement, survey, free: free.collect() }
    }

    /// Returns the groups of a vacating machine for which all possible machines are too full.
    pub(crate) fn stalled(&self, machine: u32) -> Vec<u32> {
        let stalled = self.needs().filter(|(group, _)| {
            let most = self.targets(group).map(|(_, free)| free).max();
            has_voter(group, machine) && most.is_some_and(|free| free < self.survey.bytes(group))
        });
        stalled.map(|(group, _)| group.number).collect()
    }

    /// Returns a group of a leaving machine that may stall if the others move first. A forecast
    /// cannot show this, because the real order depends on how long each move takes.
    pub(crate) fn at_risk(&self) -> Option<u32> {
        let (needs, bytes) = (self.needs().collect::<Vec<_>>(), |group| self.survey.bytes(group));
        let is_leaving = |member| self.placement.host(member).state() == State::Leaving;
        let mut leaving = needs.iter().filter(|(group, _)| group.voters().any(is_leaving));
        leaving.find_map(|&(group, count)| {
            let others = needs.iter().filter(|it| it.0.number != group.number);
            // For each machine with space: whether all others fit too, and the bytes that do.
            let slack = self.targets(group).filter_map(|(id, free)| {
                let slack = free.checked_sub(bytes(group))?;
                let rivals = others.clone().filter(|it| !has_voter(it.0, id));
                Some((slack >= rivals.map(|it| bytes(it.0)).sum(), slack))
            });
            let mut slack: Vec<_> = slack.collect();
            slack.sort_unstable();
            // The group stalls if the others fill all but `count - 1` of these machines.
            slack.truncate((slack.len() + 1).saturating_sub(count));
            let moved: u128 = others.map(|it| u128::from(bytes(it.0)) * it.1 as u128).sum();
            let may_fill = slack.iter().all(|it| !it.0)
                && moved >= slack.iter().map(|it| u128::from(it.1)).sum();
            may_fill.then_some(group.number)
        })
    }

    /// Yields the groups that need new members, with their count. The root is on all machines.
    fn needs(&self) -> impl Iterator<Item = (&'a Group, usize)> {
        self.placement.groups[1..].iter().filter_map(|group| {
            let staying = group.voters().filter(|it| !self.placement.host(it).is_vacating());
            let count = self.placement.voters_of(group).saturating_sub(staying.count());
            (count > 0).then_some((group, count))
        })
    }

    fn targets(&self, group: &Group) -> impl Iterator<Item = (u32, u64)> {
        self.free
            .iter()
            .copied()
            .filter(|(id, _)| !has_voter(group, *id) && !group.has_learner_on(*id))
    }
}

fn has_voter(group: &Group, machine: u32) -> bool {
    group.voters().any(|it| it.machine == machine)
}
