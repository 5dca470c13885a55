//! Sending replies, and closing a connection.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::AsFd as _;

use kvorum_core::Instant;
use kvorum_protocol::resp::SharedLongReply;
use kvorum_protocol::{LogIndex, Response};

use super::batch::Transfer;
use super::{CloseState, Connection, Next};
use crate::frontends::{Frontend, Protocol as _};
use crate::output::{OutboxPool, Sent, UnsentReply};

/// Bytes that one connection may send per turn.
const SEND_BUDGET_BYTES: usize = 1 << 20;

impl Connection {
    /// Completes the read that waits under `tag` with a long reply, which was read at `version`.
    #[cold]
    pub fn complete_long(
        &mut self,
        tag: u32,
        reply: &SharedLongReply,
        version: LogIndex,
        pool: &mut OutboxPool,
    ) {
        let mut whole = Vec::new();
        match self.frontend.accepts_parts(tag) {
            Some(version) => {
                let command = self.frontend.resp().and_then(|it| it.saved_command(tag));
                self.outbox.push_long(UnsentReply::new(reply.clone(), version, command));
            }
            None => reply.write_whole(&mut whole),
        }
        self.complete(tag, &Response::Reply { version, reply: &whole }, None, version, pool);
    }

    /// Returns the transfer with which [`deliver`](Connection::deliver) would begin, without TLS.
    #[inline]
    pub fn batched_send(&self) -> Option<Transfer<'_>> {
        let may_send = self.writable && self.client.round.is_none() && !self.holds_output();
        let socket = self.stream.plain_socket().filter(|_| may_send)?;
        Some(Transfer::Send(socket.as_fd(), self.outbox.only_buffer()?))
    }

    /// Records that a batch has sent some of the output.
    #[inline]
    pub fn note_sent(&mut self, bytes: usize) {
        self.outbox.advance(bytes);
        self.usage.sent += bytes;
        self.stall_checks = 0;
    }

    /// Sends as much as the socket accepts. Returns the next step if the send budget is spent or
    /// the socket has failed.
    pub(super) fn send(&mut self, pool: &mut OutboxPool) -> Option<Next> {
        self.end_hold();
        let may_send = self.writable && self.client.round.is_none();
        if may_send && (self.outbox.len() > 0 || self.stream.wants_write()) {
            let buffered = self.stream.unsent_bytes();
            let sent = self.outbox.send(&mut self.stream, SEND_BUDGET_BYTES);
            let written = self.outbox.take_written();
            self.usage.sent += written;
            // TLS may still buffer encrypted output.
            let sent = match self.stream.flush() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(Sent::Blocked),
                flushed => flushed.and(sent),
            };
            if self.stream.unsent_bytes() < buffered + written {
                self.stall_checks = 0;
            }
            match sent {
                Ok(Sent::All) => {}
                Ok(Sent::Blocked) => self.writable = false,
                Ok(Sent::Budget) => return Some(Next::Again),
                Err(_) => return Some(Next::Drop),
            }
        }
        self.outbox.recycle(pool);
        None
    }

    /// Advances the close of a connection that takes no more requests.
    pub(super) fn finish(&mut self, now: Instant, read_buffer: &mut [u8]) -> Next {
        if self.close_state == CloseState::AfterReplies {
            if !self.frontend.is_settled() || self.unsent_bytes() > 0 {
                return self.await_reader(read_buffer);
            }
            self.stream.close();
            match self.stream.flush() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Next::Wait,
                Ok(()) if !self.input_ended => {}
                _ => return Next::Drop,
            }
            if self.stream.socket().shutdown(Shutdown::Write).is_err() {
                return Next::Drop;
            }
            self.close_state = CloseState::Lingering;
            self.inbox = Vec::new();
            self.unfinished_since = Some(now);
        }
        if self.readable {
            let space = read_buffer.len();
            // The input is discarded, so bypass TLS.
            if self.read_into(space, |stream| stream.socket().read(read_buffer)).is_err() {
                return Next::Drop;
            }
        }
        if self.input_ended {
            return Next::Drop;
        }
        if self.readable { Next::Again } else { Next::Wait }
    }

    /// Returns the bytes of output that the kernel has not accepted yet.
    #[inline]
    pub(super) fn unsent_bytes(&self) -> usize {
        self.outbox.len() + self.stream.unsent_bytes()
    }

    /// Stops taking requests. Pending replies are still sent.
    pub fn close(&mut self) {
        if self.close_state == CloseState::Open {
            self.close_state = CloseState::AfterReplies;
            self.unfinished_since = None;
        }
    }

    /// Like [`close`](Connection::close), but the requests that are pending get no reply.
    #[cold]
    pub fn close_without_replies(&mut self) {
        self.frontend = Frontend::Abandoned;
        self.close();
    }

    /// Whether it takes requests: neither the client nor the node has begun to close it.
    pub fn is_open(&self) -> bool {
        self.close_state == CloseState::Open
    }

    /// Whether either side has begun to close it, even if some input is still unread.
    pub fn is_closing(&self) -> bool {
        !self.is_open() || self.end_announced || self.input_ended
    }

    /// Whether output may still be pending.
    pub fn has_pending_output(&self) -> bool {
        self.close_state != CloseState::Lingering
    }
}
