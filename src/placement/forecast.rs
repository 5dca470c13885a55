//! Predicts the outcome of the controller's work, on a model in which every step succeeds at once.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_protocol::{MemberList, Role};

use crate::plan::{Plan, Step, plan};
use crate::record::{Goal, Placement, Stage};
use crate::survey::{Report, Survey, is_fault};

/// The state in which the controller has nothing left that it can do.
#[derive(Clone, Debug)]
pub struct Forecast {
    /// The final placement.
    pub placement: Placement,
    /// The final state of the groups.
    pub survey: Survey,
    /// The steps that lead there, with their groups.
    pub steps: Vec<(u32, Step)>,
}

impl Forecast {
    /// Assumes that the unreachable and the faulty machines stay so, and that the added machines
    /// start with the settings of the running ones.
    #[must_use]
    pub fn new(placement: &Placement, survey: &Survey) -> Forecast {
        Forecast::with_machine(placement, survey, None)
    }

    /// Like [`new`](Forecast::new), and assumes that the machine `revived` runs.
    pub(crate) fn with_machine(
        placement: &Placement,
        survey: &Survey,
        revived: Option<u32>,
    ) -> Forecast {
        let (mut placement, mut up) = (placement.clone(), survey.reachable(placement));
        up.extend(revived);
        let running =
            placement.machines.iter().find(|it| it.is_in_service() && up.contains(&it.id));
        let policy = running.map(|it| it.policy.clone());
        let mut down_ms = BTreeMap::from_iter(revived.map(|id| (id, 0)));
        for machine in &mut placement.machines {
            if machine.directory.is_none() && !machine.is_vacating() {
                machine.directory = Some(0);
                if let Some(policy) = &policy {
                    machine.policy.clone_from(policy);
                }
                up.insert(machine.id);
                down_ms.insert(machine.id, 0);
            }
        }
        let survey = Survey { moving: BTreeSet::new(), down_ms, ..survey.clone() };
        let mut forecast = Forecast { placement, survey, steps: Vec::new() };
        let size = forecast.placement.groups.iter().map(|it| it.members.len()).sum::<usize>();
        // The bound is far above the rounds of any plan. It keeps a bug from hanging a command.
        for _ in 0..1000 + 20 * size {
            forecast.run_members(&up);
            let Plan { placement, mut steps } = plan(&forecast.placement, &forecast.survey);
            steps.retain(|(group, step)| {
                forecast.survey.reports.get_mut(group).is_some_and(|report| report.apply(step))
            });
            if steps.is_empty() && placement == forecast.placement {
                return forecast;
            }
            forecast.placement = placement;
            forecast.steps.extend(steps);
        }
        let last = forecast.steps.last_chunk::<8>();
        debug_assert!(false, "the forecast does not end: {last:?}\n{:?}", forecast.placement);
        forecast
    }

    /// Starts the new members on these machines, and lets the responsive members without a fault
    /// catch up.
    fn run_members(&mut self, up: &BTreeSet<u32>) {
        for group in &self.placement.groups {
            let members = group.members.iter().filter(|it| it.goal() != Goal::Leaving);
            for member in
                members.filter(|it| it.stage() != Stage::Started && up.contains(&it.machine))
            {
                let (number, id) = (group.number, member.id());
                match (member.stage(), self.survey.reports.get_mut(&number)) {
                    (Stage::Added, Some(report)) => _ = report.responsive.insert(id),
                    (Stage::Founding, None) => {
                        let founder = self.placement.host(member).entry(number, id, Role::Voter);
                        let report = MemberList::new(vec![founder]).map(Report::healthy);
                        self.survey.reports.extend(report.map(|report| (number, report)));
                    }
                    _ => {}
                }
            }
        }
        for report in self.survey.reports.values_mut().filter(|it| it.current != it.responsive) {
            let is_sound = |id: &_| !report.conditions_of(*id).iter().any(is_fault);
            report.current = report.responsive.iter().copied().filter(is_sound).collect();
        }
    }
}

impl Report {
    /// Returns the report of an empty group whose members have all caught up.
    #[must_use]
    pub fn healthy(members: MemberList) -> Report {
        let all: BTreeSet<_> = members.members().iter().map(|member| member.id).collect();
        let leader = members.voters().next().expect("a member list has a voter").id;
        let (cluster, (index, stalled, conditions, bytes, space)) =
            (members.cluster_id().0, Default::default());
        Report {
            cluster,
            leader,
            members,
            index,
            responsive: all.clone(),
            current: all,
            stalled,
            conditions,
            bytes,
            space,
        }
    }

    /// Changes the report as a step would. Returns false if the step does not fit the member list.
    pub fn apply(&mut self, step: &Step) -> bool {
        match step {
            Step::Transfer(to) if self.is_voter(*to) => self.leader = *to,
            Step::Change(change, base) if *base == self.index => {
                let Ok(members) = self.members.changed(change) else { return false };
                self.responsive.retain(|id| members.get(*id).is_some());
                self.current.retain(|id| members.get(*id).is_some());
                self.members = members;
                self.index = self.index.next();
            }
            _ => return false,
        }
        true
    }
}
