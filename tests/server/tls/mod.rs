//! TLS on the client ports: real client programs, malicious clients and certificate renewal.

mod access;
mod expiry;
mod handshakes;
mod loads;
mod openssl;
mod programs;
mod renewal;

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;

use kvorum_tls::{ClientFiles, Identity, Session, Stream};

use crate::support::PATIENCE;
use crate::support::certificates::Certificates;
use crate::support::server::Server;

/// A node with a certificate, and with these flags.
fn start(certificates: &Certificates, flags: &[&str]) -> Server {
    let own = certificates.flags("node");
    let own: Vec<&str> = own.iter().map(String::as_str).collect();
    Server::start(&[&own, flags].concat())
}

/// A socket that limits the size of each write.
struct Pieces(TcpStream, usize);

impl Read for Pieces {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into)
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&bytes[..bytes.len().min(self.1)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A client that speaks TLS.
pub struct Client(BufReader<Stream<Pieces>>);

impl Client {
    fn connect(certificates: &Certificates, address: &str) -> Client {
        Client::connect_as(certificates, address, None, usize::MAX)
    }

    /// Connects with a user's certificate and fragmented writes.
    pub fn connect_as(
        certificates: &Certificates,
        address: &str,
        user: Option<&str>,
        piece: usize,
    ) -> Client {
        let identity = user.map(|user| {
            let [certificate, key] = ["crt", "key"].map(|end| format!("{user}.{end}"));
            Identity { certificate: certificates.path(&certificate), key: certificates.path(&key) }
        });
        let files = ClientFiles { authority: Some(certificates.path("ca.crt")), identity };
        let session = Session::client(&files.load().unwrap(), "localhost").unwrap();
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.set_write_timeout(Some(PATIENCE)).unwrap();
        socket.set_nodelay(true).unwrap();
        Client(BufReader::new(Stream::new(Pieces(socket, piece), Some(session))))
    }

    fn stream(&mut self) -> &mut Stream<Pieces> {
        self.0.get_mut()
    }

    fn try_ask(&mut self, line: &str) -> io::Result<String> {
        self.stream().write_all(format!("{line}\n").as_bytes())?;
        self.try_line()
    }

    fn try_line(&mut self) -> io::Result<String> {
        let mut reply = String::new();
        self.0.read_line(&mut reply)?;
        Ok(reply.trim_end().to_owned())
    }

    #[track_caller]
    pub fn ask(&mut self, line: &str) -> String {
        self.try_ask(line).unwrap()
    }
}
