//! Server state outside the core: settings, counters and shared buffers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kvorum_commands::CommandNumber;
use kvorum_protocol::facts::SnapshotFacts;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{ClusterId, Limits, NodeId};

use super::control::Control;
use super::execute::ClientState;
use crate::config::Config;
use crate::core::{Instant, Refusal};
use crate::server::auth::Users;
use crate::server::connection::Connection;
use crate::server::connection::quotas::Quotas;
use crate::server::connection::tls::ClientTls;
use crate::server::frontends::prefetch::Ahead;
use crate::server::logging::AuditLog;
use crate::server::stats::latencies::Latencies;
use crate::server::stats::observers::Observers;
use crate::server::stats::rate::Rate;
use crate::wal::Identity;

/// Settings and counters.
#[derive(Debug)]
pub struct ServerContext {
    /// This node's client address, the real port filled in.
    pub address: String,
    /// The cluster, as the data directory knows it.
    pub cluster_id: ClusterId,
    /// The incarnation of this node's data directory; once the cluster has removed it, also those
    /// of the others.
    pub incarnations: BTreeMap<NodeId, u64>,
    /// The settings that INFO and CONFIG GET show.
    pub config: Config,
    /// 40 hexadecimal digits, drawn at start.
    pub run_id: String,
    /// The connection limit.
    pub connections_max: usize,
    /// The snapshot status.
    pub snapshots: SnapshotFacts,
    /// Other machines can reach a client port.
    pub is_reachable: bool,
    /// See [`ServerContext::serve_at`].
    pub tells_local: bool,
    /// Connections accepted since the start.
    pub connections_total: u64,
    /// Connections refused because there were too many.
    pub connections_rejected: u64,
    /// How often a connection was paused by a rate limit.
    pub slowed_total: u64,
    /// Requests served since the start.
    pub requests_total: u64,
    /// The recent request rate.
    pub request_rate: Rate,
    /// Bytes received from clients since the start, without TLS overhead.
    pub input_bytes_total: u64,
    /// Bytes sent to clients since the start, without TLS overhead.
    pub output_bytes_total: u64,
    /// Peak memory of the state and buffers, sampled at the start of each turn.
    pub memory_bytes_peak: usize,
    /// Request and turn latencies.
    pub latencies: Latencies,
    /// Bytes of all connections' buffers.
    pub buffer_bytes: usize,
    /// How many of them are kept because clients do not read.
    pub unread_bytes: usize,
    /// Scratch buffer for the arguments of a RESP command.
    pub args: Args,
    /// Scratch buffer for RESP commands that are decoded ahead.
    pub ahead: Ahead,
    /// Scratch buffer for the key lists of RESP commands.
    pub lists: Vec<u8>,
    /// Scratch buffer for the replies of RESP commands.
    pub reply: Vec<u8>,
    /// TLS for clients, where there is a certificate.
    pub tls: Option<ClientTls>,
    /// The RESP-only port, if any.
    pub resp_port: Option<u16>,
    /// Per-address quotas.
    pub address_quotas: Quotas<IpAddr>,
    /// Per-user quotas of authenticated clients.
    pub user_quotas: Quotas<Box<str>>,
    /// Users and their permissions.
    pub users: Users,
    /// State that clients control at runtime.
    pub control: Control,
    /// Request observers.
    pub observers: Observers,
    /// Whether the `--memory-max` warning was logged.
    has_logged_memory_limit: bool,
}

impl ServerContext {
    /// Creates the state of a new server.
    pub fn new(
        config: Config,
        identity: Identity,
        address: String,
        connections_max: usize,
        audit: Option<AuditLog>,
        users: Users,
    ) -> ServerContext {
        let run_id: [u8; 20] = rand::random();
        let tells_local = crate::config::is_wildcard(&address);
        ServerContext {
            address_quotas: Quotas::new(config.address_limits),
            user_quotas: Quotas::new(config.user_limits),
            address,
            cluster_id: identity.cluster,
            incarnations: BTreeMap::from([(identity.node, identity.incarnation)]),
            config,
            run_id: run_id.iter().map(|byte| format!("{byte:02x}")).collect(),
            connections_max,
            snapshots: SnapshotFacts::default(),
            is_reachable: false,
            tells_local,
            connections_total: 0,
            connections_rejected: 0,
            slowed_total: 0,
            requests_total: 0,
            request_rate: Rate::default(),
            input_bytes_total: 0,
            output_bytes_total: 0,
            memory_bytes_peak: 0,
            latencies: Latencies::default(),
            buffer_bytes: 0,
            unread_bytes: 0,
            args: Args::new(),
            ahead: Ahead::default(),
            lists: Vec::new(),
            reply: Vec::new(),
            tls: None,
            resp_port: None,
            users,
            control: Control::new(connections_max),
            observers: Observers::new(audit),
            has_logged_memory_limit: false,
        }
    }

    /// Counts an executed request. Returns whether an observer needs to see it.
    #[inline]
    pub fn count_request(&mut self, command: CommandNumber) -> bool {
        self.requests_total += 1;
        self.observers.count(self.requests_total, command)
    }

    /// Starts a turn's statistics. `state_bytes` is the state's current size.
    pub fn begin_turn(&mut self, now: Instant, state_bytes: usize) {
        self.request_rate.note(now, self.requests_total);
        self.memory_bytes_peak = self.memory_bytes_peak.max(state_bytes + self.buffer_bytes);
        self.latencies.begin_turn(now, self.requests_total);
    }

    /// Ends a turn's statistics.
    pub fn end_turn(&mut self, now: Instant) {
        self.latencies.end_turn(now, self.requests_total);
    }

    /// Whether total unread output exceeds its limit. All clients must then read before being
    /// served, and stalled ones are evicted.
    #[inline]
    pub fn is_over_output_max(&self) -> bool {
        self.unread_bytes > self.output_bytes_max()
    }

    /// Whether it exceeds twice the limit, so that clients that read are evicted too.
    #[inline]
    pub fn buffers_are_full(&self) -> bool {
        self.unread_bytes / 2 > self.output_bytes_max()
    }

    /// Returns the limit on total unread output.
    pub fn output_bytes_max(&self) -> usize {
        self.config.client_output_bytes_max
    }

    /// Returns how large this client's inbox, now `inbox_bytes`, may grow.
    pub fn inbox_bytes_max(&self, client: &ClientState, inbox_bytes: usize) -> usize {
        let others = self.buffer_bytes.saturating_sub(self.unread_bytes);
        let left = self.config.client_input_bytes_max.saturating_sub(others);
        inbox_bytes + client.memory_left().map_or(left, |own| own.min(left))
    }

    /// Whether this client must read all its replies before it is served.
    #[inline]
    pub fn has_no_capacity_for(&self, client: &ClientState) -> bool {
        self.is_over_output_max() || client.memory_left() == Some(0)
    }

    /// Counts the memory that a connection's buffers take now, and what it has received and sent.
    #[inline]
    pub fn count_buffers(&mut self, connection: &mut Connection) {
        let (input_bytes, output_bytes) = connection.take_traffic();
        self.input_bytes_total += input_bytes as u64;
        self.output_bytes_total += output_bytes as u64;
        let bytes = connection.buffer_bytes();
        let before = std::mem::replace(&mut connection.counted_bytes, bytes);
        self.buffer_bytes += bytes;
        self.buffer_bytes -= before;
        connection.client().count_buffers(bytes);
        let unread = connection.unread_bytes();
        self.unread_bytes += unread;
        self.unread_bytes -= std::mem::replace(&mut connection.counted_unread_bytes, unread);
    }

    /// Removes a closed connection's buffers from the totals.
    pub fn forget_buffers(&mut self, connection: &Connection) {
        self.buffer_bytes -= connection.counted_bytes;
        self.unread_bytes -= connection.counted_unread_bytes;
    }

    /// Logs a warning the first time that `--memory-max` refuses a write.
    #[cold]
    pub fn note_refusal(&mut self, refusal: Refusal) {
        if refusal != Refusal::MemoryLimit || self.has_logged_memory_limit {
            return;
        }
        self.has_logged_memory_limit = true;
        let limit = self.config.memory_bytes_max.unwrap_or_default();
        log::warn!(
            "keys and values fill --memory-max {limit}: writes that need room are refused \
             (MEMORY_LIMIT), reads and DELETE go on; delete keys, or start this node again with a \
             larger --memory-max"
        );
    }

    /// Whether remote clients get the permissions of `default` without authentication.
    pub fn is_open(&self) -> bool {
        self.is_reachable && self.users.allows_anonymous()
    }

    /// Configured limits.
    #[inline]
    pub fn limits(&self) -> Limits {
        self.config.limits
    }
}
