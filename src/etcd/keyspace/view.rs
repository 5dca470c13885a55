//! Reads of keys, changes and leases.

use super::txn::{Target as _, Unchanged};
use crate::write::{Write, encode_response};
use bytes::Bytes;

use super::records::ChangeId;
use super::txn::{self, Budget};
use super::{Change, Keyspace, Scan, Stats, Storage};
use crate::Error;
use crate::check::{self, require};
use crate::limits::Limits;
use crate::messages::{
    Event, EventType, LeaseLeasesResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};

/// Read access to the keyspace.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub(super) keyspace: &'a Keyspace,
    pub(super) storage: &'a dyn Storage,
}

/// Converts a lease's time to whole seconds.
pub(super) fn seconds(ms: u64) -> i64 {
    (ms / 1000).cast_signed()
}

/// Converts a number of keys for a message.
pub(super) fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl<'a> View<'a> {
    /// Combines the indexes with the storage from which they are derived.
    #[must_use]
    pub fn new(keyspace: &'a Keyspace, storage: &'a dyn Storage) -> View<'a> {
        View { keyspace, storage }
    }

    /// Returns the current revision.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.keyspace.head.revision
    }

    /// Returns the oldest revision that can be read or watched, or 0 before the first compaction.
    #[must_use]
    pub fn compacted(&self) -> i64 {
        self.keyspace.head.compacted.max(0)
    }

    /// Whether a compaction has left values to purge.
    #[must_use]
    pub fn needs_purge(&self) -> bool {
        self.keyspace.needs_purge()
    }

    /// Returns the size of the keyspace.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.keyspace.stats()
    }

    pub(super) fn header(&self) -> Option<ResponseHeader> {
        ResponseHeader::at(self.revision())
    }

    /// Fails while an import has loaded only some of the keys.
    ///
    /// # Errors
    /// [`Error::Importing`].
    pub fn require_complete(&self) -> Result<(), Error> {
        require(self.keyspace.head.importing == 0, Error::Importing)
    }

    /// Returns the value of a key at a revision.
    pub(super) fn get(&self, key: &[u8], revision: i64) -> Option<Change<'a>> {
        Some(Change::read(self.storage, self.keyspace.index.get(key)?.at(revision)?))
    }

    /// Reads a range at once. A [`Scan`] reads one that may be long.
    ///
    /// # Errors
    /// The request is invalid, or its revision cannot be read.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        Scan::new(*self, request.clone())?.finish(*self)
    }

    /// Executes a [read-only](TxnRequest::is_read_only) transaction.
    ///
    /// # Errors
    /// The request is invalid, writes, or reads too much or a revision that cannot be read.
    pub fn txn(&self, request: &TxnRequest, limits: Limits) -> Result<TxnResponse, Error> {
        check::txn(request, limits)?;
        self.require_complete()?;
        txn::execute(&mut { *self }, request, &mut Budget::of_txn())
    }

    /// Replaces `reply` with that of a valid write's entry, if the write succeeds without changing
    /// anything. Returns whether it does.
    pub fn dry_run(&self, write: &Write, reply: &mut Vec<u8>) -> bool {
        let (target, budget) = (&mut Unchanged(*self), &mut Budget::of_txn());
        let result = self.require_complete().and_then(|()| match write {
            Write::Txn(request) => {
                txn::execute(target, request, budget).map(|it| encode_response(&it, reply))
            }
            Write::DeleteRange(request) => {
                target.delete_range(request, budget).map(|it| encode_response(&it, reply))
            }
            _ => Err(Error::Malformed),
        });
        result.is_ok()
    }

    /// Returns the changes of a revision in order, starting at a position.
    ///
    /// # Errors
    /// [`Error::Compacted`], if the revision is before the [oldest](View::oldest) one.
    pub fn changes(
        &self,
        revision: i64,
        from_position: u32,
    ) -> Result<impl Iterator<Item = Change<'a>> + use<'a>, Error> {
        require(revision >= self.oldest(), Error::Compacted)?;
        let view = *self;
        let ids = (from_position..u32::MAX).map(move |position| ChangeId { revision, position });
        Ok(ids.map_while(move |id| view.find(id)))
    }

    /// Returns the event of a change, with the previous value if `prev_kv` is set.
    #[must_use]
    pub fn event(&self, change: &Change<'_>, prev_kv: bool) -> Event {
        let kind = if change.is_deletion() { EventType::Delete } else { EventType::Put };
        let previous = prev_kv.then(|| self.previous(change)).flatten();
        let prev_kv = previous.map(Change::to_key_value);
        Event { kind: kind.into(), kv: Some(change.to_key_value()), prev_kv }
    }

    /// Returns the revision that was current at a log time, unless the history starts there or
    /// later.
    #[must_use]
    pub fn revision_at(&self, time_ms: u64) -> Option<i64> {
        let oldest = self.compacted().max(1);
        let (mut low, mut high) = (oldest, self.revision());
        while low < high {
            let revision = high - (high - low) / 2;
            let first = Change::find(self.storage, ChangeId { revision, position: 0 });
            match first.is_some_and(|change| change.time_ms > time_ms) {
                true => high = revision - 1,
                false => low = revision,
            }
        }
        (low > oldest).then_some(low)
    }

    /// Returns the keys attached to a lease, in order.
    pub fn lease_keys(&self, id: i64) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.keyspace.leases.get(&id).into_iter().flatten().map(|key| &**key)
    }

    /// Reads a lease.
    #[must_use]
    pub fn time_to_live(&self, request: &LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse {
        let (id, time) = (request.id, self.storage.lease(request.id));
        let keys = self.lease_keys(id).take_while(|_| request.keys);
        LeaseTimeToLiveResponse {
            header: self.header(),
            id,
            ttl: time.map_or(-1, |time| seconds(time.left_ms)),
            granted_ttl: time.map_or(0, |time| seconds(time.ttl_ms)),
            keys: keys.map(Bytes::copy_from_slice).collect(),
        }
    }

    /// Lists the leases in the order in which they expire, as etcd does.
    #[must_use]
    pub fn leases(&self) -> LeaseLeasesResponse {
        let mut leases: Vec<_> =
            self.keyspace.leases.keys().map(|&id| LeaseStatus { id }).collect();
        leases.sort_by_cached_key(|lease| self.storage.lease(lease.id).map(|time| time.left_ms));
        LeaseLeasesResponse { header: self.header(), leases }
    }
}
