//! Derives the membership changes and the leadership transfers from the placement.

use std::collections::BTreeMap;

use kvorum_protocol::{Change, LogIndex, NodeId, Role};

use super::Planner;
use crate::record::{Goal, Group, Member, Policy, Stage, State, address_in_range};
use crate::survey::Report;

/// The most transfers in a round. Each one pauses the writes of its group.
const TRANSFERS_MAX: usize = 8;

/// A request to the leader of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Changes the member list, if that still has this index.
    Change(Change, LogIndex),
    /// Transfers leadership.
    Transfer(NodeId),
}

impl Planner<'_> {
    pub(super) fn steps(&self, policy: &Policy) -> Vec<(u32, Step)> {
        let mut leaders: BTreeMap<u32, usize> = BTreeMap::new();
        for machine in self.placement.groups.iter().filter_map(|it| self.survey.leader(it)) {
            *leaders.entry(machine).or_default() += 1;
        }
        let (mut steps, mut transfers) = (Vec::new(), 0);
        for (group, report) in self.survey.groups(&self.placement) {
            if let Some(change) = self.change(group, report) {
                steps.push((group.number, Step::Change(change, report.index)));
            } else if transfers < TRANSFERS_MAX
                && let Some(leader) = group.member(report.leader)
                && let Some(successor) = self.successor(policy, (group, report), leader, &leaders)
            {
                *leaders.entry(leader.machine).or_default() -= 1;
                *leaders.entry(successor.machine).or_default() += 1;
                steps.push((group.number, Step::Transfer(successor.id())));
                transfers += 1;
            }
        }
        steps
    }

    /// Returns the next membership change of a group.
    fn change(&self, group: &Group, report: &Report) -> Option<Change> {
        let is_replaced = group.voters().all(|it| report.is_voter(it.id()));
        let can_spare = |id: NodeId| {
            let remaining = report.members.voters().count() - 1;
            id != report.leader
                && report.current_voters_without(id) > remaining / 2
                && (is_replaced || !report.responsive.contains(&id))
        };
        let change = |member: &Member| {
            let id = member.id();
            match (member.goal(), report.members.get(id).map(|it| it.role)) {
                (Goal::Voter | Goal::Learner, None) if member.stage() == Stage::Planned => {
                    let machine = self.placement.host(member);
                    Some(Change::Add(machine.entry(group.number, id, Role::Learner)))
                }
                (Goal::Voter, Some(Role::Learner)) => {
                    report.current.contains(&id).then_some(Change::Promote(id))
                }
                (Goal::Learner, Some(Role::Voter)) => can_spare(id).then_some(Change::Demote(id)),
                (Goal::Leaving, Some(Role::Voter)) => can_spare(id).then_some(Change::Remove(id)),
                (Goal::Leaving, Some(Role::Learner)) => Some(Change::Remove(id)),
                _ => None,
            }
        };
        // A deposed controller can add a learner that its successor has given up.
        let abandoned = report.strangers(group).find(|it| {
            let mut machines = self.placement.machines.iter();
            it.role == Role::Learner
                && !report.responsive.contains(&it.id)
                && machines.any(|host| address_in_range(&host.client, group.number) == it.client)
        });
        abandoned.map(|it| Change::Remove(it.id)).or_else(|| group.members.iter().find_map(change))
    }

    /// Returns the voter that should be the leader instead of the present one.
    fn successor<'a>(
        &self,
        policy: &Policy,
        (group, report): (&'a Group, &Report),
        leader: &Member,
        leaders: &BTreeMap<u32, usize>,
    ) -> Option<&'a Member> {
        let handicap = |member: &Member| {
            let machine = self.placement.host(member);
            (
                member.goal() != Goal::Voter,
                machine.state() != State::Active,
                report.stalled.contains(&member.id()),
                policy.leader_zone.is_some() && machine.zone != policy.leader_zone,
            )
        };
        let count = |member: &Member| leaders.get(&member.machine).copied().unwrap_or(0);
        let can_lead = |it: &&Member| report.is_voter(it.id()) && report.current.contains(&it.id());
        let best = group.voters().filter(can_lead).min_by_key(|it| (handicap(it), count(it)))?;
        // A transfer makes a move of slots start again.
        let spreads = policy.spreads_leaders
            && !self.survey.moving.contains(&group.number)
            && handicap(best) == handicap(leader)
            && count(best) + 2 <= count(leader);
        (spreads || handicap(best) < handicap(leader)).then_some(best)
    }
}
