//! Stores the etcd keyspace, which `kvorum-etcd` implements.
//!
//! Its records are the items of an internal database, so snapshots, the state hash and the memory
//! count cover them, and no command can reach them. Its leases are items of the lease database, and
//! expire by the rules in [`leases`].

use kvorum_etcd::{Keyspace, LeaseTime, Restore, Storage, StorageMut, View, Writer};
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::limits::{ETCD, LEASES};

use crate::keyspace::KeyspaceWriter;
use crate::store::leases::{Terms, etcd_id_of, etcd_key};
use crate::store::{Item, Store};
use crate::{State, leases};

fn lease_time(store: &Store, id: i64, time: LogTimeMs) -> Option<LeaseTime> {
    let (end, terms) = leases::expiry(store, store.item(LEASES, &etcd_key(id))?);
    Some(LeaseTime { ttl_ms: terms.ttl_ms, left_ms: end.0.saturating_sub(time.0) })
}

impl Storage for State {
    fn record(&self, name: &[u8]) -> Option<&[u8]> {
        self.store.item(ETCD, name).map(Item::value)
    }

    fn lease(&self, id: i64) -> Option<LeaseTime> {
        lease_time(&self.store, id, self.store.time().max(self.read_time))
    }
}

impl State {
    /// Returns a read-only view of the etcd keyspace.
    #[must_use]
    pub fn etcd(&self) -> View<'_> {
        View::new(&self.store.etcd, self)
    }

    /// Derives the indexes of the etcd keyspace from loaded items. Returns false if these are
    /// inconsistent.
    #[must_use]
    pub fn index_etcd(&mut self) -> bool {
        let (mut names, mut leases) = (Vec::new(), Vec::new());
        self.store.database(ETCD).each(|item| names.push(item.key()));
        // Each search passes over all items, which a cluster without etcd clients is spared.
        if !names.is_empty() {
            self.store.database(LEASES).each(|item| leases.extend(etcd_id_of(item.key())));
        }
        let keyspace = Keyspace::load(self, names, leases);
        keyspace.map(|keyspace| self.store.etcd = keyspace).is_some()
    }

    /// Advances the etcd revision by `margin`, for a restore.
    pub fn advance_etcd_revision(&mut self, margin: u64) {
        let mut restore = Restore::default();
        self.store.database(ETCD).each(|item| restore.read(item.key(), item.value()));
        if let Some(head) = restore.head(margin) {
            self.store.put(self.store.applied(), ETCD, Restore::HEAD, None, &head);
            assert!(self.index_etcd(), "only the head has changed");
        }
    }
}

impl KeyspaceWriter<'_> {
    /// Calls `write` with a writer of the etcd keyspace.
    pub(crate) fn write_etcd(&mut self, is_full: bool, write: impl FnOnce(Writer<'_>)) {
        let mut keyspace = std::mem::take(&mut self.store.etcd);
        write(Writer::new(&mut keyspace, self, is_full));
        self.store.etcd = keyspace;
    }
}

impl Storage for KeyspaceWriter<'_> {
    fn record(&self, name: &[u8]) -> Option<&[u8]> {
        self.store.item(ETCD, name).map(Item::value)
    }

    fn lease(&self, id: i64) -> Option<LeaseTime> {
        lease_time(self.store, id, self.store.time())
    }
}

impl StorageMut for KeyspaceWriter<'_> {
    fn time_ms(&self) -> u64 {
        self.store.time().0
    }

    fn random(&self) -> u64 {
        <Self as kvorum_commands::keyspace::Keyspace>::random(self)
    }

    fn put_record(&mut self, name: &[u8], record: &[u8]) {
        self.store.put(self.version, ETCD, name, None, record);
    }

    fn remove_record(&mut self, name: &[u8]) {
        self.store.remove(ETCD, name);
    }

    fn start_lease(&mut self, id: i64, LeaseTime { ttl_ms, left_ms }: LeaseTime) {
        let (_, value) = self.started(Terms { ttl_ms, ..Terms::default() });
        let deadline = LogTimeMs(self.time_ms().saturating_add(left_ms));
        self.store.put(self.version, LEASES, &etcd_key(id), Some(deadline), &value);
    }

    fn remove_lease(&mut self, id: i64) {
        self.store.remove(LEASES, &etcd_key(id));
    }
}
