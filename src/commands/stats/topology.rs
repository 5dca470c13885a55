//! The members of the cluster as `SENTINEL` and `CLUSTER` report them.

use kvorum_protocol::types::{ClusterId, NodeId};

use crate::admin::replication::host_and_port;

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

/// Returns a member's id in Redis's format of 40 hexadecimal digits. It survives restarts.
pub(crate) fn redis_id(cluster: ClusterId, member: NodeId) -> String {
    format!("{:04x}{:036x}", member.0, cluster.0)
}
