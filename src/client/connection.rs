//! A blocking connection that uses the binary protocol (`protocol/SPEC.md`).
//!
//! Any number of requests may be in flight: [`send`](Connection::send) them, then call
//! [`receive_for`](Connection::receive_for) with each id, in any order. [`call`](Connection::call)
//! does both for one request. Every function returns by its deadline. After an error, drop the
//! connection. The exception is a `receive` that timed out: the reply may still arrive, and the
//! call can be repeated.
//!
//! CAVEATS. A node stops reading from a client that does not read its replies, and `send` does not
//! read. If the pending replies exceed the socket buffers, `send` blocks until its deadline. Name
//! resolution uses the system resolver and ignores the deadline.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use kvorum_protocol::binary::{
    CONNECTION_ID, FrameError, PrefaceError, RequestHead, encode_request,
};
use kvorum_protocol::{DecodeError, Request};

use super::check::check;
use super::failure::Failure;
use super::greeting::Home;
use super::input::Input;
use super::options::Options;
use super::reply::Reply;
use super::socket::Socket;

/// How often a cancellable call checks whether it is cancelled.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Identifies an in-flight request on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestId(u32);

/// A connection to one node.
#[derive(Debug)]
pub struct Connection {
    address: String,
    socket: Socket,
    input: Input,
    next_id: u32,
    /// An encoded request; empty between calls.
    output: Vec<u8>,
    /// Replies that arrived before the caller asked for them.
    early: HashMap<RequestId, Reply>,
}

/// The reason for a missing reply. The variant determines the outcome of a write.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The connection could not be opened: nothing was sent, and **nothing was applied**.
    #[error("{address}: {reason}")]
    Unreachable {
        /// The node.
        address: String,
        /// The cause.
        reason: Reason,
    },
    /// The connection broke, or the deadline passed, with requests in flight: each of them
    /// **may or may not** have been applied, and may yet be.
    #[error("{address}: {reason}")]
    Lost {
        /// The node.
        address: String,
        /// The cause.
        reason: Reason,
    },
    /// The request is invalid. It was not sent, and the connection is still usable.
    #[error("{0}")]
    WrongUsage(DecodeError),
}

/// The cause of a connection failure.
#[derive(Debug)]
pub enum Reason {
    /// An operating system error.
    Io(io::Error),
    /// The other side closed it.
    Closed,
    /// The deadline passed.
    Deadline,
    /// The other side does not speak this protocol.
    Preface(PrefaceError),
    /// The other side sent a malformed frame.
    Frame(FrameError),
    /// The connection was rejected or closed with this message.
    Refused(String),
}

impl Connection {
    /// Connects to `HOST:PORT` and exchanges prefaces. Tries each address of the host until one
    /// answers.
    ///
    /// # Errors
    /// [`ConnectionError::Unreachable`].
    pub fn open(address: &str, deadline: Instant) -> Result<Connection, ConnectionError> {
        Connection::open_anywhere(address, &Home::default(), deadline)
    }

    /// Like `open`, with the [`tls`](Options::tls) and [`login`](Options::login) of `options`.
    ///
    /// # Errors
    /// As `open`, or the TLS files are unusable.
    pub fn open_with(
        address: &str,
        options: &Options,
        deadline: Instant,
    ) -> Result<Connection, ConnectionError> {
        let home = Home::new(options).map_err(|error| ConnectionError::Unreachable {
            address: address.to_owned(),
            reason: Reason::Refused(error.to_string()),
        })?;
        Connection::open_anywhere(address, &home, deadline)
    }

    fn open_anywhere(
        address: &str,
        home: &Home,
        deadline: Instant,
    ) -> Result<Connection, ConnectionError> {
        Connection::open_at_home(address, &home.anywhere(), deadline).map_err(|failure| {
            ConnectionError::Unreachable { address: address.to_owned(), reason: failure.into() }
        })
    }

    /// Like `open`, but the server must belong to `home`'s cluster. On failure, no request was
    /// sent.
    #[doc(hidden)]
    pub fn open_at_home(
        address: &str,
        home: &Home,
        deadline: Instant,
    ) -> Result<Connection, Failure> {
        let (socket, input, _) = Socket::open(address, home, deadline)?;
        Ok(Connection {
            address: address.to_owned(),
            socket,
            input,
            next_id: 0,
            output: Vec::new(),
            early: HashMap::new(),
        })
    }

    /// The node, as it was given to [`open`](Connection::open).
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request without waiting for the answer.
    ///
    /// `head.id` is ignored: the connection numbers its requests itself.
    ///
    /// # Errors
    /// [`ConnectionError::WrongUsage`] for a key or value that no server accepts, or
    /// [`ConnectionError::Lost`].
    pub fn send(
        &mut self,
        head: RequestHead,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<RequestId, ConnectionError> {
        check(request).map_err(ConnectionError::WrongUsage)?;
        let id = RequestId(self.next_id);
        // The reserved id is the last one.
        self.next_id = (self.next_id + 1) % CONNECTION_ID;
        encode_request(&mut self.output, &RequestHead { id: id.0, ..head }, request);
        let sent = self.socket.send_all(&self.output, deadline);
        self.output.clear();
        sent.map_err(|failure| self.lost(failure))?;
        Ok(id)
    }

    /// Returns the next reply and the id of its request.
    ///
    /// # Errors
    /// [`ConnectionError::Lost`].
    pub fn receive(&mut self, deadline: Instant) -> Result<(RequestId, Reply), ConnectionError> {
        let early = self.early.keys().next().copied();
        if let Some(early) = early.and_then(|id| self.early.remove_entry(&id)) {
            return Ok(early);
        }
        self.try_receive(deadline).map_err(|failure| self.lost(failure))
    }

    /// Waits for the reply to one request, buffering other replies that arrive first.
    ///
    /// # Errors
    /// [`ConnectionError::Lost`].
    pub fn receive_for(
        &mut self,
        id: RequestId,
        deadline: Instant,
    ) -> Result<Reply, ConnectionError> {
        loop {
            if let Some(reply) = self.early.remove(&id) {
                return Ok(reply);
            }
            let (other, reply) =
                self.try_receive(deadline).map_err(|failure| self.lost(failure))?;
            self.early.insert(other, reply);
        }
    }

    /// Sends a request and waits for its answer.
    ///
    /// # Errors
    /// As [`send`](Connection::send) and [`receive_for`](Connection::receive_for).
    pub fn call(
        &mut self,
        head: RequestHead,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Reply, ConnectionError> {
        let id = self.send(head, request, deadline)?;
        self.receive_for(id, deadline)
    }

    /// Like `call`, but times out early once `is_cancelled` returns true.
    #[doc(hidden)]
    pub fn call_cancellable(
        &mut self,
        head: RequestHead,
        request: &Request<'_>,
        deadline: Instant,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Reply, ConnectionError> {
        let id = self.send(head, request, deadline)?;
        loop {
            let check_at = deadline.min(Instant::now() + CANCEL_CHECK_INTERVAL);
            match self.receive_for(id, check_at) {
                Err(ConnectionError::Lost { reason: Reason::Deadline, .. })
                    if check_at < deadline && !is_cancelled() => {}
                reply => return reply,
            }
        }
    }

    fn lost(&self, failure: Failure) -> ConnectionError {
        ConnectionError::Lost { address: self.address.clone(), reason: failure.into() }
    }

    fn try_receive(&mut self, deadline: Instant) -> Result<(RequestId, Reply), Failure> {
        loop {
            if let Some(frame) = self.input.next_answer()? {
                return Ok((RequestId(frame.id), Reply::from(frame.response)));
            }
            self.socket.receive_until(&mut self.input, deadline)?;
        }
    }
}

impl ConnectionError {
    /// Whether the request may have been applied, or may yet be.
    #[must_use]
    pub fn outcome_is_open(&self) -> bool {
        matches!(self, ConnectionError::Lost { .. })
    }
}

impl From<io::Error> for Reason {
    fn from(error: io::Error) -> Reason {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Reason::Deadline,
            ErrorKind::UnexpectedEof => Reason::Closed,
            _ => Reason::Io(error),
        }
    }
}

impl From<Failure> for Reason {
    fn from(failure: Failure) -> Reason {
        match failure {
            Failure::Io(kind) => Reason::from(io::Error::from(kind)),
            Failure::Unresolved => Reason::Io(io::Error::other(failure)),
            Failure::Closed => Reason::Closed,
            Failure::Silent => Reason::Deadline,
            Failure::Preface(error) => Reason::Preface(error),
            Failure::Frame(error) => Reason::Frame(error),
            other => Reason::Refused(other.to_string()),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Io(error) => error.fmt(f),
            Reason::Closed => f.write_str("the server closed the connection"),
            Reason::Deadline => f.write_str("timed out waiting for a reply"),
            Reason::Preface(error) => error.fmt(f),
            Reason::Frame(error) => error.fmt(f),
            Reason::Refused(words) => f.write_str(words),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::thread;

    use kvorum_protocol::binary::{PREFACE, decode_request, encode_response};
    use kvorum_protocol::limits::KEY_BYTES_MAX;
    use kvorum_protocol::{Command, ErrorCode, Limits, LogIndex, Op, Read, Response};

    use super::*;

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(10)
    }

    /// A server that runs `script` on its first connection.
    fn server(script: impl FnOnce(TcpStream) + Send + 'static) -> (String, thread::JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (address, thread::spawn(move || script(listener.accept().unwrap().0)))
    }

    fn take_preface(stream: &mut TcpStream) {
        let mut preface = [0; PREFACE.len()];
        stream.read_exact(&mut preface).unwrap();
        assert_eq!(preface, PREFACE);
    }

    fn get(key: &[u8]) -> Request<'_> {
        Request::Read(Read::Get(key))
    }

    #[test]
    fn answers_may_overtake_each_other_and_come_in_pieces() {
        let (address, server) = server(|mut stream| {
            take_preface(&mut stream);
            stream.write_all(&PREFACE).unwrap();
            let mut input = Vec::new();
            let mut ids = Vec::new();
            while ids.len() < 2 {
                let mut chunk = [0; 64];
                let read = stream.read(&mut chunk).unwrap();
                input.extend_from_slice(&chunk[..read]);
                while let Some((frame, length)) = decode_request(&input, &Limits::MAX).unwrap() {
                    ids.push(frame.head.id);
                    input.drain(..length);
                }
            }
            let mut output = Vec::new();
            let value = Response::Value { version: LogIndex(7), value: &[b'x'; 300_000] };
            encode_response(&mut output, ids[1], &value);
            encode_response(&mut output, ids[0], &Response::NotFound);
            for piece in output.chunks(70_001) {
                stream.write_all(piece).unwrap();
            }
        });
        let mut connection = Connection::open(&address, soon()).unwrap();
        connection.next_id = CONNECTION_ID - 1;
        let first = connection.send(RequestHead::default(), &get(b"a"), soon()).unwrap();
        let second = connection.send(RequestHead::default(), &get(b"b"), soon()).unwrap();
        assert_eq!((first, second), (RequestId(CONNECTION_ID - 1), RequestId(0)));
        assert_eq!(connection.receive_for(first, soon()).unwrap(), Reply::NotFound);
        let (id, reply) = connection.receive(soon()).unwrap();
        assert_eq!(id, second);
        assert_eq!(reply, Reply::Value { version: LogIndex(7), value: vec![b'x'; 300_000] });
        let error = connection.receive(soon()).unwrap_err();
        assert!(matches!(error, ConnectionError::Lost { reason: Reason::Closed, .. }), "{error}");
        server.join().unwrap();
    }

    #[test]
    fn a_silent_server_causes_a_timeout_with_an_unknown_outcome() {
        let (done, wait) = std::sync::mpsc::channel::<()>();
        let (address, server) = server(move |mut stream| {
            take_preface(&mut stream);
            stream.write_all(&PREFACE).unwrap();
            let _ = wait.recv();
        });
        let mut connection = Connection::open(&address, soon()).unwrap();
        let set = Request::Write(Command::new(Op::Set { key: b"k", value: b"v" }));
        let deadline = Instant::now() + Duration::from_millis(50);
        let error = connection.call(RequestHead::default(), &set, deadline).unwrap_err();
        assert!(error.outcome_is_open());
        assert!(matches!(error, ConnectionError::Lost { reason: Reason::Deadline, .. }), "{error}");
        drop(done);
        server.join().unwrap();
    }

    #[test]
    fn a_full_server_or_another_protocol_counts_as_unreachable() {
        for (greeting, expected) in [
            (&b"ERROR BUSY too many connections\n"[..], "BUSY too many connections"),
            (b"HTTP/1.1 400 Bad Request\r\n\r\n", "this is not the kvorum binary protocol"),
            (b"\x89KVORM\x02\x0a", "the peer uses version 2"),
            (b"", "the server closed the connection"),
        ] {
            let (address, server) = server(move |mut stream| {
                take_preface(&mut stream);
                stream.write_all(greeting).unwrap();
            });
            let error = Connection::open(&address, soon()).unwrap_err();
            assert!(!error.outcome_is_open());
            assert!(error.to_string().contains(expected), "{error}");
            server.join().unwrap();
        }
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let error = Connection::open(&closed, soon()).unwrap_err();
        std::assert_matches!(error, ConnectionError::Unreachable { reason: Reason::Io(_), .. });
    }

    #[test]
    fn a_connection_level_error_fails_the_call() {
        let (address, server) = server(|mut stream| {
            take_preface(&mut stream);
            let mut output = PREFACE.to_vec();
            let code = ErrorCode::BadRequest;
            let response = Response::Error { code, message: "the checksum does not match" };
            encode_response(&mut output, CONNECTION_ID, &response);
            stream.write_all(&output).unwrap();
        });
        let mut connection = Connection::open(&address, soon()).unwrap();
        let error = connection.receive(soon()).unwrap_err();
        assert!(error.to_string().contains("BAD_REQUEST the checksum"), "{error}");
        server.join().unwrap();
    }

    #[test]
    fn an_invalid_request_is_not_sent() {
        let (address, server) = server(|mut stream| {
            take_preface(&mut stream);
            stream.write_all(&PREFACE).unwrap();
            let mut rest = Vec::new();
            stream.read_to_end(&mut rest).unwrap();
            assert_eq!(rest, b"");
        });
        let mut connection = Connection::open(&address, soon()).unwrap();
        let key = vec![b'k'; KEY_BYTES_MAX + 1];
        let error = connection.send(RequestHead::default(), &get(&key), soon()).unwrap_err();
        assert!(matches!(error, ConnectionError::WrongUsage(_)), "{error}");
        drop(connection);
        server.join().unwrap();
    }
}
