//! The error of an operation on a running Redis.

use std::fmt;

use kvorum_client::{Cause, ErrorKind};

use crate::target::{self, TargetError};

/// A failure, described in one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: String,
    /// A later attempt may succeed without any action by the user.
    pub(super) is_transient: bool,
}

impl Error {
    pub(super) fn fatal(message: impl Into<String>) -> Error {
        Error { message: message.into(), is_transient: false }
    }

    /// Returns the error for data that `--skip-unsupported` skips.
    pub(super) fn unsupported(what: &dyn fmt::Display) -> Error {
        Error::fatal(format!("{what}; use --skip-unsupported to import everything else"))
    }

    pub(super) fn transient(message: impl Into<String>) -> Error {
        Error { message: message.into(), is_transient: true }
    }
}

impl From<kvorum_client::Error> for Error {
    fn from(error: kvorum_client::Error) -> Error {
        let is_full = matches!(error.cause(), Cause::MemoryLimit | Cause::DiskFull);
        let is_lasting = is_full || error.kind() == ErrorKind::WrongUsage || error.is_lasting();
        Error { message: target::with_remedy(&error), is_transient: !is_lasting }
    }
}

impl From<TargetError> for Error {
    fn from(error: TargetError) -> Error {
        match error {
            TargetError::Call(error) => error.into(),
            error => Error::fatal(error.to_string()),
        }
    }
}

impl From<target::Error> for Error {
    fn from(error: target::Error) -> Error {
        match error {
            target::Error::Target(error) => error.into(),
            target::Error::File(error) if error.is_truncated() || error.io().is_some() => {
                let cause = error.io().map_or("the connection closed".into(), |io| io.to_string());
                Error::transient(format!("the transfer of the source's snapshot failed: {cause}"))
            }
            target::Error::File(ref cause) if cause.is_unsupported() => Error::unsupported(&error),
            target::Error::File(error) => Error::fatal(format!("the source's snapshot: {error}")),
        }
    }
}
