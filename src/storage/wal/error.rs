//! Log errors. Each message is one line that names the file and the remedy. Callers must never
//! handle one by starting with less data.

use std::path::PathBuf;
use std::{fmt, io};

use kvorum_core::ReplayError;
use kvorum_protocol::{ClusterId, DecodeError, LogIndex, Lsn, NodeId};

use super::identity::IDENTITY_NAME;
use super::state::Discontinuity;
use crate::disk::advice;

/// An error opening, writing or reading the log.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An I/O operation failed. This is fatal for the writer, because unsynced data may or may not
    /// be on disk.
    #[error("cannot {action} {path}: {source}; {}{}", advice(source), restart_advice(action))]
    Io {
        /// The failed operation, such as `"sync"`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The disk is full. The records stay staged, a partial write has no effect, and the write can
    /// be retried once there is space.
    #[error("cannot allocate space for {path}: {source}; {}", advice(source))]
    NoSpace {
        /// The segment that could not be created or written.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The active segment's path no longer refers to it: the file or its directory was removed or
    /// replaced.
    #[error(
        "data directory {} was removed or replaced while the node was running ({path} no longer \
         exists), so new writes would be lost on exit; {}",
        path.parent().unwrap_or(path).display(),
        lost()
    )]
    Lost {
        /// The segment.
        path: PathBuf,
    },
    /// The dump cannot be written to the output.
    #[error("cannot write the output: {source}")]
    Output {
        /// The OS error.
        source: io::Error,
    },
    /// The writer stopped after an earlier fatal error.
    #[error("the log was stopped by an earlier error")]
    Stopped,
    /// Durable data is corrupt.
    #[error("{}; {}", self.finding(), self.remedy())]
    Corrupt {
        /// The segment.
        path: PathBuf,
        /// The offset in the segment.
        offset: u64,
        /// The expected record.
        lsn: Lsn,
        /// The first entry that is missing.
        index: LogIndex,
        /// The fault.
        fault: Fault,
    },
    /// A record has valid checksums but cannot be interpreted.
    #[error("{}; {}", self.finding(), self.remedy())]
    InvalidRecord {
        /// The segment.
        path: PathBuf,
        /// The offset in the segment.
        offset: u64,
        /// The record.
        lsn: Lsn,
        /// The reason.
        defect: RecordDefect,
    },
    /// A file of another version of the format.
    #[error(
        "{path} has format version {found}, but this release reads version {}; use the kvorum \
         release that wrote it",
        super::layout::FORMAT_VERSION
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
    /// The end of the log is damaged, so the node's latest vote and acknowledgements are unknown.
    #[error(
        "{path} is {} and cannot be repaired, because the node's last vote and acknowledged \
         entries are not recorded after that; {}",
        match (offset, fault) {
            (0, Fault::NoRecord) => "missing".to_owned(),
            _ => format!("damaged at offset {offset} ({fault})"),
        },
        replace()
    )]
    EndLost {
        /// The last segment.
        path: PathBuf,
        /// Where the damage begins.
        offset: u64,
        /// The fault.
        fault: Fault,
    },
    /// The file that describes a pending repair is corrupt.
    #[error("{path}, the plan of an interrupted repair, is damaged; {}", replace())]
    PlanDamaged {
        /// The file.
        path: PathBuf,
    },
    /// The log lacks entries that were committed at the last stop.
    #[error(
        "{path}: the log ends at index {found}, but had reached {expected} when the node last \
         stopped; put back its most recent segment-*.log files, or delete this file to start \
         without the later writes"
    )]
    OldLog {
        /// The file `last-stop`.
        path: PathBuf,
        /// The index in that file.
        expected: LogIndex,
        /// The end of the log.
        found: LogIndex,
    },
    /// The log has grown since the repair that the file describes.
    #[error(
        "{path} is the plan of a completed repair, and would truncate later entries; delete it"
    )]
    PlanOutdated {
        /// The file.
        path: PathBuf,
    },
    /// The directory contains no log.
    #[error("{directory}: not a kvorum data directory; check the path")]
    NoLog {
        /// The directory.
        directory: PathBuf,
    },
    /// A required file is missing.
    #[error("{}; {}", self.finding(), self.remedy())]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// A file has a malformed segment name.
    #[error(
        "{path} has a malformed log segment name; restore its name if it is a segment, or else \
         move it out of the directory"
    )]
    MalformedName {
        /// The file.
        path: PathBuf,
    },
    /// The directory needs a later release.
    #[error(
        "{guard}: this release cannot read the cluster version of the directory; nothing was \
         changed; start the release in that file's name, or a later one"
    )]
    LaterRelease {
        /// The guard file, which names that release.
        guard: PathBuf,
    },
    /// The identity file is corrupt.
    #[error("{path} is damaged; {}", replace())]
    IdentityDamaged {
        /// The file.
        path: PathBuf,
    },
    /// The directory belongs to another node.
    #[error(
        "{path} belongs to node {found}, not to node {expected}; start with --id {found}, or with \
         another --data"
    )]
    OtherNode {
        /// The identity file.
        path: PathBuf,
        /// The node ID in the file.
        found: NodeId,
        /// The configured node ID.
        expected: NodeId,
    },
    /// The directory belongs to another cluster.
    #[error(
        "{path} belongs to cluster {:016x}, but the --member list identifies cluster {:016x}; \
         pass the directory's initial member list, omit --member, or use another --data",
        found.0,
        expected.0
    )]
    OtherCluster {
        /// The identity file.
        path: PathBuf,
        /// The cluster ID in the file.
        found: ClusterId,
        /// The configured cluster ID.
        expected: ClusterId,
    },
    /// A segment came from another directory.
    #[error(
        "{path} belongs to another data directory; move it out of this one, or restore the \
         directory"
    )]
    ForeignSegment {
        /// The segment.
        path: PathBuf,
    },
}

/// The reason why the expected record could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// There is no record at all.
    NoRecord,
    /// The record header's checksum does not match.
    HeaderChecksum,
    /// It is a record of another segment, from before this file was recycled.
    OtherSegment,
    /// The record does not follow its predecessor: its LSN or chained checksum is wrong.
    Chain,
    /// Its length reaches beyond the segment.
    Length,
    /// The body's checksum does not match.
    BodyChecksum,
    /// The segment's first block is damaged.
    SegmentHeader,
    /// The file size differs from the size in the segment header.
    FileLength {
        /// The size in the header, in bytes.
        expected: u64,
        /// The actual size, in bytes.
        found: u64,
    },
    /// The next segment starts at a later record.
    RecordsMissing {
        /// Where the next segment starts.
        next_segment_starts: Lsn,
    },
}

/// The reason why a record with valid checksums cannot be interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordDefect {
    /// Its kind is not known.
    Kind(u8),
    /// The record has an unknown flag.
    Flags(u8),
    /// The body is invalid for the record's kind.
    Body(DecodeError),
    /// It does not follow from the records before.
    Order(Discontinuity),
    /// The state machine rejects it.
    Replay(ReplayError),
}

fn restart_advice(action: &str) -> &'static str {
    match action {
        "write" | "sync" => ", then restart; data synced earlier is safe",
        _ => "",
    }
}

impl WalError {
    /// Returns the remedy for a corrupt, invalid or missing part of the log.
    fn remedy(&self) -> String {
        match self {
            WalError::InvalidRecord { .. } if !self.is_damage() => {
                "use the kvorum release that wrote it".into()
            }
            WalError::Missing { path } if path.ends_with(IDENTITY_NAME) => replace(),
            WalError::Missing { .. } => format!("put it back if you have it; {RESTORE}"),
            _ => RESTORE.into(),
        }
    }

    /// Returns whether the process must stop. Other errors can be retried later.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        !matches!(self, WalError::NoSpace { .. })
    }

    /// Returns whether previously stored data is corrupt or missing.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            WalError::Corrupt { .. }
                | WalError::Missing { .. }
                | WalError::InvalidRecord {
                    defect: RecordDefect::Replay(ReplayError::SnapshotMissing(_)),
                    ..
                }
        )
    }

    /// Describes the problem without the remedy.
    #[must_use]
    pub fn finding(&self) -> String {
        match self {
            WalError::Corrupt { path, offset, lsn, index, fault } => format!(
                "{} is corrupt at offset {offset} (lsn {lsn}, index {index}): {fault}",
                path.display()
            ),
            WalError::InvalidRecord { path, offset, lsn, defect } => format!(
                "{} has an invalid record at offset {offset} (lsn {lsn}): {defect}",
                path.display()
            ),
            WalError::Missing { path } => format!("{} is missing", path.display()),
            other => other.to_string(),
        }
    }
}

const RESTORE: &str = "nothing was changed; on a cluster member, run kvorum repair to drop the \
    damaged data and fetch it from the other members; on a single node, run kvorum restore to \
    create a new data directory from a backup or from the intact part of this one";

fn lost() -> String {
    let replace = crate::replacement::replacement(None);
    format!(
        "move it back if it was moved; otherwise {replace}, or restore a backup (kvorum restore)"
    )
}

fn replace() -> String {
    format!(
        "restore this node's most recent data directory, or {}; if no other member is left, run \
         kvorum restore to create a new cluster from the intact data",
        crate::replacement::replacement(None)
    )
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::NoRecord => f.write_str("no record"),
            Fault::HeaderChecksum => f.write_str("record header checksum mismatch"),
            Fault::OtherSegment => f.write_str("the record belongs to another segment"),
            Fault::Chain => f.write_str("the record does not follow the previous record"),
            Fault::Length => f.write_str("the record extends past the end of the segment"),
            Fault::BodyChecksum => f.write_str("record body checksum mismatch"),
            Fault::SegmentHeader => {
                f.write_str("the segment header is damaged, or the file is foreign or outdated")
            }
            Fault::FileLength { expected, found } => {
                write!(f, "the file has {found} bytes instead of {expected}")
            }
            Fault::RecordsMissing { next_segment_starts } => {
                write!(f, "the next segment starts at lsn {next_segment_starts}")
            }
        }
    }
}

impl fmt::Display for RecordDefect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordDefect::Kind(kind) => write!(f, "unknown record kind {kind}"),
            RecordDefect::Flags(flags) => write!(f, "unknown record flags {flags:#04x}"),
            RecordDefect::Body(error) => error.fmt(f),
            RecordDefect::Order(error) => error.fmt(f),
            RecordDefect::Replay(error) => error.fmt(f),
        }
    }
}
