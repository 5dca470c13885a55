//! The stored form of the keyspace: one head, and one immutable record for each change.
//! `FORMAT.md` has the layouts.

use bytes::Bytes;

use crate::limits::REVISION_MAX;
use crate::messages::KeyValue;

/// Read access to the replicated records and leases.
pub trait Storage {
    /// Returns the record with this name.
    fn record(&self, name: &[u8]) -> Option<&[u8]>;

    /// Returns the times of a lease.
    fn lease(&self, id: i64) -> Option<LeaseTime>;
}

/// Write access for one log entry.
pub trait StorageMut: Storage {
    /// Returns the log time of the entry in milliseconds.
    fn time_ms(&self) -> u64;

    /// Returns the entry's next random number, which is equal on all nodes.
    fn random(&self) -> u64;

    /// Creates or replaces a record.
    fn put_record(&mut self, name: &[u8], record: &[u8]);

    /// Removes a record.
    fn remove_record(&mut self, name: &[u8]);

    /// Creates or renews a lease.
    fn start_lease(&mut self, id: i64, time: LeaseTime);

    /// Removes a lease.
    fn remove_lease(&mut self, id: i64);
}

/// The times of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    /// The TTL that a renewal restores.
    pub ttl_ms: u64,
    /// The time until it expires.
    pub left_ms: u64,
}

/// The name of the [`Head`].
pub(super) const HEAD: &[u8] = b"";

/// The state that no change records. It is stored with the first write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The current revision. The stored one is only a lower bound: a change does not update it.
    pub(super) revision: i64,
    /// The oldest readable revision, or -1 before the first compaction.
    pub(super) compacted: i64,
    /// The source's revision while an import is unfinished, or 0.
    pub(super) importing: i64,
}

impl Default for Head {
    fn default() -> Head {
        Head { revision: 1, compacted: -1, importing: 0 }
    }
}

impl Head {
    pub(super) fn encode(&self) -> Vec<u8> {
        [self.revision, self.compacted, self.importing].map(i64::to_le_bytes).concat()
    }

    pub(super) fn decode(record: &[u8]) -> Option<Head> {
        let (&[revision, compacted, importing], []) = record.as_chunks() else { return None };
        let [revision, compacted, importing] =
            [revision, compacted, importing].map(i64::from_le_bytes);
        let is_valid = (1..=REVISION_MAX).contains(&revision)
            && (-1..=revision).contains(&compacted)
            && (0..compacted.max(1)).contains(&importing);
        is_valid.then_some(Head { revision, compacted, importing })
    }
}

/// Identifies a change, and orders it among all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangeId {
    pub(super) revision: i64,
    /// The changes of a revision are numbered from 0, except for imported ones.
    pub(super) position: u32,
}

impl ChangeId {
    /// Returns the name of the change's record.
    pub(super) fn name(self) -> [u8; 12] {
        let mut name = [0; 12];
        name[..8].copy_from_slice(&self.revision.to_be_bytes());
        name[8..].copy_from_slice(&self.position.to_be_bytes());
        name
    }

    pub(super) fn from_name(name: &[u8]) -> Option<ChangeId> {
        let (revision, position) = name.split_first_chunk()?;
        let revision = i64::from_be_bytes(*revision);
        let position = u32::from_be_bytes(position.try_into().ok()?);
        (1..=REVISION_MAX).contains(&revision).then_some(ChangeId { revision, position })
    }
}

/// The bytes of a change's record before the key.
const FIXED_BYTES: usize = 40;

/// A write or a deletion of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    pub(super) id: ChangeId,
    /// The log time of its entry.
    pub(super) time_ms: u64,
    pub(super) create_revision: i64,
    /// 0 for a deletion.
    pub(super) version: i64,
    pub(super) lease: i64,
    /// The key.
    pub key: &'a [u8],
    /// The new value.
    pub value: &'a [u8],
}

impl<'a> Change<'a> {
    /// Returns the change that deletes a key.
    pub(super) fn deletion(id: ChangeId, time_ms: u64, key: &'a [u8]) -> Change<'a> {
        Change { id, time_ms, create_revision: 0, version: 0, lease: 0, key, value: &[] }
    }

    /// Whether the key was deleted.
    #[must_use]
    pub fn is_deletion(&self) -> bool {
        self.version == 0
    }

    /// Returns the length of the record.
    pub(super) fn bytes(&self) -> usize {
        FIXED_BYTES + self.key.len() + self.value.len()
    }

    /// Whether a write could have produced the change.
    pub(super) fn is_valid(&self) -> bool {
        let is_write = (1..=REVISION_MAX).contains(&self.version)
            && (1..=self.id.revision).contains(&self.create_revision);
        !self.key.is_empty()
            && (is_write || *self == Change::deletion(self.id, self.time_ms, self.key))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let fixed = [
            self.time_ms.to_le_bytes(),
            self.create_revision.to_le_bytes(),
            self.version.to_le_bytes(),
            self.lease.to_le_bytes(),
            (self.key.len() as u64).to_le_bytes(),
        ];
        [fixed.as_flattened(), self.key, self.value].concat()
    }

    pub(super) fn decode(id: ChangeId, record: &'a [u8]) -> Option<Change<'a>> {
        let (fixed, rest) = record.split_at_checked(FIXED_BYTES)?;
        let &[time_ms, created, version, lease, key_len] = fixed.as_chunks().0 else { return None };
        let (key, value) = rest.split_at_checked(u64::from_le_bytes(key_len).try_into().ok()?)?;
        let [create_revision, version, lease] = [created, version, lease].map(i64::from_le_bytes);
        let time_ms = u64::from_le_bytes(time_ms);
        Some(Change { id, time_ms, create_revision, version, lease, key, value })
    }

    /// Looks a change up.
    pub(super) fn find(storage: &'a dyn Storage, id: ChangeId) -> Option<Change<'a>> {
        Change::decode(id, storage.record(&id.name())?)
    }

    /// Reads a change that the index names.
    pub(super) fn read(storage: &'a dyn Storage, id: ChangeId) -> Change<'a> {
        Change::find(storage, id).expect("the index is derived from the records")
    }

    /// Copies the change into a message.
    pub(super) fn to_key_value(self) -> KeyValue {
        let Change { id, create_revision, version, lease, key, value, .. } = self;
        let [key, value] = [key, value].map(Bytes::copy_from_slice);
        KeyValue { key, create_revision, mod_revision: id.revision, version, value, lease }
    }
}
