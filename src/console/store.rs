//! A session's connections: one to its own node, and one to each other group of a sharded store.
//!
//! Every connection authenticates as the session's user, so each group checks the permissions
//! itself. The store's secret is never used.

use std::collections::HashMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvorum_client::Login;
use kvorum_commands::acl::DEFAULT;
use kvorum_protocol::shards::{Map, hash_slot};
use kvorum_tls::ClientFiles;

use super::error::Error;
use super::node::Node;
use super::reply::Reply;
use crate::node::Connector;
use crate::published::PublishedMap;

/// The most idle connections that all sessions together keep to other groups.
pub const KEPT_MAX: usize = 128;

/// After a failure, an address is skipped for this multiple of the time that the failure took. A
/// silent group therefore takes a small part of a session's time.
const BACKOFF_FACTOR: u32 = 4;

/// The backoff after a refused password, which the other group counts against this node's address.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(10);

/// The number of a group. `None` is the cluster of this node, which need not be sharded.
pub type Group = Option<u32>;

/// The means by which all sessions reach the nodes.
pub struct Network {
    /// Opens connections to this node's client port.
    pub clients: Box<dyn Connector>,
    /// Opens connections to this node's etcd port, if it has one.
    pub etcd: Option<Box<dyn Connector>>,
    /// The database of this node's Memcached port, if it has one.
    pub memcached_database: Option<u8>,
    /// The database of this node's Consul port, if it has one.
    pub consul_database: Arc<OnceLock<u8>>,
    /// Whether this node serves Consul's catalog, by HTTP or DNS.
    pub has_catalog: bool,
    /// The groups.
    pub map: PublishedMap,
    /// The TLS settings for other groups.
    pub tls: Option<ClientFiles>,
    /// Has one reference for each connection that is kept.
    pub kept: Arc<()>,
}

/// The connections.
pub struct Store {
    pub network: Arc<Network>,
    /// The browser's address.
    pub peer: SocketAddr,
    /// `None` for an unauthenticated session.
    pub login: Option<Login>,
    /// The map at the start of the request.
    pub map: Option<Arc<Map>>,
    own: Node,
    /// The other group that receives the commands, with the address of its node.
    current: Option<(u32, String)>,
    remotes: HashMap<(u32, String), (Node, Arc<()>)>,
    /// The addresses that are skipped, each with the end of that and its cause.
    failures: HashMap<String, (Instant, Error)>,
}

fn unreachable(group: u32, cause: impl Display) -> Error {
    Error::Unreachable(format!("cannot reach group {group}: {cause}; see `kvorum shard list`"))
}

impl Store {
    /// Wraps a connection to this node that has authenticated with `login`.
    pub fn new(network: Arc<Network>, peer: SocketAddr, login: Option<Login>, own: Node) -> Store {
        let (remotes, failures) = Default::default();
        Store { network, peer, login, map: None, own, current: None, remotes, failures }
    }

    /// Starts a request, whose commands go to this node until it enters another group.
    pub fn begin(&mut self, database: u8) -> Result<(), Error> {
        self.map = self.network.map.get();
        self.current = None;
        self.failures.retain(|_, (until, _)| Instant::now() < *until);
        self.remotes.retain(|_, (node, _)| node.is_open());
        self.own.prepare(database, self.map.is_some())
    }

    /// Returns the selected database.
    pub fn database(&self) -> u8 {
        self.own.database
    }

    /// Whether another group owns a slot.
    pub fn is_split(&self) -> bool {
        self.map.as_ref().is_some_and(|map| map.is_split())
    }

    /// Returns the group that owns a key.
    pub fn owner(&self, key: &[u8]) -> Group {
        self.map.as_ref().map(|map| map.owner(hash_slot(key)))
    }

    /// Returns the groups that own slots.
    pub fn owners(&self) -> Vec<Group> {
        let Some(map) = &self.map else { return vec![None] };
        let mut owners = Vec::from_iter(map.claims.iter().map(|claim| Some(claim.group)));
        owners.sort_unstable();
        owners.dedup();
        owners
    }

    /// Sends the following commands to the group that owns a key.
    pub fn enter_owner(&mut self, key: &[u8]) -> Result<(), Error> {
        self.enter(self.owner(key))
    }

    /// Sends the following commands to a group. No other function replaces a connection, so a
    /// transaction cannot continue on a new one.
    pub fn enter(&mut self, group: Group) -> Result<(), Error> {
        self.current = self.locate(group)?;
        let Some(target) = self.current.clone() else { return Ok(()) };
        if !self.remotes.contains_key(&target) {
            self.remotes.retain(|(other, _), _| *other != target.0);
            let node = self.connect(group)?;
            self.remotes.insert(target, (node, Arc::clone(&self.network.kept)));
        }
        let database = self.database();
        self.with_node(|node| node.prepare(database, true))
    }

    /// Executes a command in the current group. An error reply is an `Err`.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<Reply, Error> {
        self.with_node(|node| node.call(command))
    }

    /// Uses the connection to the current group. Losing another group does not end the session.
    pub fn with_node<T>(
        &mut self,
        exchange: impl FnOnce(&mut Node) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let Some(target) = self.current.clone() else { return exchange(&mut self.own) };
        let (start, remote) = (Instant::now(), self.remotes.get_mut(&target));
        match remote.ok_or(Error::Disconnected).and_then(|(node, _)| exchange(node)) {
            Err(error @ Error::Disconnected) => Err(self.note_failure(target, start, &error)),
            result => result,
        }
    }

    /// Opens a further connection to a group, with the selected database.
    pub fn connect(&mut self, group: Group) -> Result<Node, Error> {
        if Arc::strong_count(&self.network.kept) > KEPT_MAX {
            self.remotes.clear();
        }
        let closed = |error| match error {
            Error::Disconnected => Error::Unavailable("the node has closed a new connection"),
            error => error,
        };
        let mut node = match self.locate(group)? {
            None => {
                let mut node = Node::connect(&*self.network.clients, self.peer)?;
                node.hello(self.credentials()).map_err(closed)?;
                node
            }
            Some(target) => {
                let start = Instant::now();
                let node = self.connect_remote(target.0, &target.1);
                node.map_err(|error| self.note_failure(target, start, &error))?
            }
        };
        node.prepare(self.database(), self.map.is_some()).map_err(closed)?;
        Ok(node)
    }

    fn credentials(&self) -> Option<(&[u8], &[u8])> {
        self.login.as_ref().map(|login| (login.user().as_bytes(), login.password().as_bytes()))
    }

    fn connect_remote(&self, group: u32, address: &str) -> Result<Node, Error> {
        let node = Node::connect_to(address, self.network.tls.as_ref());
        let mut node = node.map_err(|error| Error::Unreachable(error.to_string()))?;
        // Without AUTH, the connection would have the user that this node's certificate names.
        node.hello(self.credentials().or(Some((DEFAULT.as_bytes(), b""))))?;
        let found = node.map()?;
        if self.map.as_ref().is_none_or(|map| (map.store, group) != (found.store, found.own)) {
            return Err(Error::Unreachable("another cluster responds there".into()));
        }
        Ok(node)
    }

    /// Returns a group with the address of its best node, or `None` for this node's group.
    fn locate(&self, group: Group) -> Result<Option<(u32, String)>, Error> {
        let Some((number, map)) = group.zip(self.map.as_ref()).filter(|(it, map)| *it != map.own)
        else {
            return Ok(None);
        };
        let group = map.group(number).ok_or_else(|| unreachable(number, "it is not in the map"))?;
        let members = group.members.iter();
        let member = members.min_by_key(|it| {
            (self.failures.contains_key(&it.client), it.id != group.leader, !it.is_reachable)
        });
        let member = member.ok_or_else(|| unreachable(number, "none of its nodes responds"))?;
        match self.failures.get(&member.client) {
            Some((_, error)) => Err(error.clone()),
            None => Ok(Some((number, member.client.clone()))),
        }
    }

    fn note_failure(&mut self, target: (u32, String), start: Instant, cause: &Error) -> Error {
        self.remotes.remove(&target);
        let (group, address) = target;
        let cause = if *cause == Error::Disconnected { "no response" } else { cause.message() };
        let error = unreachable(group, format_args!("{address}: {cause}"));
        let is_refusal = cause.starts_with("WRONGPASS");
        let backoff = if is_refusal { REFUSAL_BACKOFF } else { BACKOFF_FACTOR * start.elapsed() };
        self.failures.insert(address, (Instant::now() + backoff, error.clone()));
        error
    }
}
