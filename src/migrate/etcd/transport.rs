//! An HTTP/2 connection that makes progress only while a caller waits on it.
//!
//! `h2` is written against asynchronous I/O traits, but needs no runtime: [`Transport::wait`] polls
//! the connection and the caller's future in turn, and blocks in `poll(2)` when both are idle.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

use bytes::Bytes;
use h2::client::{Connection, SendRequest};
use kvorum_tls::{Session, Stream};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Error;

/// The most unread bytes of one call.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// The most unread bytes of all calls. A few unread streams do not block the others.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

const HEADER_LIST_BYTES_MAX: u32 = 64 << 10;

/// A connection and the socket under it.
pub(super) struct Transport {
    /// `None` once the connection has ended. Dropping it fails every open stream.
    connection: Option<Connection<Socket, Bytes>>,
    readiness: Readiness,
}

impl Transport {
    /// Connects, and returns the transport with the handle that starts its streams.
    pub(super) fn open(
        address: &str,
        tls: Option<Session>,
        deadline: Instant,
    ) -> Result<(Transport, SendRequest<Bytes>), Error> {
        let socket = connect(address, deadline)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let flags = Arc::new(Flags::default());
        let readiness = Readiness { socket: socket.try_clone()?, flags: Arc::clone(&flags) };
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(HEADER_LIST_BYTES_MAX)
            .handshake(Socket { stream: Stream::new(socket, tls), flags });
        let mut handshake = std::pin::pin!(handshake);
        let (requests, connection) =
            readiness.wait(deadline, |context| handshake.as_mut().poll(context))??;
        Ok((Transport { connection: Some(connection), readiness }, requests))
    }

    /// Drives the connection until `target` is ready, then sends the frames that it has queued.
    pub(super) fn wait<T>(
        &mut self,
        deadline: Instant,
        mut target: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Result<T, Error> {
        let Transport { connection, readiness } = self;
        readiness.wait(deadline, |context| {
            let outcome = target(context);
            // The streams report the connection's error.
            connection.take_if(|open| Pin::new(open).poll(context).is_ready());
            outcome
        })
    }
}

/// Tries each address of the host until one accepts.
fn connect(address: &str, deadline: Instant) -> Result<TcpStream, Error> {
    let mut failure = io::Error::other("the host has no address");
    for address in address.to_socket_addrs()? {
        let left = deadline.checked_duration_since(Instant::now()).ok_or(Error::TimedOut)?;
        match TcpStream::connect_timeout(&address, left) {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

/// The reasons to poll again, other than a readable socket.
#[derive(Default)]
struct Flags {
    is_woken: AtomicBool,
    wants_write: AtomicBool,
}

impl Wake for Flags {
    fn wake(self: Arc<Flags>) {
        self.is_woken.store(true, Ordering::Relaxed);
    }
}

/// A second handle of the socket, because `h2` owns the first.
struct Readiness {
    socket: TcpStream,
    flags: Arc<Flags>,
}

impl Readiness {
    fn wait<T>(
        &self,
        deadline: Instant,
        mut target: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Result<T, Error> {
        let waker = Waker::from(Arc::clone(&self.flags));
        loop {
            self.flags.is_woken.store(false, Ordering::Relaxed);
            self.flags.wants_write.store(false, Ordering::Relaxed);
            if let Poll::Ready(outcome) = target(&mut Context::from_waker(&waker)) {
                return Ok(outcome);
            }
            let left = deadline.checked_duration_since(Instant::now()).ok_or(Error::TimedOut)?;
            if self.flags.is_woken.load(Ordering::Relaxed) {
                continue;
            }
            let mut events = PollFlags::IN;
            events.set(PollFlags::OUT, self.flags.wants_write.load(Ordering::Relaxed));
            let left = Timespec::try_from(left).ok();
            match poll(&mut [PollFd::new(&self.socket, events)], left.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(Error::Transport(error.into())),
            }
        }
    }
}

/// A non-blocking socket with optional TLS, behind the traits that `h2` requires.
struct Socket {
    stream: Stream<TcpStream>,
    flags: Arc<Flags>,
}

impl Socket {
    /// Converts `WouldBlock` to `Pending`, and records whether to wait for a writable socket.
    fn pending<T>(&self, outcome: io::Result<T>, is_write: bool) -> Poll<io::Result<T>> {
        let is_blocked = outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        if (is_blocked && is_write) || self.stream.wants_write() {
            self.flags.wants_write.store(true, Ordering::Relaxed);
        }
        if is_blocked { Poll::Pending } else { Poll::Ready(outcome) }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Socket>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.stream.read(buffer.initialize_unfilled());
        self.pending(read, false).map_ok(|count| buffer.advance(count))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Socket>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.stream.write(bytes);
        self.pending(written, true)
    }

    fn poll_flush(mut self: Pin<&mut Socket>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = self.stream.flush();
        self.pending(flushed, true)
    }

    fn poll_shutdown(self: Pin<&mut Socket>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
