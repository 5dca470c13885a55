//! Starts the console (`--console-listen`), and gives it the page and its connections to this node.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock};

use kvorum_config::Config;
use kvorum_console::{Connector, Guard, Network, Pages, PublishedMap, PublishedUsers};
use kvorum_http::{Exchange, Response};
use kvorum_tls::ClientFiles;

use crate::admin::MonitorHandle;
use crate::admin::files::{self, page_files};
use crate::listener::{Listener, LocalConnector};
use crate::shards::tls_of;

const FILES: &[(&str, &str)] = page_files![
    "activity.js",
    "api.js",
    "bytes.js",
    "channels.js",
    "clients.js",
    "collection.js",
    "command.css",
    "command.js",
    "completion.js",
    "confirm.js",
    "console.css",
    "consumers.js",
    "dialog.js",
    "document.js",
    "edit.js",
    "editor.js",
    "etcd.js",
    "indexes.js",
    "json.js",
    "key.js",
    "keys.css",
    "keys.js",
    "largest.js",
    "levels.js",
    "locks.js",
    "login.js",
    "main.js",
    "matches.js",
    "panel.js",
    "purge.js",
    "route.js",
    "search.js",
    "services.js",
    "string.js",
    "text.js",
    "tree.js",
    "types.js",
    "widgets.js",
    "words.js",
];

/// The listeners that the node must serve for the console, and the copies that it must update.
pub struct Console {
    /// Yields the connections for the client port.
    pub clients: Listener,
    /// Yields the connections for the etcd port.
    pub etcd: Option<Listener>,
    /// The users.
    pub users: PublishedUsers,
    /// The groups of a sharded store.
    pub map: PublishedMap,
    /// The database of the Consul port.
    pub consul_database: Arc<OnceLock<u8>>,
}

/// Starts serving `listener`.
///
/// # Errors
/// A system call fails.
pub fn open(
    listener: Listener,
    guard: Guard,
    config: &Config,
    monitor: MonitorHandle,
) -> io::Result<Console> {
    let (clients, to_clients) = Listener::local()?;
    let (etcd, to_etcd) = config.etcd_port.is_some().then(Listener::local).transpose()?.unzip();
    let (users, map) = (PublishedUsers::default(), PublishedMap::default());
    let consul_database = Arc::default();
    let network = Network {
        clients: Box::new(to_clients),
        etcd: to_etcd.map(|it| Box::new(it) as _),
        memcached_database: config.memcached.as_ref().map(|port| port.database),
        consul_database: Arc::clone(&consul_database),
        has_catalog: config.consul.listen.is_some() || config.consul.dns_listen.is_some(),
        map: map.clone(),
        tls: tls_of(config)
            .map(|it| ClientFiles { authority: it.authority, identity: it.identity }),
        kept: Arc::default(),
    };
    kvorum_console::serve(listener, guard, network, users.clone(), monitor)?;
    Ok(Console { clients, etcd, users, map, consul_database })
}

impl Pages for MonitorHandle {
    fn file(&self, path: &str) -> Option<Response> {
        let page = (path == "/").then(|| files::page(include_str!("page/index.html")));
        page.or_else(|| files::find(FILES, path))
    }

    fn monitor(&self, exchange: Exchange) {
        self.forward(exchange);
    }
}

impl Connector for LocalConnector {
    fn connect(&self, peer: SocketAddr) -> io::Result<UnixStream> {
        LocalConnector::connect(self, peer)
    }
}
