//! How input comes in.

use std::io::{self, ErrorKind, Read};

use kvorum_protocol::binary::decode_request;
use kvorum_protocol::resp::{Decoded, Decoder};
use kvorum_protocol::{Read::Get, Request};
use mio::net::TcpStream;

use super::{Connection, Protocol, Security};
use crate::net::clients::settings::Server;
use crate::net::clients::turn::Pause;
use crate::tls::Stream;

/// A connection that has read so much of one large request in a turn lets the others come first.
const LARGE_READ_BYTES: usize = 1 << 20;

/// What is read behind a large request: enough to tell the length of the next one, and little to
/// move to the front.
const BEHIND_BYTES: usize = 1 << 10;

/// A longer request is not decoded twice.
const GLANCE_BYTES: usize = 256;

const RESP_GET: &[u8] = b"*2\r\n$3\r\nGET";

/// Where the input of this turn is.
pub(super) enum Filled<'a> {
    /// There is none.
    Nothing,
    /// In a buffer of all connections.
    Shared(&'a [u8]),
    /// In the connection's own inbox.
    Inbox,
}

impl Connection {
    /// Whether whatever comes next begins a request, and is served at once.
    pub(super) fn awaits_request(&self) -> bool {
        let is_served =
            self.is_open() && self.refused.is_none() && self.security != Security::Handshake;
        let is_drained = self.inbox.is_empty() && self.unread_bytes() == 0;
        is_served && is_drained && matches!(self.pause, Pause::NeedMore { .. })
    }

    /// Reads before its turn, if it awaits a request; answers how many bytes. They have to go to
    /// [`serve`](Connection::serve) or [`keep`](Connection::keep).
    pub fn read_ahead(&mut self, buffer: &mut [u8]) -> usize {
        if !self.readable || !self.awaits_request() {
            return 0;
        }
        self.read_into(buffer.len(), |stream| stream.read(buffer)).unwrap_or_else(|_| {
            self.pause = Pause::Abort;
            0
        })
    }

    /// Keeps what was read ahead and can not be served now.
    pub fn keep(&mut self, input: &[u8]) {
        if self.is_open() {
            self.held.push(input);
        }
    }

    /// The key of the GET with which `input` begins, as far as a glance tells.
    pub fn key_of_get<'a>(&self, input: &'a [u8], server: &'a mut Server) -> Option<&'a [u8]> {
        let limits = server.limits();
        let input = &input[..input.len().min(GLANCE_BYTES)];
        match self.protocol {
            Protocol::Binary(_) => match decode_request(input, &limits).ok()??.0.request {
                Ok(Request::Read(Get(key))) => Some(key),
                _ => None,
            },
            Protocol::Resp(_) if input.get(..RESP_GET.len())?.eq_ignore_ascii_case(RESP_GET) => {
                let decoded = Decoder::default().decode(input, &limits, &mut server.args);
                matches!(decoded, Ok(Decoded::Command { .. })).then(|| server.args.of(input).get(1))
            }
            _ => None,
        }
    }

    /// Brings input near: from the socket, or what a pause has left over. The inbox does not grow
    /// beyond `inbox_bytes_max`.
    pub(super) fn fill<'a>(
        &mut self,
        shared: &'a mut [u8],
        inbox_bytes_max: usize,
    ) -> io::Result<Filled<'a>> {
        let Pause::NeedMore { at_least } = self.pause else { return Ok(Filled::Inbox) };
        if !self.held.is_empty() {
            self.held.take(&mut self.inbox, at_least);
            if self.inbox.len() >= at_least {
                return Ok(Filled::Inbox);
            }
        }
        let had = self.inbox.len();
        if at_least <= shared.len() / 2 && had <= shared.len() / 2 {
            if !self.readable {
                return Ok(Filled::Nothing);
            }
            shared[..had].copy_from_slice(&self.inbox);
            let space = shared.len() - had;
            let count = self.read_into(space, |stream| stream.read(&mut shared[had..]))?;
            return Ok(if count == 0 {
                Filled::Nothing
            } else {
                Filled::Shared(&shared[..had + count])
            });
        }
        // One large request: straight to where it stays.
        while self.readable && self.inbox.len() < at_least.min(had + LARGE_READ_BYTES) {
            // Through a few spare bytes, a record of TLS would come in thousands of reads.
            if self.inbox.capacity() - self.inbox.len() < BEHIND_BYTES {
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

    /// Makes room for a request of `at_least` bytes, at best in one step. But memory follows what
    /// has arrived, not what the client claims.
    fn grow_inbox(&mut self, at_least: usize, inbox_bytes_max: usize) -> io::Result<()> {
        let held = self.inbox.len();
        if held >= inbox_bytes_max {
            log::warn!(
                "{}: closed: requests that are not finished hold too much",
                self.client.peer
            );
            return Err(ErrorKind::OutOfMemory.into());
        }
        let in_socket = rustix::io::ioctl_fionread(self.stream.socket())?;
        let arrived = held + usize::try_from(in_socket).expect("an int of the kernel");
        // A line, or a command of many words, does not tell its length.
        let wanted = (at_least + BEHIND_BYTES).max(held + held / 2);
        self.inbox
            .reserve_exact(wanted.min(2 * arrived + BEHIND_BYTES).min(inbox_bytes_max) - held);
        Ok(())
    }

    /// Reads with `read`, which offers `space` bytes of room, and keeps the socket's flags. Zero
    /// when there is nothing now, or nothing more at all.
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
            // Many clients end TLS without the words for it. Whoever cuts the stream on its way
            // cuts no request short: each says where it ends.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                self.readable = false;
                self.input_ended = true;
                Ok(0)
            }
            Ok(count) => {
                self.traffic_bytes.0 += count;
                // A short read has emptied the socket, which saves the read that would say so;
                // but not the end of input, which the kernel does not announce twice.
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
