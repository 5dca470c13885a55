//! Serves the binary protocol: replies carry the request's id and may overtake each other.

use std::time::Duration;

use kvorum_commands::{Spelled, command_of, would_log_password};
use kvorum_protocol::binary::{
    CONNECTION_ID, FrameError, RequestFrame, RequestHead, decode_request, encode_collection_change,
    encode_response, encode_response_at, encode_value_head,
};
use kvorum_protocol::error::DecodeError;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{ErrorCode, KeyChange, Limits, LogIndex, Read, Request, Response};
use kvorum_state::store::{Item, KeyHash};

use super::Protocol;
use crate::output::Replies;
use crate::request::{
    ClientState, Execution, Lifecycle, Pause, RequestOptions, Served, ServerContext, Submitted,
    TurnContext, WAITING_MAX, is_node_command,
};

/// How many frames are decoded ahead, so that the cache misses of their keys overlap.
const LOOKAHEAD: usize = 16;

/// The binary protocol state of a connection.
#[derive(Debug, Default)]
pub struct BinaryFrontend {
    /// The number of requests that wait for their reply.
    waiting: usize,
    /// Whether a request since the connection was last settled may wait for more than a commit.
    may_wait_long: bool,
    /// Whether the connection has had a watch, whose events must not be held.
    has_watched: bool,
    /// The error that ended the stream. It is sent after all pending replies.
    fatal_error: Option<FrameError>,
}

/// A frame that is decoded ahead, while its key is prefetched.
#[derive(Clone, Copy)]
struct Ahead<'a> {
    frame: RequestFrame<'a>,
    hash: Option<KeyHash>,
    /// Where the frame ends in the input.
    end: usize,
}

impl Protocol for BinaryFrontend {
    fn is_settled(&self) -> bool {
        self.waiting == 0
    }

    fn expects_reply_soon(&self) -> bool {
        self.waiting > 0 && !self.may_wait_long && !self.has_watched
    }

    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served {
        let mut consumed = 0;
        loop {
            let mut ahead: [Option<Ahead<'_>>; LOOKAHEAD] = [None; LOOKAHEAD];
            // This node's size limits must not reject keys that another group has accepted.
            let limits = if client.access.is_group { Limits::MAX } else { turn.server.limits() };
            let end_of_input = prefetch_frames(turn, &limits, input, consumed, &mut ahead);
            for next in ahead.iter().flatten() {
                if let Some(pause) = client.must_pause(turn, out, self.waiting, 0) {
                    return Served { consumed, pause };
                }
                out.is_last = next.end == input.len();
                if let Err(pause) = self.execute(client, turn, next, out) {
                    if pause == Pause::Backlog {
                        fetch_values(
                            client,
                            turn,
                            ahead.iter().flatten().filter(|it| it.end > next.end),
                        );
                    }
                    return Served { consumed, pause };
                }
                consumed = next.end;
            }
            match end_of_input {
                None => {}
                Some(Ok(pause)) => return Served { consumed, pause },
                Some(Err(error)) => {
                    turn.count_refusal(error.code());
                    self.fatal_error = Some(error);
                    self.send_fatal_error(out);
                    return Served { consumed: input.len(), pause: Pause::Close };
                }
            }
        }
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
        self.waiting -= 1;
        out.is_last = self.waiting == 0;
        reply(out, tag, response, item, applied);
        if self.fatal_error.is_some() {
            self.send_fatal_error(out);
        }
    }

    fn may_resume(&self) -> bool {
        self.waiting <= WAITING_MAX / 2
    }

    fn encode_fatal(&self, error: &Response<'_>, out: &mut Vec<u8>) {
        encode_response(out, CONNECTION_ID, error);
    }

    #[inline]
    fn key_of_get<'a>(
        &self,
        input: &'a [u8],
        server: &'a mut ServerContext,
    ) -> Option<(u8, &'a [u8])> {
        match decode_request(input, &server.limits()).ok()??.0.request {
            Ok(Request::Read(Read::Get(key))) => Some((0, key)),
            _ => None,
        }
    }

    fn encode_watch_event(&self, tag: u32, event: &Response<'_>, out: &mut Vec<u8>) -> bool {
        encode_response(out, tag, event);
        false
    }

    fn encode_collection_change(&self, tag: u32, change: &KeyChange<'_>, out: &mut Vec<u8>) {
        encode_collection_change(out, tag, change);
    }
}

const PASSWORD_IN_WRITE: DecodeError =
    DecodeError::Invalid("a write with a command that can hold a password");

impl BinaryFrontend {
    /// Executes one request.
    ///
    /// # Errors
    /// The pause after which it must be retried.
    #[inline]
    fn execute(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        next: &Ahead<'_>,
        out: &mut Replies<'_>,
    ) -> Result<(), Pause> {
        let head = &next.frame.head;
        let request = match &next.frame.request {
            Ok(Request::Write(write)) if would_log_password(&write.op) => Err(&PASSWORD_IN_WRITE),
            request => request.as_ref(),
        };
        let request = match request {
            Ok(request) => request,
            Err(error) => {
                let message = error.for_client();
                let response = Response::Error { code: error.code(), message: &message };
                encode_response(out, head.id, &response);
                turn.count_refusal(error.code());
                turn.count_without_command();
                return Ok(());
            }
        };
        let command = command_of(request);
        let lifecycle = Lifecycle::begin_request(turn, client, command, request);
        let options = RequestOptions {
            dialect: Default::default(),
            is_timed: lifecycle.is_timed,
            level: head.level,
            timeout: timeout_of(head),
            min_version: head.min_version,
            hash: next.hash,
            is_authorized: false,
            is_last: out.is_last,
            is_first: self.waiting == 0,
            may_wait_long: self.may_wait_long,
            is_concurrent: true,
            version: None,
            is_node_command: is_node_command(command),
            command,
            is_plain: command.is_plain(),
            is_costly: false,
            may_return_value: command.may_return_value(),
            with_collections: head.with_collections,
        };
        let applied = turn.node.applied();
        let emit = |response: &Response<'_>, item: Option<&_>| {
            reply(out, head.id, response, item, applied)
        };
        let outcome = client.execute(turn, head.id, request, &options, emit);
        self.has_watched |= matches!(request, Request::Watch(_));
        match outcome {
            Execution::Answered => {}
            Execution::Waiting => {
                let is_data = matches!(request, Request::Read(_) | Request::Write(_));
                self.may_wait_long =
                    self.may_wait_long && self.waiting > 0 || !is_data || command.blocks();
                self.waiting += 1;
            }
            Execution::Password => return Err(Pause::Password),
            Execution::Later => {
                let Request::Read(read) = request else { return Err(Pause::Backlog) };
                if turn.node.clients().has_order_for(read) {
                    return Err(Pause::Backlog);
                }
                // Refuse instead of pausing: sorting millions of keys takes seconds, and other
                // client threads may share this connection.
                turn.count_refusal(ErrorCode::Busy);
                let message = "the ordered key index is being built; try again shortly";
                let response = Response::Error { code: ErrorCode::Busy, message };
                encode_response(out, head.id, &response);
            }
        }
        let waits = outcome == Execution::Waiting;
        lifecycle.finish(turn, client, Submitted { protocol: "binary", request, waits });
        Ok(())
    }

    #[cold]
    fn send_fatal_error(&mut self, out: &mut Vec<u8>) {
        let Some(error) = self.fatal_error.take_if(|_| self.waiting == 0) else { return };
        let message = match error {
            FrameError::TooLong { .. } => format!("{error} (--value-bytes-max)"),
            _ => error.to_string(),
        };
        self.encode_fatal(&Response::Error { code: error.code(), message: &message }, out);
    }
}

/// Starts to fetch the cold values of frames that wait for an earlier one.
#[cold]
fn fetch_values<'a>(
    client: &ClientState,
    turn: &TurnContext<'_>,
    frames: impl Iterator<Item = &'a Ahead<'a>>,
) {
    if !turn.has_tiering() {
        return;
    }
    let (state, mut args) = (turn.node.state(), Args::new());
    for request in frames.filter_map(|it| it.frame.request.as_ref().ok()) {
        if let Spelled::Command(args, database) = Spelled::of(request, &mut args)
            && !client.fetch_ahead(turn, args, database, &|each| state.needed_items(request, each))
        {
            return;
        }
    }
}

/// Encodes a response, or sends a large value directly from the store.
#[inline]
fn reply(
    out: &mut Replies<'_>,
    id: u32,
    response: &Response<'_>,
    item: Option<&Item>,
    applied: LogIndex,
) {
    match item.filter(|item| out.sends(item.value().len())) {
        Some(item) => {
            let crc = encode_value_head(out, id, item.version(), item.value());
            out.send(item, &crc);
        }
        None => encode_response_at(out, id, response, applied),
    }
}

/// Decodes the frames from `offset` on into `ahead`, and prefetches the keys of GETs. Returns why
/// the input ends, or `None` if there may be more frames.
#[inline]
fn prefetch_frames<'a>(
    turn: &TurnContext<'_>,
    limits: &Limits,
    input: &'a [u8],
    offset: usize,
    ahead: &mut [Option<Ahead<'a>>; LOOKAHEAD],
) -> Option<Result<Pause, FrameError>> {
    let end_of_input = decode_frames(turn, limits, input, offset, ahead);
    turn.node.store().table.prefetch(ahead.iter().flatten().filter_map(|next| next.hash));
    end_of_input
}

#[inline]
fn decode_frames<'a>(
    turn: &TurnContext<'_>,
    limits: &Limits,
    input: &'a [u8],
    mut offset: usize,
    ahead: &mut [Option<Ahead<'a>>; LOOKAHEAD],
) -> Option<Result<Pause, FrameError>> {
    for slot in ahead {
        let (frame, length) = match decode_request(&input[offset..], limits) {
            Ok(Some(decoded)) => decoded,
            Ok(None) => {
                let at_least = kvorum_protocol::binary::frame_bytes(&input[offset..]);
                return Some(Ok(Pause::NeedMore { at_least }));
            }
            Err(error) => return Some(Err(error)),
        };
        let hash = match frame.request {
            Ok(Request::Read(Read::Get(key))) => Some(turn.node.store().table.announce(0, key)),
            _ => None,
        };
        offset += length;
        *slot = Some(Ahead { frame, hash, end: offset });
    }
    None
}

fn timeout_of(head: &RequestHead) -> Option<Duration> {
    (head.timeout_ms > 0).then(|| Duration::from_millis(u64::from(head.timeout_ms)))
}
