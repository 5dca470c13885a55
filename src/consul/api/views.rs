//! The JSON of nodes, instances and checks.

use std::collections::BTreeMap;

use kvorum_state::consul::{Check, Node, Registry, Service, Versioned, maintenance_id};
use serde::Serialize;

use crate::response::object;

/// Serializes as `{}`.
#[derive(Serialize)]
pub struct Empty {}

pub fn node<'a>(node: Versioned<&'a Node>, datacenter: &'a str) -> impl Serialize {
    let it = node.record;
    object! {
        ID: &it.id,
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
        ID: &node.id,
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
        Some(probe) if probe.is_http => "http",
        Some(_) => "tcp",
        None if it.ttl_ms > 0 => "ttl",
        None if it.id == maintenance_id(&it.service) => "maintenance",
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
        Definition: Empty {},
        CreateIndex: check.created,
        ModifyIndex: check.modified,
    }
}
