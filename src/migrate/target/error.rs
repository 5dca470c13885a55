//! The errors of writing to a cluster.

use std::{fmt, io};

use kvorum_protocol::shards::parse_moved;

use crate::files::{FileError, Name};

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
        /// The number of keys.
        keys: u64,
    },
    /// The temporary file for a large stream failed.
    Spool(io::Error),
}

impl fmt::Display for TargetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TargetError::Call(error) if error.message().and_then(parse_moved).is_some() => {
                f.write_str("slots moved to another group meanwhile; wait for the end of the moves")
            }
            TargetError::Call(error) => error.fmt(f),
            TargetError::CheckFailed => f.write_str("another client has changed the target"),
            TargetError::Command { offset, name, message } => {
                write!(f, "offset {offset}: {name} failed on the target: {message}")
            }
            TargetError::Key { offset, name, message } => {
                write!(f, "offset {offset}, key {}: {message}", Name(name))
            }
            TargetError::Evicted { place, keys } => write!(
                f,
                "{keys} keys were evicted{place} during the import, so data may be missing; raise \
                 --memory-max"
            ),
            TargetError::Spool(error) => {
                write!(f, "cannot buffer a large stream in a temporary file: {error}; check TMPDIR")
            }
        }
    }
}

impl std::error::Error for TargetError {}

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

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::File(error) => error.fmt(f),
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
