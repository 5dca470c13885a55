//! Checks that an export can succeed, and that it does not harm its destination. A check is skipped
//! if the user lacks the permission for it.

use kvorum_protocol::shards::SLOTS;

use crate::groups::{Groups, if_permitted};
use crate::redis::connection::Connection;
use crate::redis::copy::identities;
use crate::redis::follow::ledger;
use crate::redis::switch::{fenced_setting, is_paused};
use crate::redis::topology::Nodes;
use crate::redis::{Error, default_if_refused};
use crate::target::Usage;
use kvorum_formats::Bytes;

/// The remedy for a destination that may be fenced, and whose setting is unknown.
pub(super) const LIFT_FENCE: &str = "if kvorum import --switch has fenced it, run the command \
    that it printed, which is CONFIG SET min-replicas-to-write 0 only if the setting was 0 before";

/// The memory that Redis is assumed to need for each byte of a command.
const GROWTH: u64 = 2;

/// Checks that data with this `usage` may be written to `nodes`. `source` is the store that has the
/// data, or `None` for a backup.
pub(in crate::redis) fn destination(
    nodes: &mut Nodes,
    source: Option<&Groups>,
    usage: Usage,
    ignores_memory_max: bool,
) -> Result<Evictions, Error> {
    let own = source.map(|groups| if_permitted(identities(groups))).transpose()?;
    let (own, imported) = (own.flatten().unwrap_or_default(), imported(source)?);
    let mut evictions = Evictions { are_allowed: ignores_memory_max, shards: Vec::new() };
    for (at, node) in nodes.connections.iter_mut().enumerate() {
        if let Some(cause) = unsuitable(node, &own, &imported, usage.last_database)? {
            // The other nodes of a cluster learn of a failover a moment later.
            let is_demoted = cause == Unsuitable::Replica && nodes.topology.is_cluster();
            let error = if is_demoted { Error::transient } else { Error::fatal };
            return Err(error(format!("{} {cause}", node.address)));
        }
        let Some(max @ 1..) = node.info_number("memory", "maxmemory")? else { continue };
        let slots = (0..SLOTS).filter(|slot| nodes.topology.shards[at].slots.contains(*slot));
        let needed = usage.bytes.saturating_mul(slots.count() as u64) / u64::from(SLOTS);
        // The existing keys do not count, because the export may replace them.
        let startup = node.info_number("memory", "used_memory_startup")?.unwrap_or(0);
        if needed.saturating_add(startup) > max && !ignores_memory_max {
            let (needed, max, address) = (Bytes(needed), Bytes(max), &node.address);
            return Err(Error::fatal(format!(
                "the keys take {needed}, which may not fit in the maxmemory of {max} at {address}; \
                 nothing was changed; raise it, or pass --ignore-memory-max"
            )));
        }
        if node.info_text("memory", "maxmemory_policy")?.is_some_and(|it| it != "noeviction") {
            evictions.shards.push(Evicting { at, max, evicted: evicted_keys(node)? });
        }
    }
    Ok(evictions)
}

/// Returns the words of the recorded imports' positions, which include the address and the
/// replication id of each source.
fn imported(source: Option<&Groups>) -> Result<Vec<String>, Error> {
    let mut words = Vec::new();
    for client in source.map(Groups::clients).unwrap_or_default() {
        let recorded = default_if_refused(ledger::recorded(client))?;
        words.extend(recorded.values().flat_map(|it| it.split(' ')).map(String::from));
    }
    Ok(words)
}

/// The reason that a node must not be written, with the remedy.
#[derive(Debug, PartialEq, thiserror::Error)]
enum Unsuitable {
    #[error("is the exported cluster itself; check --to and --servers")]
    Itself,
    #[error("is a replica; export to its primary, or run REPLICAOF NO ONE there")]
    Replica,
    #[error(
        "is the source of an import into this cluster, and may have newer data; end the import \
         with kvorum import --switch or --finish first"
    )]
    ImportSource,
    #[error(
        "refuses all writes; if kvorum import --switch has fenced it, run CONFIG SET \
         min-replicas-to-write {0} there"
    )]
    Fenced(u64),
    #[error(
        "has no database {0}, in which kvorum has keys; raise its databases setting, or MOVE the \
         keys (Redis Cluster has only database 0)"
    )]
    NoDatabase(u8),
}

fn unsuitable(
    node: &mut Connection,
    own: &[String],
    imported: &[String],
    last_database: u8,
) -> Result<Option<Unsuitable>, Error> {
    let id = node.info_text("kvorum", "cluster_id")?;
    if own.contains(id.as_ref().unwrap_or(&node.address)) {
        return Ok(Some(Unsuitable::Itself));
    }
    // Only kvorum has LEASE, and its followers forward writes.
    if node.hello("role")?.is_some_and(|role| role == b"replica") && !node.has_command("LEASE")? {
        return Ok(Some(Unsuitable::Replica));
    }
    let names = [
        Some(node.address.clone()),
        node.info_text("replication", "master_replid")?,
        node.info_text("replication", "master_replid2")?,
    ];
    if names.iter().flatten().any(|name| imported.contains(name)) {
        return Ok(Some(Unsuitable::ImportSource));
    }
    if let Some(value) = fenced_setting(node)? {
        return Ok(Some(Unsuitable::Fenced(value)));
    }
    Ok((!node.select(last_database.into())?).then_some(Unsuitable::NoDatabase(last_database)))
}

/// Fails if `CLIENT PAUSE` holds the writes of a shard.
pub(super) fn unpaused(nodes: &mut Nodes) -> Result<(), Error> {
    for (node, shard) in nodes.connections.iter_mut().zip(&nodes.topology.shards) {
        if is_paused(node, shard)? {
            return Err(Error::transient(format!(
                "{shard} holds all writes; if kvorum import --switch has paused it, run CLIENT \
                 KILL TYPE normal there, which drops the waiting writes, and then CLIENT UNPAUSE"
            )));
        }
    }
    Ok(())
}

fn evicted_keys(node: &mut Connection) -> Result<u64, Error> {
    Ok(node.info_number("stats", "evicted_keys")?.unwrap_or(0))
}

/// The shards of a destination that evict keys at their `maxmemory`.
pub(in crate::redis) struct Evictions {
    are_allowed: bool,
    shards: Vec<Evicting>,
}

struct Evicting {
    /// The position among the nodes.
    at: usize,
    max: u64,
    /// `evicted_keys` before the export.
    evicted: u64,
}

impl Evictions {
    /// Fails if a shard has evicted keys, or would probably do so for commands of this size.
    pub(in crate::redis) fn reserve(&self, nodes: &mut Nodes, bytes: u64) -> Result<(), Error> {
        for shard in self.shards.iter().filter(|_| !self.are_allowed) {
            let node = &mut nodes.connections[shard.at];
            let used = node.info_number("memory", "used_memory")?.unwrap_or(0);
            if used.saturating_add(bytes.saturating_mul(GROWTH)) > shard.max {
                let (address, max) = (&node.address, Bytes(shard.max));
                return Err(Error::fatal(format!(
                    "stopped because {address} is close to its maxmemory of {max}, and would evict \
                     keys; raise it and export again with --overwrite, or pass --ignore-memory-max"
                )));
            }
        }
        if self.are_allowed { Ok(()) } else { self.check(nodes).map(drop) }
    }

    /// Fails if a shard has evicted keys since the start. Returns a warning instead if that is
    /// allowed.
    pub(in crate::redis) fn check(&self, nodes: &mut Nodes) -> Result<Option<String>, Error> {
        let mut keys = 0_u64;
        for shard in &self.shards {
            let evicted = evicted_keys(&mut nodes.connections[shard.at])?;
            keys = keys.saturating_add(evicted.saturating_sub(shard.evicted));
        }
        let describe = || {
            format!(
                "the destination evicted {keys} keys during the export, so data may be missing; \
                 raise its maxmemory and export again with --overwrite"
            )
        };
        match (keys > 0).then(describe) {
            Some(what) if !self.are_allowed => {
                Err(Error::fatal(format!("{what}, or pass --ignore-memory-max")))
            }
            warning => Ok(warning),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use kvorum_client::{Client, Options};

    use super::*;
    use crate::redis::export::follow::check_unfollowed;

    #[test]
    fn a_timeout_does_not_pass_the_checks_for_a_migration_in_the_other_direction() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = Options { timeout: Duration::from_millis(50), ..Options::default() };
        let client = Client::new([silent.local_addr().unwrap().to_string()], options).unwrap();
        let groups = Groups::one(&client);
        assert!(imported(Some(&groups)).unwrap_err().is_transient);
        assert!(check_unfollowed(&groups).unwrap_err().is_transient);
    }
}
