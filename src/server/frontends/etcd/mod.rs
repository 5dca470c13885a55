//! Serves etcd's v3 API on `--etcd-listen`: gRPC over HTTP/2, and the JSON gateway.
//!
//! - `wire` turns a connection's bytes into requests, and responses into bytes.
//! - A `session` holds the calls of one connection. Each call is a [`Task`](task::Task), a state
//!   machine that advances when its stream, the core, a watch or a timer wakes it. The tasks are in
//!   `calls` and `watch`, and know neither the HTTP version nor the encoding.
//! - The [`Service`] holds what the connections share: the `queue` of requests in the core, and the
//!   index of all watches.
//!
//! A task runs only while its connection is served. So TLS, quotas, backpressure and the fairness
//! of the reactor's ready queue apply to all its work, watch events included, and each turn writes
//! a socket once.

mod calls;
mod credentials;
mod limits;
mod methods;
mod metrics;
mod queue;
mod service;
mod session;
mod status;
mod task;
mod watch;
mod wire;

use std::fmt;
use std::net::SocketAddr;
use std::rc::Rc;

use http::StatusCode;
use kvorum_protocol::{ErrorCode, LogIndex, Response};
use mio::net::TcpStream;

pub use service::{EtcdReport, Service};

use kvorum_http::HEAD_BYTES_MAX;
use kvorum_state::store::Item;

use super::Protocol;
use crate::connection::Replies;
use crate::request::{ClientState, Pause, Served, Turn};
use crate::{clock, listener};
use limits::SERVE_MAX;
use session::{Endpoint, Session};
use task::Shared;
use wire::{Buffers, Wire};

/// The HTTP state of a connection. Its calls are in the [`Service`], which passes replies to them.
pub struct EtcdFrontend {
    wire: Wire,
    buffers: Rc<Buffers>,
    /// The remote and the local address.
    pub addresses: [String; 2],
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The user that its certificate names, who may not exist.
    pub certified: Option<String>,
}

impl fmt::Debug for EtcdFrontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EtcdFrontend({:?})", self.addresses)
    }
}

impl EtcdFrontend {
    /// Creates the state of a new connection.
    pub fn new(peer: SocketAddr, socket: &TcpStream) -> EtcdFrontend {
        let addresses = listener::addresses_of(socket, peer);
        let (wire, buffers) = Default::default();
        EtcdFrontend { wire, buffers, addresses, is_secure: false, certified: None }
    }

    /// Returns the bytes of input and of output that the connection's calls hold.
    pub fn held_bytes(&self) -> (usize, usize) {
        (self.buffers.input.get(), self.buffers.output.get())
    }

    /// Encodes the error for a connection that is rejected before its first request, whose `first`
    /// bytes may have arrived.
    pub fn rejection(first: &[u8], code: ErrorCode, reason: &str) -> Vec<u8> {
        let is_busy = code == ErrorCode::Busy;
        let status =
            if is_busy { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::BAD_REQUEST };
        wire::rejection(first, status, reason)
    }

    /// Alternates between the wire and the calls, until both are idle or the time is up.
    fn exchange(
        &mut self,
        (session, shared): (&mut Session, &mut Shared),
        client: &mut ClientState,
        turn: &mut Turn<'_>,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Served {
        let end = clock::monotonic().after(SERVE_MAX);
        let (mut consumed, mut requests, mut is_over) = (0, Vec::new(), false);
        // While the core has no capacity for a call, the connection takes no further requests.
        let mut takes_input = !session.resume();
        loop {
            takes_input &= !session.has_unstarted(turn.node);
            let offered = if takes_input && !is_over { &input[consumed..] } else { &[] };
            let polled = self.wire.poll(offered, shared.is_draining, &mut requests, out);
            consumed += polled.consumed;
            if polled.is_closed {
                return Served { consumed: input.len(), pause: Pause::Close };
            }
            // A request that is answered at once needs another poll for its response.
            let has_opened = !requests.is_empty();
            for (head, stream) in requests.drain(..) {
                session.open(head, stream, turn, shared);
            }
            let left = input.len() - consumed;
            let is_idle = !session.has_work(turn.node)
                && (left == 0 || session.is_backlogged() || takes_input && polled.consumed == 0);
            if !has_opened && (is_over || is_idle) {
                let pause = match left {
                    _ if session.is_backlogged() => Pause::Backlog,
                    1.. if is_over => Pause::Output,
                    // HTTP/1.1 requests that follow an unanswered one.
                    _ if left >= HEAD_BYTES_MAX.into() => Pause::Replies,
                    _ => Pause::NeedMore { at_least: left + 1 },
                };
                return Served { consumed, pause };
            }
            session.advance(client, turn, shared, end);
            takes_input = !session.is_backlogged();
            is_over = clock::monotonic() > end || out.len() > turn.outbox_end;
        }
    }
}

impl Protocol for EtcdFrontend {
    #[inline(never)]
    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut Turn<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served {
        let held = self.buffers.input.get();
        self.buffers.input_max.set(turn.server.buffers.inbox_bytes_max(client, held));
        Service::with(turn, |service, turn| {
            let endpoint = || Endpoint {
                local: self.addresses[1].clone(),
                is_secure: self.is_secure,
                certified: self.certified.clone(),
            };
            let session = service.session(client.id, &self.buffers, endpoint);
            let served = self.exchange(session, client, turn, input, out);
            service.reschedule(client.id, turn.node);
            served
        })
    }

    fn complete(
        &mut self,
        _: u32,
        _: &Response<'_>,
        _: Option<&Item>,
        _: LogIndex,
        _: &mut Replies<'_>,
    ) {
        unreachable!("the core replies to the service")
    }

    /// A closed connection cancels its calls.
    fn is_settled(&self) -> bool {
        true
    }

    /// The service wakes the connection.
    fn may_resume(&self) -> bool {
        false
    }

    /// The output may end within a frame or a response, so no error can follow it.
    fn encode_fatal(&self, _: &Response<'_>, _: &mut Vec<u8>) {}
}
