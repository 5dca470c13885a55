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
    pending.extend(disconnected(primary, &pending)?);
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

/// Returns the replicas that a Redis Cluster lists for a primary, if some are not `connected`.
fn disconnected(primary: &mut Connection, connected: &[String]) -> Result<Vec<String>, Error> {
    if primary.info_number("cluster", "cluster_enabled")? != Some(1) {
        return Ok(Vec::new());
    }
    let reply = primary.require(&["CLUSTER", "NODES"])?;
    let text = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
    let nodes = Vec::from_iter(
        text.lines().filter_map(|line| line.split(' ').collect::<Vec<_>>().first_chunk().copied()),
    );
    let own = nodes.iter().find(|[_, _, flags, _]| flags.contains("myself")).map(|[id, ..]| id);
    let replicas = nodes.iter().filter(|[.., primary]| Some(primary) == own);
    let listed = Vec::from_iter(replicas.filter_map(|[_, address, ..]| {
        let (host, port) = address.split_once('@')?.0.rsplit_once(':')?;
        Some(join(host, port))
    }));
    // The two lists can have different addresses for one replica.
    Ok(if listed.len() > connected.len() { listed } else { Vec::new() })
}

fn join(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the replicas in `INFO replication`. An import announces no port, and is left out.
fn addresses(info: &Info) -> Vec<String> {
    let address = |line: &str| {
        let field = |name: &str| line.split(',').find_map(|field| field.strip_prefix(name));
        let (host, port) = (field("ip=")?, field("port=").filter(|port| *port != "0")?);
        Some(join(host, port))
    };
    info.fields().filter_map(|(_, line)| address(line)).collect()
}

/// Lifts the fence of the reachable replicas, after the user has lifted that of their primaries.
/// Otherwise the next failover would stop all writes. Returns a warning for each.
pub(in crate::redis) fn unfence(
    endpoint: &Endpoint,
    nodes: &mut Nodes,
) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for primary in &mut nodes.connections {
        for mut replica in connect(endpoint, primary)?.into_iter().flatten() {
            if let Some(value) = fenced_setting(&mut replica)? {
                replica.require(&["CONFIG", "SET", FENCE_SETTING, &value.to_string()])?;
                warnings.push(format!(
                    "lifted the fence of the replica {}; if the fence was saved, run CONFIG \
                     REWRITE there",
                    replica.address
                ));
            }
        }
    }
    Ok(warnings)
}
