//! Handles clients that do not read their replies, and rejected connections.
//!
//! A connection with many unsent replies is paused, so the client gets them as fast as it reads.
//! But a client that sends all its requests before reading any reply would deadlock with the
//! server. So when the socket has accepted nothing for a while, input is buffered, and served once
//! the client reads.

use std::collections::VecDeque;
use std::io::Read as _;

use kvorum_core::Instant;
use kvorum_protocol::{ErrorCode, Response};

use super::handshake::TlsState;
use super::{CloseState, Connection, Next};
use crate::frontends::{Frontend, Protocol as _};
use crate::output::{OUTBOX_BYTES_SOFT, OutboxPool};
use crate::request::{Pause, ServerContext, TurnContext};

/// A client counts as stalled after this many checks without progress.
const STALL_CHECKS_MAX: u8 = 2;

impl Connection {
    /// Returns the bytes that are buffered because the client does not read.
    pub fn unread_bytes(&self) -> usize {
        self.unsent_bytes() + self.pending_input.len()
    }

    /// Runs a periodic stall check. Returns `None` if none is needed. Returns true if the
    /// connection must be served again: it has just stalled, or buffer space may be available.
    pub fn check_stall(&mut self, now: Instant) -> Option<bool> {
        if std::mem::take(&mut self.awaits_capacity) {
            return Some(true);
        }
        if self.stall_checks == STALL_CHECKS_MAX || !self.awaits_client() {
            return None;
        }
        self.stall_checks += 1;
        self.progress_at = now;
        Some(self.stall_checks == STALL_CHECKS_MAX)
    }

    /// Whether the connection waits for the client to read, or to send its first bytes.
    fn awaits_client(&self) -> bool {
        self.unsent_bytes() > 0 || self.rejection.is_some() && self.close_state == CloseState::Open
    }

    /// Whether the client has stalled with unread replies.
    pub fn is_stalled(&self) -> bool {
        self.stall_checks == STALL_CHECKS_MAX && self.unsent_bytes() > 0
    }

    /// Returns since when the client has accepted none of its output.
    pub fn stalled_since(&self) -> Option<Instant> {
        (self.is_stalled() || self.is_flow_controlled()).then_some(self.progress_at)
    }

    /// Tries to send to a stalled client, and returns whether it must be served. The kernel reports
    /// a socket as writable only when a third of its buffer is free, which takes a slow client
    /// long.
    pub fn probe_stall(&mut self, now: Instant, pool: &mut OutboxPool) -> bool {
        if !self.is_stalled() {
            return false;
        }
        self.writable = true;
        let must_serve = self.send(pool).is_some() || !self.is_stalled();
        if must_serve {
            self.progress_at = now;
        }
        must_serve
    }

    /// Whether it has output for which the client has not opened its HTTP/2 window.
    pub fn is_flow_controlled(&self) -> bool {
        let service = self.frontend.service().map(|it| it.borrow());
        service.is_some_and(|it| it.offers_http_2() && it.held_bytes(self.id()).1 > 0)
    }

    /// Whether the connection is abandoned, and its unread replies are dropped.
    pub fn is_abandoned(&self) -> bool {
        matches!(self.frontend, Frontend::Abandoned)
    }

    /// Returns the next step for an idle connection.
    pub(super) fn idle_step(&self) -> Next {
        let can_stall = self.stall_checks < STALL_CHECKS_MAX && self.awaits_client();
        if can_stall || self.frontend.is_collecting() { Next::AwaitClient } else { Next::Wait }
    }

    /// Returns the unsent bytes above which the connection pauses. A stalled client's replies may
    /// take as much memory as its buffered requests; most replies are shorter than their request.
    pub(super) fn outbox_bytes_max(&self) -> usize {
        if self.is_stalled() {
            self.pending_input.len().max(OUTBOX_BYTES_SOFT)
        } else {
            OUTBOX_BYTES_SOFT
        }
    }

    /// Whether the client must read before it is served again. While the total output is over its
    /// limit, every client must read all of its replies.
    pub(super) fn must_read_first(&self, server: &ServerContext) -> bool {
        self.unsent_bytes() > self.outbox_bytes_max()
            || self.unsent_bytes() > 0
                && server.buffers.has_no_capacity_for(self.client.memory_left())
    }

    /// Buffers the input of a stalled client, which may be blocked on sending a long pipeline. Its
    /// requests are served while the replies take less memory than the buffered input.
    pub(super) fn buffer_input(&mut self, turn: &TurnContext<'_>, read_buffer: &mut [u8]) -> Next {
        if turn.server.buffers.has_no_capacity_for(self.client.memory_left()) {
            self.awaits_capacity = true;
            return Next::AwaitClient;
        }
        if !self.is_stalled() || !self.readable {
            return self.idle_step();
        }
        let space = read_buffer.len();
        let Ok(count) = self.read_into(space, |stream| stream.read(read_buffer)) else {
            return Next::Drop;
        };
        self.pending_input.push(&read_buffer[..count]);
        if self.readable || !self.must_read_first(turn.server) {
            Next::Again
        } else {
            self.idle_step()
        }
    }

    /// Sends the error to a rejected connection, and closes it. A link from another group is
    /// admitted instead, in one of the places for rejected connections.
    pub(super) fn reject(
        &mut self,
        reason: &str,
        turn: &mut TurnContext<'_>,
        read_buffer: &mut [u8],
        pool: &mut OutboxPool,
    ) -> Next {
        // Input that followed a TLS handshake is already buffered.
        let mut first = Vec::new();
        self.pending_input.take(&mut first, read_buffer.len());
        let space = read_buffer.len();
        let Ok(count) = self.read_into(space, |stream| stream.read(read_buffer)) else {
            return Next::Drop;
        };
        first.extend_from_slice(&read_buffer[..count]);
        if self.tls_state == TlsState::Unknown
            && !first.is_empty()
            && let Some(served) = self.detect_tls(turn, &first, pool)
        {
            match served.pause {
                Pause::Abort => return Next::Drop,
                Pause::Close => self.close_state = CloseState::AfterReplies,
                // TLS detection needs two bytes: wait for the second, or time out.
                _ if served.consumed == 0 => self.pending_input.push(&first),
                _ => {}
            }
            return if self.readable { Next::Again } else { self.idle_step() };
        }
        if super::opens_link(&first, turn) {
            self.rejection = None;
            self.pending_input.push(&first);
            return Next::Again;
        }
        let awaits_format = first.is_empty()
            && (self.frontend.is_undetected() || self.frontend.service().is_some());
        if awaits_format && !self.input_ended && self.stall_checks < STALL_CHECKS_MAX {
            return self.idle_step();
        }
        let error = self.frontend.rejection(&first, ErrorCode::Busy, reason);
        self.outbox.buffer(pool).extend(error);
        self.close_state = CloseState::AfterReplies;
        match self.send(pool) {
            Some(next) => next,
            None => self.finish(turn.now.monotonic, read_buffer),
        }
    }

    /// Drops the client's unread replies, and queues an error after the part that is kept.
    pub fn abandon(&mut self, now: Instant, message: &str, pool: &mut OutboxPool) {
        self.outbox.abandon();
        self.inbox = Vec::new();
        self.pending_input = InputQueue::default();
        // Unanswered requests may have been executed.
        let response = Response::Error { code: ErrorCode::QuorumTimeout, message };
        self.frontend.encode_fatal(&response, self.outbox.buffer(pool));
        self.frontend = Frontend::Abandoned;
        self.close_state = CloseState::AfterReplies;
        self.unfinished_since = Some(now);
    }

    /// Waits for the client to read the last replies. Discards the input of an abandoned client,
    /// which may not read until it has sent everything.
    pub(super) fn await_reader(&mut self, read_buffer: &mut [u8]) -> Next {
        if !self.is_abandoned() || !self.readable {
            return self.idle_step();
        }
        let space = read_buffer.len();
        match self.read_into(space, |stream| stream.read(read_buffer)) {
            Ok(_) => Next::Again,
            Err(_) => Next::Drop,
        }
    }
}

/// The chunk size limit, which keeps copies small when the queue grows or drains.
const CHUNK_BYTES_MAX: usize = 128 << 10;

/// A byte queue whose memory is proportional to its length.
#[derive(Debug, Default)]
pub struct InputQueue {
    /// No chunk is empty.
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl InputQueue {
    /// Appends bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        match self.chunks.back_mut() {
            Some(last) if last.len() + bytes.len() <= CHUNK_BYTES_MAX => {
                last.extend_from_slice(bytes);
            }
            _ if bytes.is_empty() => {}
            _ => self.chunks.push_back(bytes.to_vec()),
        }
    }

    /// Moves the oldest chunks to `inbox` until it holds `at_least` bytes. Moves at least one.
    pub fn take(&mut self, inbox: &mut Vec<u8>, at_least: usize) {
        while let Some(chunk) = self.chunks.pop_front() {
            self.bytes -= chunk.len();
            inbox.extend_from_slice(&chunk);
            if inbox.len() >= at_least {
                break;
            }
        }
        if self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
    }

    /// Returns the number of bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes
    }

    /// Whether the queue is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_leave_in_arrival_order() {
        let mut queue = InputQueue::default();
        let mut expected = Vec::new();
        for n in 0..10_000_u32 {
            queue.push(&n.to_le_bytes());
            expected.extend(n.to_le_bytes());
        }
        queue.push(&[7; CHUNK_BYTES_MAX]);
        expected.extend([7; CHUNK_BYTES_MAX]);
        queue.push(&[]);
        assert_eq!((queue.len(), queue.chunks.len()), (expected.len(), 2));
        let mut inbox = Vec::new();
        queue.take(&mut inbox, 1);
        assert_eq!(inbox.len(), 40_000);
        queue.take(&mut inbox, usize::MAX);
        assert!(inbox == expected && queue.is_empty());
    }
}
