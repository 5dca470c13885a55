//! Reads Consul's catalog one node at a time, and adds the records that the target lacks.
//!
//! The definition of a check is local to its agent, so only its last result is copied.

use std::collections::BTreeMap;

use kvorum_client::{Cause, Client};
use kvorum_core::state::consul::{
    Catalog as Existing, Check, Node, Registration, SERF_HEALTH, Service, Status, TaggedAddress,
};
use prost::Message as _;
use serde_json::Value;

use super::source::{Source, escaped};
use super::stream::Spool;
use super::{Summary, decode};
use crate::Notify;
use crate::ports::Options;
use crate::redis::Error;
use kvorum_formats::Name;

/// An estimate of the memory of a record and its indexes, besides two copies of its fields.
const RECORD_BYTES: usize = 1024;

/// Precedes the output of a check that an agent has run.
const IMPORTED: &str = "Imported; this check does not run until it is registered again. ";

/// The registrations that are read, and not stored yet.
pub(super) struct Catalog {
    registrations: Spool<Registration>,
    /// The memory that they need in the target.
    pub(super) memory: u64,
}

impl Catalog {
    pub(super) fn new() -> Result<Catalog, Error> {
        Ok(Catalog { registrations: Spool::new()?, memory: 0 })
    }

    pub(super) fn read(
        &mut self,
        source: &Source<'_>,
        client: &Client,
        summary: &mut Summary,
        notify: Notify<'_>,
    ) -> Result<(), Error> {
        let (existing, mut nodes) =
            (decode(&client.command(&["CATALOG", "LIST"])?)?, Spool::new()?);
        source.elements(source.get("catalog/nodes")?).try_for_each(|it| nodes.push(&node(&it?)))?;
        for node in nodes.read()? {
            let mut node = node?;
            let get = |path| source.get(&format!("{path}/node/{}", escaped(&node.name)));
            let listed: Value = source.value(get("catalog")?)?;
            let checks = source.elements(get("health")?).map(|it| it.map(|it| check(&it)));
            let mut checks = checks.collect::<Result<Vec<_>, _>>()?;
            let serf = checks.extract_if(.., |it| it.id == SERF_HEALTH).next();
            // In kvorum, serfHealth always passes, and nothing would remove the node.
            if serf.as_ref().is_some_and(|it| it.status() == Status::Critical) {
                let name = Name(node.name.as_bytes());
                notify(&format!("skipped: node {name} with its services: its agent has failed"));
                summary.failed_nodes += 1;
                continue;
            }
            node.is_agent = serf.is_some();
            // No application registers these again, and their status would apply to all services.
            for it in
                checks.extract_if(.., |it| node.is_agent && it.service.is_empty() && it.is_frozen())
            {
                let [check, node] = [&it.id, &node.name].map(|it| Name(it.as_bytes()));
                notify(&format!(
                    "skipped: check {check} of the whole node {node}; register it there again"
                ));
                summary.node_checks += 1;
            }
            for check in &mut checks {
                if node.is_agent && check.is_frozen() {
                    check.output.insert_str(0, IMPORTED);
                }
            }
            let (mut services, mut is_server) = (Vec::new(), false);
            for (_, it) in fields(&listed["Services"]) {
                match text(&it["Kind"]).as_str() {
                    _ if it["Service"] == "consul" => is_server = true,
                    "" | "typical" => services.push(service(it)),
                    _ => summary.proxies += 1,
                }
            }
            // The reply is null for a node that has left meanwhile.
            if !(listed.is_null() || is_server && services.is_empty()) {
                self.add(node, services, &checks, &existing, summary)?;
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        node: Node,
        services: Vec<Service>,
        checks: &[Check],
        existing: &Existing,
        summary: &mut Summary,
    ) -> Result<(), Error> {
        // An application that has already moved has created a node for its address.
        let is_same_agent = |it: &&Node| it.is_agent && node.is_agent && it.address == node.address;
        let named = existing.nodes.iter().find(|it| it.name == node.name);
        let known = named.or_else(|| existing.nodes.iter().find(is_same_agent));
        summary.renamed_nodes += u64::from(named.is_none() && known.is_some());
        let node = known.unwrap_or(&node);
        summary.nodes += u64::from(known.is_none());
        for service in [None].into_iter().chain(services.into_iter().map(Some)) {
            let id = service.as_ref().map_or("", |it| &it.id);
            if existing
                .services
                .binary_search_by_key(&(&node.name, id), |it| (&it.node, &it.id))
                .is_ok()
            {
                summary.kept_services += 1;
                continue;
            }
            let is_new = |id: &str| {
                existing
                    .checks
                    .binary_search_by_key(&(&node.name, id), |it| (&it.node, &it.id))
                    .is_err()
            };
            let checks = Vec::from_iter(
                checks.iter().filter(|it| it.service == id && is_new(&it.id)).cloned(),
            );
            summary.services += u64::from(service.is_some());
            summary.checks += checks.len() as u64;
            let new = Registration {
                node: node.clone(),
                service,
                checks,
                only_adds: true,
                ..Registration::default()
            };
            self.memory += (2 * new.encoded_len() + RECORD_BYTES * (1 + new.checks.len())) as u64;
            self.registrations.push(&new)?;
        }
        Ok(())
    }

    pub(super) fn store(self, client: &Client, options: Options) -> Result<(), Error> {
        let register = |message: &[u8]| client.command(&[&b"CATALOG"[..], b"REGISTER", message]);
        if options.is_dry_run && self.registrations.count > 0 {
            // The target rejects an empty registration, after it has checked the permission.
            let denial = register(b"").err().filter(|it| *it.cause() != Cause::CommandFailed);
            return denial.map_or(Ok(()), |error| Err(error.into()));
        }
        for registration in self.registrations.read()? {
            let registration = registration?;
            register(&registration.encode_to_vec()).map_err(|error| {
                let name = Name(registration.node.name.as_bytes());
                Error::fatal(format!("node {name}: {}", Error::from(error)))
            })?;
        }
        Ok(())
    }
}

fn text(it: &Value) -> String {
    it.as_str().unwrap_or_default().to_owned()
}

fn number(it: &Value) -> Option<u32> {
    it.as_u64()?.try_into().ok()
}

fn fields(it: &Value) -> impl Iterator<Item = (&String, &Value)> {
    it.as_object().into_iter().flatten()
}

fn labels(it: &Value) -> BTreeMap<String, String> {
    fields(it).map(|(name, value)| (name.clone(), text(value))).collect()
}

fn node(it: &Value) -> Node {
    Node {
        name: text(&it["Node"]),
        address: text(&it["Address"]),
        id: text(&it["ID"]),
        tagged_addresses: labels(&it["TaggedAddresses"]),
        meta: labels(&it["Meta"]),
        is_agent: false,
    }
}

fn service(it: &Value) -> Service {
    let tagged = |(tag, it): (&String, &Value)| TaggedAddress {
        tag: tag.clone(),
        address: text(&it["Address"]),
        port: number(&it["Port"]).unwrap_or(0),
    };
    Service {
        node: String::new(),
        id: text(&it["ID"]),
        name: text(&it["Service"]),
        address: text(&it["Address"]),
        port: number(&it["Port"]).unwrap_or(0),
        socket_path: text(&it["SocketPath"]),
        callers: Vec::new(),
        tags: it["Tags"].as_array().into_iter().flatten().map(text).collect(),
        meta: labels(&it["Meta"]),
        passing_weight: number(&it["Weights"]["Passing"]).unwrap_or(1),
        warning_weight: number(&it["Weights"]["Warning"]).unwrap_or(1),
        enables_tag_override: it["EnableTagOverride"] == true,
        tagged_addresses: fields(&it["TaggedAddresses"]).map(tagged).collect(),
    }
}

fn check(it: &Value) -> Check {
    Check {
        id: text(&it["CheckID"]),
        name: text(&it["Name"]),
        service: text(&it["ServiceID"]),
        status: Status::parse(&text(&it["Status"])).unwrap_or(Status::Critical).into(),
        output: text(&it["Output"]),
        notes: text(&it["Notes"]),
        definition: fields(&it["Definition"])
            .next()
            .map(|_| it["Definition"].to_string())
            .unwrap_or_default(),
        ..Check::default()
    }
}
