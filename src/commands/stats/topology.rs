//! The members of the cluster as `SENTINEL` and `CLUSTER` report them.

use kvorum_protocol::shards::{Group, GroupMember, Map, ROOT};
use kvorum_protocol::types::{ClusterId, NodeId};

use crate::command_error::host_and_port;

/// The members that a client can reach in its connection's mode.
#[derive(Clone, Debug)]
pub struct Topology {
    /// The master name for Sentinel clients.
    pub name: String,
    /// The leader, or else the last one. This node if neither has a known address.
    pub master: MemberFacts,
    /// The other members, in the order of their ids.
    pub replicas: Vec<MemberFacts>,
    /// The election timeout, in milliseconds.
    pub election_timeout_ms: u64,
    /// The other groups and the owners of the slots, for a cluster port of a sharded store.
    pub map: Option<Map>,
    /// Whether this node serves no slot, because its group is empty, restored or outdated.
    pub is_suspended: bool,
}

/// One member.
#[derive(Clone, Debug)]
pub struct MemberFacts {
    /// Its node id.
    pub id: NodeId,
    /// Its cluster port for a connection in cluster mode, otherwise its client port.
    pub address: String,
    /// Its Sentinel port for a connection in Sentinel mode, otherwise its client port. `None` for
    /// a learner, and for a voter without such a port.
    pub sentinel_address: Option<String>,
    /// Whether it is this node, or this node has a connection to it.
    pub is_reachable: bool,
}

impl Topology {
    /// Returns the master, then the replicas.
    pub(crate) fn members(&self) -> impl Iterator<Item = &MemberFacts> {
        std::iter::once(&self.master).chain(&self.replicas)
    }
}

impl MemberFacts {
    pub(crate) fn host_and_port(&self) -> (&str, u16) {
        host_and_port(&self.address)
    }
}

/// Returns the member of another group that cluster clients treat as its master: the leader, or
/// else a member with a cluster port, which forwards to the leader.
#[must_use]
pub(crate) fn cluster_master_of(group: &Group) -> Option<&GroupMember> {
    let members = group.members.iter().filter(|member| member.cluster.is_some());
    members.min_by_key(|member| (member.id != group.leader, !member.is_reachable))
}

/// Returns a member's id in Redis's format of 40 hexadecimal digits. It survives restarts.
pub(crate) fn redis_id(cluster: ClusterId, member: NodeId) -> String {
    redis_id_in(ROOT, cluster.0, member.0.into())
}

/// Like [`redis_id`], for a member of any group. Two groups may have the same cluster id.
pub(crate) fn redis_id_in(group: u32, cluster: u64, member: u32) -> String {
    format!("{:04x}{:020x}{cluster:016x}", member & 0xffff, group.saturating_sub(ROOT))
}
