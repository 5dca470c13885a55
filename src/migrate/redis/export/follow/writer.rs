//! Writes the records of `CHANGES READ` to Redis.

use std::collections::HashMap;

use kvorum_client::Value as Reply;
use kvorum_collections::{CollectionRef, Large, check_packed};
use kvorum_commands::changes::{Change, Content};
use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb::Loss;

use super::edits;
use crate::redis::export::Destination;
use crate::redis::{Error, Words};

/// The most commands of edits that wait for their replies at once.
const PIPELINE_COMMANDS_MAX: usize = 256;

/// A database and a key.
type Name = (u8, Vec<u8>);

/// The effect of a page.
#[derive(Clone, Copy, Default)]
pub(super) struct Applied {
    pub(super) keys: u64,
    /// Whether a key has a new value. Deletions do not count, because expiry causes them too.
    pub(super) has_writes: bool,
    /// One bit for each database that was replaced.
    pub(super) replaced: u32,
}

/// The edits of a collection that are not sent yet.
struct Edited {
    commands: Vec<Words>,
    expires_at: Option<u64>,
    value: Large,
}

/// The state of a session between its pages.
#[derive(Default)]
pub(super) struct Writer {
    /// The large collections as Redis has them, for which the server sends only differences.
    copies: HashMap<Name, Large>,
    /// The collection whose chunks are arriving.
    arriving: Option<Large>,
    edited: HashMap<Name, Edited>,
}

impl Writer {
    /// Returns when Redis has stored all keys that are complete.
    pub(super) fn apply(
        &mut self,
        mut page: &[u8],
        redis: &mut Destination,
    ) -> Result<Applied, Error> {
        let mut applied = Applied::default();
        while !page.is_empty() {
            let change =
                Change::decode(&mut page).ok_or_else(|| invalid("a record is malformed"))?;
            self.change(change, redis)?;
            match change.content {
                Content::Replaced => {
                    applied.replaced |= 1_u32.checked_shl(change.database.into()).unwrap_or(0);
                    applied.has_writes = true;
                }
                Content::Absent => applied.keys += 1,
                Content::String | Content::FlaggedString | Content::Packed(_) | Content::End => {
                    applied.keys += 1;
                    applied.has_writes = true;
                }
                Content::Begin(_) | Content::Chunk | Content::Forget => {}
            }
        }
        self.flush(redis).map(|()| applied)
    }

    fn change(&mut self, change: Change<'_>, redis: &mut Destination) -> Result<(), Error> {
        let Change { content, database, key, expires_at, bytes } = change;
        let name = (database, key.to_vec());
        if self.edited.contains_key(&name) && content != Content::Forget {
            self.flush(redis)?;
        }
        let copy = match content {
            Content::Chunk => self.copies.get(&name).cloned(),
            Content::Replaced => None,
            _ => self.copies.remove(&name),
        };
        let value = match content {
            Content::Replaced => {
                self.copies.retain(|name, _| name.0 != database);
                return Ok(());
            }
            Content::Forget => return Ok(()),
            Content::Absent => return redis.remove(database, key),
            Content::String => Value::String(bytes),
            Content::FlaggedString => {
                redis.lose(Loss::Flags, database, key)?;
                Value::String(bytes)
            }
            Content::Packed(kind) => {
                check_packed(kind, bytes).map_err(invalid)?;
                Value::Collection(CollectionRef::Packed(kind, bytes))
            }
            Content::Begin(kind) => {
                self.arriving = Some(Large::new(kind));
                return Ok(());
            }
            Content::Chunk => {
                let large = self.arriving.take().or(copy).ok_or_else(|| invalid("no base"))?;
                return self.arriving.insert(large).apply_changes(bytes).map_err(invalid);
            }
            Content::End => return self.end(name, expires_at, copy, redis),
        };
        store(&name, expires_at, value, redis)
    }

    /// Stores the collection that has arrived, as edits of `copy` if possible.
    fn end(
        &mut self,
        name: Name,
        expires_at: Option<u64>,
        copy: Option<Large>,
        redis: &mut Destination,
    ) -> Result<(), Error> {
        let value = self.arriving.take().filter(|it| !CollectionRef::Large(it).is_empty());
        let value = value.ok_or_else(|| invalid("a collection has no elements"))?;
        self.copies.insert(name.clone(), value.clone());
        let key = (&*name.1, expires_at);
        let (has_field_ttls, has_ids) = (redis.has_field_ttls, redis.has_idempotent_ids());
        match copy.and_then(|copy| edits::commands(key, &copy, &value, has_field_ttls, has_ids)) {
            Some(commands) => {
                redis.check_losses(name.0, &name.1, CollectionRef::Large(&value))?;
                self.edited.insert(name, Edited { commands, expires_at, value });
                Ok(())
            }
            None => {
                store(&name, expires_at, Value::Collection(CollectionRef::Large(&value)), redis)
            }
        }
    }

    /// Sends everything. A collection that Redis lacks or cannot edit is stored whole: Redis may
    /// have expired it by its own clock just before kvorum extended its TTL.
    fn flush(&mut self, redis: &mut Destination) -> Result<(), Error> {
        redis.flush()?;
        let mut edited: Vec<_> = self.edited.drain().collect();
        edited.sort_unstable_by_key(|(name, _)| name.0);
        for keys in edited.chunk_by(|a, b| a.0.0 == b.0.0) {
            let database = keys[0].0.0;
            let all = keys.iter().enumerate().flat_map(|(at, (name, edited))| {
                edited.commands.iter().map(move |words| (at, (&*name.1, words)))
            });
            let (owners, commands): (Vec<_>, Vec<_>) = all.unzip();
            let (mut has_failed, mut owners) = (vec![false; keys.len()], owners.into_iter());
            for commands in commands.chunks(PIPELINE_COMMANDS_MAX) {
                let replies = redis.call_each(database, commands)?;
                for ((reply, (_, words)), at) in replies.iter().zip(commands).zip(&mut owners) {
                    has_failed[at] |= match reply {
                        None | Some(Reply::Error(_)) => true,
                        Some(reply) => words[0] == b"EXISTS" && *reply != Reply::Integer(1),
                    };
                }
            }
            for ((name, edited), _) in keys.iter().zip(has_failed).filter(|(_, it)| *it) {
                let value = Value::Collection(CollectionRef::Large(&edited.value));
                store(name, edited.expires_at, value, redis)?;
            }
        }
        redis.flush()
    }
}

fn store(
    (database, key): &Name,
    expires_at: Option<u64>,
    value: Value<'_>,
    redis: &mut Destination,
) -> Result<(), Error> {
    if redis.omits(value) {
        // Redis may have an earlier value of another type.
        redis.remove(*database, key)?;
    }
    redis.key(*database, key, expires_at, value)
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::fatal(format!("kvorum sent invalid changes: {cause}"))
}
