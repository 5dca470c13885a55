//! Applies one write.

use std::ops::ControlFlow;

use super::candidates::repetitions_name;
use super::index::Key;
use super::records::{ChangeId, HEAD, Head, LeaseTime};
use super::retained::Retained;
use super::txn::{self, Budget, Target};
use super::view::{seconds, signed};
use super::{Change, Keyspace, StorageMut, View};
use crate::check::require;
use crate::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN, LEASES_MAX, PURGED_MAX, REVISION_MAX};
use crate::messages::{
    CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, ImportRequest, ImportResponse,
    KeyValue, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRevokeResponse,
    PurgeRequest, PutRequest, PutResponse, RenewRequest, RenewResponse,
};
use crate::write::encode_response;
use crate::{Error, KeyRange, Write};

/// Write access for one request, whose changes share one revision.
pub struct Writer<'a> {
    pub(super) keyspace: &'a mut Keyspace,
    pub(super) storage: &'a mut dyn StorageMut,
    /// Whether the memory limit is reached, so that nothing may be added.
    pub(super) is_full: bool,
    /// The number of changes so far.
    changes: u32,
}

impl<'a> Writer<'a> {
    /// Creates a writer. If the memory `is_full`, it refuses to add keys and leases.
    pub fn new(
        keyspace: &'a mut Keyspace,
        storage: &'a mut dyn StorageMut,
        is_full: bool,
    ) -> Writer<'a> {
        Writer { keyspace, storage, is_full, changes: 0 }
    }

    /// Applies a [valid](Write::check) write, and replaces `reply` with its result.
    pub fn apply(mut self, write: &Write, reply: &mut Vec<u8>) {
        match self.execute(write, reply) {
            Ok(()) if self.changes > 0 && !self.keyspace.is_used => self.store_head(),
            Ok(()) => {}
            Err(error) => {
                self.revert();
                error.encode(reply);
            }
        }
    }

    /// Advances the revision of a keyspace that is in use, and compacts there.
    pub fn skip_revisions(mut self, count: u64) {
        if self.keyspace.is_used {
            let head = &mut self.keyspace.head;
            head.revision = head.revision.saturating_add_unsigned(count).min(REVISION_MAX);
            head.compacted = head.revision;
            self.store_head();
        }
    }

    fn execute(&mut self, write: &Write, reply: &mut Vec<u8>) -> Result<(), Error> {
        let budget = &mut Budget::of_txn();
        if matches!(write, Write::Put(_) | Write::DeleteRange(_) | Write::Txn(_) | Write::Enter(_))
        {
            self.view().require_complete()?;
        }
        match write {
            Write::Put(put) => encode_response(&self.put(put, budget)?, reply),
            Write::DeleteRange(range) => encode_response(&self.delete_range(range, budget)?, reply),
            Write::Txn(txn) => encode_response(&txn::execute(self, txn, budget)?, reply),
            Write::Compact(compact) => encode_response(&self.compact(compact.revision)?, reply),
            Write::Grant(grant) => encode_response(&self.grant(grant)?, reply),
            Write::Revoke(revoke) => encode_response(&self.revoke(revoke.id)?, reply),
            Write::Renew(renew) => encode_response(&self.renew(renew), reply),
            Write::Import(import) => encode_response(&self.import(import)?, reply),
            Write::Purge(purge) => {
                self.purge(purge);
                encode_response(&(), reply);
            }
            Write::Enter(txn) => encode_response(&self.enter(txn)?, reply),
            Write::Withdraw(candidacy) => {
                self.withdraw(candidacy);
                encode_response(&(), reply);
            }
        }
        Ok(())
    }

    /// Ends a lease whose TTL has passed, like a revocation.
    pub fn expire(mut self, id: i64) {
        // A forged snapshot can hold a lease that no index has. The leader would name it forever.
        if self.revoke(id).is_err() {
            self.storage.remove_lease(id);
        }
    }

    pub(super) fn store_head(&mut self) {
        self.storage.put_record(HEAD, &self.keyspace.head.encode());
        self.keyspace.is_used = true;
    }

    /// Returns the ID of the next change. The first one starts a revision.
    fn next_id(&mut self) -> ChangeId {
        self.keyspace.head.revision += i64::from(self.changes == 0);
        self.changes += 1;
        ChangeId { revision: self.keyspace.head.revision, position: self.changes - 1 }
    }

    /// Returns the ID of the change that holds a key's current value.
    pub(super) fn current(&self, key: &[u8]) -> Option<ChangeId> {
        self.keyspace.index.get(key)?.current()
    }

    /// Stores a change, which replaces the value of the change `previous`.
    pub(super) fn record(&mut self, change: &Change<'_>, previous: Option<ChangeId>) {
        let previous = previous.map(|id| Change::read(self.storage, id));
        self.keyspace.add(change, previous.as_ref());
        self.storage.put_record(&change.id.name(), &change.encode());
    }

    /// Removes the changes of this request.
    fn revert(&mut self) {
        let revision = self.keyspace.head.revision;
        for position in 0..self.changes {
            let change = Change::read(self.storage, ChangeId { revision, position });
            let previous = self.keyspace.index.get(change.key).and_then(|it| it.at(revision - 1));
            let previous = previous.map(|id| Change::read(self.storage, id));
            self.keyspace.revert(&change, previous.as_ref());
            self.storage.remove_record(&change.id.name());
        }
        self.keyspace.head.revision -= i64::from(self.changes > 0);
    }

    /// Deletes a key that exists.
    pub(super) fn delete(&mut self, key: &[u8]) {
        let change = Change::deletion(self.next_id(), self.storage.time_ms(), key);
        self.record(&change, self.current(key));
    }

    fn compact(&mut self, revision: i64) -> Result<CompactionResponse, Error> {
        require(revision > self.keyspace.head.compacted, Error::Compacted)?;
        require(revision <= self.keyspace.head.revision, Error::FutureRevision)?;
        self.keyspace.head.compacted = revision;
        self.store_head();
        Ok(CompactionResponse { header: self.view().header() })
    }

    /// Frees some values that were replaced before the compacted revision, and the
    /// deletions that replaced them.
    fn purge(&mut self, request: &PurgeRequest) {
        if request.advances && self.keyspace.retains_only_last_revision() {
            self.keyspace.head.revision += 1;
            self.keyspace.head.compacted += 1;
            self.store_head();
        }
        for _ in 0..request.count.min(PURGED_MAX) {
            if !self.keyspace.needs_purge() {
                return;
            }
            let id = self.keyspace.replacing.pop_first().expect("there is a value to purge");
            let change = Change::read(self.storage, id);
            let replaced = self.keyspace.remove_oldest(self.storage, change.key);
            self.keyspace.retained.add(self.storage, &change, replaced);
            if change.is_deletion() {
                assert_eq!(self.keyspace.remove_oldest(self.storage, change.key), id);
                let created = Change::read(self.storage, replaced).create_revision;
                let repetitions = repetitions_name(change.key, created);
                self.storage.remove_record(&repetitions);
                self.storage.remove_record(&id.name());
            }
            self.storage.remove_record(&replaced.name());
        }
    }

    fn grant(&mut self, request: &LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        let leases = &self.keyspace.leases;
        require(!self.is_full && leases.len() < LEASES_MAX, Error::NoSpace)?;
        require(request.ttl <= LEASE_TTL_MAX, Error::LeaseTtlTooLarge)?;
        require(!leases.contains_key(&request.id), Error::LeaseExists)?;
        let mut id = request.id;
        while id == 0 || leases.contains_key(&id) {
            id = (self.storage.random() >> 1).cast_signed();
        }
        let ttl = self.start_lease(id, request.ttl);
        if !self.keyspace.is_used {
            self.store_head();
        }
        Ok(LeaseGrantResponse { header: self.view().header(), id, ttl })
    }

    /// Creates or restarts a lease, and returns its TTL in seconds.
    pub(super) fn start_lease(&mut self, id: i64, ttl: i64) -> i64 {
        let ttl = ttl.clamp(LEASE_TTL_MIN, LEASE_TTL_MAX);
        self.keyspace.leases.entry(id).or_default();
        let ttl_ms = ttl.cast_unsigned() * 1000;
        self.storage.start_lease(id, LeaseTime { ttl_ms, left_ms: ttl_ms });
        ttl
    }

    fn revoke(&mut self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        let keys = self.keyspace.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        keys.iter().for_each(|key| self.delete(key));
        self.storage.remove_lease(id);
        Ok(LeaseRevokeResponse { header: self.view().header() })
    }

    fn renew(&mut self, request: &RenewRequest) -> RenewResponse {
        let renew = |id| {
            let ttl = self.storage.lease(id).map(|lease| seconds(lease.ttl_ms));
            let ttl = ttl.map_or(0, |ttl| self.start_lease(id, ttl));
            LeaseKeepAliveResponse { header: self.view().header(), id, ttl }
        };
        RenewResponse { leases: request.leases.iter().map(|it| it.id).map(renew).collect() }
    }
}

impl Target for Writer<'_> {
    fn view(&self) -> View<'_> {
        View::new(self.keyspace, self.storage)
    }

    fn put(&mut self, request: &PutRequest, budget: &mut Budget) -> Result<PutResponse, Error> {
        let &PutRequest { ref key, ref value, lease, prev_kv, ignore_value, ignore_lease } =
            request;
        require(!self.is_full, Error::NoSpace)?;
        let previous = self.current(key).map(|id| Change::read(self.storage, id));
        require(previous.is_some() || !(ignore_value || ignore_lease), Error::KeyNotFound)?;
        require(lease == 0 || self.keyspace.leases.contains_key(&lease), Error::LeaseNotFound)?;
        let copied = previous.filter(|_| prev_kv || ignore_value);
        budget.spend(0, copied.map_or(0, |it| it.bytes()))?;
        let copied = copied.map(Change::to_key_value);
        let value = copied.as_ref().filter(|_| ignore_value).map_or(value, |it| &it.value);
        let lease = previous.filter(|_| ignore_lease).map_or(lease, |it| it.lease);
        let version = previous.map_or(1, |it| it.version + 1);
        let (created, previous) = previous.map(|it| (it.create_revision, it.id)).unzip();
        let (id, time_ms) = (self.next_id(), self.storage.time_ms());
        let create_revision = created.unwrap_or(id.revision);
        self.record(&Change { id, time_ms, create_revision, version, lease, key, value }, previous);
        Ok(PutResponse { header: self.view().header(), prev_kv: copied.filter(|_| prev_kv) })
    }

    fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        budget: &mut Budget,
    ) -> Result<DeleteRangeResponse, Error> {
        let range = KeyRange::new(&request.key, &request.range_end);
        let mut found: Vec<(Key, ChangeId)> = Vec::new();
        _ = self.keyspace.index.visit::<()>(range, i64::MAX, false, &mut |key, history| {
            found.extend(history.current().map(|id| (key.clone(), id)));
            ControlFlow::Continue(())
        });
        let mut prev_kvs = Vec::new();
        for (_, id) in found.iter().take_while(|_| request.prev_kv) {
            let previous = Change::read(self.storage, *id);
            budget.spend(0, previous.bytes())?;
            prev_kvs.push(previous.to_key_value());
        }
        found.iter().for_each(|(key, _)| self.delete(key));
        let (header, deleted) = (self.view().header(), signed(found.len()));
        Ok(DeleteRangeResponse { header, deleted, prev_kvs })
    }
}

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

/// Loads the keys of another etcd with their revisions.
///
/// The first batch moves the revision above the source's and compacts the history there. The keys
/// are then stored as changes before that boundary, which no watcher can read. Until the last batch
/// the keyspace refuses reads and writes, so that no client takes a part for the whole.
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
