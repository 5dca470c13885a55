//! The members and their addresses, for a connection in a given mode.

use kvorum_commands::{MemberFacts, Mode, Topology};
use kvorum_protocol::NodeId;

use super::Addresses;
use crate::config::is_wildcard;
use crate::request::Turn;
use crate::shards::trusted_map;
use crate::stats::client_address;

/// Returns the address of a member's cluster port, if it is known to have one.
pub fn cluster_address<'t>(turn: &'t Turn<'_>, member: NodeId) -> Option<&'t str> {
    Addresses::of(turn, member).cluster
}

/// Returns the address to which a cluster port redirects. `None` means that this node serves the
/// request: as the leader, or by forwarding it during an election or to a leader without that port.
#[inline]
pub fn cluster_master<'t>(turn: &'t Turn<'_>) -> Option<&'t str> {
    let leader = turn.node.leader().filter(|leader| *leader != turn.node.config().id)?;
    turn.node.members().get(leader).and_then(|_| cluster_address(turn, leader))
}

/// Returns the members that have a port for the data commands of `mode`.
pub fn topology(turn: &Turn<'_>, mode: Mode) -> Topology {
    let config = turn.node.config();
    let leader = turn.node.leader().or(turn.server.discovery.last_leader);
    let master = leader.and_then(|leader| member(turn, mode, leader));
    let master = master.or_else(|| member(turn, mode, config.id)).expect("this node has the port");
    let others = turn.node.members().members().iter().filter(|other| other.id != master.id);
    Topology {
        name: turn.server.config.sentinel_name.clone(),
        replicas: others.filter_map(|other| member(turn, mode, other.id)).collect(),
        master,
        election_timeout_ms: turn.server.config.election_timeout_ms,
        map: (mode == Mode::Cluster).then(|| trusted_map(turn.node)).flatten(),
        is_suspended: turn.node.suspension().is_some(),
    }
}

/// Returns `address` with the host of `other`.
pub fn on_host_of(address: &str, other: &str) -> String {
    match (address.rsplit_once(':'), other.rsplit_once(':')) {
        (Some((_, port)), Some((host, _))) => format!("{host}:{port}"),
        _ => address.to_owned(),
    }
}

fn member(turn: &Turn<'_>, mode: Mode, id: NodeId) -> Option<MemberFacts> {
    let client = client_address(turn, id)?;
    let (address, sentinel) = match mode {
        Mode::Standalone => (client, Some(client)),
        Mode::Cluster => (cluster_address(turn, id)?, None),
        Mode::Sentinel => (client, Addresses::of(turn, id).sentinel),
    };
    // Only a single node has a wildcard, and its client address follows the connection.
    let address = if is_wildcard(address) { on_host_of(address, client) } else { address.into() };
    let is_connected = turn.peers.is_some_and(|peers| peers.is_connected(id));
    Some(MemberFacts {
        id,
        address,
        sentinel_address: sentinel.filter(|_| turn.node.voters().contains(&id)).map(str::to_owned),
        is_reachable: id == turn.node.config().id || is_connected,
    })
}
