//! A listening port that survives file descriptor exhaustion. A name such as `localhost` may
//! resolve to several addresses, 127.0.0.1 and ::1; each gets its own socket.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use mio::event::Source;
use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};

/// The listen(2) backlog: connections that the kernel queues between two turns.
const BACKLOG: i32 = 4096;

/// TCP keepalive: the idle time before the first probe, and the interval between probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(120);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Bind attempts for port 0. The port assigned to the first address may be in use on the next.
const PORT_TRIES: usize = 16;

/// The result of one accept attempt.
#[derive(Debug)]
pub enum Accepted {
    /// A connection.
    Connection(TcpStream, SocketAddr),
    /// A connection accepted with the spare descriptor. Reject and drop it at once.
    OutOfDescriptors(TcpStream),
    /// No connection is pending.
    Empty,
}

/// At least one listening socket; all are polled by one token.
#[derive(Debug)]
pub struct Sockets(Vec<TcpListener>);

impl Source for Sockets {
    fn register(
        &mut self,
        registry: &Registry,
        token: Token,
        interest: Interest,
    ) -> io::Result<()> {
        self.0.iter_mut().try_for_each(|socket| socket.register(registry, token, interest))
    }

    fn reregister(
        &mut self,
        registry: &Registry,
        token: Token,
        interest: Interest,
    ) -> io::Result<()> {
        self.0.iter_mut().try_for_each(|socket| socket.reregister(registry, token, interest))
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        self.0.iter_mut().try_for_each(|socket| socket.deregister(registry))
    }
}

/// Listening sockets, plus a spare descriptor for rejecting connections when none is left. Without
/// it a connection would stay in the accept queue, and the reactor would spin.
#[derive(Debug)]
pub struct Listener {
    sockets: Sockets,
    spare: Option<File>,
}

impl Listener {
    /// Listens on every local address that `address`, a `HOST:PORT`, resolves to.
    ///
    /// # Errors
    /// The name does not resolve, an address is in use, or none of the addresses is local.
    pub fn bind(address: &str) -> io::Result<Listener> {
        let mut addresses: Vec<SocketAddr> = Vec::new();
        for address in address.to_socket_addrs()? {
            // The resolver repeats an address for each line of /etc/hosts.
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        // The node advertises the first address, and more clients support IPv4.
        addresses.sort_by_key(SocketAddr::is_ipv6);
        let mut tries = PORT_TRIES;
        loop {
            tries -= 1;
            match listen_on_all(&addresses) {
                Ok(sockets) => return Ok(Listener { sockets, spare: spare_descriptor() }),
                Err(error)
                    if error.kind() == ErrorKind::AddrInUse
                        && tries > 0
                        && addresses.len() > 1
                        && addresses.iter().all(|address| address.port() == 0) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the first bound address, with the actual port.
    ///
    /// # Errors
    /// getsockname(2) fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.sockets.0[0].local_addr()
    }

    /// Returns all bound addresses.
    ///
    /// # Errors
    /// getsockname(2) fails.
    pub fn local_addrs(&self) -> io::Result<Vec<SocketAddr>> {
        self.sockets.0.iter().map(TcpListener::local_addr).collect()
    }

    /// Returns the sockets, for registering them.
    pub fn source(&mut self) -> &mut Sockets {
        &mut self.sockets
    }

    /// Accepts from the first socket with a pending connection.
    fn accept_any(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        for socket in &self.sockets.0 {
            match socket.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                other => return other,
            }
        }
        Err(ErrorKind::WouldBlock.into())
    }

    /// Accepts the next pending connection.
    ///
    /// # Errors
    /// accept(2) fails with a non-transient error.
    pub fn accept(&mut self) -> io::Result<Accepted> {
        loop {
            match self.accept_any() {
                Ok((stream, address)) => return Ok(Accepted::Connection(stream, address)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Accepted::Empty),
                // The peer disconnected while queued, or a signal arrived: retry.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Interrupted | ErrorKind::ConnectionAborted
                    ) => {}
                Err(error) if is_out_of_descriptors(&error) => {
                    return self.accept_with_spare(error);
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn accept_with_spare(&mut self, error: io::Error) -> io::Result<Accepted> {
        let Some(spare) = self.spare.take() else {
            self.spare = spare_descriptor();
            return Err(error);
        };
        drop(spare);
        match self.accept_any() {
            Ok((stream, _)) => Ok(Accepted::OutOfDescriptors(stream)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.restore_spare();
                Ok(Accepted::Empty)
            }
            Err(error) => Err(error),
        }
    }

    /// Reopens the spare descriptor, after the rejected connection was dropped.
    pub fn restore_spare(&mut self) {
        if self.spare.is_none() {
            self.spare = spare_descriptor();
        }
    }
}

/// Listens on those `addresses` that are local, all on one port.
fn listen_on_all(addresses: &[SocketAddr]) -> io::Result<Sockets> {
    let mut sockets: Vec<TcpListener> = Vec::new();
    let mut last = io::Error::new(ErrorKind::InvalidInput, "the host name resolves to no address");
    for address in addresses {
        let mut address = *address;
        if let (0, Some(first)) = (address.port(), sockets.first()) {
            address.set_port(first.local_addr()?.port());
        }
        match listen(address) {
            Ok(socket) => sockets.push(socket),
            // IPv6 may be disabled, and a name may also resolve to other machines.
            Err(error) if is_not_local(&error) => last = error,
            Err(error) => return Err(error),
        }
    }
    if sockets.is_empty() { Err(last) } else { Ok(Sockets(sockets)) }
}

/// Whether a bind error means that the address is not local.
fn is_not_local(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(errno, Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT))
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let wildcard = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
    match listen_at(address) {
        // `[::]` means all interfaces, also on an IPv4-only machine.
        Err(error) if address == wildcard && is_not_local(&error) => {
            listen_at(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())))
        }
        other => other,
    }
}

fn listen_at(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        // `[::]` must serve IPv4 too, whatever the system default.
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    // Accepted sockets inherit keepalive, so a vanished client frees its slot within a few minutes.
    let probes = TcpKeepalive::new();
    socket.set_tcp_keepalive(
        &probes.with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL).with_retries(4),
    )?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(TcpListener::from_std(socket.into()))
}

fn spare_descriptor() -> Option<File> {
    File::open("/dev/null").ok()
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM))
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as Client;

    use super::*;

    fn is_accepted(listener: &mut Listener) -> bool {
        // The kernel has put the connection into the accept queue before `connect` returns.
        matches!(listener.accept().unwrap(), Accepted::Connection(..))
    }

    #[test]
    fn all_addresses_have_one_port_and_are_served() {
        let addresses = ["127.0.0.1:0", "127.0.0.2:0"].map(|address| address.parse().unwrap());
        let sockets = listen_on_all(&addresses).unwrap();
        let mut listener = Listener { sockets, spare: None };
        let [one, two] = listener.local_addrs().unwrap()[..] else { panic!("two sockets") };
        assert_eq!(one.port(), two.port());
        for address in [two, one, two] {
            let _client = Client::connect(address).unwrap();
            assert!(is_accepted(&mut listener), "{address}");
        }
        assert!(matches!(listener.accept().unwrap(), Accepted::Empty));
        let taken = listen_on_all(&["127.0.0.3:0".parse().unwrap(), two]).unwrap_err();
        assert_eq!(taken.kind(), ErrorKind::AddrInUse);
    }

    #[test]
    fn an_address_that_is_not_local_is_skipped() {
        // 192.0.2.0/24 is for examples; nothing is sent there.
        let addresses = ["192.0.2.1:0", "127.0.0.1:0"].map(|address| address.parse().unwrap());
        assert_eq!(listen_on_all(&addresses).unwrap().0.len(), 1);
        assert!(listen_on_all(&addresses[..1]).is_err());
    }

    #[test]
    fn the_ipv6_wildcard_includes_ipv4() {
        let mut listener = Listener::bind("[::]:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let _client = Client::connect(("127.0.0.1", port)).unwrap();
        assert!(is_accepted(&mut listener));
    }
}
