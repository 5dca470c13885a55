//! Detects that Redis has restarted, or that another client writes to it.
//!
//! The export sends a [`TALLY`] before each of its writes, and `INFO commandstats` counts both.
//! Writes in excess of the tallies are another client's. Redis itself keeps these numbers, so they
//! are exact during a batch, and after the export was killed. Evictions and `REPLICAOF` count as
//! writes. Where the counts are inconclusive, Redis's number of unsaved changes decides.

use std::collections::HashSet;

use kvorum_client::Value;
use kvorum_protocol::hash::mix;

use crate::redis::connection::elements;
use crate::redis::topology::Nodes;
use crate::redis::{Error, Words, words};

/// The name of an export's connections.
const CLIENT_NAME: &str = "kvorum-export";

/// A command that is cheap, changes nothing, and is not used by applications.
pub(in crate::redis::export) const TALLY: [&str; 2] = ["CLIENT", "GETREDIR"];

/// The commands that Redis counts as writes, although they only read without `STORE`.
const MOSTLY_READS: [&str; 3] = ["cmdstat_sort", "cmdstat_georadius", "cmdstat_georadiusbymember"];

/// Redis Stack has these `FT.` commands in no ACL category.
const INDEX_WRITES: [&str; 7] =
    ["CREATE", "ALTER", "DROP", "DROPINDEX", "ALIASADD", "ALIASUPDATE", "ALIASDEL"];

const SECTIONS: &str = "commandstats keyspace persistence replication stats";

/// The commands that Redis has executed since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) writes: u64,
    pub(super) tallies: u64,
}

impl Counts {
    pub(super) fn has_foreign_writes_since(self, before: Counts) -> bool {
        let writes = self.writes.checked_sub(before.writes);
        // `CONFIG RESETSTAT` starts both numbers again.
        let since = writes.zip(self.tallies.checked_sub(before.tallies));
        let (writes, tallies) = since.unwrap_or((self.writes, self.tallies));
        writes > tallies
    }
}

/// The primary of a shard.
#[derive(Clone, Default)]
struct Server {
    /// It changes with each restart.
    run_id: String,
    /// The counts of a former replica include the export's writes, but not its tallies.
    was_replica: bool,
    is_primary: bool,
    counts: Counts,
    /// The calls of [`MOSTLY_READS`].
    possible_writes: u64,
    /// The changes since the last save, and the number of saves.
    changes: [Option<u64>; 2],
    keys: u64,
}

impl Server {
    fn has_foreign_writes_since(&self, before: &Server) -> bool {
        let was_reset = self.counts.tallies < before.counts.tallies;
        self.counts.has_foreign_writes_since(before.counts)
            || self.possible_writes > before.possible_writes && self.changes != before.changes
            || was_reset && self.changes[0] > before.changes[0]
            || self.counts == before.counts && self.keys > before.keys
    }
}

/// The state of all shards of a Redis.
#[derive(Clone)]
pub(super) struct Seen(Vec<Server>);

impl Seen {
    /// Returns a number that changes if a shard restarts or has a failover.
    pub(super) fn fingerprint(&self) -> u64 {
        let add = |print: u64, byte: u8| mix(print ^ u64::from(byte), 0x9e37_79b9_7f4a_7c15);
        self.0.iter().flat_map(|server| server.run_id.bytes()).fold(0, add)
    }

    /// Returns the counts for a position. While no export runs, each possible write is a write.
    pub(super) fn total(&self) -> Counts {
        self.0.iter().fold(Counts::default(), |sum, Server { counts, possible_writes, .. }| {
            Counts {
                writes: sum.writes.saturating_add(counts.writes).saturating_add(*possible_writes),
                tallies: sum.tallies.saturating_add(counts.tallies),
            }
        })
    }

    fn find(&self, server: &Server) -> Option<&Server> {
        self.0.iter().find(|known| known.run_id == server.run_id)
    }

    /// Returns the positions of the shards that have another server than before.
    pub(super) fn replaced_since(&self, before: &Seen) -> Vec<usize> {
        (0..self.0.len()).filter(|at| before.find(&self.0[*at]).is_none()).collect()
    }

    pub(super) fn has_foreign_writes_since(&self, before: &Seen) -> bool {
        self.0.iter().any(|server| match before.find(server) {
            Some(known) => server.has_foreign_writes_since(known),
            None => {
                !server.was_replica && server.counts.has_foreign_writes_since(Counts::default())
            }
        })
    }
}

/// Reads the counts over one set of connections.
pub(super) struct Guard {
    /// The fields of `INFO commandstats` that belong to write commands.
    fields: HashSet<String>,
    servers: Vec<Server>,
    allows_evictions: bool,
}

impl Guard {
    pub(super) fn new(nodes: &mut Nodes, allows_evictions: bool) -> Result<Guard, Error> {
        let fields = INDEX_WRITES.map(|name| format!("cmdstat_FT.{name}")).into();
        let mut guard = Guard { fields, servers: Vec::new(), allows_evictions };
        for node in &mut nodes.connections {
            node.try_call(&["CLIENT", "SETNAME", CLIENT_NAME])?;
            let names = node.try_call(&["COMMAND", "LIST", "FILTERBY", "ACLCAT", "write"])?;
            let Some((run_id, names)) = node.info_text("server", "run_id")?.zip(names) else {
                return Err(refused(&node.address));
            };
            let names = elements(&names).iter().filter_map(Value::as_bytes);
            guard.fields.extend(names.map(|name| format!("cmdstat_{}", name.escape_ascii())));
            let was_replica = node.info_number("replication", "second_repl_offset")?.is_some();
            let is_primary = node.info("replication")?.is_some_and(|info| info.is_primary());
            guard.servers.push(Server { run_id, was_replica, is_primary, ..Server::default() });
        }
        Ok(guard)
    }

    pub(super) fn look(&self, nodes: &mut Nodes) -> Result<Seen, Error> {
        let mut servers = self.servers.clone();
        for (node, server) in nodes.connections.iter_mut().zip(&mut servers) {
            let stats = node.info(SECTIONS)?.ok_or_else(|| refused(&node.address))?;
            if server.is_primary && !stats.is_primary() {
                let address = &node.address;
                return Err(Error::transient(format!("Redis at {address} has become a replica")));
            }
            server.changes =
                ["rdb_changes_since_last_save", "rdb_saves"].map(|it| stats.number(it));
            server.keys = stats.keys();
            let counts = &mut server.counts;
            if !self.allows_evictions {
                counts.writes = stats.number("evicted_keys").unwrap_or(0);
            }
            for (field, value) in stats.fields() {
                let count = match field {
                    "cmdstat_client|getredir" => &mut counts.tallies,
                    "cmdstat_replicaof" | "cmdstat_slaveof" => &mut counts.writes,
                    _ if MOSTLY_READS.contains(&field) => &mut server.possible_writes,
                    _ if self.fields.contains(field) => &mut counts.writes,
                    _ => continue,
                };
                let calls = value.strip_prefix("calls=").and_then(|it| it.split(',').next());
                *count = count.saturating_add(calls.and_then(|it| it.parse().ok()).unwrap_or(0));
            }
        }
        Ok(Seen(servers))
    }
}

fn refused(address: &str) -> Error {
    Error::fatal(format!(
        "Redis at {address} refuses INFO, COMMAND LIST or CLIENT GETREDIR, with which the export \
         notices restarts and other writers; grant +info +command|list +client"
    ))
}

/// Like [`Nodes::call_each`], but sends a tally before each write, or before its transaction.
pub(in crate::redis::export) fn call_tallied(
    nodes: &mut Nodes,
    database: u8,
    commands: &[(&[u8], &Words)],
) -> Result<Vec<Option<Value>>, Error> {
    let is_transaction = commands.first().is_some_and(|(_, words)| words[0] == b"MULTI");
    let is_write = |words: &Words| !matches!(&*words[0], b"MULTI" | b"EXEC" | b"EXISTS");
    let (tally, mut all) = (words(&TALLY.map(str::as_bytes)), Vec::new());
    for group in commands.chunks(if is_transaction { commands.len() } else { 1 }) {
        all.extend(group.iter().filter(|it| is_write(it.1)).map(|(key, _)| (*key, &tally)));
        all.extend(group);
    }
    let replies = nodes.call_each(database, &all)?.into_iter().zip(&all);
    Ok(replies.filter(|(_, (_, words))| **words != tally).map(|(reply, _)| reply).collect())
}

/// Closes the connections of earlier exports, if the user may. Their delayed commands could
/// otherwise replace newer values. Also checks that the user may send tallies.
pub(super) fn take_over(nodes: &mut Nodes) -> Result<(), Error> {
    let name = format!("name={CLIENT_NAME}");
    for node in &mut nodes.connections {
        node.try_call(&TALLY)?.ok_or_else(|| refused(&node.address))?;
        let Some(list) = node.try_call(&["CLIENT", "LIST", "TYPE", "normal"])? else { continue };
        for line in String::from_utf8_lossy(list.as_bytes().unwrap_or_default()).lines() {
            let id = line.split(' ').find_map(|field| field.strip_prefix("id="));
            if let Some(id) = id.filter(|_| line.split(' ').any(|field| field == name)) {
                // Redis skips the caller's own connection.
                node.try_call(&["CLIENT", "KILL", "ID", id])?;
            }
        }
    }
    Ok(())
}
