//! Gives each machine that is a learner a member of every group.

use super::voters::ARRIVALS_MAX;
use super::{Planner, assign};
use crate::record::{Goal, State, address_in_range};

impl Planner<'_> {
    pub(super) fn choose_learners(&mut self) {
        let (groups, survey) = (&mut self.placement.groups[1..], self.survey);
        for machine in &self.placement.machines {
            let id = machine.id;
            if machine.state() == State::Leaving {
                let held = groups.iter_mut().filter(|it| it.has_learner_on(id));
                held.for_each(|group| group.set_goal(id, Goal::Leaving, None));
            }
            let is_sound = self.reachable.contains(&id) && !self.faulty.contains(&id);
            if !(machine.is_learner && machine.state() == State::Active && is_sound) {
                continue;
            }
            let arrivals = groups.iter().filter(|group| {
                let found = group.on(id).zip(survey.reports.get(&group.number));
                found.is_some_and(|(member, report)| !report.current.contains(&member.id()))
            });
            let count = ARRIVALS_MAX.saturating_sub(arrivals.count());
            let lacking =
                groups.iter_mut().filter(|it| it.cluster.is_some() && it.on(id).is_none());
            let reports = lacking.filter_map(|group| Some((survey.managed(group)?, group)));
            // The machine may be about to adopt a learner that it already has.
            let reports = reports.filter(|(report, group)| {
                let own = address_in_range(&machine.peer, group.number);
                report.strangers(group).all(|stranger| stranger.peer != own)
            });
            reports.take(count).for_each(|(it, group)| assign(group, Some(it), id, Goal::Learner));
        }
    }
}
