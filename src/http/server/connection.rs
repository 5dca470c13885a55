//! One HTTP connection: sequential requests, each with a timeout.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::time::{Duration, Instant};

use kvorum_tls::{Session, Stream};
use mio::net::TcpStream;

use super::Policy;
use crate::request::Request;
use crate::response::Response;

/// The timeout for receiving a request, and for sending its response.
const EXCHANGE_MAX: Duration = Duration::from_secs(10);

/// A body extends that timeout by one second for each this many bytes.
const BYTES_PER_SECOND_MIN: usize = 16 << 10;

/// How long a request may wait for its response.
const HANDLING_MAX: Duration = Duration::from_secs(90);

/// How long a connection may wait for its next request: longer than the pause between two scrapes.
const IDLE_MAX: Duration = Duration::from_secs(150);

/// How long to wait for the client to close its side.
const LINGER_MAX: Duration = Duration::from_secs(2);

/// The most input discarded while closing. Draining it keeps a reset from losing the response.
const LINGER_BYTES_MAX: usize = 256 << 10;

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// The progress of the current request.
enum Stage {
    /// No byte has arrived, so the connection may or may not use TLS.
    New,
    Head,
    Body(Request),
    /// The request, without its body, waits for its response.
    Handling(Request),
    /// The connection closes once `outbox` is sent.
    Closing,
}

/// A connection.
pub struct Connection {
    stream: Stream<TcpStream>,
    /// The client's address.
    pub peer: SocketAddr,
    /// Distinguishes the connection from earlier ones in the same slot.
    pub serial: u64,
    stage: Stage,
    inbox: Vec<u8>,
    outbox: Vec<u8>,
    /// Bytes of `outbox` that have been sent.
    sent: usize,
    /// Bytes discarded while closing.
    ignored_bytes: usize,
    /// The timeout of the current step.
    pub deadline: Instant,
    /// When the current step began.
    pub since: Instant,
}

/// The connection is closed.
#[derive(Debug)]
pub struct Closed;

impl Connection {
    /// Creates the state of a newly accepted connection.
    pub fn new(socket: TcpStream, peer: SocketAddr, serial: u64, now: Instant) -> Connection {
        Connection {
            stream: Stream::new(socket, None),
            peer,
            serial,
            stage: Stage::New,
            inbox: Vec::new(),
            outbox: Vec::new(),
            sent: 0,
            ignored_bytes: 0,
            deadline: now + EXCHANGE_MAX,
            since: now,
        }
    }

    /// The socket, for registering it.
    pub fn source(&mut self) -> &mut TcpStream {
        self.stream.socket_mut()
    }

    /// Sends and reads as much as possible, up to the next request, which it returns.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn advance(
        &mut self,
        policy: &impl Policy,
        now: Instant,
    ) -> Result<Option<Request>, Closed> {
        while self.send(now)? {
            let may_continue = match &mut self.stage {
                Stage::New => self.detect_tls(policy)?,
                Stage::Head => self.take_head(policy, now) || self.fill(now)?,
                Stage::Body(head) if self.inbox.len() < head.body_bytes => self.fill(now)?,
                Stage::Body(head) => {
                    let (mut request, rest) = (head.clone(), self.inbox.split_off(head.body_bytes));
                    request.body = std::mem::replace(&mut self.inbox, rest);
                    self.stage = Stage::Handling(std::mem::take(head));
                    self.deadline = now + HANDLING_MAX;
                    return Ok(Some(request));
                }
                Stage::Handling(_) => false,
                Stage::Closing => self.linger().map(|()| false)?,
            };
            if !may_continue {
                break;
            }
        }
        Ok(None)
    }

    /// Queues the response to the current request.
    pub fn answer(&mut self, response: &Response, now: Instant) {
        let Stage::Handling(request) = &self.stage else { return };
        response.print(Some(request), &mut self.outbox);
        self.stage = if request.keeps_alive { Stage::Head } else { Stage::Closing };
        self.deadline = now + transfer_time(response.body.len());
        self.since = now;
    }

    /// Starts TLS if the first byte asks for it. Returns false if no input is available.
    fn detect_tls(&mut self, policy: &impl Policy) -> Result<bool, Closed> {
        let mut first = [0];
        if transfer(|| self.stream.socket().peek(&mut first))?.is_none() {
            return Ok(false);
        }
        if let Some(config) = (first == [TLS_HANDSHAKE]).then(|| policy.tls()).flatten() {
            self.stream.secure(Session::server(&config).map_err(|_| Closed)?);
        }
        self.stage = Stage::Head;
        Ok(true)
    }

    /// Admits or refuses the next request by its head. Returns false if the head is incomplete.
    fn take_head(&mut self, policy: &impl Policy, now: Instant) -> bool {
        let Some(parsed) = Request::parse(&self.inbox).transpose() else { return false };
        let admitted = parsed.map_err(Response::refusal).and_then(|(mut head, length)| {
            head.check_host_and_length().map_err(Response::refusal)?;
            head.is_secure = self.stream.session().is_some();
            self.inbox.drain(..length);
            policy.admit(&head).map(|()| head)
        });
        self.stage = match admitted {
            Ok(head) => {
                self.deadline = now + transfer_time(head.body_bytes);
                Stage::Body(head)
            }
            Err(refusal) => {
                refusal.print(None, &mut self.outbox);
                Stage::Closing
            }
        };
        true
    }

    /// Returns whether all output is sent.
    fn send(&mut self, now: Instant) -> Result<bool, Closed> {
        while self.sent < self.outbox.len() {
            match transfer(|| self.stream.write(&self.outbox[self.sent..]))? {
                Some(count) => self.sent += count,
                None => return Ok(false),
            }
        }
        let is_last = matches!(self.stage, Stage::Closing);
        if is_last {
            self.stream.close();
        }
        if transfer(|| self.stream.flush().map(|()| 1))?.is_none() {
            return Ok(false);
        }
        if self.sent > 0 {
            // Free the buffer: an idle connection may never send another request.
            self.outbox = Vec::new();
            self.sent = 0;
            let timeout = match self.inbox.is_empty() {
                _ if is_last => LINGER_MAX,
                true => IDLE_MAX,
                false => EXCHANGE_MAX,
            };
            self.deadline = now + timeout;
            self.since = now;
        }
        Ok(true)
    }

    /// Reads once. Returns false if no input is available.
    fn fill(&mut self, now: Instant) -> Result<bool, Closed> {
        let mut buffer = [0; 4096];
        let Some(count) = transfer(|| self.stream.read(&mut buffer))? else { return Ok(false) };
        if self.inbox.is_empty() && matches!(self.stage, Stage::Head) {
            self.deadline = now + EXCHANGE_MAX;
        }
        self.inbox.extend_from_slice(&buffer[..count]);
        Ok(true)
    }

    /// Shuts down the write side, and drains input until the client closes. Unread input would make
    /// the kernel reset the connection and discard the response.
    fn linger(&mut self) -> Result<(), Closed> {
        let socket = self.stream.socket_mut();
        socket.shutdown(Shutdown::Write).map_err(|_| Closed)?;
        let mut buffer = [0; 4096];
        while self.ignored_bytes < LINGER_BYTES_MAX {
            match transfer(|| socket.read(&mut buffer))? {
                None => return Ok(()),
                Some(count) => self.ignored_bytes += count,
            }
        }
        Err(Closed)
    }
}

fn transfer_time(bytes: usize) -> Duration {
    EXCHANGE_MAX + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64)
}

/// Runs a read or a write, and returns its byte count, or `None` if it would block.
fn transfer(mut call: impl FnMut() -> io::Result<usize>) -> Result<Option<usize>, Closed> {
    loop {
        match call() {
            Ok(count @ 1..) => return Ok(Some(count)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return Err(Closed),
        }
    }
}
