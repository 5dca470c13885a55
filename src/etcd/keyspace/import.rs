//! Loads the keys of another etcd with their revisions.
//!
//! The first batch moves the revision above the source's and compacts the history there. The keys
//! are then stored as changes before that boundary, which no watcher can read. Until the last batch
//! the keyspace refuses reads and writes, so that no client takes a part for the whole.

use super::candidates::repetitions_name;
use super::records::{ChangeId, Head, LeaseTime};
use super::retained::Retained;
use super::txn::Target as _;
use super::view::signed;
use super::{Change, Keyspace, Writer};
use crate::Error;
use crate::check::require;
use crate::limits::{LEASES_MAX, REVISION_MAX};
use crate::messages::{ImportRequest, ImportResponse, KeyValue};

fn change_of(kv: &KeyValue, position: u32, time_ms: u64) -> Change<'_> {
    let &KeyValue { ref key, create_revision, mod_revision, version, ref value, lease } = kv;
    let id = ChangeId { revision: mod_revision, position };
    Change { id, time_ms, create_revision, version, lease, key, value }
}

fn is_valid(request: &ImportRequest) -> bool {
    let is_valid_key = |kv: &KeyValue| {
        kv.mod_revision <= request.revision
            && (1..=REVISION_MAX / 2).contains(&kv.version)
            && change_of(kv, 0, 0).is_valid()
    };
    (1..=REVISION_MAX / 2).contains(&request.revision)
        && request.leases.iter().all(|lease| lease.id != 0)
        && request.kvs.iter().all(is_valid_key)
}

impl Writer<'_> {
    pub(super) fn import(&mut self, request: &ImportRequest) -> Result<ImportResponse, Error> {
        let Keyspace { head, index, leases, .. } = &*self.keyspace;
        let continues = request.first || head.importing == request.revision;
        require(is_valid(request) && continues, Error::InvalidImport)?;
        require(head.importing != 0 || index.live() == 0, Error::NotEmpty)?;
        let adds = !request.kvs.is_empty() || !request.leases.is_empty();
        let fits = !self.is_full && leases.len() + request.leases.len() <= LEASES_MAX;
        require(fits || !adds, Error::NoSpace)?;
        if request.first {
            self.begin_import(request.revision);
        }
        for lease in &request.leases {
            self.start_lease(lease.id, lease.ttl);
        }
        for expiry in &request.expiries {
            if let Some(LeaseTime { ttl_ms, .. }) = self.storage.lease(expiry.id) {
                let left_ms = expiry.remaining_ttl.saturating_mul(1000).min(ttl_ms);
                self.storage.start_lease(expiry.id, LeaseTime { ttl_ms, left_ms });
            }
        }
        request.kvs.iter().for_each(|kv| self.load(kv));
        if request.last {
            self.keyspace.head.importing = 0;
        }
        self.store_head();
        let keys = signed(self.keyspace.index.live());
        Ok(ImportResponse { header: self.view().header(), keys })
    }

    /// Removes all changes and leases, and continues above the source's revision.
    fn begin_import(&mut self, source: i64) {
        let Keyspace { head, index, leases, .. } = std::mem::take(self.keyspace);
        index.for_each(&mut |history| {
            for id in history.ids() {
                let change = Change::read(self.storage, id);
                let repetitions = repetitions_name(change.key, change.create_revision);
                self.storage.remove_record(&repetitions);
                self.storage.remove_record(&id.name());
            }
        });
        leases.into_keys().for_each(|id| self.storage.remove_lease(id));
        let revision = head.revision.max(source) + 1;
        let head = Head { revision, compacted: revision, importing: source };
        let retained = Retained::starting_at(revision);
        *self.keyspace = Keyspace { head, retained, ..Keyspace::default() };
    }

    /// Stores a key, unless an earlier batch has stored it, or its lease has expired.
    fn load(&mut self, kv: &KeyValue) {
        let Keyspace { index, leases, changes, .. } = &*self.keyspace;
        if index.get(&kv.key).is_some() || kv.lease != 0 && !leases.contains_key(&kv.lease) {
            return;
        }
        // Any unused position will do. This one is unused unless changes were purged.
        let position = u32::try_from(*changes).unwrap_or(0);
        let mut change = change_of(kv, position, self.storage.time_ms());
        while self.storage.record(&change.id.name()).is_some() {
            change.id.position = change.id.position.wrapping_add(1);
        }
        self.record(&change, None);
    }
}
