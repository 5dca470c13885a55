//! The observed state of a store.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_core::conditions::{Condition, Conditions};
use kvorum_core::limits::HostLimits;
use kvorum_protocol::{LogIndex, MemberList, NodeId, Role};

use crate::record::{Group, Placement};

/// The reports of a store's groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The reports by group. A group without a responsive leader has none.
    pub reports: BTreeMap<u32, Report>,
    /// The reasons why the other groups have none.
    pub failures: BTreeMap<u32, String>,
    /// The groups in the root's slot map, including those that the operator runs by hand.
    pub joined: BTreeSet<u32>,
    /// The groups that have left the store.
    pub removed: BTreeSet<u32>,
    /// The groups that take part in an unfinished move of slots.
    pub moving: BTreeSet<u32>,
    /// How long the observer has found each unreachable machine in that state, in milliseconds.
    pub down_ms: BTreeMap<u32, u64>,
}

/// The report of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The cluster id.
    pub cluster: u64,
    /// The leader.
    pub leader: NodeId,
    /// The committed member list.
    pub members: MemberList,
    /// The index of that list.
    pub index: LogIndex,
    /// The members that respond to the leader, including itself.
    pub responsive: BTreeSet<NodeId>,
    /// Those of them that have caught up, and are fit.
    pub current: BTreeSet<NodeId>,
    /// The members that are unfit, or whose disk has recently stalled.
    pub stalled: BTreeSet<NodeId>,
    /// The conditions of the members that have any.
    pub conditions: BTreeMap<NodeId, Conditions>,
    /// The size of the data.
    pub bytes: u64,
    /// The figures for the other limits.
    pub space: SpaceReport,
}

/// The figures of a group for the limits of the disks and the floor.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SpaceReport {
    /// The size of the data, as the disk limit counts it.
    #[prost(uint64, tag = 1)]
    pub data_bytes: u64,
    /// The floor.
    #[prost(uint64, tag = 2)]
    pub floor_bytes: u64,
    /// Whether the leader has an eviction policy.
    #[prost(bool, tag = 3)]
    pub evicts: bool,
    /// The limits of each member's machine, by node.
    #[prost(btree_map = "uint32, message", tag = 4)]
    pub hosts: BTreeMap<u32, HostLimits>,
}

/// The fields of a [`Report`] that a leader appends to its reply to `SHARD STATUS`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Replication {
    /// The encoded [`Report::members`].
    #[prost(bytes, tag = 200)]
    pub members: Vec<u8>,
    /// [`Report::index`].
    #[prost(uint64, tag = 201)]
    pub index: u64,
    /// [`Report::responsive`].
    #[prost(uint32, repeated, tag = 202)]
    pub responsive: Vec<u32>,
    /// [`Report::current`].
    #[prost(uint32, repeated, tag = 203)]
    pub current: Vec<u32>,
    /// [`Report::stalled`].
    #[prost(uint32, repeated, tag = 204)]
    pub stalled: Vec<u32>,
    /// [`Report::conditions`].
    #[prost(btree_map = "uint32, uint64", tag = 205)]
    pub conditions: BTreeMap<u32, u64>,
    /// [`Report::space`].
    #[prost(message, required, tag = 206)]
    pub space: SpaceReport,
}

impl Report {
    /// Combines the parts of a reply. Returns `None` if it is not from a leader.
    #[must_use]
    pub fn new(status: &kvorum_protocol::shards::Status, more: &Replication) -> Option<Report> {
        let id = |id: &u32| u16::try_from(*id).ok().map(NodeId);
        let ids = |ids: &[u32]| ids.iter().filter_map(id).collect();
        Some(Report {
            cluster: status.group.cluster,
            leader: id(&status.group.leader)?,
            members: MemberList::decode(&more.members).ok()?,
            index: LogIndex(more.index),
            responsive: ids(&more.responsive),
            current: ids(&more.current),
            stalled: ids(&more.stalled),
            conditions: more
                .conditions
                .iter()
                .filter_map(|(node, bits)| Some((id(node)?, Conditions(*bits))))
                .collect(),
            // The bound keeps sums from overflowing, whatever a server reports.
            bytes: status.memory_bytes.min(1 << 48),
            space: more.space.clone(),
        })
    }

    /// Whether a node is a voter.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.members.get(id).is_some_and(|member| member.role == Role::Voter)
    }

    /// Counts the voters other than `id` that have caught up.
    pub(crate) fn current_voters_without(&self, id: NodeId) -> usize {
        self.members.voters().filter(|it| it.id != id && self.current.contains(&it.id)).count()
    }

    /// Whether the other voters can commit once a voter has left.
    pub(crate) fn has_majority_without(&self, id: NodeId) -> bool {
        // A member whose value files are full still commits, and a larger machine is its way out.
        let only_lacks_space = |id| {
            let unfit = self.conditions_of(id).iter().filter(|it| !it.row().is_fit);
            self.responsive.contains(&id) && unfit.eq([Condition::ValueDiskFull])
        };
        let others = || self.members.voters().map(|it| it.id).filter(|it| *it != id);
        let committing = others().filter(|id| self.current.contains(id) || only_lacks_space(*id));
        committing.count() > others().count() / 2
    }

    pub(crate) fn conditions_of(&self, id: NodeId) -> Conditions {
        self.conditions.get(&id).copied().unwrap_or_default()
    }

    /// Yields the members that no machine runs.
    pub(crate) fn strangers(
        &self,
        group: &Group,
    ) -> impl Iterator<Item = &kvorum_protocol::Member> {
        self.members.members().iter().filter(|member| group.member(member.id).is_none())
    }
}

/// Whether a condition keeps a member unfit until the operator acts.
pub(crate) fn is_fault(condition: Condition) -> bool {
    use Condition::{Behind, Leaving, NoData, NoLeader};
    // A member that responds to a leader is about to withdraw its report that it has none.
    !condition.row().is_fit && !matches!(condition, NoData | Behind | NoLeader | Leaving)
}

impl Survey {
    /// Returns the machines that have a responsive member.
    #[must_use]
    pub fn reachable(&self, placement: &Placement) -> BTreeSet<u32> {
        let members = self.groups(placement).flat_map(|(group, report)| {
            group.members.iter().filter(|member| report.responsive.contains(&member.id()))
        });
        members.map(|member| member.machine).collect()
    }

    /// Returns the reachable machines whose secret is not the most common one. The controller
    /// cannot change the groups that they lead.
    #[must_use]
    pub fn with_other_secret(&self, placement: &Placement) -> Vec<u32> {
        let (root, mut machines) = (placement.root(), BTreeMap::<u32, Vec<u32>>::new());
        let Some(report) = self.reports.get(&root.number) else { return Vec::new() };
        for member in root.members.iter().filter(|it| report.responsive.contains(&it.id())) {
            let hash = report.space.hosts.get(&member.node).and_then(|host| host.secret_hash);
            hash.inspect(|hash| machines.entry(*hash).or_default().push(member.machine));
        }
        let mut machines = Vec::from_iter(machines.into_values());
        machines
            .sort_by_key(|ids| (ids.len(), self.leader(root).is_some_and(|it| ids.contains(&it))));
        machines.pop();
        machines.concat()
    }

    /// Returns the conditions of all members on a machine.
    #[must_use]
    pub fn conditions(&self, placement: &Placement, machine: u32) -> Conditions {
        let sets = self.groups(placement).filter(|(_, report)| !report.conditions.is_empty());
        let sets =
            sets.filter_map(|(group, report)| Some(report.conditions_of(group.on(machine)?.id())));
        Conditions(sets.fold(0, |all, set| all | set.0))
    }

    /// Yields the groups that have a report.
    pub fn groups<'a>(
        &'a self,
        placement: &'a Placement,
    ) -> impl Iterator<Item = (&'a Group, &'a Report)> {
        placement.groups.iter().filter_map(|group| Some((group, self.reports.get(&group.number)?)))
    }

    /// Whether every group that has members has a report.
    #[must_use]
    pub fn covers(&self, placement: &Placement) -> bool {
        let mut groups = placement.groups.iter().filter(|group| !group.members.is_empty());
        groups.all(|group| self.reports.contains_key(&group.number))
    }

    /// Returns the machine of a group's leader.
    #[must_use]
    pub fn leader(&self, group: &Group) -> Option<u32> {
        Some(group.member(self.reports.get(&group.number)?.leader)?.machine)
    }

    /// Returns the size of a group's data, or 0 without a report.
    #[must_use]
    pub fn bytes(&self, group: &Group) -> u64 {
        self.reports.get(&group.number).map_or(0, |report| report.bytes)
    }

    /// Returns the report of a group that may be changed, because machines run all its voters.
    pub(crate) fn managed(&self, group: &Group) -> Option<&Report> {
        let report = self.reports.get(&group.number)?;
        report.strangers(group).all(|member| member.role != Role::Voter).then_some(report)
    }
}
