//! A connection to a server, and the system calls on it.
//!
//! Blocking callers use [`Socket::open`]. A pipeline performs the same steps without blocking:
//! [`connect_soon`](Socket::connect_soon), [`is_connected`](Socket::is_connected) and
//! [`begin`](Socket::begin).

mod tls;

use std::io::{self, ErrorKind};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, getpeername, recv, send};

use super::endpoint::Endpoint;
use super::failure::Failure;
use super::greeting::{Home, Introduction};
use super::input::Input;
use super::options::TIMEOUT_MAX;
use tls::Secured;

/// The timeout for connecting to one server, including the handshake.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum connect timeout for each address of a host.
const ADDRESS_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The maximum wait of [`Socket::receive`]. It is set as `SO_RCVTIMEO`, so that the common wait
/// costs one system call.
pub(super) const TICK: Duration = Duration::from_millis(500);

/// A connected socket. Sends never block, and receives block up to a timeout.
#[derive(Debug)]
pub(super) struct Socket {
    stream: TcpStream,
    /// `None` for plaintext.
    tls: Option<Box<Secured>>,
}

/// A socket after its handshake, any further bytes received, and the server's MEMBERS line.
pub(super) type Opened = (Socket, Input, Introduction);

/// A set of readiness events, requested or returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Ready {
    /// Readable, possibly at EOF.
    pub input: bool,
    /// Writable.
    pub output: bool,
}

impl Socket {
    /// Connects to `HOST:PORT` with `home`'s TLS settings and credentials, and verifies the
    /// server's cluster. Tries each address of the host until one succeeds.
    pub(super) fn open(address: &str, home: &Home, deadline: Instant) -> Result<Opened, Failure> {
        Socket::open_first(&Endpoint::resolve(address)?, address, home, TIMEOUT_MAX, deadline)
    }

    /// Like `open`, but gives up on a silent server after [`OPEN_TIMEOUT`].
    pub(super) fn open_promptly(
        address: &str,
        home: &Home,
        deadline: Instant,
    ) -> Result<Opened, Failure> {
        Socket::open_first(&Endpoint::resolve(address)?, address, home, OPEN_TIMEOUT, deadline)
    }

    /// Splits the time among the addresses, so that an unresponsive one does not use it all.
    fn open_first(
        addresses: &[Endpoint],
        address: &str,
        home: &Home,
        timeout: Duration,
        deadline: Instant,
    ) -> Result<Opened, Failure> {
        let ends_at = deadline.min(Instant::now() + timeout);
        let mut last = Failure::Unresolved;
        for (at, endpoint) in addresses.iter().enumerate() {
            let left = ends_at.saturating_duration_since(Instant::now());
            let part = part(left, addresses.len() - at).min(left);
            let until = Instant::now() + part;
            match home.log_in(address, || Socket::open_at(endpoint, address, home, until)) {
                Ok(opened) => return Ok(opened),
                Err(failure) => last = last.or(failure),
            }
        }
        Err(last)
    }

    fn open_at(
        endpoint: &Endpoint,
        address: &str,
        home: &Home,
        until: Instant,
    ) -> Result<Opened, Failure> {
        let tls = Secured::new(address, home)?;
        let stream = endpoint.connect(remaining(until)?)?;
        stream.set_read_timeout(Some(TICK))?;
        let socket = Socket { stream, tls };
        socket.begin(&home.opening())?;
        let mut input = Input::default();
        loop {
            if let Some(introduction) = home.verify(address, &mut input)? {
                return Ok((socket, input, introduction));
            }
            let received = socket.receive_until(&mut input, until);
            received.map_err(|failure| socket.explain(failure))?;
        }
    }

    /// Refines a handshake failure: no response during the TLS handshake becomes `NoTls`.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Closed | Failure::Silent if self.is_handshaking() => Failure::NoTls,
            failure => failure,
        }
    }

    fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// Starts a non-blocking connect.
    pub(super) fn connect_soon(
        endpoint: &Endpoint,
        address: &str,
        home: &Home,
    ) -> Result<Socket, Failure> {
        let tls = Secured::new(address, home)?;
        Ok(Socket { stream: endpoint.connect_soon()?, tls })
    }

    /// Registers the socket for read and write events.
    pub(super) fn register(&self, registry: &Registry, token: Token) -> Result<(), Failure> {
        // Closing the socket also deregisters it.
        let interest = Interest::READABLE | Interest::WRITABLE;
        Ok(registry.register(&mut SourceFd(&self.stream.as_raw_fd()), token, interest)?)
    }

    /// Whether the connect has completed. Returns an error if it failed.
    pub(super) fn is_connected(&self) -> Result<bool, Failure> {
        if let Some(error) = self.stream.take_error()? {
            return Err(error.into());
        }
        match getpeername(&self.stream) {
            Ok(_) => Ok(true),
            Err(Errno::NOTCONN) => Ok(false),
            Err(error) => Err(io::Error::from(error).into()),
        }
    }

    /// Sends the handshake bytes on a new connection.
    pub(super) fn begin(&self, words: &[u8]) -> Result<(), Failure> {
        // They always fit into an empty send buffer.
        if self.send(words)? == words.len() { Ok(()) } else { Err(Failure::Silent) }
    }

    /// Writes as many bytes as possible without blocking.
    #[inline]
    pub(super) fn send(&self, bytes: &[u8]) -> Result<usize, Failure> {
        let sent = match &self.tls {
            None => send_now(&self.stream, bytes),
            Some(tls) => tls.send(&self.stream, bytes),
        };
        match sent {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            sent => Ok(sent?),
        }
    }

    /// Writes all bytes, blocking while the send buffer is full.
    pub(super) fn send_all(&self, mut bytes: &[u8], deadline: Instant) -> Result<(), Failure> {
        while !bytes.is_empty() {
            let left = remaining(deadline)?;
            let count = self.send(bytes)?;
            if count == 0 {
                self.wait(Ready { input: false, output: true }, left)?;
            }
            bytes = &bytes[count..];
        }
        Ok(())
    }

    /// Receives data, waiting for up to one [`TICK`]. Returns 0 on timeout.
    pub(super) fn receive(&self, input: &mut Input) -> Result<usize, Failure> {
        if self.tls.is_none() {
            return self.receive_with(input, RecvFlags::empty());
        }
        // Wait without locking the TLS session, which a sender may need.
        let wanted = Ready { input: true, output: false };
        if self.wait(wanted, TICK)?.input { self.receive_now(input) } else { Ok(0) }
    }

    /// Receives without blocking. Returns 0 if no data is available.
    #[inline]
    pub(super) fn receive_now(&self, input: &mut Input) -> Result<usize, Failure> {
        match &self.tls {
            None => self.receive_with(input, RecvFlags::DONTWAIT),
            Some(tls) => Ok(tls.receive(&self.stream, input)?),
        }
    }

    /// Whether more data may be available. A read that does not fill its buffer has drained the
    /// socket (epoll(7), Q9).
    #[inline]
    pub(super) fn has_more(&self, input: &Input) -> bool {
        match &self.tls {
            None => input.is_full(),
            Some(tls) => tls.has_more(),
        }
    }

    /// Blocks until some data is received.
    pub(super) fn receive_until(
        &self,
        input: &mut Input,
        deadline: Instant,
    ) -> Result<(), Failure> {
        loop {
            let wanted = Ready { input: true, output: false };
            let is_ready = self.wait(wanted, remaining(deadline)?)?.input;
            if is_ready && self.receive_now(input)? > 0 {
                return Ok(());
            }
        }
    }

    fn receive_with(&self, input: &mut Input, flags: RecvFlags) -> Result<usize, Failure> {
        match recv(&self.stream, input.space(), flags) {
            Ok((_, 0)) => Err(Failure::Closed),
            Ok((_, count)) => {
                input.filled(count);
                Ok(count)
            }
            // Only a blocking receive can be interrupted.
            Err(Errno::AGAIN | Errno::INTR) => Ok(0),
            Err(error) => Err(io::Error::from(error).into()),
        }
    }

    /// Waits until one of the `wanted` events occurs or the timeout passes.
    pub(super) fn wait(&self, wanted: Ready, timeout: Duration) -> Result<Ready, Failure> {
        let mut events = PollFlags::empty();
        events.set(PollFlags::IN, wanted.input);
        events.set(PollFlags::OUT, wanted.output);
        let mut polled = [PollFd::new(&self.stream, events)];
        // A timeout too large to represent means no timeout.
        let timeout = Timespec::try_from(timeout).ok();
        match poll(&mut polled, timeout.as_ref()) {
            Ok(_) => {
                // The next read or write reports the error or EOF.
                let met = polled[0].revents();
                let is_over = met.intersects(PollFlags::ERR | PollFlags::HUP);
                Ok(Ready {
                    input: wanted.input && (is_over || met.contains(PollFlags::IN)),
                    output: wanted.output && (is_over || met.contains(PollFlags::OUT)),
                })
            }
            Err(Errno::INTR) => Ok(Ready::default()),
            Err(error) => Err(io::Error::from(error).into()),
        }
    }

    /// Waits until one of the sockets is readable or the timeout passes.
    pub(super) fn wait_for_any(sockets: &[&Socket], timeout: Duration) {
        let polled = sockets.iter().map(|socket| PollFd::new(&socket.stream, PollFlags::IN));
        // The next read reports an error.
        let _ = poll(&mut polled.collect::<Vec<_>>(), Timespec::try_from(timeout).ok().as_ref());
    }

    /// Shuts the connection down, which wakes all threads blocked on it.
    pub(super) fn shut_down(&self) {
        // Ignore the error if it is already closed.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    /// Whether data is available. Returns an error at EOF.
    pub(super) fn has_input(&self) -> Result<bool, Failure> {
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        match recv(&self.stream, &mut [0; 1][..], flags) {
            Ok((_, 0)) => Err(Failure::Closed),
            Ok(_) => Ok(true),
            Err(Errno::AGAIN | Errno::INTR) => Ok(false),
            Err(error) => Err(io::Error::from(error).into()),
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(tls) = &self.tls {
            tls.close(&self.stream);
        }
    }
}

/// Writes without blocking. Returns `WouldBlock` if the send buffer is full.
fn send_now(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    loop {
        match send(stream, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
            Err(Errno::INTR) => {}
            sent => return Ok(sent?),
        }
    }
}

/// Reads without blocking. Returns `WouldBlock` if no data is available.
fn receive_now(stream: &TcpStream, into: &mut [u8]) -> io::Result<usize> {
    Ok(recv(stream, into, RecvFlags::DONTWAIT)?.1)
}

/// Returns each address's share of the remaining time.
#[must_use]
pub fn part(left: Duration, addresses: usize) -> Duration {
    (left / u32::try_from(addresses).unwrap_or(u32::MAX)).max(ADDRESS_TIMEOUT_MIN)
}

/// The time that is left, never zero.
fn remaining(deadline: Instant) -> Result<Duration, Failure> {
    match deadline.saturating_duration_since(Instant::now()) {
        Duration::ZERO => Err(Failure::Silent),
        remaining => Ok(remaining),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use crate::greeting;

    /// One address accepts connections but never replies, and another refuses them.
    #[test]
    fn an_address_that_does_not_answer_leaves_time_for_the_others() {
        let [silent, closed, good] = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses =
            [&silent, &closed, &good].map(|listener| Endpoint::Tcp(listener.local_addr().unwrap()));
        drop(closed);
        let server = thread::spawn(move || greeting::greet(&mut good.accept().unwrap().0));
        let deadline = Instant::now() + Duration::from_secs(6);
        let home = Home::default();
        let opened = Socket::open_first(&addresses, "name:1", &home, TIMEOUT_MAX, deadline);
        let (_, _, line) = opened.expect("the last address leads to a server");
        assert!(line.unwrap().contains("cluster=1"));
        server.join().unwrap();
        let failure = Socket::open_first(&addresses[1..2], "name:1", &home, TIMEOUT_MAX, deadline)
            .unwrap_err();
        assert_eq!(failure, Failure::Io(ErrorKind::ConnectionRefused));
    }
}
