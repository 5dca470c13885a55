//! Finds the live keys and the leases in etcd's buckets.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | a revision, and `t` for a deletion | a `KeyValue` |
//! | `lease` | the id | a `Lease` |
//! | `meta` | `finishedCompactRev`, `scheduledCompactRev` | a revision |
//! | `authUsers`, `authRoles` | the name | not read |
//!
//! A revision is a big-endian number, `_`, and the number of the change within its transaction.
//! Memory holds one value at a time, the leases, and a hash and a place for each live key.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;

use kvorum_etcd::limits::REVISION_MAX;
use kvorum_etcd::messages::KeyValue;
use prost::Message;
use sha2::{Digest as _, Sha256};

use super::bolt::{Bolt, Extent, Problem};

/// The revisions and versions that an import accepts.
const NUMBERS: std::ops::RangeInclusive<i64> = 1..=REVISION_MAX / 2;

/// etcd's `leasepb.Lease`.
#[derive(Clone, Copy, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = 1)]
    id: i64,
    #[prost(int64, tag = 2)]
    pub ttl: i64,
    /// The seconds that remained at the last checkpoint, or 0 without one.
    #[prost(int64, tag = 3)]
    pub remaining_ttl: i64,
}

/// The state of an etcd at the newest revision in its file.
pub(super) struct Snapshot<F> {
    pub bolt: Bolt<F>,
    pub revision: i64,
    /// The record of each live key, in the order of the file.
    pub records: Vec<Extent>,
    pub leases: BTreeMap<i64, Lease>,
    pub users: u64,
    pub roles: u64,
}

impl<F: FileExt> Snapshot<F> {
    /// Reads and checks all records of a file of `len` bytes.
    pub fn open(file: F, len: u64) -> Result<Snapshot<F>, Problem> {
        let bolt = Bolt::open(file, len)?;
        let (mut revision, mut live) = (1, BTreeMap::new());
        bolt.for_each("key", |name, record| {
            let (name, is_deletion) = match name {
                [name @ .., b't'] if name.len() == 17 => (name, true),
                _ => (name, false),
            };
            revision = revision.max(parse_revision(name, record)?);
            // `etcdutl snapshot restore --bump-revision` writes an empty record.
            if record.len == 0 {
                return Ok(());
            }
            let kv: KeyValue = decode(&bolt, record)?;
            let hash: [u8; 32] = Sha256::digest(&kv.key).into();
            if is_deletion {
                live.remove(&hash);
                return Ok(());
            }
            live.insert(hash, record);
            record.require(is_valid(&kv, revision), "a key has invalid metadata")
        })?;

        // A compaction removes deletions, and so possibly the newest revisions.
        bolt.for_each("meta", |name, value| {
            if matches!(name, b"finishedCompactRev" | b"scheduledCompactRev") {
                revision = revision.max(parse_revision(&bolt.read(value)?, value)?);
            }
            Ok(())
        })?;

        let mut leases = BTreeMap::new();
        bolt.for_each("lease", |name, record| {
            let lease: Lease = decode(&bolt, record)?;
            leases.insert(lease.id, lease);
            let is_valid = lease.id != 0 && name == lease.id.to_be_bytes() && lease.ttl >= 0;
            record.require(is_valid, "a lease is invalid")
        })?;

        let mut records: Vec<Extent> = live.into_values().collect();
        records.sort_unstable();
        let (users, roles) = (count(&bolt, "authUsers")?, count(&bolt, "authRoles")?);
        Ok(Snapshot { bolt, revision, records, leases, users, roles })
    }

    /// Reads one of the `records`.
    pub fn key(&self, record: Extent) -> Result<KeyValue, Problem> {
        decode(&self.bolt, record)
    }
}

fn is_valid(kv: &KeyValue, revision: i64) -> bool {
    !kv.key.is_empty()
        && kv.mod_revision == revision
        && (1..=revision).contains(&kv.create_revision)
        && NUMBERS.contains(&kv.version)
}

/// Parses a revision. An error names the offset of `place`.
fn parse_revision(bytes: &[u8], place: Extent) -> Result<i64, Problem> {
    let revision = match bytes.split_first_chunk() {
        Some((main, [b'_', change @ ..])) if change.len() == 8 => i64::from_be_bytes(*main),
        _ => -1,
    };
    // etcd accepts a compaction at revision 0.
    let is_valid = revision == 0 || NUMBERS.contains(&revision);
    place.require(is_valid, "a revision is invalid").map(|()| revision)
}

fn decode<M: Message + Default>(bolt: &Bolt<impl FileExt>, record: Extent) -> Result<M, Problem> {
    let message = M::decode(bolt.read(record)?);
    message.map_err(|_| Problem::Damaged(record.offset, "a record cannot be decoded"))
}

/// Counts the keys of a bucket that need not exist.
fn count(bolt: &Bolt<impl FileExt>, bucket: &'static str) -> Result<u64, Problem> {
    let mut count = 0;
    let walked = bolt.for_each(bucket, |_, _| {
        count += 1;
        Ok(())
    });
    match walked {
        Ok(()) | Err(Problem::NoBucket(_)) => Ok(count),
        Err(problem) => Err(problem),
    }
}
