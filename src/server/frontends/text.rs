//! Serves the text protocol: one reply line for each request line, in order.

use kvorum_commands::{Mode, command_of};
use kvorum_memcached::{Action, Context, Decoded, Decoder};
use kvorum_protocol::limits::Limits;
use kvorum_protocol::text::{self, Call, Line, LineError, Shape, StreamError};
use kvorum_protocol::{ErrorCode, KeyChange, LogIndex, Request, Response};
use kvorum_state::store::Item;

use super::inline::is_greeting;
use super::{KEPT_LIST_BYTES, Protocol};
use crate::frontends::reply_queue::ReplyQueue;
use crate::output::Replies;
use crate::request::{
    ClientState, Lifecycle, Pause, RequestOptions, Served, Submitted, TurnContext, refusal_response,
};

/// The reply to an HTTP request, from a browser or a misconfigured load balancer.
const HTTP_ANSWER: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\nThis is the client port of a kvorum server, not a web server.\n";

const MEMCACHED: &str = "this looks like a Memcached client, and its `set` was not applied; \
    connect it to the port of --memcached-listen";

const SET_OPTIONS: &str = "a value cannot end in an option of Redis's SET, such as NX or EX 60, so \
    nothing was stored; use SETEX or CAS, or send the line with kvorum cli or redis-cli";

/// The text protocol state of a connection.
#[derive(Debug)]
pub struct TextFrontend {
    replies: ReplyQueue<Shape>,
    /// Bytes of the unfinished line that are known to hold no line end.
    scanned: usize,
    /// Whether the first line has been served.
    has_begun: bool,
    /// Whether the connection has a watch.
    watches: bool,
    /// Whether the rest of the current line is discarded, because it is too long.
    discards: bool,
    /// The mode of RESP on this port, while all lines have been [greetings](is_greeting).
    resp_mode: Option<Mode>,
}

impl Protocol for TextFrontend {
    fn is_settled(&self) -> bool {
        self.replies.is_empty()
    }

    fn expects_reply_soon(&self) -> bool {
        !self.replies.is_empty() && !self.watches
    }

    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served {
        let mut scratch = std::mem::take(&mut turn.server.scratch.lists);
        let served = self.serve_lines(client, turn, input, &mut scratch, out);
        scratch.clear();
        scratch.shrink_to(KEPT_LIST_BYTES);
        turn.server.scratch.lists = scratch;
        served
    }

    fn complete(
        &mut self,
        tag: u32,
        response: &Response<'_>,
        _: Option<&Item>,
        _: LogIndex,
        out: &mut Replies<'_>,
    ) {
        self.replies.complete(tag, out, |shape, out| text::encode(out, shape, response));
    }

    fn encode_fatal(&self, error: &Response<'_>, out: &mut Vec<u8>) {
        text::encode(out, Shape::Done, error);
    }

    fn encode_unauthenticated(&self, out: &mut Vec<u8>) {
        let message = "request too large for an unauthenticated client; reconnect and send \
                       AUTH user password first";
        self.encode_fatal(&Response::Error { code: ErrorCode::LoginRequired, message }, out);
    }

    fn abandon_request(&mut self, input: &[u8], out: &mut Vec<u8>) -> bool {
        // Complete lines in the input are waiting for their turn.
        if memchr::memchr(b'\n', input).is_some() {
            return false;
        }
        let error = Response::Error { code: ErrorCode::Busy, message: super::NO_INPUT_MEMORY };
        self.replies.reply(out, |out| text::encode(out, Shape::Done, &error));
        self.scanned = 0;
        self.discards = true;
        self.resp_mode = None;
        true
    }

    fn encode_watch_event(&self, _: u32, event: &Response<'_>, out: &mut Vec<u8>) -> bool {
        text::encode(out, Shape::Done, event);
        // In this protocol, only the close marks the end of a watch.
        matches!(event, Response::Behind { .. } | Response::Error { .. })
    }

    fn encode_collection_change(&self, _: u32, change: &KeyChange<'_>, out: &mut Vec<u8>) {
        text::encode_collection_change(out, change);
    }

    fn notify_of_isolation(&mut self, closes: bool, out: &mut Vec<u8>) {
        if closes {
            let message = "this node cannot follow its cluster; watch at another node";
            self.encode_fatal(&Response::Error { code: ErrorCode::NoLeader, message }, out);
        }
    }
}

impl TextFrontend {
    /// Creates the state of a new connection, which may still change to RESP in this mode.
    pub fn new(resp_mode: Option<Mode>) -> TextFrontend {
        TextFrontend {
            replies: ReplyQueue::new(),
            scanned: 0,
            has_begun: false,
            watches: false,
            discards: false,
            resp_mode,
        }
    }

    /// Returns the mode in which the connection can change to RESP now.
    #[inline]
    pub fn resp_mode(&self) -> Option<Mode> {
        self.resp_mode.filter(|_| self.replies.is_empty())
    }

    /// Serves the lines in `input`. Encodes their commands in `scratch`.
    fn serve_lines(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        scratch: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Served {
        let limits = turn.server.limits();
        let mut consumed = 0;
        let mut message = String::new();
        loop {
            if self.discards {
                let Some(end) = memchr::memchr(b'\n', &input[consumed..]) else {
                    return Served {
                        consumed: input.len(),
                        pause: Pause::NeedMore { at_least: 1 },
                    };
                };
                consumed = consumed + end + 1;
                self.discards = false;
            }
            let rest = &input[consumed..];
            let (line, length) = match text::parse(rest, self.scanned, &limits) {
                Ok(Some(parsed)) => parsed,
                Ok(None) => {
                    self.scanned = rest.len();
                    let at_least = rest.len() + 1;
                    return Served { consumed, pause: Pause::NeedMore { at_least } };
                }
                Err(StreamError::Http) => return Served { consumed, pause: Pause::Abort },
                Err(StreamError::LineTooLong(_)) if text::has_value(rest) => {
                    turn.count_refusal(ErrorCode::TooLarge);
                    let error =
                        LineError::TooLarge { what: "value", limit: limits.value_bytes_max };
                    self.replies.reply(out, |out| text::encode_line_error(out, &error));
                    self.scanned = 0;
                    self.discards = true;
                    self.resp_mode = None;
                    continue;
                }
                Err(error) => {
                    turn.count_refusal(ErrorCode::TooLarge);
                    self.replies.reply(out, |out| text::encode_stream_error(out, &error));
                    return Served { consumed: input.len(), pause: Pause::Close };
                }
            };
            if self.refuse_other_protocol(turn, rest, length, out) {
                return Served { consumed: input.len(), pause: Pause::Close };
            }
            // A paused line is parsed again from its start.
            self.scanned = 0;
            self.resp_mode = self.resp_mode.filter(|_| is_greeting(&rest[..length], &limits));
            let with_collections =
                matches!(line, Ok(Line::Call(Call::Watch { with_collections: true, .. })));
            let options = RequestOptions {
                with_collections,
                is_last: length == rest.len(),
                is_first: self.replies.is_empty(),
                ..RequestOptions::default()
            };
            let request = match line {
                Ok(Line::Quit) => return Served { consumed: input.len(), pause: Pause::Close },
                Ok(Line::Help) => Err(None),
                Ok(line) if line.value().is_some_and(text::ends_in_set_option) => {
                    Err(Some(LineError::Usage(SET_OPTIONS)))
                }
                Ok(Line::Request(request)) => Ok((request, Shape::of(&request))),
                Ok(Line::Call(call)) => Ok((call.request(scratch), call.shape())),
                Err(_) if text::is_http_request(&rest[..length]) => {
                    self.replies.reply(out, |out| out.extend_from_slice(HTTP_ANSWER));
                    return Served { consumed: input.len(), pause: Pause::Close };
                }
                Err(error) => Err(Some(error)),
            };
            let asked = request.as_ref().ok().map(|(request, _)| request);
            if let Some(pause) = self.must_pause(client, turn, asked, out) {
                return Served { consumed, pause };
            }
            match request {
                Ok((request, shape)) => {
                    if let Err(pause) = self.execute(client, turn, &request, options, shape, out) {
                        return Served { consumed, pause };
                    }
                    consumed += length;
                    continue;
                }
                Err(None) if client.access.needs_login() => {
                    let response = refusal_response(&client.access.login_refusal(), &mut message);
                    if let Response::Error { code, .. } = response {
                        turn.count_refusal(code);
                    }
                    self.replies.reply(out, |out| text::encode(out, Shape::Done, &response));
                }
                Err(None) => self.replies.reply(out, text::encode_help),
                Err(Some(error)) => {
                    turn.count_refusal(error.code());
                    self.replies.reply(out, |out| text::encode_line_error(out, &error));
                }
            }
            turn.count_without_command();
            consumed += length;
        }
    }

    /// Refuses the `SET` of a Redis or Memcached client, which would store a wrong value. `input`
    /// begins with a line of this length. Returns whether it has refused.
    fn refuse_other_protocol(
        &mut self,
        turn: &TurnContext<'_>,
        input: &[u8],
        length: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        if !std::mem::replace(&mut self.has_begun, true) && text::is_quoted_set(input) {
            let message = refuse_redis_commands("quotes", turn.server.resp_port);
            self.replies.reply(out, |out| out.extend_from_slice(message.as_bytes()));
            return true;
        }
        let is_memcached = is_memcached_set(input, length, &turn.server.limits());
        if is_memcached {
            let error = Response::Error { code: ErrorCode::BadRequest, message: MEMCACHED };
            self.replies.reply(out, |out| text::encode(out, Shape::Done, &error));
        }
        is_memcached
    }

    fn must_pause(
        &self,
        client: &ClientState,
        turn: &TurnContext<'_>,
        request: Option<&Request<'_>>,
        out: &[u8],
    ) -> Option<Pause> {
        let (owed, ready_bytes) = (self.replies.len(), self.replies.ready_bytes());
        if let Some(pause) = client.must_pause(turn, out, owed, ready_bytes) {
            return Some(pause);
        }
        match request {
            // These depend on the effects of all earlier requests.
            Some(
                Request::Status
                | Request::Members
                | Request::WhoIsLeader
                | Request::Transfer { .. }
                | Request::ChangeMembers { .. }
                | Request::Snapshot
                | Request::Watch(_),
            ) if !self.replies.is_empty() => Some(Pause::Replies),
            _ => None,
        }
    }

    fn execute(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        request: &Request<'_>,
        mut options: RequestOptions,
        shape: Shape,
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let command = command_of(request);
        let lifecycle = Lifecycle::begin_request(turn, client, command, request);
        (options.is_timed, options.is_plain) = (lifecycle.is_timed, command.is_plain());
        if self.watches && matches!(request, Request::Watch(_)) {
            turn.count_refusal(ErrorCode::BadRequest);
            let message = "this connection already has a watch; open one connection per watch";
            let response = Response::Error { code: ErrorCode::BadRequest, message };
            self.replies.reply(out, |out| text::encode(out, shape, &response));
        } else {
            let tag = self.replies.next_tag();
            let emit = |response: &Response<'_>, _: Option<&_>| {
                self.watches |= matches!(response, Response::Watching { .. });
                self.replies.reply(out, |out| text::encode(out, shape, response));
            };
            let outcome = client.execute(turn, tag, request, &options, emit);
            self.replies.settle(outcome, shape)?;
        }
        let waits = self.replies.newest() == Some(None);
        lifecycle.finish(turn, client, Submitted { protocol: "text", request, waits });
        Ok(())
    }
}

/// Whether the first `length` bytes are Memcached's `set`, and its value follows and is no request.
fn is_memcached_set(input: &[u8], length: usize, limits: &Limits) -> bool {
    let context = Context { value_bytes_max: usize::MAX, needs_login: false };
    input.starts_with(b"set ")
        && matches!(
        Decoder::default().decode(input, context, &mut Vec::new()),
        Decoded::Request(request) if matches!(request.action, Action::Operate(_))
        )
        && !matches!(text::parse(&input[length..], 0, limits), Ok(Some((Ok(_), _))))
}

/// Returns the error for a piped file of Redis commands, in RESP so that redis-cli shows it.
pub(super) fn refuse_redis_commands(misread: &str, resp_port: Option<u16>) -> String {
    let where_to = resp_port.map_or_else(
        || "start the server with --resp-listen HOST:PORT and send them there".into(),
        |port| format!("send them to port {port}, which parses them as Redis does"),
    );
    format!(
        "-ERR this looks like a file of Redis commands, and the {misread} would be stored: \
         {where_to}; nothing was applied\r\n"
    )
}
