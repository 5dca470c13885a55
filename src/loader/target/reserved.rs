//! Keeps the data of a Redis out of the database that the target reserves for Consul's keys.

use kvorum_formats::{FileError, Key, Problem};

/// The replicated commands that do not use the selected database.
const GLOBAL: [&str; 6] = ["FLUSHALL", "FUNCTION", "PUBLISH", "SCRIPT", "SPUBLISH", "SWAPDB"];

/// The database that the target reserves. The greatest value among its groups applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reserved {
    /// It reserves none.
    None,
    /// The user may not run `INFO`, so it could be any except 0.
    Unknown,
    /// It reserves this one.
    Database(u8),
}

impl Reserved {
    /// Returns the database, if it is known.
    #[must_use]
    pub fn number(self) -> Option<u8> {
        if let Reserved::Database(number) = self { Some(number) } else { None }
    }

    /// Returns a warning if a copy has written to database 0, and has brought no Consul keys. An
    /// upgraded store does not record whether that database has some.
    #[must_use]
    pub fn warning(self, is_written: impl Fn(u8) -> bool) -> Option<String> {
        let number = self.number().filter(|number| is_written(0) && !is_written(*number))?;
        Some(format!(
            "the target serves Consul's keys from database {number}, for which the source has no \
             keys; if they are in database 0, start its nodes with --consul-database 0"
        ))
    }

    /// Checks that a command leaves that database alone.
    ///
    /// # Errors
    /// The command would or could run in it.
    pub fn check_command(self, database: u8, words: &[&[u8]]) -> Result<(), Problem> {
        let is_global = || GLOBAL.iter().any(|name| words[0].eq_ignore_ascii_case(name.as_bytes()));
        self.check(database).or_else(|problem| if is_global() { Ok(()) } else { Err(problem) })
    }

    pub(super) fn check_key(self, key: &Key<'_>) -> Result<(), FileError> {
        let &Key { offset, database, ref name, .. } = key;
        self.check(database).map_err(|problem| {
            let key = Some((database.into(), name.clone()));
            FileError { offset, key, problem }
        })
    }

    /// Checks that Redis's keys may be stored in a database.
    ///
    /// # Errors
    /// The database is reserved, or could be.
    pub fn check(self, database: u8) -> Result<(), Problem> {
        match self {
            Reserved::Unknown if database != 0 => Err(Problem::Unreadable(format!(
                "cannot check whether the target reserves database {database} for Consul's keys, \
                 because the user may not run INFO; grant +info"
            ))),
            Reserved::Database(number) if number == database => Err(Problem::Unsupported(format!(
                "the target reserves database {database} for Consul's keys; move the source's \
                 keys to another database, or import into a new store before its Consul port \
                 first opens"
            ))),
            _ => Ok(()),
        }
    }
}
