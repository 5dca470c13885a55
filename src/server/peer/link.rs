//! One connection with a peer, dialed or accepted.

use std::fmt;
use std::io::{self, ErrorKind, Write as _};
use std::net::Shutdown;

use bytes::Bytes;
use kvorum_core::{Instant, Violation};
use kvorum_protocol::peer::frame::{Phase, TLS_MARK_BYTES, speaks_tls};
use kvorum_protocol::peer::handshake::{Acceptor, Dialer};
use kvorum_protocol::peer::{Introduction, Lane, Rejection};
use kvorum_protocol::{DecodeError, NodeId};
use kvorum_tls::{self as tls, Session, Stream};
use mio::event::Event;
use mio::net::TcpStream;

use super::inbox::{Filled, Inbox};
use super::outbox::Outbox;

/// Unsent bytes beyond which a connection is dropped because the peer does not read. Lost messages
/// are resent after it reconnects. On the bulk lane the core stays far below this.
const CONTROL_BYTES_MAX: usize = 4 << 20;
const BULK_BYTES_MAX: usize = 256 << 20;

/// The state of a connection.
#[derive(Debug)]
pub enum Stage {
    /// Dialed; the TCP connect is in progress.
    Connecting,
    /// Dialed; in the handshake.
    Dialing(Dialer),
    /// Accepted; in the handshake.
    Accepting(Acceptor),
    /// Carries messages.
    Open,
}

/// Which side opened a connection.
#[derive(Clone, Debug)]
pub enum Origin {
    /// This node, to send on it.
    Dialed {
        /// The member that was dialed.
        member: NodeId,
        /// The lane.
        lane: Lane,
        /// The peer's boot id, once known.
        boot: Option<u64>,
    },
    /// Another node, to send to this one. The caller is known after the handshake.
    Accepted(Option<Caller>),
}

/// The peer of an accepted connection.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The member.
    pub member: NodeId,
    /// The lane.
    pub lane: Lane,
    /// The boot id of its process.
    pub boot: u64,
    /// Counts the connections of that process.
    pub epoch: u64,
}

/// Why a connection ends.
#[derive(Debug)]
pub enum End {
    /// The connect failed, or the socket returned an error.
    Broken(io::Error),
    /// The peer closed it.
    Closed,
    /// TLS has failed.
    Tls(tls::Failure),
    /// The peer did not complete the TLS handshake.
    NoTls,
    /// The peer uses TLS, and this node does not.
    UnexpectedTls,
    /// The input is not the peer protocol.
    Malformed(DecodeError),
    /// A well-formed message that no correct node would send now.
    Violation(Violation),
    /// This node rejected the peer.
    Refuses(Rejection),
    /// The peer rejected this node.
    Refused {
        /// The reason.
        refusal: Rejection,
        /// Whether it is known to come from a member.
        is_authentic: bool,
    },
    /// The connect or the handshake timed out.
    TimedOut,
    /// The send queue exceeded its limit.
    SendQueueFull,
    /// A newer connection replaces it, or the peer has restarted.
    Replaced,
    /// The peer is no longer a member.
    Left,
    /// The peer's log contradicts this node's.
    Forked,
    /// The peer does not accept the cluster version that has taken effect.
    OldClusterVersion,
    /// Too many handshakes are pending, and this one is the oldest of the least advanced.
    TooManyHandshakes,
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        match error.downcast::<tls::Failure>() {
            Ok(failure) => End::Tls(failure),
            Err(error) => End::Broken(error),
        }
    }
}

impl From<tls::Failure> for End {
    fn from(failure: tls::Failure) -> End {
        End::Tls(failure)
    }
}

impl From<Violation> for End {
    fn from(violation: Violation) -> End {
        End::Violation(violation)
    }
}

impl From<DecodeError> for End {
    fn from(error: DecodeError) -> End {
        End::Malformed(error)
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            End::Broken(error) => error.fmt(f),
            End::Closed => f.write_str("closed by the peer"),
            End::Tls(failure) => failure.fmt(f),
            End::NoTls => f.write_str(
                "the peer did not answer the TLS handshake; unless it has just stopped, set \
                 --peer-tls on it too",
            ),
            End::UnexpectedTls => {
                f.write_str("the peer uses TLS but this node does not; see --peer-tls")
            }
            End::Malformed(error) => write!(f, "invalid peer protocol data: {error}"),
            End::Violation(violation) => write!(f, "protocol violation: {violation}"),
            End::Refuses(refusal) => write!(f, "rejected by this node: {refusal}"),
            End::Refused { refusal, .. } => write!(f, "rejected by the peer: {refusal}"),
            End::TimedOut => f.write_str("the handshake timed out"),
            End::SendQueueFull => {
                f.write_str("the send queue is full because the peer is not reading")
            }
            End::Replaced => f.write_str("replaced by a newer connection"),
            End::Forked => f.write_str("the peer runs on an old copy of its data"),
            End::Left => f.write_str("the peer is no longer a member"),
            End::OldClusterVersion => f.write_str("the peer does not accept the cluster version"),
            End::TooManyHandshakes => f.write_str("too many pending handshakes"),
        }
    }
}

/// How far an accepted connection has authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuthProgress {
    /// It has not sent HELLO.
    None,
    /// It has started a TLS handshake.
    TlsStarted,
    /// It has sent HELLO, or completed the TLS handshake.
    Introduced,
    /// It is authenticated.
    Authenticated,
}

/// A connection.
#[derive(Debug)]
pub struct Link {
    /// Its token.
    pub id: u64,
    /// The peer's address, for logs.
    pub address: String,
    /// Which side opened it.
    pub origin: Origin,
    /// Its state.
    pub stage: Stage,
    /// The authenticated peer, while its record is being persisted.
    pub authorized: Option<Introduction>,
    /// The timeout of the current stage; `NEVER` once the link is open.
    pub deadline: Instant,
    /// The send queue.
    pub outbox: Outbox,
    /// Accepted, and TLS detection is still pending.
    pub is_new: bool,
    /// Whether the link is in the work queue.
    pub queued: bool,
    /// Whether the link is in the flush list.
    pub dirty: bool,
    stream: Stream<TcpStream>,
    inbox: Inbox,
    /// The socket may have input. Set by a readiness event, cleared when a read drains it.
    readable: bool,
    /// The kernel has reported a hang-up, so reading must continue until end of stream.
    hung_up: bool,
    writable: bool,
}

impl Link {
    /// Creates a link in its initial stage.
    pub fn new(
        stream: TcpStream,
        id: u64,
        address: String,
        origin: Origin,
        stage: Stage,
        deadline: Instant,
    ) -> Link {
        let is_new = matches!(stage, Stage::Accepting(_));
        Link {
            id,
            address,
            origin,
            // A connecting socket becomes writable when it is connected.
            writable: !matches!(stage, Stage::Connecting),
            stage,
            authorized: None,
            is_new,
            deadline,
            outbox: Outbox::default(),
            queued: false,
            dirty: false,
            stream: Stream::new(stream, None),
            inbox: Inbox::new(),
            readable: false,
            hung_up: false,
        }
    }

    /// The socket, for registering it.
    pub fn source(&mut self) -> &mut TcpStream {
        self.stream.socket_mut()
    }

    /// Peeks whether the caller uses TLS. `None` until enough bytes have arrived.
    ///
    /// # Errors
    /// The connection has ended.
    pub fn peek_tls(&mut self) -> Result<Option<bool>, End> {
        let mut begin = [0; TLS_MARK_BYTES];
        let count = match self.stream.socket().peek(&mut begin) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.readable = false;
                return Ok(None);
            }
            count => count?,
        };
        let is_tls = speaks_tls(&begin[..count]);
        if is_tls.is_none() && self.hung_up {
            return Err(End::Closed);
        }
        // Further bytes raise a new event.
        self.readable &= is_tls.is_some();
        Ok(is_tls)
    }

    /// Switches to TLS.
    pub fn secure(&mut self, session: Session) {
        self.stream.secure(session);
    }

    /// Whether the link uses TLS.
    pub fn is_secured(&self) -> bool {
        self.stream.session().is_some()
    }

    /// Whether the TLS handshake is in progress.
    pub fn is_securing(&self) -> bool {
        self.stream.session().is_some_and(Session::is_handshaking)
    }

    /// Returns how far the peer has authenticated.
    pub fn auth_progress(&self) -> AuthProgress {
        match &self.stage {
            _ if self.authorized.is_some() => AuthProgress::Authenticated,
            Stage::Accepting(_) if self.is_secured() && !self.is_securing() => {
                AuthProgress::Introduced
            }
            Stage::Accepting(_) if self.is_secured() => AuthProgress::TlsStarted,
            Stage::Accepting(acceptor) if acceptor.awaits_hello() => AuthProgress::None,
            Stage::Accepting(_) => AuthProgress::Introduced,
            Stage::Connecting | Stage::Dialing(_) | Stage::Open => AuthProgress::Authenticated,
        }
    }

    /// Records a readiness event.
    pub fn on_event(&mut self, event: &Event) {
        self.readable |= event.is_readable();
        self.hung_up |= event.is_read_closed() || event.is_error();
        // Treat a broken connection as writable: the write then returns the error.
        self.writable |= event.is_writable() || event.is_error();
    }

    /// Whether the TCP connect has completed.
    ///
    /// # Errors
    /// The connect has failed.
    pub fn is_connected(&mut self) -> io::Result<bool> {
        let socket = self.stream.socket();
        if let Some(error) = socket.take_error()? {
            return Err(error);
        }
        if !self.writable {
            return Ok(false);
        }
        match socket.peer_addr() {
            // A TCP self-connect: the port has no listener, and the kernel chose it as the source
            // port.
            Ok(peer) if socket.local_addr()? == peer => Err(ErrorKind::ConnectionRefused.into()),
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotConnected => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Whether the socket may have input.
    pub fn is_readable(&self) -> bool {
        self.readable
    }

    /// Whether a frame is partly received.
    pub fn is_unfinished(&self) -> bool {
        self.inbox.is_unfinished()
    }

    /// Reads once, and returns the byte count.
    ///
    /// # Errors
    /// The connection has ended.
    pub fn fill(&mut self) -> Result<usize, End> {
        match self.inbox.fill(&mut self.stream) {
            Ok(Filled::End) => Err(End::Closed),
            Ok(Filled::Bytes { count, was_full }) => {
                // A short read has drained the socket. But keep reading after a hang-up event,
                // which is not repeated.
                self.readable = was_full || self.hung_up || self.stream.has_more();
                Ok(count)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.readable = false;
                Ok(0)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(0),
            // A killed process sends no TLS `close_notify`.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(End::Closed),
            Err(error) => Err(error.into()),
        }
    }

    /// Takes the next complete frame.
    ///
    /// # Errors
    /// The frame header is invalid.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, End> {
        let phase = match self.stage {
            Stage::Open => Phase::Open,
            _ => Phase::Handshake,
        };
        Ok(self.inbox.next(phase)?)
    }

    /// Writes as much as the socket accepts.
    ///
    /// # Errors
    /// The write failed, or the send queue exceeds its limit.
    pub fn send(&mut self) -> Result<(), End> {
        if self.writable && (self.outbox.len() > 0 || self.stream.wants_write()) {
            self.writable = self.outbox.send(&mut self.stream)? && self.flush()?;
        }
        let max = match self.origin {
            Origin::Dialed { lane: Lane::Bulk, .. } => BULK_BYTES_MAX,
            _ => CONTROL_BYTES_MAX,
        };
        if self.outbox.len() > max { Err(End::SendQueueFull) } else { Ok(()) }
    }

    /// Flushes buffered TLS output. Returns false if the socket would block.
    fn flush(&mut self) -> io::Result<bool> {
        match self.stream.flush() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            flushed => flushed.map(|()| true),
        }
    }

    /// Sends the remaining output without blocking, and shuts down the write side.
    pub fn shut_down(&mut self) {
        // Best effort: the peer sees the close in any case.
        let _ = self.send();
        let _ = self.stream.socket().shutdown(Shutdown::Write);
    }
}
