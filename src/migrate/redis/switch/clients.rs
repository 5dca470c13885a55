//! Disconnects the clients of a Redis after a switch. The fence stops only writers: a subscriber or
//! a blocked client would wait there forever, and a reader would get outdated values.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::{CLIENT_NAME, is_stopped, replicas};
use crate::Notify;
use crate::redis::connection::{Connection, elements, host_of};
use crate::redis::topology::Nodes;
use crate::redis::{Endpoint, Error, HOLD, Stop};

/// [`drain`] ends after this long without a client to disconnect.
const QUIET_MIN: Duration = Duration::from_secs(3);

const DRAIN_INTERVAL: Duration = Duration::from_millis(200);

/// [`drain`] leaves a connection this many seconds, so that an operator's commands work.
const AGE_MAX: u64 = 2;

/// The name of the connections that only read a Redis.
pub(in crate::redis) const PROBE_NAME: &str = "kvorum-verify";

/// A line of `CLIENT LIST`.
pub(super) struct Client(String);

impl Client {
    pub(super) fn field(&self, name: &str) -> &str {
        let mut fields = self.0.split(' ').filter_map(|field| field.split_once('='));
        fields.find(|(known, _)| *known == name).map_or("", |(_, value)| value)
    }

    fn is_sentinel(&self) -> bool {
        let name = self.field("name");
        name.starts_with("sentinel-") && (name.ends_with("-cmd") || name.ends_with("-pubsub"))
    }

    fn is_application(&self) -> bool {
        let is_own = matches!(self.field("name"), CLIENT_NAME | PROBE_NAME | "kvorum-export");
        let is_replication = self.field("flags").contains(['M', 'S']);
        !is_own && !is_replication && !self.is_sentinel()
    }

    /// Returns whether it is subscribed, blocked, monitoring, tracking, or keeps its connection.
    fn stays(&self) -> bool {
        self.field("flags").contains(['P', 'b', 'O', 't'])
            || self.field("age").parse().is_ok_and(|age: u64| age >= AGE_MAX)
    }
}

/// Returns the clients of a node, or `None` if the command is forbidden.
pub(super) fn list(node: &mut Connection) -> Result<Option<Vec<Client>>, Error> {
    Ok(node.try_call(&["CLIENT", "LIST"])?.map(|reply| {
        let text = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
        text.lines().map(|line| Client(line.into())).collect()
    }))
}

/// Returns whether a Sentinel monitors a node. The user may lack the permission for either check.
pub(super) fn has_sentinel(node: &mut Connection) -> Result<bool, Error> {
    let reply = node.try_call(&["PUBSUB", "NUMSUB", "__sentinel__:hello"])?;
    let subscribers = reply.and_then(|reply| elements(&reply).get(1)?.as_integer());
    Ok(subscribers > Some(0) || list(node)?.iter().flatten().any(Client::is_sentinel))
}

/// Closes the selected connections of applications, and returns their hosts.
fn close(node: &mut Connection, selects: fn(&Client) -> bool) -> Result<BTreeSet<String>, Error> {
    let mut clients = list(node)?.ok_or_else(|| node.refusal("CLIENT LIST", "grant +client"))?;
    clients.retain(|client| client.is_application() && selects(client));
    clients.iter().for_each(|client| node.queue(&["CLIENT", "KILL", "ID", client.field("id")]));
    node.flush()?;
    let replies = clients.iter().map(|_| node.reply()).collect::<Result<Vec<_>, _>>()?;
    if replies.iter().any(|reply| reply.as_integer().is_none()) {
        return Err(node.refusal("CLIENT KILL", "grant +client"));
    }
    Ok(clients.iter().map(|it| host_of(it.field("addr")).escape_default().to_string()).collect())
}

/// Closes all connections of applications, and logs the result.
pub(super) fn disconnect(node: &mut Connection, notify: Notify<'_>) {
    match close(node, |_| true) {
        Ok(hosts) if hosts.is_empty() => {}
        Ok(hosts) => notify(&format!(
            "disconnected the clients of Redis at {} (from {}); to disconnect those that \
             reconnect, run kvorum import --switch again once they have kvorum's address",
            node.address,
            Vec::from_iter(hosts).join(", ")
        )),
        Err(error) => notify(&format!(
            "subscribers and other clients may remain connected: {error}; restart them, or run \
             CLIENT KILL TYPE normal and CLIENT KILL TYPE pubsub there"
        )),
    }
}

/// Disconnects the clients that return to a fenced Redis, until they stop returning, the fence is
/// lifted, `stop` is set or [`HOLD`] has passed.
///
/// # Errors
/// A request failed, or clients still return at the end.
pub fn drain(source: &Endpoint, stop: &Stop, notify: Notify<'_>) -> Result<(), Error> {
    let (start, mut closed_at, mut reported) = (Instant::now(), Instant::now(), BTreeSet::new());
    while closed_at.elapsed() < QUIET_MIN && !stop.wait(DRAIN_INTERVAL) {
        if start.elapsed() >= HOLD {
            return Err(Error::fatal("they keep reconnecting; point them to kvorum"));
        }
        let Nodes { topology, connections } = Nodes::connect(source)?;
        for (shard, mut primary) in topology.shards.iter().zip(connections) {
            if !is_stopped(source, shard)? {
                return Ok(());
            }
            let replicas = replicas::connect(source, &mut primary)?;
            for mut node in replicas.into_iter().flatten().chain([primary]) {
                for host in close(&mut node, Client::stays)? {
                    closed_at = Instant::now();
                    if reported.insert(host.clone()) {
                        notify(&format!(
                            "a client on {host} has reconnected to Redis; disconnecting it until \
                             it uses kvorum"
                        ));
                    }
                }
            }
        }
    }
    Ok(())
}
