//! Keeps the data of a Redis out of the database that the target reserves for Consul's keys.

use kvorum_formats::{FileError, Key, Problem};

/// The replicated commands that do not use the selected database.
const GLOBAL: [&str; 6] = ["FLUSHALL", "FUNCTION", "PUBLISH", "SCRIPT", "SPUBLISH", "SWAPDB"];

/// The database of Consul's keys, if the target reserves one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reserved(pub Option<u8>);

impl Reserved {
    /// Checks that a command leaves that database alone.
    ///
    /// # Errors
    /// The command would run in it.
    pub fn check_command(self, database: u8, words: &[&[u8]]) -> Result<(), Problem> {
        let is_global = || GLOBAL.iter().any(|name| words[0].eq_ignore_ascii_case(name.as_bytes()));
        if self.0 == Some(database) && !is_global() { Err(problem(database)) } else { Ok(()) }
    }

    pub(super) fn check_key(self, key: &Key<'_>) -> Result<(), FileError> {
        let &Key { offset, database, ref name, .. } = key;
        if self.0 != Some(database) {
            return Ok(());
        }
        let key = Some((database.into(), name.clone()));
        Err(FileError { offset, key, problem: problem(database) })
    }
}

fn problem(database: u8) -> Problem {
    Problem::Unsupported(format!(
        "the target reserves database {database} for Consul's keys; move the source's keys to \
         another database, or import into a new store before its Consul port first opens"
    ))
}
