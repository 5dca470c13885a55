//! An etcd snapshot file as the source of an import.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use kvorum_etcd::messages::KeyValue;

use super::ImportError;
use super::bolt::Problem;
use super::import::{Origin, Source, Warn};
use super::snapshot::{Lease, Snapshot};
use kvorum_formats::Name;

/// The most writes that etcd may have made after a snapshot, as `kvorum restore` assumes.
const REVISION_MARGIN: i64 = 1_000_000_000_000;

/// A file from `etcdctl snapshot save`, or the `member/snap/db` of a stopped etcd.
pub struct SnapshotFile {
    path: PathBuf,
    snapshot: Snapshot<File>,
    /// The number of keys returned so far.
    position: usize,
}

impl SnapshotFile {
    /// Reads and checks the whole file. `warn` receives a line for each thing that may be missing.
    ///
    /// # Errors
    /// The file is damaged, or etcd is using it.
    pub fn open(path: &Path, file: File, warn: Warn<'_>) -> Result<SnapshotFile, ImportError> {
        // A running etcd holds an exclusive lock, and reuses pages while they are read here.
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            let what = "a running etcd is using the file; stop etcd, or use --from etcd://HOST";
            return Err(failure(path, what));
        }
        let len = file.metadata().map_err(Problem::Io).map(|metadata| metadata.len());
        let snapshot = len.and_then(|len| Snapshot::open(file, len));
        let snapshot = snapshot.map_err(|problem| failure(path, problem))?;
        let Snapshot { bolt, users, roles, .. } = &snapshot;
        if !bolt.has_hash {
            warn(
                "the file has no SHA-256, so damaged values cannot be detected; a member/snap/db \
                 also lacks the last writes before a crash, which are only in etcd's WAL",
            );
        }
        if users + roles > 0 {
            warn(&format!(
                "etcd's users ({users}) and roles ({roles}) are not copied; create the users with \
                 `kvorum user`"
            ));
        }
        Ok(SnapshotFile { path: path.to_owned(), snapshot, position: 0 })
    }

    /// Returns whether one of the two meta pages is invalid, so that writes may be missing.
    #[must_use]
    pub fn has_invalid_meta_page(&self) -> bool {
        self.snapshot.bolt.has_invalid_meta_page
    }
}

impl Source for SnapshotFile {
    fn origin(&self) -> Origin {
        let keys = self.snapshot.records.len() as u64;
        Origin {
            cluster_id: None,
            revision: self.snapshot.revision,
            unknown_revisions: REVISION_MARGIN,
            keys,
        }
    }

    fn lease_ids(&mut self) -> Result<BTreeSet<i64>, ImportError> {
        Ok(self.snapshot.leases.keys().copied().collect())
    }

    fn next_page(&mut self, warn: Warn<'_>) -> Result<Option<Vec<KeyValue>>, ImportError> {
        let Some(&record) = self.snapshot.records.get(self.position) else { return Ok(None) };
        self.position += 1;
        let mut kv = self.snapshot.key(record).map_err(|problem| failure(&self.path, problem))?;
        // etcd also keeps such a key when it loads the file.
        if kv.lease != 0 && !self.snapshot.leases.contains_key(&kv.lease) {
            let key = Name(&kv.key);
            warn(&format!("the lease of the key {key} is missing, so the key will not expire"));
            kv.lease = 0;
        }
        Ok(Some(vec![kv]))
    }

    /// A lease restarts, as in etcd after a restore: from its checkpoint if it has one.
    fn ttls(&mut self, id: i64) -> Result<(i64, i64), ImportError> {
        let Lease { ttl, remaining_ttl, .. } = self.snapshot.leases[&id];
        Ok((ttl, if remaining_ttl > 0 { remaining_ttl } else { ttl }))
    }

    fn current_revision(&mut self) -> Result<i64, ImportError> {
        Ok(self.snapshot.revision)
    }
}

fn failure(path: &Path, what: impl ToString) -> ImportError {
    ImportError::File(kvorum_formats::ImportError::new(path, what.to_string()))
}
