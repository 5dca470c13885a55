//! What the server knows of itself beside the core: settings and counters.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kvorum_protocol::facts::SnapshotFacts;
use kvorum_protocol::resp::{Args, CommandNumber};
use kvorum_protocol::{ClusterId, Limits, NodeId};

use super::ahead::Ahead;
use super::connection::Connection;
use super::control::Control;
use super::latencies::Latencies;
use super::observers::Observers;
use super::rate::Rate;
use super::requests::ClientState;
use super::security::Security;
use super::shares::Shares;
use super::users::Users;
use crate::config::Config;
use crate::core::{Instant, Refusal};
use crate::net::logs::AuditLog;
use crate::wal::Identity;

/// Settings and counters.
#[derive(Debug)]
pub struct Server {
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
    /// How many connections are served at once.
    pub connections_max: usize,
    /// What there is of snapshots, and whether one is being made.
    pub snapshots: SnapshotFacts,
    /// Other machines can reach a client port.
    pub is_reachable: bool,
    /// See [`Server::serve_at`].
    pub tells_local: bool,
    /// Connections accepted since the start.
    pub connections_total: u64,
    /// Connections refused because there were too many.
    pub connections_rejected: u64,
    /// How often a connection was not read for a while, since its address or user was too fast.
    pub slowed_total: u64,
    /// Requests served since the start.
    pub requests_total: u64,
    /// How many of them came lately.
    pub request_rate: Rate,
    /// Bytes that clients have sent since the start, without what TLS adds.
    pub input_bytes_total: u64,
    /// The same for what they were sent.
    pub output_bytes_total: u64,
    /// The most that state and buffers have taken when a turn began.
    pub memory_bytes_peak: usize,
    /// How long they took.
    pub latencies: Latencies,
    /// Bytes of all connections' buffers.
    pub buffer_bytes: usize,
    /// How many of them are kept because clients do not read.
    pub unread_bytes: usize,
    /// Room for the arguments of a RESP command; no meaning from call to call.
    pub args: Args,
    /// Room for the RESP commands that are decoded before their turn.
    pub ahead: Ahead,
    /// Room for the key lists of RESP commands; no meaning from call to call.
    pub lists: Vec<u8>,
    /// Room for the replies of RESP commands; no meaning from call to call.
    pub reply: Vec<u8>,
    /// TLS for clients, where there is a certificate.
    pub security: Option<Security>,
    /// The port for RESP alone, where there is one.
    pub resp_port: Option<u16>,
    /// What the clients of each address use.
    pub address_shares: Shares<IpAddr>,
    /// What those of each user use that has logged in.
    pub user_shares: Shares<Box<str>>,
    /// Who clients are, and what they may do.
    pub users: Users,
    /// What connections may change.
    pub control: Control,
    /// Who looks at what clients do.
    pub observers: Observers,
    /// Whether the log says that `--memory-max` is reached.
    has_told_limit: bool,
}

impl Server {
    /// A server that has served nobody yet.
    pub fn new(
        config: Config,
        identity: Identity,
        address: String,
        connections_max: usize,
        audit: Option<AuditLog>,
        users: Users,
    ) -> Server {
        let run_id: [u8; 20] = rand::random();
        let tells_local = crate::config::is_wildcard(&address);
        Server {
            address_shares: Shares::new(config.address_limits),
            user_shares: Shares::new(config.user_limits),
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
            security: None,
            resp_port: None,
            users,
            control: Control::new(connections_max),
            observers: Observers::new(audit),
            has_told_limit: false,
        }
    }

    /// Counts a request that was carried out; answers whether anybody wants to see it.
    #[inline]
    pub fn count_request(&mut self, command: CommandNumber) -> bool {
        self.requests_total += 1;
        self.observers.count(self.requests_total, command)
    }

    /// A turn begins, with a state of `state_bytes`.
    pub fn begin_turn(&mut self, now: Instant, state_bytes: usize) {
        self.request_rate.note(now, self.requests_total);
        self.memory_bytes_peak = self.memory_bytes_peak.max(state_bytes + self.buffer_bytes);
        self.latencies.begin_turn(now, self.requests_total);
    }

    /// There is nothing left to do in this turn.
    pub fn end_turn(&mut self, now: Instant) {
        self.latencies.end_turn(now, self.requests_total);
    }

    /// Whether clients have so much unread that everybody has to read first, and that those who do
    /// not have to go.
    #[inline]
    pub fn is_over_output_max(&self) -> bool {
        self.unread_bytes > self.output_bytes_max()
    }

    /// Whether it is so much that those that read have to go, too.
    #[inline]
    pub fn buffers_are_full(&self) -> bool {
        self.unread_bytes / 2 > self.output_bytes_max()
    }

    /// What all clients together may have unread.
    pub fn output_bytes_max(&self) -> usize {
        self.config.client_output_bytes_max
    }

    /// How large the inbox of this client may grow, which takes `inbox_bytes` now.
    pub fn inbox_bytes_max(&self, client: &ClientState, inbox_bytes: usize) -> usize {
        let others = self.buffer_bytes.saturating_sub(self.unread_bytes);
        let left = self.config.client_input_bytes_max.saturating_sub(others);
        inbox_bytes + client.memory_left().map_or(left, |own| own.min(left))
    }

    /// Whether this client has to read all before it is served.
    #[inline]
    pub fn has_no_room_for(&self, client: &ClientState) -> bool {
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

    /// A connection is gone, and its buffers are.
    pub fn forget_buffers(&mut self, connection: &Connection) {
        self.buffer_bytes -= connection.counted_bytes;
        self.unread_bytes -= connection.counted_unread_bytes;
    }

    /// Clients are told why each write is refused; whoever runs the node reads of it here, once.
    #[cold]
    pub fn note_refusal(&mut self, refusal: Refusal) {
        if refusal != Refusal::MemoryLimit || self.has_told_limit {
            return;
        }
        self.has_told_limit = true;
        let limit = self.config.memory_bytes_max.unwrap_or_default();
        log::warn!(
            "keys and values fill --memory-max {limit}: writes that need room are refused \
             (MEMORY_LIMIT), reads and DELETE go on; delete keys, or start this node again with a \
             larger --memory-max"
        );
    }

    /// Whether whoever reaches this node from another machine may do what `default` may.
    pub fn is_open(&self) -> bool {
        self.is_reachable && self.users.serve_anybody()
    }

    /// Configured limits.
    #[inline]
    pub fn limits(&self) -> Limits {
        self.config.limits
    }
}
