//! One HTTP connection: sequential requests, each with a timeout.

use std::io::{ErrorKind, Read as _, Write as _};
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use super::request::{HEAD_BYTES_MAX, Refused, Request, parse};
use super::response::Response;

/// The timeout for receiving a request, and for sending its response.
const EXCHANGE_MAX: Duration = Duration::from_secs(10);

/// How long a connection may wait for its next request: longer than the pause between two scrapes.
const IDLE_MAX: Duration = Duration::from_secs(150);

/// How long to wait for the client to close its side.
const LINGER_MAX: Duration = Duration::from_secs(2);

/// The most input discarded while closing. Draining it keeps a reset from losing the response.
const LINGER_BYTES_MAX: usize = 256 << 10;

/// A connection.
pub struct Connection {
    stream: TcpStream,
    inbox: Vec<u8>,
    outbox: Vec<u8>,
    /// Bytes of `outbox` that have been sent.
    sent: usize,
    /// The current request, until it is answered.
    pub request: Option<Request>,
    /// The connection closes once `outbox` is sent.
    is_last: bool,
    /// Bytes discarded while closing.
    ignored_bytes: usize,
    /// The timeout of the current step.
    pub deadline: Instant,
    /// When the current step began. The oldest connection is closed first at the limit.
    pub since: Instant,
}

/// The connection is closed.
#[derive(Debug)]
pub struct Closed;

impl Connection {
    /// Creates the state of a newly accepted connection.
    pub fn new(stream: TcpStream, now: Instant) -> Connection {
        Connection {
            stream,
            inbox: Vec::new(),
            outbox: Vec::new(),
            sent: 0,
            request: None,
            is_last: false,
            ignored_bytes: 0,
            deadline: now + EXCHANGE_MAX,
            since: now,
        }
    }

    /// The socket, for registering it.
    pub fn source(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// Sends and reads as much as possible, up to the next request.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn advance(&mut self, now: Instant) -> Result<(), Closed> {
        loop {
            self.send(now)?;
            if self.sent < self.outbox.len() || self.request.is_some() {
                return Ok(());
            }
            if self.is_last {
                return self.linger();
            }
            match parse(&self.inbox) {
                Ok(Some((request, length))) => {
                    self.inbox.drain(..length);
                    self.request = Some(request);
                    return Ok(());
                }
                Ok(None) => {}
                Err(refused) => {
                    self.refuse(refused);
                    continue;
                }
            }
            if !self.fill(now)? {
                return Ok(());
            }
        }
    }

    /// Queues the response to the current request.
    pub fn answer(&mut self, response: &Response, now: Instant) {
        let Some(request) = self.request.take() else { return };
        response.print(Some(&request), &mut self.outbox);
        self.is_last |= !request.keeps_alive;
        (self.deadline, self.since) = (now + EXCHANGE_MAX, now);
    }

    fn refuse(&mut self, refused: Refused) {
        Response::refusal(refused).print(None, &mut self.outbox);
        self.is_last = true;
    }

    fn send(&mut self, now: Instant) -> Result<(), Closed> {
        while self.sent < self.outbox.len() {
            match self.stream.write(&self.outbox[self.sent..]) {
                Ok(0) => return Err(Closed),
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Err(Closed),
            }
        }
        if self.sent > 0 {
            // Free the buffer: an idle connection may never send another request.
            (self.outbox, self.sent) = (Vec::new(), 0);
            let timeout = match self.inbox.is_empty() {
                _ if self.is_last => LINGER_MAX,
                true => IDLE_MAX,
                false => EXCHANGE_MAX,
            };
            (self.deadline, self.since) = (now + timeout, now);
        }
        Ok(())
    }

    /// Reads once. Returns false if no input is available.
    fn fill(&mut self, now: Instant) -> Result<bool, Closed> {
        let mut buffer = [0; 4096];
        match self.read(&mut buffer)? {
            None => Ok(false),
            Some(count) => {
                if self.inbox.is_empty() {
                    self.deadline = now + EXCHANGE_MAX;
                }
                debug_assert!(self.inbox.len() <= HEAD_BYTES_MAX, "a longer head is refused");
                self.inbox.extend_from_slice(&buffer[..count]);
                Ok(true)
            }
        }
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<Option<usize>, Closed> {
        loop {
            match self.stream.read(buffer) {
                Ok(0) => return Err(Closed),
                Ok(count) => return Ok(Some(count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Err(Closed),
            }
        }
    }

    /// Shuts down the write side, and drains input until the client closes. Unread input would make
    /// the kernel reset the connection and discard the response.
    fn linger(&mut self) -> Result<(), Closed> {
        self.stream.shutdown(std::net::Shutdown::Write).map_err(|_| Closed)?;
        let mut buffer = [0; 4096];
        while self.ignored_bytes < LINGER_BYTES_MAX {
            match self.read(&mut buffer)? {
                None => return Ok(()),
                Some(count) => self.ignored_bytes += count,
            }
        }
        Err(Closed)
    }
}
