//! Client connections: sockets, buffers, TLS and limits. Everything that depends on the protocol is
//! in [`frontends`](crate::frontends).
//!
//! [`Connections`] is the table of all connections. [`Connection::serve`] reads from one, passes
//! the input to its frontend, and sends the replies. The other methods of a connection are grouped
//! by topic: `receiving`, `sending`, `hold`, `handshake`, `push` and `backpressure`.

mod backpressure;
mod batch;
mod handshake;
mod hold;
mod push;
mod push_sender;
mod receiving;
mod sending;
mod table;

use std::os::fd::AsRawFd as _;
use std::time::Duration;

use kvorum_commands::SocketFacts;
use kvorum_commands::acl::Refusal;
use kvorum_core::{Instant, Node, Output, Reply};
use kvorum_protocol::binary::{PREFACE, decode_request};
use kvorum_protocol::limits::BYTES_BEFORE_LOGIN_MAX;
use kvorum_protocol::{ErrorCode, Limits, LogIndex, Request, Response};
use kvorum_state::store::Item;
use kvorum_tls::{SESSION_BYTES, Stream};
use mio::net::TcpStream;

use crate::admission::{BufferSizes, HANDSHAKE_MAX};
use crate::auth::{Answer, Users};
use crate::frontends::{Frontend, Port, Protocol as _};
use crate::output::{Outbox, OutboxPool, Replies};
use crate::request::{
    ClientState, ClientView, Freshness, PasswordCheck, Pause, Served, ServerContext, TurnContext,
    is_group_login, refusal_response,
};

pub use batch::{SocketBatch, TRANSFERS_MAX};
pub use hold::Holds;
pub use push_sender::PushSender;
pub use receiving::SHORT_READ_BYTES;
pub use table::Connections;

use backpressure::InputQueue;
use handshake::TlsState;
use receiving::Filled;

/// Capacity that an inbox may keep beyond twice its length.
const INBOX_SLACK_BYTES: usize = 16 << 10;

/// Longer replies are sent at once, while they are in the cache.
const DEFERRED_BYTES_MAX: usize = 16 << 10;

/// Longer output does not fit into the CPU cache, so sending it early saves nothing.
const CACHED_BYTES_MAX: usize = 512 << 10;

/// The timeout for an incomplete request, plus one second per `UNFINISHED_BYTES_PER_SECOND`
/// received. A client that trickles bytes must not hold a connection forever.
const UNFINISHED_MAX: Duration = Duration::from_secs(60);
const UNFINISHED_BYTES_PER_SECOND: usize = 16 << 10;

/// How long a closed connection waits for its client to close, too.
const LINGER_MAX: Duration = Duration::from_secs(2);

/// The closing state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CloseState {
    /// It takes requests.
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
    /// Wait for its socket, or for a reply from the core.
    Wait,
    /// Like `Wait`, but also [check](Connection::check_stall) periodically whether the client has
    /// stalled.
    AwaitClient,
    /// [Deliver](Connection::deliver) its replies in this turn, together with those of others.
    Deliver,
    /// Serve it again in the next turn: it has more work.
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
    frontend: Frontend,
    client: ClientState,
    /// Unconsumed input: an incomplete request, or requests that wait for a pause to end.
    inbox: Vec<u8>,
    /// Input after `inbox`, buffered while the client does not read.
    pending_input: InputQueue,
    outbox: Outbox,
    /// The deadline of its [hold](Holds).
    held_until: Option<Instant>,
    usage: Usage,
    /// The socket may have input. Set by a readiness event, cleared when a read drains it.
    readable: bool,
    /// The number of short reads before the next [read ahead](Connection::read_ahead).
    short_reads_needed: u8,
    /// The kernel has reported a hang-up, so reading must continue until the end of input.
    end_announced: bool,
    /// The socket may accept output.
    writable: bool,
    /// The client has sent its last byte.
    input_ended: bool,
    pause: Pause,
    /// It is in the reactor's backlog, and waits for capacity in the log or the core.
    awaits_backlog: bool,
    close_state: CloseState,
    /// The start of an incomplete request, a handshake, or the wait for the client to close.
    unfinished_since: Option<Instant>,
    /// The number of stall checks since the client last made progress.
    stall_checks: u8,
    /// The approximate time of that progress, while the client is stalled or flow-controlled.
    progress_at: Instant,
    /// It is paused because a total output limit or a memory quota is exceeded.
    awaits_capacity: bool,
    /// Whether it is in the ready queue of [`Connections`].
    is_ready: bool,
    /// Whether [`Connections`] has marked it as having output to flush.
    is_dirty: bool,
    /// Whether its watches are paused until the client reads.
    has_paused_watches: bool,
    /// The reason for rejecting it, if any. The error is sent once the first bytes, or their
    /// absence, determine its format.
    rejection: Option<&'static str>,
    /// Whether it was rejected on arrival, and so does not count toward the connection limit.
    is_surplus: bool,
}

impl Connection {
    /// Creates a connection that was just accepted on `port`. With a `rejection`, it only gets that
    /// error.
    pub fn new(
        stream: TcpStream,
        port: Port,
        mut client: ClientState,
        rejection: Option<&'static str>,
    ) -> Connection {
        let frontend = Frontend::new(port.clone(), client.peer, &stream);
        client.routing = frontend.routing();
        Connection {
            stream: Stream::new(stream, None),
            tls_state: if port.is_local() { TlsState::Settled } else { TlsState::Unknown },
            frontend,
            client,
            inbox: Vec::new(),
            pending_input: InputQueue::default(),
            outbox: Outbox::default(),
            held_until: None,
            usage: Usage::default(),
            readable: false,
            short_reads_needed: 0,
            end_announced: false,
            writable: true,
            input_ended: false,
            pause: Pause::NeedMore { at_least: 1 },
            awaits_backlog: false,
            close_state: CloseState::Open,
            unfinished_since: None,
            stall_checks: 0,
            progress_at: Instant::default(),
            awaits_capacity: false,
            is_ready: false,
            is_dirty: false,
            has_paused_watches: false,
            rejection,
            is_surplus: rejection.is_some(),
        }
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

    /// Returns the protocol's state.
    pub fn frontend(&self) -> &Frontend {
        &self.frontend
    }

    /// Returns the client's address and name.
    pub fn slow_log_names(&self) -> [String; 2] {
        self.frontend.resp().map_or_else(|| self.client.slow_log_names(), |it| it.slow_log_names())
    }

    /// Whether it has output for the next flush.
    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Whether a request, a handshake or the close is incomplete, and so has a timeout.
    pub fn can_time_out(&self) -> bool {
        self.unfinished_since.is_some()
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

    /// Records a readiness event.
    pub fn on_event(&mut self, readable: bool, ended: bool, writable: bool) {
        self.readable |= readable;
        self.end_announced |= ended;
        self.writable |= writable;
        if ended && let Frontend::Service(it) = &mut self.frontend {
            it.endpoint.has_hung_up = true;
        }
    }

    /// Returns the memory of its buffers, in bytes.
    pub fn buffer_bytes(&self) -> usize {
        let session = self.stream.session();
        let session_bytes = session.map_or(0, |session| SESSION_BYTES + session.unsent_bytes());
        self.inbox.capacity() + self.pending_input.len() + self.outbox.capacity() + session_bytes
    }

    /// Reads once, serves the buffered requests, and sends their replies.
    ///
    /// All connections share `read_buffer`: input is parsed in place, and the connection
    /// keeps only the unconsumed rest. `ahead` is the input that was [read
    /// ahead](Connection::read_ahead).
    pub fn serve(
        &mut self,
        turn: &mut TurnContext<'_>,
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
        if self.close_state != CloseState::Open && self.frontend.has_due_command() {
            self.frontend.end_due_commands(&mut self.client, turn, self.outbox.buffer(pool));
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
        if let Some(reason) = self.rejection {
            return self.reject(reason, turn, read_buffer, pool);
        }
        if self.awaits_backlog || self.client.freshness == Freshness::Awaited {
            return Next::Wait;
        }
        if self.must_read_first(turn.server) {
            return self.buffer_input(turn, read_buffer);
        }
        let inbox_bytes_max =
            turn.server.buffers.inbox_bytes_max(self.client.memory_left(), self.inbox.capacity());
        let filled = match ahead {
            [] => self
                .fill(read_buffer, inbox_bytes_max)
                .or_else(|it| self.abandon_request(it, turn, pool)),
            input => Ok(Filled::Shared(input)),
        };
        match filled {
            Err(_) => return Next::Drop,
            Ok(Filled::Nothing)
                if self.frontend.service().is_none() && !self.frontend.is_collecting() => {}
            Ok(Filled::Shared(input)) => {
                let served = self.dispatch(turn, input, pool);
                self.note_progress(served.consumed);
                self.inbox.clear();
                self.inbox.extend_from_slice(&input[served.consumed..]);
                self.shrink_inbox();
                self.pause = served.pause;
            }
            Ok(Filled::Nothing | Filled::Inbox) => {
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

    /// Passes input to the frontend, after detecting TLS and the protocol if they are still
    /// unknown.
    fn dispatch(
        &mut self,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        pool: &mut OutboxPool,
    ) -> Served {
        if self.tls_state == TlsState::Unknown
            && let Some(served) = self.detect_tls(turn, input, pool)
        {
            return served;
        }
        let mut skipped = 0;
        if self.frontend.is_undetected() {
            let (socket, out) = (self.stream.socket(), self.outbox.buffer(pool));
            match self.frontend.detect(&self.client, socket, turn, input, self.input_ended, out) {
                Ok(consumed) => skipped = consumed,
                Err(served) => return served,
            }
            self.client.routing = self.frontend.routing();
        } else if self.frontend.reconsider(&self.client, self.stream.socket(), turn, input) {
            self.client.routing = self.frontend.routing();
        }
        let input = &input[skipped..];
        self.end_hold();
        self.outbox.buffer(pool);
        turn.outbox_end = self.outbox.end(self.outbox_bytes_max());
        turn.server.serve_at(self.stream.socket());
        turn.server.observers.begin(turn.now.monotonic);
        let may_send = self.writable && self.client.round.is_none();
        let out = &mut self.outbox.replies(pool, self.stream.plain_socket().filter(|_| may_send));
        let mut served = self.frontend.serve(&mut self.client, turn, input, out);
        served.consumed += skipped;
        self.usage.sent += out.sent_bytes();
        if let Some(service) = self.frontend.service() {
            self.outbox.push_pieces(service.borrow_mut().take_pieces());
        }
        served
    }

    /// Sends or defers the replies after input was served, and returns the next step.
    fn after_serving(&mut self, turn: &TurnContext<'_>, pool: &mut OutboxPool) -> Next {
        let now = turn.now.monotonic;
        self.client.served_at = now;
        if matches!(self.pause, Pause::NeedMore { .. }) {
            self.client.freshness = Freshness::Unknown;
        }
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
        if is_drained && self.frontend.delays_output(self.outbox.len()) {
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
        !self.client.awaits_replies() && self.frontend.may_resume()
            || self.frontend.has_due_command()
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
        if let Response::Error { code: ErrorCode::LeaderChanged, .. } = response {
            // Its last write may be lost, so reads must not wait for that index.
            self.client.last_write = LogIndex(0);
        }
        self.complete_with(applied, pool, |it, out| it.complete(tag, response, item, applied, out));
    }

    /// Like [`complete`](Connection::complete), for [several](Frontend::complete_all) requests.
    #[inline]
    pub fn complete_all(
        &mut self,
        replies: (&[Reply], &Output),
        node: &Node,
        pool: &mut OutboxPool,
    ) {
        self.complete_with(node.applied(), pool, |it, out| it.complete_all(replies, node, out));
    }

    #[inline(always)]
    fn complete_with(
        &mut self,
        applied: LogIndex,
        pool: &mut OutboxPool,
        encode: impl FnOnce(&mut Frontend, &mut Replies<'_>),
    ) {
        let may_send = self.writable && self.client.round.is_none();
        let out = &mut self.outbox.replies(pool, self.stream.plain_socket().filter(|_| may_send));
        encode(&mut self.frontend, out);
        self.usage.sent += out.sent_bytes();
        if std::mem::take(&mut self.client.awaits_unlogged_write) {
            self.client.last_unlogged_write = applied;
        }
        if self.frontend.is_settled() {
            self.client.on_all_answered();
        }
        if self.frontend.has_failed() {
            self.close_without_replies();
        }
    }

    /// Sends long, complete output while it is in the CPU cache, so that the next connection
    /// reuses its buffer. [`deliver`](Connection::deliver) still follows, and handles any error.
    #[inline]
    pub fn send_if_long(&mut self, pool: &mut OutboxPool) {
        if (DEFERRED_BYTES_MAX..CACHED_BYTES_MAX).contains(&self.outbox.len())
            && self.frontend.is_settled()
        {
            self.send(pool);
        }
    }

    /// Records a write that was submitted for the client while it was blocked.
    pub fn note_write(&mut self, index: LogIndex) {
        self.client.last_write = self.client.last_write.max(index);
    }

    /// Records the index of the client's forwarded write. It replaces an index that the write had
    /// under an earlier leader.
    pub fn note_forwarded_write(&mut self, index: LogIndex) {
        self.client.last_write = index;
        self.client.awaits_unlogged_write = false;
    }

    /// Releases the output and the request that wait for a [round](crate::presence).
    pub fn end_round(&mut self, round: u64) {
        if self.client.round.take_if(|awaited| *awaited == round).is_some() {
            self.end_backlog();
        }
    }

    /// Allows a backlogged request to be retried.
    pub fn end_backlog(&mut self) {
        self.awaits_backlog = false;
    }

    /// Sends the replies that [`complete`](Connection::complete) has queued.
    pub fn deliver(&mut self, pool: &mut OutboxPool) -> Next {
        if let Some(pushes) = self.frontend.take_held() {
            self.append(pool, &[&pushes]);
        }
        if let Some(next) = self.send(pool) {
            return next;
        }
        let resumes = match self.pause {
            Pause::Replies => self.may_resume(),
            _ => self.close_state != CloseState::Open,
        };
        if resumes { Next::Again } else { self.idle_step() }
    }
}

impl Connection {
    /// Closes an unauthenticated connection whose request exceeds `BYTES_BEFORE_LOGIN_MAX`.
    fn limit_unauthenticated_input(&mut self, pool: &mut OutboxPool) {
        let Pause::NeedMore { at_least } = self.pause else { return };
        if at_least.max(self.inbox.len()) <= BYTES_BEFORE_LOGIN_MAX {
            return;
        }
        let out = self.outbox.buffer(pool);
        match self.client.access.login_refusal() {
            Refusal::LoginRequired => self.frontend.encode_unauthenticated(out),
            other => self.frontend.encode_fatal(&refusal_response(&other, &mut String::new()), out),
        }
        self.inbox = Vec::new();
        self.pause = Pause::Close;
    }

    /// Makes the next request take the slow path, on which it is checked.
    pub fn check_requests(&mut self) {
        self.client.access.is_checked = true;
    }

    /// Stores the result of a password job or of a barrier. The connection must then be served
    /// again.
    pub fn wake(&mut self, answer: Answer) {
        if self.client.freshness == Freshness::Awaited {
            self.client.freshness = Freshness::Confirmed;
        } else {
            self.client.password_check = Some(Box::new(PasswordCheck::Answered(answer)));
        }
    }

    /// Confirms a provisional login that precedes the barrier with this number.
    pub fn confirm_login(&mut self, barrier: u64) {
        self.client.access.confirm(barrier);
    }

    /// Updates the permissions after the users have changed. Returns false if the connection must
    /// close. `watches` is whether it has key watches.
    pub fn renew_access(&mut self, users: &Users, watches: bool) -> bool {
        let modes = self.frontend.modes();
        let listens = watches || modes.is_subscribed || modes.is_tracking || modes.is_monitor;
        let renewed = users.renew(&self.client.access, listens);
        let (mut stays_open, was_undecided) = (renewed.is_some(), self.client.access.is_undecided);
        let access = renewed.unwrap_or_else(|| users.anonymous_access());
        self.client.access = users.protect(access, self.client.peer.ip());
        if was_undecided && let Some(name) = self.certified_user(users) {
            // A certificate authenticates only in the handshake, so the client must reconnect.
            stays_open &= users.admit(&name).is_none();
            self.await_certified_user(users);
        }
        // A service checks the users of its requests itself.
        stays_open || self.frontend.service().is_some()
    }
}

/// Whether the first input of a connection is the login of another group.
fn opens_link(first: &[u8], turn: &TurnContext<'_>) -> bool {
    let frame = first.strip_prefix(&PREFACE[..]).map(|rest| decode_request(rest, &Limits::MAX));
    let Some(Ok(Some((frame, _)))) = frame else { return false };
    let Ok(Request::Auth { user, password }) = frame.request else { return false };
    is_group_login(turn, user, password.0)
}

/// One connection's contribution to the server's totals.
#[derive(Debug, Default)]
struct Usage {
    /// Bytes received that are not counted yet.
    pub received: usize,
    /// Bytes sent that are not counted yet.
    pub sent: usize,
    /// The buffer sizes at the last update.
    sizes: BufferSizes,
}

impl Connection {
    /// Returns the size of its buffers at the last [update](Connection::update_totals).
    pub fn counted_bytes(&self) -> usize {
        self.usage.sizes.bytes
    }

    /// Adds its new traffic and the change in its buffer sizes to the server's totals.
    #[inline]
    pub fn update_totals(&mut self, server: &mut ServerContext) {
        let (bytes, unread_bytes) = (self.buffer_bytes(), self.unread_bytes());
        let mut sizes = BufferSizes { bytes, unread_bytes, queued_bytes: 0 };
        match &mut self.frontend {
            Frontend::Resp(resp) => {
                resp.report_errors(&mut server.observers.commands);
                resp.report_large_replies(&mut self.outbox.measured, &mut server.control.slow_log);
                sizes.queued_bytes = resp.count_queued_bytes();
                sizes.bytes += resp.held_reply_bytes();
                sizes.unread_bytes += resp.held_reply_bytes();
            }
            Frontend::Service(it) => {
                let (input, output) = it.handle.service.borrow().held_bytes(self.client.id);
                sizes.bytes += input + output;
                sizes.unread_bytes += output;
                if self.usage.sent > 0 || self.usage.sizes.unread_bytes == 0 {
                    self.progress_at = self.progress_at.max(self.client.served_at);
                }
            }
            _ => {}
        }
        let before = std::mem::replace(&mut self.usage, Usage { sizes, ..Usage::default() });
        server.counters.input_bytes += before.received as u64;
        server.counters.output_bytes += before.sent as u64;
        server.buffers.replace(before.sizes, sizes);
        self.client.count_buffers(sizes.bytes);
    }

    /// Describes the connection for the requests of other clients.
    pub fn view(&self) -> ClientView<'_> {
        let addresses = self.frontend.addresses();
        let (resp, socket) = (self.frontend.resp().map(|resp| resp.state()), self.socket_facts());
        let (client, is_memcached) =
            (&self.client, matches!(self.frontend, Frontend::Memcached(_)));
        ClientView { client, is_open: self.is_open(), resp, is_memcached, addresses, socket }
    }

    /// Returns the bytes that the client had not read at the last update, with those of its calls.
    pub fn counted_unread_bytes(&self) -> usize {
        self.usage.sizes.unread_bytes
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
        server.buffers.replace(self.usage.sizes, BufferSizes::default());
    }
}
