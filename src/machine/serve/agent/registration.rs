//! Records a machine's own facts in the placement.

use kvorum_client::{Cause, Failure};
use kvorum_commands::EvictionPolicy;
use kvorum_commands::host_and_port;
use kvorum_config::MachineSettings;
use kvorum_placement::{
    Goal, Group, Machine, Member, Placement, SetAside, Stage, address_in_range,
};
use kvorum_protocol::shards::ROOT;
use kvorum_protocol::{MemberList, MembersLine, Role};
use kvorum_storage::wal::Identity;

use super::Agent;
use crate::connection::{Connection, Stored};
use crate::{Error, directory, set_aside};

/// The number of voters if neither the settings nor an existing cluster have one.
pub const VOTERS_DEFAULT: usize = 3;

impl Agent {
    /// Stores the machine's token, and the rest once it has a running `root` member. If another
    /// party changes the placement first, the next round repeats this.
    pub(super) fn register(
        &mut self,
        connection: &Connection,
        stored: &mut Stored,
        root: Option<Identity>,
    ) -> Result<(), Error> {
        let first = || root.map(|root| self.first_placement(&stored.members, root));
        let Some(mut placement) = stored.placement.clone().or_else(first) else { return Ok(()) };
        if root.is_some_and(|root| self.describe(&mut placement, &stored.members, root)) {
            for number in directory::groups(self.data()) {
                self.adopt(connection, &mut placement, number);
            }
        }
        if let Some(record) = placement.machine(self.layout.state.id).cloned() {
            let set_aside = self.update_set_aside(&record);
            let token = Some(self.layout.state.token);
            placement.put_machine(Machine { token, set_aside, ..record });
            connection.replace(stored, placement)?;
        }
        Ok(())
    }

    /// Deletes the discarded members that are set aside, and returns the list for the placement.
    fn update_set_aside(&mut self, record: &Machine) -> Vec<SetAside> {
        set_aside::update(self.data(), &record.set_aside).unwrap_or_else(|error| {
            self.readiness.warn(error.to_string());
            record.set_aside.clone()
        })
    }

    fn first_placement(&self, line: &MembersLine, root: Identity) -> Placement {
        // A root with a relaxed --fsync can lose a placement that the machine has saved.
        self.layout.placement().cloned().unwrap_or_else(|| {
            let (is_adopted, present) =
                (self.layout.state.is_adopted, line.members.voters().count());
            let may_fall = !is_adopted && self.layout.settings.policy.groups > 1;
            // Without learners, further voters appear only when the operator adds machines.
            let may_rise = line.members.learners().next().is_none();
            let is_default = if present < VOTERS_DEFAULT { may_rise } else { may_fall };
            let voters = if is_default { VOTERS_DEFAULT } else { present };
            let voters = voters.try_into().expect("voters are few");
            Placement::new(rand::random(), root.cluster.0, voters)
        })
    }

    /// Records the addresses and the settings. Returns false if `root` is not the assigned member.
    fn describe(&self, placement: &mut Placement, line: &MembersLine, root: Identity) -> bool {
        let MachineSettings { base, policy, .. } = &self.layout.settings;
        let (id, node) = (self.layout.state.id, root.node);
        let Some(entry) = line.members.get(node).cloned() else { return false };
        let record = placement.machine(id).cloned();
        match placement.root().member(node) {
            Some(member) if member.machine == id && member.goal() != Goal::Leaving => {}
            // Without a leader, the list may be this machine's own, from before a rebuild.
            None if record.is_none() && line.leader.is_some() => {
                let goal = if entry.role == Role::Voter { Goal::Voter } else { Goal::Learner };
                placement.groups[0].members.push(Member::new(node, id, goal, Stage::Started));
            }
            _ => return false,
        }
        // A learner of a sharded root may exist only for the adoption, so `adopt` decides on it.
        let stays_learner =
            record.is_none() && policy.groups == 1 && self.keeps_learners(&line.members);
        // A replacement has a spare node id, and keeps the recorded role, which may have changed.
        let is_first =
            record.as_ref().is_none_or(|it| it.directory.is_none() && id == u32::from(node.0));
        let is_listed = self.layout.entry().is_some_and(|it| it.role == Role::Learner);
        let is_learner = entry.role == Role::Learner && (stays_learner || is_first && is_listed);
        placement.put_machine(Machine {
            id,
            is_learner: is_learner || record.as_ref().is_some_and(|it| it.is_learner),
            client: entry.client,
            peer: entry.peer,
            zone: base.zone.clone(),
            directory: Some(root.incarnation),
            policy: policy.clone(),
            capacity: self.processes.memory.limit().filter(|_| base.evict == EvictionPolicy::None),
            memory_max: base.memory_bytes_max,
            ..record.unwrap_or_default()
        });
        true
    }

    /// Returns false if `--voters` asks for more voters than an adopted group has.
    fn keeps_learners(&self, members: &MemberList) -> bool {
        self.layout.settings.policy.voters.is_none_or(|it| it as usize <= members.voters().count())
    }

    /// Describes a member that has run on this host before its adoption, and now runs nowhere.
    pub(super) fn forgotten_member(&mut self, connection: &Connection) -> Option<String> {
        let own = self.layout.first("advertise").filter(|_| self.is_adopting)?;
        let root =
            self.failures.check("list this host's members", connection.root.report_of(own))?;
        let (map, present) = (root.status.map, directory::groups(self.data()));
        let is_stopped = |address: &str| {
            let is_closed =
                |it: kvorum_client::Error| matches!(it.cause(), Cause::NoServer(Failure::Io(_)));
            let is_local = host_and_port(address).0 == host_and_port(own).0;
            is_local && connection.root.report_of(address).is_err_and(is_closed)
        };
        let groups = map.iter().flat_map(|map| &map.groups);
        let mut absent = groups.filter(|it| it.number != ROOT && !present.contains(&it.number));
        let problem = absent.find_map(|group| {
            let member = group.members.iter().find(|member| is_stopped(&member.client))?;
            let path = directory::of_group(self.data(), group.number);
            Some(format!(
                "node {} of group {} at {} is not running; move its data directory to {}",
                member.id,
                group.number,
                member.client,
                path.display()
            ))
        });
        self.is_adopting = problem.is_some();
        problem
    }

    /// Assigns to this machine a member that the operator or a restore has put into its directory,
    /// once the leader of that member confirms it.
    fn adopt(
        &mut self,
        connection: &Connection,
        placement: &mut Placement,
        number: u32,
    ) -> Option<()> {
        let (id, known) = (self.layout.state.id, placement.group(number).cloned());
        if known.as_ref().is_some_and(|it| it.members.is_empty() || it.on(id).is_some())
            || self.layout.state.forming.contains_key(&number)
            || !self.processes.is_ready(number)
        {
            return None;
        }
        let Identity { node, cluster, .. } = directory::identity(self.data(), number).ok()??;
        let first = &placement.machine(id)?.client;
        let [root, own] = [ROOT, number].map(|group| address_in_range(first, group));
        let action = format!("adopt the member of group {number}");
        let is_first = known.is_none() && self.layout.state.is_adopted;
        let mut group =
            known.unwrap_or(Group { number, cluster: Some(cluster.0), ..Group::default() });
        let root = connection.root.report_of(&root).map_err(|it| connection.root.error(it));
        let reports = root.and_then(|root| Ok((root, connection.report_at(&group, &[own])?)));
        let (root, (report, status)) = self.failures.check(&action, reports)?;
        let store = root.status.map.map(|map| (map.store, number));
        let role = report.members.get(node)?.role;
        if status.map.is_some_and(|it| store == Some((it.store, it.own)))
            && group.member(node).is_none()
        {
            let present = report.members.voters().count();
            if is_first && present != root.status.group.members.len().min(placement.voters()) {
                let voters = present.try_into().ok();
                group.default_voters = voters.filter(|it| *it != placement.default_voters);
            }
            let is_learner = role == Role::Learner && self.keeps_learners(&report.members);
            let goal = if is_learner { Goal::Learner } else { Goal::Voter };
            group.members.push(Member::new(node, id, goal, Stage::Started));
            placement.put_group(group);
            let mut own = directory::groups(self.data()).into_iter().chain([ROOT]);
            if own.all(|it| placement.group(it).is_some_and(|group| group.has_learner_on(id))) {
                placement.put_machine(Machine { is_learner, ..placement.machine(id)?.clone() });
            }
        } else {
            self.readiness.warn(self.foreign(number).to_string());
        }
        Some(())
    }
}
