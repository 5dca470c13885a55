//! Reading a connection's input.

use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd as _;

use kvorum_core::Instant;
use kvorum_protocol::ErrorCode;
use kvorum_tls::Stream;
use mio::net::TcpStream;

use super::batch::Transfer;
use super::{Connection, TlsState};
use crate::frontends::Protocol as _;
use crate::output::OutboxPool;
use crate::request::{Pause, ServerContext, TurnContext};

/// Bytes of one large request that are read per turn, so that other connections are served.
const LARGE_READ_BYTES: usize = 1 << 20;

/// Bytes read beyond a large request: enough for the next one's length, and cheap to move to the
/// front.
const OVERREAD_BYTES: usize = 1 << 10;

/// The buffer of a connection that is read ahead. The cache line beyond a power of two keeps the
/// buffers of a group out of each other's cache sets.
pub const SHORT_READ_BYTES: usize = (8 << 10) + 64;

/// A connection that fills that buffer is not read ahead until it has made this many short reads,
/// because input that does not fit takes two turns.
const SHORT_READS_MIN: u8 = 32;

/// A longer request is not decoded twice.
const PEEK_BYTES: usize = 256;

/// The location of this turn's input.
pub(super) enum Filled<'a> {
    /// There is no input.
    Nothing,
    /// In a buffer that all connections share.
    Shared(&'a [u8]),
    /// In the connection's own inbox.
    Inbox,
}

impl Connection {
    /// Whether the next input starts a request that can be served at once.
    pub(super) fn awaits_request(&self) -> bool {
        let is_served =
            self.is_open() && self.rejection.is_none() && self.tls_state != TlsState::Handshake;
        let is_drained = self.inbox.is_empty() && self.unread_bytes() == 0;
        is_served && is_drained && matches!(self.pause, Pause::NeedMore { .. })
    }

    fn may_read_ahead(&self, now: Instant) -> bool {
        self.readable
            && self.short_reads_needed == 0
            && self.awaits_request()
            && !self.client.is_rate_limited(now)
    }

    /// Returns the transfer that [`read_ahead`](Connection::read_ahead) would make, without TLS.
    #[inline]
    pub fn batched_receive<'a>(
        &'a self,
        now: Instant,
        buffer: &'a mut [u8],
    ) -> Option<Transfer<'a>> {
        let socket = self.stream.plain_socket().filter(|_| self.may_read_ahead(now))?;
        Some(Transfer::Receive(socket.as_fd(), buffer))
    }

    /// Reads ahead if the connection awaits a request, unless a batch has `received` into `buffer`.
    /// Returns the byte count. The caller must pass the bytes to [`serve`](Connection::serve) or
    /// [`defer_input`](Connection::defer_input).
    pub fn read_ahead(
        &mut self,
        now: Instant,
        buffer: &mut [u8],
        received: Option<io::Result<usize>>,
    ) -> usize {
        if received.is_none() && !self.may_read_ahead(now) {
            return 0;
        }
        let space = buffer.len();
        let read = self.read_into(space, |stream| received.unwrap_or_else(|| stream.read(buffer)));
        read.unwrap_or_else(|_| {
            self.pause = Pause::Abort;
            0
        })
    }

    /// Keeps input that was read ahead but cannot be served now.
    pub fn defer_input(&mut self, input: &[u8]) {
        if self.is_open() {
            self.pending_input.push(input);
        }
    }

    /// Returns the database and the key if `input` begins with a short GET.
    pub fn key_of_get<'a>(
        &self,
        input: &'a [u8],
        server: &'a mut ServerContext,
    ) -> Option<(u8, &'a [u8])> {
        self.frontend.key_of_get(&input[..input.len().min(PEEK_BYTES)], server)
    }

    /// Fetches input from the socket, or the leftovers of a pause. The inbox does not grow beyond
    /// `inbox_bytes_max`.
    pub(super) fn fill<'a>(
        &mut self,
        read_buffer: &'a mut [u8],
        inbox_bytes_max: usize,
    ) -> io::Result<Filled<'a>> {
        let Pause::NeedMore { at_least } = self.pause else { return Ok(Filled::Inbox) };
        if !self.pending_input.is_empty() {
            self.pending_input.take(&mut self.inbox, at_least);
            if self.inbox.len() >= at_least {
                return Ok(Filled::Inbox);
            }
        }
        let had = self.inbox.len();
        if at_least <= read_buffer.len() / 2 && had <= read_buffer.len() / 2 {
            if !self.readable {
                return Ok(Filled::Nothing);
            }
            read_buffer[..had].copy_from_slice(&self.inbox);
            let space = read_buffer.len() - had;
            let count = self.read_into(space, |stream| stream.read(&mut read_buffer[had..]))?;
            return Ok(if count == 0 {
                Filled::Nothing
            } else {
                Filled::Shared(&read_buffer[..had + count])
            });
        }
        // Read a large request directly into the inbox.
        while self.readable && self.inbox.len() < at_least.min(had + LARGE_READ_BYTES) {
            // With little spare capacity, one TLS record would take thousands of reads.
            if self.inbox.capacity() - self.inbox.len() < OVERREAD_BYTES {
                self.grow_inbox(at_least, inbox_bytes_max)?;
            }
            let mut inbox = std::mem::take(&mut self.inbox);
            let space = self.stream.space_in(&inbox);
            let read = self.read_into(space, |stream| stream.read_onto(&mut inbox));
            self.inbox = inbox;
            if read? == 0 {
                break;
            }
        }
        if self.inbox.len() < at_least { Ok(Filled::Nothing) } else { Ok(Filled::Inbox) }
    }

    /// Handles an error of [`fill`](Connection::fill). If the inbox may not grow, the frontend can
    /// discard the request in it.
    #[cold]
    pub(super) fn abandon_request(
        &mut self,
        error: io::Error,
        turn: &mut TurnContext<'_>,
        pool: &mut OutboxPool,
    ) -> io::Result<Filled<'static>> {
        if error.kind() != ErrorKind::OutOfMemory {
            return Err(error);
        }
        if self.frontend.abandon_request(&self.inbox, self.outbox.buffer(pool)) {
            turn.count_refusal(ErrorCode::Busy);
            return Ok(Filled::Inbox);
        }
        let peer = self.client.peer;
        log::warn!("{peer}: closed: the memory limit for incomplete requests is reached");
        Err(error)
    }

    /// Grows the inbox for a request of `at_least` bytes, in one step if possible. Growth is
    /// bounded by the bytes received, not by the length that the client claims.
    fn grow_inbox(&mut self, at_least: usize, inbox_bytes_max: usize) -> io::Result<()> {
        let length = self.inbox.len();
        if length >= inbox_bytes_max {
            return Err(ErrorKind::OutOfMemory.into());
        }
        let in_socket = rustix::io::ioctl_fionread(self.stream.socket())?;
        let arrived = length + usize::try_from(in_socket).expect("FIONREAD returns an int");
        // Grow geometrically: lines and multi-bulk commands do not declare their total length.
        let wanted = (at_least + OVERREAD_BYTES).max(length + length / 2);
        self.inbox
            .reserve_exact(wanted.min(2 * arrived + OVERREAD_BYTES).min(inbox_bytes_max) - length);
        Ok(())
    }

    /// Calls `read`, whose buffer has `space` bytes, and updates the readiness flags. Returns 0 if
    /// the read would block, or at end of input.
    pub(super) fn read_into(
        &mut self,
        space: usize,
        read: impl FnOnce(&mut Stream<TcpStream>) -> io::Result<usize>,
    ) -> io::Result<usize> {
        match read(&mut self.stream) {
            Ok(0) => {
                self.readable = false;
                self.input_ended = true;
                Ok(0)
            }
            // Many clients omit the TLS `close_notify`. Truncation cannot shorten a request,
            // because each is self-delimiting.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                self.readable = false;
                self.input_ended = true;
                Ok(0)
            }
            Ok(count) => {
                self.usage.received += count;
                self.short_reads_needed = match count {
                    ..SHORT_READ_BYTES => self.short_reads_needed.saturating_sub(1),
                    _ => SHORT_READS_MIN,
                };
                // A short read has drained the socket, which saves another read. But keep reading
                // after a hang-up event, which the kernel does not repeat.
                if count < space && !self.end_announced && !self.stream.has_more() {
                    self.readable = false;
                }
                Ok(count)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.readable = false;
                Ok(0)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(0),
            Err(error) => Err(error),
        }
    }
}
