//! A node's ports for clients, HTTP and peers, and its Unix socket.

use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_console::Guard;
use kvorum_storage::wal::IDENTITY_NAME;

use super::addresses::Addresses;
use super::certificates::Certificates;
use super::error::ServeError;
use crate::admin::{MachineMonitor, MonitorHandle, StatusResponder};
use crate::auth::is_remote;
use crate::console::Console;
use crate::frontends::dns::Dns;
use crate::listener::Listener;
use crate::{admin, console, discovery};
use kvorum_config::{Config, ConsulSettings, PortAddresses, is_wildcard};

/// How long to retry an unresolvable listen address. When containers start together, DNS may lag
/// behind the processes.
const LOOK_UP_MAX: Duration = Duration::from_secs(30);

/// The pause between lookups.
const LOOK_UP_PAUSE: Duration = Duration::from_millis(500);

/// The non-peer ports that the flags name. They are bound first, so that an address in use is
/// reported before the log is read.
pub struct EarlyPorts {
    clients: Option<Listener>,
    resp: Option<Listener>,
    sentinel: Option<Listener>,
    etcd: Option<Listener>,
    memcached: Option<Listener>,
    consul: Option<Listener>,
    dns: Option<Dns>,
    http: Option<HttpPorts>,
}

/// All bound ports.
pub struct Ports {
    /// The client port.
    pub clients: Listener,
    /// The RESP-only port.
    pub resp: Option<Listener>,
    /// The cluster port; `None` also if the client port is in cluster mode.
    pub cluster: Option<Listener>,
    /// The Sentinel port.
    pub sentinel: Option<Listener>,
    /// The port for etcd clients.
    pub etcd: Option<Listener>,
    /// The port for Memcached clients.
    pub memcached: Option<Listener>,
    /// The port for Consul clients.
    pub consul: Option<Listener>,
    /// The DNS port.
    pub dns: Option<Dns>,
    /// The Unix socket.
    pub unix: Option<Listener>,
    /// The monitoring endpoint and the console.
    pub http: Option<HttpPorts>,
    /// The peer port, if this node has a peer address.
    pub peers: Option<Listener>,
}

impl EarlyPorts {
    /// Binds the ports. HTTP and DNS are served from now on, also during recovery.
    ///
    /// # Errors
    /// An address cannot be bound.
    pub fn bind(
        config: &Config,
        certificates: Option<&Certificates>,
    ) -> Result<EarlyPorts, ServeError> {
        let sentinel = config.sentinel_port.as_ref().map(|port| port.listen.as_str());
        let etcd = config.etcd_port.as_ref().map(|port| port.listen.as_str());
        let memcached = config.memcached.as_ref().map(|port| port.listen.as_str());
        let consul = config.consul.listen.as_deref();
        Ok(EarlyPorts {
            clients: bind_clients_early(config).transpose()?,
            resp: config.resp_listen.as_deref().map(|at| bind("--resp-listen", at)).transpose()?,
            sentinel: sentinel.map(|at| bind("--sentinel-listen", at)).transpose()?,
            etcd: etcd.map(|at| bind("--etcd-listen", at)).transpose()?,
            memcached: memcached.map(|at| bind("--memcached-listen", at)).transpose()?,
            consul: consul.map(|at| bind("--consul-listen", at)).transpose()?,
            dns: open_dns(&config.consul, config.protects_dns())?,
            http: HttpPorts::open(config, certificates)?,
        })
    }

    /// Binds the remaining ports, now that this node's addresses are known.
    ///
    /// # Errors
    /// An address cannot be bound, or would expose an unauthenticated peer port.
    pub fn complete(self, config: &Config, addresses: &Addresses) -> Result<Ports, ServeError> {
        let EarlyPorts { clients, resp, sentinel, etcd, memcached, consul, dns, http } = self;
        let clients = match clients {
            Some(listener) => listener,
            None => bind("--listen", &addresses.listen.client)?,
        };
        let client = config.listen.as_ref().unwrap_or(&addresses.listen.client);
        let cluster = config.cluster_port.as_ref().map(|port| &port.listen);
        let cluster = cluster.filter(|at| *at != client || at.ends_with(":0"));
        let cluster = cluster.map(|at| bind("--cluster-listen", at)).transpose()?;
        let peers = match addresses.has_peer_address() {
            false => None,
            true => {
                let address = config.peer_listen.as_deref().unwrap_or(&addresses.listen.peer);
                Some(bind_peers(address, config.proves_peers())?)
            }
        };
        // Bound after recovery: until then a signal ends the process without removing the file.
        let unix = config.unix_socket.as_deref().map(|path| {
            Listener::bind_unix(path, config.unix_socket_mode).map_err(|source| {
                let address = path.display().to_string();
                ServeError::Listen { flag: "--unix-socket", address, source }
            })
        });
        let unix = unix.transpose()?;
        Ok(Ports {
            clients,
            resp,
            cluster,
            sentinel,
            etcd,
            memcached,
            consul,
            dns,
            unix,
            http,
            peers,
        })
    }
}

impl Ports {
    /// Returns a single node's client address: a wildcard if it listens on several.
    ///
    /// # Errors
    /// getsockname(2) fails.
    pub fn single_node_address(&self) -> io::Result<String> {
        Ok(match self.clients.local_addrs()?[..] {
            [only] => only.to_string(),
            [first, ..] => SocketAddr::from((Ipv4Addr::UNSPECIFIED, first.port())).to_string(),
            [] => unreachable!("a listener has at least one address"),
        })
    }

    /// Returns the advertised addresses of the cluster, Sentinel and etcd ports. `client` is that
    /// of the client port.
    ///
    /// # Errors
    /// getsockname(2) fails.
    pub fn advertised(&self, config: &Config, client: &str) -> io::Result<discovery::Addresses> {
        let advertised = |port: &PortAddresses, listener: &Option<Listener>| {
            let listener = match (&port.advertise, listener) {
                (Some(address), _) => return Ok(address.clone()),
                (None, None) => return Ok(client.to_owned()),
                (None, Some(listener)) => listener,
            };
            let is_elsewhere = config.advertise.is_some() || is_wildcard(&port.listen);
            let address = if is_elsewhere { client } else { &port.listen };
            let (host, _) = address.rsplit_once(':').expect("a checked address has a port");
            listener.local_addr().map(|local| format!("{host}:{}", local.port()))
        };
        let cluster = config.cluster_port.as_ref().map(|port| advertised(port, &self.cluster));
        let sentinel = config.sentinel_port.as_ref().map(|port| advertised(port, &self.sentinel));
        let etcd =
            config.etcd_port.as_ref().map(|port| advertised(port, &self.etcd)).transpose()?;
        etcd.iter().for_each(|address| log::info!("etcd API at {address}"));
        let (cluster, sentinel) = (cluster.transpose()?, sentinel.transpose()?);
        Ok(discovery::Addresses { cluster, sentinel, etcd, ..Default::default() })
    }

    /// Whether a client port is reachable from other machines.
    pub fn are_exposed(&self) -> bool {
        let others =
            [&self.resp, &self.cluster, &self.sentinel, &self.etcd, &self.memcached, &self.consul];
        let listeners = std::iter::once(&self.clients).chain(others.into_iter().flatten());
        let addresses = listeners.flat_map(|one| one.local_addrs().unwrap_or_default());
        addresses.map(|address| address.ip()).any(is_remote)
    }
}

/// Binds the client port, if its address is known before the log is read. A new member binds its
/// port early, so that a wrong id fails before the data directory records it.
fn bind_clients_early(config: &Config) -> Option<Result<Listener, ServeError>> {
    if let Some(address) = &config.listen {
        return Some(bind("--listen", address));
    }
    let members = config.members.as_ref().filter(|members| members.members().len() > 1)?;
    let own = members.get(config.id).filter(|_| !config.data.join(IDENTITY_NAME).exists())?;
    let mut bound = bind("--listen", &own.client);
    if let Err(ServeError::Listen { source, .. }) = &mut bound {
        let cause = format!("{source}; check that --id {} is this machine's id", own.id);
        *source = io::Error::new(source.kind(), cause);
    }
    Some(bound)
}

/// Binds `address`, which `flag` sets. Retries while its host name does not resolve.
pub fn bind(flag: &'static str, address: &str) -> Result<Listener, ServeError> {
    let start = Instant::now();
    let mut has_warned = false;
    loop {
        match Listener::bind(address) {
            // Resolver errors have no errno.
            Err(source) if source.raw_os_error().is_none() && start.elapsed() < LOOK_UP_MAX => {
                if !std::mem::replace(&mut has_warned, true) {
                    log::warn!("cannot listen on {address} yet: {source}; retrying");
                }
                thread::sleep(LOOK_UP_PAUSE);
            }
            Err(source) => {
                return Err(ServeError::Listen { flag, address: address.to_owned(), source });
            }
            Ok(listener) => return Ok(listener),
        }
    }
}

/// Starts serving DNS, if it is configured.
fn open_dns(settings: &ConsulSettings, is_protected: bool) -> Result<Option<Dns>, ServeError> {
    let (flag, Some(address)) = ("--dns-listen", &settings.dns_listen) else { return Ok(None) };
    let listener = bind(flag, address)?;
    let local = listener.local_addrs().map_err(ServeError::system("read the DNS port"))?;
    let dns = Dns::start(listener, &local, settings.datacenter.clone(), is_protected).map_err(
        |source| ServeError::Listen { flag, address: format!("{address} (UDP)"), source },
    )?;
    local.iter().for_each(|local| log::info!("DNS at {local}"));
    Ok(Some(dns))
}

/// Checks that `address`, which `flag` sets, is free.
///
/// # Errors
/// It cannot be bound.
pub fn check_port(flag: &'static str, address: &str) -> Result<(), ServeError> {
    bind(flag, address).map(drop)
}

/// Binds the peer port. It must not be reachable from other machines unless peers authenticate.
fn bind_peers(address: &str, proves_peers: bool) -> Result<Listener, ServeError> {
    let listener = bind("--peer-listen", address)?;
    let local =
        listener.local_addrs().map_err(ServeError::system("get the address of the peer port"))?;
    match local.iter().find(|local| !local.ip().is_loopback()) {
        Some(open) if !proves_peers => Err(ServeError::OpenPeerPort { address: open.to_string() }),
        _ => Ok(listener),
    }
}

/// The monitoring endpoint and the console, each of which has its own thread.
pub struct HttpPorts {
    /// The reactor's channel to the monitoring thread.
    pub responder: StatusResponder,
    /// The address of the monitoring endpoint.
    monitoring: Option<SocketAddr>,
    /// The node's side of the console.
    pub console: Option<Console>,
}

impl HttpPorts {
    /// Starts serving the configured ports. Returns `None` if there are none.
    ///
    /// # Errors
    /// An address cannot be bound, or would expose the console without TLS.
    pub fn open(
        config: &Config,
        certificates: Option<&Certificates>,
    ) -> Result<Option<HttpPorts>, ServeError> {
        if config.http_listen.is_none() && config.console_listen.is_none() {
            return Ok(None);
        }
        let bind = if config.supervised.is_some() { bind_member_http } else { bind_http };
        let (listener, monitoring) = config.http_listen.as_deref().map(bind).transpose()?.unzip();
        let expiry_s = certificates.map(|it| it.expiry_s.clone());
        let (responder, monitor) =
            admin::open(listener, expiry_s).map_err(ServeError::system("serve HTTP"))?;
        let console = config.console_listen.as_deref();
        let console = console.map(|address| open_console(address, config, certificates, monitor));
        Ok(Some(HttpPorts { responder, monitoring, console: console.transpose()? }))
    }

    /// Returns the HTTP port to advertise, or 0 if it is not reachable on the host of `client`.
    pub fn advertised(&self, client: &str) -> u16 {
        let is_loopback = |address: SocketAddr| address.ip().is_loopback();
        let is_found =
            |local: &SocketAddr| !is_loopback(*local) || client.parse().is_ok_and(is_loopback);
        self.monitoring.filter(is_found).map_or(0, |local| local.port())
    }
}

impl MachineMonitor {
    /// Starts serving a machine's `--http-listen`. Returns the value of that flag for its members.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn open(&self, address: &str) -> Result<String, ServeError> {
        let (listener, local) = bind_http(address)?;
        self.serve(listener).map_err(ServeError::system("serve HTTP"))?;
        Ok(local.to_string())
    }
}

fn bind_http(address: &str) -> Result<(Listener, SocketAddr), ServeError> {
    let listener = bind("--http-listen", address)?;
    let local = listener.local_addr().map_err(ServeError::system("read the HTTP port"))?;
    log::info!("metrics, health checks and web page at http://{local}/");
    Ok((listener, local))
}

/// Binds an ephemeral port, and announces it to the machine. Returns the address of the machine's
/// endpoint, to which the pages of the other members link.
fn bind_member_http(machine: &str) -> Result<(Listener, SocketAddr), ServeError> {
    let listener = bind("--http-listen", "127.0.0.1:0")?;
    let announced = listener.local_addr().and_then(|it| writeln!(io::stdout(), "HTTP={it}"));
    let machine = announced.and_then(|()| machine.parse().map_err(io::Error::other));
    Ok((listener, machine.map_err(ServeError::system("announce the HTTP port"))?))
}

fn open_console(
    address: &str,
    config: &Config,
    certificates: Option<&Certificates>,
    monitor: MonitorHandle,
) -> Result<Console, ServeError> {
    let flag = "--console-listen";
    let listener = bind(flag, address)?;
    let local = listener.local_addrs().map_err(ServeError::system("read the console port"))?;
    let tls = certificates.and_then(|certificates| certificates.console.clone());
    let guard = Guard::new(address, &local, config, tls).map_err(|cause| ServeError::Listen {
        flag,
        address: address.to_owned(),
        source: io::Error::other(cause),
    })?;
    log::info!("console at {}://{}/", guard.scheme(), local[0]);
    console::open(listener, guard, config, monitor).map_err(ServeError::system("serve the console"))
}
