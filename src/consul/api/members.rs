//! Describes kvorum's members as Consul's servers, and the client's machine as its agent.

use core::net::SocketAddr;

use kvorum_protocol::{Member, Role};
use kvorum_state::consul::{Check, Node, SERF_HEALTH, Service};
use serde_json::{Value, json};

use super::{uuid, views};
use crate::action::Context;
use crate::response::{Checked, Response};
use crate::servers::{SERVER_PORT, node_name as name};

/// The release of Consul whose API is served. Clients select features by it, and Nomad needs 1.8.
const VERSION: &str = "1.8.0";
const REVISION: &str = concat!("kvorum-", env!("CARGO_PKG_VERSION"));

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

/// Returns the sections that `consul info` prints. All values must be strings.
fn stats(context: &Context<'_>) -> Value {
    let (registry, node) = (context.registry(), context.node());
    let checks = registry.on::<Check>(&node).filter(|it| it.id != SERF_HEALTH);
    json!({
        "agent": {
            "checks": checks.count().to_string(),
            "services": registry.on::<Service>(&node).count().to_string(),
        },
        "build": { "revision": REVISION, "version": VERSION },
        "consul": {
            "known_servers": context.members.members().len().to_string(),
            "leader_addr": leader_address(context),
            "server": "false",
        },
        "raft": { "applied_index": context.state.store.applied().to_string() },
    })
}

fn leader_address(context: &Context<'_>) -> String {
    let leader = context.leader.and_then(|leader| context.members.get(leader));
    leader.map(|it| address(context, it)).unwrap_or_default()
}

pub fn own(context: &Context<'_>) -> Checked {
    let node = context.node();
    let member = describe(context, &node, &format!("{}:0", context.caller), "node");
    let implicit = Node { name: node.clone(), is_agent: true, ..Node::default() };
    let record = context.registry().node(&node).map_or(&implicit, |it| it.record);
    let config = json!({
        "Datacenter": context.settings.datacenter,
        "NodeName": node,
        "NodeID": views::node_id(record),
        "Revision": REVISION,
        "Server": false,
        "Version": VERSION,
    });
    Ok(Response::json(json!({
        "Config": config, "Member": member, "DebugConfig": {}, "Meta": record.meta,
        "Stats": stats(context),
    })))
}

pub fn version(_: &Context<'_>) -> Checked {
    Ok(Response::json(json!({ "SHA": REVISION, "HumanVersion": VERSION, "FIPS": "" })))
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
    Ok(Response::json(leader_address(context)))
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
