//! Stores a value that takes several requests, so that its key has all of it or none.
//!
//! The parts go to a temporary key, and one `RENAME` replaces the real key. The temporary key has a
//! TTL, so it disappears even if the import is killed. It can also be evicted or flushed, so each
//! request checks that it still exists.

use std::fmt;
use std::io::Write as _;

use kvorum_client::{CallOptions, Cause, Client, Error, ErrorKind, Value};
use kvorum_protocol::command::{Check, Expected, TransactionBuilder};
use kvorum_protocol::detail::Detail;
use kvorum_protocol::limits::KEY_BYTES_MAX;
use kvorum_protocol::shards::hash_slot;

use super::with_remedy;

/// How long the temporary key outlives its last part, in milliseconds.
pub const TEMPORARY_TTL_MS: &[u8] = b"3600000";

/// The most numbers that are tried for a name in a given slot. About one in 16,384 fits.
const SLOT_ATTEMPTS_MAX: u32 = 1 << 20;

/// Adds a command to a request.
pub type Add<'a> = &'a mut dyn FnMut(&[&[u8]]);

/// The key that receives the parts.
pub enum Staging {
    /// `KEY:kvorum-import-RANDOM`, so that concurrent imports of a key all succeed.
    Unique,
    /// `KEY:kvorum-import-parts`, so that the next import replaces the parts of a killed one.
    /// `KEY:kvorum-import-owner` names the latest import, and any earlier one fails.
    Reused,
    /// The key itself. Each request begins with these commands.
    InPlace(TransactionBuilder),
}

/// The reason that an upload failed.
#[derive(Debug)]
pub enum UploadError {
    /// A request or one of its commands failed.
    Call(Error),
    /// The temporary key is gone, or belongs to another import.
    Lost,
    /// An existing key must be kept, which needs a temporary key, and its name is too long.
    LongName,
}

impl fmt::Display for UploadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UploadError::Call(error) => f.write_str(&with_remedy(error)),
            UploadError::LongName => f.write_str(
                "the name leaves no space for the suffix of a temporary key; rename the key",
            ),
            UploadError::Lost => f.write_str(
                "the collection's temporary key was evicted, was deleted or has expired; check \
                 --memory-max and other clients",
            ),
        }
    }
}

/// A value that is being stored. Dropping it before [`Upload::commit`] deletes its parts.
pub struct Upload<'a> {
    client: &'a Client,
    database: u8,
    key: Vec<u8>,
    /// `None` if the parts go to the real key.
    temporary: Option<Vec<u8>>,
    /// The name of the key that identifies the owner of the temporary key, and its value.
    owner: Option<(Vec<u8>, String)>,
    /// Whether a temporary key was wanted.
    is_staged: bool,
    first_commands: TransactionBuilder,
    /// Whether any part may have been stored.
    has_parts: bool,
    /// Whether the parts so far keep their key alive. Hash fields with a TTL do not.
    must_exist: bool,
    /// Whether an existing key is kept, even one that is created during the upload.
    keeps_existing: bool,
    /// Whether the key existed before the first part, so that no part is sent.
    is_kept: bool,
}

impl<'a> Upload<'a> {
    /// Prepares an upload without sending anything. If the store `is_sharded`, the temporary keys
    /// are in the slot of `key`.
    #[must_use]
    pub fn new(
        client: &'a Client,
        database: u8,
        key: Vec<u8>,
        staging: Staging,
        is_sharded: bool,
    ) -> Upload<'a> {
        // A suffix keeps the key within the prefixes that the user may write.
        let named = |suffix: &str| {
            let name = [&key, &b":kvorum-import-"[..], suffix.as_bytes()].concat();
            let name = if is_sharded { in_slot(name, hash_slot(&key))? } else { name };
            Some(name).filter(|name| name.len() <= KEY_BYTES_MAX)
        };
        let token = format!("{:016x}", rand::random::<u64>());
        let is_staged = !matches!(staging, Staging::InPlace(_));
        let (temporary, owner, first_commands) = match staging {
            Staging::Unique => (named(&token), None, TransactionBuilder::default()),
            Staging::Reused => {
                (named("parts"), named("owner").zip(Some(token)), TransactionBuilder::default())
            }
            Staging::InPlace(first_commands) => (None, None, first_commands),
        };
        let (has_parts, must_exist) = (false, false);
        Upload {
            client,
            database,
            key,
            temporary,
            owner,
            is_staged,
            first_commands,
            has_parts,
            must_exist,
            keeps_existing: false,
            is_kept: false,
        }
    }

    /// Sets whether an existing key is kept. If so, the parts never go to the real key.
    #[must_use]
    pub fn keeping_existing(mut self, keeps_existing: bool) -> Upload<'a> {
        self.keeps_existing = keeps_existing;
        self
    }

    /// Returns whether no part is stored yet.
    #[must_use]
    pub fn is_new(&self) -> bool {
        !self.has_parts
    }

    /// Stores the next part, whose commands `part` adds for a given key. That key is absent before
    /// the first part. Returns a warning if the parts must go to the real key after all.
    ///
    /// # Errors
    /// The part may be incomplete, so the upload must be dropped.
    pub fn write(
        &mut self,
        is_lasting: bool,
        part: &mut dyn FnMut(&[u8], Add<'_>),
    ) -> Result<Option<String>, UploadError> {
        if self.is_kept {
            return Ok(None);
        }
        if self.keeps_existing && self.temporary.is_none() {
            return Err(UploadError::LongName);
        }
        let is_first = self.is_new();
        let mut result = self.try_write(part);
        if self.keeps_existing && is_first && matches!(result, Err(UploadError::Lost)) {
            self.is_kept = true;
            self.has_parts = false;
            return Ok(None);
        }
        if let Err(UploadError::Call(error)) = &result
            && is_first
            && !self.keeps_existing
            && matches!(error.cause(), Cause::Denied | Cause::TooLarge)
            && self.temporary.take().is_some()
        {
            self.owner = None;
            result = self.try_write(part);
        }
        result?;
        self.must_exist |= is_lasting;
        Ok((is_first && self.is_staged && self.temporary.is_none()).then(|| {
            format!(
                "importing {} in place, because its temporary key is too long or not permitted; \
                 grant +rename +persist +pexpire, and read and write permission on the key with \
                 any suffix",
                self.key.escape_ascii()
            )
        }))
    }

    fn try_write(&mut self, part: &mut dyn FnMut(&[u8], Add<'_>)) -> Result<(), UploadError> {
        let mut writes = self.request(self.must_exist);
        let key = self.temporary.as_ref().unwrap_or(&self.key);
        let mut add = |words: &[&[u8]]| writes.call(self.database, words.iter().copied());
        if self.is_new() {
            add(&[b"DEL", key]);
        }
        part(key, &mut add);
        if let Some((name, token)) = &self.owner {
            add(&[b"SET", name, token.as_bytes(), b"PX", TEMPORARY_TTL_MS]);
        }
        if self.temporary.is_some() {
            add(&[b"PEXPIRE", key, TEMPORARY_TTL_MS]);
            if self.is_new() && self.keeps_existing {
                let (database, expected) = (self.database, Expected::Exists(false));
                writes.check(&Check { database, key: &self.key, expected });
            } else if self.is_new() {
                // These never run, but reveal whether the user may run those of `commit`.
                writes.otherwise(self.database, [&b"RENAME"[..], key, key].into_iter());
                writes.otherwise(self.database, [&b"PERSIST"[..], key].into_iter());
            }
        }
        let result = self.send(&writes).map(drop);
        self.has_parts |= match &result {
            Err(UploadError::Call(error)) => {
                error.kind() == ErrorKind::OutcomeUnknown || *error.cause() == Cause::CommandFailed
            }
            _ => true,
        };
        result
    }

    /// Gives the value its name. `expire` adds the command that sets a given key's expiry time.
    /// Returns false if an existing key is kept instead.
    ///
    /// # Errors
    /// The request failed, or the parts are gone.
    pub fn commit(mut self, expire: impl FnOnce(&[u8], Add<'_>)) -> Result<bool, UploadError> {
        if self.is_kept {
            return Ok(false);
        }
        let (key, mut writes) = (&self.key[..], self.request(self.must_exist));
        let mut add = |words: &[&[u8]]| writes.call(self.database, words.iter().copied());
        if let Some((name, _)) = &self.owner {
            add(&[b"DEL", name]);
        }
        match &self.temporary {
            Some(temporary) if self.keeps_existing => {
                add(&[b"PERSIST", temporary]);
                expire(temporary, &mut add);
                add(&[b"RENAMENX", temporary, key]);
                add(&[b"DEL", temporary]);
            }
            Some(temporary) => {
                if !self.must_exist {
                    add(&[b"DEL", key]);
                }
                add(&[b"RENAME", temporary, key]);
                add(&[b"PERSIST", key]);
                expire(key, &mut add);
            }
            None => expire(key, &mut add),
        }
        let replies = match if writes.calls() > 0 { self.send(&writes) } else { Ok(Vec::new()) } {
            // All elements have expired.
            Err(UploadError::Call(error)) if error.detail() == Some(Detail::NoSuchKey) => {
                Vec::new()
            }
            result => result?,
        };
        self.has_parts = false;
        // The last `DEL` finds the temporary key only if it was not renamed.
        Ok(!self.keeps_existing || replies.last() != Some(&Value::Integer(1)))
    }

    /// Begins a request that runs only while the temporary key is this upload's.
    fn request(&self, must_exist: bool) -> TransactionBuilder {
        let (mut writes, database) = (self.first_commands.clone(), self.database);
        if let Some(key) = self.temporary.as_deref().filter(|_| must_exist) {
            writes.check(&Check { database, key, expected: Expected::Exists(true) });
        }
        if let Some((key, token)) = self.owner.as_ref().filter(|_| self.has_parts) {
            writes.check(&Check { database, key, expected: Expected::Value(token.as_bytes()) });
        }
        writes
    }

    fn send(&self, writes: &TransactionBuilder) -> Result<Vec<Value>, UploadError> {
        let replies = self.client.with(CallOptions::default()).write_each(writes);
        let replies = replies.map_err(UploadError::Call)?.ok_or(UploadError::Lost)?;
        replies.iter().try_for_each(|reply| match reply {
            Value::Error(message) => Err(UploadError::Call(Error::failed(message))),
            _ => Ok(()),
        })?;
        Ok(replies)
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if self.has_parts {
            let mut writes = self.request(false);
            let mut words = vec![&b"DEL"[..], self.temporary.as_ref().unwrap_or(&self.key)];
            words.extend(self.owner.as_ref().map(|(name, _)| &name[..]));
            writes.call(self.database, words.into_iter());
            // The import reports the failure that stopped it.
            let _ = self.send(&writes);
        }
    }
}

/// Appends a number to a name if that is needed to put it into a slot. A hash tag would not work
/// after a key that has an empty or unclosed one.
pub fn in_slot(mut name: Vec<u8>, slot: u16) -> Option<Vec<u8>> {
    let length = name.len();
    for number in 0..SLOT_ATTEMPTS_MAX {
        if hash_slot(&name) == slot {
            return Some(name);
        }
        name.truncate(length);
        write!(name, "-{number:x}").expect("writing to a Vec cannot fail");
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_key_is_in_the_slot_of_its_key() {
        for key in ["", "plain", "{tag}key", "a{}b", "a{b", "a}b"] {
            let (name, slot) = (format!("{key}:parts"), hash_slot(key.as_bytes()));
            let found = in_slot(name.clone().into(), slot).unwrap();
            assert!(found.starts_with(name.as_bytes()) && hash_slot(&found) == slot, "{key}");
        }
    }
}
