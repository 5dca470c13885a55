//! The changes that an operator requests, and their refusals.
//!
//! Repeating a request changes nothing, so an interrupted command can be run again.

use std::cell::LazyCell;

use kvorum_protocol::limits::MEMBERS_MAX;

use crate::forecast::Forecast;
use crate::health::{listed, needs_machine, warnings};
use crate::record::{Goal, Machine, Placement, Policy, Stage, State, overlap};
use crate::roles::check_demotions;
use crate::space::Space;
use crate::survey::{Survey, is_fault};

/// A change of the machines. Of a new machine, only the id, addresses, zone and role are used.
#[derive(Clone, Debug)]
pub enum Request {
    /// Adds a machine.
    Add(Machine),
    /// Moves the members of these machines to the others, and removes the machines.
    Remove(Vec<u32>),
    /// Replaces a machine by a new one. With the same id, or with `None`, the members of a machine
    /// that has lost its data are rebuilt.
    Replace(u32, Option<Machine>),
    /// Discards the member that a machine has of a group, which then gets a new one.
    ReplaceMember(u32, u32),
    /// Lets the learners on a machine become voters.
    Promote(u32),
    /// Moves the voters of these machines to the others, and keeps their members as learners.
    Demote(Vec<u32>),
    /// Moves all voters to these machines, and demotes the others.
    Switch(Vec<u32>),
    /// Moves the leaders away from a machine.
    Drain(u32),
    /// Makes a drained or leaving machine active.
    Resume(u32),
}

impl Request {
    /// Returns the placement that records the request, and the forecast for it.
    ///
    /// # Errors
    /// The request is invalid or cannot be completed. The text has the cause and the remedy.
    pub fn check(
        &self,
        before: &Placement,
        survey: &Survey,
    ) -> Result<(Placement, Forecast), String> {
        let Some(policy) = self.policy(before, survey) else {
            let cause = warnings(before, survey).into_iter().next();
            let cause = cause.unwrap_or_else(|| "try again in a moment".to_owned());
            return Err(format!("the store is still forming: {cause}"));
        };
        let (after, vacated) = self.record(before, survey, policy)?;
        // A machine seems unreachable if the member to be replaced is its only one.
        let revived = if let Request::ReplaceMember(id, _) = self { Some(*id) } else { None };
        let forecast = Forecast::with_machine(&after, survey, revived);
        if let Some(id) = vacated.into_iter().find(|id| forecast.placement.machine(*id).is_some()) {
            check_leaders(before, survey, id)?;
            return Err(obstacle(&forecast, id));
        }
        if after != *before {
            check_removals(before, survey, &forecast)?;
            self.check_space(before, &after, survey)?;
        }
        if let Request::Remove(ids) = self {
            // After a rebuild, a lost machine has no voter whose move could fail.
            let count =
                |it: &Placement| it.machines.iter().filter(|it| it.can_host_voters()).count();
            if before.policy.is_some()
                && count(&forecast.placement) < before.voters()
                && count(&after) < count(before)
            {
                return Err(obstacle(&forecast, ids[0]));
            }
        }
        if let Request::Demote(_) | Request::Switch(_) = self {
            check_demotions(before, survey, &forecast)?;
        }
        if let Request::Drain(id) = self {
            check_drain(&forecast, *id)?;
        }
        Ok((after, forecast))
    }

    /// Returns the placement with the request, and the machines that must then be removed.
    fn record(
        &self,
        before: &Placement,
        survey: &Survey,
        policy: &Policy,
    ) -> Result<(Placement, Vec<u32>), String> {
        let mut after = before.clone();
        let mut vacated = Vec::new();
        match self {
            Request::Add(new) => after.add(new, policy)?,
            Request::Drain(id) if after.known(*id)?.is_vacating() => {}
            Request::Drain(id) => after.set_state(*id, State::Drained, None)?,
            Request::Resume(id) => after.set_state(*id, State::Active, None)?,
            Request::ReplaceMember(id, group) => after.discard(survey, *id, *group)?,
            Request::Promote(id) => after.promote(survey, *id)?,
            Request::Demote(ids) => ids.iter().try_for_each(|id| after.demote(*id))?,
            Request::Switch(ids) => after.switch(survey, ids)?,
            Request::Remove(ids) => {
                vacated.extend(ids.iter().filter(|id| !before.removed.contains(id)));
                vacated.iter().try_for_each(|id| after.set_state(*id, State::Leaving, None))?;
            }
            Request::Replace(id, Some(new)) if new.id != *id => {
                let zone = new.zone.clone().or_else(|| before.machine(*id)?.zone.clone());
                if !before.removed.contains(id) {
                    after.set_state(*id, State::Leaving, Some(new.id))?;
                    vacated.push(*id);
                }
                let old = before.machine(*id).or(before.machine(new.id));
                let is_learner = old.is_some_and(|it| it.is_learner);
                after.add(&Machine { zone, is_learner, ..new.clone() }, policy)?;
            }
            Request::Replace(id, new) => {
                check_leaders(before, survey, *id)?;
                after.rebuild(survey, new.as_ref().unwrap_or(before.known(*id)?), policy)?;
            }
        }
        if !after.is_valid() {
            return Err("the id of a machine is a number from 1 to 65535".to_owned());
        }
        Ok((after, vacated))
    }

    /// Fails if the request makes a removal depend on the order of its moves.
    fn check_space(
        &self,
        before: &Placement,
        after: &Placement,
        survey: &Survey,
    ) -> Result<(), String> {
        let at_risk = |placement| Space::new(placement, survey).at_risk();
        let group = match self {
            Request::Remove(_) => at_risk(after),
            Request::Drain(_) if at_risk(before).is_none() => at_risk(after),
            _ => None,
        };
        group.map_or(Ok(()), |group| {
            Err(format!(
                "the other machines may have too little memory for group {group}, which would \
                 stall the removal; add a machine, or raise --memory-max"
            ))
        })
    }

    /// Returns the policy for a new machine's record, or `None` if the request must wait. The first
    /// policy needs all machines, so an unreachable one can be removed or replaced before it.
    fn policy<'a>(&self, placement: &'a Placement, survey: &Survey) -> Option<&'a Policy> {
        let is_down = |id: &u32| !survey.reachable(placement).contains(id);
        let lowest = placement.machines.iter().map(|it| &it.policy).min_by_key(|it| it.groups);
        placement.policy.as_ref().or_else(|| match self {
            Request::Remove(ids) if ids.iter().all(is_down) => lowest,
            Request::Replace(id, _) if is_down(id) => lowest,
            _ => None,
        })
    }
}

/// Fails if a group with a member on the machine has no leader, and so cannot change its members.
fn check_leaders(placement: &Placement, survey: &Survey, id: u32) -> Result<(), String> {
    let formed = placement.members_on(id).filter(|(group, _)| group.cluster.is_some());
    let mut groups: Vec<u32> = formed.map(|(group, _)| group.number).collect();
    groups.retain(|group| !survey.reports.contains_key(group));
    if groups.is_empty() {
        return Ok(());
    }
    Err(format!(
        "machine {id} is needed for a majority of {}; start the machines that are down, or first \
         run `kvorum shard rebuild` if they are lost",
        listed("group", &groups)
    ))
}

/// Fails if a group would still need the drained machine, for its majority or as its leader.
fn check_drain(forecast: &Forecast, id: u32) -> Result<(), String> {
    let Forecast { placement, survey, .. } = forecast;
    let needing = needs_machine(placement, survey, id);
    if !needing.is_empty() {
        let others = placement.machines.iter().map(|it| it.id).filter(|it| *it != id);
        let repair = others.into_iter().find_map(|id| {
            let fault = survey.conditions(placement, id).iter().find(|it| is_fault(*it))?;
            Some(format!("repair machine {id}: {fault}"))
        });
        let remedy = match placement.voters() {
            2 => "raise --voters to 3",
            voters if placement.machines.len() < voters.max(2) => "add machines",
            _ => repair
                .as_deref()
                .unwrap_or("start the machines that are down, and resume those that are drained"),
        };
        return Err(format!(
            "machine {id} is needed for a majority of {}; first {remedy}",
            listed("group", &needing)
        ));
    }
    let led = placement.groups.iter().filter(|group| survey.leader(group) == Some(id));
    let led: Vec<u32> = led.map(|group| group.number).collect();
    if !led.is_empty() {
        return Err(format!(
            "no other active machine has a responsive voter of {}; start, resume or add \
             a machine first",
            listed("group", &led)
        ));
    }
    Ok(())
}

/// Fails if a request would keep an earlier removal from completing.
fn check_removals(before: &Placement, survey: &Survey, after: &Forecast) -> Result<(), String> {
    let without = LazyCell::new(|| Forecast::new(before, survey).placement);
    let mut stuck = after.placement.machines.iter().filter(|it| it.state() == State::Leaving);
    stuck.find(|it| without.machine(it.id).is_none()).map_or(Ok(()), |Machine { id, .. }| {
        Err(format!(
            "the members of machine {id}, which is leaving, would have no machine to move to; wait \
             until it has left, or run `kvorum machine resume {id}`"
        ))
    })
}

/// Explains why a leaving machine still has members at the end of a forecast.
fn obstacle(Forecast { placement, survey, .. }: &Forecast, id: u32) -> String {
    let remaining = placement.machines.iter().filter(|it| it.state() != State::Leaving);
    let (count, voters) = (remaining.clone().count(), placement.voters());
    let is_learner = |it: &&Machine| {
        let mut groups = placement.members_on(id).skip(1);
        it.is_learner || groups.any(|(group, _)| group.has_learner_on(it.id))
    };
    if let Some(Machine { id: other, .. }) = remaining.clone().find(is_learner) {
        return format!(
            "no machine can take the voters of machine {id}; use `kvorum machine replace`, or \
             first run `kvorum machine promote {other}`"
        );
    }
    if count < voters {
        return format!(
            "--voters is {voters}, but only {count} of the machines would remain; use `kvorum \
             machine replace`, or first lower --voters on all machines"
        );
    }
    let stuck = placement.members_on(id).filter(|(_, member)| member.goal() != Goal::Learner);
    let stuck: Vec<u32> = stuck.map(|(group, _)| group.number).collect();
    let drained = remaining.into_iter().find(|it| it.state() == State::Drained);
    let drained = drained.map(|it| format!("machine {} is drained; resume it", it.id));
    let has_space = Space::new(placement, survey).stalled(id).is_empty();
    let warning = warnings(placement, survey).into_iter().next().filter(|_| has_space);
    let cause = drained.or(warning).unwrap_or_else(|| {
        "the other machines have too little memory; add one, or raise --memory-max".to_owned()
    });
    format!("machine {id} is needed for {}, because {cause}", listed("group", &stuck))
}

impl Placement {
    pub(crate) fn known(&self, id: u32) -> Result<&Machine, String> {
        let unknown = || format!("the store has no machine {id}; see `kvorum machine list`");
        self.machine(id).ok_or_else(unknown)
    }

    fn set_state(&mut self, id: u32, state: State, successor: Option<u32>) -> Result<(), String> {
        self.put_machine(Machine { state: state.into(), successor, ..self.known(id)?.clone() });
        Ok(())
    }

    fn discard(&mut self, survey: &Survey, id: u32, number: u32) -> Result<(), String> {
        self.known(id)?;
        let group = self.groups.iter_mut().find(|group| group.number == number);
        let Some((member, group)) = group.and_then(|group| Some((*group.on(id)?, group))) else {
            return Err(format!("machine {id} has no member of group {number}"));
        };
        match survey.reports.get(&number) {
            None => Err(format!(
                "group {number} has no leader; start the machines that are down, or run `kvorum \
                 shard rebuild` if its other members are lost"
            )),
            Some(report) if report.responsive.contains(&member.id()) => Err(format!(
                "the member of group {number} on machine {id} is running, and needs no replacement"
            )),
            Some(_) => {
                group.set_goal(id, Goal::Leaving, None);
                Ok(())
            }
        }
    }

    fn add(&mut self, new: &Machine, policy: &Policy) -> Result<(), String> {
        let id = new.id;
        if let Some(old) = self.machine(id) {
            return match ((&old.client, &old.peer) == (&new.client, &new.peer), old.state()) {
                // This corrects a mistyped address.
                (false, State::Active) if old.directory.or(old.token).is_none() => {
                    let zone = new.zone.clone().or_else(|| old.zone.clone());
                    self.groups
                        .iter_mut()
                        .for_each(|group| group.set_goal(id, Goal::Leaving, None));
                    self.await_machine(new, zone, policy)
                }
                (false, _) => Err(format!(
                    "machine {id} already exists at {}; choose another id, or use `kvorum machine \
                     replace`",
                    old.client
                )),
                (_, State::Leaving) => {
                    Err(format!("machine {id} is leaving; `kvorum machine resume {id}` keeps it"))
                }
                _ if new.is_learner && !old.is_learner => Err(format!(
                    "machine {id} already takes voters; run `kvorum machine demote {id}`"
                )),
                _ => Ok(()),
            };
        }
        if let Some(Machine { id, .. }) = self.machines.iter().find(|it| it.peer.is_empty()) {
            return Err(format!(
                "machine {id} has no peer address; restart it with --listen, --peer-listen and \
                 --cluster-secret-file"
            ));
        }
        if self.machines.len() >= MEMBERS_MAX {
            return Err(format!("the store has the maximum of {MEMBERS_MAX} machines; remove one"));
        }
        if new.zone.is_none() && self.machines.iter().all(|it| it.zone.is_some()) {
            return Err("the machines have zones; name that of the new one with --zone".to_owned());
        }
        self.removed.retain(|it| *it != id);
        self.await_machine(new, new.zone.clone(), policy)
    }

    /// Discards the members of a machine without replacing them first, because the new members may
    /// need their addresses.
    fn rebuild(&mut self, survey: &Survey, new: &Machine, policy: &Policy) -> Result<(), String> {
        let (id, old) = (new.id, self.known(new.id)?.clone());
        let has_moved = (&old.client, &old.peer) != (&new.client, &new.peer);
        if survey.reachable(self).contains(&id) {
            let forecast = Forecast::new(self, survey).placement;
            let awaits_voters = survey.groups(&forecast).any(|(group, report)| {
                group.voters().any(|it| it.machine == id && !report.is_voter(it.id()))
            });
            // The request is a repetition if the rebuild is under way.
            return match !has_moved && (old.directory.is_none() || awaits_voters) {
                true => Ok(()),
                false => Err(format!(
                    "machine {id} is running with data, and needs no rebuild; --group N replaces \
                     one of its members"
                )),
            };
        }
        let has_data = self
            .members_on(id)
            .any(|(_, it)| it.stage() == Stage::Started && it.goal() != Goal::Leaving);
        if has_data || has_moved {
            self.groups.iter_mut().for_each(|group| group.set_goal(id, Goal::Leaving, None));
        }
        let new = Machine { is_learner: old.is_learner, ..new.clone() };
        self.await_machine(&new, new.zone.clone().or(old.zone), policy)
    }

    /// Records a machine that has yet to register.
    fn await_machine(
        &mut self,
        new: &Machine,
        zone: Option<String>,
        policy: &Policy,
    ) -> Result<(), String> {
        let (Machine { id, client, peer, is_learner, .. }, policy) = (new.clone(), policy.clone());
        if let Some(old) = self.machines.iter().find(|it| it.id != id && it.client == client) {
            return Err(format!(
                "{client} is the address of machine {0}; to reuse it, keep the id: `kvorum machine \
                 replace {0}`",
                old.id
            ));
        }
        let groups = policy.groups;
        self.put_machine(Machine {
            id,
            client,
            peer,
            zone,
            policy,
            is_learner,
            ..Machine::default()
        });
        let firsts = self.machines.iter().flat_map(|it| [&it.client, &it.peer]);
        overlap(&firsts.map(|it| (it.as_str(), groups)).collect::<Vec<_>>()).map_or(Ok(()), Err)
    }
}
