//! A pipeline's non-blocking connection to one server.

use std::io;
use std::time::Instant;

use kvorum_protocol::Request;
use kvorum_protocol::binary::{RequestHead, ResponseFrame, encode_request};
use mio::{Registry, Token};

use super::plan::Taken;
use crate::endpoint::Endpoint;
use crate::failure::Failure;
use crate::greeting::Home;
use crate::input::Input;
use crate::socket::{OPEN_TIMEOUT, Socket, part};

/// One read receives a whole window of replies, up to this size.
const SPACE_BYTES_MIN: usize = 128 << 10;

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Not connected.
    Closed,
    /// The TCP connect is in progress.
    Connecting,
    /// The handshake has not yet verified the server's cluster. Requests are held back.
    Greeting,
    /// Ready for requests and replies.
    Open,
}

/// A connection that is opened on demand.
#[derive(Debug)]
pub(super) struct Link {
    home: Home,
    stage: Stage,
    socket: Option<Socket>,
    /// The deadline of the current connection attempt.
    opens_until: Option<Instant>,
    /// The number of failed attempts, used to rotate through a host's addresses.
    failures: usize,
    /// The send buffer. The first `sent` bytes are already sent.
    output: Vec<u8>,
    sent: usize,
    /// The socket's send buffer is full; wait for a writable event.
    is_full: bool,
    input: Input,
}

impl Link {
    /// Creates an unconnected link, which only accepts servers of `home`'s cluster.
    pub(super) fn new(home: &Home) -> Link {
        Link {
            home: home.clone(),
            stage: Stage::Closed,
            socket: None,
            opens_until: None,
            failures: 0,
            output: Vec::new(),
            sent: 0,
            is_full: false,
            input: Input::with_space(SPACE_BYTES_MIN),
        }
    }

    /// When [`flush`](Link::flush) is to be called at the latest.
    pub(super) fn wakes_at(&self) -> Option<Instant> {
        self.opens_until
    }

    /// Buffers a request, whether or not the link is connected, and returns its size.
    #[inline]
    pub(super) fn append(&mut self, head: &RequestHead, request: &Request<'_>) -> usize {
        let before = self.output.len();
        encode_request(&mut self.output, head, request);
        self.output.len() - before
    }

    /// Sends as much as the socket accepts, or starts connecting if necessary.
    #[inline]
    pub(super) fn flush(
        &mut self,
        address: &str,
        registry: &Registry,
        token: Token,
        now: Instant,
    ) -> Result<Taken, Failure> {
        match self.stage {
            _ if self.output.is_empty() => Ok(Taken::default()),
            Stage::Closed => {
                // CAVEAT: name resolution blocks.
                self.connect(&Endpoint::resolve(address)?, address, registry, token, now)?;
                Ok(Taken::default())
            }
            Stage::Connecting | Stage::Greeting => match self.opens_until {
                Some(until) if until <= now => Err(self.explained(Failure::Silent)),
                _ => Ok(Taken::default()),
            },
            Stage::Open => self.write(),
        }
    }

    fn connect(
        &mut self,
        addresses: &[Endpoint],
        address: &str,
        registry: &Registry,
        token: Token,
        now: Instant,
    ) -> Result<(), Failure> {
        self.opens_until = Some(now + part(OPEN_TIMEOUT, addresses.len()));
        let endpoint = &addresses[self.failures % addresses.len()];
        let socket = Socket::connect_soon(endpoint, address, &self.home)?;
        socket.register(registry, token)?;
        self.socket = Some(socket);
        self.stage = Stage::Connecting;
        Ok(())
    }

    /// Handles a writable event, which also signals that connecting has finished.
    pub(super) fn writable(&mut self) -> Result<Taken, Failure> {
        let Some(socket) = &self.socket else { return Ok(Taken::default()) };
        let was_full = std::mem::take(&mut self.is_full);
        if self.stage == Stage::Connecting && socket.is_connected()? {
            socket.begin(&self.home.opening())?;
            self.stage = Stage::Greeting;
        }
        if self.stage != Stage::Open {
            return Ok(Taken::default());
        }
        Ok(Taken { was_full, ..self.write()? })
    }

    fn write(&mut self) -> Result<Taken, Failure> {
        let Some(socket) = &self.socket else { return Ok(Taken::default()) };
        let before = self.sent;
        while !self.is_full && self.sent < self.output.len() {
            match socket.send(&self.output[self.sent..])? {
                0 => self.is_full = true,
                count => self.sent += count,
            }
        }
        let taken = Taken { bytes: self.sent - before, was_full: false };
        if self.sent == self.output.len() {
            self.output.clear();
            self.sent = 0;
        } else if self.sent > self.output.len() / 2 {
            self.output.drain(..self.sent);
            self.sent = 0;
        }
        Ok(taken)
    }

    /// Whether the socket accepts no more bytes.
    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether a request may have arrived at a server that takes requests.
    pub(super) fn may_have_arrived(&self) -> bool {
        self.stage == Stage::Open
    }

    /// Reads once and returns whether to read again. After the peer has closed, reading continues
    /// until EOF.
    #[inline]
    pub(super) fn receive(&mut self, is_closed: bool) -> Result<bool, Failure> {
        let Some(socket) = self.socket.as_ref().filter(|_| self.stage != Stage::Connecting) else {
            return Ok(false);
        };
        let received = socket.receive_now(&mut self.input);
        let count = received.map_err(|failure| self.explained(failure))?;
        Ok(count > 0 && (socket.has_more(&self.input) || is_closed))
    }

    /// Refines a failure that occurred during the handshake.
    fn explained(&self, failure: Failure) -> Failure {
        match &self.socket {
            Some(socket) if self.stage == Stage::Greeting => socket.explain(failure),
            _ => failure,
        }
    }

    /// Returns the next buffered reply.
    #[inline]
    pub(super) fn next_answer(&mut self) -> Result<Option<ResponseFrame<'_>>, Failure> {
        if self.stage == Stage::Open { self.input.next_answer() } else { Ok(None) }
    }

    /// Completes the handshake once its reply has arrived, and returns the server's MEMBERS line.
    /// Requests can then be sent.
    #[inline]
    pub(super) fn introduction(&mut self, address: &str) -> Result<Option<String>, Failure> {
        if self.stage != Stage::Greeting {
            return Ok(None);
        }
        let introduction = self.home.greet(address, &mut self.input)?;
        if introduction.is_some() {
            self.stage = Stage::Open;
            self.opens_until = None;
        }
        Ok(introduction.flatten())
    }

    /// Closes the connection and discards unsent requests.
    pub(super) fn close(&mut self) {
        // Closing the socket also deregisters it from the poller.
        self.socket = None;
        self.stage = Stage::Closed;
        self.failures += usize::from(self.opens_until.take().is_some());
        self.output.clear();
        self.input.clear();
        self.sent = 0;
        self.is_full = false;
    }
}

/// Converts a local I/O error that no server caused.
pub(super) fn no_server(error: io::Error) -> crate::Error {
    use crate::{Cause, Error, ErrorKind};
    Error::new(ErrorKind::NotApplied, Cause::NoServer(error.into()))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use mio::Poll;

    use super::*;

    #[test]
    fn an_address_that_does_not_answer_is_left_for_the_next() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses =
            listeners.each_ref().map(|listener| Endpoint::Tcp(listener.local_addr().unwrap()));
        let poll = Poll::new().unwrap();
        let mut link = Link::new(&Home::default());
        link.append(&RequestHead::default(), &Request::Ping);
        let now = Instant::now();
        link.connect(&addresses, "name:1", poll.registry(), Token(0), now).unwrap();
        listeners[0].accept().unwrap();
        let until = link.wakes_at().unwrap();
        assert_eq!(until, now + OPEN_TIMEOUT / 2, "each has its part of the time");
        let mut flush = |now| link.flush("name:1", poll.registry(), Token(0), now);
        assert_eq!(flush(now), Ok(Taken::default()));
        assert_eq!(flush(until), Err(Failure::Silent));
        link.close();
        link.connect(&addresses, "name:1", poll.registry(), Token(0), until).unwrap();
        listeners[1].accept().unwrap();
    }
}
