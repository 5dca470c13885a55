//! TLS on a socket that two threads may use at once: one sends, another receives.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kvorum_tls::Session;

use super::{receive_now, send_now};
use crate::failure::Failure;
use crate::greeting::Home;
use crate::input::Input;

/// The maximum payload of a TLS record. A partly received record yields no data.
const RECORD_BYTES_MAX: usize = 16 << 10;

/// The client's end of TLS on one connection.
#[derive(Debug)]
pub(super) struct Secured(Mutex<State>);

#[derive(Debug)]
struct State {
    session: Session,
    /// Plaintext bytes in a record that is encrypted but not fully sent. They are not reported as
    /// sent, so the next `send` starts with them.
    held: usize,
}

/// A non-blocking view of the socket.
struct Unwaited<'s>(&'s TcpStream);

impl Read for Unwaited<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        receive_now(self.0, into)
    }
}

impl Write for Unwaited<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        send_now(self.0, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Secured {
    /// Creates the TLS state for a connection to `address`; `None` if TLS is off.
    pub(super) fn new(address: &str, home: &Home) -> Result<Option<Box<Secured>>, Failure> {
        let session = home.session(address)?;
        let state = |session| State { session, held: 0 };
        Ok(session.map(|session| Box::new(Secured(Mutex::new(state(session))))))
    }

    /// Whether the handshake, which authenticates the server, is still in progress.
    pub(super) fn is_handshaking(&self) -> bool {
        self.lock().session.is_handshaking()
    }

    /// Sends a TLS `close_notify`.
    pub(super) fn close(&self, stream: &TcpStream) {
        let session = &mut self.lock().session;
        session.close();
        // Best effort: the server sees the TCP close in any case.
        let _ = session.flush(&mut Unwaited(stream));
    }

    /// Sends bytes and returns how many the server may have received: those in fully written
    /// records. Bytes passed during the handshake are buffered and sent automatically after it.
    pub(super) fn send(&self, stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        let State { session, held } = &mut *self.lock();
        let mut socket = Unwaited(stream);
        if session.is_handshaking() {
            return session.write(&mut socket, bytes);
        }
        session.flush(&mut socket)?;
        let mut sent = std::mem::take(held);
        assert!(sent <= bytes.len(), "a retry starts with the unsent bytes");
        while sent < bytes.len() {
            let record = &bytes[sent..bytes.len().min(sent + RECORD_BYTES_MAX)];
            match session.write(&mut socket, record) {
                Ok(count) if session.wants_write() => {
                    *held = count;
                    break;
                }
                Ok(count) => sent += count,
                // A persistent error recurs on the next call.
                Err(_) if sent > 0 => break,
                Err(error) => return Err(error),
            }
        }
        Ok(sent)
    }

    /// Receives available data and drains all decrypted bytes, because polling the socket would not
    /// report them.
    pub(super) fn receive(&self, stream: &TcpStream, input: &mut Input) -> io::Result<usize> {
        let session = &mut self.lock().session;
        let mut received = 0;
        loop {
            match session.read(&mut Unwaited(stream), input.space()) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    input.filled(count);
                    received += count;
                    if !session.has_unread() {
                        return Ok(received);
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(received),
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether more data may be available without a further readiness event.
    pub(super) fn has_more(&self) -> bool {
        self.lock().session.has_more()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: an inconsistent session only breaks the connection.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::{Duration, Instant};
    use std::{fs, thread};

    use kvorum_tls::{CertificateAuthority, Identity, ServerFiles, Subject, days_from_now};

    use super::*;
    use crate::endpoint::Endpoint;
    use crate::socket::Socket;
    use crate::{Options, Tls};

    /// One thread sends and another receives at the same time, more than the sockets hold.
    #[test]
    fn sending_and_receiving_work_concurrently() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let (authority, own) = CertificateAuthority::new(days_from_now(9)).unwrap();
        let node = authority.certify(Subject::Node(&["localhost".into()]), days_from_now(9));
        let node = node.unwrap();
        for (name, text) in [("ca", own.certificate), ("crt", node.certificate), ("key", node.key)]
        {
            fs::write(path(name), text).unwrap();
        }
        let identity = Identity { certificate: path("crt"), key: path("key") };
        let files = ServerFiles {
            identity,
            authority: None,
            requires_client_certificate: false,
            requires_tls13: false,
        };
        let config = files.load().unwrap().0;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let place = listener.local_addr().unwrap();
        // Sends back what it gets.
        let server = thread::spawn(move || {
            let mut socket = listener.accept().unwrap().0;
            let mut session = Session::server(&config).unwrap();
            let mut bytes = vec![0; 100_000];
            while let Ok(count @ 1..) = session.read(&mut socket, &mut bytes) {
                let mut rest = &bytes[..count];
                while !rest.is_empty() {
                    rest = &rest[session.write(&mut socket, rest).unwrap()..];
                }
                session.flush(&mut socket).unwrap();
            }
        });
        let tls = Some(Tls { authority: Some(path("ca")), ..Tls::default() });
        let home = Home::new(&Options { tls, ..Options::default() }).unwrap();
        let socket = Socket::connect_soon(&Endpoint::Tcp(place), "localhost:1", &home).unwrap();
        while !socket.is_connected().unwrap() {
            thread::yield_now();
        }
        let sent: Vec<u8> = (0..5_000_000_u32).map(|n| (n / 7).to_le_bytes()[0]).collect();
        let deadline = Instant::now() + Duration::from_secs(60);
        let (begin, rest) = sent.split_at(100);
        socket.begin(begin).unwrap();
        let mut input = Input::default();
        socket.receive_until(&mut input, deadline).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| socket.send_all(rest, deadline).unwrap());
            while input.unread().len() < sent.len() {
                socket.receive_until(&mut input, deadline).unwrap();
            }
        });
        assert!(input.unread() == sent);
        drop(socket);
        server.join().unwrap();
    }

    #[test]
    fn a_server_without_tls_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let authority = directory.path().join("ca");
        fs::write(&authority, CertificateAuthority::new(days_from_now(9)).unwrap().1.certificate)
            .unwrap();
        let tls = Some(Tls { authority: Some(authority), ..Tls::default() });
        let home = Home::new(&Options { tls, ..Options::default() }).unwrap();
        for (said, expected) in [
            (&b"ERROR BAD_REQUEST what is that?\n"[..], "the peer is not using TLS"),
            (b"", "the server did not answer the TLS handshake"),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let server = thread::spawn(move || {
                let mut socket = listener.accept().unwrap().0;
                let _ = socket.read(&mut [0; 1000]).unwrap();
                socket.write_all(said).unwrap();
            });
            let deadline = Instant::now() + Duration::from_secs(60);
            let failure = Socket::open(&address, &home, deadline).unwrap_err();
            assert!(failure.to_string().contains(expected), "{failure}");
            assert_eq!(failure.is_lasting(), !said.is_empty());
            server.join().unwrap();
        }
    }
}
