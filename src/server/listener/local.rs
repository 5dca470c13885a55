//! Client connections from other threads of this process.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use rustix::event::{EventfdFlags, eventfd};

/// The most connections that wait for the reactor.
const PENDING_MAX: usize = 256;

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
pub struct LocalQueue {
    pending: Receiver<(UnixStream, SocketAddr)>,
    /// An eventfd. It is never read, because each write triggers an event.
    signal: Arc<OwnedFd>,
}

impl LocalQueue {
    pub fn new() -> io::Result<(LocalQueue, LocalConnector)> {
        let signal = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let (sender, pending) = sync_channel(PENDING_MAX);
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
