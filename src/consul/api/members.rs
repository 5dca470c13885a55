//! Describes kvorum's members as Consul's servers, and the client's machine as its agent.

use core::net::SocketAddr;

use kvorum_protocol::{Member, Role};
use serde_json::{Value, json};

use super::uuid;
use crate::action::Context;
use crate::response::{Checked, Response};

/// The release of Consul whose API is served. Clients select features by it.
const VERSION: &str = "1.7.3";

/// Stands for the peer port of a single node, which has none.
const SERVER_PORT: u16 = 8300;

fn name(member: &Member) -> String {
    format!("kvorum-{}", member.id)
}

fn address(context: &Context<'_>, member: &Member) -> String {
    match member.peer.as_str() {
        "" => SocketAddr::new(context.settings.address, SERVER_PORT).to_string(),
        peer => peer.to_owned(),
    }
}

fn describe(context: &Context<'_>, name: &str, address: &str, role: &str) -> Value {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let build = format!("{VERSION}:kvorum");
    json!({
        "Name": name,
        "Addr": host.trim_matches(['[', ']']),
        "Port": port.parse::<u16>().unwrap_or(0),
        "Status": 1,
        "Tags": { "role": role, "dc": context.settings.datacenter, "build": build, "vsn": "2" },
    })
}

pub fn own(context: &Context<'_>) -> Checked {
    let node = context.node();
    let member = describe(context, &node, &format!("{}:0", context.caller), "node");
    let config = json!({
        "Datacenter": context.settings.datacenter,
        "NodeName": node,
        "NodeID": "",
        "Revision": concat!("kvorum-", env!("CARGO_PKG_VERSION")),
        "Server": false,
        "Version": VERSION,
    });
    Ok(Response::json(json!({
        "Config": config, "Member": member, "DebugConfig": {}, "Meta": {}, "Stats": {},
    })))
}

pub fn list(context: &Context<'_>) -> Checked {
    let members = context.members.members().iter();
    Ok(Response::json(
        members
            .map(|it| describe(context, &name(it), &address(context, it), "consul"))
            .collect::<Value>(),
    ))
}

pub fn leader(context: &Context<'_>) -> Checked {
    let leader = context.leader.and_then(|leader| context.members.get(leader));
    Ok(Response::json(leader.map(|it| address(context, it)).unwrap_or_default()))
}

pub fn peers(context: &Context<'_>) -> Checked {
    let voters = context.members.members().iter().filter(|it| it.role == Role::Voter);
    Ok(Response::json(voters.map(|it| address(context, it)).collect::<Value>()))
}

pub fn configuration(context: &Context<'_>) -> Checked {
    let servers = context.members.members().iter().map(|it| {
        json!({
            "ID": uuid(it.id.0.into()),
            "Node": name(it),
            "Address": address(context, it),
            "Leader": context.leader == Some(it.id),
            "ProtocolVersion": "3",
            "Voter": it.role == Role::Voter,
        })
    });
    let index = context.state.store.applied().0;
    Ok(Response::json(json!({ "Servers": servers.collect::<Value>(), "Index": index })))
}
