//! Keeps hosts that use the same id from changing each other's instances and checks.
//!
//! An id that a client's node lacks refers to the only node that has it. Once the client's own
//! instance is removed, its heartbeats or a repeated deregistration would therefore reach another
//! host. So the removal of a shared id leaves a tombstone, which is a timer without a record.

use kvorum_protocol::limits::LEASES;

use super::{Check, Kind, Link, Service, Timer, Versioned, Writer};
use crate::store::Store;

const TOMBSTONE_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns the name of a tombstone. One without a node records that the id was shared.
fn name_of<T: Kind>(node: &str, id: &str) -> String {
    ["x", &T::name_of(node, id)].concat()
}

fn exists<T: Kind>(store: &Store, node: &str, id: &str) -> bool {
    store.item(LEASES, &Timer::Ttl.key(&name_of::<T>(node, id))).is_some()
}

/// Returns the instance that a client of a node means by an id.
#[must_use]
pub fn resolve_service<'s>(
    store: &'s Store,
    node: &str,
    id: &str,
) -> Option<Versioned<&'s Service>> {
    let found = store.registry.find_service(node, id);
    found.filter(|it| it.node == node || !exists::<Service>(store, node, id))
}

/// Returns the check that a client of a node means by an id.
pub(super) fn resolve_check<'s>(
    store: &'s Store,
    node: &str,
    id: &str,
) -> Option<Versioned<&'s Check>> {
    let found = store.registry.find_check(node, id);
    found.filter(|it| it.node == node || !exists::<Check>(store, node, id))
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
