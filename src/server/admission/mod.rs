//! The limits that all connections share: their number, the memory of their buffers, the `quotas`
//! of addresses and users, and the budget for TLS handshakes.

mod quotas;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::Instant;
use kvorum_tls::{Failure, Handshakes, ServerConfig, Session};

use kvorum_config::Config;
use quotas::Quotas;

pub use quotas::{QuotaHandle, network};

/// The most that one turn reads from a connection, which also keeps turns fair.
pub const READ_BUFFER_BYTES: usize = 128 << 10;

/// The error for a connection beyond the node's limit.
const TOO_MANY_CONNECTIONS: &str = "too many connections (--connections-max); try again later";

/// The error for a connection beyond the per-address limit.
const TOO_MANY_FROM_ADDRESS: &str =
    "too many connections from this address (--connections-per-address-max); try again later";

/// The error for a connection beyond the per-user limit.
pub const TOO_MANY_OF_USER: &str =
    "too many connections of this user (--connections-per-user-max); try again later";

/// Admission control for new connections and logins.
#[derive(Debug)]
pub struct ConnectionLimits {
    /// The connection limit.
    pub connections_max: usize,
    /// The highest connection limit for which the process has file descriptors.
    connections_ceiling: usize,
    by_address: Quotas<IpAddr>,
    by_user: Quotas<Box<str>>,
}

impl ConnectionLimits {
    /// Creates the state for a process with descriptors for `connections_max` clients.
    pub fn new(config: &Config, connections_max: usize) -> ConnectionLimits {
        ConnectionLimits {
            connections_max,
            connections_ceiling: connections_max,
            by_address: Quotas::new(config.address_limits),
            by_user: Quotas::new(config.user_limits),
        }
    }

    /// Returns the highest connection limit that can be set at runtime.
    pub fn connections_ceiling(&self) -> usize {
        self.connections_ceiling
    }

    /// Registers a new connection beside `connected` others. Returns the handle on its address's
    /// quota, and the reason for rejecting it, if any.
    pub fn admit(
        &mut self,
        address: IpAddr,
        connected: usize,
        now: Instant,
    ) -> (Option<QuotaHandle>, Option<&'static str>) {
        let quota = self.by_address.join(network(address), now);
        if connected >= self.connections_max {
            return (quota, Some(TOO_MANY_CONNECTIONS));
        }
        let is_over_quota = quota.as_ref().is_some_and(QuotaHandle::exceeds_connection_limit);
        (quota, is_over_quota.then_some(TOO_MANY_FROM_ADDRESS))
    }

    /// Registers a connection of `user`. Returns `None` without per-user limits.
    pub fn join_user(&mut self, user: &str, now: Instant) -> Option<QuotaHandle> {
        self.by_user.join(user.into(), now)
    }
}

/// The sizes of the buffers of one connection, or of all.
#[derive(Clone, Copy, Debug, Default)]
pub struct BufferSizes {
    pub bytes: usize,
    /// The part of `bytes` that is buffered because clients do not read.
    pub unread_bytes: usize,
    /// The commands of open transactions. Their limit is separate from that of other input, and a
    /// quarter of it, because a transaction is copied several times on its way into the store.
    pub queued_bytes: usize,
}

/// The memory of all connections' buffers. A `quota` is the memory that a client has left.
#[derive(Debug)]
pub struct BufferTotals {
    /// The limit on unread output: `--client-output-max`.
    pub output_max: usize,
    /// The limit on all other buffers, which mostly hold incomplete requests.
    input_max: usize,
    sizes: BufferSizes,
}

impl BufferTotals {
    /// Creates the totals of a server without connections.
    pub fn new(config: &Config) -> BufferTotals {
        BufferTotals {
            output_max: config.client_output_bytes_max,
            input_max: config.client_input_bytes_max,
            sizes: BufferSizes::default(),
        }
    }

    /// Replaces the sizes of one connection in the totals.
    #[inline]
    pub fn replace(&mut self, old: BufferSizes, new: BufferSizes) {
        let all = &mut self.sizes;
        all.bytes = all.bytes + new.bytes - old.bytes;
        all.unread_bytes = all.unread_bytes + new.unread_bytes - old.unread_bytes;
        all.queued_bytes = all.queued_bytes + new.queued_bytes - old.queued_bytes;
    }

    /// Returns the size of all buffers.
    pub fn bytes(&self) -> usize {
        self.sizes.bytes
    }

    /// Returns the total unread output.
    pub fn unread_bytes(&self) -> usize {
        self.sizes.unread_bytes
    }

    /// Whether total unread output exceeds its limit. All clients must then read before being
    /// served, and stalled ones are evicted.
    #[inline]
    pub fn is_over_output_max(&self) -> bool {
        self.sizes.unread_bytes > self.output_max
    }

    /// Whether output may be held back. It counts as unread, and must not get a client evicted.
    #[inline]
    pub fn can_hold_output(&self) -> bool {
        self.sizes.unread_bytes < self.output_max / 2
    }

    /// Whether unread output exceeds twice its limit, so that clients that read are evicted too.
    #[inline]
    pub fn are_full(&self) -> bool {
        self.sizes.unread_bytes / 2 > self.output_max
    }

    /// Returns how large a client's inbox, now `inbox_bytes`, may grow.
    pub fn inbox_bytes_max(&self, quota: Option<usize>, inbox_bytes: usize) -> usize {
        let left =
            self.input_max.saturating_sub(self.sizes.bytes.saturating_sub(self.sizes.unread_bytes));
        inbox_bytes + quota.map_or(left, |own| own.min(left))
    }

    /// Returns the size to which the memory allows a client's transaction to grow. `counted` is
    /// its size at the last update.
    pub fn transaction_bytes_max(&self, counted: usize) -> usize {
        (self.input_max / 4).saturating_sub(self.sizes.queued_bytes.saturating_sub(counted))
    }

    /// Whether a client must read all its replies before it is served.
    #[inline]
    pub fn has_no_capacity_for(&self, quota: Option<usize>) -> bool {
        self.is_over_output_max() || quota == Some(0)
    }
}

/// The handshake timeout. Until then an anonymous connection occupies a slot.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Minimum interval between log lines about failed handshakes, since such clients keep retrying.
const HANDSHAKE_LOG_INTERVAL: Duration = Duration::from_secs(1);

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
        self.http_config = with_http(&config);
        self.config = config;
    }

    /// Starts a TLS session whose first bytes, `received`, are already read.
    pub fn accept(&self, received: &[u8], is_http: bool) -> Result<Session, Failure> {
        let config = if is_http { &self.http_config } else { &self.config };
        Ok(Session::server(config)?.after(received))
    }

    /// Logs a failed handshake, rate-limited.
    pub fn log_failure(&mut self, peer: SocketAddr, error: &io::Error, now: Instant) {
        if self.logged_at.is_none_or(|at| now.since(at) > HANDSHAKE_LOG_INTERVAL) {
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
