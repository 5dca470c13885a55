//! The errors of a restore.

use std::fmt;
use std::io;
use std::path::PathBuf;

use kvorum_protocol::LogIndex;
use kvorum_storage::disk::{DiskError, advice};

use super::list;
use crate::Error;

/// The reason that a restore failed.
#[derive(Debug)]
pub(crate) enum RestoreError {
    /// The member list is invalid, or does not include this node.
    Members(String),
    /// The target directory is not empty.
    NotEmpty(PathBuf),
    /// The target directory holds only the leftovers of an interrupted restore.
    Interrupted(PathBuf),
    /// The target directory cannot be created or read.
    Directory {
        /// The directory.
        path: PathBuf,
        /// The operating system error.
        source: io::Error,
    },
    /// The directory cannot be used.
    Disk(DiskError),
    /// The source directory is in use by a running node.
    Running(PathBuf),
    /// The source directory has no log entries.
    Nothing {
        /// The directory.
        path: PathBuf,
        /// Descriptions of the files that the directory has instead.
        notes: Vec<String>,
    },
    /// An entry that is to be skipped is not in the log after the snapshot.
    NoSuchEntry {
        /// The entry.
        index: LogIndex,
        /// The last entry that the snapshot covers.
        snapshot: LogIndex,
        /// The last entry of the log.
        last: LogIndex,
    },
    /// Entries are to be skipped, but the source is a backup.
    NoLog(PathBuf),
    /// Several sources are given without a point.
    Sources,
    /// A backup has several groups, and `--group` names none of them.
    Groups {
        /// The backup.
        path: PathBuf,
        /// Its groups.
        groups: Vec<u32>,
        /// The value of `--group`.
        missing: Option<u32>,
    },
    /// `--group` does not name the only group of the source.
    OtherGroup {
        /// The source's group; `None` if it is not sharded.
        found: Option<u32>,
    },
    /// The margin would leave too few versions.
    Margin {
        /// The largest possible margin.
        max: u64,
    },
}

impl From<RestoreError> for Error {
    fn from(error: RestoreError) -> Error {
        match error {
            RestoreError::Members(what) => Error::Refused(what),
            error => Error::Command(error.to_string().into()),
        }
    }
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreError::Members(what) => f.write_str(what),
            RestoreError::NotEmpty(path) => {
                write!(f, "{}: the directory is not empty; choose another --data", path.display())
            }
            RestoreError::Interrupted(path) => write!(
                f,
                "{}: the directory contains the files of an interrupted restore; empty it, or \
                 choose another --data",
                path.display()
            ),
            RestoreError::Directory { path, source } => {
                write!(f, "{}: {source}; {}", path.display(), advice(source))
            }
            RestoreError::Disk(error) => error.fmt(f),
            RestoreError::Running(path) => write!(
                f,
                "{}: a node is running there; stop it, or use `kvorum backup`",
                path.display()
            ),
            RestoreError::Nothing { path, notes } => {
                write!(f, "{}: no data to restore", path.display())?;
                notes.iter().try_for_each(|note| write!(f, "; {note}"))?;
                f.write_str("; give a backup, or the data directory of a stopped node")
            }
            RestoreError::NoSuchEntry { index, snapshot, last } => write!(
                f,
                "--skip-entry {index}: only entries after index {snapshot} and up to index {last} \
                 can be skipped in this directory; check the index, or use the directory of the \
                 node that reported it"
            ),
            RestoreError::NoLog(path) => write!(
                f,
                "--skip-entry: {} is a backup and has no log entries; give the data directory of a \
                 stopped node",
                path.display()
            ),
            RestoreError::Sources => f.write_str(
                "several sources need --to-time, --to-version or --latest; or give only one",
            ),
            RestoreError::Groups { path, groups, missing: Some(missing) } => write!(
                f,
                "--group: {} has no group {missing}; choose one of the groups {}",
                path.display(),
                list(groups.iter().copied())
            ),
            RestoreError::Groups { path, groups, missing: None } => write!(
                f,
                "{} is a backup of the groups {}; restore each as its own cluster with --group N, \
                 start them, and add each other group to group 1 with `kvorum shard add`; for a \
                 machine, give its --config or --groups instead",
                path.display(),
                list(groups.iter().copied())
            ),
            RestoreError::OtherGroup { found: Some(group) } => {
                write!(f, "--group: the source holds only group {group}; check the source")
            }
            RestoreError::OtherGroup { found: None } => {
                f.write_str("--group: the source is not from a sharded store; omit the flag")
            }
            RestoreError::Margin { max } => write!(
                f,
                "--version-margin: the version counter would run out; give a margin of at most \
                 {max}"
            ),
        }
    }
}
