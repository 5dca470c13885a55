//! The ports of a node: for clients, for RESP alone, for HTTP and for the other members.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use super::certificates::Certificates;
use super::error::ServeError;
use super::places::Place;
use crate::config::Config;
use crate::net::http::{self, Informant};
use crate::net::listener::Listener;

/// How long a name that leads nowhere is looked up again: where containers start together, names
/// may come later than processes.
const LOOK_UP_MAX: Duration = Duration::from_secs(30);

/// Between two looks.
const LOOK_UP_PAUSE: Duration = Duration::from_millis(500);

/// Those that the configuration names for others than members. They are bound first: an address
/// that is taken should be known before the log is read.
pub struct EarlyPorts {
    clients: Option<Listener>,
    resp: Option<Listener>,
    http: Option<HttpPort>,
}

/// All of them.
pub struct Ports {
    /// Where clients are served.
    pub clients: Listener,
    /// Where clients are served that speak RESP from the first byte.
    pub resp: Option<Listener>,
    /// Where metrics, health and the page are.
    pub http: Option<HttpPort>,
    /// Where members call; `None` where nobody can reach this node.
    pub peers: Option<Listener>,
}

/// A port that answers over HTTP, on a thread of its own.
pub struct HttpPort {
    /// Tells the thread what there is to tell.
    pub informant: Informant,
    local: SocketAddr,
}

impl EarlyPorts {
    /// Binds them. HTTP is answered from now on, also while the log is read.
    ///
    /// # Errors
    /// An address that cannot be had.
    pub fn bind(
        config: &Config,
        certificates: Option<&Certificates>,
    ) -> Result<EarlyPorts, ServeError> {
        Ok(EarlyPorts {
            clients: config.listen.as_deref().map(bind).transpose()?,
            resp: config.resp_listen.as_deref().map(bind).transpose()?,
            http: config
                .http_listen
                .as_deref()
                .map(|address| HttpPort::open(address, config, certificates))
                .transpose()?,
        })
    }

    /// Binds what is still missing, now that this node knows its place.
    ///
    /// # Errors
    /// An address that cannot be had, or that others could use to take the cluster over.
    pub fn complete(self, config: &Config, place: &Place) -> Result<Ports, ServeError> {
        let EarlyPorts { clients, resp, http } = self;
        let clients = match clients {
            Some(listener) => listener,
            None => bind(&place.listens.client)?,
        };
        let peers = match place.can_be_reached() {
            false => None,
            true => {
                let address = config.peer_listen.as_deref().unwrap_or(&place.listens.peer);
                Some(bind_peers(address, config.proves_peers())?)
            }
        };
        Ok(Ports { clients, resp, http, peers })
    }
}

impl Ports {
    /// What clients are told of a node that is alone: a wildcard when it listens at several
    /// addresses.
    ///
    /// # Errors
    /// What the operating system says.
    pub fn lone_address(&self) -> io::Result<String> {
        Ok(match self.clients.local_addrs()?[..] {
            [only] => only.to_string(),
            [first, ..] => SocketAddr::from((Ipv4Addr::UNSPECIFIED, first.port())).to_string(),
            [] => unreachable!("it listens somewhere"),
        })
    }

    /// Whether clients on other machines may find this node.
    pub fn are_open(&self) -> bool {
        let listeners = std::iter::once(&self.clients).chain(&self.resp);
        let mut addresses = listeners.flat_map(|one| one.local_addrs().unwrap_or_default());
        addresses.any(|address| !address.ip().to_canonical().is_loopback())
    }
}

impl HttpPort {
    fn open(
        address: &str,
        config: &Config,
        certificates: Option<&Certificates>,
    ) -> Result<HttpPort, ServeError> {
        let listener = Listener::bind(address)
            .map_err(|source| ServeError::ListenForHttp { address: address.to_owned(), source })?;
        let local = listener.local_addr();
        let opened = local.and_then(|local| {
            log::info!("metrics, health and a page: http://{local}/");
            let expiry_s = certificates.map(|it| it.expiry_s.clone());
            Ok(HttpPort { informant: http::open(listener, config, expiry_s)?, local })
        });
        opened.map_err(ServeError::system("serve HTTP"))
    }

    /// The port that other members are told, who look for it where this node serves its clients, at
    /// `client`; 0 if they do not find it there.
    pub fn told(&self, client: &str) -> u16 {
        let is_loopback = |address: SocketAddr| address.ip().is_loopback();
        let is_found = !is_loopback(self.local) || client.parse().is_ok_and(is_loopback);
        if is_found { self.local.port() } else { 0 }
    }
}

fn bind(address: &str) -> Result<Listener, ServeError> {
    let start = Instant::now();
    let mut is_told = false;
    loop {
        match Listener::bind(address) {
            // The resolver's errors have no number.
            Err(source) if source.raw_os_error().is_none() && start.elapsed() < LOOK_UP_MAX => {
                if !std::mem::replace(&mut is_told, true) {
                    log::warn!("cannot listen on {address} yet: {source}; trying on");
                }
                thread::sleep(LOOK_UP_PAUSE);
            }
            Err(source) => return Err(ServeError::Listen { address: address.to_owned(), source }),
            Ok(listener) => return Ok(listener),
        }
    }
}

/// The peer port. It must not be reachable from other machines unless callers prove that they
/// belong to the cluster.
fn bind_peers(address: &str, proves_peers: bool) -> Result<Listener, ServeError> {
    let listener = bind(address)?;
    let local = listener.local_addrs().map_err(ServeError::system("learn the port"))?;
    match local.iter().find(|local| !local.ip().is_loopback()) {
        Some(open) if !proves_peers => Err(ServeError::OpenPeerPort { address: open.to_string() }),
        _ => Ok(listener),
    }
}
