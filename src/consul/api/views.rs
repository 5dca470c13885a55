//! The JSON of nodes, instances and checks.

use std::collections::BTreeMap;

use kvorum_state::consul::{Check, Node, Registry, Service, Versioned};
use serde::Serialize;
use serde_json::{Map, Value};
use siphasher::sip128::SipHasher13;

use super::uuid;
use crate::response::object;

/// Serializes as `{}`.
#[derive(Serialize)]
pub struct Empty {}

/// Returns the id of a node. That of a host is derived from its name, unless a client has set it.
pub fn node_id(node: &Node) -> String {
    let derived = || uuid(SipHasher13::new().hash(node.name.as_bytes()).as_u128());
    if node.is_agent && node.id.is_empty() { derived() } else { node.id.clone() }
}

/// Formats a duration of a probe in Go's syntax.
pub fn duration(ms: u64) -> String {
    if ms.is_multiple_of(1000) { format!("{}s", ms / 1000) } else { format!("{ms}ms") }
}

pub fn node<'a>(node: Versioned<&'a Node>, datacenter: &'a str) -> impl Serialize {
    let it = node.record;
    object! {
        ID: node_id(it),
        Node: &it.name,
        Address: &it.address,
        Datacenter: datacenter,
        TaggedAddresses: &it.tagged_addresses,
        Meta: &it.meta,
        CreateIndex: node.created,
        ModifyIndex: node.modified,
    }
}

fn weights(service: &Service) -> impl Serialize {
    object! { Passing: service.passing_weight, Warning: service.warning_weight }
}

fn tagged_addresses(service: &Service) -> BTreeMap<&String, impl Serialize> {
    let all = service.tagged_addresses.iter();
    all.map(|it| (&it.tag, object! { Address: &it.address, Port: it.port })).collect()
}

pub fn service(service: Versioned<&Service>) -> impl Serialize {
    let it = service.record;
    object! {
        Kind: "",
        ID: &it.id,
        Service: &it.name,
        Tags: &it.tags,
        Address: &it.address,
        TaggedAddresses: tagged_addresses(it),
        Meta: &it.meta,
        Port: it.port,
        SocketPath: &it.socket_path,
        Weights: weights(it),
        EnableTagOverride: it.enables_tag_override,
        Proxy: Empty {},
        Connect: Empty {},
        CreateIndex: service.created,
        ModifyIndex: service.modified,
    }
}

/// Returns an instance with its node, as one object.
pub fn instance<'a>(
    node: &'a Node,
    service: Versioned<&'a Service>,
    datacenter: &'a str,
) -> impl Serialize {
    let it = service.record;
    object! {
        ID: node_id(node),
        Node: &node.name,
        Address: &node.address,
        Datacenter: datacenter,
        TaggedAddresses: &node.tagged_addresses,
        NodeMeta: &node.meta,
        ServiceKind: "",
        ServiceID: &it.id,
        ServiceName: &it.name,
        ServiceTags: &it.tags,
        ServiceAddress: &it.address,
        ServiceTaggedAddresses: tagged_addresses(it),
        ServiceWeights: weights(it),
        ServiceMeta: &it.meta,
        ServicePort: it.port,
        ServiceSocketPath: &it.socket_path,
        ServiceEnableTagOverride: it.enables_tag_override,
        ServiceProxy: Empty {},
        ServiceConnect: Empty {},
        CreateIndex: service.created,
        ModifyIndex: service.modified,
    }
}

pub fn check<'a>(check: Versioned<&'a Check>, registry: &'a Registry) -> impl Serialize {
    let it = check.record;
    let service = registry.get::<Service>(&it.node, &it.service).map(|it| it.record);
    let kind = match &it.probe {
        Some(probe) => probe.kind(),
        None if it.ttl_ms > 0 => "ttl",
        None if it.is_maintenance() => "maintenance",
        None => "",
    };
    object! {
        Node: &it.node,
        CheckID: &it.id,
        Name: &it.name,
        Status: it.status().name(),
        Notes: &it.notes,
        Output: &it.output,
        ServiceID: &it.service,
        ServiceName: service.map_or("", |it| &it.name),
        ServiceTags: service.map_or(&[][..], |it| &it.tags),
        Type: kind,
        Interval: it.probe.as_ref().map(|it| duration(it.interval_ms)).unwrap_or_default(),
        Timeout: it.probe.as_ref().map(|it| duration(it.timeout_ms)).unwrap_or_default(),
        Definition: match it.definition.as_str() {
            "" => Map::<String, Value>::new(),
            json => serde_json::from_str(json).unwrap_or_default(),
        },
        CreateIndex: check.created,
        ModifyIndex: check.modified,
    }
}
