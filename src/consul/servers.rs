//! Presents kvorum's members as the instances of the service `consul`. They are not stored.

use core::net::IpAddr;

use kvorum_protocol::Member;
use kvorum_state::consul::{Node, Service};

/// The name of the service.
pub(crate) const NAME: &str = "consul";

/// Stands for the peer port of a single node, which has none.
pub(crate) const SERVER_PORT: u16 = 8300;

/// Returns the name of a member's node.
pub(crate) fn node_name(member: &Member) -> String {
    format!("kvorum-{}", member.id)
}

/// Returns the records of a member. `own` is the address of a single node.
#[must_use]
pub fn describe(member: &Member, own: IpAddr) -> (Node, Service) {
    let host = member.client.rsplit_once(':').filter(|_| !member.peer.is_empty());
    let address = host.map_or(own.to_string(), |(host, _)| host.trim_matches(['[', ']']).into());
    let port = member.peer.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let service = Service {
        node: node_name(member),
        id: NAME.into(),
        name: NAME.into(),
        port: port.unwrap_or(SERVER_PORT).into(),
        passing_weight: 1,
        warning_weight: 1,
        ..Service::default()
    };
    (Node { name: node_name(member), address, is_agent: true, ..Node::default() }, service)
}
