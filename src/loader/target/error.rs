//! The errors of writing to a cluster.

use std::{fmt, io};

use kvorum_client::Cause;
use kvorum_protocol::detail::{Detail, denied_command};
use kvorum_protocol::shards::parse_moved;

use kvorum_formats::{FileError, Name};

/// The reason that a write failed.
#[derive(Debug)]
pub enum TargetError {
    /// A whole request failed. The error's kind states whether it was applied.
    Call(kvorum_client::Error),
    /// A check of a batch failed, so none of its commands ran.
    CheckFailed,
    /// This command was the first of its batch to fail. Without a guard, the later ones ran.
    Command {
        /// The command's offset in the source.
        offset: u64,
        /// Its name.
        name: String,
        /// The error reply.
        message: String,
    },
    /// A key was not stored.
    Key {
        /// The key's offset in the source.
        offset: u64,
        /// Its name.
        name: Vec<u8>,
        /// The cause.
        message: String,
    },
    /// A group has reached its memory limit and evicted keys.
    Evicted {
        /// The group, as in [`Memory::place`](super::Memory::place).
        place: String,
        /// The flag of the limit.
        flag: &'static str,
        /// The number of keys.
        keys: u64,
    },
    /// A check has found that a write would fail, for this reason and with this remedy.
    Refused(String),
    /// The input needs an empty target, but existing keys are to be kept.
    NeedsEmpty,
    /// The temporary file for a large stream failed.
    Spool(io::Error),
}

impl fmt::Display for TargetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TargetError::Call(error) if error.message().and_then(parse_moved).is_some() => {
                f.write_str("slots moved to another group meanwhile; wait for the end of the moves")
            }
            TargetError::Call(error) => f.write_str(&with_remedy(error)),
            TargetError::CheckFailed => f.write_str("another client has changed the target"),
            TargetError::Command { offset, name, message } => {
                write!(f, "offset {offset}: {name} failed on the target: {message}")
            }
            // A payload of `DUMP` has no offset.
            TargetError::Key { offset: 0, name, message } => {
                write!(f, "key {}: {message}", Name(name))
            }
            TargetError::Key { offset, name, message } => {
                write!(f, "offset {offset}, key {}: {message}", Name(name))
            }
            TargetError::Evicted { place, flag, keys } => write!(
                f,
                "{keys} keys were evicted{place} during the import, so data may be missing; raise \
                 {flag}"
            ),
            TargetError::Refused(what) => f.write_str(what),
            TargetError::NeedsEmpty => f.write_str(
                "--keep-existing does not apply to an AOF, whose commands need an empty target; \
                 import an RDB file instead",
            ),
            TargetError::Spool(error) => {
                write!(f, "cannot buffer a large stream in a temporary file: {error}; check TMPDIR")
            }
        }
    }
}

impl std::error::Error for TargetError {}

/// Describes a failed request, with the step that helps if it lacks a permission or memory.
#[must_use]
pub fn with_remedy(error: &kvorum_client::Error) -> String {
    let message = error.message().unwrap_or_default();
    match (error.cause(), error.detail()) {
        (Cause::Denied, Some(Detail::NoPermission)) => {
            let rule = denied_command(message).map_or("~*".into(), |name| format!("+{name}"));
            format!("{error}; grant it with `kvorum user set USER '{rule}'` or ACL SETUSER")
        }
        (Cause::MemoryLimit, None) => format!("{error}; raise --memory-max"),
        _ => error.to_string(),
    }
}

impl From<kvorum_client::Error> for TargetError {
    fn from(error: kvorum_client::Error) -> TargetError {
        TargetError::Call(error)
    }
}

/// The reason that copying from an input to a cluster failed.
#[derive(Debug)]
pub enum Error {
    /// The input is at fault.
    File(FileError),
    /// A write failed.
    Target(TargetError),
}

impl Error {
    /// Creates the error for a write that the target would refuse.
    pub fn refused(what: String) -> Error {
        Error::Target(TargetError::Refused(what))
    }

    /// Returns whether the target cannot store one key or library, and can take the next.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Error::File(cause) if cause.is_unsupported())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // A payload of `DUMP` has no offset.
            Error::File(error) => {
                let text = error.to_string();
                f.write_str(text.trim_start_matches("offset 0, ").trim_start_matches("offset 0: "))
            }
            Error::Target(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

impl From<FileError> for Error {
    fn from(error: FileError) -> Error {
        Error::File(error)
    }
}

impl From<TargetError> for Error {
    fn from(error: TargetError) -> Error {
        Error::Target(error)
    }
}
