//! One connection with a peer, dialed or accepted.

use std::fmt;
use std::io::{self, ErrorKind, Write as _};
use std::net::Shutdown;

use bytes::Bytes;
use kvorum_protocol::peer::frame::{Phase, TLS_MARK_BYTES, speaks_tls};
use kvorum_protocol::peer::handshake::{Acceptor, Dialer};
use kvorum_protocol::peer::{Introduction, Lane, Rejection};
use kvorum_protocol::{DecodeError, NodeId};
use mio::event::Event;
use mio::net::TcpStream;

use super::inbox::{Filled, Inbox};
use super::outbox::Outbox;
use crate::core::{Instant, Violation};
use crate::tls::{self, Session, Stream};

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
    /// The version of the peer protocol that it speaks.
    pub version: u16,
}

/// Why a connection ends.
#[derive(Debug)]
pub enum End {
    /// It could not be made, or is broken.
    Broken(io::Error),
    /// The other side closed it.
    Closed,
    /// TLS has failed.
    Tls(tls::Failure),
    /// The other side has not answered in TLS.
    NoTls,
    /// The other side speaks TLS, and this node does not.
    InTls,
    /// The input is not the peer protocol.
    Malformed(DecodeError),
    /// A well-formed message that no correct node would send now.
    Violation(Violation),
    /// This node refuses the other.
    Refuses(Rejection),
    /// The other refuses this node.
    Refused {
        /// The reason.
        refusal: Rejection,
        /// Whether it is known to come from a member.
        is_authentic: bool,
    },
    /// The other side took too long.
    Late,
    /// The other side does not read.
    Unread,
    /// A newer connection takes its place, or it leads to a process that is gone.
    Replaced,
    /// The peer is no longer a member.
    Left,
    /// Too many handshakes are pending, and this one is the oldest of the least advanced.
    Crowded,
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
            End::Closed => f.write_str("closed by the other side"),
            End::Tls(failure) => failure.fmt(f),
            End::NoTls => f.write_str(
                "the other side has not answered in TLS: unless it has just stopped, give it \
                 --peer-tls, too",
            ),
            End::InTls => f.write_str("it speaks TLS, and this node does not: see --peer-tls"),
            End::Malformed(error) => write!(f, "not the peer protocol: {error}"),
            End::Violation(violation) => write!(f, "against the rules: {violation}"),
            End::Refuses(refusal) => write!(f, "refused: {refusal}"),
            End::Refused { refusal, .. } => write!(f, "refused by the other side: {refusal}"),
            End::Late => f.write_str("the handshake took too long"),
            End::Unread => f.write_str("the other side does not read"),
            End::Replaced => f.write_str("replaced by a newer connection"),
            End::Left => f.write_str("it is no member any more"),
            End::Crowded => f.write_str("too many connections are in their handshake"),
        }
    }
}

/// How far an accepted connection has authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Credit {
    /// It has not sent HELLO.
    None,
    /// It has started a TLS handshake.
    Speaks,
    /// It has sent HELLO, or completed the TLS handshake.
    Introduced,
    /// It is authenticated.
    Proved,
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
    pub judged: Option<Introduction>,
    /// When the stage must be over; `NEVER` once it is open.
    pub deadline: Instant,
    /// The send queue.
    pub outbox: Outbox,
    /// Accepted, and TLS detection is still pending.
    pub is_new: bool,
    /// Whether it is in the list of those with something to do.
    pub queued: bool,
    /// Whether it is in the list of those with something to send.
    pub dirty: bool,
    stream: Stream<TcpStream>,
    inbox: Inbox,
    /// The socket may have input. Set by a readiness event, cleared when a read drains it.
    readable: bool,
    /// The kernel has announced the end of input: no shortcut may skip the read that sees it.
    end_announced: bool,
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
            judged: None,
            is_new,
            deadline,
            outbox: Outbox::default(),
            queued: false,
            dirty: false,
            stream: Stream::new(stream, None),
            inbox: Inbox::new(),
            readable: false,
            end_announced: false,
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
    pub fn calls_in_tls(&mut self) -> Result<Option<bool>, End> {
        let mut begin = [0; TLS_MARK_BYTES];
        let count = match self.stream.socket().peek(&mut begin) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.readable = false;
                return Ok(None);
            }
            count => count?,
        };
        let told = speaks_tls(&begin[..count]);
        if told.is_none() && self.end_announced {
            return Err(End::Closed);
        }
        // Further bytes raise a new event.
        self.readable &= told.is_some();
        Ok(told)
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
    pub fn credit(&self) -> Credit {
        match &self.stage {
            _ if self.judged.is_some() => Credit::Proved,
            Stage::Accepting(_) if self.is_secured() && !self.is_securing() => Credit::Introduced,
            Stage::Accepting(_) if self.is_secured() => Credit::Speaks,
            Stage::Accepting(acceptor) if acceptor.awaits_hello() => Credit::None,
            Stage::Accepting(_) => Credit::Introduced,
            Stage::Connecting | Stage::Dialing(_) | Stage::Open => Credit::Proved,
        }
    }

    /// Records a readiness event.
    pub fn on_event(&mut self, event: &Event) {
        self.readable |= event.is_readable();
        self.end_announced |= event.is_read_closed() || event.is_error();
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

    /// Whether a read may bring something.
    pub fn is_readable(&self) -> bool {
        self.readable
    }

    /// Whether the start of a message has come, and its end has not.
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
                self.readable = was_full || self.end_announced || self.stream.has_more();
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

    /// Takes the next whole frame.
    ///
    /// # Errors
    /// The connection is over.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, End> {
        let phase = match self.stage {
            Stage::Open => Phase::Open,
            _ => Phase::Handshake,
        };
        Ok(self.inbox.next(phase)?)
    }

    /// Sends what the kernel takes.
    ///
    /// # Errors
    /// The connection is over.
    pub fn send(&mut self) -> Result<(), End> {
        if self.writable && (self.outbox.len() > 0 || self.stream.wants_write()) {
            self.writable = self.outbox.send(&mut self.stream)? && self.flush()?;
        }
        let max = match self.origin {
            Origin::Dialed { lane: Lane::Bulk, .. } => BULK_BYTES_MAX,
            _ => CONTROL_BYTES_MAX,
        };
        if self.outbox.len() > max { Err(End::Unread) } else { Ok(()) }
    }

    /// Flushes buffered TLS output. Returns false if the socket would block.
    fn flush(&mut self) -> io::Result<bool> {
        match self.stream.flush() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            flushed => flushed.map(|()| true),
        }
    }

    /// Sends the remaining output without blocking, and shuts down the write side.
    pub fn take_leave(&mut self) {
        // Best effort: the peer sees the close in any case.
        let _ = self.send();
        let _ = self.stream.socket().shutdown(Shutdown::Write);
    }
}
