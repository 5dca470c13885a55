//! Leases: sets of keys that expire together unless a client renews the lease. This module reads
//! them, and `keyspace` changes them and builds locks on them.
//!
//! A lease is an item in a database that no client can select, so snapshots, the state hash and the
//! memory count cover it like any key ([`store::leases`] has the format). A key names its lease
//! itself, and a write without the lease drops that name, so no list of keys can be out of date.
//!
//! # Expiry
//! Only a log entry ends a lease. The leader names the leases whose deadline has passed, and each
//! node checks them against the log time of that entry, so a renewal in between is never lost.
//!
//! Time in which no renewal was possible does not count. The first entry of a term, and a leader
//! that was paused, record such an outage in one item, however many leases there are. A lease that
//! an outage has extended gets its new deadline when the leader names it.
//!
//! [`store::leases`]: crate::store::leases

use kvorum_commands::keyspace::{Lease, LeaseOwner};
use kvorum_protocol::limits::{LEASE_GRACE_MS, LEASES};
use kvorum_protocol::{LogIndex, LogTimeMs};

use crate::metadata::StateMetadata;
use crate::store::leases::{OUTAGES, Outages, Terms};
use crate::store::{Item, Store};

const CHECKED: &str = "items of leases are checked when they are loaded";

pub(super) fn terms(item: &Item) -> Terms<'_> {
    Terms::decode(item.value()).expect(CHECKED)
}

pub(super) fn deadline(item: &Item) -> LogTimeMs {
    item.deadline().unwrap_or_default()
}

pub(super) fn outages(store: &Store) -> Outages {
    let item = store.item(LEASES, OUTAGES);
    item.map(|item| Outages::decode(item.value()).expect(CHECKED)).unwrap_or_default()
}

/// Returns when a lease expires unless it is renewed, and the terms that go with this deadline.
pub fn expiry<'a>(store: &Store, item: &'a Item) -> (LogTimeMs, Terms<'a>) {
    let (terms, outages) = (terms(item), outages(store));
    let whole_ttl_from = |time: LogTimeMs| time.0.saturating_add(terms.ttl_ms);
    let base = deadline(item).0.max(whole_ttl_from(outages.restarted_at));
    let paused_ms = outages.paused_ms.saturating_sub(terms.paused_ms);
    let grace_ms = if terms.has_used_grace { 0 } else { LEASE_GRACE_MS };
    // An outage never gives more than a renewal at its end would. This bound also leaves a lease
    // alone that was renewed after the last outage.
    let extended = base.saturating_add(paused_ms).saturating_add(grace_ms);
    let end = extended.min(whole_ttl_from(outages.resumed_at)).max(base);
    let has_used_grace = terms.has_used_grace || end > base;
    (LogTimeMs(end), Terms { paused_ms: outages.paused_ms, has_used_grace, ..terms })
}

/// Returns a lease as a client sees it at a log time.
pub fn look(store: &Store, id: LogIndex, time: LogTimeMs) -> Option<Lease<'_>> {
    let (end, terms) = expiry(store, store.lease(id)?);
    Some(Lease {
        ttl_ms: terms.ttl_ms,
        token: terms.token,
        left_ms: end.0.saturating_sub(time.0),
        keys: store.leased_keys().count(id),
        waits_for: terms.lock.filter(|_| !terms.is_holder()).map(|lock| lock.key),
    })
}

/// Returns the owner of a lease.
pub fn owner(store: &Store, id: LogIndex) -> Option<LeaseOwner<'_>> {
    Some(terms(store.lease(id)?).user.map_or(LeaseOwner::Unknown, LeaseOwner::User))
}

/// Returns the keys of a lease, and the key that it waits for.
pub fn keys(store: &Store, metadata: &StateMetadata, id: LogIndex) -> Vec<(u8, Box<[u8]>)> {
    let lock = store.lease(id).and_then(|item| terms(item).lock);
    let attached = store.leased_keys().of(id).into_iter();
    let all = attached.chain(lock.map(|lock| (lock.db_index, lock.key.into())));
    all.map(|(db_index, key)| (metadata.database_at(db_index).unwrap_or(db_index), key)).collect()
}
