//! The record that the root stores.

use std::fmt;

use kvorum_protocol::shards::{GROUPS_MAX, ROOT};
use kvorum_protocol::{NodeId, Role};

/// Above this many machines, the root gives its slots to the other groups, because it replicates
/// each of its writes to every machine.
const MACHINES_WITH_ROOT_SLOTS_MAX: usize = 8;

/// The machines of a store, and their members.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Placement {
    /// A random number that identifies the store.
    #[prost(uint64, tag = 1)]
    pub id: u64,
    /// Counts the changes.
    #[prost(uint64, tag = 2)]
    pub version: u64,
    /// The policy in effect; `None` until the first machines agree on one.
    #[prost(message, optional, tag = 3)]
    pub policy: Option<Policy>,
    /// The number of voters if the policy has none.
    #[prost(uint32, tag = 4)]
    pub default_voters: u32,
    /// The machines, by id.
    #[prost(message, repeated, tag = 5)]
    pub machines: Vec<Machine>,
    /// The ids of the removed machines.
    #[prost(uint32, repeated, tag = 6)]
    pub removed: Vec<u32>,
    /// The groups, by number. The first is the root.
    #[prost(message, repeated, tag = 7)]
    pub groups: Vec<Group>,
    /// The failure that the controller keeps retrying, if any.
    #[prost(string, optional, tag = 8)]
    pub problem: Option<String>,
}

/// The settings that all machines share. A change takes effect once the machines agree on it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Policy {
    /// The highest group number.
    #[prost(uint32, tag = 1)]
    pub groups: u32,
    /// The number of voters in each group.
    #[prost(uint32, optional, tag = 2)]
    pub voters: Option<u32>,
    /// The preferred zone for leaders.
    #[prost(string, optional, tag = 3)]
    pub leader_zone: Option<String>,
    /// The time after which the members of an unreachable machine are replaced.
    #[prost(uint64, optional, tag = 4)]
    pub repair_after_ms: Option<u64>,
    /// Whether the machines should have equally many leaders.
    #[prost(bool, tag = 5)]
    pub spreads_leaders: bool,
}

/// A machine.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Machine {
    /// Its `--id`.
    #[prost(uint32, tag = 1)]
    pub id: u32,
    /// The client address of its root member, where its range of client ports starts.
    #[prost(string, tag = 2)]
    pub client: String,
    /// The start of its range of peer ports. Empty if no other machine can join it.
    #[prost(string, tag = 3)]
    pub peer: String,
    /// Its zone. The machines without one count as one zone.
    #[prost(string, optional, tag = 4)]
    pub zone: Option<String>,
    /// Its state.
    #[prost(enumeration = "State", tag = 5)]
    pub state: i32,
    /// The incarnation of its root member's data directory; `None` until it has registered.
    #[prost(uint64, optional, tag = 6)]
    pub directory: Option<u64>,
    /// The policy in its settings.
    #[prost(message, required, tag = 7)]
    pub policy: Policy,
    /// The most bytes that its members can hold without refusing writes.
    #[prost(uint64, optional, tag = 8)]
    pub capacity: Option<u64>,
    /// The machine for whose start the members of this leaving machine wait.
    #[prost(uint32, optional, tag = 9)]
    pub successor: Option<u32>,
    /// A random number of the machine that has claimed this record; `None` until one has.
    #[prost(uint64, optional, tag = 10)]
    pub token: Option<u64>,
    /// The `--memory-max` with which it has started.
    #[prost(uint64, optional, tag = 11)]
    pub memory_max: Option<u64>,
    /// Whether it is an asynchronous replica: it has a learner of every group, and gets no voters.
    #[prost(bool, tag = 12)]
    pub is_learner: bool,
    /// Its former members that a rebuild has removed.
    #[prost(message, repeated, tag = 13)]
    pub set_aside: Vec<SetAside>,
}

/// The data of a member that a rebuild has removed. It may have the only copy of some writes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SetAside {
    /// Its group.
    #[prost(uint32, tag = 1)]
    pub group: u32,
    /// Its directory on its machine.
    #[prost(string, tag = 2)]
    pub path: String,
    /// The space that it takes.
    #[prost(uint64, tag = 3)]
    pub bytes: u64,
    /// Whether the operator has asked the machine to delete it.
    #[prost(bool, tag = 4)]
    pub is_discarded: bool,
}

/// The state of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum State {
    /// It takes members and leaders.
    Active = 0,
    /// It keeps its members, but takes no leaders and no new members.
    Drained = 1,
    /// Self-repair replaces its members. It becomes active when it returns.
    Lost = 2,
    /// Its members are replaced, and it is then removed.
    Leaving = 3,
}

/// A group whose members the machines run.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Group {
    /// Its number in the store.
    #[prost(uint32, tag = 1)]
    pub number: u32,
    /// The version of the placement at its creation. Distinguishes two attempts to form a group.
    #[prost(uint64, tag = 2)]
    pub created: u64,
    /// Its cluster id, once it has its voters. Until then it is not in the store and has no data.
    #[prost(uint64, optional, tag = 3)]
    pub cluster: Option<u64>,
    /// Whether it has yet to receive its first slots.
    #[prost(bool, tag = 4)]
    pub is_new: bool,
    /// Its members; none if `kvorum shard` has removed or abandoned it.
    #[prost(message, repeated, tag = 5)]
    pub members: Vec<Member>,
    /// The number of voters with which it was adopted, unless that is the store's default.
    #[prost(uint32, optional, tag = 6)]
    pub default_voters: Option<u32>,
}

/// The assignment of a member to a machine.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Member {
    /// Its node id.
    #[prost(uint32, tag = 1)]
    pub node: u32,
    /// Its machine.
    #[prost(uint32, tag = 2)]
    pub machine: u32,
    /// The role that it should have.
    #[prost(enumeration = "Goal", tag = 3)]
    pub goal: i32,
    /// How far it has come.
    #[prost(enumeration = "Stage", tag = 4)]
    pub stage: i32,
    /// The machine whose voter it replaces once it is a voter itself.
    #[prost(uint32, optional, tag = 5)]
    pub replaces: Option<u32>,
}

/// The role that a member should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Goal {
    /// A voter.
    Voter = 0,
    /// A learner. Outside the root, only a request or a demoted voter causes its promotion.
    Learner = 1,
    /// None.
    Leaving = 2,
}

/// How far a member has come. It determines how a machine starts a member that has no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Stage {
    /// It is not in the member list yet, and waits.
    Planned = 0,
    /// It starts its group as the only voter.
    Founding = 1,
    /// It is in the member list, and joins its group.
    Added = 2,
    /// It has had data, so it must never start without that data.
    Started = 3,
}

/// Returns the address of a group in the range that starts at `first`.
#[must_use]
pub fn address_in_range(first: &str, group: u32) -> String {
    match split(first) {
        Some((host, port)) => format!("{host}:{}", port + group - ROOT),
        None => first.to_owned(),
    }
}

/// Describes the first conflict among port ranges, each given by its first address and its length.
#[must_use]
pub fn overlap(ranges: &[(&str, u32)]) -> Option<String> {
    let ranges = ranges.iter().filter_map(|(first, count)| Some((split(first)?, *count)));
    let ranges: Vec<_> = ranges.filter(|((_, port), _)| *port != 0).collect();
    let is_wildcard = |host| ["0.0.0.0", "[::]"].contains(&host);
    ranges.iter().enumerate().find_map(|(at, &((host, port), count))| {
        let last = port + count - 1;
        let range = format!("the port range {host}:{port} to {last}");
        if last > u16::MAX.into() {
            return Some(format!("{range} exceeds 65535; choose a lower port"));
        }
        let (_, ((other, start), _)) = ranges.iter().enumerate().find(|(other_at, (it, _))| {
            let shares_host = it.0 == host || is_wildcard(it.0) || is_wildcard(host);
            *other_at != at && shares_host && (port..=last).contains(&it.1)
        })?;
        Some(format!("{range} contains {other}:{start}; leave one port for each group"))
    })
}

fn split(address: &str) -> Option<(&str, u32)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse::<u16>().ok()?.into()))
}

impl Placement {
    /// Creates the placement of a root without machines.
    #[must_use]
    pub fn new(id: u64, cluster: u64, default_voters: u32) -> Placement {
        let root = Group { number: ROOT, cluster: Some(cluster), ..Group::default() };
        Placement { id, default_voters, groups: vec![root], ..Placement::default() }
    }

    /// Whether a decoded placement is in order. All other functions rely on this.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_number = |number: u32| (1..=GROUPS_MAX).contains(&(number as usize));
        let is_id = |id: u32| (1..=u16::MAX.into()).contains(&id);
        let is_member = |it: &Member| is_id(it.node) && self.machine(it.machine).is_some();
        let is_group = |group: &Group| {
            group.members.iter().enumerate().all(|(at, it)| {
                let differs = |other: &Member| other.node != it.node && other.machine != it.machine;
                is_member(it)
                    && group.members[..at].iter().all(differs)
                    && (it.goal() == Goal::Voter || it.replaces.is_none())
            })
        };
        let mut policies = self.machines.iter().map(|it| &it.policy).chain(&self.policy);
        self.machines.is_sorted_by(|one, next| one.id < next.id)
            && self.machines.iter().all(|it| is_id(it.id))
            && self.groups.first().is_some_and(|it| it.number == ROOT)
            && self.groups.is_sorted_by(|one, next| one.number < next.number)
            && self.groups.iter().all(|it| is_number(it.number) && is_group(it))
            && policies.all(|it| is_number(it.groups) && it.voters != Some(0))
            && self.groups.iter().all(|it| it.default_voters != Some(0))
            && self.default_voters > 0
            && self.version < u64::MAX
    }

    /// Returns the root.
    #[must_use]
    pub fn root(&self) -> &Group {
        &self.groups[0]
    }

    /// Returns the group with a number.
    #[must_use]
    pub fn group(&self, number: u32) -> Option<&Group> {
        self.groups.iter().find(|group| group.number == number)
    }

    /// Returns the machine with an id.
    #[must_use]
    pub fn machine(&self, id: u32) -> Option<&Machine> {
        self.machines.binary_search_by_key(&id, |it| it.id).ok().map(|at| &self.machines[at])
    }

    /// Returns the machine of one of this placement's members.
    #[must_use]
    pub fn host(&self, member: &Member) -> &Machine {
        self.machine(member.machine).expect("every member has a machine")
    }

    /// Returns the position that a machine has, or would have, among the machines.
    pub(crate) fn position(&self, id: u32) -> usize {
        self.machines.partition_point(|it| it.id < id)
    }

    /// Adds a machine, or replaces the one with its id.
    pub fn put_machine(&mut self, machine: Machine) {
        self.machines.retain(|it| it.id != machine.id);
        self.machines.insert(self.position(machine.id), machine);
    }

    /// Adds a group, or replaces the one with its number.
    pub fn put_group(&mut self, group: Group) {
        self.groups.retain(|it| it.number != group.number);
        self.groups.insert(self.groups.partition_point(|it| it.number < group.number), group);
    }

    /// Yields the members on a machine, with their groups.
    pub fn members_on(&self, machine: u32) -> impl Iterator<Item = (&Group, &Member)> {
        self.groups.iter().filter_map(move |group| Some((group, group.on(machine)?)))
    }

    /// Returns the client addresses of the members of a group that may be running.
    #[must_use]
    pub fn addresses(&self, group: &Group) -> Vec<String> {
        let members = group.members.iter();
        let running = members.filter(|it| matches!(it.stage(), Stage::Founding | Stage::Started));
        running.map(|it| address_in_range(&self.host(it).client, group.number)).collect()
    }

    /// Returns the number of voters that a group should have.
    #[must_use]
    pub fn voters_of(&self, group: &Group) -> usize {
        let set = self.policy.as_ref().and_then(|it| it.voters);
        set.or(group.default_voters).unwrap_or(self.default_voters) as usize
    }

    /// Returns that number for the root and for new groups.
    #[must_use]
    pub fn voters(&self) -> usize {
        self.voters_of(self.root())
    }

    /// Whether all groups exist and have received their slots.
    #[must_use]
    pub fn is_formed(&self) -> bool {
        self.policy.is_some() && !self.groups.iter().any(|group| group.is_new)
    }

    /// Whether the root should own no slots.
    #[must_use]
    pub fn spares_root(&self) -> bool {
        self.machines.len() > MACHINES_WITH_ROOT_SLOTS_MAX
            && self.groups[1..].iter().any(|group| !group.members.is_empty())
    }
}

impl Policy {
    /// Returns the name and the value of each setting.
    pub(crate) fn settings(&self) -> [(&'static str, Option<String>); 5] {
        [
            ("groups", Some(self.groups.to_string())),
            ("voters", self.voters.map(|it| it.to_string())),
            ("leader-zone", self.leader_zone.clone()),
            ("repair-after", self.repair_after_ms.map(|ms| format!("{ms}ms"))),
            ("spread-leaders", Some(self.spreads_leaders.to_string())),
        ]
    }
}

impl Machine {
    /// Returns the member list entry of a node of a group on this machine.
    #[must_use]
    pub fn entry(&self, group: u32, id: NodeId, role: Role) -> kvorum_protocol::Member {
        let [client, peer] = [&self.client, &self.peer].map(|it| address_in_range(it, group));
        kvorum_protocol::Member { id, role, client, peer }
    }

    /// Whether its members must move to other machines.
    pub(crate) fn is_vacating(&self) -> bool {
        matches!(self.state(), State::Lost | State::Leaving)
    }

    /// Whether it may get further voters.
    pub(crate) fn takes_voters(&self) -> bool {
        self.state() == State::Active && !self.is_learner
    }

    /// Whether it has registered, and keeps its members.
    #[must_use]
    pub fn is_in_service(&self) -> bool {
        self.directory.is_some() && !self.is_vacating()
    }

    /// Whether it is in service, and not only for learners.
    #[must_use]
    pub fn can_host_voters(&self) -> bool {
        self.is_in_service() && !self.is_learner
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            State::Active => "active",
            State::Drained => "drained",
            State::Lost => "lost",
            State::Leaving => "leaving",
        })
    }
}

impl Group {
    /// Returns its member on a machine.
    #[must_use]
    pub fn on(&self, machine: u32) -> Option<&Member> {
        self.members.iter().find(|member| member.machine == machine)
    }

    /// Whether its member on a machine should be a learner.
    #[must_use]
    pub fn has_learner_on(&self, machine: u32) -> bool {
        self.on(machine).is_some_and(|member| member.goal() == Goal::Learner)
    }

    /// Returns its member with a node id.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id() == id)
    }

    /// Yields the members that are its voters once the current changes have ended.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        let is_replaced = |id| self.members.iter().any(|it| it.replaces == Some(id));
        self.members.iter().filter(move |it| it.goal() == Goal::Voter && !is_replaced(it.machine))
    }

    /// Changes the goal of the member on a machine, unless it is leaving.
    pub(crate) fn set_goal(&mut self, machine: u32, goal: Goal, replaces: Option<u32>) {
        let members = self.members.iter_mut();
        for member in members.filter(|it| it.machine == machine && it.goal() != Goal::Leaving) {
            member.goal = goal.into();
            member.replaces = replaces;
        }
    }

    /// Discards the voter on a machine, or makes it a learner if the machine should have one.
    pub(crate) fn release(&mut self, machines: &[Machine], machine: u32) {
        let is_for_learners = |it: &Machine| it.id == machine && it.is_learner && !it.is_vacating();
        let stays = self.number == ROOT || machines.iter().any(is_for_learners);
        self.set_goal(machine, if stays { Goal::Learner } else { Goal::Leaving }, None);
    }
}

impl Member {
    /// Creates a member that replaces no other.
    #[must_use]
    pub fn new(id: NodeId, machine: u32, goal: Goal, stage: Stage) -> Member {
        let (goal, stage) = (goal.into(), stage.into());
        Member { node: id.0.into(), machine, goal, stage, replaces: None }
    }

    /// Returns its node id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        NodeId(self.node.try_into().expect("a valid placement has 16-bit node ids"))
    }
}
