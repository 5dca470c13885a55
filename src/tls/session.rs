//! The TLS state of one connection.

use std::fmt;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use super::certificate::user_of;
use super::failure::Failure;

/// The maximum number of bytes buffered for sending: four records, sent with one system call.
pub const UNSENT_BYTES_MAX: usize = 64 << 10;

/// The memory of a session without buffered data: its keys and space for a small record.
pub const SESSION_BYTES: usize = 12 << 10;

/// Either end of a TLS connection. Its methods take the socket as an argument and pass on its
/// errors, such as `WouldBlock`. Reads drive the handshake, and data written during the handshake
/// is sent after it.
///
/// [`read`](Session::read) returns 0 after a clean shutdown. An EOF without `close_notify`, which
/// an on-path attacker can cause, is an `UnexpectedEof` error.
pub struct Session {
    connection: Connection,
    /// Bytes read from the socket before the protocol was detected as TLS.
    received: Vec<u8>,
    /// The last read of the socket has filled its buffer.
    socket_has_more: bool,
    /// Decrypted data did not fit in the caller's buffer, or an EOF is pending.
    has_unread: bool,
    /// An estimate of the bytes accepted but not yet sent. The last record may be longer.
    unsent_bytes: usize,
}

impl Session {
    /// Creates a server session.
    ///
    /// # Errors
    /// Not expected with a loaded configuration.
    pub fn server(config: &Arc<ServerConfig>) -> Result<Session, Failure> {
        Ok(Session::new(ServerConnection::new(Arc::clone(config))?.into()))
    }

    /// Creates a client session. The server's certificate must match `host`, which is a DNS name or
    /// an IP address. Brackets around an IPv6 address are optional.
    ///
    /// # Errors
    /// `host` is neither a valid name nor an address.
    pub fn client(config: &Arc<ClientConfig>, host: &str) -> Result<Session, Failure> {
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(bare.to_owned())
            .map_err(|_| rustls::Error::General(format!("{host} is not a valid host name")))?;
        Ok(Session::new(ClientConnection::new(Arc::clone(config), name)?.into()))
    }

    fn new(mut connection: Connection) -> Session {
        connection.set_buffer_limit(Some(UNSENT_BYTES_MAX));
        let received = Vec::new();
        Session { connection, received, socket_has_more: false, has_unread: false, unsent_bytes: 0 }
    }

    /// Supplies bytes that were already read from the socket.
    #[must_use]
    pub fn after(self, received: &[u8]) -> Session {
        Session { received: received.to_vec(), ..self }
    }

    /// Reads at least one byte, or returns 0 at EOF. Also drives the handshake, which may write to
    /// the socket. `WouldBlock` means that the socket is drained.
    ///
    /// # Errors
    /// A socket error, `UnexpectedEof`, or a [`Failure`], for which an alert is sent.
    pub fn read<S: Read + Write>(&mut self, socket: &mut S, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.connection.reader().read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Buffered plaintext, or EOF.
                other => {
                    self.look_for_unread();
                    // The socket was not read, and may have received more data.
                    self.socket_has_more = matches!(other, Ok(1..));
                    self.has_unread &= self.socket_has_more;
                    return other;
                }
            }
            self.socket_has_more = false;
            if self.is_handshaking() {
                // The client sends the first handshake message.
                self.flush_if_possible(socket)?;
            }
            let count = match self.received.is_empty() {
                true => socket.read(into)?,
                false => self.take_received(into),
            };
            self.socket_has_more = count == into.len();
            let plain = self.decrypt(into, count);
            // Send any handshake response or alert.
            let flushed = self.flush_if_possible(socket);
            match plain? {
                0 => flushed?,
                plain => {
                    self.look_for_unread();
                    return Ok(plain);
                }
            }
        }
    }

    #[cold]
    fn take_received(&mut self, into: &mut [u8]) -> usize {
        let count = self.received.len().min(into.len());
        into[..count].copy_from_slice(&self.received[..count]);
        self.received.drain(..count);
        self.received.shrink_to_fit();
        count
    }

    #[inline]
    fn look_for_unread(&mut self) {
        let state = self.connection.process_new_packets();
        self.has_unread =
            state.is_ok_and(|state| state.plaintext_bytes_to_read() > 0 || state.peer_has_closed());
    }

    /// Decrypts the first `count` bytes in place. What does not fit waits for the next read.
    #[inline]
    fn decrypt(&mut self, bytes: &mut [u8], count: usize) -> io::Result<usize> {
        let (mut taken, mut plain) = (0, 0);
        loop {
            // An empty input signals EOF to rustls.
            let read = self.connection.read_tls(&mut &bytes[taken..count])?;
            taken += read;
            self.connection.process_new_packets().map_err(Failure::from)?;
            // A record is longer than its plaintext, so this overwrites no unread ciphertext and
            // leaves at most one record buffered.
            if plain < taken {
                let read = self.connection.reader().read(&mut bytes[plain..taken]);
                plain += read.unwrap_or_default();
            }
            if taken == count || read == 0 {
                return Ok(plain);
            }
        }
    }

    /// Writes plaintext and returns the number of bytes accepted, some of which may stay buffered
    /// until [`flush`](Session::flush). `WouldBlock` means that the socket is full, or that
    /// [`UNSENT_BYTES_MAX`] bytes are waiting for the handshake, which `read` advances.
    ///
    /// # Errors
    /// A socket error.
    pub fn write<S: Write>(&mut self, socket: &mut S, plain: &[u8]) -> io::Result<usize> {
        self.write_vectored(socket, &[IoSlice::new(plain)])
    }

    /// Like `write`, but takes several buffers.
    ///
    /// # Errors
    /// A socket error.
    pub fn write_vectored<S: Write>(
        &mut self,
        socket: &mut S,
        pieces: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        self.flush(socket)?;
        let count = self.connection.writer().write_vectored(pieces)?;
        if count == 0 && pieces.iter().any(|piece| !piece.is_empty()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.unsent_bytes += count;
        self.flush_if_possible(socket).map(|()| count)
    }

    fn flush_if_possible<S: Write>(&mut self, socket: &mut S) -> io::Result<()> {
        match self.flush(socket) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            flushed => flushed,
        }
    }

    /// Sends buffered data.
    ///
    /// # Errors
    /// A socket error, including `WouldBlock` if data remains.
    pub fn flush<S: Write>(&mut self, socket: &mut S) -> io::Result<()> {
        while self.connection.wants_write() {
            match self.connection.write_tls(socket) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.unsent_bytes = self.unsent_bytes.saturating_sub(count),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if !self.is_handshaking() {
            self.unsent_bytes = 0;
        }
        Ok(())
    }

    /// Queues a `close_notify` alert. Flush it before closing the socket.
    pub fn close(&mut self) {
        self.connection.send_close_notify();
    }

    /// Returns whether the handshake is incomplete, so the other side is not yet authenticated.
    #[must_use]
    #[inline]
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Returns whether data is waiting for the socket to become writable.
    #[must_use]
    #[inline]
    pub fn wants_write(&self) -> bool {
        self.connection.wants_write()
    }

    /// Returns whether the next read may return data without a new readiness event, because the
    /// last read filled its buffer.
    #[must_use]
    #[inline]
    pub fn has_more(&self) -> bool {
        self.socket_has_more || self.has_unread
    }

    /// Returns whether the next read can complete without reading the socket.
    #[must_use]
    #[inline]
    pub fn has_unread(&self) -> bool {
        self.has_unread
    }

    /// Returns the number of bytes accepted but not yet sent.
    #[must_use]
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// Returns the user named by the other side's certificate, if it presented a trusted one.
    #[must_use]
    pub fn user(&self) -> Option<String> {
        self.connection.peer_certificates()?.first().and_then(user_of)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("version", &self.connection.protocol_version())
            .field("is_handshaking", &self.is_handshaking())
            .field("unsent_bytes", &self.unsent_bytes)
            .finish_non_exhaustive()
    }
}
