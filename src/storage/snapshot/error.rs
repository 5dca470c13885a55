//! Snapshot errors. Each message is one line that names the file and the remedy.

use std::io;
use std::path::PathBuf;

use kvorum_protocol::{ClusterId, LogIndex};
use kvorum_values::Damage;

use super::layout::{FORMAT_VERSION, Fault};
use crate::disk::advice;

/// An error writing or reading a snapshot. It does not affect other snapshots or the log.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// An I/O operation failed.
    #[error("cannot {action} {path}: {source}; {}", advice(source))]
    Io {
        /// The failed operation, such as `"write"`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The file is not a snapshot.
    #[error(
        "{path} is not a kvorum snapshot, or is truncated; check the path, decrypt it, or load a \
         file of etcd or Redis with `kvorum import`"
    )]
    NotSnapshot {
        /// The file.
        path: PathBuf,
    },
    /// The file is corrupt.
    #[error(
        "{path} is corrupt at offset {offset} (chunk {chunk}): {fault}; use another backup or \
         snapshot. If it is in a node's data directory, the node can copy the data from its peers \
         after `kvorum repair`"
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The chunk, from 0.
        chunk: u64,
        /// Where in the file it starts.
        offset: u64,
        /// The fault.
        fault: Fault,
    },
    /// A value of an incremental snapshot is damaged or missing.
    #[error(
        "{path} is incomplete: {damage}; put a missing file back, copy the data from any peers \
         with `kvorum repair`, restore a backup or the archive, or save the other keys with \
         `kvorum restore --skip-damaged-values`"
    )]
    Values {
        /// The key file.
        path: PathBuf,
        /// The value.
        damage: Damage,
    },
    /// The table of a backup of several groups is corrupt, or does not match the file.
    #[error("{path}: {fault}; use another backup")]
    Table {
        /// The file.
        path: PathBuf,
        /// The fault.
        fault: &'static str,
    },
    /// The groups of a backup do not own each slot exactly once.
    #[error(
        "{path}: group {group} is missing or does not match the root's slot map; use another \
         backup"
    )]
    Ownership {
        /// The file.
        path: PathBuf,
        /// A group that is missing, or whose slots are not those in the root's map.
        group: u32,
    },
    /// A file of another version of the format.
    #[error(
        "{path} has format version {found}, but this release reads versions up to \
         {FORMAT_VERSION}; use the kvorum release that wrote it"
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
    /// The snapshot belongs to another cluster.
    #[error(
        "{path} belongs to cluster {:016x}, not to {:016x}; move it out of the directory",
        found.0,
        expected.0
    )]
    OtherCluster {
        /// The file.
        path: PathBuf,
        /// The cluster ID in the file.
        found: ClusterId,
        /// The expected cluster ID.
        expected: ClusterId,
    },
    /// The snapshot has the cluster ID of the log, but another history.
    #[error(
        "{path} does not match the segment-*.log files beside it: either may come from another or \
         an earlier cluster with the same member list; move out the files that were copied here, \
         and put back this node's own"
    )]
    OtherHistory {
        /// The file.
        path: PathBuf,
    },
    /// The snapshot's index differs from the one in its name or announced by its sender.
    #[error(
        "{path} is the snapshot at index {found}, not at {expected}; move it out of the directory"
    )]
    OtherIndex {
        /// The file.
        path: PathBuf,
        /// The index in the file.
        found: LogIndex,
        /// The expected index.
        expected: LogIndex,
    },
    /// A part of an incoming snapshot is not contiguous with the bytes received so far.
    #[error(
        "{path}: received a part at offset {found}, but expected offset {expected}; resend from \
         there"
    )]
    Gap {
        /// The file.
        path: PathBuf,
        /// The offset of the part.
        found: u64,
        /// The expected offset.
        expected: u64,
    },
}

impl SnapshotError {
    /// Returns whether the file is damaged, rather than inaccessible or incompatible.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            SnapshotError::NotSnapshot { .. }
                | SnapshotError::Corrupt { .. }
                | SnapshotError::Values { .. }
                | SnapshotError::OtherIndex { .. }
        )
    }
}
