//! One non-blocking connection to a server: bytes out, bytes in.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::ops::Range;
use std::time::{Duration, Instant};

use kvorum_client as client;
use kvorum_client::greeting::Home;
use kvorum_protocol::MembersLine;
use kvorum_protocol::binary::PrefaceError;
use kvorum_protocol::resp::{Token, Tokenizer};
use kvorum_protocol::shards::{Map, Message as _};
use kvorum_tls::Stream;
use mio::net::TcpStream;

use super::in_flight::{InFlight, Sent};
use super::replies::Failure;
use super::requests::Requests;
use super::workload::{Kind, Part};
use super::{BenchError, Protocol};

/// The most bytes of one reply. The limit of the servers is far below.
const REPLY_BYTES_MAX: usize = 256 << 20;

/// The read size. A pipeline window's replies arrive in one read if they are smaller.
const INPUT_BYTES: usize = 256 << 10;

/// Requests are sent in portions of this size, while they are still in the CPU cache.
const PORTION_BYTES: usize = 128 << 10;

const USE_RESP: &str = "for Redis, use --protocol resp or --beside-protocol resp";

/// A blocking socket.
type Waiting = Stream<std::net::TcpStream>;

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// In use.
    Up,
    /// Receives replies but sends nothing. Times are in nanoseconds of the engine's clock.
    Paused {
        /// When that began.
        since_ns: u64,
    },
    /// It is lost, and should be replaced.
    Down {
        /// The earliest time to reconnect.
        until_ns: u64,
    },
    /// A replacement is being opened.
    Opening,
}

/// A request that counts as sent, and is not encoded yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Queued {
    /// One of the workload.
    Request { kind: Kind, key: u32, id: u32 },
    /// The WAIT after a pipeline window.
    Wait { replicas: u8 },
}

/// One connection. All of them share the buffers that they read into and write from; a connection
/// owns only what is left over, which is rare.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Stream<TcpStream>,
    server: SocketAddr,
    /// The connection's role when following a cluster.
    pub(crate) assignment: Assignment,
    /// The index of its server when following a cluster, or of its group in a sharded store.
    pub(crate) at: usize,
    /// Always [`State::Up`] unless following a cluster.
    pub(crate) state: State,
    /// The requests that were sent.
    pub(crate) in_flight: InFlight,
    /// How many requests were sent in this run.
    pub(crate) sent: u64,
    /// Whether a WAIT was sent and is not answered.
    pub(crate) is_waiting: bool,
    /// Acknowledged writes that complete once the following WAIT returns.
    pub(crate) unconfirmed: Vec<Sent>,
    /// Requests to send after `unsent`.
    queued: VecDeque<Queued>,
    /// The kernel has taken `unsent[..taken]`, and not the rest.
    unsent: Vec<u8>,
    taken: usize,
    /// `partial[..kept]` is the beginning of a reply whose end has not come yet.
    partial: Vec<u8>,
    kept: usize,
}

/// The result of [`Connection::receive`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    /// How many bytes of the buffer are to be decoded.
    pub(crate) bytes: usize,
    /// Whether the socket is drained, so that the caller should wait for the next event.
    pub(crate) drained: bool,
}

impl Connection {
    /// Connects, and verifies that the server belongs to the cluster of `home`. `timeout` applies
    /// to each step. RESP skips the check, because it is also used with other servers.
    pub(crate) fn open(
        server: SocketAddr,
        home: &Home,
        protocol: Protocol,
        timeout: Duration,
    ) -> Result<Connection, BenchError> {
        let connect = || {
            let (stream, _) = connect(server, home, protocol, timeout)?;
            stream.try_map(|stream| {
                stream.set_nonblocking(true)?;
                Ok(TcpStream::from_std(stream))
            })
        };
        let stream = connect().map_err(|source| BenchError::Connect { server, source })?;
        Ok(Connection {
            stream,
            server,
            assignment: Assignment { part: Part::All, home: 0 },
            at: 0,
            state: State::Up,
            in_flight: InFlight::new(1),
            sent: 0,
            is_waiting: false,
            unconfirmed: Vec::new(),
            queued: VecDeque::new(),
            unsent: Vec::new(),
            taken: 0,
            partial: Vec::new(),
            kept: 0,
        })
    }

    /// Sets the connection's role and server index in a cluster.
    pub(crate) fn assigned(self, assignment: Assignment, at: usize) -> Connection {
        Connection { assignment, at, ..self }
    }

    /// For registering with `mio`.
    pub(crate) fn stream_mut(&mut self) -> &mut TcpStream {
        self.stream.socket_mut()
    }

    /// Returns the server's address.
    pub(crate) fn server(&self) -> SocketAddr {
        self.server
    }

    /// Resets the state for a new run with up to `pipeline` requests in flight.
    pub(crate) fn prepare(&mut self, pipeline: u32) {
        assert_eq!(self.in_flight.len(), 0, "a run ends when all its requests are answered");
        self.in_flight = InFlight::new(pipeline);
        self.sent = 0;
    }

    /// Replaces the connection with `other`, which goes to server `at`. Keeps the `sent` count.
    pub(crate) fn replace_by(&mut self, other: Connection, at: usize, pipeline: u32) {
        let in_flight = InFlight::new(pipeline);
        *self = Connection { sent: self.sent, in_flight, ..other.assigned(self.assignment, at) };
    }

    /// In a cluster, pauses the connection if the error concerns leadership, not the request.
    pub(crate) fn refused(&mut self, failure: &Failure<'_>, now_ns: u64) {
        if self.state == State::Up && failure.is_of_the_server() {
            self.state = State::Paused { since_ns: now_ns };
        }
    }

    /// Whether requests wait for the kernel to take them.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.queued.is_empty() || self.taken < self.unsent.len() || self.stream.wants_write()
    }

    /// Adds a request to those that [`flush`](Connection::flush) sends.
    #[inline]
    pub(crate) fn queue(&mut self, request: Queued) {
        self.queued.push_back(request);
    }

    /// Sends as much as the kernel takes. `output` is the buffer of all connections.
    pub(crate) fn flush(&mut self, requests: &Requests, output: &mut Vec<u8>) -> io::Result<()> {
        match self.stream.flush() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            flushed => flushed?,
        }
        self.taken += write_some(&mut self.stream, &self.unsent[self.taken..])?;
        while self.taken == self.unsent.len() && !self.queued.is_empty() {
            output.clear();
            while output.len() < PORTION_BYTES
                && let Some(queued) = self.queued.pop_front()
            {
                match queued {
                    Queued::Request { kind, key, id } => requests.append(output, kind, key, id),
                    Queued::Wait { replicas } => Requests::append_wait(output, replicas),
                }
            }
            let taken = write_some(&mut self.stream, output)?;
            if taken < output.len() {
                std::mem::swap(&mut self.unsent, output);
                self.taken = taken;
            }
        }
        Ok(())
    }

    /// Reads once into `buffer`, after the bytes [kept](Connection::keep) from the last read.
    ///
    /// A short read has drained the socket (epoll(7), Q9), but would miss an EOF. `read_closed`,
    /// from the event, therefore forces one more read.
    pub(crate) fn receive(
        &mut self,
        buffer: &mut Vec<u8>,
        read_closed: bool,
    ) -> io::Result<Received> {
        let kept = self.kept;
        if kept > REPLY_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a reply is not terminated"));
        }
        match kept {
            ..INPUT_BYTES => put_in_front(buffer, &self.partial[..kept]),
            _ => std::mem::swap(buffer, &mut self.partial),
        }
        buffer.resize(buffer.len().max(kept + INPUT_BYTES), 0);
        loop {
            return match self.stream.read(&mut buffer[kept..]) {
                Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => {
                    let bytes = kept + read;
                    let has_more = bytes == buffer.len() || self.stream.has_more();
                    Ok(Received { bytes, drained: !has_more && !read_closed })
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    Ok(Received { bytes: kept, drained: true })
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => Err(error),
            };
        }
    }

    /// Keeps the partial reply at `range` in `buffer` for the next
    /// [`receive`](Connection::receive). A long one swaps buffers, to avoid two copies per read.
    pub(crate) fn keep(&mut self, buffer: &mut Vec<u8>, range: Range<usize>) {
        self.kept = range.len();
        if self.kept < INPUT_BYTES {
            return put_in_front(&mut self.partial, &buffer[range]);
        }
        if range.start > 0 {
            buffer.copy_within(range, 0);
        }
        std::mem::swap(buffer, &mut self.partial);
    }
}

/// Overwrites the start of `buffer`. Never shrinks it, since regrowing would zero it again.
fn put_in_front(buffer: &mut Vec<u8>, bytes: &[u8]) {
    buffer.resize(buffer.len().max(bytes.len()), 0);
    buffer[..bytes.len()].copy_from_slice(bytes);
}

/// Writes until the kernel takes no more; returns how many bytes it took.
fn write_some(stream: &mut impl Write, bytes: &[u8]) -> io::Result<usize> {
    let mut taken = 0;
    while taken < bytes.len() {
        match stream.write(&bytes[taken..]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => taken += written,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(taken)
}

/// Returns a server's member list, or `None` if it is unavailable.
pub(crate) fn members(server: SocketAddr, home: &Home, timeout: Duration) -> Option<MembersLine> {
    let (_, line) = connect(server, home, Protocol::Binary, timeout).ok()?;
    MembersLine::parse(&line?).ok()
}

/// Returns the map of a server's store, if another group owns a slot.
///
/// # Errors
/// The server is silent. Other failures are left to the first connection that needs the server.
pub(crate) fn shard_map(
    server: SocketAddr,
    home: &Home,
    protocol: Protocol,
    timeout: Duration,
    pause: fn(),
) -> Result<Option<Map>, BenchError> {
    let is_resp = protocol == Protocol::Resp;
    let probe = connect(server, home, protocol, timeout).and_then(|(mut stream, _)| {
        // RESP has no handshake, and `SHARD MAP` may wait for a quorum.
        if is_resp { ask_for_line(&mut stream, b"*1\r\n$4\r\nPING\r\n").map(drop) } else { Ok(()) }
    });
    match probe {
        Err(source) if source.kind() == io::ErrorKind::TimedOut => {
            Err(BenchError::Connect { server, source })
        }
        Ok(()) if is_resp || home.is_sharded() => Ok(request_map(server, home, timeout, pause)),
        _ => Ok(None),
    }
}

/// Sends `SHARD MAP`, and retries during an election.
fn request_map(server: SocketAddr, home: &Home, timeout: Duration, pause: fn()) -> Option<Map> {
    let (stream, _) = connect(server, home, Protocol::Resp, timeout).ok()?;
    let (mut reader, mut head, mut map) = (BufReader::new(stream), String::new(), Vec::new());
    let deadline = Instant::now() + timeout;
    loop {
        reader.get_mut().write_all(b"*2\r\n$5\r\nSHARD\r\n$3\r\nMAP\r\n").ok()?;
        reader.read_line(&mut head).ok()?;
        if !head.starts_with("-TRYAGAIN") || Instant::now() >= deadline {
            break;
        }
        head.clear();
        pause();
    }
    let Token::Bulk(length) = Tokenizer::new(head.as_bytes()).token()? else { return None };
    reader.take(length as u64).read_to_end(&mut map).ok()?;
    Map::decode(map.as_slice()).ok().filter(Map::is_split)
}

/// Asks a server for the leader's address. Returns `None` if it is unknown or is that server.
pub(crate) fn other_leader(
    server: SocketAddr,
    home: &Home,
    protocol: Protocol,
    timeout: Duration,
) -> Option<SocketAddr> {
    let (mut stream, line) = connect(server, home, protocol, timeout).ok()?;
    let Some(line) = line else { return master_in_resp(&mut stream).ok()? };
    let line = MembersLine::parse(&line).ok()?;
    let leader = line.leader.filter(|leader| *leader != line.id)?;
    line.members.get(leader)?.client.to_socket_addrs().ok()?.next()
}

/// Returns a replica's master from `INFO replication`, which kvorum and Redis both support.
fn master_in_resp(stream: &mut Waiting) -> io::Result<Option<SocketAddr>> {
    stream.write_all(b"INFO replication\r\n")?;
    let mut received = Vec::new();
    // An error reply is one line. The bulk reply ends with an empty line.
    while !received.ends_with(b"\r\n")
        || received.starts_with(b"$") && !received.ends_with(b"\r\n\r\n")
    {
        read_some(stream, &mut received)?;
    }
    let text = String::from_utf8_lossy(&received);
    let value = |name| text.lines().find_map(|line| line.strip_prefix(name));
    let port = value("master_port:").and_then(|port| port.parse::<u16>().ok());
    let Some(master) = value("master_host:").zip(port) else { return Ok(None) };
    Ok(master.to_socket_addrs()?.next())
}

/// Connects, and returns the stream with the verified MEMBERS line (`None` for RESP).
fn connect(
    server: SocketAddr,
    home: &Home,
    protocol: Protocol,
    timeout: Duration,
) -> io::Result<(Waiting, Option<String>)> {
    let session = home.session(&server.to_string()).map_err(io::Error::other)?;
    let stream = std::net::TcpStream::connect_timeout(&server, timeout)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    let is_plain = session.is_none() && home.login().is_none();
    let mut stream = Stream::new(stream, session);
    let line = match protocol {
        Protocol::Binary => Some(greet(&mut stream, home)?),
        Protocol::Text => Some(greet_in_text(&mut stream, home)?),
        Protocol::Resp if is_plain => None,
        Protocol::Resp => {
            greet_in_resp(&mut stream, home)?;
            None
        }
    };
    let judge = |line: &String| home.admit(&server.to_string(), line);
    line.as_ref().map_or(Ok(()), judge).map_err(io::Error::other)?;
    Ok((stream, line))
}

/// The line with which the server answers MEMBERS.
fn greet(stream: &mut Waiting, home: &Home) -> io::Result<String> {
    stream.write_all(&home.opening())?;
    let mut received = Vec::new();
    loop {
        read_some(stream, &mut received)?;
        match home.introduction(&received).map_err(no_introduction)? {
            Some((Some(line), length)) if length == received.len() => return Ok(line),
            Some(_) => return Err(io::Error::other(client::Failure::Unasked)),
            None => {}
        }
    }
}

fn no_introduction(failure: client::Failure) -> io::Error {
    match failure {
        client::Failure::Preface(PrefaceError::NotKvorum) => {
            io::Error::other(format!("{failure}; {USE_RESP}"))
        }
        failure => io::Error::other(failure),
    }
}

/// Authenticates if needed, and returns the MEMBERS line, in the text protocol.
fn greet_in_text(stream: &mut Waiting, home: &Home) -> io::Result<String> {
    if let Some(login) = home.login() {
        let words = format!("AUTH {} {}\n", login.user(), login.password());
        expect_ok(&ask_in_text(stream, words.as_bytes())?, "OK")?;
    }
    let line = ask_in_text(stream, b"MEMBERS\n")?;
    match line.strip_prefix("MEMBERS ") {
        Some(members) => Ok(members.trim_end().to_owned()),
        None => Err(io::Error::other(line.trim_end().to_owned())),
    }
}

/// Like [`ask_for_line`], but fails if the reply is in RESP.
fn ask_in_text(stream: &mut Waiting, asked: &[u8]) -> io::Result<String> {
    let line = ask_for_line(stream, asked)?;
    if line.starts_with(['+', '-']) {
        return Err(io::Error::other(format!("this is not the kvorum text protocol; {USE_RESP}")));
    }
    Ok(line)
}

/// Authenticates if needed, and sends a PING to complete the TLS handshake.
fn greet_in_resp(stream: &mut Waiting, home: &Home) -> io::Result<()> {
    if let Some(login) = home.login() {
        let mut words = b"*3\r\n".to_vec();
        for word in ["AUTH", login.user(), login.password()] {
            words.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
        }
        expect_ok(&ask_for_line(stream, &words)?, "+OK")?;
    }
    expect_ok(&ask_for_line(stream, b"PING\r\n")?, "+PONG")
}

fn expect_ok(answer: &str, expected: &str) -> io::Result<()> {
    let answer = answer.trim_end();
    if answer == expected { Ok(()) } else { Err(io::Error::other(answer.to_owned())) }
}

/// Sends a request and reads its one-line reply.
fn ask_for_line(stream: &mut Waiting, asked: &[u8]) -> io::Result<String> {
    stream.write_all(asked)?;
    let mut received = Vec::new();
    while received.last() != Some(&b'\n') && received.len() <= REPLY_BYTES_MAX {
        read_some(stream, &mut received)?;
    }
    Ok(String::from_utf8_lossy(&received).into_owned())
}

fn read_some(stream: &mut Waiting, received: &mut Vec<u8>) -> io::Result<()> {
    let mut chunk = [0; 4096];
    match stream.read(&mut chunk) {
        Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(count) => {
            received.extend_from_slice(&chunk[..count]);
            Ok(())
        }
        // This is how a blocking socket reports its read timeout.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::Error::new(io::ErrorKind::TimedOut, client::Failure::Silent))
        }
        Err(error) => Err(error),
    }
}

/// The role of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// The kinds of requests that it sends.
    pub(crate) part: Part,
    /// For a read-only connection, the command-line index of the server to use while that server is
    /// up.
    pub(crate) home: usize,
}
