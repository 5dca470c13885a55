//! The errors of commands that reach a limit on the size of the data.
//!
//! A script can store an error, and a session keeps it. So a change of a text needs a new cluster
//! version.

use kvorum_protocol::resp::OUT_OF_MEMORY;

/// The error of a script or a command that exceeds [`super::KeyspaceMut::floor_headroom`].
pub const FLOOR_EXCEEDED: &str = "OOM the data would far exceed --resident-max or another \
    limit, not applied; delete keys, or write less at once";

/// A limit that the data has reached, according to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLimit {
    /// `--memory-max`. Before cluster version 10, it stands for all limits.
    Memory,
    /// `--resident-max`.
    Floor,
    /// The disk limit.
    Disk,
    /// One of `--database-limits`.
    Database,
}

impl DataLimit {
    /// Returns the error for scripts and functions. It ends with a period, because the position in
    /// the script may follow.
    #[must_use]
    pub fn error(self) -> &'static str {
        match self {
            DataLimit::Memory => OUT_OF_MEMORY,
            DataLimit::Floor => {
                "OOM the data that must stay in memory exceeds --resident-max; delete keys or \
                 raise it."
            }
            DataLimit::Disk => "MISCONF the disk is full; delete keys or free space.",
            DataLimit::Database => {
                "OOM the limit of the database (--database-limits) is reached; delete keys or \
                 raise it."
            }
        }
    }
}
