//! Keeps hosts that use the same id from changing each other's instances and checks.
//!
//! An id needs to be unique only on its host. But behind a load balancer, the requests of one
//! client come from several addresses. So an id that a client's node lacks refers to the only node
//! that has it, if that instance [may be the client's](is_reachable).
//!
//! Once the client's own instance is removed, its heartbeats or a repeated deregistration could
//! reach another host. So the removal of a shared id leaves a tombstone, which is a timer without a
//! record.

use core::net::IpAddr;

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::LEASES;

use super::{Check, Kind, Link, Service, Timer, Versioned, Writer};
use crate::store::Store;

/// An id with this many hexadecimal digits is taken to contain a UUID.
const UUID_DIGITS: usize = 32;

const TOMBSTONE_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns the name of a tombstone. One without a node records that the id was shared.
fn name_of<T: Kind>(node: &str, id: &str) -> String {
    ["x", &T::name_of(node, id)].concat()
}

fn exists<T: Kind>(store: &Store, node: &str, id: &str) -> bool {
    store.item(LEASES, &Timer::Ttl.key(&name_of::<T>(node, id))).is_some()
}

/// Whether the client at the address `caller` may act on an instance of another node: its own, or
/// one that it has registered too. Any other must have an address that is not its node's, and an
/// explicit id. A host name may be that of the node, so then the id must be evidently unique.
fn is_reachable(store: &Store, service: &Service, caller: &str) -> bool {
    let Service { id, name, address, node, port, .. } = service;
    // Libraries derive their default id from these two, which are equal on all hosts.
    let rest = || id.replacen(name, "", 1).replacen(&port.to_string(), "", 1);
    let has_host =
        || address.split('.').next().is_some_and(|it| !name.contains(it) && id.contains(it));
    let has_uuid = || id.bytes().filter(u8::is_ascii_hexdigit).count() >= UUID_DIGITS;
    address == caller
        || service.callers.iter().any(|it| it == caller)
        || !address.is_empty()
            && store.registry.node(node).is_some_and(|node| node.address != *address)
            && rest().bytes().any(|byte| byte.is_ascii_alphanumeric())
            && (address.parse::<IpAddr>().is_ok() || has_host() || has_uuid())
}

/// Returns the instance that the client at the address `caller` means by an id.
#[must_use]
pub fn resolve_service<'s>(
    store: &'s Store,
    rules: Rules,
    caller: &str,
    id: &str,
) -> Option<Versioned<&'s Service>> {
    let node = store.registry.agent_at(caller);
    store.registry.find_service(&node, id).filter(|it| {
        it.node == node
            || !exists::<Service>(store, &node, id)
                && (!rules.extends_consul || is_reachable(store, it, caller))
    })
}

/// Like [`resolve_service`], for a check.
pub(super) fn resolve_check<'s>(
    store: &'s Store,
    rules: Rules,
    caller: &str,
    id: &str,
) -> Option<Versioned<&'s Check>> {
    let node = store.registry.agent_at(caller);
    store.registry.find_check(&node, id).filter(|it| {
        let instance = || store.registry.get::<Service>(&it.node, &it.service);
        it.node == node
            || !exists::<Check>(store, &node, id)
                && (!rules.extends_consul
                    || instance().is_some_and(|it| is_reachable(store, &it, caller)))
    })
}

impl Writer<'_, '_> {
    /// Marks a removed record if its id is or was shared. `others` finds the records with that id.
    pub(super) fn put_tombstone<T: Kind>(&mut self, node: &str, id: &str, others: Link<'_>) {
        let is_shared = self.registry().linked::<T>(others).next().is_some();
        if is_shared {
            self.set_timer(Timer::Ttl, &name_of::<T>("", id), TOMBSTONE_MS);
        }
        if is_shared || exists::<T>(self.keys.store, "", id) {
            self.set_timer(Timer::Ttl, &name_of::<T>(node, id), TOMBSTONE_MS);
        }
    }

    pub(super) fn remove_tombstone<T: Kind>(&mut self, node: &str, id: &str) {
        self.set_timer(Timer::Ttl, &name_of::<T>(node, id), 0);
    }
}
