//! The interface between the server and a protocol with a port of its own, such as etcd's.
//!
//! Such a frontend implements [`Service`]: it decodes requests, submits them to its [`Host`], waits
//! for replies and for changes, and encodes responses. The server owns the sockets, TLS, quotas and
//! backpressure. A service imports nothing of the server but this module, and the reactor knows no
//! service by name: `startup/endpoints.rs` gives each its port.

mod host;

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use kvorum_core::{Instant, Node, Refusal};
use kvorum_protocol::{ErrorCode, Response};

pub use crate::admission::TOO_MANY_OF_USER;
pub use crate::auth::{Access, EtcdNeed, is_remote, is_same_secret, sha256};
pub use crate::clock::monotonic;
pub use crate::discovery::member_changes::NOT_IN_SYNC;
pub use crate::output::{Grant, OutputMemory, free_later, response_bytes_max};
pub use crate::request::{Freshness, Login, Pause, Served, Unhashed};
pub use crate::stats::histogram::{Histogram, micros};
pub use crate::stats::observers::{ACCEPTED, DONE};
pub use crate::stats::process::ProcessUse;
pub use crate::stats::prometheus::{Kind, Samples};
pub use crate::threads::spawn as spawn_thread;
pub use host::{Client, Endpoint, Host, LogEntry};
pub use kvorum_config::is_wildcard;

/// The state of all connections of one port. Its methods run in the reactor, and must not block.
///
/// The defaults suit a service that gets no connections from the reactor.
pub trait Service {
    /// Whether TLS offers HTTP/2 and HTTP/1.1 on this port.
    fn offers_http_2(&self) -> bool {
        false
    }

    /// Serves the requests in `input`, and appends responses to `out`. It is also called without
    /// input, after the connection was [woken](Service::take_woken).
    fn serve(
        &mut self,
        _host: &mut Host<'_>,
        _client: &mut Client<'_>,
        _input: &[u8],
        _out: &mut Vec<u8>,
    ) -> Served {
        Served { consumed: 0, pause: Pause::Abort }
    }

    /// Returns the output that follows `out` of the last [`serve`](Service::serve). It is sent
    /// without a copy.
    fn take_pieces(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Encodes the error for a connection that is rejected before its first request, whose `first`
    /// bytes may have arrived.
    fn rejection(&self, _first: &[u8], _code: ErrorCode, _reason: &str) -> Vec<u8> {
        Vec::new()
    }

    /// Returns the input and the output that it holds for a connection, for the memory limits.
    fn held_bytes(&self, _connection: u64) -> (usize, usize) {
        (0, 0)
    }

    /// Cancels the requests of a connection that is closing. It may be unknown, or closed already.
    fn close(&mut self, _connection: u64) {}

    /// Takes the outcome of the request that it has submitted under `tag`.
    fn on_reply(&mut self, tag: u32, result: Result<&Response<'_>, Refusal>);

    /// Finds the requests that wait for the entries applied in this turn.
    fn on_applied(&mut self, node: &Node);

    /// Whether any request waits for changes. The leader then announces each commit at once.
    fn has_watchers(&self) -> bool {
        false
    }

    /// Checks the permissions of its waiting requests again. The server closes no connection of a
    /// service for that reason.
    fn on_users_changed(&mut self) {}

    /// Runs timers and submits shared requests, before and after the connections are served.
    fn advance(&mut self, host: &mut Host<'_>);

    /// Returns the connections that must be served again. They may repeat.
    fn take_woken(&mut self) -> std::vec::Drain<'_, u64>;

    /// Returns when it has work without an event.
    fn deadline(&self) -> Instant;

    /// Begins the shutdown: each connection that it has served finishes its requests, and closes.
    fn drain(&mut self) {}

    /// Makes its clients reconnect. It is called every few seconds while the node
    /// [is evacuating](kvorum_core::Health::is_evacuating).
    fn evacuate(&mut self) {}

    /// Adds its numbers to the node's metrics.
    fn report(&self, node: &Node, report: &mut ServiceReport);
}

/// The numbers of all services.
#[derive(Clone, Debug, Default)]
pub struct ServiceReport {
    /// The memory of their watches.
    pub watch_bytes: usize,
    /// The name in `admin/metrics/table.rs`, the labels and the value of each sample.
    pub samples: Vec<(&'static str, String, i128)>,
}

/// A service, which its port and its connections share.
#[derive(Clone)]
pub struct ServiceHandle {
    /// Distinguishes the replies to this service from those to the others.
    pub number: u8,
    pub service: Rc<RefCell<dyn Service>>,
}

impl fmt::Debug for ServiceHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Service({})", self.number)
    }
}
