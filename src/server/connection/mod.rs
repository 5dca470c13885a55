//! One client connection: its socket, buffers and protocol. The submodules handle TLS (`handshake`),
//! input (`receiving`), output and closing (`sending`), pushes (`push`), stalled clients
//! (`backpressure`) and authentication (`users`).

mod auth;
mod backpressure;
pub mod detect_protocol;
mod handshake;
pub mod input_queue;
pub mod outbox;
pub mod pipe;
mod push;
pub mod quotas;
mod receiving;
pub mod replies;
pub mod reply_queue;
mod sending;
pub mod tls;

use std::time::Duration;

use kvorum_protocol::binary::{self, PREFACE};
use kvorum_protocol::{ErrorCode, LogIndex, Response};
use mio::net::TcpStream;

use crate::core::Instant;
use crate::core::state::store::Item;
use crate::server::connection::detect_protocol::{Opening, opening};
use crate::server::connection::input_queue::InputQueue;
use crate::server::connection::outbox::{Outbox, OutboxPool};
use crate::server::connection::tls::HANDSHAKE_MAX;
use crate::server::frontends::binary::BinaryFrontend;
use crate::server::frontends::resp::RespFrontend;
use crate::server::frontends::text::TextFrontend;
use crate::server::request::execute::ClientState;
use crate::server::request::turn::{Pause, Served, Turn};
use crate::tls::{SESSION_BYTES, Stream};
use handshake::TlsState;
use receiving::Filled;

/// Capacity that an inbox may keep beyond twice its length.
const INBOX_SLACK_BYTES: usize = 16 << 10;

/// Longer replies are sent at once, while they are in the cache.
const DEFERRED_BYTES_MAX: usize = 16 << 10;

/// The timeout for an incomplete request, plus one second per `UNFINISHED_BYTES_PER_SECOND` received.
/// A client that trickles bytes must not hold a connection forever.
const UNFINISHED_MAX: Duration = Duration::from_secs(60);
const UNFINISHED_BYTES_PER_SECOND: usize = 16 << 10;

/// How long a closed connection waits for its client to close, too.
const LINGER_MAX: Duration = Duration::from_secs(2);

/// The detected protocol.
#[derive(Debug)]
enum Protocol {
    /// Not yet known. `pinged` means that only a `PING\r\n` has arrived.
    Unknown {
        pinged: bool,
    },
    Binary(BinaryFrontend),
    Text(TextFrontend),
    Resp(Box<RespFrontend>),
    /// The connection is abandoned, and its final error is queued.
    Abandoned,
}

/// The closing state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CloseState {
    /// It is served.
    Open,
    /// It takes no more requests, and closes once its pending replies are sent.
    AfterReplies,
    /// The write side is shut down. It waits for the client to close, because unread input would
    /// make the kernel reset the connection and discard the last replies.
    Lingering,
}

/// The reactor's next step for a connection after serving it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Wait for its socket, or for an answer of the core.
    Wait,
    /// Like `Wait`, but also [check](Connection::check_stall) periodically whether the client has stalled.
    AwaitClient,
    /// [Deliver](Connection::deliver) its replies in this turn, together with those of others.
    Deliver,
    /// Serve it again next turn, it has more.
    Again,
    /// Serve it again when the log has capacity.
    AwaitBacklog,
    /// Close it.
    Drop,
}

/// A client connection.
#[derive(Debug)]
pub struct Connection {
    stream: Stream<TcpStream>,
    tls_state: TlsState,
    protocol: Protocol,
    client: ClientState,
    /// Unconsumed input: an incomplete request, or requests that wait for a pause to end.
    inbox: Vec<u8>,
    /// Input after `inbox`, buffered while the client does not read.
    pending_input: InputQueue,
    outbox: Outbox,
    /// Bytes received and sent that the server has not counted yet.
    traffic_bytes: (usize, usize),
    /// The socket may have input. Set by a readiness event, cleared when a read drains it.
    readable: bool,
    /// The kernel has announced the end of input: no shortcut may skip the read that sees it.
    end_announced: bool,
    /// The socket takes output.
    writable: bool,
    /// The client has sent its last byte.
    input_ended: bool,
    pause: Pause,
    /// It is in the reactor's list of those that wait for the log.
    awaits_backlog: bool,
    close_state: CloseState,
    /// When an unfinished request, or the wait for the client's end, began.
    pub unfinished_since: Option<Instant>,
    /// The number of stall checks since the client last made progress.
    stall_checks: u8,
    /// It is paused because a total output limit or a memory quota is exceeded.
    awaits_capacity: bool,
    /// Whether it is in the reactor's queue.
    pub queued: bool,
    /// Whether it is in the reactor's list of those with fresh replies.
    pub dirty: bool,
    /// Whether its watches are paused until the client reads.
    pub has_paused_watches: bool,
    /// Bytes of buffers that the reactor has counted for it.
    pub counted_bytes: usize,
    /// Unread bytes that the reactor has counted for it.
    pub counted_unread_bytes: usize,
    /// The reason for rejecting it, if any. The error is sent once the first bytes, or their
    /// absence, determine its format.
    pub rejection: Option<&'static str>,
    /// Whether it was rejected on arrival, and so does not count toward the connection limit.
    pub is_surplus: bool,
}

impl Connection {
    /// A connection that has sent nothing yet.
    pub fn new(stream: TcpStream, client: ClientState) -> Connection {
        Connection {
            stream: Stream::new(stream, None),
            tls_state: TlsState::Unknown,
            protocol: Protocol::Unknown { pinged: false },
            client,
            inbox: Vec::new(),
            pending_input: InputQueue::default(),
            outbox: Outbox::default(),
            traffic_bytes: (0, 0),
            readable: false,
            end_announced: false,
            writable: true,
            input_ended: false,
            pause: Pause::NeedMore { at_least: 1 },
            awaits_backlog: false,
            close_state: CloseState::Open,
            unfinished_since: None,
            stall_checks: 0,
            awaits_capacity: false,
            queued: false,
            dirty: false,
            has_paused_watches: false,
            counted_bytes: 0,
            counted_unread_bytes: 0,
            rejection: None,
            is_surplus: false,
        }
    }

    /// Creates a connection on the RESP-only port.
    pub fn of_resp(stream: TcpStream, client: ClientState) -> Connection {
        let resp = RespFrontend::new(client.peer, stream.local_addr().ok());
        let protocol = Protocol::Resp(Box::new(resp));
        Connection { protocol, ..Connection::new(stream, client) }
    }

    /// Returns the connection id.
    #[inline]
    pub fn id(&self) -> u64 {
        self.client.id
    }

    /// Returns the protocol-independent state.
    pub fn client(&self) -> &ClientState {
        &self.client
    }

    /// Whether an incomplete request, a handshake or the close has timed out. A large request gets
    /// proportionally more time.
    pub fn has_timed_out(&self, now: Instant) -> bool {
        let Some(since) = self.unfinished_since else { return false };
        let timeout = match self.close_state {
            CloseState::Open if self.tls_state == TlsState::Handshake => HANDSHAKE_MAX,
            CloseState::Open => {
                let large =
                    Duration::from_secs((self.inbox.len() / UNFINISHED_BYTES_PER_SECOND) as u64);
                UNFINISHED_MAX + large
            }
            CloseState::AfterReplies | CloseState::Lingering => LINGER_MAX,
        };
        now.since(since) > timeout
    }

    /// The socket, for registering it.
    pub fn source(&mut self) -> &mut TcpStream {
        self.stream.socket_mut()
    }

    /// Records a readiness event.
    pub fn on_event(&mut self, readable: bool, ended: bool, writable: bool) {
        self.readable |= readable;
        self.end_announced |= ended;
        self.writable |= writable;
    }

    /// Bytes received and sent since the last call.
    pub fn take_traffic(&mut self) -> (usize, usize) {
        std::mem::take(&mut self.traffic_bytes)
    }

    /// Bytes of memory that its buffers take.
    pub fn buffer_bytes(&self) -> usize {
        let session = self.stream.session();
        let session_bytes = session.map_or(0, |session| SESSION_BYTES + session.unsent_bytes());
        self.inbox.capacity() + self.pending_input.len() + self.outbox.capacity() + session_bytes
    }

    /// Reads once, serves the buffered requests, and sends their replies.
    ///
    /// `read_buffer` is the read buffer of all connections: input is parsed in place, and the connection
    /// keeps only the unconsumed rest. `ahead` is the input that was [read
    /// ahead](Connection::read_ahead).
    pub fn serve(
        &mut self,
        turn: &mut Turn<'_>,
        mut ahead: &[u8],
        read_buffer: &mut [u8],
        pool: &mut OutboxPool,
    ) -> Next {
        if self.pause == Pause::Abort {
            return Next::Drop;
        }
        if !self.awaits_request() {
            self.defer_input(std::mem::take(&mut ahead));
        }
        if let Some(next) = self.send(pool) {
            return next;
        }
        if self.close_state != CloseState::Open {
            return self.finish(turn.now.monotonic, read_buffer);
        }
        if self.tls_state == TlsState::Handshake
            && let Some(next) = self.continue_handshake(turn, read_buffer)
        {
            return next;
        }
        if let Some(why) = self.rejection {
            return self.refuse(why, turn, read_buffer, pool);
        }
        if self.awaits_backlog {
            return Next::Wait;
        }
        if self.must_read_first(turn.server) {
            return self.buffer_input(turn, read_buffer);
        }
        let inbox_bytes_max = turn.server.inbox_bytes_max(&self.client, self.inbox.capacity());
        let filled = match ahead {
            [] => self.fill(read_buffer, inbox_bytes_max),
            input => Ok(Filled::Shared(input)),
        };
        match filled {
            Err(_) => return Next::Drop,
            Ok(Filled::Nothing) => {}
            Ok(Filled::Shared(input)) => {
                let served = self.dispatch(turn, input, pool);
                self.note_progress(served.consumed);
                self.inbox.clear();
                self.inbox.extend_from_slice(&input[served.consumed..]);
                self.shrink_inbox();
                self.pause = served.pause;
            }
            Ok(Filled::Inbox) => {
                let mut input = std::mem::take(&mut self.inbox);
                let served = self.dispatch(turn, &input, pool);
                self.note_progress(served.consumed);
                input.drain(..served.consumed);
                self.inbox = input;
                self.shrink_inbox();
                self.pause = served.pause;
            }
        }
        if self.client.access.needs_login() {
            self.limit_unauthenticated_input(pool);
        }
        self.after_serving(turn, pool)
    }

    fn shrink_inbox(&mut self) {
        let length = self.inbox.len();
        if length == 0 || self.inbox.capacity() > 2 * length + INBOX_SLACK_BYTES {
            self.inbox.shrink_to_fit();
        }
    }

    /// Hands input to the protocol that its first bytes have chosen.
    fn dispatch(&mut self, turn: &mut Turn<'_>, input: &[u8], pool: &mut OutboxPool) -> Served {
        if self.tls_state == TlsState::Unknown
            && let Some(served) = self.detect_tls(turn, input, pool)
        {
            return served;
        }
        let mut skipped = 0;
        while let Protocol::Unknown { pinged } = self.protocol {
            match self.choose_protocol(turn, &input[skipped..], pinged, pool) {
                Ok(length) => skipped += length,
                Err(pause) => return Served { consumed: skipped, pause },
            }
        }
        let input = &input[skipped..];
        self.outbox.buffer(pool);
        turn.outbox_end = self.outbox.end(self.outbox_bytes_max());
        turn.server.serve_at(self.stream.socket());
        turn.server.observers.begin(turn.now.monotonic);
        let out =
            &mut self.outbox.replies(pool, self.stream.plain_socket().filter(|_| self.writable));
        let client = &mut self.client;
        let mut served = match &mut self.protocol {
            Protocol::Unknown { .. } => unreachable!("chosen above"),
            Protocol::Abandoned => unreachable!("it takes no more requests"),
            Protocol::Binary(binary) => binary.serve(client, turn, input, out),
            Protocol::Text(text) => text.serve(client, turn, input, out),
            Protocol::Resp(resp) => resp.serve(client, turn, input, out),
        };
        served.consumed += skipped;
        self.traffic_bytes.1 += out.sent_bytes();
        served
    }

    /// Detects the protocol. Returns the bytes consumed.
    fn choose_protocol(
        &mut self,
        turn: &mut Turn<'_>,
        input: &[u8],
        pinged: bool,
        pool: &mut OutboxPool,
    ) -> Result<usize, Pause> {
        if input.is_empty() {
            return Err(Pause::NeedMore { at_least: 1 });
        }
        match opening(input, pinged, &turn.server.limits()) {
            Opening::Unclear => return Err(Pause::NeedMore { at_least: input.len() + 1 }),
            Opening::Ping => {
                turn.server.requests_total += 1;
                self.outbox.buffer(pool).extend_from_slice(b"+PONG\r\n");
                self.protocol = Protocol::Unknown { pinged: true };
                return Ok(b"PING\r\n".len());
            }
            Opening::Binary => return self.greet(input, pool),
            Opening::Text => self.protocol = Protocol::Text(TextFrontend::new()),
            Opening::Resp => {
                let resp =
                    RespFrontend::new(self.client.peer, self.stream.socket().local_addr().ok());
                self.protocol = Protocol::Resp(Box::new(resp));
            }
        }
        Ok(0)
    }

    /// Answers the preface of the binary protocol, which `input` begins with.
    fn greet(&mut self, input: &[u8], pool: &mut OutboxPool) -> Result<usize, Pause> {
        let preface = binary::decode_preface(input);
        if !matches!(preface, Ok(None)) {
            self.outbox.buffer(pool).extend_from_slice(&PREFACE);
        }
        match preface {
            Ok(Some(length)) => {
                self.protocol = Protocol::Binary(BinaryFrontend::default());
                Ok(length)
            }
            Ok(None) => Err(Pause::NeedMore { at_least: PREFACE.len() }),
            Err(_) => Err(Pause::Close),
        }
    }

    /// Decides what happens next, after input was served or answers have come.
    fn after_serving(&mut self, turn: &Turn<'_>, pool: &mut OutboxPool) -> Next {
        let now = turn.now.monotonic;
        self.client.served_at = now;
        let waits_for_input =
            matches!(self.pause, Pause::NeedMore { .. }) && self.pending_input.is_empty();
        match self.pause {
            Pause::Abort => return Next::Drop,
            Pause::Close => self.close_state = CloseState::AfterReplies,
            _ if waits_for_input && self.input_ended => self.close_state = CloseState::AfterReplies,
            _ => {}
        }
        // A partial request at end of input needs no timeout, which would cut off pending replies.
        let unfinished =
            waits_for_input && self.close_state == CloseState::Open && !self.inbox.is_empty();
        self.unfinished_since = unfinished.then(|| self.unfinished_since.unwrap_or(now));
        let is_drained = waits_for_input && !self.readable && self.close_state == CloseState::Open;
        if is_drained && self.resp().is_some_and(|resp| resp.holds_back(self.outbox.len())) {
            return Next::Wait;
        }
        if is_drained && (1..DEFERRED_BYTES_MAX).contains(&self.outbox.len()) {
            return Next::Deliver;
        }
        if let Some(next) = self.send(pool) {
            return next;
        }
        if self.close_state != CloseState::Open {
            return Next::Again;
        }
        let resumes = match self.pause {
            Pause::NeedMore { .. } => self.readable || !self.pending_input.is_empty(),
            // The next `serve` handles a client that does not read.
            Pause::Output | Pause::ScriptBudget => true,
            Pause::Replies => self.may_resume(),
            Pause::Backlog => {
                self.awaits_backlog = true;
                return Next::AwaitBacklog;
            }
            Pause::Password | Pause::Close | Pause::Abort => false,
        };
        if resumes { Next::Again } else { self.idle_step() }
    }

    /// Restarts the incomplete-request timeout if input was consumed.
    fn note_progress(&mut self, consumed: usize) {
        if consumed > 0 {
            self.unfinished_since = None;
        }
    }

    fn may_resume(&self) -> bool {
        if self.client.awaits_large_replies() {
            return false;
        }
        match &self.protocol {
            Protocol::Unknown { .. } | Protocol::Abandoned => true,
            Protocol::Binary(binary) => binary.may_resume(),
            Protocol::Text(text) => text.is_settled(),
            Protocol::Resp(resp) => resp.is_settled(),
        }
    }

    fn is_settled(&self) -> bool {
        match &self.protocol {
            Protocol::Unknown { .. } | Protocol::Abandoned => true,
            Protocol::Binary(binary) => binary.is_settled(),
            Protocol::Text(text) => text.is_settled(),
            Protocol::Resp(resp) => resp.is_settled(),
        }
    }

    /// Completes a waiting request. The response comes from the state at `applied` or earlier, and
    /// `item` may hold a GET's value.
    #[inline]
    pub fn complete(
        &mut self,
        tag: u32,
        response: &Response<'_>,
        item: Option<&Item>,
        applied: LogIndex,
        pool: &mut OutboxPool,
    ) {
        let out =
            &mut self.outbox.replies(pool, self.stream.plain_socket().filter(|_| self.writable));
        match &mut self.protocol {
            Protocol::Unknown { .. } => unreachable!("it has sent a request"),
            Protocol::Abandoned => return,
            Protocol::Binary(binary) => binary.complete(tag, response, item, applied, out),
            Protocol::Text(text) => text.complete(tag, response, out),
            Protocol::Resp(resp) => resp.complete(tag, response, item, out),
        }
        self.traffic_bytes.1 += out.sent_bytes();
        if let Response::Error { code: ErrorCode::LeaderChanged, .. } = response {
            // Its last write may be lost, so reads must not wait for that index.
            self.client.last_write = LogIndex(0);
        }
        if self.is_settled() {
            self.client.waiting_bytes = 0;
        }
    }

    /// Allows a backlogged request to be retried.
    pub fn end_backlog(&mut self) {
        self.awaits_backlog = false;
    }

    /// Sends the replies that [`complete`](Connection::complete) has queued.
    pub fn deliver(&mut self, pool: &mut OutboxPool) -> Next {
        if let Some(next) = self.send(pool) {
            return next;
        }
        let resumes = match self.pause {
            Pause::Replies => self.may_resume(),
            _ => self.close_state != CloseState::Open,
        };
        if resumes { Next::Again } else { self.idle_step() }
    }

    /// For CLIENT LIST: the RESP side, if it speaks RESP.
    pub fn resp(&self) -> Option<&RespFrontend> {
        match &self.protocol {
            Protocol::Resp(resp) => Some(resp),
            _ => None,
        }
    }
}
