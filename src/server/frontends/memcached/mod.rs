//! Serves Memcached's protocols, which [`kvorum_memcached`] decodes and encodes.
//!
//! An operation is a call of the command table, so it is authorized, forwarded and observed like a
//! Redis command. `reads` answers most reads without a call, `values` fetches their cold values,
//! `users` has the logins, and `stats` describes the node.

mod reads;
mod stats;
mod users;
mod values;

use std::rc::Rc;

use kvorum_commands::acl::{PROTECTED_MODE, USERS_OUTDATED};
use kvorum_commands::command_of;
use kvorum_memcached::{
    Action, Context, Decoded, Decoder, Encoder, Failure, Kind, Operation, RequestResult,
    Statistics, Style, Verb,
};
use kvorum_protocol::catalog::check_call;
use kvorum_protocol::command::{Call, Command, Op};
use kvorum_protocol::request::Read;
use kvorum_protocol::{ErrorCode, LogIndex, Request, Response};
use kvorum_state::store::Item;
use slab::Slab;

use super::reply_queue::ReplyQueue;
use super::{KEPT_LIST_BYTES, Protocol};
use crate::output::Replies;
use crate::request::{
    self, ClientState, Lifecycle, Pause, RequestOptions, Served, ServerContext, Submitted,
    TurnContext,
};
use reads::Barrier;

/// The name of the protocol in the audit log.
const PROTOCOL: &str = "memcached";
const SPLIT: &str = "the keys are divided among several groups, and Memcached clients cannot \
    follow redirects; give them independent clusters instead";
const OTHER_DATABASE: &str =
    "the other nodes have another --memcached-database; use the same value on all nodes";

/// The state that the connections of the port share.
#[derive(Clone, Debug)]
pub struct MemcachedPort {
    /// The database of the items.
    pub database: u8,
    pub statistics: Rc<Statistics>,
}

/// The Memcached state of a connection.
#[derive(Debug)]
pub struct MemcachedFrontend {
    port: MemcachedPort,
    /// The remote and the local address.
    pub addresses: [String; 2],
    decoder: Decoder,
    /// `None` stands for the barrier.
    replies: ReplyQueue<Option<Pending>>,
    /// Whether the last request that waits has `noreply`.
    ends_with_noreply: bool,
    /// The echoes of the pending requests, and their total length.
    echoes: Slab<Box<[u8]>>,
    echo_bytes: usize,
    /// The input bytes of the last request that are not consumed yet. An oversized value is skipped
    /// as it arrives.
    unconsumed: usize,
    barrier: Barrier,
    /// A write with `noreply` has failed.
    has_failed: bool,
    /// The client has logged in or sent an item, so a `set` is normally no login.
    is_past_login: bool,
}

/// The data that the reply to a call needs.
#[derive(Clone, Copy, Debug)]
struct Pending {
    style: Style,
    kind: Kind,
    keys: usize,
    echo: Option<usize>,
}

impl Pending {
    /// Encodes and counts the reply. Returns false if the connection must close to report an error.
    #[inline]
    fn answer(
        self,
        response: &Response<'_>,
        echo: &[u8],
        statistics: &Statistics,
        out: &mut Vec<u8>,
    ) -> bool {
        let mut encoder = Encoder { style: self.style, echo, out };
        let outcome = RequestResult::of(response, |item| encoder.item(item, statistics));
        statistics.count(self.kind, self.keys, outcome);
        encoder.finish(outcome);
        !(outcome.is_refused() && self.style.hides_errors())
    }
}

/// One request with its surroundings.
struct Exchange<'a, 't> {
    client: &'a mut ClientState,
    turn: &'a mut TurnContext<'t>,
    out: &'a mut Vec<u8>,
    style: Style,
    echo: &'a [u8],
    length: usize,
    /// The length of the input, from this request on.
    input_bytes: usize,
}

impl Protocol for MemcachedFrontend {
    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served {
        // These clients cannot follow a redirect.
        client.forwards = true;
        let uptime = turn.now.monotonic.since(kvorum_core::Instant::default());
        self.port.statistics.uptime_s.set(uptime.as_secs().try_into().unwrap_or(u32::MAX));
        let mut scratch = std::mem::take(&mut turn.server.scratch.lists);
        let (mut consumed, mut key) = (0, Vec::new());
        let pause = loop {
            let length = self.unconsumed.min(input.len() - consumed);
            self.unconsumed -= length;
            consumed += length;
            let held_bytes = self.replies.ready_bytes() + self.echo_bytes;
            if let Some(pause) = client.must_pause(turn, out, self.replies.len(), held_bytes) {
                break pause;
            }
            let value_bytes_max = turn.server.limits().value_bytes_max;
            let context = Context { value_bytes_max, needs_login: client.access.needs_login() };
            let request = match &self.decoder.decode(&input[consumed..], context, &mut key) {
                Decoded::Request(request) => {
                    let (style, echo, input_bytes) =
                        (request.style, request.echo, input.len() - consumed);
                    let mut exchange = Exchange {
                        client,
                        turn,
                        out,
                        style,
                        echo,
                        length: request.length,
                        input_bytes,
                    };
                    self.act(&mut exchange, &request.action, &mut scratch).map(|()| request.length)
                }
                Decoded::NeedMore(at_least) => Err(Pause::NeedMore { at_least: *at_least }),
                Decoded::Foreign => Err(Pause::Close),
            };
            match request {
                Ok(length) => self.unconsumed = length,
                Err(Pause::Backlog) => {
                    self.fetch_ahead(client, turn, &input[consumed..], context);
                    break Pause::Backlog;
                }
                Err(pause) => break pause,
            }
            self.barrier.advance(self.unconsumed);
        };
        scratch.clear();
        scratch.shrink_to(KEPT_LIST_BYTES);
        turn.server.scratch.lists = scratch;
        Served { consumed: if pause == Pause::Close { input.len() } else { consumed }, pause }
    }

    fn complete(
        &mut self,
        tag: u32,
        response: &Response<'_>,
        _: Option<&Item>,
        _: LogIndex,
        out: &mut Replies<'_>,
    ) {
        let start = out.len();
        self.replies.complete(tag, out, |pending, out| {
            let Some(pending) = pending else { return self.barrier.complete(response) };
            let echo = pending.echo.map(|at| self.echoes.remove(at)).unwrap_or_default();
            self.echo_bytes -= echo.len();
            self.has_failed |= !pending.answer(response, &echo, &self.port.statistics, out);
        });
        if self.has_failed {
            // A client takes any later reply as the acknowledgement of its earlier writes.
            out.truncate(start);
        }
    }

    fn is_settled(&self) -> bool {
        self.replies.is_empty()
    }

    fn expects_reply_soon(&self) -> bool {
        !self.replies.is_empty() && !self.ends_with_noreply
    }

    fn has_failed(&self) -> bool {
        self.has_failed
    }

    fn encode_fatal(&self, error: &Response<'_>, out: &mut Vec<u8>) {
        if let Response::Error { code, message } = error {
            self.decoder.encode_fatal(out, b"", *code, message);
        }
    }

    #[inline]
    fn key_of_get<'a>(&self, input: &'a [u8], _: &'a mut ServerContext) -> Option<(u8, &'a [u8])> {
        let rest = input.strip_prefix(b"get ").or_else(|| input.strip_prefix(b"mg "))?;
        Some((self.port.database, &rest[..memchr::memchr2(b' ', b'\r', rest)?]))
    }

    fn encode_unauthenticated(&self, out: &mut Vec<u8>) {
        self.decoder.encode_fatal(out, b"", ErrorCode::Denied, "unauthenticated");
    }
}

impl MemcachedFrontend {
    /// Creates the state of a new connection.
    pub fn new(port: MemcachedPort, addresses: [String; 2]) -> MemcachedFrontend {
        port.statistics.connections.update(|count| count + 1);
        port.statistics.total_connections.update(|count| count + 1);
        MemcachedFrontend {
            port,
            addresses,
            decoder: Decoder::default(),
            replies: ReplyQueue::new(),
            ends_with_noreply: false,
            echoes: Slab::new(),
            echo_bytes: 0,
            unconsumed: 0,
            barrier: Barrier::default(),
            has_failed: false,
            is_past_login: false,
        }
    }

    /// Executes a request, or returns why it must wait. Encodes its call in `scratch`.
    #[inline]
    fn act(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        action: &Action<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        match action {
            Action::Operate(it)
                if self.may_log_in(it)
                    && it.verb == Verb::Set
                    && self.try_login(exchange, it)? =>
            {
                Ok(())
            }
            Action::Operate(_) if exchange.turn.server.shards.is_split() => {
                self.refuse(exchange, ErrorCode::BadRequest, SPLIT)
            }
            Action::Operate(_) if exchange.turn.server.discovery.conflicts.memcached => {
                self.refuse(exchange, ErrorCode::BadRequest, OTHER_DATABASE)
            }
            Action::Operate(operation) if !self.fetch_values(exchange, operation) => {
                Err(Pause::Backlog)
            }
            Action::Operate(operation) => match self.read(exchange, operation, scratch)? {
                true => Ok(()),
                false => self.call(exchange, operation, scratch),
            },
            // The decoder has expected a login, which the client may not need.
            Action::Reply(RequestResult::Failed(_)) | Action::Close(RequestResult::Failed(_))
                if exchange.client.access.is_undecided =>
            {
                self.refuse(exchange, ErrorCode::NoLeader, USERS_OUTDATED)?;
                Err(Pause::Close)
            }
            Action::Reply(RequestResult::Failed(_)) | Action::Close(RequestResult::Failed(_))
                if exchange.client.access.is_protected =>
            {
                self.refuse(exchange, ErrorCode::Denied, PROTECTED_MODE)?;
                Err(Pause::Close)
            }
            Action::Reply(outcome) | Action::Close(outcome) => {
                self.reply(exchange, *outcome);
                if matches!(action, Action::Close(_)) { Err(Pause::Close) } else { Ok(()) }
            }
            // These depend on the effects of all earlier requests.
            Action::Stats(_) | Action::LogIn(..) if !self.replies.is_empty() => Err(Pause::Replies),
            Action::Stats(words) => self.stats(exchange, *words, scratch),
            Action::LogIn(user, password) => {
                self.log_in(exchange, user, password)?;
                self.is_past_login |= !exchange.client.access.needs_login();
                Ok(())
            }
        }
    }

    /// Answers a request that needs no call.
    fn reply(&mut self, exchange: &mut Exchange<'_, '_>, outcome: RequestResult<'_>) {
        exchange.turn.count_without_command();
        let (style, echo) = (exchange.style, exchange.echo);
        if let RequestResult::Failed(failure) = outcome {
            exchange.turn.count_refusal(match failure {
                Failure::Refused(code, _) => code,
                Failure::UnknownCommand => ErrorCode::UnknownCommand,
                Failure::Unauthenticated => ErrorCode::LoginRequired,
                _ => ErrorCode::BadRequest,
            });
        }
        self.replies.reply(exchange.out, |out| Encoder { style, echo, out }.finish(outcome));
    }

    #[cold]
    fn refuse(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        code: ErrorCode,
        message: &str,
    ) -> Result<(), Pause> {
        self.reply(exchange, RequestResult::Failed(Failure::Refused(code, message)));
        if exchange.style.hides_errors() { Err(Pause::Close) } else { Ok(()) }
    }

    /// Submits the call of an operation.
    fn call(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        operation: &Operation<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let call = operation.call(self.port.database, scratch);
        let flush = (operation.verb == Verb::Flush).then(|| users::authorize_flush(exchange, call));
        let flush = flush.flatten();
        let (call, is_authorized) = (flush.as_deref().map_or(call, Call::written), flush.is_some());
        if let Err(error) = check_call(call, &exchange.turn.server.limits()) {
            return self.refuse(exchange, ErrorCode::TooLarge, &error.for_client());
        }
        let request = match operation.verb {
            Verb::Get => Request::Read(Read::Call(call)),
            _ => Request::Write(Command::new(Op::Call(call))),
        };
        let fetched_bytes = self.fetched_bytes(exchange, operation);
        let is_last = exchange.length == exchange.input_bytes;
        let Exchange { client, turn, out, style, echo, .. } = exchange;
        let (kind, keys) = (Kind::of(operation), operation.keys.count());
        let mut pending = Pending { style: *style, kind, keys, echo: None };
        let command = command_of(&request);
        let lifecycle = Lifecycle::begin_request(turn, client, command, &request);
        let options = RequestOptions {
            is_plain: command.is_plain(),
            is_timed: lifecycle.is_timed,
            is_authorized,
            is_last,
            is_first: self.replies.is_empty(),
            ..RequestOptions::default()
        };
        let tag = self.replies.next_tag();
        let (statistics, mut stays_open) = (&self.port.statistics, true);
        let outcome = client.execute(turn, tag, &request, &options, |response, _| {
            self.replies
                .reply(out, |out| stays_open = pending.answer(response, echo, statistics, out));
        });
        let waits = outcome == request::Execution::Waiting;
        if waits {
            client.waiting_bytes += fetched_bytes;
            self.ends_with_noreply = style.hides_errors();
        }
        if waits && !echo.is_empty() {
            pending.echo = Some(self.echoes.insert((*echo).into()));
            self.echo_bytes += echo.len();
        }
        self.replies.settle(outcome, Some(pending))?;
        lifecycle.finish(turn, client, Submitted { protocol: PROTOCOL, request: &request, waits });
        if stays_open { Ok(()) } else { Err(Pause::Close) }
    }
}

impl Drop for MemcachedFrontend {
    fn drop(&mut self) {
        self.port.statistics.connections.update(|count| count - 1);
    }
}

/// Encodes the error for a connection that is rejected before its first request.
pub(super) fn rejection(first: &[u8], code: ErrorCode, reason: &str) -> Vec<u8> {
    let mut out = Vec::new();
    Decoder::default().encode_fatal(&mut out, first, code, reason);
    out
}
