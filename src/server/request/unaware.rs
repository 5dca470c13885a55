//! Lists the clients that use the data without routing by slot, and would fail after a split.
//!
//! A connection is marked at its first request for data. The list is derived from the open
//! connections, and from a bounded table of closed ones.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use kvorum_core::Instant;

use crate::request::{ClientView, TurnContext};
use crate::shards::Routing;

/// How long a client is listed after its last request.
const LISTED_FOR: Duration = Duration::from_secs(5 * 60);

/// The most clients in the list, and in the table of closed connections.
const CLIENTS_MAX: usize = 64;

/// The connections of one application, as far as the server can distinguish them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Client {
    address: IpAddr,
    name: String,
    routing: Routing,
    is_memcached: bool,
}

impl Client {
    fn of(connection: &ClientView<'_>) -> Option<Client> {
        let client = connection.client;
        let name = connection.resp.map_or("", |state| state.name());
        let would_break = !client.routing.is_aware() && name != kvorum_console::CLIENT_NAME;
        (client.has_used_data && would_break).then(|| Client {
            address: client.peer.ip().to_canonical(),
            name: name.to_owned(),
            routing: client.routing,
            is_memcached: connection.is_memcached,
        })
    }

    fn describe(&self) -> String {
        let kind = match self.routing {
            _ if self.is_memcached => "memcached",
            Routing::Resp | Routing::Cluster => "resp",
            Routing::Text => "text",
            Routing::Binary | Routing::Aware => "binary",
        };
        format!("addr={} name={} kind={kind}", self.address, self.name)
    }
}

/// The clients whose connections have closed, with the time of their last request.
#[derive(Debug, Default)]
pub struct ClosedClients(HashMap<Client, Instant>);

impl ClosedClients {
    /// Records a closed connection. In a full table, it replaces the oldest client.
    pub fn note(&mut self, connection: &ClientView<'_>) {
        let Some(client) = Client::of(connection) else { return };
        let last = self.0.entry(client).or_default();
        *last = connection.client.served_at.max(*last);
        if self.0.len() > CLIENTS_MAX
            && let Some((oldest, _)) = self.0.iter().min_by_key(|(_, last)| **last)
        {
            self.0.remove(&oldest.clone());
        }
    }
}

/// Returns one line for each client: `addr=10.0.0.7 name=shop kind=resp`.
pub(super) fn list(turn: &TurnContext<'_>) -> Vec<String> {
    let is_recent = |last: Instant| turn.now.monotonic.since(last) < LISTED_FOR;
    let open = turn.clients.others().filter(|connection| {
        is_recent(connection.client.served_at)
            || turn.watchers.has(connection.client.id)
            || turn.waiters.has(connection.client.id)
    });
    let closed = turn.server.closed_clients.0.iter().filter(|(_, last)| is_recent(**last));
    let clients =
        open.filter_map(|it| Client::of(&it)).chain(closed.map(|(client, _)| client.clone()));
    let clients: BTreeSet<_> = clients.collect();
    // A Consul client may read its keys only at its start, so the port itself counts as a client.
    let port =
        turn.server.control.settings.consul_database.map(|_| "addr=* name= kind=consul".into());
    port.into_iter().chain(clients.iter().map(Client::describe)).take(CLIENTS_MAX).collect()
}
