//! Writes keys and functions to a running Redis, with `RESTORE` or else in parts.

pub(super) mod check;
pub(super) mod follow;
mod large;

use std::collections::BTreeMap;

use kvorum_client::Value as Reply;
use kvorum_collections::{CollectionRef, Kind};
use kvorum_commands::keyspace::{LazyValue, Value};
use kvorum_commands::rdb::{self, Dialect, Loss};

use super::connection::{Connection, is_transient};
use super::indexes::{Indexes, UNREADABLE};
use super::switch::replicas;
use super::topology::Nodes;
use super::{Endpoint, Error, Words, quoted, words};
use crate::groups::Groups;
use crate::target::Usage;
use check::{Evictions, LIFT_FENCE};
use follow::guard::{TALLY, call_tallied};

/// Commands are sent when they have this many bytes.
const BATCH_BYTES: usize = 256 << 10;

/// The lowest `proto-max-bulk-len` that Redis allows. A value with a longer payload goes in parts.
const BULK_BYTES_SAFE: usize = 1 << 20;

/// The database, the name and the expiry time of a key.
type Key<'a> = (u8, &'a [u8], Option<u64>);

/// A Redis or Redis Cluster that is being filled.
pub struct Destination {
    endpoint: Endpoint,
    nodes: Nodes,
    evictions: Evictions,
    dialect: Dialect,
    has_field_ttls: bool,
    /// Whether a [`TALLY`] precedes each write.
    sends_tallies: bool,
    skips_unsupported: bool,
    /// The commands for each database. The second word of each is its key.
    queued: BTreeMap<u8, Vec<Words>>,
    queued_bytes: usize,
    /// The aliases that an export may have created.
    aliases: Words,
    /// The lifted fences and the skipped indexes and aliases that are not reported yet.
    warnings: Vec<String>,
    /// The types that some shard lacks.
    missing_kinds: Vec<Kind>,
    /// For each kind of loss, the number of keys and the name of the first.
    losses: BTreeMap<Loss, (u64, String)>,
}

impl Destination {
    /// Connects to all shards, and checks that they can take data with this `usage` from `source`,
    /// which is `None` for a backup. Unless `overwrites`, they must have no keys and no functions.
    ///
    /// # Errors
    /// The destination is unreachable, unsuitable, too old or not empty.
    pub fn connect(
        endpoint: &Endpoint,
        source: Option<&Groups>,
        usage: Usage,
        overwrites: bool,
        ignores_memory_max: bool,
    ) -> Result<Destination, Error> {
        let mut nodes = Nodes::connect(endpoint)?;
        let evictions = check::destination(&mut nodes, source, usage, ignores_memory_max)?;
        let (mut has_field_ttls, mut dialect) = (true, Dialect::Redis8_8);
        let mut missing_kinds = Vec::new();
        for connection in &mut nodes.connections {
            let address = connection.address.clone();
            if !connection.has_command("PEXPIRETIME")? {
                return Err(Error::fatal(format!("{address} is older than Redis 7.0; upgrade it")));
            }
            if !overwrites && !is_empty(connection)? {
                return Err(Error::fatal(format!(
                    "Redis at {address} is not empty; pass --overwrite to replace the keys, \
                     functions and indexes that have the same names"
                )));
            }
            has_field_ttls &= connection.has_command("HPEXPIREAT")?;
            // These commands are new in Redis 8.8, and in Valkey 9.
            if !connection.has_command("XNACK")? {
                let is_valkey_9 = connection.has_command("DELIFEQ")?;
                dialect =
                    dialect.min(if is_valkey_9 { Dialect::Valkey9 } else { Dialect::Redis7_0 });
                missing_kinds.push(Kind::Array);
            }
            // Valkey's filters have another format, and no such command.
            for (kind, command) in [(Kind::Json, "JSON.GET"), (Kind::Bloom, "BF.SCANDUMP")] {
                missing_kinds.extend((!connection.has_command(command)?).then_some(kind));
            }
        }
        let warnings = replicas::unfence(endpoint, &mut nodes)?;
        Ok(Destination {
            endpoint: endpoint.clone(),
            nodes,
            evictions,
            dialect,
            has_field_ttls,
            sends_tallies: false,
            skips_unsupported: false,
            queued: BTreeMap::new(),
            queued_bytes: 0,
            aliases: Vec::new(),
            warnings,
            missing_kinds,
            losses: BTreeMap::new(),
        })
    }

    /// Sets whether the keys of a type that the destination lacks are left out, or cause an error.
    #[must_use]
    pub fn skipping_unsupported(self, skips_unsupported: bool) -> Destination {
        Destination { skips_unsupported, ..self }
    }

    /// Loads a library of functions on each shard.
    ///
    /// # Errors
    /// A shard failed or refused it.
    pub fn function(&mut self, code: &[u8]) -> Result<(), Error> {
        self.nodes.connections.iter_mut().try_for_each(|connection| {
            if self.sends_tallies {
                connection.require(&TALLY)?;
            }
            match connection.call(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", code])? {
                Reply::Error(text) => Err(connection.refusal("FUNCTION LOAD", &with_remedy(&text))),
                _ => Ok(()),
            }
        })
    }

    /// Creates search indexes in place of any with their names. If it `prunes`, it drops the rest.
    ///
    /// # Errors
    /// A shard failed or refused one.
    pub fn indexes(&mut self, own: &Indexes, prunes: bool) -> Result<(), Error> {
        let candidates =
            [std::mem::replace(&mut self.aliases, own.aliases()), own.aliases()].concat();
        for node in &mut self.nodes.connections {
            let theirs = match Indexes::of_redis(node, &candidates)? {
                None if own.is_empty() => continue,
                theirs => theirs.ok_or_else(|| Error::fatal(UNREADABLE))?,
            };
            for words in theirs.changes_to(&if prunes { own.clone() } else { theirs.with(own) }) {
                node.select(0)?;
                if self.sends_tallies {
                    node.require(&TALLY)?;
                }
                let Reply::Error(text) = node.call(&words)? else { continue };
                let command = format!("{} {}", words[0].escape_ascii(), quoted(&words[1]));
                let error = node.refusal(&command, &with_remedy(&text));
                match self.skips_unsupported {
                    _ if error.is_transient || text.starts_with("NOPERM") => return Err(error),
                    true => self.warnings.push(format!("skipped: {error}")),
                    false => {
                        let remedy = "use --skip-unsupported to export without this search index";
                        return Err(Error::fatal(format!("{error}; {remedy}")));
                    }
                }
            }
        }
        Ok(())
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
        let kind = LazyValue::Resident(value).kind();
        if self.omits(value) {
            let loss = match kind {
                Some(Kind::Json) => Loss::Documents,
                Some(Kind::Bloom) => Loss::Filters,
                _ => Loss::Arrays,
            };
            return self.lose(loss, database, name);
        }
        if let Value::Collection(collection) = value {
            self.check_losses(database, name, collection)?;
        }
        match rdb::dump(value, self.dialect, BULK_BYTES_SAFE) {
            Ok(dumped) if dumped.0.len() <= BULK_BYTES_SAFE => {
                self.restore((database, name, expires_at), value, dumped)
            }
            _ => self.large((database, name, expires_at), value),
        }
    }

    /// Checks that the destination can store a collection's TTLs and idempotent IDs.
    fn check_losses(
        &mut self,
        database: u8,
        name: &[u8],
        collection: CollectionRef<'_>,
    ) -> Result<(), Error> {
        if !self.has_field_ttls && collection.first_deadline().is_some() {
            return self.lose(Loss::FieldTtls, database, name);
        }
        let has_ids = collection.stream().is_some_and(|it| it.idempotent_id_count() > 0);
        if has_ids && !self.has_idempotent_ids() {
            return self.lose(Loss::IdempotentIds, database, name);
        }
        Ok(())
    }

    fn has_idempotent_ids(&self) -> bool {
        self.dialect == Dialect::Redis8_8
    }

    /// Counts a key that does not arrive as it is.
    ///
    /// # Errors
    /// The export does not skip unsupported data.
    pub fn lose(&mut self, loss: Loss, database: u8, name: &[u8]) -> Result<(), Error> {
        if !self.skips_unsupported {
            let cause = format!("{}; use --skip-unsupported to accept that", cause_of(loss));
            return Err(not_stored(database, name, &cause));
        }
        self.count_loss(loss, name);
        Ok(())
    }

    /// Returns whether the destination lacks the type of a value.
    fn omits(&self, value: Value<'_>) -> bool {
        matches!(value, Value::Collection(it) if self.missing_kinds.contains(&it.kind()))
    }

    fn restore(
        &mut self,
        (database, name, expires_at): Key<'_>,
        value: Value<'_>,
        (payload, loss): (Vec<u8>, Option<Loss>),
    ) -> Result<(), Error> {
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
            // The destination reads this encoding, so only a later release is at risk.
            (Some(loss @ Loss::DisputedLength), _) => self.count_loss(loss, name),
            _ => {}
        }
        Ok(())
    }

    fn count_loss(&mut self, loss: Loss, name: &[u8]) {
        self.losses.entry(loss).or_insert_with(|| (0, quoted(name))).0 += 1;
    }

    /// Returns the number of keys that were left out.
    #[must_use]
    pub fn omitted(&self) -> u64 {
        [Loss::Arrays, Loss::Documents, Loss::Filters]
            .iter()
            .filter_map(|it| Some(self.losses.get(it)?.0))
            .sum()
    }

    /// Waits until all keys are stored. Returns a line for each kind of data that was lost.
    ///
    /// # Errors
    /// A key was not stored, or the destination has evicted keys.
    pub fn finish(mut self) -> Result<Vec<String>, Error> {
        self.flush()?;
        let evicted = self.evictions.check(&mut self.nodes)?;
        Ok(self.losses.iter().map(describe_loss).chain(self.warnings).chain(evicted).collect())
    }

    fn remove(&mut self, database: u8, name: &[u8]) -> Result<(), Error> {
        self.queue(database, &[b"UNLINK", name])
    }

    fn queue(&mut self, database: u8, command: &[&[u8]]) -> Result<(), Error> {
        self.queued_bytes += command.iter().map(|word| word.len()).sum::<usize>();
        self.queued.entry(database).or_default().push(words(command));
        if self.queued_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.queued_bytes = 0;
        for (database, queued) in std::mem::take(&mut self.queued) {
            let commands: Vec<_> = queued.iter().map(|words| (&*words[1], words)).collect();
            for (reply, (key, _)) in self.call_each(database, &commands)?.into_iter().zip(commands)
            {
                stored(database, key, reply)?;
            }
        }
        Ok(())
    }

    /// Sends commands, each with the name of the key that it stores, unless they may cause
    /// evictions.
    fn call_each(
        &mut self,
        database: u8,
        commands: &[(&[u8], &Words)],
    ) -> Result<Vec<Option<Reply>>, Error> {
        let lengths =
            commands.iter().flat_map(|(key, words)| words.iter().map(move |it| (it.len(), key)));
        self.evictions.reserve(&mut self.nodes, lengths.clone().map(|it| it.0 as u64).sum())?;
        let replies = match self.sends_tallies {
            true => call_tallied(&mut self.nodes, database, commands),
            false => self.nodes.call_each(database, commands),
        };
        // Redis closes the connection when it receives an argument that is too long.
        replies.map_err(|error| match lengths.max() {
            Some((bytes, key)) if bytes > BULK_BYTES_SAFE => not_stored(
                database,
                key,
                &format!(
                    "{error}; raise its proto-max-bulk-len and client-query-buffer-limit above \
                     {bytes} bytes"
                ),
            ),
            _ => error,
        })
    }
}

/// Describes a loss as the reason why an export stops at a key.
#[must_use]
pub fn cause_of(loss: Loss) -> String {
    match loss {
        Loss::Arrays => "it is an array, which needs Redis 8.8".into(),
        Loss::Documents => "it is a JSON document, which needs the module for JSON".into(),
        Loss::Filters => "it is a Bloom filter, which needs the module of Redis".into(),
        _ => loss.to_string(),
    }
}

fn describe_loss((loss, (keys, name)): (&Loss, &(u64, String))) -> String {
    match keys {
        1 => format!("key {name}: {loss}"),
        _ => format!("{keys} keys, such as {name}: {loss}"),
    }
}

/// Returns the reply to a command that writes `key`, unless the command failed.
fn stored(database: u8, key: &[u8], reply: Option<Reply>) -> Result<Reply, Error> {
    let cause = match reply {
        None => "the destination has no such database, or does not serve the key's slot".into(),
        Some(Reply::Error(text)) if is_transient(&text) => {
            return Err(Error::transient(not_stored(database, key, &text).to_string()));
        }
        Some(Reply::Error(text)) => with_remedy(&text),
        Some(reply) => return Ok(reply),
    };
    Err(not_stored(database, key, &cause))
}

fn not_stored(database: u8, key: &[u8], cause: &str) -> Error {
    Error::fatal(format!("cannot store key {} of database {database}: {cause}", quoted(key)))
}

/// Adds the step that helps to an error reply, for a cause that the user may not check.
fn with_remedy(text: &str) -> String {
    let remedy = match text.split(' ').next() {
        Some("NOREPLICAS") => LIFT_FENCE,
        Some("NOPERM") => "grant the permission, and run the export again",
        Some("OOM") => "raise its maxmemory",
        _ if text.contains("invalid bulk length") => "raise its proto-max-bulk-len",
        _ => return text.into(),
    };
    format!("{}; {remedy}", text.trim_end_matches('.'))
}

fn is_empty(connection: &mut Connection) -> Result<bool, Error> {
    for database in connection.databases()? {
        if connection.select(database)? && connection.require(&["DBSIZE"])? != Reply::Integer(0) {
            return Ok(false);
        }
    }
    Ok(connection.libraries()?.is_none_or(|libraries| libraries.is_empty())
        && Indexes::of_redis(connection, &[])?.is_none_or(|indexes| indexes.is_empty()))
}
