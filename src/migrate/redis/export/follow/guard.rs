//! Detects that Redis has restarted, or that another client writes to it.

use std::collections::HashSet;

use kvorum_protocol::hash::mix;

use crate::redis::Error;
use crate::redis::connection::elements;
use crate::redis::topology::Nodes;

/// The name of an export's connections.
const CLIENT_NAME: &str = "kvorum-export";

/// The state of all shards of a Redis.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    /// A fingerprint of their run ids, which change with each restart.
    pub(super) servers: u64,
    /// The number of write commands that they have executed.
    pub(super) writes: u64,
}

impl Seen {
    /// `CONFIG RESETSTAT` lowers the number.
    pub(super) fn has_writes_since(self, before: Seen) -> bool {
        self.writes > before.writes
    }
}

/// Counts write commands. Those that arrive between two batches of the export are another client's.
pub(super) struct Guard {
    /// The fields of `INFO commandstats` that belong to write commands.
    fields: HashSet<String>,
    pub(super) seen: Seen,
}

impl Guard {
    pub(super) fn new(nodes: &mut Nodes) -> Result<Guard, Error> {
        let mut guard = Guard { fields: HashSet::new(), seen: Seen { servers: 0, writes: 0 } };
        for node in &mut nodes.connections {
            node.try_call(&["CLIENT", "SETNAME", CLIENT_NAME])?;
            let names = node.try_call(&["COMMAND", "LIST", "FILTERBY", "ACLCAT", "write"])?;
            let Some((id, names)) = node.info_text("server", "run_id")?.zip(names) else {
                return Err(Error::fatal(format!(
                    "Redis at {} refuses INFO or COMMAND LIST, with which the export notices \
                     restarts and other writers; grant +info +command|list",
                    node.address
                )));
            };
            let names = elements(&names).iter().filter_map(|name| name.as_bytes());
            guard.fields.extend(names.map(|name| format!("cmdstat_{}", name.escape_ascii())));
            let add = |print: u64, byte: u8| mix(print ^ u64::from(byte), 0x9e37_79b9_7f4a_7c15);
            guard.seen.servers = id.bytes().fold(guard.seen.servers, add);
        }
        guard.update(nodes)?;
        Ok(guard)
    }

    pub(super) fn update(&mut self, nodes: &mut Nodes) -> Result<Seen, Error> {
        let mut writes = 0_u64;
        for node in &mut nodes.connections {
            let Some(stats) = node.info("commandstats")? else { continue };
            let of_writes = stats.fields().filter(|(field, _)| self.fields.contains(*field));
            let calls = of_writes.filter_map(|(_, value)| {
                value.strip_prefix("calls=")?.split(',').next()?.parse().ok()
            });
            writes = calls.fold(writes, u64::saturating_add);
        }
        self.seen.writes = writes;
        Ok(self.seen)
    }
}

/// Closes the connections of earlier exports, if the user may. Their delayed commands could
/// otherwise replace newer values.
pub(super) fn disconnect_other_exports(nodes: &mut Nodes) -> Result<(), Error> {
    let name = format!("name={CLIENT_NAME}");
    for node in &mut nodes.connections {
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
