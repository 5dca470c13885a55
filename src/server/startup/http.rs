//! The two HTTP ports: the monitoring endpoint and the console. Each has its own thread.

use std::io;
use std::net::SocketAddr;

use super::certificates::Certificates;
use super::error::ServeError;
use super::ports::bind;
use crate::admin::{self, MonitorHandle, StatusResponder};
use crate::auth::PublishedUsers;
use crate::config::Config;
use crate::console::{self, Guard};
use crate::listener::Listener;

/// The reactor's side of the HTTP threads.
pub struct HttpPorts {
    /// The reactor's channel to the monitoring thread.
    pub responder: StatusResponder,
    /// The address of the monitoring endpoint.
    monitoring: Option<SocketAddr>,
    /// Yields the connections of the console's sessions.
    pub console_clients: Option<Listener>,
    /// The console's copy of the users.
    pub users: Option<PublishedUsers>,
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
        let listener = config.http_listen.as_deref().map(|at| bind("--http-listen", at));
        let listener = listener.transpose()?;
        let monitoring = listener.as_ref().map(Listener::local_addr).transpose();
        let monitoring = monitoring.map_err(ServeError::system("read the HTTP port"))?;
        let expiry_s = certificates.map(|it| it.expiry_s.clone());
        let (responder, monitor) =
            admin::open(listener, config, expiry_s).map_err(ServeError::system("serve HTTP"))?;
        if let Some(local) = monitoring {
            log::info!("metrics, health checks and web page at http://{local}/");
        }
        let console = config.console_listen.as_deref();
        let console = console.map(|address| open_console(address, config, certificates, monitor));
        let (console_clients, users) = console.transpose()?.unzip();
        Ok(Some(HttpPorts { responder, monitoring, console_clients, users }))
    }

    /// Returns the HTTP port to advertise, or 0 if it is not reachable on the host of `client`.
    pub fn advertised(&self, client: &str) -> u16 {
        let is_loopback = |address: SocketAddr| address.ip().is_loopback();
        let is_found =
            |local: &SocketAddr| !is_loopback(*local) || client.parse().is_ok_and(is_loopback);
        self.monitoring.filter(is_found).map_or(0, |local| local.port())
    }
}

fn open_console(
    address: &str,
    config: &Config,
    certificates: Option<&Certificates>,
    monitor: MonitorHandle,
) -> Result<(Listener, PublishedUsers), ServeError> {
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
    console::open(listener, guard, monitor).map_err(ServeError::system("serve the console"))
}
