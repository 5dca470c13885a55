//! Grants, renews and ends [leases](crate::leases).

use kvorum_commands::acl::DEFAULT;
use kvorum_commands::keyspace::Leases;
use kvorum_protocol::command::Removed;
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::shards::lease_id;
use kvorum_protocol::{Class, LogIndex, LogTimeMs, What};

use crate::keyspace::KeyspaceWriter;
use crate::leases::{deadline, expiry, outages, terms};
use crate::store::leases::{OUTAGES, Terms, etcd_id_of, id_of};

/// The number of lease ids in a slot that are below 2^53, and so are exact as a double.
const IDS_PER_SLOT: u64 = (1 << 39) - (1 << 34);

impl KeyspaceWriter<'_> {
    /// Records that no lease could be renewed from `since` until this entry.
    pub fn record_outage(&mut self, since: LogTimeMs) {
        if !self.store.databases.has_leases() {
            return;
        }
        let (time, mut outages) = (self.store.time(), outages(self.store));
        if self.metadata.rules().pauses_leases {
            let paused_ms = time.0.saturating_sub(since.max(outages.resumed_at).0);
            outages.paused_ms = outages.paused_ms.saturating_add(paused_ms);
            outages.resumed_at = time;
        } else {
            outages.restarted_at = time;
        }
        self.store.put(self.version, LEASES, OUTAGES, None, &outages.encode());
    }

    /// Applies what the leader has named in the lease database: a pause, or a lease whose deadline
    /// has passed. Returns the number of keys that expired.
    pub fn expire_lease(&mut self, named: &Removed<'_>) -> usize {
        if let Some(since) = named.paused_since()
            && self.metadata.rules().pauses_leases
        {
            self.record_outage(since);
        }
        let item = self.store.item(LEASES, named.key).filter(|_| named.key != OUTAGES);
        let Some(item) = item.filter(|_| !self.store.slots.is_frozen(LEASES, named.key)) else {
            return 0;
        };
        let (end, terms) = expiry(self.store, item);
        if end > self.store.time() {
            if item.deadline() < Some(end) {
                self.store.put(self.version, LEASES, named.key, Some(end), &terms.encode());
            }
        } else if let Some(id) = id_of(named.key) {
            return self.end_lease(id, true);
        } else if let Some(id) = etcd_id_of(named.key) {
            self.write_etcd(false, |writer| writer.expire(id));
        } else {
            self.expire_consul_timer(named.key);
        }
        0
    }

    /// Removes a lease and its keys, and returns the number of keys.
    pub(super) fn end_lease(&mut self, id: LogIndex, has_expired: bool) -> usize {
        self.store.remove(LEASES, &id.0.to_be_bytes());
        let keys = self.store.leased_keys().of(id);
        for (db_index, key) in &keys {
            self.store.remove(*db_index, key);
            if self.store.take_lapse() || has_expired {
                self.note_at(*db_index, What::Expired(key));
            } else {
                self.note_at(*db_index, What::Deleted(key));
                self.notify_at(*db_index, Class::Generic, "del", key);
            }
        }
        keys.len()
    }

    /// Returns an unused lease id, or `None` if this entry has already granted such a lease.
    fn new_lease_id(&self, slot: Option<u16>) -> Option<LogIndex> {
        let id = match slot {
            None => self.version,
            Some(slot) if !self.metadata.rules().has_short_lease_ids => {
                lease_id(self.version, slot)
            }
            // The ids wrap around, and skip those that earlier entries have granted.
            Some(slot) => (self.version.0..)
                .map(|index| lease_id(LogIndex(index % IDS_PER_SLOT), slot))
                .find(|id| self.store.lease(*id).is_none_or(|it| it.created() == self.version))?,
        };
        self.store.lease(id).is_none().then_some(id)
    }

    fn put_lease(&mut self, id: LogIndex, deadline: LogTimeMs, value: &[u8]) {
        self.store.put(self.version, LEASES, &id.0.to_be_bytes(), Some(deadline), value);
    }

    /// Replaces the terms of an existing lease by those that `encode` derives from them. The
    /// deadline stays.
    pub(super) fn amend(&mut self, id: LogIndex, encode: impl FnOnce(Terms<'_>) -> Vec<u8>) {
        let item = self.store.lease(id).expect("the caller has found the lease");
        self.put_lease(id, deadline(item), &encode(terms(item)));
    }

    /// Returns the deadline and the value of a lease whose TTL starts now.
    pub(crate) fn started(&self, terms: Terms<'_>) -> (LogTimeMs, Vec<u8>) {
        let paused_ms = outages(self.store).paused_ms;
        let deadline = LogTimeMs(self.store.time().0.saturating_add(terms.ttl_ms));
        (deadline, Terms { paused_ms, has_used_grace: false, ..terms }.encode())
    }
}

impl Leases for KeyspaceWriter<'_> {
    fn grant(&mut self, ttl_ms: u64, slot: Option<u16>) -> Option<LogIndex> {
        let id = self.new_lease_id(slot)?;
        let user = (self.metadata.rules().leases_have_owners).then_some(DEFAULT.as_bytes());
        let (deadline, value) = self.started(Terms { ttl_ms, user, ..Terms::default() });
        self.put_lease(id, deadline, &value);
        self.granted = id;
        Some(id)
    }

    fn assign(&mut self, user: &[u8]) {
        self.amend(self.granted, |terms| Terms { user: Some(user), ..terms }.encode());
    }

    fn renew(&mut self, id: LogIndex) -> Option<u64> {
        let terms = terms(self.store.lease(id)?);
        let (ttl_ms, (deadline, value)) = (terms.ttl_ms, self.started(terms));
        self.put_lease(id, deadline, &value);
        Some(ttl_ms)
    }

    fn revoke(&mut self, id: LogIndex) -> bool {
        let exists = self.store.lease(id).is_some();
        if exists {
            self.end_lease(id, false);
        }
        exists
    }

    fn has_capacity(&self, id: LogIndex, keys: usize) -> bool {
        self.store.leased_keys().has_capacity(id, keys)
    }

    fn holder(&self, key: &[u8]) -> Option<LogIndex> {
        self.store.leases.holder_of(self.store.item(self.db_index(), key)?)
    }

    fn attach(&mut self, id: LogIndex, key: &[u8]) -> bool {
        let db_index = self.db_index();
        // The history already has a key that this entry has written.
        let is_noted =
            self.store.item(db_index, key).is_some_and(|item| item.version() == self.version);
        self.has_written = true;
        let exists = self.store.attach(self.version, db_index, key, id);
        self.note_lapse(key);
        if exists && !is_noted {
            self.note_item(key, true);
        }
        exists
    }

    fn take(&mut self, id: LogIndex, key: &[u8], value: &[u8]) -> bool {
        self.request_lock(id, key, value)
    }
}
