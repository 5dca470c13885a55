//! The limits that all connections share: their number, and the memory of their buffers.

use std::net::IpAddr;
use std::os::fd::AsRawFd as _;

use kvorum_commands::SocketFacts;

use super::Connection;
use super::quotas::{QuotaHandle, Quotas, network};
use crate::config::Config;
use crate::frontends::Frontend;
use crate::request::{ClientState, ServerContext};
use kvorum_core::Instant;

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
pub struct Admission {
    /// The connection limit.
    pub connections_max: usize,
    /// The highest connection limit for which the process has file descriptors.
    connections_ceiling: usize,
    by_address: Quotas<IpAddr>,
    by_user: Quotas<Box<str>>,
}

impl Admission {
    /// Creates the state for a process with descriptors for `connections_max` clients.
    pub fn new(config: &Config, connections_max: usize) -> Admission {
        Admission {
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

/// The memory of all connections' buffers.
#[derive(Debug)]
pub struct BufferTotals {
    /// The limit on unread output: `--client-output-max`.
    pub output_max: usize,
    /// The limit on all other buffers, which mostly hold incomplete requests.
    input_max: usize,
    bytes: usize,
    /// The part of `bytes` that is buffered because clients do not read.
    unread_bytes: usize,
    /// The commands of open transactions. Their limit is separate from that of other input, and a
    /// quarter of it, because a transaction is copied several times on its way into the store.
    queued_bytes: usize,
}

impl BufferTotals {
    /// Creates the totals of a server without connections.
    pub fn new(config: &Config) -> BufferTotals {
        BufferTotals {
            output_max: config.client_output_bytes_max,
            input_max: config.client_input_bytes_max,
            bytes: 0,
            unread_bytes: 0,
            queued_bytes: 0,
        }
    }

    /// Returns the size of all buffers.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether total unread output exceeds its limit. All clients must then read before being
    /// served, and stalled ones are evicted.
    #[inline]
    pub fn is_over_output_max(&self) -> bool {
        self.unread_bytes > self.output_max
    }

    /// Whether unread output exceeds twice its limit, so that clients that read are evicted too.
    #[inline]
    pub fn are_full(&self) -> bool {
        self.unread_bytes / 2 > self.output_max
    }

    /// Returns how large this client's inbox, now `inbox_bytes`, may grow.
    pub fn inbox_bytes_max(&self, client: &ClientState, inbox_bytes: usize) -> usize {
        let left = self.input_max.saturating_sub(self.bytes.saturating_sub(self.unread_bytes));
        inbox_bytes + client.memory_left().map_or(left, |own| own.min(left))
    }

    /// Returns the size to which the memory allows this client's transaction to grow. `counted` is
    /// its size at the last update.
    pub fn transaction_bytes_max(&self, client: &ClientState, counted: usize) -> usize {
        let left = (self.input_max / 4).saturating_sub(self.queued_bytes.saturating_sub(counted));
        client.memory_left().map_or(left, |own| own.min(left))
    }

    /// Whether this client must read all its replies before it is served.
    #[inline]
    pub(super) fn has_no_capacity_for(&self, client: &ClientState) -> bool {
        self.is_over_output_max() || client.memory_left() == Some(0)
    }
}

/// One connection's contribution to the server's totals.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Bytes received that are not counted yet.
    pub received: usize,
    /// Bytes sent that are not counted yet.
    pub sent: usize,
    /// The buffer sizes at the last update.
    bytes: usize,
    unread_bytes: usize,
    queued_bytes: usize,
}

impl Connection {
    /// Returns the size of its buffers at the last [update](Connection::update_totals).
    pub fn counted_bytes(&self) -> usize {
        self.usage.bytes
    }

    /// Adds its new traffic and the change in its buffer sizes to the server's totals.
    #[inline]
    pub fn update_totals(&mut self, server: &mut ServerContext) {
        let (bytes, unread_bytes) = (self.buffer_bytes(), self.unread_bytes());
        let before =
            std::mem::replace(&mut self.usage, Usage { bytes, unread_bytes, ..Usage::default() });
        server.counters.input_bytes += before.received as u64;
        server.counters.output_bytes += before.sent as u64;
        let totals = &mut server.buffers;
        totals.bytes = totals.bytes + bytes - before.bytes;
        totals.unread_bytes = totals.unread_bytes + unread_bytes - before.unread_bytes;
        totals.queued_bytes -= before.queued_bytes;
        self.client.count_buffers(bytes);
        match &mut self.frontend {
            Frontend::Resp(resp) => {
                resp.report_errors(&mut server.observers.commands);
                self.usage.queued_bytes = resp.count_queued_bytes();
                totals.queued_bytes += self.usage.queued_bytes;
            }
            Frontend::Etcd(etcd) => {
                let held = etcd.held_bytes();
                self.count_calls(held, &mut server.buffers);
            }
            _ => {}
        }
    }

    /// Adds the input and the output that etcd calls hold to the totals.
    #[inline(never)]
    fn count_calls(&mut self, (input, output): (usize, usize), totals: &mut BufferTotals) {
        self.usage.bytes += input + output;
        self.usage.unread_bytes += output;
        totals.bytes += input + output;
        totals.unread_bytes += output;
        self.client.count_buffers(self.usage.bytes);
    }

    /// Returns the bytes that the client had not read at the last update, with those of its calls.
    pub fn counted_unread_bytes(&self) -> usize {
        self.usage.unread_bytes
    }

    /// Describes the socket and the buffers, for `CLIENT LIST`.
    pub fn socket_facts(&self) -> SocketFacts {
        SocketFacts {
            descriptor: self.stream.socket().as_raw_fd(),
            input_bytes: self.inbox.len() + self.pending_input.len(),
            output_bytes: self.unsent_bytes(),
            memory_bytes: self.buffer_bytes(),
        }
    }

    /// Subtracts the buffers of a removed connection from the server's totals.
    pub fn remove_from_totals(&self, server: &mut ServerContext) {
        server.buffers.bytes -= self.usage.bytes;
        server.buffers.unread_bytes -= self.usage.unread_bytes;
        server.buffers.queued_bytes -= self.usage.queued_bytes;
    }
}
