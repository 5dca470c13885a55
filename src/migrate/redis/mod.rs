//! Copies, follows, compares and fills a running Redis or Redis Cluster.
//!
//! - [`copy`] copies the data once, with `PSYNC` or else with `SCAN` and `DUMP`.
//! - [`follow`] copies it and then applies the replication stream, like a replica.
//! - [`verify`] compares it with the data in kvorum.
//! - [`switch`] stops its writers, and ends the import that follows it.
//! - [`Destination`] writes keys to a Redis, and [`export_changes`] keeps it up to date. Nothing
//!   else in this module changes the data of one.

mod connection;
mod copy;
mod export;
mod follow;
mod indexes;
mod psync;
pub mod replay;
pub(crate) mod restore;
mod switch;
mod topology;
pub(crate) mod unsupported;
mod verify;

use std::fmt;

use kvorum_client::{Cause, ErrorKind};

use crate::target;
use crate::target::TargetError;

pub use crate::stop::Stop;
pub use connection::Endpoint;
pub use copy::copy;
pub use export::follow::{ExportOptions, ExportStatus, export_changes, finish_export, has_export};
pub use export::{Destination, cause_of};
pub use follow::{FollowEnd, HOLD, Phase, Status, finish, follow};
pub use indexes::Indexes;
pub use switch::{Switched, drain, switch};
pub use verify::{Summary, verify};

/// The options of [`copy`] and [`follow`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Deletes the target's keys and functions before a copy. Otherwise [`copy`] keeps those that
    /// the source lacks, and [`follow`] needs a target that has none.
    pub replaces: bool,
    /// The effect of the keys that [`copy`] reads.
    pub mode: crate::target::Mode,
    /// Makes [`copy`] use `SCAN` and `DUMP` without trying `PSYNC`.
    pub scans: bool,
    /// Reports and skips the keys that kvorum cannot store, instead of failing.
    pub skips_unsupported: bool,
    /// Imports although the target may run out of memory or evict keys.
    pub ignores_memory_max: bool,
    /// The size limit of each shard's temporary file in [`follow`].
    pub spool_bytes_max: u64,
    /// Whether a [`switch`] ends the import once it is in sync.
    pub switches: bool,
}

/// A command with its arguments.
type Words = Vec<Vec<u8>>;

fn words(words: &[&[u8]]) -> Words {
    words.iter().map(|word| word.to_vec()).collect()
}

/// Formats a key or an element for a message: quoted, escaped and of limited length.
fn quoted(bytes: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 128;
    let (shown, rest) = bytes.split_at(bytes.len().min(SHOWN_BYTES_MAX));
    format!("\"{}\"{}", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}

/// A failure, described in one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: String,
    /// A later attempt may succeed without any action by the user.
    is_transient: bool,
}

impl Error {
    pub(crate) fn fatal(message: impl Into<String>) -> Error {
        Error { message: message.into(), is_transient: false }
    }

    /// Returns the error for data that `--skip-unsupported` skips.
    fn unsupported(what: &dyn fmt::Display) -> Error {
        Error::fatal(format!("{what}; use --skip-unsupported to import everything else"))
    }

    fn transient(message: impl Into<String>) -> Error {
        Error { message: message.into(), is_transient: true }
    }
}

/// Turns a lasting error into the default value: the user may lack the permission, and a Redis the
/// command. A timeout or a lost connection stays an error.
fn default_if_refused<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    result.or_else(|error| if error.is_transient { Err(error) } else { Ok(T::default()) })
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

/// Valkey also closes it if the snapshot has a type that is newer than the replica.
const CLOSED: &str = "the connection closed; if this repeats, see the source's log";

impl From<target::Error> for Error {
    fn from(error: target::Error) -> Error {
        match error {
            target::Error::Target(error) => error.into(),
            target::Error::File(error) if error.is_truncated() || error.io().is_some() => {
                let cause = error.io().map_or(CLOSED.into(), |io| io.to_string());
                Error::transient(format!("the transfer of the source's snapshot failed: {cause}"))
            }
            target::Error::File(ref cause) if cause.is_unsupported() => Error::unsupported(&error),
            target::Error::File(error) => Error::fatal(format!("the source's snapshot: {error}")),
        }
    }
}
