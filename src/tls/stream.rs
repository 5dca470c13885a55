//! A socket that speaks TLS, or does not.

use std::io::{self, IoSlice, Read, Write};
use std::os::fd::AsFd;

use rustix::buffer::spare_capacity;

use super::Session;

/// TLS needs its room filled with zeros first, also when little comes.
const SECURED_READ_BYTES: usize = 128 << 10;

/// A socket, and the TLS on it if there is any. Used like the socket itself; flushed, too, when the
/// system takes more again.
#[derive(Debug)]
pub struct Stream<S> {
    socket: S,
    session: Option<Box<Session>>,
}

impl<S> Stream<S> {
    /// A socket on which this session begins; `None`: it stays as it is.
    pub fn new(socket: S, session: Option<Session>) -> Stream<S> {
        Stream { socket, session: session.map(Box::new) }
    }

    /// The same on the socket that `change` makes of this one.
    ///
    /// # Errors
    /// Those of `change`.
    pub fn try_map<T>(self, change: impl FnOnce(S) -> io::Result<T>) -> io::Result<Stream<T>> {
        Ok(Stream { socket: change(self.socket)?, session: self.session })
    }

    /// Begins TLS on a socket that has said nothing yet.
    pub fn secure(&mut self, session: Session) {
        self.session = Some(Box::new(session));
    }

    /// The socket.
    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// The socket, unless TLS is on it: what is written there arrives as it is.
    pub fn plain_socket(&self) -> Option<&S> {
        self.session.is_none().then_some(&self.socket)
    }

    /// The socket, for registering it.
    pub fn socket_mut(&mut self) -> &mut S {
        &mut self.socket
    }

    /// The TLS on it.
    pub fn session(&self) -> Option<&Session> {
        self.session.as_deref()
    }

    /// Whether a read may bring something that no event of the socket will tell of, though the last
    /// one has not filled its buffer.
    pub fn has_more(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.has_more())
    }

    /// Bytes that were written and wait here.
    pub fn unsent_bytes(&self) -> usize {
        self.session.as_ref().map_or(0, |session| session.unsent_bytes())
    }

    /// Says in TLS that nothing more will be written, as soon as it is flushed.
    pub fn close(&mut self) {
        if let Some(session) = &mut self.session {
            session.close();
        }
    }

    /// Whether something that was written waits for the socket to take it.
    pub fn wants_write(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.wants_write())
    }
}

impl<S: Read + Write + AsFd> Stream<S> {
    /// How many bytes [`read_onto`](Stream::read_onto) would take at most.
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
        assert!(space > 0, "a read of nothing would look like the end");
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
