//! Starts, stops and deletes a machine's members.
//!
//! The placement alone never deletes keys. A member's data is deleted only if its group's leader
//! reports its removal, or if this machine has created it for a group that never joined the store.
//! A member that a rebuild has removed is set aside first.

use std::collections::BTreeSet;

use kvorum_placement::{Goal, Group, Stage, State};
use kvorum_protocol::NodeId;
use kvorum_protocol::shards::ROOT;
use kvorum_storage::wal::Identity;

use super::Agent;
use crate::connection::Connection;
use crate::serve::layout::Origin;
use crate::{Error, directory, set_aside};

/// The treatment of one group on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Run(NodeId, Origin),
    Stop,
    /// The group's leader has this term, which is 0 if the group has never formed.
    Delete(u64),
    /// The data is of a node without an assignment, which was removed or has yet to be adopted.
    Unassigned(NodeId),
    /// The data of this node is missing.
    Lost(NodeId),
    /// The data is of another cluster, or of another machine's member.
    Foreign,
}

/// `found` is the identity in the group's directory. `forming` identifies the attempt to form the
/// group for which this machine has created that directory, unless the attempt has succeeded.
fn decide(
    machine: u32,
    group: Option<&Group>,
    found: Option<Identity>,
    forming: Option<u64>,
) -> Action {
    let member = group.and_then(|group| group.on(machine));
    let Some(Identity { node, cluster, .. }) = found else {
        return match member.filter(|it| it.goal() != Goal::Leaving).map(|it| (it.id(), it.stage()))
        {
            None | Some((_, Stage::Planned)) => Action::Stop,
            Some((node, Stage::Founding)) => Action::Run(node, Origin::Founder),
            Some((node, Stage::Added)) => Action::Run(node, Origin::Join),
            Some((node, Stage::Started)) => Action::Lost(node),
        };
    };
    let (is_assigned, run) =
        (member.is_some_and(|it| it.id() == node), Action::Run(node, Origin::Data));
    match group {
        Some(group) if forming == Some(group.created) && is_assigned => {
            match member.map(|it| it.stage()) {
                // Its first start may have failed before it has written its member list.
                Some(Stage::Founding) => Action::Run(node, Origin::Founder),
                _ => run,
            }
        }
        // A state from an earlier time may still list a group that has formed since.
        _ if forming.is_some() && group.is_none_or(|it| it.cluster != Some(cluster.0)) => {
            Action::Delete(0)
        }
        None => run,
        // The data of an abandoned group may be the last copy.
        Some(group) if group.members.is_empty() => Action::Stop,
        Some(group) if group.cluster != Some(cluster.0) => Action::Foreign,
        Some(_) if is_assigned => run,
        Some(group) if group.member(node).is_some() => Action::Foreign,
        Some(_) => Action::Unassigned(node),
    }
}

impl Agent {
    pub(super) fn update_members(&mut self, connection: Option<&Connection>) {
        self.has_deferred = false;
        let mut groups = BTreeSet::from_iter(directory::groups(self.data()));
        groups.extend(self.started.keys().chain(&[ROOT]));
        if let Some(placement) = self.layout.placement() {
            groups
                .extend(placement.members_on(self.layout.state.id).map(|(group, _)| group.number));
        }
        let errors = groups.into_iter().filter_map(|it| self.update_member(connection, it).err());
        Vec::from_iter(errors).iter().for_each(|error| self.readiness.warn(error.to_string()));
    }

    fn update_member(&mut self, connection: Option<&Connection>, number: u32) -> Result<(), Error> {
        let (id, found) = (self.layout.state.id, directory::identity(self.data(), number)?);
        let group = self.layout.group(number);
        let has_left = group.is_some_and(|it| it.members.is_empty());
        let action = match decide(id, group, found, self.layout.state.forming.get(&number).copied())
        {
            Action::Stop if number == ROOT && group.is_none() && self.is_founding => {
                Action::Run(self.layout.settings.base.id, Origin::Founder)
            }
            // The saved placement may be from an earlier time, or from another store.
            Action::Delete(_) if !self.is_following => Action::Stop,
            // The root's files go last, when the machine leaves.
            Action::Unassigned(_) if number == ROOT && self.is_leaving() => Action::Stop,
            Action::Unassigned(node) => self
                .term_after_removal(connection, number, node)
                .map_or(Action::Unassigned(node), Action::Delete),
            action => action,
        };
        let path = directory::of_group(self.data(), number).display().to_string();
        match action {
            Action::Run(..) | Action::Unassigned(_) if self.awaits_root(number) => {
                self.has_deferred = true
            }
            Action::Run(node, origin) => self.start(number, node, origin)?,
            Action::Unassigned(node) => self.start(number, node, Origin::Data)?,
            Action::Stop => {
                if self.started.contains_key(&number) && self.stop(number) && has_left {
                    log::info!("group {number} has left the store; {path} is no longer used");
                }
            }
            Action::Delete(term) => {
                if let Some(member) = found.filter(|_| self.stop(number)) {
                    self.delete(number, &member, term)?;
                    self.save(|state| _ = state.forming.remove(&number))?;
                }
            }
            Action::Foreign => {
                self.stop(number);
                return Err(self.foreign(number));
            }
            Action::Lost(_) if self.is_leaving() => {}
            Action::Lost(_) => {
                return Err(Error::Failed(format!(
                    "{path} has lost the member of group {number}; put its files back, or {}",
                    self.rebuild(number)
                )));
            }
        }
        Ok(())
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.layout.record().is_some_and(|record| record.state() == State::Leaving)
    }

    /// Returns the term of the group's leader, if that reports the node as removed.
    fn term_after_removal(
        &mut self,
        connection: Option<&Connection>,
        number: u32,
        node: NodeId,
    ) -> Option<u64> {
        let (connection, group) = connection.zip(self.layout.group(number))?;
        let report = connection.report_at(group, &self.layout.servers(number));
        let action = format!("check whether group {number} has removed node {node}");
        let (report, status) = self.failures.check(&action, report)?;
        report.members.is_retired(node).then_some(status.group.term)
    }

    /// Deletes a stopped member that has left its group, whose leader has `term`.
    pub(super) fn delete(&self, number: u32, member: &Identity, term: u64) -> Result<(), Error> {
        let (data, node) = (self.data(), member.node);
        if set_aside::predates_rebuild(data, number, member, term) {
            let path = set_aside::keep(data, number, member)?;
            log::warn!(
                "a rebuild has removed node {node} from group {number}, so it may have writes that \
                 the store has lost; read them with `kvorum recover {}`, and then run `kvorum \
                 machine discard`",
                path.display()
            );
            return directory::delete(data, number);
        }
        directory::delete(data, number)?;
        log::info!("deleted the data of node {node}, which has left group {number}");
        Ok(())
    }

    /// Whether the only voter of a group must wait for the root's member. It relies on the other
    /// groups to detect an old copy, but a copy of a single machine knows only its own root.
    fn awaits_root(&self, number: u32) -> bool {
        number != ROOT
            && self.layout.first("peer_listen").is_some()
            && self.layout.group(number).is_some_and(|group| group.voters().count() == 1)
            && (self.processes.is_starting(ROOT) || directory::is_old_copy(self.data()))
    }

    fn start(&mut self, number: u32, node: NodeId, origin: Origin) -> Result<(), Error> {
        let has_ports = number == ROOT || self.layout.first("advertise").is_some();
        let is_other = self.started.get(&number).is_some_and(|started| *started != Some(node));
        if !has_ports || is_other && !self.stop(number) || !self.processes.is_due(number) {
            return Ok(());
        }
        if origin != Origin::Data && number != ROOT {
            directory::forget_join(self.data(), number)?;
            let attempt =
                self.layout.group(number).filter(|it| it.cluster.is_none()).map(|it| it.created);
            self.save(|state| {
                state.forming.remove(&number);
                state.forming.extend(attempt.map(|created| (number, created)));
            })?;
        }
        if self.processes.keeps_failing(number) && self.layout.group(number).is_some() {
            self.readiness.warn(format!(
                "the member of group {number} keeps failing; if its data is damaged, {}",
                self.rebuild(number)
            ));
        }
        self.started.insert(number, Some(node));
        self.processes.start(number, self.layout.flags(number, node, origin))
    }

    /// Returns whether the member has exited.
    pub(super) fn stop(&mut self, number: u32) -> bool {
        let has_exited = self.processes.remove(number);
        if has_exited {
            self.started.remove(&number);
        } else {
            self.started.insert(number, None);
        }
        has_exited
    }

    /// Returns the remedy for a member without usable data.
    fn rebuild(&self, number: u32) -> String {
        match &self.layout.servers(number)[..] {
            _ if self.layout.group(number).is_some_and(|it| it.cluster.is_none()) => {
                "stop this machine for 20 s, so that the new group forms again".to_owned()
            }
            [] | [_] => "restore the store from a backup".to_owned(),
            _ => format!("run `kvorum machine replace {} --group {number}`", self.layout.state.id),
        }
    }

    /// Describes a data directory that the root's peers have rejected.
    pub(super) fn old_copy(&self) -> Option<String> {
        (!self.processes.is_starting(ROOT) && directory::is_old_copy(self.data())).then(|| {
            format!(
                "{} is an old copy of this machine's data; start the machine on its latest data, \
                 or on an empty directory and run `kvorum machine replace {}`",
                self.data().display(),
                self.layout.state.id
            )
        })
    }

    pub(super) fn foreign(&self, number: u32) -> Error {
        Error::Failed(format!(
            "{} is not a member of group {number} of this store, or is another machine's; check \
             --data, or move those files away",
            directory::of_group(self.data(), number).display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use kvorum_placement::Member;
    use kvorum_protocol::ClusterId;

    use super::*;

    #[test]
    fn only_data_that_the_machine_has_created_is_deleted_without_asking_its_group() {
        let node = NodeId(2);
        let found = Some(Identity { cluster: ClusterId(7), node, incarnation: 1 });
        let other = found.map(|it| Identity { node: NodeId(9), ..it });
        let group = |cluster, machine| {
            let members = vec![Member::new(node, machine, Goal::Voter, Stage::Started)];
            Some(Group { number: 2, created: 5, cluster, members, ..Group::default() })
        };
        let run = Action::Run(node, Origin::Data);
        let founders = vec![Member::new(node, 2, Goal::Voter, Stage::Founding)];
        let founding = group(None, 2).map(|it| Group { members: founders, ..it });
        for (group, found, forming, expected) in [
            (founding, found, Some(5), Action::Run(node, Origin::Founder)),
            (group(Some(7), 2), found, None, run),
            (group(Some(7), 2), None, None, Action::Lost(node)),
            (group(Some(7), 3), found, None, Action::Foreign),
            (group(Some(7), 3), other, None, Action::Unassigned(NodeId(9))),
            (group(Some(8), 2), found, None, Action::Foreign),
            (group(None, 2), found, None, Action::Foreign),
            (group(None, 2), found, Some(5), run),
            (group(None, 2), found, Some(4), Action::Delete(0)),
            (group(Some(7), 2), found, Some(4), run),
            (group(None, 3), found, Some(5), Action::Delete(0)),
            (None, found, Some(5), Action::Delete(0)),
            (None, found, None, run),
            (Some(Group::default()), found, None, Action::Stop),
        ] {
            assert_eq!(
                decide(2, group.as_ref(), found, forming),
                expected,
                "{group:?} {forming:?}"
            );
        }
    }
}
