//! Archive errors. Each message is one line.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use kvorum_bucket::Address;
use kvorum_core::ReplayError;
use kvorum_protocol::{ClusterId, LogIndex};

use super::point::{Coverage, Point};
use crate::disk::{Disk, DiskError, advice};
use crate::snapshot::SnapshotError;
use crate::wal::WalError;

/// The most ranges that a message lists.
const RANGES_SHOWN_MAX: usize = 6;

/// An error writing or reading an archive.
#[derive(Debug)]
pub enum ArchiveError {
    /// The archive shares the disk of the data, which needs the remaining space.
    SharedDisk,
    /// An I/O operation failed.
    Io {
        /// The failed operation, such as `"write"`.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// A request to a bucket failed.
    Bucket(kvorum_bucket::Error),
    /// The archive's disk is not mounted, or is not the one that the node has used.
    Absent {
        /// The `--archive-dir`.
        archive: PathBuf,
        /// The file with which the operator accepts the directory as it is.
        accept: PathBuf,
    },
    /// A log segment of the archive is invalid.
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the invalid header or batch.
        offset: usize,
        /// The fault.
        fault: String,
    },
    /// A snapshot cannot be read or written.
    Snapshot(SnapshotError),
    /// A node's write-ahead log cannot be read.
    Wal(Box<WalError>),
    /// An intact batch cannot be replayed.
    Replay(ReplayError),
    /// The directory has no archived entries and no log.
    Empty(PathBuf),
    /// No range contains the point.
    NotCovered {
        /// The requested point; `None` if the user gave none.
        point: Option<Point>,
        /// The ranges that can be restored.
        available: Vec<Coverage>,
    },
    /// The version is among those that a restored cluster has skipped.
    Skipped {
        /// The requested version.
        version: LogIndex,
    },
    /// Several histories contain the point.
    Ambiguous {
        /// The requested point.
        point: Point,
        /// The ranges that contain it.
        candidates: Vec<Coverage>,
    },
    /// Log time has gone back, so that a time can mean several versions of one history.
    WrongClock {
        /// The requested point.
        point: Point,
        /// The cluster.
        cluster: ClusterId,
        /// The lowest and the highest of those versions.
        versions: (LogIndex, LogIndex),
    },
    /// A file that the point needs is damaged.
    Interrupted {
        /// The requested point.
        point: Point,
        /// The fault.
        cause: Box<ArchiveError>,
        /// The part of the range before the damage, if any.
        intact: Option<Coverage>,
    },
}

impl ArchiveError {
    /// Returns a function that wraps the error of an operation on the file `name`.
    pub(super) fn io<'a>(
        action: &'static str,
        disk: &'a dyn Disk,
        name: &'a str,
    ) -> impl Fn(io::Error) -> ArchiveError + 'a {
        move |source| ArchiveError::Io { action, path: disk.path(name), source }
    }
}

/// Quotes a path for a shell, if that is necessary.
fn shell_word(path: &Path) -> String {
    let path = path.to_string_lossy();
    match path.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it)) {
        true => path.into_owned(),
        false => format!("'{}'", path.replace('\'', r"'\''")),
    }
}

impl fmt::Display for ArchiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ArchiveError::SharedDisk => f.write_str(
                "the archive is on the disk of --data, and leaves the remaining space to the data; \
                 move --archive-dir to another disk, or shorten --archive-retention",
            ),
            ArchiveError::Io { action, path, source } => {
                write!(f, "cannot {action} {}: {source}; {}", path.display(), advice(source))
            }
            ArchiveError::Bucket(error) => error.fmt(f),
            ArchiveError::Absent { archive, accept } => write!(
                f,
                "this node's archive is not in {}; mount its disk, or accept the directory as it \
                 is, which the node's user must own, with: mkdir -p {} && touch {}",
                archive.display(),
                shell_word(archive),
                shell_word(accept)
            ),
            ArchiveError::Damaged { path, offset, fault } => {
                write!(f, "{} is damaged at offset {offset}: {fault}", path.display())
            }
            ArchiveError::Snapshot(error) => error.fmt(f),
            ArchiveError::Wal(error) => f.write_str(&error.finding()),
            ArchiveError::Replay(error) => write!(f, "a batch is invalid: {error}"),
            ArchiveError::Empty(path) if Address::is_one(path) => {
                write!(f, "{} has no backup and no archive; check the address", path.display())
            }
            ArchiveError::Empty(path) => write!(
                f,
                "{} has no archive and no log; give a node's --archive-dir or its data directory",
                path.display()
            ),
            ArchiveError::NotCovered { point, available } => {
                match point {
                    Some(point) => write!(f, "cannot restore to {point}: no range contains it")?,
                    None => f.write_str(
                        "restoring an archive needs --to-time, --to-version or --latest",
                    )?,
                }
                write!(f, "; available: {}", Ranges(available))
            }
            ArchiveError::Skipped { version } => write!(
                f,
                "cannot restore to version {version}: the selected history has skipped it after a \
                 restore; it may belong to another one, so check --cluster and --started"
            ),
            ArchiveError::Ambiguous { point, candidates } => {
                let have_one_id = candidates.iter().all(|it| it.cluster == candidates[0].cluster);
                write!(
                    f,
                    "cannot restore to {point}: several histories contain it: {}; choose one with \
                     {}a --started that `kvorum restore --latest --dry-run` lists, or give only \
                     its directories, its last time as --to-time, or a --to-version",
                    Ranges(candidates),
                    if have_one_id { "" } else { "--cluster, or with " }
                )
            }
            ArchiveError::WrongClock { point, cluster, versions: (first, last) } => write!(
                f,
                "cannot restore to {point}: a clock was wrong, so this time can mean a version \
                 from {first} to {last}; choose one with `kvorum wal find`, and give it as \
                 --to-version with --cluster {:016x}, or give a time outside that period",
                cluster.0
            ),
            ArchiveError::Interrupted { point, cause, intact } => write!(
                f,
                "cannot restore to {point}: {cause}; add another member's archive, or choose \
                 another point; available before the damage: {}",
                Ranges(intact.as_slice())
            ),
        }
    }
}

/// Displays the newest ranges of a list.
pub struct Ranges<'a>(pub &'a [Coverage]);

impl fmt::Display for Ranges<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (older, shown) = self.0.split_at(self.0.len().saturating_sub(RANGES_SHOWN_MAX));
        let shown: Vec<String> = shown.iter().map(Coverage::to_string).collect();
        f.write_str(&shown.join(", "))?;
        match older.len() {
            0 if shown.is_empty() => f.write_str("nothing"),
            0 => Ok(()),
            count => write!(f, ", and {count} older ranges that `kvorum wal ranges` lists"),
        }
    }
}

impl std::error::Error for ArchiveError {}

impl From<SnapshotError> for ArchiveError {
    fn from(error: SnapshotError) -> ArchiveError {
        match error {
            SnapshotError::Io { action, path, source } => match source.downcast() {
                Ok(error) => ArchiveError::Bucket(error),
                Err(source) => ArchiveError::Snapshot(SnapshotError::Io { action, path, source }),
            },
            error => ArchiveError::Snapshot(error),
        }
    }
}

impl From<kvorum_bucket::Error> for ArchiveError {
    fn from(error: kvorum_bucket::Error) -> ArchiveError {
        ArchiveError::Bucket(error)
    }
}

impl From<WalError> for ArchiveError {
    fn from(error: WalError) -> ArchiveError {
        ArchiveError::Wal(Box::new(error))
    }
}

impl From<DiskError> for ArchiveError {
    fn from(error: DiskError) -> ArchiveError {
        match error {
            DiskError::Io { action, path, source } => ArchiveError::Io { action, path, source },
            DiskError::Locked { directory } => ArchiveError::Io {
                action: "lock",
                path: directory,
                source: io::Error::new(io::ErrorKind::AlreadyExists, "another node archives there"),
            },
        }
    }
}
