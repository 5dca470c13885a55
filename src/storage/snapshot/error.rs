//! Snapshot errors. Each message is one line that names the file and the remedy.

use std::fmt;
use std::io;
use std::path::PathBuf;

use kvorum_protocol::{ClusterId, LogIndex};

use super::layout::{FORMAT_VERSION, Fault};
use crate::disk::advice;

/// An error writing or reading a snapshot. It does not affect other snapshots or the log.
#[derive(Debug)]
pub enum SnapshotError {
    /// An I/O operation failed.
    Io {
        /// The failed operation, such as `"write"`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The file is not a snapshot.
    NotSnapshot {
        /// The file.
        path: PathBuf,
    },
    /// The file is corrupt.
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
    /// The table of a backup of several groups is corrupt, or does not match the file.
    Table {
        /// The file.
        path: PathBuf,
        /// The fault.
        fault: &'static str,
    },
    /// The groups of a backup do not own each slot exactly once.
    Ownership {
        /// The file.
        path: PathBuf,
        /// A group that is missing, or whose slots are not those in the root's map.
        group: u32,
    },
    /// A file of another version of the format.
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
    /// The snapshot belongs to another cluster.
    OtherCluster {
        /// The file.
        path: PathBuf,
        /// The cluster ID in the file.
        found: ClusterId,
        /// The expected cluster ID.
        expected: ClusterId,
    },
    /// The snapshot's index differs from the one in its name or announced by its sender.
    OtherIndex {
        /// The file.
        path: PathBuf,
        /// The index in the file.
        found: LogIndex,
        /// The expected index.
        expected: LogIndex,
    },
    /// A part of an incoming snapshot is not contiguous with the bytes received so far.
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
                | SnapshotError::OtherIndex { .. }
        )
    }
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotError::Io { action, path, source } => {
                let advice = advice(source);
                write!(f, "cannot {action} {}: {source}; {advice}", path.display())
            }
            SnapshotError::NotSnapshot { path } => {
                let remedy = "check the path, or load a file of etcd or Redis with `kvorum import`";
                write!(f, "{} is not a kvorum snapshot, or is truncated; {remedy}", path.display())
            }
            SnapshotError::Corrupt { path, chunk, offset, fault } => write!(
                f,
                "{} is corrupt at offset {offset} (chunk {chunk}): {fault}; use another backup \
                 or snapshot. If it is in a node's data directory, the node can copy the data \
                 from its peers",
                path.display()
            ),
            SnapshotError::Table { path, fault } => {
                write!(f, "{}: {fault}; use another backup", path.display())
            }
            SnapshotError::Ownership { path, group } => write!(
                f,
                "{}: group {group} is missing or does not match the root's slot map; use another \
                 backup",
                path.display()
            ),
            SnapshotError::Version { path, found } => write!(
                f,
                "{} has format version {found}, but this release reads versions up to \
                 {FORMAT_VERSION}; use the kvorum release that wrote it",
                path.display()
            ),
            SnapshotError::OtherCluster { path, found, expected } => write!(
                f,
                "{} belongs to cluster {:016x}, not to {:016x}; move it out of the directory",
                path.display(),
                found.0,
                expected.0
            ),
            SnapshotError::OtherIndex { path, found, expected } => write!(
                f,
                "{} is the snapshot at index {found}, not at {expected}; move it out of the \
                 directory",
                path.display()
            ),
            SnapshotError::Gap { path, found, expected } => write!(
                f,
                "{}: received a part at offset {found}, but expected offset {expected}; resend \
                 from there",
                path.display()
            ),
        }
    }
}

impl std::error::Error for SnapshotError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            SnapshotError::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}
