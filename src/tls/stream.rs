//! A socket with optional TLS.

use std::io::{self, IoSlice, Read, Write};
use std::os::fd::AsFd;

use rustix::buffer::spare_capacity;

use super::Session;

/// Caps a TLS read, whose buffer must be zeroed first even if little data arrives.
const SECURED_READ_BYTES: usize = 128 << 10;

/// A socket with an optional TLS session. Use it like the socket, but also flush it when the socket
/// becomes writable.
#[derive(Debug)]
pub struct Stream<S> {
    socket: S,
    session: Option<Box<Session>>,
}

impl<S> Stream<S> {
    /// Wraps a socket. With `None`, the stream is plaintext.
    pub fn new(socket: S, session: Option<Session>) -> Stream<S> {
        Stream { socket, session: session.map(Box::new) }
    }

    /// Converts the socket with `change`, keeping the session.
    ///
    /// # Errors
    /// `change` fails.
    pub fn try_map<T>(self, change: impl FnOnce(S) -> io::Result<T>) -> io::Result<Stream<T>> {
        Ok(Stream { socket: change(self.socket)?, session: self.session })
    }

    /// Starts TLS on a socket that has not been used yet.
    pub fn secure(&mut self, session: Session) {
        self.session = Some(Box::new(session));
    }

    /// The socket.
    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// Returns the socket for direct writes, or `None` if TLS is active.
    pub fn plain_socket(&self) -> Option<&S> {
        self.session.is_none().then_some(&self.socket)
    }

    /// The socket, for registering it.
    pub fn socket_mut(&mut self) -> &mut S {
        &mut self.socket
    }

    /// Returns the TLS session, if any.
    pub fn session(&self) -> Option<&Session> {
        self.session.as_deref()
    }

    /// Returns whether a read may return data without a new readiness event, even though the last
    /// read did not fill its buffer.
    pub fn has_more(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.has_more())
    }

    /// Returns the number of bytes buffered in the TLS session.
    pub fn unsent_bytes(&self) -> usize {
        self.session.as_ref().map_or(0, |session| session.unsent_bytes())
    }

    /// Queues a TLS `close_notify` alert for the next flush.
    pub fn close(&mut self) {
        if let Some(session) = &mut self.session {
            session.close();
        }
    }

    /// Returns whether buffered data is waiting for the socket to become writable.
    pub fn wants_write(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.wants_write())
    }
}

impl<S: Read + Write + AsFd> Stream<S> {
    /// Returns the most bytes that [`read_onto`](Stream::read_onto) would read.
    pub fn space_in(&self, bytes: &Vec<u8>) -> usize {
        let spare = bytes.capacity() - bytes.len();
        if self.session.is_some() { spare.min(SECURED_READ_BYTES) } else { spare }
    }

    /// Reads once, into the spare capacity of `bytes`. `read_to_end` would fill that with zeros
    /// first, and begin with many short reads.
    ///
    /// # Errors
    /// As [`Read::read`].
    pub fn read_onto(&mut self, bytes: &mut Vec<u8>) -> io::Result<usize> {
        let (start, space) = (bytes.len(), self.space_in(bytes));
        assert!(space > 0, "an empty read is indistinguishable from end of stream");
        let Some(session) = &mut self.session else {
            return Ok(rustix::io::read(&self.socket, spare_capacity(bytes))?);
        };
        bytes.resize(start + space, 0);
        let read = session.read(&mut self.socket, &mut bytes[start..]);
        bytes.truncate(start + read.as_ref().unwrap_or(&0));
        read
    }
}

impl<S: Read + Write> Read for Stream<S> {
    #[inline]
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match &mut self.session {
            None => self.socket.read(into),
            Some(session) => session.read(&mut self.socket, into),
        }
    }
}

impl<S: Read + Write> Write for Stream<S> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.session {
            None => self.socket.write(bytes),
            Some(session) => session.write(&mut self.socket, bytes),
        }
    }

    #[inline]
    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.session {
            None => self.socket.write_vectored(pieces),
            Some(session) => session.write_vectored(&mut self.socket, pieces),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.session {
            None => self.socket.flush(),
            Some(session) => session.flush(&mut self.socket),
        }
    }
}
