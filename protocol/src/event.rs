//! Key change events, as delivered to watches.

use crate::types::LogIndex;

/// One change made by a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event<'a> {
    /// The entry.
    pub version: LogIndex,
    /// The database number, as clients see it.
    pub database: u8,
    /// The change.
    pub what: What<'a>,
}

/// A change to one key, as delivered to a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyChange<'a> {
    /// The entry that did it.
    pub version: LogIndex,
    /// The kind of change.
    pub kind: ChangeKind,
    /// The key.
    pub key: &'a [u8],
    /// Its value; empty unless it was set.
    pub value: &'a [u8],
    /// Whether this is the entry's last change that matches the watch.
    pub is_last: bool,
}

/// The kind of change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key was written, or its expiry time changed.
    Set,
    /// The key was deleted.
    Deleted,
    /// The key expired.
    Expired,
    /// The key was evicted.
    Evicted,
}

impl<'a> KeyChange<'a> {
    /// Converts an event about one key. Returns `None` for an event about a whole database.
    #[inline]
    #[must_use]
    pub fn new(event: &Event<'a>, is_last: bool) -> Option<KeyChange<'a>> {
        let (kind, key, value): (_, _, &[u8]) = match event.what {
            What::Set { key, value } => (ChangeKind::Set, key, value),
            What::Deleted(key) => (ChangeKind::Deleted, key, &[]),
            What::Expired(key) => (ChangeKind::Expired, key, &[]),
            What::Evicted(key) => (ChangeKind::Evicted, key, &[]),
            What::Replaced => return None,
        };
        Some(KeyChange { version: event.version, kind, key, value, is_last })
    }
}

/// A change within a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What<'a> {
    /// A key was written, or its expiry time changed.
    Set {
        /// The key.
        key: &'a [u8],
        /// Its value.
        value: &'a [u8],
    },
    /// A key was removed.
    Deleted(&'a [u8]),
    /// A key expired.
    Expired(&'a [u8]),
    /// A key was evicted.
    Evicted(&'a [u8]),
    /// All keys were replaced: the database was flushed or swapped.
    Replaced,
}

impl<'a> What<'a> {
    /// Returns the affected key, or `None` if all keys are affected.
    #[inline]
    #[must_use]
    pub fn key(&self) -> Option<&'a [u8]> {
        match *self {
            What::Set { key, .. } | What::Deleted(key) => Some(key),
            What::Expired(key) | What::Evicted(key) => Some(key),
            What::Replaced => None,
        }
    }
}
