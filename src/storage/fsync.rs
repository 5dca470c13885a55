//! The `--fsync` policy.

use std::fmt;

/// When a write counts as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// After fdatasync.
    Always,
    /// Once it is written; fdatasync follows at this interval in milliseconds, at least 1.
    EveryMs(u64),
    /// Once it is written; the operating system decides when it reaches the disk.
    Never,
}

impl fmt::Display for Fsync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fsync::Always => f.write_str("always"),
            Fsync::EveryMs(ms) => write!(f, "{ms}"),
            Fsync::Never => f.write_str("never"),
        }
    }
}
