//! The client protocols. A frontend only decodes requests and encodes replies: `request` executes
//! them. [`binary`] replies in completion order, [`text`], [`resp`] and [`memcached`] in request
//! order. [`etcd`] and [`consul`] are [services](crate::service), because their connections share
//! state. [`dns`] is a service whose sockets have their own thread.

mod binary;
pub mod consul;
mod detect;
pub mod dns;
pub mod etcd;
pub mod inline;
pub mod memcached;
mod piped;
mod reply_queue;
mod resp;
mod text;

use std::cell::RefCell;
use std::net::SocketAddr;

use kvorum_commands::{Mode, Push};
use kvorum_core::{Node, Output, Reply};
use kvorum_protocol::resp::Version;
use kvorum_protocol::{ErrorCode, KeyChange, LogIndex, Response};
use kvorum_state::store::Item;
use mio::net::TcpStream;

use crate::listener::addresses_of;
use crate::output::{Fanout, Frames, Replies};
use crate::request::{ClientState, Served, ServerContext, TurnContext};
use crate::service::{Client, Endpoint, Host, Service, ServiceHandle};
use crate::shards::Routing;
use binary::BinaryFrontend;
use memcached::{MemcachedFrontend, MemcachedPort};
use resp::RespFrontend;
use text::TextFrontend;

const NO_INPUT_MEMORY: &str = "the memory limit for incomplete requests is reached; nothing was \
    applied; retry later, raise --memory-per-user-max or --memory-per-address-max, or give the \
    container more memory above --memory-max";

/// Capacity that the shared buffer for key lists retains.
const KEPT_LIST_BYTES: usize = 1 << 20;

/// The protocol of a connection, with its state.
#[derive(Debug)]
pub enum Frontend {
    /// The protocol is not detected yet. `pinged` means that only a `PING\r\n` has arrived.
    /// `mode` applies if the protocol is RESP. `lines` is set while plain lines are collected.
    Undetected {
        pinged: bool,
        mode: Mode,
        lines: Option<Box<piped::Lines>>,
    },
    Binary(BinaryFrontend),
    Text(TextFrontend),
    Resp(Box<RespFrontend>),
    Memcached(Box<MemcachedFrontend>),
    Service(Box<ServiceFrontend>),
    /// The connection is abandoned, and gets no more replies.
    Abandoned,
}

/// Evaluates `$call` with the protocol's state as `$it`, or `$otherwise` if there is no protocol.
/// Unlike a trait object, this lets the compiler inline the request path.
macro_rules! dispatch {
    ($frontend:expr, $it:ident => $call:expr, $otherwise:expr) => {
        match $frontend {
            Frontend::Binary($it) => $call,
            Frontend::Text($it) => $call,
            Frontend::Resp($it) => $call,
            Frontend::Memcached($it) => $call,
            Frontend::Service($it) => $call,
            Frontend::Undetected { .. } | Frontend::Abandoned => $otherwise,
        }
    };
}

/// The interface between a connection and its protocol. The defaults suit a protocol without
/// watches, pub/sub and client-side caching.
pub trait Protocol {
    /// Serves the requests in `input`, appending replies to `out`.
    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served;

    /// Completes the request that waits under `tag`. The response comes from the state at `applied`
    /// or earlier, and `item` may hold a GET's value.
    fn complete(
        &mut self,
        tag: u32,
        response: &Response<'_>,
        item: Option<&Item>,
        applied: LogIndex,
        out: &mut Replies<'_>,
    );

    /// Completes requests whose answers [are copied](kvorum_core::Answer::is_copied) in `output`.
    fn complete_all(
        &mut self,
        (replies, output): (&[Reply], &Output),
        node: &Node,
        out: &mut Replies<'_>,
    ) {
        let (members, applied) = (node.members(), node.applied());
        for Reply { to, answer } in replies {
            self.complete(to.tag, &output.response(answer, members), None, applied, out);
            if self.has_failed() {
                return;
            }
        }
    }

    /// Returns the RESP version if the reply under `tag` is the next output, and may be sent in
    /// parts. It is then completed with an empty reply.
    fn accepts_parts(&self, _tag: u32) -> Option<Version> {
        None
    }

    /// Whether every request is answered.
    fn is_settled(&self) -> bool;

    /// Whether a request has failed in a way that only closing the connection can report.
    fn has_failed(&self) -> bool {
        false
    }

    /// Encodes an error that concerns the whole connection, which then closes.
    fn encode_fatal(&self, error: &Response<'_>, out: &mut Vec<u8>);

    /// Encodes the error, if any, for a request that is too large for an unauthenticated client.
    fn encode_unauthenticated(&self, _out: &mut Vec<u8>) {}

    /// Refuses the incomplete request in `input`, for which there is no memory, and prepares to
    /// discard it. Returns false if only closing the connection can end it.
    fn abandon_request(&mut self, _input: &[u8], _out: &mut Vec<u8>) -> bool {
        false
    }

    /// Whether enough replies have arrived to end a pause for them.
    fn may_resume(&self) -> bool {
        self.is_settled()
    }

    /// Whether a command that has waited for the earlier replies must run now.
    fn has_due_command(&self) -> bool {
        false
    }

    /// Replies to the [due commands](Protocol::has_due_command) of a connection that is closing.
    fn end_due_commands(
        &mut self,
        _: &mut ClientState,
        _: &mut TurnContext<'_>,
        _out: &mut Vec<u8>,
    ) {
    }

    /// Whether to delay `unsent_bytes` of replies until the next one.
    fn delays_output(&self, _unsent_bytes: usize) -> bool {
        false
    }

    /// Whether a reply is pending that waits only for the log or a quorum, and the client awaits it
    /// together with the earlier ones.
    fn expects_reply_soon(&self) -> bool {
        false
    }

    /// Returns the database and the key to prefetch if `input` begins with a GET.
    fn key_of_get<'a>(&self, _input: &'a [u8], _: &'a mut ServerContext) -> Option<(u8, &'a [u8])> {
        None
    }

    /// Encodes a further response to the watch under `tag`. Returns whether the connection must
    /// close after it.
    fn encode_watch_event(&self, _tag: u32, _event: &Response<'_>, _out: &mut Vec<u8>) -> bool {
        unreachable!("the protocol has no watches")
    }

    /// Encodes the event for a collection that was written, whose type is the value of `change`.
    fn encode_collection_change(&self, _tag: u32, _change: &KeyChange<'_>, _out: &mut Vec<u8>) {
        unreachable!("the protocol has no watches")
    }

    /// Encodes a pub/sub message or an invalidation.
    fn push(&mut self, _push: &Push<'_>, _out: &mut Vec<u8>) {}

    /// Returns a pub/sub message in an encoding that several subscribers share.
    fn shared_push<'f>(&self, _push: &Push<'_>, _: &'f mut Fanout<'_>) -> Option<&'f Frames> {
        None
    }

    /// Encodes the notice that this node has lost contact with its cluster. `closes` is whether
    /// the connection closes for that reason.
    fn notify_of_isolation(&mut self, _closes: bool, _out: &mut Vec<u8>) {}

    /// Returns the modes that the client has switched on.
    fn modes(&self) -> Modes {
        Modes::default()
    }
}

/// The modes of a connection that matter outside its protocol.
#[derive(Clone, Copy, Debug, Default)]
pub struct Modes {
    /// The client has pub/sub subscriptions.
    pub is_subscribed: bool,
    /// The client caches values, and expects invalidations.
    pub is_tracking: bool,
    /// The client receives the output of `MONITOR`.
    pub is_monitor: bool,
    /// The client accepts stale reads from this node.
    pub is_read_only: bool,
}

impl Protocol for Frontend {
    #[inline]
    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served {
        dispatch!(self, it => it.serve(client, turn, input, out), unreachable!("no protocol"))
    }

    #[inline]
    fn complete(
        &mut self,
        tag: u32,
        response: &Response<'_>,
        item: Option<&Item>,
        applied: LogIndex,
        out: &mut Replies<'_>,
    ) {
        dispatch!(self, it => it.complete(tag, response, item, applied, out), ());
    }

    #[inline]
    fn complete_all(&mut self, replies: (&[Reply], &Output), node: &Node, out: &mut Replies<'_>) {
        dispatch!(self, it => it.complete_all(replies, node, out), ());
    }

    fn accepts_parts(&self, tag: u32) -> Option<Version> {
        dispatch!(self, it => it.accepts_parts(tag), None)
    }

    #[inline]
    fn is_settled(&self) -> bool {
        dispatch!(self, it => it.is_settled(), true)
    }

    #[inline]
    fn has_failed(&self) -> bool {
        dispatch!(self, it => it.has_failed(), false)
    }

    fn encode_fatal(&self, error: &Response<'_>, out: &mut Vec<u8>) {
        dispatch!(self, it => it.encode_fatal(error, out), ());
    }

    fn encode_unauthenticated(&self, out: &mut Vec<u8>) {
        dispatch!(self, it => it.encode_unauthenticated(out), ());
    }

    fn abandon_request(&mut self, input: &[u8], out: &mut Vec<u8>) -> bool {
        dispatch!(self, it => it.abandon_request(input, out), false)
    }

    #[inline]
    fn may_resume(&self) -> bool {
        dispatch!(self, it => it.may_resume(), true)
    }

    fn has_due_command(&self) -> bool {
        dispatch!(self, it => it.has_due_command(), false)
    }

    fn end_due_commands(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        out: &mut Vec<u8>,
    ) {
        dispatch!(self, it => it.end_due_commands(client, turn, out), ())
    }

    #[inline]
    fn delays_output(&self, unsent_bytes: usize) -> bool {
        dispatch!(self, it => it.delays_output(unsent_bytes), false)
    }

    #[inline]
    fn expects_reply_soon(&self) -> bool {
        dispatch!(self, it => it.expects_reply_soon(), false)
    }

    #[inline]
    fn key_of_get<'a>(
        &self,
        input: &'a [u8],
        server: &'a mut ServerContext,
    ) -> Option<(u8, &'a [u8])> {
        dispatch!(self, it => it.key_of_get(input, server), None)
    }

    fn encode_watch_event(&self, tag: u32, event: &Response<'_>, out: &mut Vec<u8>) -> bool {
        dispatch!(self, it => it.encode_watch_event(tag, event, out), false)
    }

    fn encode_collection_change(&self, tag: u32, change: &KeyChange<'_>, out: &mut Vec<u8>) {
        dispatch!(self, it => it.encode_collection_change(tag, change, out), ());
    }

    fn push(&mut self, push: &Push<'_>, out: &mut Vec<u8>) {
        dispatch!(self, it => it.push(push, out), ());
    }

    fn shared_push<'f>(&self, push: &Push<'_>, fanout: &'f mut Fanout<'_>) -> Option<&'f Frames> {
        dispatch!(self, it => it.shared_push(push, fanout), None)
    }

    fn notify_of_isolation(&mut self, closes: bool, out: &mut Vec<u8>) {
        dispatch!(self, it => it.notify_of_isolation(closes, out), ());
    }

    fn modes(&self) -> Modes {
        dispatch!(self, it => it.modes(), Modes::default())
    }
}

impl Frontend {
    /// Returns the frontend of a new connection on `port`.
    pub fn new(port: Port, peer: SocketAddr, socket: &TcpStream) -> Frontend {
        match port {
            Port::Service(handle) | Port::LocalService(handle) => {
                let addresses = addresses_of(socket, peer);
                let endpoint =
                    Endpoint { addresses, is_secure: false, certified: None, has_hung_up: false };
                Frontend::Service(Box::new(ServiceFrontend { handle, endpoint, has_begun: false }))
            }
            Port::Memcached(port) => Frontend::Memcached(Box::new(MemcachedFrontend::new(
                port,
                addresses_of(socket, peer),
            ))),
            Port::Main | Port::Local => {
                Frontend::Undetected { pinged: false, mode: Mode::Standalone, lines: None }
            }
            Port::MainInClusterMode => {
                Frontend::Undetected { pinged: false, mode: Mode::Cluster, lines: None }
            }
            Port::Resp(mode) => Frontend::Resp(Box::new(RespFrontend::new(mode, peer, socket))),
        }
    }

    /// Returns how a new connection of this protocol finds the group for a key.
    pub fn routing(&self) -> Routing {
        match self {
            Frontend::Binary(_) => Routing::Binary,
            Frontend::Text(_) | Frontend::Memcached(_) => Routing::Text,
            Frontend::Resp(resp) if resp.state().mode() == Mode::Cluster => Routing::Cluster,
            _ => Routing::Resp,
        }
    }

    /// Whether the protocol depends on input that has not arrived yet.
    #[inline]
    pub fn is_undetected(&self) -> bool {
        matches!(self, Frontend::Undetected { .. })
    }

    /// Whether the detection of the protocol also advances without input.
    #[inline]
    pub fn is_collecting(&self) -> bool {
        matches!(self, Frontend::Undetected { lines: Some(_), .. })
    }

    /// Formats the error for a connection that is rejected before its first request, whose `first`
    /// bytes may have arrived.
    pub fn rejection(&self, first: &[u8], code: ErrorCode, reason: &str) -> Vec<u8> {
        if let Some(service) = self.service() {
            return service.borrow().rejection(first, code, reason);
        }
        if let Frontend::Memcached(_) = self {
            return memcached::rejection(first, code, reason);
        }
        let is_resp = self.resp().is_some() || detect::looks_like_resp(first);
        detect::rejection(is_resp, code, reason).into()
    }

    /// Returns the service of the connection's port, whose requests also advance without input.
    #[inline]
    pub fn service(&self) -> Option<&RefCell<dyn Service>> {
        if let Frontend::Service(it) = self { Some(&it.handle.service) } else { None }
    }

    /// Takes the pushes that were held back until the end of this round of replies.
    #[inline]
    pub fn take_held(&mut self) -> Option<Vec<u8>> {
        if let Frontend::Resp(resp) = self { resp.take_held() } else { None }
    }

    /// Returns the remote and the local address, if `CLIENT LIST` shows the connection.
    pub fn addresses(&self) -> Option<[&str; 2]> {
        match self {
            Frontend::Resp(resp) => Some([resp.peer_address(), resp.local_address()]),
            Frontend::Memcached(it) => Some(it.addresses.each_ref().map(String::as_str)),
            Frontend::Service(it) => Some(it.endpoint.addresses.each_ref().map(String::as_str)),
            _ => None,
        }
    }

    /// Returns the RESP state, for `CLIENT LIST`.
    pub fn resp(&self) -> Option<&RespFrontend> {
        match self {
            Frontend::Resp(resp) => Some(resp),
            _ => None,
        }
    }
}

/// The kind of a client port.
#[derive(Clone, Debug)]
pub enum Port {
    /// `--listen`, where the first bytes select the protocol.
    Main,
    /// `--listen` if `--cluster-listen` has the same address.
    MainInClusterMode,
    /// `--resp-listen`, `--cluster-listen` or `--sentinel-listen`.
    Resp(Mode),
    /// `--memcached-listen`.
    Memcached(MemcachedPort),
    /// `--unix-socket` and the console. Like `Main`, but never with TLS.
    Local,
    /// The port of a service, such as `--etcd-listen`.
    Service(ServiceHandle),
    /// The console's connections to a service that also has a port. They never use TLS.
    LocalService(ServiceHandle),
}

impl Port {
    /// Whether its connections do not cross a network.
    pub fn is_local(&self) -> bool {
        matches!(self, Port::Local | Port::LocalService(_))
    }

    /// Like [`Frontend::rejection`], for a socket that does not become a connection.
    pub fn rejection(self, first: &[u8], code: ErrorCode, reason: &str) -> Vec<u8> {
        if let Port::Service(handle) | Port::LocalService(handle) = self {
            return handle.service.borrow().rejection(first, code, reason);
        }
        if let Port::Memcached(_) = self {
            return memcached::rejection(first, code, reason);
        }
        let is_resp =
            matches!(self, Port::Resp(_)) && first.is_empty() || detect::looks_like_resp(first);
        detect::rejection(is_resp, code, reason).into()
    }
}

/// A connection whose protocol state is in a service.
#[derive(Debug)]
pub struct ServiceFrontend {
    pub handle: ServiceHandle,
    pub endpoint: Endpoint,
    /// Whether the service has served it.
    pub has_begun: bool,
}

impl Protocol for ServiceFrontend {
    #[inline(never)]
    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served {
        self.has_begun = true;
        let mut host = Host::new(turn.reborrow(), self.handle.number);
        let mut client = Client::new(client, &self.endpoint);
        self.handle.service.borrow_mut().serve(&mut host, &mut client, input, out)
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
