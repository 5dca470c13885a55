//! Stores a collection that takes several requests, so that its key has all of it or none.
//!
//! The parts go to a temporary key, and one `RENAME` replaces the real key. The temporary key has a
//! TTL, so it disappears even if the import is killed. It can also be evicted or flushed, so each
//! request checks that it still exists.

use std::io::{self, Write as _};

use kvorum_protocol::command::{Check, Expected, TransactionBuilder};
use kvorum_protocol::limits::KEY_BYTES_MAX;

use crate::cli::pair::Expiry;
use crate::cli::part::{DeferredMetadata, Part};
use crate::client::{self, CallOptions, Cause, Client, ErrorKind};

/// How long the temporary key outlives its last part, in milliseconds.
const TEMPORARY_TTL_MS: &[u8] = b"3600000";

/// A collection that is being stored. Dropping it before [`Upload::commit`] deletes its parts.
pub(super) struct Upload<'a> {
    client: &'a Client,
    database: u8,
    key: Vec<u8>,
    /// `None` if the temporary key was refused, and the parts go to the real key.
    temporary: Option<Vec<u8>>,
    /// Whether any part may have been stored.
    has_parts: bool,
    /// Whether the parts so far keep their key alive. Hash fields with a TTL do not.
    must_exist: bool,
    metadata: DeferredMetadata,
}

impl<'a> Upload<'a> {
    pub(super) fn new(client: &'a Client, database: u8, key: Vec<u8>) -> Upload<'a> {
        // A suffix keeps the key within the prefixes that the user may write.
        let suffix = format!(":kvorum-import-{:016x}", rand::random::<u64>());
        let temporary = [&key, suffix.as_bytes()].concat();
        Upload {
            client,
            database,
            key,
            temporary: Some(temporary).filter(|key| key.len() <= KEY_BYTES_MAX),
            has_parts: false,
            must_exist: false,
            metadata: DeferredMetadata::default(),
        }
    }

    /// Stores the next part. Returns an error message on failure.
    pub(super) fn write(&mut self, part: &Part, is_last: bool) -> Result<(), String> {
        let is_first = !self.has_parts;
        let mut result = self.try_write(part, is_last);
        let is_refused =
            |error: &client::Error| matches!(error.cause(), Cause::Denied | Cause::TooLarge);
        if is_first && result.as_ref().is_err_and(is_refused) && self.temporary.take().is_some() {
            result = self.try_write(part, is_last);
        }
        result.map_err(describe)?;
        if is_first && self.temporary.is_none() {
            let _ = writeln!(
                io::stderr(),
                "kvorum: importing {} in place, because its temporary key is too long or not \
                 permitted; grant +rename +persist +pexpire, and read and write permission on \
                 the key with any suffix",
                self.key.escape_ascii()
            );
        }
        Ok(())
    }

    fn try_write(&mut self, part: &Part, is_last: bool) -> Result<(), client::Error> {
        let (mut writes, mut metadata) = (TransactionBuilder::default(), self.metadata.clone());
        let key = self.temporary.as_ref().unwrap_or(&self.key);
        let mut add = |words: &[&[u8]]| writes.call(self.database, words.iter().copied());
        if !self.has_parts {
            part.reset(key, &mut add);
        }
        part.commands(key, &mut metadata, &mut add);
        if is_last {
            metadata.flush(key, &mut add);
        }
        if self.temporary.is_some() {
            add(&[b"PEXPIRE", key, TEMPORARY_TTL_MS]);
            // For the first part, this finds out whether the user may run the commands of `commit`.
            if !self.has_parts || self.must_exist {
                self.expect(key, self.has_parts, &mut writes);
                self.otherwise(&[b"RENAME", key, key], &mut writes);
                self.otherwise(&[b"PERSIST", key], &mut writes);
            }
        }
        let result = self.send(&writes);
        self.has_parts |= result.as_ref().err().is_none_or(|error| {
            error.kind() == ErrorKind::OutcomeUnknown || *error.cause() == Cause::CommandFailed
        });
        result?;
        self.must_exist |= part.is_lasting();
        self.metadata = metadata;
        Ok(())
    }

    /// Gives the collection its name and its expiry time. Returns an error message on failure.
    pub(super) fn commit(mut self, expiry: Option<Expiry>) -> Result<(), String> {
        let (key, mut writes) = (&self.key[..], TransactionBuilder::default());
        let mut add = |words: &[&[u8]]| writes.call(self.database, words.iter().copied());
        if let Some(temporary) = &self.temporary {
            add(&[b"RENAME", temporary, key]);
            add(&[b"PERSIST", key]);
        }
        if let Some(expiry) = expiry {
            expiry.set(key, &mut add);
        }
        if let Some(temporary) = &self.temporary {
            self.expect(temporary, true, &mut writes);
            match self.must_exist {
                true => self.otherwise(&[b"RENAME", temporary, key], &mut writes),
                // All elements have expired.
                false => self.otherwise(&[b"DEL", key], &mut writes),
            }
        }
        if writes.calls() > 0 {
            self.send(&writes).map_err(describe)?;
        }
        self.has_parts = false;
        Ok(())
    }

    fn expect(&self, key: &[u8], exists: bool, writes: &mut TransactionBuilder) {
        writes.check(&Check { database: self.database, key, expected: Expected::Exists(exists) });
    }

    fn otherwise(&self, words: &[&[u8]], writes: &mut TransactionBuilder) {
        writes.otherwise(self.database, words.iter().copied());
    }

    fn send(&self, writes: &TransactionBuilder) -> Result<(), client::Error> {
        self.client.with(CallOptions::default()).write_all(writes)
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if self.has_parts {
            let key = self.temporary.as_ref().unwrap_or(&self.key);
            let mut writes = TransactionBuilder::default();
            writes.call(self.database, [&b"DEL"[..], key].into_iter());
            // The import reports the failure that stopped it.
            let _ = self.send(&writes);
        }
    }
}

/// Explains the error of a `RENAME` whose key is absent.
fn describe(error: client::Error) -> String {
    match error.message() {
        Some("no such key") => "the collection's temporary key was evicted, was deleted or has \
                                expired; check --memory-max and other clients"
            .to_owned(),
        _ => error.to_string(),
    }
}
