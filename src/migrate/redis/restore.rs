//! A propagated `RESTORE`, and the commands that replace it if the target may refuse it.

use kvorum_commands::rdb;
use kvorum_formats::{FileError, Problem, RdbReader};
use kvorum_protocol::Limits;

use super::replay::is;
use crate::target::{Add, Error, commands_of};
use crate::unix_time_ms;

/// The reason why a stream lacks some of its pending entries.
pub(crate) const LOST_PENDING: &str =
    "the pending entries of deleted stream entries do not fit in --value-bytes-max";

/// The arguments of a `RESTORE` that has succeeded on the source.
pub(crate) struct Restore<'a> {
    pub(crate) key: &'a [u8],
    /// In Unix milliseconds.
    pub(crate) expires_at: Option<u64>,
    pub(crate) payload: &'a [u8],
}

impl<'a> Restore<'a> {
    /// Returns `None` for any other command.
    pub(crate) fn of(words: &[&'a [u8]]) -> Option<Restore<'a>> {
        let [name, key, ttl, payload, ref options @ ..] = *words else { return None };
        (is(name, "RESTORE") || is(name, "RESTORE-ASKING")).then(|| {
            let since = if options.iter().any(|it| is(it, "ABSTTL")) { 0 } else { unix_time_ms() };
            let ttl = str::from_utf8(ttl).ok().and_then(|ttl| ttl.parse::<u64>().ok());
            let expires_at = ttl.filter(|ttl| *ttl > 0).map(|ttl| ttl.saturating_add(since));
            Restore { key, expires_at, payload }
        })
    }

    /// Whether the payload is intact, but may have a type that kvorum lacks, and the import skips.
    pub(crate) fn is_newer(&self) -> bool {
        !rdb::is_portable(self.payload) && rdb::unseal(self.payload).is_ok()
    }

    /// Adds commands that store the value, that each fit in a request, and that do not depend on
    /// the version of the payload. Returns the number of pending entries that they lose.
    ///
    /// # Errors
    /// The payload is invalid or unsupported. Some parts of a large value may have been added.
    pub(crate) fn commands(
        &self,
        database: u8,
        limits: Limits,
        add: Add<'_>,
    ) -> Result<u64, Error> {
        let place = (database, self.key, self.expires_at);
        let mut lost = 0;
        let read = RdbReader::read_payload(place, self.payload, limits, |key| {
            commands_of(key, limits, add).map(|count| lost = count as u64)
        });
        read.map(|()| lost).map_err(|error| match error {
            Error::File(error) if error.is_truncated() => {
                FileError { problem: Problem::Damaged("a short DUMP payload"), ..error }.into()
            }
            error => error,
        })
    }
}
