//! HTTP connections, for the bucket and for the services that issue credentials.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use ureq::http::{Request, Response};
use ureq::tls::{Certificate, TlsConfig};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    ConnectProxyConnector, Connector as _, RustlsConnector, TcpConnector,
};
use ureq::{Agent, Body, Proxy};
use url::{Host, Url};

use crate::error::{Error, ErrorKind};
use crate::transport::EarlyResponses;

/// The longest wait for a connection, or for any progress on it. A transfer has no total limit.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The limit of a response other than an object. A full page of a listing has about 1 MiB.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// Parallel downloads keep their connections.
const IDLE_CONNECTIONS_MAX: usize = 32;

/// A pool of connections.
pub(crate) struct Http {
    /// `AWS_CA_BUNDLE`.
    authority: Option<PathBuf>,
    plain: Agent,
    /// Created on first use, because a host that needs no TLS may have no CAs.
    secure: OnceLock<Agent>,
}

impl Http {
    pub fn new(authority: Option<PathBuf>) -> Http {
        Http { authority, plain: agent(TlsConfig::default()), secure: OnceLock::new() }
    }

    /// Sends one request. Any status is a success.
    pub fn send(
        &self,
        method: &str,
        url: &Url,
        headers: &[(&str, String)],
        body: &[u8],
        silence_max: Duration,
    ) -> Result<Response<Body>, Error> {
        let agent = if url.scheme() == "https" { self.secure()? } else { &self.plain };
        let start = Request::builder().method(method).uri(url.as_str());
        let request = headers.iter().fold(start, |it, (name, value)| it.header(*name, value));
        let invalid =
            |_| Error::other("an AWS setting has characters that HTTP does not allow; check them");
        // `HTTPS_PROXY` does not apply to the services of this host.
        let proxy = Proxy::try_from_env().filter(|_| !is_local(url));
        let sent = if matches!(method, "PUT" | "POST") {
            let request = agent.configure_request(request.body(body).map_err(invalid)?);
            agent.run(request.proxy(proxy).timeout_per_read(Some(silence_max)).build())
        } else {
            let request = agent.configure_request(request.body(()).map_err(invalid)?);
            agent.run(request.proxy(proxy).timeout_per_read(Some(silence_max)).build())
        };
        sent.map_err(|error| failure(url, error))
    }

    fn secure(&self) -> Result<&Agent, Error> {
        if let Some(agent) = self.secure.get() {
            return Ok(agent);
        }
        let roots = kvorum_tls::root_certificates(self.authority.as_deref());
        let roots = roots.map_err(|error| Error::other(format!("AWS_CA_BUNDLE: {error}")))?;
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(kvorum_tls::provider())
            .root_certs(roots.iter().map(|it| Certificate::from_der(it).to_owned()).into());
        Ok(self.secure.get_or_init(|| agent(tls.build())))
    }
}

fn agent(tls: TlsConfig) -> Agent {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        // A signature is valid for one host, and credentials must not reach another.
        .max_redirects(0)
        .max_idle_connections(IDLE_CONNECTIONS_MAX)
        .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX)
        .timeout_resolve(Some(SILENCE_MAX))
        .timeout_connect(Some(SILENCE_MAX))
        .timeout_per_write(Some(SILENCE_MAX))
        .user_agent(concat!("kvorum/", env!("CARGO_PKG_VERSION")))
        .tls_config(tls);
    let socket = ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default());
    let connector = socket.chain(EarlyResponses).chain(RustlsConnector::default());
    Agent::with_parts(config.build(), connector, DefaultResolver::default())
}

/// Whether the host is this one, or a link-local service such as a container's agent.
pub(crate) fn is_local(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback() || address.is_link_local(),
        Some(Host::Ipv6(address)) => {
            address.is_loopback() || address.segments()[..2] == [0xfd00, 0xec2]
        }
        None => false,
    }
}

pub(crate) fn header<'a>(response: &'a Response<Body>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Reads a response that is not an object.
pub(crate) fn read_body(url: &Url, response: &mut Response<Body>) -> Result<Vec<u8>, Error> {
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
    body.read_to_vec().map_err(|error| failure(url, error))
}

/// Describes the failure of a connection. Of the URL, it shows only the server.
pub(crate) fn failure(url: &Url, error: ureq::Error) -> Error {
    let server = url.origin().ascii_serialization();
    let of_tls = match &error {
        ureq::Error::Rustls(error) => Some(error),
        ureq::Error::Io(error) => error.get_ref().and_then(|it| it.downcast_ref()),
        _ => None,
    };
    if let Some(error) = of_tls {
        let remedy = match error {
            rustls::Error::InvalidCertificate(_) => "name the server's CA in AWS_CA_BUNDLE",
            _ => "check that the endpoint speaks TLS",
        };
        return Error::other(format!("{server}: {error}; {remedy}"));
    }
    let cause = match error {
        ureq::Error::Timeout(_) => "timed out".to_owned(),
        ureq::Error::Io(error) => error.to_string(),
        ureq::Error::BadUri(_) | ureq::Error::Http(_) => "the URL is invalid".to_owned(),
        error => error.to_string(),
    };
    Error::new(
        ErrorKind::Temporary,
        format!("{server}: {cause}; check the network and the endpoint"),
    )
}
