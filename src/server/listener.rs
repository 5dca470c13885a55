//! A listening port that survives file descriptor exhaustion. A name such as `localhost` may
//! resolve to several addresses, 127.0.0.1 and ::1; each gets its own socket.

use std::fs;
use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mio::net::{TcpListener, TcpStream};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, TcpKeepalive, Type};

/// The address under which logs and quotas know a client of the Unix domain socket.
const UNIX_PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The listen(2) backlog: connections that the kernel queues between two turns.
const BACKLOG: i32 = 4096;

/// TCP keepalive: the idle time before the first probe, and the interval between probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(120);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Bind attempts for port 0. The port assigned to the first address may be in use on the next.
const PORT_TRIES: usize = 16;

/// A descriptor that is closed to accept and reject a connection when no other is left. Without it
/// the client would wait in the accept queue.
///
/// While it is closed, any thread may reuse its number. All listeners therefore share one spare,
/// and reopen it before they accept; otherwise a connection could keep that number.
static SPARE: Mutex<Option<OwnedFd>> = Mutex::new(None);

/// The result of one accept attempt.
#[derive(Debug)]
pub enum Accepted {
    /// A connection.
    Connection(TcpStream, SocketAddr),
    /// A connection was rejected, because the process has no descriptor for it.
    Rejected,
    /// No connection is pending.
    Empty,
}

/// The origin of a listener's connections.
#[derive(Debug)]
enum Sockets {
    /// At least one listening socket.
    Tcp(Vec<TcpListener>),
    /// The addresses of TCP sockets that are closed for now.
    Suspended(Vec<SocketAddr>),
    Unix(UnixSocket),
    Local(LocalQueue),
}

impl Sockets {
    /// Calls `action` with each descriptor that becomes readable when a connection is pending.
    fn for_each(&self, mut action: impl FnMut(SourceFd<'_>) -> io::Result<()>) -> io::Result<()> {
        match self {
            Sockets::Tcp(sockets) => {
                sockets.iter().try_for_each(|socket| action(SourceFd(&socket.as_raw_fd())))
            }
            Sockets::Suspended(_) => Ok(()),
            Sockets::Unix(socket) => action(SourceFd(&socket.as_raw_fd())),
            Sockets::Local(queue) => action(SourceFd(&queue.as_raw_fd())),
        }
    }
}

/// The listening sockets of one port.
#[derive(Debug)]
pub struct Listener {
    sockets: Sockets,
}

impl Listener {
    fn new(sockets: Sockets) -> Listener {
        // If this fails, `accept` tries again and reports the error.
        let _ = reopen(&mut lock_spare());
        Listener { sockets }
    }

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
                Ok(sockets) => return Ok(Listener::new(Sockets::Tcp(sockets))),
                Err(error)
                    if error.kind() == ErrorKind::AddrInUse
                        && tries > 0
                        && addresses.len() > 1
                        && addresses.iter().all(|address| address.port() == 0) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Listens on a Unix domain socket with the permissions `mode`. Replaces the socket file that
    /// a killed process has left, and removes its own when it is dropped.
    ///
    /// # Errors
    /// The path is in use, is too long, or cannot be created.
    pub fn bind_unix(path: &Path, mode: u32) -> io::Result<Listener> {
        UnixSocket::bind(path, mode).map(|socket| Listener::new(Sockets::Unix(socket)))
    }

    /// Returns a listener for the connections of other threads in this process.
    ///
    /// # Errors
    /// The process has no descriptors left.
    pub fn local() -> io::Result<(Listener, LocalConnector)> {
        let (queue, connector) = LocalQueue::new()?;
        Ok((Listener::new(Sockets::Local(queue)), connector))
    }

    /// Returns the first bound address, with the actual port.
    ///
    /// # Errors
    /// getsockname(2) fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.local_addrs()?.first().copied().ok_or(ErrorKind::AddrNotAvailable.into())
    }

    /// Returns all bound TCP addresses.
    ///
    /// # Errors
    /// getsockname(2) fails.
    pub fn local_addrs(&self) -> io::Result<Vec<SocketAddr>> {
        match &self.sockets {
            Sockets::Tcp(sockets) => sockets.iter().map(TcpListener::local_addr).collect(),
            Sockets::Suspended(addresses) => Ok(addresses.clone()),
            Sockets::Unix(_) | Sockets::Local(_) => Ok(Vec::new()),
        }
    }

    /// Makes a pending connection produce an event with `token`.
    ///
    /// # Errors
    /// epoll_ctl(2) fails.
    pub fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        self.sockets
            .for_each(|mut source| registry.register(&mut source, token, Interest::READABLE))
    }

    /// Closes a TCP port, so that the kernel refuses connections, or opens and registers it again.
    ///
    /// # Errors
    /// Another process has taken the port.
    pub fn set_open(&mut self, is_open: bool, registry: &Registry, token: Token) -> io::Result<()> {
        match &self.sockets {
            Sockets::Tcp(_) if !is_open => self.sockets = Sockets::Suspended(self.local_addrs()?),
            Sockets::Suspended(addresses) if is_open => {
                let opened = Listener::new(Sockets::Tcp(listen_on_all(addresses)?));
                opened.register(registry, token)?;
                *self = opened;
            }
            _ => {}
        }
        Ok(())
    }

    /// Accepts from the first socket with a pending connection.
    fn accept_any(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        let sockets = match &self.sockets {
            Sockets::Tcp(sockets) => &sockets[..],
            Sockets::Suspended(_) => &[],
            Sockets::Unix(socket) => return Ok((as_stream(socket.accept()?), UNIX_PEER)),
            Sockets::Local(queue) => return queue.accept().map(|(it, peer)| (as_stream(it), peer)),
        };
        for socket in sockets {
            match socket.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // An IPv4 client has the same address at `[::]` as at `0.0.0.0`.
                Ok((stream, mut peer)) => {
                    peer.set_ip(peer.ip().to_canonical());
                    return Ok((stream, peer));
                }
                Err(error) => return Err(error),
            }
        }
        Err(ErrorKind::WouldBlock.into())
    }

    /// Accepts the next pending connection, or passes it to `reject` if no descriptor is left.
    ///
    /// # Errors
    /// accept(2) fails with a non-transient error, or no descriptor is free for the spare.
    pub fn accept(&mut self, reject: impl FnOnce(TcpStream)) -> io::Result<Accepted> {
        let mut spare = lock_spare();
        reopen(&mut spare)?;
        loop {
            match self.accept_any() {
                Ok((stream, _)) if spare.is_none() => {
                    reject(stream);
                    // If this fails, the next call tries again and reports the error.
                    let _ = reopen(&mut spare);
                    return Ok(Accepted::Rejected);
                }
                Ok((stream, address)) => return Ok(Accepted::Connection(stream, address)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return reopen(&mut spare).map(|()| Accepted::Empty);
                }
                // The peer disconnected while queued, or a signal arrived: retry.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Interrupted | ErrorKind::ConnectionAborted
                    ) => {}
                Err(error) if is_out_of_descriptors(&error) && spare.is_some() => *spare = None,
                Err(error) => return Err(error),
            }
        }
    }
}

impl kvorum_http::Listen for Listener {
    fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        Listener::register(self, registry, token)
    }

    fn accept(&mut self) -> io::Result<Option<(TcpStream, SocketAddr)>> {
        match Listener::accept(self, drop)? {
            Accepted::Connection(socket, peer) => Ok(Some((socket, peer))),
            Accepted::Rejected => Ok(None),
            Accepted::Empty => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

/// Returns the remote and the local address of a connection, as `CLIENT LIST` shows them.
pub fn addresses_of(socket: &TcpStream, peer: SocketAddr) -> [String; 2] {
    let local = SockRef::from(socket).local_addr().ok();
    if let Some(path) = local.as_ref().and_then(|local| local.as_pathname()) {
        return [(); 2].map(|()| format!("{}:0", path.display()));
    }
    let local = local.and_then(|local| local.as_socket());
    [peer.to_string(), local.map(|local| local.to_string()).unwrap_or_default()]
}

/// Wraps a Unix domain socket in the type of all connections, which use only system calls that
/// work on any stream socket.
fn as_stream(socket: impl Into<OwnedFd>) -> TcpStream {
    TcpStream::from(socket.into())
}

/// Listens on those `addresses` that are local, all on one port.
fn listen_on_all(addresses: &[SocketAddr]) -> io::Result<Vec<TcpListener>> {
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
    if sockets.is_empty() { Err(last) } else { Ok(sockets) }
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

fn lock_spare() -> MutexGuard<'static, Option<OwnedFd>> {
    SPARE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Opens the spare descriptor if it is closed. An eventfd needs no file system.
fn reopen(spare: &mut Option<OwnedFd>) -> io::Result<()> {
    if spare.is_none() {
        *spare = Some(eventfd(0, EventfdFlags::CLOEXEC)?);
    }
    Ok(())
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM))
}

/// The most connections that wait for the reactor.
const LOCAL_PENDING_MAX: usize = 256;

/// Opens connections to this node on behalf of remote clients.
#[derive(Clone, Debug)]
pub struct LocalConnector {
    pending: SyncSender<(UnixStream, SocketAddr)>,
    signal: Arc<OwnedFd>,
}

impl LocalConnector {
    /// Returns a blocking socket that the node serves like a plaintext connection to its client
    /// port. Logs, quotas and the throttling of logins attribute it to `peer`.
    ///
    /// # Errors
    /// The node does not accept connections, or the process has no descriptors left.
    pub fn connect(&self, peer: SocketAddr) -> io::Result<UnixStream> {
        let (client, server) = UnixStream::pair()?;
        server.set_nonblocking(true)?;
        self.pending.try_send((server, peer)).map_err(|_| ErrorKind::ConnectionRefused)?;
        rustix::io::write(&self.signal, &1_u64.to_ne_bytes())?;
        Ok(client)
    }
}

/// The reactor's side of a [`LocalConnector`].
#[derive(Debug)]
struct LocalQueue {
    pending: Receiver<(UnixStream, SocketAddr)>,
    /// An eventfd. It is never read, because each write triggers an event.
    signal: Arc<OwnedFd>,
}

impl LocalQueue {
    pub fn new() -> io::Result<(LocalQueue, LocalConnector)> {
        let signal = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let (sender, pending) = sync_channel(LOCAL_PENDING_MAX);
        let connector = LocalConnector { pending: sender, signal: Arc::clone(&signal) };
        Ok((LocalQueue { pending, signal }, connector))
    }

    /// Returns the next pending connection, or `WouldBlock`.
    pub fn accept(&self) -> io::Result<(UnixStream, SocketAddr)> {
        self.pending.try_recv().map_err(|_| ErrorKind::WouldBlock.into())
    }
}

impl AsRawFd for LocalQueue {
    fn as_raw_fd(&self) -> RawFd {
        self.signal.as_raw_fd()
    }
}

/// A listening socket. Its file is removed when it is dropped.
#[derive(Debug)]
struct UnixSocket {
    socket: Socket,
    path: PathBuf,
    /// Identifies the file, which another process may replace.
    inode: u64,
}

impl UnixSocket {
    pub fn bind(path: &Path, mode: u32) -> io::Result<UnixSocket> {
        let address = SockAddr::unix(path)
            .map_err(|_| io::Error::other("the path has more than 107 bytes"))?;
        remove_stale_socket(path, &address)?;
        let socket = new_unix_socket()?;
        socket.bind(&address)?;
        let inode = fs::symlink_metadata(path)?.ino();
        let bound = UnixSocket { socket, path: path.to_owned(), inode };
        // No client can connect before listen(2), so the permissions apply to the first one.
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        bound.socket.listen(BACKLOG)?;
        Ok(bound)
    }

    /// Returns the next pending connection, in non-blocking mode.
    pub fn accept(&self) -> io::Result<Socket> {
        let (socket, _) = self.socket.accept()?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }
}

impl AsRawFd for UnixSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn new_unix_socket() -> io::Result<Socket> {
    Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)
}

/// Removes a socket file on which no process listens. Any other file stays.
fn remove_stale_socket(path: &Path, address: &SockAddr) -> io::Result<()> {
    let Ok(file) = fs::symlink_metadata(path) else { return Ok(()) };
    if !file.file_type().is_socket() {
        return Err(io::Error::new(
            ErrorKind::AlreadyExists,
            "the file exists and is not a socket",
        ));
    }
    match new_unix_socket()?.connect(address) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as Client;

    use super::*;

    fn is_accepted(listener: &mut Listener) -> bool {
        // The kernel has put the connection into the accept queue before `connect` returns.
        matches!(listener.accept(drop).unwrap(), Accepted::Connection(..))
    }

    #[test]
    fn all_addresses_have_one_port_and_are_served() {
        let addresses = ["127.0.0.1:0", "127.0.0.2:0"].map(|address| address.parse().unwrap());
        let sockets = listen_on_all(&addresses).unwrap();
        let mut listener = Listener::new(Sockets::Tcp(sockets));
        let [one, two] = listener.local_addrs().unwrap()[..] else { panic!("two sockets") };
        assert_eq!(one.port(), two.port());
        for address in [two, one, two] {
            let _client = Client::connect(address).unwrap();
            assert!(is_accepted(&mut listener), "{address}");
        }
        std::assert_matches!(listener.accept(drop).unwrap(), Accepted::Empty);
        let taken = listen_on_all(&["127.0.0.3:0".parse().unwrap(), two]).unwrap_err();
        assert_eq!(taken.kind(), ErrorKind::AddrInUse);
    }

    #[test]
    fn an_ipv4_client_keeps_its_address_at_the_ipv6_wildcard() {
        let sockets = listen_on_all(&["[::]:0".parse().unwrap()]).unwrap();
        let mut listener = Listener::new(Sockets::Tcp(sockets));
        let port = listener.local_addrs().unwrap()[0].port();
        let client = Client::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        let Accepted::Connection(_, peer) = listener.accept(drop).unwrap() else { panic!("none") };
        assert_eq!(peer, client.local_addr().unwrap());
    }

    #[test]
    fn an_address_that_is_not_local_is_skipped() {
        // 192.0.2.0/24 is for examples; nothing is sent there.
        let addresses = ["192.0.2.1:0", "127.0.0.1:0"].map(|address| address.parse().unwrap());
        assert_eq!(listen_on_all(&addresses).unwrap().len(), 1);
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
