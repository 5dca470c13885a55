//! The members and their addresses, for a connection in a given mode.

use kvorum_commands::{MemberFacts, Mode, Topology};
use kvorum_core::Node;
use kvorum_core::shards::Trust;
use kvorum_protocol::NodeId;
use kvorum_protocol::shards::{Group, Map};

use super::{Addresses, Directory};
use crate::config::is_wildcard;

/// Returns a member's client address.
pub fn client_address<'t>(directory: Directory<'t>, id: NodeId) -> Option<&'t str> {
    // Use the actual port, which a single node's member list lacks.
    if id == directory.node.config().id {
        return Some(directory.address);
    }
    directory.node.members().get(id).map(|member| member.client.as_str())
}

/// Returns the address of a member's cluster port, if it is known to have one.
pub fn cluster_address<'t>(directory: Directory<'t>, member: NodeId) -> Option<&'t str> {
    Addresses::of(directory, member).cluster
}

/// Returns the address to which a cluster port redirects. `None` means that this node serves the
/// request: as the leader, or by forwarding it during an election or to a leader without that port.
#[inline]
pub fn cluster_master<'t>(directory: Directory<'t>) -> Option<&'t str> {
    let leader = directory.node.leader().filter(|leader| *leader != directory.node.config().id)?;
    directory.node.members().get(leader).and_then(|_| cluster_address(directory, leader))
}

/// Returns the members that have a port for the data commands of `mode`.
pub fn topology(directory: Directory<'_>, mode: Mode) -> Topology {
    let config = directory.node.config();
    let leader = directory.node.leader().or(directory.discovery.last_leader);
    let master = leader.and_then(|leader| member(directory, mode, leader));
    let master =
        master.or_else(|| member(directory, mode, config.id)).expect("this node has the port");
    let others = directory.node.members().members().iter().filter(|other| other.id != master.id);
    Topology {
        name: directory.config.sentinel_name.clone(),
        replicas: others.filter_map(|other| member(directory, mode, other.id)).collect(),
        master,
        election_timeout_ms: directory.config.election_timeout_ms,
        map: (mode == Mode::Cluster).then(|| trusted_map(directory.node)).flatten(),
        is_suspended: directory.node.suspension().is_some(),
    }
}

/// Returns the map without the members that do not respond at their addresses.
fn trusted_map(node: &Node) -> Option<Map> {
    let mut map = node.store().slots.record()?.map.clone();
    for Group { number, members, .. } in &mut map.groups {
        members.retain(|member| node.trust(*number, &member.client) == Trust::Member);
    }
    Some(map)
}

/// Returns `address` with the host of `other`.
pub fn on_host_of(address: &str, other: &str) -> String {
    match (address.rsplit_once(':'), other.rsplit_once(':')) {
        (Some((_, port)), Some((host, _))) => format!("{host}:{port}"),
        _ => address.to_owned(),
    }
}

fn member(directory: Directory<'_>, mode: Mode, id: NodeId) -> Option<MemberFacts> {
    let client = client_address(directory, id)?;
    let (address, sentinel) = match mode {
        Mode::Standalone => (client, Some(client)),
        Mode::Cluster => (cluster_address(directory, id)?, None),
        Mode::Sentinel => (client, Addresses::of(directory, id).sentinel),
    };
    // Only a single node has a wildcard, and its client address follows the connection.
    let address = if is_wildcard(address) { on_host_of(address, client) } else { address.into() };
    let is_connected = directory.peers.is_some_and(|peers| peers.is_connected(id));
    Some(MemberFacts {
        id,
        address,
        sentinel_address: sentinel
            .filter(|_| directory.node.raft().voters().contains(&id))
            .map(str::to_owned),
        is_reachable: id == directory.node.config().id || is_connected,
    })
}
