//! Handles clients that do not read their replies, and rejected connections.
//!
//! A connection with many unsent replies is paused, so the client gets them as fast as it reads.
//! But a client that sends all its requests before reading any reply would deadlock with the
//! server. So when the socket has accepted nothing for a while, input is buffered, and served once
//! the client reads.

use std::io::Read as _;

use kvorum_protocol::binary::{CONNECTION_ID, encode_response};
use kvorum_protocol::text::{self, Shape};
use kvorum_protocol::{ErrorCode, Response, resp};

use super::securing::Security;
use super::{Connection, Ending, Next, Protocol};
use crate::core::Instant;
use crate::server::connection::detect_protocol::refusal;
use crate::server::connection::held::Held;
use crate::server::connection::outbox::OutboxPool;
use crate::server::request::context::ServerContext;
use crate::server::request::turn::{OUTBOX_BYTES_SOFT, Pause, Turn};

/// A client counts as stalled after this many checks without progress.
const LOOKS_MAX: u8 = 2;

impl Connection {
    /// Bytes that are kept because its client does not read.
    pub fn unread_bytes(&self) -> usize {
        self.unsent_bytes() + self.held.len()
    }

    /// Runs a periodic stall check. Returns `None` if none is needed. Returns true if the
    /// connection must be served again: it has just stalled, or buffer space may be available.
    pub fn look(&mut self) -> Option<bool> {
        if std::mem::take(&mut self.awaits_room) {
            return Some(true);
        }
        if self.looks == LOOKS_MAX || !self.awaits_client() {
            return None;
        }
        self.looks += 1;
        Some(self.looks == LOOKS_MAX)
    }

    /// Whether the connection waits for the client to read, or to send its first bytes.
    fn awaits_client(&self) -> bool {
        self.unsent_bytes() > 0 || self.refused.is_some() && self.ending == Ending::No
    }

    /// Whether the client has stalled with unread replies.
    pub fn is_stuck(&self) -> bool {
        self.looks == LOOKS_MAX && self.unsent_bytes() > 0
    }

    /// Whether the connection is abandoned, and its unread replies are dropped.
    pub fn is_given_up(&self) -> bool {
        matches!(self.protocol, Protocol::GivenUp)
    }

    /// Returns the next step for an idle connection.
    pub(super) fn rest(&self) -> Next {
        if self.looks < LOOKS_MAX && self.awaits_client() { Next::AwaitClient } else { Next::Wait }
    }

    /// Returns the unsent bytes above which the connection pauses. A stalled client's replies may
    /// take as much memory as its buffered requests; most replies are shorter than their request.
    pub(super) fn outbox_bytes_max(&self) -> usize {
        if self.is_stuck() { self.held.len().max(OUTBOX_BYTES_SOFT) } else { OUTBOX_BYTES_SOFT }
    }

    /// Whether the client must read before it is served again. While the total output is over its
    /// limit, every client must read all of its replies.
    pub(super) fn has_to_read(&self, server: &ServerContext) -> bool {
        self.unsent_bytes() > self.outbox_bytes_max()
            || self.unsent_bytes() > 0 && server.has_no_room_for(&self.client)
    }

    /// Buffers the input of a stalled client, which may be blocked on sending a long pipeline. Its
    /// requests are served while the replies take less memory than the buffered input.
    pub(super) fn hold(&mut self, turn: &Turn<'_>, shared: &mut [u8]) -> Next {
        if turn.server.has_no_room_for(&self.client) {
            self.awaits_room = true;
            return Next::AwaitClient;
        }
        if !self.is_stuck() || !self.readable {
            return self.rest();
        }
        let space = shared.len();
        let Ok(count) = self.read_into(space, |stream| stream.read(shared)) else {
            return Next::Drop;
        };
        self.held.push(&shared[..count]);
        if self.readable || !self.has_to_read(turn.server) { Next::Again } else { self.rest() }
    }

    /// Sends the error to a rejected connection, and closes it.
    pub(super) fn refuse(
        &mut self,
        why: &str,
        turn: &mut Turn<'_>,
        shared: &mut [u8],
        pool: &mut OutboxPool,
    ) -> Next {
        // Input that followed a TLS handshake is already buffered.
        let mut first = Vec::new();
        self.held.take(&mut first, 1);
        let space = shared.len();
        let Ok(count) = self.read_into(space, |stream| stream.read(shared)) else {
            return Next::Drop;
        };
        first.extend_from_slice(&shared[..count]);
        if self.security == Security::Unknown
            && !first.is_empty()
            && let Some(served) = self.look_for_tls(turn, &first, pool)
        {
            match served.pause {
                Pause::Abort => return Next::Drop,
                Pause::Close => self.ending = Ending::AfterReplies,
                // TLS detection needs two bytes: wait for the second, or time out.
                _ if served.consumed == 0 => self.held.push(&first),
                _ => {}
            }
            return if self.readable { Next::Again } else { self.rest() };
        }
        let count = first.len();
        let speaks_resp = matches!(self.protocol, Protocol::Resp(_));
        if count == 0 && !speaks_resp && !self.input_ended && self.looks < LOOKS_MAX {
            return self.rest();
        }
        let first = if speaks_resp { &b"*"[..] } else { &first };
        let words = refusal(first, ErrorCode::Busy, why);
        self.outbox.buffer(pool).extend_from_slice(words.as_bytes());
        self.ending = Ending::AfterReplies;
        match self.send(pool) {
            Some(next) => next,
            None => self.finish(turn.now.monotonic, shared),
        }
    }

    /// Drops the client's unread replies, and queues an error after the part that is kept.
    pub fn give_up(&mut self, now: Instant, message: &str, pool: &mut OutboxPool) {
        self.outbox.give_up();
        self.inbox = Vec::new();
        self.held = Held::default();
        // Unanswered requests may have been executed.
        let response = Response::Error { code: ErrorCode::QuorumTimeout, message };
        let out = self.outbox.buffer(pool);
        match &self.protocol {
            Protocol::Unknown { .. } | Protocol::GivenUp => {}
            Protocol::Binary(_) => encode_response(out, CONNECTION_ID, &response),
            Protocol::Text(_) => text::encode(out, Shape::Done, &response),
            Protocol::Resp(side) => {
                resp::encode(out, side.state().version(), resp::Shape::Done, &response);
            }
        }
        self.protocol = Protocol::GivenUp;
        self.ending = Ending::AfterReplies;
        self.unfinished_since = Some(now);
    }

    /// Waits for the client to read the last replies. Discards the input of an abandoned client,
    /// which may not read until it has sent everything.
    pub(super) fn await_reader(&mut self, shared: &mut [u8]) -> Next {
        if !self.is_given_up() || !self.readable {
            return self.rest();
        }
        let space = shared.len();
        match self.read_into(space, |stream| stream.read(shared)) {
            Ok(_) => Next::Again,
            Err(_) => Next::Drop,
        }
    }
}
