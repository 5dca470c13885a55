//! Writes keys and functions to a running Redis, with `RESTORE`.

use std::collections::BTreeMap;

use kvorum_client::Value as Reply;
use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb::{self, Dialect, Loss};

use super::connection::Connection;
use super::topology::Nodes;
use super::{Endpoint, Error, Words, quoted, words};

/// Commands are sent when they have this many bytes.
const BATCH_BYTES: usize = 256 << 10;

/// The most bytes of one payload, which is Redis's default `proto-max-bulk-len`.
const PAYLOAD_BYTES_MAX: usize = 512 << 20;

/// A Redis or Redis Cluster that is being filled.
pub struct Destination {
    nodes: Nodes,
    dialect: Dialect,
    has_field_ttls: bool,
    /// The commands for each database. The second word of each is its key.
    queued: BTreeMap<u8, Vec<Words>>,
    queued_bytes: usize,
    /// For each kind of loss, the number of keys and the name of the first.
    losses: BTreeMap<Loss, (u64, String)>,
}

impl Destination {
    /// Connects to all shards. Unless `overwrites`, they must have no keys and no functions.
    ///
    /// # Errors
    /// The destination is unreachable, too old or not empty.
    pub fn connect(endpoint: &Endpoint, overwrites: bool) -> Result<Destination, Error> {
        let mut nodes = Nodes::connect(endpoint)?;
        let (mut has_field_ttls, mut dialect) = (true, Dialect::Redis8_8);
        for connection in &mut nodes.connections {
            let address = connection.address.clone();
            if !connection.has_command("PEXPIRETIME")? {
                return Err(Error::fatal(format!("{address} is older than Redis 7.0; upgrade it")));
            }
            if !overwrites && !is_empty(connection)? {
                return Err(Error::fatal(format!(
                    "Redis at {address} is not empty; pass --overwrite to replace the keys and \
                     functions that have the same names"
                )));
            }
            has_field_ttls &= connection.has_command("HPEXPIREAT")?;
            // This command is new in Redis 8.8. Valkey reads only the format of Redis 7.0 to 7.2.
            if !connection.has_command("XNACK")? {
                dialect = Dialect::Redis7_0;
            }
        }
        let (queued, losses) = (BTreeMap::new(), BTreeMap::new());
        Ok(Destination { nodes, dialect, has_field_ttls, queued, queued_bytes: 0, losses })
    }

    /// Loads a library of functions on each shard.
    ///
    /// # Errors
    /// A shard failed or refused it.
    pub fn function(&mut self, code: &[u8]) -> Result<(), Error> {
        self.nodes.connections.iter_mut().try_for_each(|connection| {
            match connection.call(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", code])? {
                Reply::Error(text) => Err(connection.refusal("FUNCTION LOAD", &text)),
                _ => Ok(()),
            }
        })
    }

    /// Stores a key in place of any other with its name.
    ///
    /// # Errors
    /// This key or an earlier one was not stored.
    pub fn key(
        &mut self,
        database: u8,
        name: &[u8],
        expires_at: Option<u64>,
        value: Value<'_>,
    ) -> Result<(), Error> {
        let (payload, loss) = rdb::dump(value, self.dialect, PAYLOAD_BYTES_MAX).map_err(|_| {
            let name = quoted(name);
            Error::fatal(format!("key {name} is too large for RESTORE; export with --format rdb"))
        })?;
        let at = expires_at.unwrap_or(0).to_string();
        self.queue(database, &[b"RESTORE", name, at.as_bytes(), &payload, b"REPLACE", b"ABSTTL"])?;
        match (loss, value) {
            (Some(Loss::FieldTtls), Value::Collection(hash)) if self.has_field_ttls => {
                for field in hash.hash().unwrap_or_default().iter() {
                    let Some(at) = field.deadline.map(|at| at.to_string()) else { continue };
                    let at = at.as_bytes();
                    self.queue(database, &[b"HPEXPIREAT", name, at, b"FIELDS", b"1", field.name])?;
                }
            }
            (Some(loss), _) => self.losses.entry(loss).or_insert_with(|| (0, quoted(name))).0 += 1,
            (None, _) => {}
        }
        Ok(())
    }

    /// Waits until all keys are stored. Returns a line for each kind of data that was lost.
    ///
    /// # Errors
    /// A key was not stored.
    pub fn finish(mut self) -> Result<Vec<String>, Error> {
        self.flush()?;
        let line = |(loss, (keys, name))| match keys {
            1 => format!("key {name}: {loss}"),
            _ => format!("{keys} keys, such as {name}: {loss}"),
        };
        Ok(self.losses.into_iter().map(line).collect())
    }

    fn queue(&mut self, database: u8, command: &[&[u8]]) -> Result<(), Error> {
        self.queued_bytes += command.iter().map(|word| word.len()).sum::<usize>();
        self.queued.entry(database).or_default().push(words(command));
        if self.queued_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.queued_bytes = 0;
        let queued = std::mem::take(&mut self.queued);
        queued.iter().try_for_each(|(database, commands)| self.send(*database, commands))
    }

    fn send(&mut self, database: u8, queued: &[Words]) -> Result<(), Error> {
        let commands: Vec<_> = queued.iter().map(|words| (&*words[1], words)).collect();
        for (reply, (key, _)) in self.nodes.call_each(database, &commands)?.iter().zip(&commands) {
            let cause = match reply {
                None => "the destination has no such database, or does not serve the key's slot",
                Some(Reply::Error(text)) => text,
                Some(_) => continue,
            };
            let key = quoted(key);
            return Err(Error::fatal(format!(
                "cannot store key {key} of database {database}: {cause}"
            )));
        }
        Ok(())
    }
}

fn is_empty(connection: &mut Connection) -> Result<bool, Error> {
    for database in connection.databases()? {
        if connection.select(database)? && connection.require(&["DBSIZE"])? != Reply::Integer(0) {
            return Ok(false);
        }
    }
    Ok(connection.libraries()?.is_none_or(|libraries| libraries.is_empty()))
}
