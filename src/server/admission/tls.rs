//! TLS on the client ports: the configuration, and the handshake budget per turn.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::Instant;
use kvorum_tls::{Failure, Handshakes, ServerConfig, Session};

/// The handshake timeout. Until then an anonymous connection occupies a slot.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Minimum interval between log lines about failed handshakes, since such clients keep retrying.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// TLS for clients.
#[derive(Debug)]
pub struct ClientTls {
    config: Arc<ServerConfig>,
    /// The configuration of the etcd port, which offers the HTTP versions by ALPN.
    http_config: Arc<ServerConfig>,
    /// Whether plaintext clients are rejected.
    pub is_required: bool,
    /// The handshake budget of this turn.
    pub handshakes: Handshakes,
    logged_at: Option<Instant>,
}

impl ClientTls {
    /// Creates the TLS state from `config`.
    pub fn new(config: Arc<ServerConfig>, is_required: bool) -> ClientTls {
        let (http_config, handshakes) = (with_http(&config), Handshakes::default());
        ClientTls { config, http_config, is_required, handshakes, logged_at: None }
    }

    /// Replaces the configuration for new connections. Existing ones are unaffected.
    pub fn set_config(&mut self, config: Arc<ServerConfig>) {
        (self.http_config, self.config) = (with_http(&config), config);
    }

    /// Starts a TLS session whose first bytes, `received`, are already read.
    pub fn accept(&self, received: &[u8], is_http: bool) -> Result<Session, Failure> {
        let config = if is_http { &self.http_config } else { &self.config };
        Ok(Session::server(config)?.after(received))
    }

    /// Logs a failed handshake, rate-limited.
    pub fn log_failure(&mut self, peer: SocketAddr, error: &io::Error, now: Instant) {
        if self.logged_at.is_none_or(|at| now.since(at) > LOG_INTERVAL) {
            self.logged_at = Some(now);
            log::info!("{peer}: TLS handshake failed: {error}");
        }
    }
}

fn with_http(config: &ServerConfig) -> Arc<ServerConfig> {
    let mut config = config.clone();
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    Arc::new(config)
}
