//! TLS on the client ports: the configuration, and the handshake budget per turn.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::core::Instant;
use crate::tls::{Failure, Handshakes, ServerConfig, Session};

/// The handshake timeout. Until then an anonymous connection occupies a slot.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Minimum interval between log lines about failed handshakes, since such clients keep retrying.
const SILENCE: Duration = Duration::from_secs(1);

/// TLS for clients.
#[derive(Debug)]
pub struct Security {
    config: Arc<ServerConfig>,
    /// Whether plaintext clients are rejected.
    pub is_required: bool,
    /// The handshake budget of this turn.
    pub handshakes: Handshakes,
    told_at: Option<Instant>,
}

impl Security {
    /// Creates the TLS state from `config`.
    pub fn new(config: Arc<ServerConfig>, is_required: bool) -> Security {
        Security { config, is_required, handshakes: Handshakes::default(), told_at: None }
    }

    /// Replaces the configuration for new connections. Existing ones are unaffected.
    pub fn set_config(&mut self, config: Arc<ServerConfig>) {
        self.config = config;
    }

    /// Starts a TLS session whose first bytes, `received`, are already read.
    pub fn accept(&self, received: &[u8]) -> Result<Session, Failure> {
        Ok(Session::server(&self.config)?.after(received))
    }

    /// Logs a failed handshake, rate-limited.
    pub fn note_failure(&mut self, peer: SocketAddr, error: &io::Error, now: Instant) {
        if self.told_at.is_none_or(|at| now.since(at) > SILENCE) {
            self.told_at = Some(now);
            log::info!("{peer}: no TLS with this client: {error}");
        }
    }
}
