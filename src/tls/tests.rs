//! Two ends in memory, and files that are no good.

use std::collections::VecDeque;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;

/// A directory with an authority `ca`, a node `node` and a user `ada`: for each a certificate and a
/// key.
struct Files(TempDir);

impl Files {
    fn new() -> Files {
        let files = Files(tempfile::tempdir().unwrap());
        let (authority, own) = CertificateAuthority::new(days_from_now(365)).unwrap();
        files.write("ca", &own);
        let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        for (name, subject) in [("node", Subject::Node(&hosts)), ("ada", Subject::User("ada"))] {
            files.write(name, &authority.certify(subject, days_from_now(90)).unwrap());
        }
        files
    }

    fn write(&self, name: &str, certified: &Certified) {
        fs::write(self.path(&format!("{name}.crt")), &certified.certificate).unwrap();
        fs::write(self.path(&format!("{name}.key")), &certified.key).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn identity(&self, name: &str) -> Identity {
        let [certificate, key] = ["crt", "key"].map(|end| self.path(&format!("{name}.{end}")));
        Identity { certificate, key }
    }

    fn server(&self, requires_client_certificate: bool) -> Session {
        let authority = Some(self.path("ca.crt"));
        let identity = self.identity("node");
        let files =
            ServerFiles { identity, authority, requires_client_certificate, requires_tls13: false };
        Session::server(&files.load().unwrap().0).unwrap()
    }

    fn client(&self, user: Option<&str>, host: &str) -> Session {
        let identity = user.map(|user| self.identity(user));
        let files = ClientFiles { authority: Some(self.path("ca.crt")), identity };
        Session::client(&files.load().unwrap(), host).unwrap()
    }
}

/// One end of a socket that does not wait.
#[derive(Default)]
struct Wire {
    incoming: VecDeque<u8>,
    outgoing: VecDeque<u8>,
    has_ended: bool,
    /// The most bytes that one call reads or writes.
    step: usize,
    /// The most bytes in flight.
    room: usize,
}

impl Wire {
    fn with_step(step: usize) -> Wire {
        Wire { step, room: 200_000, ..Wire::default() }
    }

    /// Delivers the sent bytes to the other end.
    fn deliver(&mut self, other: &mut Wire) {
        other.incoming.append(&mut self.outgoing);
    }
}

impl Read for Wire {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.incoming.is_empty() && !self.has_ended {
            return Err(ErrorKind::WouldBlock.into());
        }
        let count = into.len().min(self.step);
        self.incoming.read(&mut into[..count])
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(self.step).min(self.room - self.outgoing.len());
        if count == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.outgoing.extend(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_open(result: &io::Result<usize>) -> bool {
    matches!(result, Err(error) if error.kind() == ErrorKind::WouldBlock)
}

/// A session and its wire.
struct End(Session, Wire);

impl End {
    fn read(&mut self, room: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; room];
        let count = self.0.read(&mut self.1, &mut bytes)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    fn write(&mut self, plain: &[u8]) -> io::Result<usize> {
        self.0.write(&mut self.1, plain)
    }

    fn flush(&mut self) {
        let _ = self.0.flush(&mut self.1);
    }
}

/// Returns both ends after the handshake, or its failure.
fn meet(client: Session, server: Session, step: usize) -> io::Result<[End; 2]> {
    let [mut client, mut server] = [client, server].map(|end| End(end, Wire::with_step(step)));
    while client.0.is_handshaking() || server.0.is_handshaking() {
        for _ in 0..2 {
            let read = client.read(1000).map(|bytes| bytes.len());
            assert!(read.is_err(), "nothing was said");
            client.flush();
            client.1.deliver(&mut server.1);
            let served = server.read(1000).map(|bytes| bytes.len());
            server.flush();
            server.1.deliver(&mut client.1);
            for result in [read, served] {
                if !is_open(&result) {
                    result?;
                }
            }
        }
    }
    Ok([client, server])
}

#[test]
fn data_that_exceeds_the_buffer_is_reported_as_pending() {
    let files = Files::new();
    let [mut client, mut server] =
        meet(files.client(None, "localhost"), files.server(false), usize::MAX).unwrap();
    client.write(&[7; 1000]).unwrap();
    client.1.deliver(&mut server.1);
    // A record is decrypted when its last byte has come, in the space that this one leaves.
    let first = server.read(600).unwrap().len();
    assert!(first < 600 && server.0.has_more());
    assert_eq!(server.read(600).unwrap().len(), 1000 - first);
    assert!(server.0.has_more(), "the socket has not been read");
    assert_eq!(server.read(600).unwrap_err().kind(), ErrorKind::WouldBlock);
    assert!(!server.0.has_more());
}

#[test]
fn requests_may_be_written_before_the_handshake_completes() {
    let files = Files::new();
    let mut client = End(files.client(None, "127.0.0.1"), Wire::with_step(usize::MAX));
    let mut server = End(files.server(false), Wire::with_step(usize::MAX));
    assert_eq!(client.write(b"GET k\n").unwrap(), 6);
    let mut accepted = 6;
    while let Ok(count) = client.write(&[b'x'; 10_000]) {
        accepted += count;
    }
    assert_eq!(accepted, UNSENT_BYTES_MAX);
    let mut received = Vec::new();
    while received.len() < accepted {
        let _ = client.read(1000);
        client.1.deliver(&mut server.1);
        while let Ok(bytes) = server.read(1000) {
            received.extend(bytes);
        }
        server.1.deliver(&mut client.1);
    }
    assert!(received.starts_with(b"GET k\nxxx"));
}

#[test]
fn a_session_may_start_with_bytes_that_were_already_read() {
    let files = Files::new();
    let mut client = End(files.client(None, "localhost"), Wire::with_step(usize::MAX));
    client.flush();
    let hello: Vec<u8> = client.1.outgoing.drain(..).collect();
    let (first, rest) = hello.split_at(100);
    let server = files.server(false).after(first);
    let mut server = End(server, Wire::with_step(usize::MAX));
    server.1.incoming.extend(rest);
    assert_eq!(server.read(30).unwrap_err().kind(), ErrorKind::WouldBlock);
    assert!(server.1.outgoing.len() > 500, "it has answered");
}

#[test]
fn a_clean_shutdown_is_distinguished_from_a_truncation() {
    let files = Files::new();
    for is_in_order in [true, false] {
        let [mut client, mut server] =
            meet(files.client(None, "::1"), files.server(false), usize::MAX).unwrap();
        client.write(b"last words").unwrap();
        if is_in_order {
            client.0.close();
            client.flush();
        }
        client.1.deliver(&mut server.1);
        server.1.has_ended = true;
        assert_eq!(server.read(100).unwrap(), b"last words");
        assert_eq!(server.0.has_more(), is_in_order, "no event signals the end within TLS");
        let end = server.read(100);
        match is_in_order {
            true => assert_eq!(end.unwrap(), b""),
            false => assert_eq!(end.unwrap_err().kind(), ErrorKind::UnexpectedEof),
        }
    }
}

#[test]
fn an_untrusted_peer_gets_the_reason() {
    let (files, others) = (Files::new(), Files::new());
    let [client, server] =
        meet(files.client(Some("ada"), "[::1]"), files.server(true), 100).unwrap();
    assert_eq!(server.0.user().as_deref(), Some("ada"));
    assert_eq!(client.0.user().as_deref(), Some("localhost"));
    for (client, server, words) in [
        (
            files.client(None, "example.com"),
            files.server(false),
            "is not valid for example.com, only for localhost, 127.0.0.1, ::1",
        ),
        (others.client(None, "localhost"), files.server(false), "is signed by an untrusted CA"),
        (files.client(None, "localhost"), files.server(true), "presented no certificate"),
        (others.client(Some("ada"), "localhost"), others.server(true), ""),
    ] {
        let words_met = meet(client, server, usize::MAX).err().map(|error| error.to_string());
        let words_met = words_met.unwrap_or_default();
        assert!(words_met.contains(words), "{words_met}");
    }
    let mut server = End(files.server(false), Wire::with_step(usize::MAX));
    server.1.incoming.extend(b"GET k\n");
    let error = server.read(100).unwrap_err();
    assert_eq!(error.to_string(), "the peer is not using TLS");
}

#[test]
fn an_error_names_the_invalid_file() {
    let files = Files::new();
    fs::write(files.path("empty"), "").unwrap();
    fs::write(files.path("text"), "certificate\n").unwrap();
    let key = fs::read_to_string(files.path("node.key")).unwrap();
    fs::write(files.path("locked"), key.replace("PRIVATE", "ENCRYPTED PRIVATE")).unwrap();
    fs::write(files.path("cut"), &key[..key.len() / 2]).unwrap();
    for (certificate, key, authority, named, words) in [
        ("none", "node.key", "ca.crt", "none", "cannot be read: No such file"),
        ("empty", "node.key", "ca.crt", "empty", "the file is empty"),
        ("text", "node.key", "ca.crt", "text", "no certificate in PEM form"),
        ("node.key", "node.key", "ca.crt", "node.key", "no certificate in PEM form"),
        ("node.crt", "node.crt", "ca.crt", "node.crt", "no private key in PEM form"),
        ("node.crt", "locked", "ca.crt", "locked", "encrypted with a passphrase"),
        ("node.crt", "cut", "ca.crt", "cut", "the PEM text is damaged"),
        ("node.crt", "ca.key", "ca.crt", "ca.key", "does not belong to the certificate in"),
        ("node.crt", "node.key", "text", "text", "no certificate in PEM form"),
    ] {
        let identity = Identity { certificate: files.path(certificate), key: files.path(key) };
        let authority = Some(files.path(authority));
        let files_of_server = ServerFiles {
            identity,
            authority,
            requires_client_certificate: true,
            requires_tls13: false,
        };
        let error = files_of_server.load().unwrap_err().to_string();
        let expected = format!("{}: ", files.path(named).display());
        assert!(error.starts_with(&expected) && error.contains(words), "{error}");
        assert!(!error.contains('\n'));
    }
}

mod slow {
    use super::*;

    #[test]
    fn bytes_arrive_intact_however_they_are_split() {
        let files = Files::new();
        for (step, room) in [(1, 1), (1, 300_000), (7, 50), (5000, 300_000), (usize::MAX, 300_000)]
        {
            let [mut client, mut server] =
                meet(files.client(None, "localhost"), files.server(false), step).unwrap();
            let sent: Vec<u8> =
                (0..300_000_u32).map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
            let sent = if step.saturating_mul(room) < 1000 { &sent[..20_000] } else { &sent[..] };
            let (mut accepted, mut received) = (0, Vec::new());
            while received.len() < sent.len() {
                match client.write(&sent[accepted..]) {
                    Ok(count) => accepted += count,
                    Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
                }
                assert!(client.0.unsent_bytes() <= UNSENT_BYTES_MAX);
                client.flush();
                client.1.deliver(&mut server.1);
                loop {
                    match server.read(room) {
                        Ok(bytes) => received.extend(bytes),
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                        Err(error) => panic!("{error}"),
                    }
                }
                assert!(!server.0.has_more(), "the wire is empty");
            }
            assert!(received == sent, "in steps of {step}, read by {room}");
            assert_eq!((client.0.unsent_bytes(), client.0.wants_write()), (0, false));
        }
    }
}
