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
mod error;
mod export;
mod follow;
mod psync;
pub mod replay;
mod switch;
mod topology;
mod verify;

pub use crate::stop::Stop;
pub use connection::Endpoint;
pub use copy::copy;
pub use error::Error;
pub use export::Destination;
pub use export::follow::{ExportOptions, ExportStatus, export_changes, finish_export};
pub use follow::{HOLD, Outcome, Phase, Status, finish, follow};
pub use switch::{Switched, switch};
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
