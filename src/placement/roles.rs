//! The requests that decide which machines take voters, and which have only learners.
//!
//! They mostly set [`Machine::is_learner`]. The planner then moves one voter of a group at a time,
//! and turns each replaced voter into a learner, which keeps its data.

use kvorum_protocol::shards::ROOT;

use crate::forecast::Forecast;
use crate::health::{listed, warnings};
use crate::record::{Goal, Machine, Member, Placement};
use crate::survey::Survey;

impl Placement {
    /// Returns a machine that is to take voters.
    fn candidate(&self, survey: &Survey, id: u32) -> Result<Machine, String> {
        let machine = self.known(id)?.clone();
        if machine.is_vacating() {
            return Err(format!("machine {id} is leaving or lost; resume it first"));
        }
        if !survey.reachable(self).contains(&id) {
            return Err(format!("machine {id} is unreachable; start it first"));
        }
        Ok(machine)
    }

    /// A group that then has too many voters drops the one that fits least.
    pub(crate) fn promote(&mut self, survey: &Survey, id: u32) -> Result<(), String> {
        let machine = self.candidate(survey, id)?;
        let groups = self.groups.iter_mut().skip(usize::from(!machine.is_learner));
        groups.filter(|it| it.has_learner_on(id)).for_each(|it| it.set_goal(id, Goal::Voter, None));
        self.put_machine(Machine { is_learner: false, ..machine });
        Ok(())
    }

    pub(crate) fn demote(&mut self, id: u32) -> Result<(), String> {
        self.put_machine(Machine { is_learner: true, ..self.known(id)?.clone() });
        Ok(())
    }

    pub(crate) fn switch(&mut self, survey: &Survey, ids: &[u32]) -> Result<(), String> {
        let mut promoted = Vec::new();
        for id in ids {
            let is_new = self.candidate(survey, *id)?.is_learner && !promoted.contains(id);
            promoted.extend(is_new.then_some(*id));
        }
        self.machines.iter_mut().for_each(|it| it.is_learner = !ids.contains(&it.id));
        for at in 0..self.groups.len() {
            let wanted = self.voters_of(&self.groups[at]);
            let group = &mut self.groups[at];
            let Some(report) = survey.reports.get(&group.number) else { continue };
            let voters = Vec::from_iter(group.voters().filter(|it| report.is_voter(it.id())));
            let staying = voters.iter().filter(|it| ids.contains(&it.machine)).count();
            let missing = wanted.saturating_sub(voters.len());
            let mut learners: Vec<Member> =
                promoted.iter().filter_map(|id| group.on(*id).copied()).collect();
            learners.retain(|it| it.goal() == Goal::Learner);
            // Each group prefers other machines. After a rebuild, one of them is the leader.
            let shift = at.checked_rem(learners.len()).unwrap_or(0);
            learners.rotate_left(shift);
            learners.sort_by_key(|it| it.id() != report.leader);
            // Like the planner, this takes a machine of each zone before a second one.
            let zone =
                |it: &Member| self.machines.iter().find(|m| m.id == it.machine).map(|m| &m.zone);
            let order = learners.clone();
            learners.sort_by_key(|member| {
                let earlier = order.iter().take_while(|it| *it != member);
                earlier.filter(|it| zone(it) == zone(member)).count()
            });
            for (rank, Member { machine, .. }) in learners.into_iter().enumerate() {
                if rank < missing {
                    group.set_goal(machine, Goal::Voter, None);
                } else if staying + rank >= wanted && group.number != ROOT {
                    // An ordinary machine has only the members that vote.
                    group.set_goal(machine, Goal::Leaving, None);
                }
            }
        }
        Ok(())
    }

    /// Returns the groups with a voter that has yet to leave a machine for learners.
    #[must_use]
    pub fn awaiting_demotion(&self) -> Vec<u32> {
        let groups = self.groups.iter();
        let awaiting = groups.filter(|group| group.voters().any(|it| self.host(it).is_learner));
        awaiting.map(|group| group.number).collect()
    }
}

/// Fails if a voter would have to stay on a demoted machine.
pub(crate) fn check_demotions(
    before: &Placement,
    survey: &Survey,
    Forecast { placement, .. }: &Forecast,
) -> Result<(), String> {
    let formed = before.groups.iter().filter(|it| it.cluster.is_some() && !it.members.is_empty());
    let mut leaderless = Vec::from_iter(formed.map(|group| group.number));
    leaderless.retain(|group| !survey.reports.contains_key(group));
    if !leaderless.is_empty() {
        return Err(format!(
            "no leader of {} responds; start the machines that are down, or run `kvorum machine \
             switch --rebuild` if they are lost",
            listed("group", &leaderless)
        ));
    }
    let stuck = placement.awaiting_demotion();
    if stuck.is_empty() {
        return Ok(());
    }
    let count = placement.machines.iter().filter(|it| it.takes_voters()).count();
    let cause = match placement.voters() {
        voters if count < voters => format!(
            "--voters is {voters}, but only {count} of the machines would take voters; add, resume \
             or promote machines, or first lower --voters on all machines"
        ),
        _ => warnings(before, survey).into_iter().next().unwrap_or_else(|| {
            "the other machines have too little memory; add one, or raise --memory-max".to_owned()
        }),
    };
    Err(format!("the voters of {} cannot move, because {cause}", listed("group", &stuck)))
}
