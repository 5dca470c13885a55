//! Serves RESP. Replies are in request order, and commands about the node run after all earlier
//! ones.

mod barrier;
mod blocking;
mod errors;
mod modes;
mod observation;
mod plain;
mod receivers;
mod reconnect;
mod reports;
mod sizes;
mod transaction;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;

use kvorum_commands::acl::{Refusal, is_sentinel_query};
use kvorum_commands::pause::counts_as_write;
use kvorum_commands::{
    Action, CommandNumber, CommandStats, ConnectionState, Mode, Push, Role, SubscriptionKind, Wait,
    code_of_refusal, dispatch, role_of,
};
use kvorum_core::search::Dialect;
use kvorum_protocol::resp::{
    Args, Arguments, BULK_END, Decoded, Decoder, ProtocolError, Shape, Version, encode,
    encode_bulk_head,
};
use kvorum_protocol::{Copies, ErrorCode, Limits, LogIndex, Request, Response};
use kvorum_state::store::{Item, KeyHash};
use mio::net::TcpStream;

use super::{KEPT_LIST_BYTES, Modes, Protocol};
use crate::frontends::reply_queue::ReplyQueue;
use crate::listener;
use crate::output::{Fanout, Frames, Replies};
use crate::request::{
    CatchUp, ClientState, DecodedCommand, Execution, Lifecycle, Pause, RequestOptions, Served,
    ServerContext, TurnContext,
};
use kvorum_config::FollowerWrites;

use errors::{Errors, may_have_errors};
use modes::error_in_mode;
use receivers::Receivers;
use reconnect::Reconnect;
use reports::Report;
use sizes::SavedCommands;
use transaction::OpenExec;

/// How a GET begins.
const GET_PREFIX: &[u8] = b"*2\r\n$3\r\nGET";

const UNAUTHENTICATED: &[u8] = b"-ERR Protocol error: unauthenticated bulk length\r\n";

/// The RESP state of a connection.
#[derive(Debug)]
pub struct RespFrontend {
    /// The RESP version is `None` when `CLIENT REPLY` suppresses the reply.
    replies: ReplyQueue<(Option<Version>, Shape)>,
    decoder: Decoder,
    state: ConnectionState,
    /// The peer and local addresses.
    addresses: [String; 2],
    descriptor: i32,
    /// The length of the input, from the current command on.
    input_bytes: usize,
    exec: Option<Box<OpenExec>>,
    /// The tags of the pending `WAIT`s whose counts are [capped], with their limits.
    wait_caps: Vec<(u32, usize)>,
    /// The commands such as `INFO` that wait for the earlier replies, with their tags.
    reports: VecDeque<(u32, Report)>,
    /// Invalidations that follow the reply to `exec`, or a blocked command's reply if it arrives
    /// before the next flush.
    held: Vec<u8>,
    /// Whether the last read after `READONLY` has had the default R.
    was_read_linearizable: bool,
    errors: Errors,
    saved: SavedCommands,
    /// Bytes of `MULTI`'s `OK` and the following `QUEUED` replies that the last `serve` put in the
    /// outbox.
    queued_bytes: usize,
    catch_up: CatchUp,
    /// Whether the last pending reply, if there is one, is that of a blocking command.
    is_blocked: bool,
    /// Whether the current `CLIENT LIST` has asked the other members for their clients.
    has_asked_members: bool,
    receivers: Receivers,
    reconnect: Reconnect,
    /// The size of the open transaction in the server's totals.
    counted_queue_bytes: usize,
}

impl Protocol for RespFrontend {
    fn is_settled(&self) -> bool {
        self.replies.is_empty()
    }

    fn has_due_command(&self) -> bool {
        self.has_due_report()
    }

    fn end_due_commands(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        out: &mut Vec<u8>,
    ) {
        self.run_reports(client, turn, out);
    }

    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served {
        if !self.reports.is_empty() {
            self.run_reports(client, turn, out);
        }
        // `CLIENT NO-TOUCH` in a transaction runs with the reports.
        client.is_no_touch = self.state.is_no_touch;
        if self.reports.is_empty() && self.must_reconnect(turn.node.leads(), input) {
            return Served { consumed: input.len(), pause: Pause::Close };
        }
        let mut consumed = 0;
        client.forwards = turn.server.config.follower_writes == FollowerWrites::Forward
            || self.state.mode() == Mode::Cluster;
        self.queued_bytes = 0;
        self.is_blocked &= !self.replies.is_empty();
        let mut args = std::mem::take(&mut turn.server.scratch.args);
        let mut ahead = std::mem::take(&mut turn.server.scratch.lookahead);
        let pause = loop {
            let takes_plain = self.takes_plain_commands(turn);
            if takes_plain
                && let Err(pause) =
                    self.serve_plain(client, turn, &mut ahead, (input, &mut consumed), out)
            {
                break pause;
            }
            let rest = &input[consumed..];
            let (owed, ready_bytes) = (self.replies.len(), self.replies.ready_bytes());
            if let Some(pause) = client.must_pause(turn, out, owed, ready_bytes) {
                break pause;
            }
            if self.decoder.is_at_start() && !takes_plain {
                ahead.decode_and_prefetch(turn, self.state.database(), rest);
            }
            let (decoded, args, hash) = match ahead.take() {
                Some(DecodedCommand { args, length, hash, .. }) => {
                    (Ok(Decoded::Command { consumed: *length }), args, *hash)
                }
                None => (self.decode(rest, &turn.server.limits(), &mut args), &args, None),
            };
            match decoded {
                Ok(Decoded::NeedMore { at_least }) => break Pause::NeedMore { at_least },
                Ok(Decoded::Skip { consumed: length }) => consumed += length,
                Ok(Decoded::Command { consumed: length }) => {
                    out.is_last = rest.len() == length;
                    self.input_bytes = rest.len();
                    let (args, start) = (args.of(rest), self.position(out));
                    let done = self.command(client, turn, args, hash, out);
                    client.round.inspect(|_| out.hold());
                    match done {
                        Ok(()) => {
                            consumed += length;
                            let (sent, reply_bytes) = (&rest[..length], self.position(out) - start);
                            self.measure(
                                turn,
                                (args, sent),
                                reply_bytes,
                                self.replies.len() > owed,
                            );
                        }
                        Err(Pause::Close) => {
                            consumed = input.len();
                            break Pause::Close;
                        }
                        Err(Pause::Backlog) => {
                            let database = self.state.database();
                            ahead.fetch_values(client, turn, database, &rest[length..]);
                            break Pause::Backlog;
                        }
                        Err(pause) => break pause,
                    }
                }
                Err(ProtocolError::Http) => break Pause::Abort,
                Err(ProtocolError::RequestTooLarge { .. }) if client.access.needs_login() => {
                    self.replies.reply(out, |out| out.extend_from_slice(UNAUTHENTICATED));
                    consumed = input.len();
                    break Pause::Close;
                }
                Err(error @ ProtocolError::RequestTooLarge { .. }) => {
                    turn.count_refusal(ErrorCode::TooLarge);
                    let message = format!(
                        "-ERR {error} (--value-bytes-max); nothing was applied; send smaller \
                         values, or fewer in one command\r\n"
                    );
                    self.refuse_discarded(rest, &message, out);
                }
                Err(error) => {
                    turn.count_refusal(ErrorCode::BadRequest);
                    self.replies.reply(out, |out| error.encode(out));
                    consumed = input.len();
                    break Pause::Close;
                }
            }
        };
        args.trim();
        ahead.clear();
        turn.server.scratch.args = args;
        turn.server.scratch.lookahead = ahead;
        turn.server.scratch.lists.clear();
        turn.server.scratch.lists.shrink_to(KEPT_LIST_BYTES);
        self.reconnect.is_in_pipeline = consumed < input.len();
        let pause = match pause {
            Pause::NeedMore { .. } if !self.reports.is_empty() => Pause::Replies,
            _ => pause,
        };
        Served { consumed, pause }
    }

    fn push(&mut self, push: &Push<'_>, out: &mut Vec<u8>) {
        let RespFrontend { replies, state, is_blocked, exec, held, .. } = self;
        match push {
            // Order it after the replies to reads that preceded the change.
            Push::Invalid { .. } if exec.is_some() || *is_blocked => state.push(push, held),
            Push::Invalid { .. } => replies.reply(out, |out| state.push(push, out)),
            Push::ShardMoved { channel } => {
                state.unsubscribe(SubscriptionKind::ShardChannel, channel);
                state.push(push, out);
            }
            _ => state.push(push, out),
        }
    }

    #[inline(always)]
    fn complete(
        &mut self,
        tag: u32,
        response: &Response<'_>,
        item: Option<&Item>,
        applied: LogIndex,
        out: &mut Replies<'_>,
    ) {
        let start = self.position(out);
        if !self.complete_plain(tag, response, out) {
            self.encode_response(tag, response, item, applied, out);
        }
        if self.has_saved_commands() {
            self.note_reply(tag, self.position(out) - start);
        }
    }

    fn accepts_parts(&self, tag: u32) -> Option<Version> {
        self.replies.oldest().filter(|_| self.replies.is_oldest(tag))?.0
    }

    fn encode_fatal(&self, error: &Response<'_>, out: &mut Vec<u8>) {
        encode(out, self.state.version(), Shape::Done, error);
    }

    fn encode_unauthenticated(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(UNAUTHENTICATED);
    }

    fn abandon_request(&mut self, input: &[u8], out: &mut Vec<u8>) -> bool {
        let is_abandoned = self.decoder.abandon();
        if is_abandoned {
            self.refuse_discarded(input, &format!("-ERR {}\r\n", super::NO_INPUT_MEMORY), out);
        }
        is_abandoned
    }

    /// A client that pipelines a transaction waits for `EXEC`'s reply, so sending `QUEUED` first
    /// costs both sides a system call.
    #[inline]
    fn delays_output(&self, unsent_bytes: usize) -> bool {
        unsent_bytes == self.queued_bytes && matches!(self.replies.oldest(), Some((_, Shape::Exec)))
    }

    /// Pushes are not held, so a connection that subscribes or tracks keys expects nothing.
    #[inline]
    fn expects_reply_soon(&self) -> bool {
        !self.replies.is_empty() && !self.is_blocked && self.state.is_plain()
    }

    #[inline]
    fn key_of_get<'a>(
        &self,
        input: &'a [u8],
        server: &'a mut ServerContext,
    ) -> Option<(u8, &'a [u8])> {
        if !input.get(..GET_PREFIX.len())?.eq_ignore_ascii_case(GET_PREFIX) {
            return None;
        }
        let (limits, args) = (server.limits(), &mut server.scratch.args);
        let decoded = Decoder::default().decode(input, &limits, args);
        matches!(decoded, Ok(Decoded::Command { .. }))
            .then(|| (self.state.database(), server.scratch.args.of(input).get(1)))
    }

    fn shared_push<'f>(&self, push: &Push<'_>, fanout: &'f mut Fanout<'_>) -> Option<&'f Frames> {
        // A Sentinel port omits most messages, so it cannot share their encoding.
        let shares = self.state.mode() != Mode::Sentinel;
        shares.then(|| fanout.frames(self.state.version(), |out| self.state.push(push, out)))
    }

    fn notify_of_isolation(&mut self, _: bool, out: &mut Vec<u8>) {
        if self.modes().is_tracking {
            self.push(&Push::Invalid { keys: None, is_redirected: false }, out);
        }
    }

    fn modes(&self) -> Modes {
        Modes {
            is_subscribed: self.state.is_subscribed(),
            is_tracking: self.state.tracking().is_some(),
            is_monitor: self.state.is_monitor(),
            is_read_only: self.state.is_read_only(),
        }
    }
}

impl RespFrontend {
    /// Creates the state of a new connection.
    pub fn new(mode: Mode, peer: SocketAddr, socket: &TcpStream) -> RespFrontend {
        RespFrontend {
            replies: ReplyQueue::new(),
            decoder: Decoder::default(),
            state: ConnectionState::new(mode),
            addresses: listener::addresses_of(socket, peer),
            descriptor: socket.as_raw_fd(),
            input_bytes: 0,
            was_read_linearizable: false,
            exec: None,
            reports: VecDeque::new(),
            wait_caps: Vec::new(),
            held: Vec::new(),
            errors: Errors::default(),
            saved: SavedCommands::default(),
            queued_bytes: 0,
            catch_up: CatchUp::Idle,
            is_blocked: false,
            has_asked_members: false,
            receivers: Receivers::default(),
            reconnect: Reconnect::default(),
            counted_queue_bytes: 0,
        }
    }

    /// Returns the connection's RESP state.
    pub fn state(&self) -> &ConnectionState {
        &self.state
    }

    /// Returns the client's address.
    pub fn peer_address(&self) -> &str {
        &self.addresses[0]
    }

    /// Returns this node's address on the connection.
    pub fn local_address(&self) -> &str {
        &self.addresses[1]
    }

    /// Takes the invalidations that need not wait any longer.
    #[inline]
    pub fn take_held(&mut self) -> Option<Vec<u8>> {
        (!self.held.is_empty() && self.exec.is_none()).then(|| std::mem::take(&mut self.held))
    }

    /// Counts the error replies since the last call.
    #[inline]
    pub fn report_errors(&mut self, stats: &mut CommandStats) {
        self.errors.report(stats);
    }

    /// Returns the size of the open transaction, which the caller adds to the server's totals.
    #[inline]
    pub fn count_queued_bytes(&mut self) -> usize {
        self.counted_queue_bytes = self.state.queued_bytes();
        self.counted_queue_bytes
    }

    /// Returns the size of the replies that wait for an earlier one.
    #[inline]
    pub fn held_reply_bytes(&self) -> usize {
        self.replies.ready_bytes()
    }

    /// Decodes the command at the front of the input.
    #[inline]
    fn decode(
        &mut self,
        input: &[u8],
        limits: &Limits,
        args: &mut Args,
    ) -> Result<Decoded, ProtocolError> {
        match self.decoder.skip(input, limits)? {
            None => self.decoder.decode(input, limits, args),
            Some(skipped) => Ok(skipped),
        }
    }

    /// Refuses the command at the front of `input`, which the decoder discards.
    #[cold]
    fn refuse_discarded(&mut self, input: &[u8], error: &str, out: &mut Vec<u8>) {
        let name = input.splitn(4, |byte| *byte == b'\n').nth(2).unwrap_or_default();
        self.state.note_discarded(name.trim_ascii_end());
        self.errors.note_reply(CommandNumber::default(), error.as_bytes());
        if self.state.wants_reply() {
            self.replies.reply(out, |out| out.extend_from_slice(error.as_bytes()));
        }
        self.state.end_command();
    }

    /// Executes one command, or returns why it must wait. `hash` is its key's hash, if known.
    #[inline(never)]
    fn command(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
        hash: Option<KeyHash>,
        out: &mut Replies<'_>,
    ) -> Result<(), Pause> {
        turn.run = None;
        if self.exec.is_some() {
            return self.finish_exec(client, turn, args, out);
        }
        let pause = turn.node.replicated().client_pause();
        // An operator must be able to authenticate and to end the pause.
        if pause.is_some_and(|it| it.is_for_all)
            && role_of(args.get(0)) != Role::Client
            && ![&b"AUTH"[..], b"HELLO"].iter().any(|it| args.get(0).eq_ignore_ascii_case(it))
        {
            return Err(turn.server.control.delay(client));
        }
        let is_denied =
            matches!(client.refusal_of(args, self.state.next_database()), Some(Refusal::Denied(_)));
        if is_denied && self.state.mode() != Mode::Sentinel && !client.has_fresh_state(turn) {
            return Err(Pause::Password);
        }
        let mut lists = std::mem::take(&mut turn.server.scratch.lists);
        let mut reply = std::mem::take(&mut turn.server.scratch.reply);
        reply.clear();
        let limits = turn.server.limits();
        let refusal = self.authorize(client, turn, args);
        let refusal = refusal.as_ref();
        if self.state.is_in_transaction() {
            self.limit_transaction(client, turn);
            self.stamp_missing_keys(turn, args);
            if self.state.awaited_watch().is_some() {
                self.pin_watches(client, turn, args);
            }
        }
        let is_routed = self.state.mode() != Mode::Standalone && refusal.is_none();
        let is_rejected = is_routed && self.reject_by_mode(client, turn, args, &mut reply)
            || refusal.is_none() && self.reject_consul_database(turn, args, &mut reply);
        let action = match is_rejected {
            true => Action::Reply,
            false => dispatch(&mut self.state, args, refusal, &limits, &mut lists, &mut reply),
        };
        let command = self.state.command();
        let executes_at_once = self.executes_at_once(&action);
        let lifecycle = Lifecycle::begin(turn, client, command, args.len(), executes_at_once);
        let (is_timed, start) = (lifecycle.is_timed, out.len());
        if self.state.tracking().is_some()
            && let Action::Request { request, .. } = &action
        {
            self.track(client, turn, request);
        }
        let done = match action {
            Action::Request { request, .. }
                if pause.is_some() && counts_as_write(&request, &turn.node.state().view(0)) =>
            {
                Err(turn.server.control.delay(client))
            }
            Action::Request { request, shape: shape @ (Shape::Exec | Shape::Watch) } => {
                self.transaction(client, turn, args, &request, shape, out)
            }
            Action::Request { request, shape: Shape::Receivers(_) } => {
                let is_sharded = role_of(args.get(0)) == Role::PublishesToShard;
                let count = self.count_receivers(turn, args.get(1), is_sharded);
                self.request(client, turn, &request, (None, is_timed), Shape::Receivers(count), out)
            }
            Action::Request { request, shape: Shape::Written | Shape::Read }
                if self.state.command().blocks() =>
            {
                self.block(client, turn, &request, out)
            }
            Action::Request { request, shape } => {
                self.request(client, turn, &request, (hash, is_timed), shape, out)
            }
            Action::Later => Err(Pause::Replies),
            Action::Wait { wait, shape } => self.wait(client, turn, &wait, shape, out),
            Action::Reply => {
                self.reply_at_once(turn, &reply, out);
                Ok(())
            }
            Action::Barrier => self.barrier(client, turn, args, out),
        };
        turn.server.scratch.lists = lists;
        turn.server.scratch.reply = reply;
        client.is_no_touch = self.state.is_no_touch;
        self.note_own_write(client, turn, &lifecycle);
        match done {
            Ok(()) => self.end_command(client, turn, lifecycle, args, &out[start..]),
            Err(_) => lifecycle.time_entry(turn, client),
        }
        done
    }

    /// Returns why the client may not run a command, if it may not.
    #[inline]
    fn authorize(
        &self,
        client: &ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
    ) -> Option<Refusal> {
        match self.state.mode() {
            Mode::Sentinel if client.may_follow_sentinel(args) => None,
            Mode::Sentinel if turn.server.config.sentinel_anonymous && is_sentinel_query(args) => {
                None
            }
            _ => client.authorize(
                turn,
                args,
                self.state.next_database(),
                self.state.is_in_transaction(),
            ),
        }
    }

    /// Sends the reply to a command that has needed no request.
    #[inline]
    fn reply_at_once(&mut self, turn: &mut TurnContext<'_>, reply: &[u8], out: &mut Vec<u8>) {
        if let Some(code) = code_of_refusal(reply) {
            self.errors.note_reply(self.state.command(), reply);
            turn.count_refusal(code);
        }
        if self.state.wants_reply() {
            if self.state.is_in_transaction() && self.replies.is_empty() {
                self.queued_bytes += reply.len();
            }
            self.replies.reply(out, |out| out.extend_from_slice(reply));
        }
    }

    /// Whether an action does its command's work. A write does it when its entry is applied, and a
    /// queued command at `EXEC`.
    fn executes_at_once(&self, action: &Action<'_>) -> bool {
        match action {
            Action::Request { request, .. } => matches!(request, Request::Read(_)),
            Action::Reply => {
                !self.state.is_in_transaction() && self.state.command() != CommandNumber::default()
            }
            Action::Barrier => true,
            Action::Wait { .. } | Action::Later => false,
        }
    }

    /// Returns the RESP version for the current reply, or `None` if it is suppressed.
    #[inline]
    fn reply_version(&self) -> Option<Version> {
        self.state.wants_reply().then_some(self.state.version())
    }

    #[inline]
    fn request(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        request: &Request<'_>,
        (hash, is_timed): (Option<KeyHash>, bool),
        shape: Shape,
        out: &mut Replies<'_>,
    ) -> Result<(), Pause> {
        let (mut version, command) = (self.reply_version(), self.state.command());
        let dialect = self.state.search_dialect();
        // Valkey lists the indexes in an array instead of a set.
        if dialect == Dialect::Valkey
            && let Request::Read(kvorum_protocol::Read::Call(call)) = request
            && call.iter().next().is_some_and(|it| it.eq_ignore_ascii_case(b"FT._LIST"))
        {
            version = version.and(Some(Version::Resp2));
        }
        let tag = self.replies.next_tag();
        let level = if matches!(request, Request::Read(_)) { self.read_level(turn)? } else { None };
        let options = RequestOptions {
            level,
            hash,
            is_timed,
            is_authorized: true,
            version,
            dialect,
            is_last: out.is_last,
            is_first: self.replies.is_empty(),
            is_plain: command.is_plain(),
            is_costly: command.is_costly(),
            may_return_value: command.may_return_value(),
            ..RequestOptions::default()
        };
        let emit = |response: &Response<'_>, item: Option<&Item>| {
            if may_have_errors(response) {
                self.errors.note_response(self.state.version(), command, shape, response);
            }
            let Some(version) = version else { return };
            match item.filter(|item| out.sends(item.value().len()) && self.replies.is_empty()) {
                Some(item) => send_bulk(out, item),
                None => self.replies.reply(out, |out| encode(out, version, shape, response)),
            }
        };
        let outcome = client.execute(turn, tag, request, &options, emit);
        self.replies.settle_command(outcome, (version, shape), command)
    }

    /// Encodes the response to the request that waits under `tag`.
    #[inline(never)]
    fn encode_response(
        &mut self,
        tag: u32,
        mut response: &Response<'_>,
        item: Option<&Item>,
        applied: LogIndex,
        out: &mut Replies<'_>,
    ) {
        if let Some(reply) = self.receivers.fill_in(tag, response) {
            let response = Response::Reply { version: applied, reply: &reply };
            return self.encode_response(tag, &response, item, applied, out);
        }
        let RespFrontend { replies, state, catch_up, errors, .. } = self;
        catch_up.on_response(response);
        let ((version, shape), command) = replies.waiting(tag);
        if may_have_errors(response) {
            response = error_in_mode(state.mode(), shape, response);
            errors.note_response(version.unwrap_or(state.version()), command, shape, response);
        }
        out.is_last = replies.len() == 1;
        if let Some(item) = item.filter(|item| out.sends(item.value().len()))
            && replies.is_oldest(tag)
            && matches!((version, shape), (Some(_), Shape::Value))
        {
            send_bulk(out, item);
            return replies.complete(tag, out, |_, _| {});
        }
        // A bulk string needs no conversion, in either version of RESP.
        if let Response::Reply { reply: bulk @ [b'$', ..], .. } = response
            && out.sends(bulk.len())
            && replies.is_oldest(tag)
            && matches!((version, shape), (Some(_), Shape::Read | Shape::Written))
        {
            out.send_encoded(bulk);
            return replies.complete(tag, out, |_, _| {});
        }
        if matches!(shape, Shape::Watch | Shape::Exec) {
            return self.complete_transaction(tag, shape, response, out);
        }
        let at = self.wait_caps.iter().position(|(waiting, _)| *waiting == tag);
        let lowered = at.map(|at| capped(response, Some(self.wait_caps.swap_remove(at).1)));
        replies.complete(tag, out, |(version, shape), out| {
            if let Some(version) = version {
                encode(out, version, shape, lowered.as_ref().unwrap_or(response));
            }
        });
    }

    /// Executes `WAIT` or `WAITAOF`. Later commands still execute, but their replies wait.
    fn wait(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        wait: &Wait,
        shape: Shape,
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let (version, command) = (self.reply_version(), self.state.command());
        let tag = self.replies.next_tag();
        let is_capped = turn.server.config.reports_master && self.state.mode() == Mode::Standalone;
        let cap = is_capped.then_some(wait.others);
        let emit = |response: &Response<'_>| {
            self.errors.note_response(self.state.version(), command, shape, response);
            if let Some(version) = version {
                self.replies.reply(out, |out| encode(out, version, shape, &capped(response, cap)));
            }
        };
        let outcome = client.wait(turn, tag, wait, emit);
        self.wait_caps.extend(cap.filter(|_| outcome == Execution::Waiting).map(|cap| (tag, cap)));
        self.replies.settle_command(outcome, (version, shape), command)
    }
}

/// Limits the count in the reply of `WAIT` to the requested one, on a port that lists no replicas.
fn capped<'r>(response: &Response<'r>, cap: Option<usize>) -> Response<'r> {
    match (*response, cap) {
        (Response::Copies(copies), Some(cap)) => {
            Response::Copies(Copies { elsewhere: copies.elsewhere.min(cap), ..copies })
        }
        _ => *response,
    }
}

/// Sends a GET's reply directly from the store.
fn send_bulk(out: &mut Replies<'_>, item: &Item) {
    encode_bulk_head(out, item.value().len());
    out.send(item, BULK_END);
}
