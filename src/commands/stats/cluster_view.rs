//! The store as a Redis Cluster: each group is a shard, whose leader is the master and whose other
//! members are replicas. The node's own group comes from its present view, and the others from the
//! map.

use std::ops::RangeInclusive;

use kvorum_protocol::shards::{Group, GroupMember, ROOT, SLOTS};

use super::facts::Facts;
use super::topology::{cluster_master_of, redis_id_in};

/// A member that has a cluster port.
pub(crate) struct ClusterNode {
    pub(crate) id: String,
    pub(crate) address: String,
    pub(crate) is_reachable: bool,
}

/// A group that has a cluster port.
pub(crate) struct Shard {
    /// The master, then the replicas.
    pub(crate) nodes: Vec<ClusterNode>,
    /// The leader's term.
    pub(crate) epoch: u64,
    /// The commit index, or 0 for another group.
    pub(crate) offset: u64,
}

/// All shards and their slots.
pub(crate) struct ClusterView {
    /// The id of this node.
    pub(crate) my_id: String,
    /// The shards, in the order of their group numbers.
    pub(crate) shards: Vec<Shard>,
    /// All slots in ascending order, each range with the position of its shard.
    pub(crate) ranges: Vec<(RangeInclusive<u16>, usize)>,
    /// Whether this node serves no slot.
    pub(crate) is_suspended: bool,
}

impl ClusterView {
    pub(crate) fn new(facts: &Facts<'_>) -> ClusterView {
        let (topology, cluster) = ((facts.topology)(), &facts.cluster);
        let own = topology.map.as_ref().map_or(ROOT, |map| map.own);
        let id = |member: u16| redis_id_in(own, cluster.cluster_id.0, member.into());
        let nodes = topology.members().map(|member| ClusterNode {
            id: id(member.id.0),
            address: member.address.clone(),
            is_reachable: member.is_reachable,
        });
        let shard =
            Shard { nodes: nodes.collect(), epoch: cluster.term.0, offset: cluster.commit.0 };
        let others = topology.map.iter().flat_map(|map| &map.groups).filter(|it| it.number != own);
        let others = others.filter_map(|group| Some((group.number, Shard::of(group)?)));
        let mut shards: Vec<_> = others.collect();
        let own_position = shards.partition_point(|(number, _)| *number < own);
        shards.insert(own_position, (own, shard));

        let mut ranges: Vec<(RangeInclusive<u16>, usize)> = Vec::new();
        for claim in topology.map.iter().flat_map(|map| &map.claims) {
            let slot = |slot| u16::try_from(slot).unwrap_or(SLOTS - 1);
            // Clients refuse a map with gaps, so the slots of a group without a cluster port count
            // as this group's. A request for them gets CLUSTERDOWN.
            let found = shards.binary_search_by_key(&claim.group, |(number, _)| *number);
            let position = found.unwrap_or(own_position);
            match ranges.last_mut().filter(|(_, last)| *last == position) {
                Some((range, _)) => *range = *range.start()..=slot(claim.last),
                None => ranges.push((slot(claim.first)..=slot(claim.last), position)),
            }
        }
        if ranges.is_empty() {
            ranges.push((0..=SLOTS - 1, own_position));
        }
        let shards = shards.into_iter().map(|(_, shard)| shard).collect();
        ClusterView {
            my_id: id(cluster.node_id.0),
            shards,
            ranges,
            is_suspended: topology.is_suspended,
        }
    }

    /// Returns the slots of the shard at a position.
    pub(crate) fn slots_of(&self, shard: usize) -> impl Iterator<Item = &RangeInclusive<u16>> {
        self.ranges.iter().filter(move |(_, owner)| *owner == shard).map(|(range, _)| range)
    }
}

impl Shard {
    fn of(group: &Group) -> Option<Shard> {
        let master = cluster_master_of(group)?;
        let node = |member: &GroupMember| {
            Some(ClusterNode {
                id: redis_id_in(group.number, group.cluster, member.id),
                address: member.cluster.clone()?,
                is_reachable: member.is_reachable,
            })
        };
        let replicas = group.members.iter().filter(|member| member.id != master.id);
        let nodes = std::iter::once(master).chain(replicas).filter_map(node).collect();
        Some(Shard { nodes, epoch: group.term, offset: 0 })
    }
}
