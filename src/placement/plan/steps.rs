//! Derives the membership changes from the placement.

use kvorum_protocol::{Change, LogIndex, NodeId, Role};

use super::Planner;
use crate::record::{Goal, Group, Member, Stage};
use crate::survey::Report;

/// A request to the leader of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Changes the member list, if that still has this index.
    Change(Change, LogIndex),
    /// Transfers leadership.
    Transfer(NodeId),
}

impl Planner<'_> {
    pub(super) fn steps(&self) -> Vec<(u32, Step)> {
        let (mut steps, mut unchanged) = (Vec::new(), Vec::new());
        for (group, report) in self.survey.groups(&self.placement) {
            match self.change(group, report) {
                Some(change) => steps.push((group.number, Step::Change(change, report.index))),
                None => unchanged.push((group, report)),
            }
        }
        steps.extend(self.placement.policy.iter().flat_map(|it| self.transfers(it, &unchanged)));
        steps
    }

    pub(super) fn addition(&self, group: u32, member: &Member) -> Change {
        Change::Add(self.placement.host(member).entry(group, member.id(), Role::Learner))
    }

    /// Returns the next membership change of a group.
    fn change(&self, group: &Group, report: &Report) -> Option<Change> {
        let is_replaced = || group.voters().all(|it| report.is_voter(it.id()));
        let can_spare = |id: NodeId| {
            id != report.leader
                && report.has_majority_without(id)
                && (is_replaced() || !report.responsive.contains(&id))
        };
        let change = |member: &Member| {
            let id = member.id();
            match (member.goal(), report.members.get(id).map(|it| it.role)) {
                (_, None) if member.stage() == Stage::Planned => {
                    Some(self.addition(group.number, member))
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
        group.members.iter().find_map(change)
    }
}
