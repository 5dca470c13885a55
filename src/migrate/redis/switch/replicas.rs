//! The replicas of a Redis. Each needs its own fence, because settings are not replicated.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{FENCE_SETTING, fenced_setting};
use crate::redis::connection::{Connection, Info};
use crate::redis::topology::Nodes;
use crate::redis::{Endpoint, Error};

/// Connects to the replicas of a primary, and to their replicas. Returns a result for each.
pub(super) fn connect(
    endpoint: &Endpoint,
    primary: &mut Connection,
) -> Result<Vec<Result<Connection, Error>>, Error> {
    let Some(root) = primary.info("replication")? else { return Ok(Vec::new()) };
    let (mut pending, mut known, mut replicas) = (addresses(&root), BTreeSet::new(), Vec::new());
    while let Some(address) = pending.pop() {
        if !known.insert(address.clone()) {
            continue;
        }
        replicas.push(endpoint.connect(&address, &Arc::default()).and_then(|mut node| {
            // Behind NAT, another server may have the announced address.
            let info = node.info("replication")?.filter(|info| {
                !info.is_primary() && info.text("master_replid") == root.text("master_replid")
            });
            let unknown = || Error::fatal(format!("{address} is not a synchronized replica"));
            pending.extend(addresses(&info.ok_or_else(unknown)?));
            Ok(node)
        }));
    }
    Ok(replicas)
}

/// Returns the replicas in `INFO replication`. An import announces no port, and is left out.
fn addresses(info: &Info) -> Vec<String> {
    let address = |line: &str| {
        let field = |name: &str| line.split(',').find_map(|field| field.strip_prefix(name));
        let (host, port) = (field("ip=")?, field("port=").filter(|port| *port != "0")?);
        Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    };
    info.fields().filter_map(|(_, line)| address(line)).collect()
}

/// Lifts the fence of the reachable replicas, after the user has lifted that of their primaries.
/// Otherwise the next failover would stop all writes.
pub(in crate::redis) fn unfence(endpoint: &Endpoint, nodes: &mut Nodes) -> Result<(), Error> {
    for primary in &mut nodes.connections {
        for mut replica in connect(endpoint, primary)?.into_iter().flatten() {
            if let Some(value) = fenced_setting(&mut replica)? {
                replica.require(&["CONFIG", "SET", FENCE_SETTING, &value.to_string()])?;
            }
        }
    }
    Ok(())
}
