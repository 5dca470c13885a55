//! Sends a large value in parts, so that no command exceeds `proto-max-bulk-len` or blocks Redis.
//!
//! The parts go to a temporary key in the same hash slot, and one `RENAME` replaces the real key.
//! Each part is a transaction that also renews the temporary key's TTL, so that key disappears even
//! if the export is killed.

use std::sync::Arc;

use kvorum_client::Value as Reply;
use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb::{self, Dialect};
use kvorum_protocol::shards::hash_slot;

use super::{Destination, Key, TALLY, not_stored, stored};
use crate::redis::connection::elements;
use crate::redis::{Error, Words, words};
use crate::target::{Part, Parts, TEMPORARY_TTL_MS, in_slot};

/// The reason that the parts were not stored.
enum Failure {
    /// The user may not run one of the commands, or may not write the temporary key.
    Denied,
    Other(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Other(error)
    }
}

impl Destination {
    /// Stores a value in parts, or with one `RESTORE` if the user lacks the permissions for that,
    /// or the type has no parts.
    pub(super) fn large(&mut self, key: Key<'_>, value: Value<'_>) -> Result<(), Error> {
        self.flush()?;
        let (database, name, _) = key;
        // A suffix keeps the key within the prefixes that the user may write.
        let suffix = format!(":kvorum-export-{:016x}", rand::random::<u64>());
        let has_parts = !matches!(value, Value::Collection(it) if it.kind().is_opaque());
        if has_parts
            && let Some(temporary) = in_slot([name, suffix.as_bytes()].concat(), hash_slot(name))
        {
            let Err(failure) = self.upload(key, &temporary, value) else { return Ok(()) };
            // If this fails too, the TTL removes the parts.
            let _ = self.discard(database, &temporary);
            if let Failure::Other(error) = failure {
                return Err(error);
            }
        }
        let dumped = rdb::dump(value, self.dialect, usize::MAX).expect("it has no limit");
        self.restore(key, value, dumped)
    }

    fn upload(&mut self, key: Key<'_>, temporary: &[u8], value: Value<'_>) -> Result<(), Failure> {
        let (database, name, expires_at) = key;
        let renew = || words(&[b"PEXPIRE", temporary, TEMPORARY_TTL_MS]);
        let (dialect, has_field_ttls, mut must_exist) = (self.dialect, self.has_field_ttls, false);
        let mut take = |part: &Part| {
            let mut commands = vec![renew()];
            part.commands(temporary, &mut |command| commands.push(words(command)));
            commands.push(renew());
            let replies = self.transaction(key, &commands, must_exist)?;
            must_exist |= part.is_lasting;
            replies.into_iter().try_for_each(|it| stored(database, name, Some(it)).map(drop))?;
            Ok::<_, Failure>(())
        };
        Parts::for_redis(temporary, dialect, &mut take).value(value, has_field_ttls)?;

        let expire = match expires_at {
            Some(at) => words(&[b"PEXPIREAT", temporary, at.to_string().as_bytes()]),
            None => words(&[b"PERSIST", temporary]),
        };
        let commands = [renew(), expire, words(&[b"RENAME", temporary, name])];
        for reply in self.transaction(key, &commands, must_exist)? {
            match reply {
                // The key or all its fields have expired.
                Reply::Error(text) if text == "ERR no such key" => {
                    self.queued.entry(database).or_default().push(removal(name));
                }
                reply => _ = stored(database, name, Some(reply))?,
            }
        }
        Ok(())
    }

    /// Runs commands atomically, and returns their replies. The first renews the temporary key,
    /// and so reveals whether it exists.
    fn transaction(
        &mut self,
        (database, name, _): Key<'_>,
        commands: &[Words],
        must_exist: bool,
    ) -> Result<Vec<Reply>, Failure> {
        let (multi, exec) = (words(&[b"MULTI"]), words(&[b"EXEC"]));
        let all = [&multi].into_iter().chain(commands).chain([&exec]);
        let mut last = Reply::Null;
        for reply in self.call_each(database, &all.map(|it| (name, it)).collect::<Vec<_>>())? {
            // A hosted Redis may have removed a command.
            if matches!(&reply, Some(Reply::Error(text))
                if text.contains("NOPERM") || text.starts_with("ERR unknown command"))
            {
                return Err(Failure::Denied);
            }
            last = stored(database, name, reply)?;
        }
        if must_exist && elements(&last).first() != Some(&Reply::Integer(1)) {
            let cause =
                "its temporary key was evicted or deleted; check maxmemory and other clients";
            return Err(not_stored(database, name, cause).into());
        }
        Ok(elements(&last).to_vec())
    }

    /// Removes a temporary key over a new connection, because Redis may have closed the first.
    fn discard(&self, database: u8, temporary: &[u8]) -> Result<(), Error> {
        let mut shards = self.nodes.topology.shards.iter();
        let Some(shard) = shards.find(|it| it.slots.has_key(temporary)) else { return Ok(()) };
        let mut connection = self.endpoint.connect(&shard.address, &Arc::default())?;
        if !connection.select(database.into())? {
            return Ok(());
        }
        // Unlike `RESTORE`, `DEL` works when the memory is full.
        for command in [words(&[b"DEL", temporary]), removal(temporary)] {
            if self.sends_tallies {
                connection.require(&TALLY)?;
            }
            if !matches!(connection.call(&command)?, Reply::Error(_)) {
                break;
            }
        }
        Ok(())
    }
}

/// Returns a command that removes a key and needs only `+restore`: it stores an expired value.
fn removal(name: &[u8]) -> Words {
    let (payload, _) = rdb::dump(Value::String(b""), Dialect::Redis7_0, 64).expect("it is short");
    words(&[b"RESTORE", name, b"1", &payload, b"REPLACE", b"ABSTTL"])
}
