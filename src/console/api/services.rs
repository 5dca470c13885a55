//! The services of Consul's catalog, with their instances and checks.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::shards::ROOT;
use kvorum_state::consul::{Catalog, Check, SERF_HEALTH, Service, Status};
use prost::Message as _;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use crate::error::Error;
use crate::reply::Budget;

pub const LIST: &[&[u8]] = &[b"CATALOG", b"LIST"];

/// The most services or instances in a response.
const ROWS_MAX: usize = 50;

/// The most tags or checks in a row.
const DETAILS_MAX: usize = 16;

/// The most bytes shown of a tag, an address or an output.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Deserialize)]
pub struct Services {
    /// The service whose instances are listed. Without it, the services are.
    service: Option<String>,
    /// A text that the name, id, node, address, status or a tag of an instance must contain.
    #[serde(default)]
    filter: String,
    /// The number of rows to skip.
    #[serde(default)]
    after: usize,
}

struct Instance<'a> {
    service: &'a Service,
    address: &'a str,
    status: Status,
    /// Its own checks and those of its node, each from worst to best.
    checks: [&'a [&'a Check]; 2],
}

fn shorten(text: &str) -> String {
    let (start, rest) = text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX));
    [start, if rest.is_empty() { "" } else { "…" }].concat()
}

fn tags<'a>(all: impl IntoIterator<Item = &'a String>) -> Value {
    let all = BTreeSet::from_iter(all);
    let some = Vec::from_iter(all.iter().take(DETAILS_MAX).map(|it| shorten(it)));
    json!({ "some": some, "total": all.len() })
}

fn check_row(check: &Check) -> Value {
    let kind = check.probe.as_ref().map(|it| match it.kind() {
        "http" => "HTTP",
        "grpc" => "gRPC",
        _ => "TCP",
    });
    json!({
        "name": shorten(if check.name.is_empty() { &check.id } else { &check.name }),
        "status": check.status().name(),
        "kind": kind.or((check.ttl_ms > 0).then_some("TTL")),
        "period_ms": check.probe.as_ref().map_or(check.ttl_ms, |it| it.interval_ms),
        "output": shorten(if check.output.is_empty() { &check.notes } else { &check.output }),
    })
}

impl Instance<'_> {
    fn contains(&self, lowercase: &str) -> bool {
        let Service { name, id, node, tags, .. } = self.service;
        let texts = [name, id, node].into_iter().chain(tags).map(String::as_str);
        let mut texts = texts.chain([self.address, self.status.name()]);
        texts.any(|text| text.to_lowercase().contains(lowercase))
    }

    fn row(&self) -> Value {
        let mut checks = self.checks.concat();
        checks.sort_by_key(|it| it.status());
        let some = Vec::from_iter(checks.iter().take(DETAILS_MAX).map(|it| check_row(it)));
        json!({
            "id": self.service.id,
            "node": self.service.node,
            "address": shorten(self.address),
            "port": self.service.port,
            "status": self.status.name(),
            "tags": tags(&self.service.tags),
            "checks": { "some": some, "total": checks.len() },
        })
    }
}

fn service_row(instances: &[Instance<'_>]) -> Value {
    let count = |status| instances.iter().filter(|it| it.status == status).count();
    json!({
        "name": instances[0].service.name,
        "counts": Status::ALL.map(count),
        "tags": tags(instances.iter().flat_map(|it| &it.service.tags)),
    })
}

fn page<T>(all: &[T], start: usize, row: impl Fn(&T) -> Value) -> Value {
    let rows = Vec::from_iter(all.iter().skip(start).take(ROWS_MAX).map(row));
    let after = Some(start + rows.len()).filter(|end| *end < all.len());
    json!({ "rows": rows, "total": all.len(), "after": after })
}

/// Returns a page of the services by name, or of the instances of one from worst to best.
fn list(catalog: &Catalog, request: &Services) -> Value {
    let addresses = BTreeMap::from_iter(catalog.nodes.iter().map(|it| (&it.name, &it.address)));
    let mut checks = BTreeMap::<_, Vec<_>>::new();
    // A passing `serfHealth` would suggest that the host is monitored.
    let is_shown = |it: &&Check| it.id != SERF_HEALTH || it.status() != Status::Passing;
    for check in catalog.checks.iter().filter(is_shown) {
        checks.entry((&*check.node, &*check.service)).or_default().push(check);
    }
    checks.values_mut().for_each(|list| list.sort_by_key(|it| it.status()));
    let (mut services, filter) = (BTreeMap::<_, Vec<_>>::new(), request.filter.to_lowercase());
    for service in &catalog.services {
        let checks = [&*service.id, ""]
            .map(|id| checks.get(&(&*service.node, id)).map_or(&[][..], Vec::as_slice));
        let worst = checks.iter().filter_map(|list| Some(list.first()?.status())).min();
        let of_node = addresses.get(&service.node).filter(|_| service.address.is_empty());
        let address = of_node.copied().unwrap_or(&service.address);
        let instance =
            Instance { service, address, status: worst.unwrap_or(Status::Passing), checks };
        if instance.contains(&filter) {
            services.entry(service.name.to_ascii_lowercase()).or_default().push(instance);
        }
    }
    let Some(name) = &request.service else {
        return page(&Vec::from_iter(services.values()), request.after, |it| service_row(it));
    };
    let mut instances = services.remove(&name.to_ascii_lowercase()).unwrap_or_default();
    instances.sort_by_key(|it| it.status);
    page(&instances, request.after, Instance::row)
}

impl Session {
    pub(super) fn services(&mut self, request: &Services) -> Result<Value, Error> {
        self.store.enter(Some(ROOT))?;
        let budget = &mut Budget { string_bytes: REPLY_BYTES_MAX, ..Budget::default() };
        let reply = self.store.with_node(|node| node.call_within(LIST, budget))?;
        let malformed = |_| Error::Reply("the reply of CATALOG LIST is malformed".into());
        let mut page = list(&Catalog::decode(reply.bytes()).map_err(malformed)?, request);
        page["catalog_bytes"] = reply.bytes().len().into();
        Ok(page)
    }
}
