//! Keeps other web sites and the network from using the console.
//!
//! - Cross-site requests: the session token travels in a header, never in a cookie, so a browser
//!   does not attach it to another site's request. Logging in needs no token, so every API request
//!   must also have this origin and a JSON body, which a form cannot send.
//! - DNS rebinding: the `Host` must be an IP address, `localhost`, the host of `--console-listen`,
//!   or a name in the node's certificate.
//! - The network: beyond loopback, the console requires TLS and a password.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvorum_http::Request;
use kvorum_tls::ServerConfig;

use super::error::Error;
use kvorum_config::{Config, TlsMode};

/// The node's current certificate, which the thread that reloads it shares with the console.
#[derive(Clone, Default)]
pub struct ConsoleTls(Arc<Mutex<Certificate>>);

#[derive(Default)]
struct Certificate {
    config: Option<Arc<ServerConfig>>,
    host_names: Vec<String>,
}

impl ConsoleTls {
    /// Uses the configuration of the client ports, including their check of client certificates.
    pub fn replace(&self, clients: &ServerConfig, host_names: Vec<String>) {
        let mut config = clients.clone();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        *self.lock() = Certificate { config: Some(Arc::new(config)), host_names };
    }

    fn lock(&self) -> MutexGuard<'_, Certificate> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The rules of the console's port.
pub struct Guard {
    /// The host of `--console-listen`.
    host: String,
    /// Whether other machines can reach the port.
    pub(super) is_exposed: bool,
    requires_tls: bool,
    tls: Option<ConsoleTls>,
}

impl Guard {
    /// Creates the rules for the port `address`, which is bound to `local`.
    ///
    /// # Errors
    /// The port needs TLS, which is not configured.
    pub fn new(
        address: &str,
        local: &[SocketAddr],
        config: &Config,
        tls: Option<ConsoleTls>,
    ) -> Result<Guard, &'static str> {
        let is_exposed = local.iter().any(|local| !local.ip().to_canonical().is_loopback());
        if is_exposed && tls.is_none() {
            return Err("beyond loopback, the console requires TLS for clients (--tls-cert-file \
                and --tls-key-file) and a user with a password");
        }
        let node_requires_tls =
            config.client_tls == TlsMode::Required || config.tls_require_client_cert;
        let requires_tls = is_exposed || node_requires_tls && tls.is_some();
        Ok(Guard { host: host_of(address).to_owned(), is_exposed, requires_tls, tls })
    }

    /// Returns the URL scheme that always works.
    pub fn scheme(&self) -> &'static str {
        scheme(self.requires_tls)
    }

    /// Returns the configuration for a new TLS connection.
    pub(super) fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.tls.as_ref()?.lock().config.clone()
    }

    /// Checks the transport and the host name of any request.
    pub(super) fn check(&self, request: &Request) -> Result<(), &'static str> {
        if self.requires_tls && !request.is_secure {
            return Err("the console requires TLS; open it with https://");
        }
        if !self.serves(host_of(request.header("host").unwrap_or_default())) {
            return Err("the console does not serve this host name; use the node's IP address, \
                the host of --console-listen, or a name in its certificate");
        }
        Ok(())
    }

    fn serves(&self, host: &str) -> bool {
        let is_certified = |tls: &ConsoleTls| {
            tls.lock().host_names.iter().any(|pattern| matches_name(pattern, host))
        };
        host.parse::<IpAddr>().is_ok()
            || ["localhost", &self.host].iter().any(|name| name.eq_ignore_ascii_case(host))
            || self.tls.as_ref().is_some_and(is_certified)
    }
}

/// Checks that an API request comes from the console's own page, or from no browser at all.
pub fn check_origin(request: &Request) -> Result<(), Error> {
    let host = request.header("host").unwrap_or_default();
    let own = format!("{}://{host}", scheme(request.is_secure));
    // A browser sends `Sec-Fetch-Site` to secure origins, which include loopback. `Origin` is
    // needed for the others.
    let is_own = request.header("origin").is_none_or(|origin| origin.eq_ignore_ascii_case(&own))
        && request.header("sec-fetch-site").is_none_or(|site| site == "same-origin");
    if !is_own {
        return Err(Error::Forbidden("the request comes from another web site".into()));
    }
    if request.method != "POST" || request.header("content-type") != Some("application/json") {
        return Err(Error::Invalid("expected POST with Content-Type: application/json".into()));
    }
    Ok(())
}

fn scheme(is_secure: bool) -> &'static str {
    if is_secure { "https" } else { "http" }
}

/// Strips the port, and the brackets of an IPv6 address.
fn host_of(authority: &str) -> &str {
    let is_port = |port: &str| port.bytes().all(|digit| digit.is_ascii_digit());
    let host = authority.rsplit_once(':').filter(|(_, port)| is_port(port));
    let host = host.map_or(authority, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Matches a name of a certificate, in which `*` stands for the first label.
fn matches_name(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(parent) => {
            host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        None => pattern.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_own_names_are_served() {
        let tls = ConsoleTls::default();
        tls.lock().host_names = vec!["db1.example".into(), "*.db.example".into()];
        let guard =
            Guard { host: "node".into(), is_exposed: true, requires_tls: true, tls: Some(tls) };
        for host in ["10.0.0.1:80", "[::1]", "[::1]:80", "LocalHost:1", "node", "a.db.example:1"] {
            assert!(guard.serves(host_of(host)), "{host}");
        }
        for host in ["", "localhost.example", "127.0.0.1.example", "db.example", "a.b.db.example"] {
            assert!(!guard.serves(host_of(host)), "{host}");
        }
    }
}
