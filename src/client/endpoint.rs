//! The addresses at which a server accepts connections: TCP, or a Unix domain socket.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::time::Duration;

use super::failure::Failure;

/// Whether `address` is the path of a Unix domain socket. A host name has no slash.
pub(crate) fn is_unix_socket(address: &str) -> bool {
    address.contains('/')
}

/// One resolved address of a server.
///
/// Both kinds yield a `TcpStream`, because the client uses only system calls that work on any
/// stream socket.
#[derive(Clone, Debug)]
pub(crate) enum Endpoint {
    Tcp(SocketAddr),
    Unix(String),
}

impl Endpoint {
    /// Resolves `HOST:PORT` or a path to at least one endpoint. CAVEAT: the system resolver has no
    /// deadline.
    pub fn resolve(address: &str) -> Result<Vec<Endpoint>, Failure> {
        if is_unix_socket(address) {
            return Ok(vec![Endpoint::Unix(address.to_owned())]);
        }
        let addresses = address.to_socket_addrs().map_err(|_| Failure::Unresolved)?;
        let endpoints: Vec<_> = addresses.map(Endpoint::Tcp).collect();
        if endpoints.is_empty() { Err(Failure::Unresolved) } else { Ok(endpoints) }
    }

    /// Connects, and returns a blocking socket.
    pub fn connect(&self, timeout: Duration) -> io::Result<TcpStream> {
        match self {
            Endpoint::Tcp(address) => without_delay(TcpStream::connect_timeout(address, timeout)?),
            // A Unix domain socket connects or fails at once.
            Endpoint::Unix(_) => {
                let stream = self.connect_soon()?;
                stream.set_nonblocking(false)?;
                Ok(stream)
            }
        }
    }

    /// Starts to connect, and returns a non-blocking socket.
    pub fn connect_soon(&self) -> io::Result<TcpStream> {
        match self {
            Endpoint::Tcp(address) => without_delay(mio::net::TcpStream::connect(*address)?.into()),
            Endpoint::Unix(path) => match mio::net::UnixStream::connect(path) {
                // A server removes its socket file when it stops.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    Err(ErrorKind::ConnectionRefused.into())
                }
                connected => Ok(OwnedFd::from(connected?).into()),
            },
        }
    }
}

/// Switches Nagle's algorithm off, because the client batches requests itself.
fn without_delay(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    Ok(stream)
}
