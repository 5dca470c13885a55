//! The checks and commands of a transaction.

use std::time::Duration;

use kvorum_protocol::command::{self, Expected, TransactionBuilder, check_key, check_value};
use kvorum_protocol::{DecodeError, Limits, LogIndex};

use super::error::Error;
use super::options::{SetOptions, milliseconds};

/// A precondition on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    key: Vec<u8>,
    condition: Condition,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Version(LogIndex),
    CreatedBy(LogIndex),
    Value(Vec<u8>),
    Exists(bool),
}

impl Check {
    /// The key still has this [version](super::Versioned::version). Version 0 requires an absent
    /// key.
    #[must_use]
    pub fn version(key: impl AsRef<[u8]>, version: LogIndex) -> Check {
        Check::new(key.as_ref(), Condition::Version(version))
    }

    /// The key was created by this log entry, regardless of later updates. Version 0 requires an
    /// absent key.
    #[must_use]
    pub fn created_by(key: impl AsRef<[u8]>, version: LogIndex) -> Check {
        Check::new(key.as_ref(), Condition::CreatedBy(version))
    }

    /// The key has this value.
    #[must_use]
    pub fn value(key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Check {
        Check::new(key.as_ref(), Condition::Value(value.into()))
    }

    /// The key exists.
    #[must_use]
    pub fn exists(key: impl AsRef<[u8]>) -> Check {
        Check::new(key.as_ref(), Condition::Exists(true))
    }

    /// The key does not exist.
    #[must_use]
    pub fn absent(key: impl AsRef<[u8]>) -> Check {
        Check::new(key.as_ref(), Condition::Exists(false))
    }

    fn new(key: &[u8], condition: Condition) -> Check {
        Check { key: key.to_vec(), condition }
    }

    pub(super) fn add_to(&self, builder: &mut TransactionBuilder) -> Result<(), DecodeError> {
        check_key(&self.key, &Limits::MAX)?;
        let expected = match &self.condition {
            Condition::Version(index) => Expected::Version(*index),
            Condition::CreatedBy(index) => Expected::CreatedBy(*index),
            Condition::Value(value) => {
                check_value(value, &Limits::MAX)?;
                Expected::Value(value)
            }
            Condition::Exists(exists) => Expected::Exists(*exists),
        };
        builder.check(&command::Check { database: 0, key: &self.key, expected });
        Ok(())
    }
}

/// A command with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    words: Vec<Vec<u8>>,
}

impl Command {
    /// Creates any supported command from its name and arguments.
    #[must_use]
    pub fn new<W: AsRef<[u8]>>(words: &[W]) -> Command {
        Command { words: words.iter().map(|word| word.as_ref().to_vec()).collect() }
    }

    /// Returns the value of a key, or null.
    #[must_use]
    pub fn get(key: impl AsRef<[u8]>) -> Command {
        Command::new(&[b"GET", key.as_ref()])
    }

    /// Stores a value.
    #[must_use]
    pub fn set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Command {
        Command::new(&[b"SET", key.as_ref(), value.as_ref()])
    }

    /// Stores a value with a TTL or a condition. The other commands run even if the condition
    /// fails.
    #[must_use]
    pub fn set_with(
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Command {
        options.with_words(key.as_ref(), value.as_ref(), |words| Command::new(words))
    }

    /// Deletes a key and returns the number of keys deleted.
    #[must_use]
    pub fn delete(key: impl AsRef<[u8]>) -> Command {
        Command::new(&[b"DEL", key.as_ref()])
    }

    /// Increments an integer and returns the result.
    #[must_use]
    pub fn incr(key: impl AsRef<[u8]>, by: i64) -> Command {
        Command::new(&[b"INCRBY", key.as_ref(), by.to_string().as_bytes()])
    }

    /// Sets a key's TTL.
    #[must_use]
    pub fn expire(key: impl AsRef<[u8]>, ttl: Duration) -> Command {
        Command::new(&[b"PEXPIRE", key.as_ref(), milliseconds(ttl).as_bytes()])
    }

    /// Attaches a key to a lease.
    pub(super) fn attach(lease: LogIndex, key: &[u8]) -> Command {
        Command::new(&[b"LEASE", &b"ATTACH"[..], lease.to_string().as_bytes(), key])
    }

    /// Returns the lease and the key of a command from [`attach`](Command::attach).
    pub(super) fn attached(&self) -> Option<(LogIndex, &[u8])> {
        match &self.words[..] {
            [lease, attach, id, key] if lease == b"LEASE" && attach == b"ATTACH" => {
                Some((LogIndex(str::from_utf8(id).ok()?.parse().ok()?), key))
            }
            _ => None,
        }
    }

    pub(super) fn add_to(&self, builder: &mut TransactionBuilder) -> Result<(), Error> {
        if self.words.is_empty() {
            return Err(Error::wrong_usage("the command is empty"));
        }
        builder.call(0, self.words.iter().map(Vec::as_slice));
        Ok(())
    }
}
