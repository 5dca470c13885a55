//! A RESP connection to a node. RESP connections appear in `CLIENT LIST`, and a follower forwards
//! their writes.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use kvorum_protocol::resp::{encode_bulk, encode_number};
use kvorum_protocol::shards::{Map, Message as _};
use kvorum_tls::{ClientFiles, Session, Stream};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use socket2::Socket;

use super::error::Error;
use super::reply::{Budget, Reply};

/// The name of the console's connections. They route by slot, so a split does not break them.
pub const CLIENT_NAME: &str = "console";

/// The session ends if its own node does not respond for this long.
const RESPONSE_MAX: Duration = Duration::from_secs(75);

/// The timeouts for a node of another group, which must not hold up the remaining groups for long.
const REMOTE_CONNECT_MAX: Duration = Duration::from_secs(2);
const REMOTE_RESPONSE_MAX: Duration = Duration::from_secs(5);

/// Opens connections to a port of this node.
pub trait Connector: Send + Sync {
    /// Returns a blocking socket, which the node attributes to `peer`.
    ///
    /// # Errors
    /// The node does not accept connections.
    fn connect(&self, peer: SocketAddr) -> io::Result<UnixStream>;
}

/// Opens a connection to this node on behalf of `peer`.
pub fn open_socket(connector: &dyn Connector, peer: SocketAddr) -> Result<UnixStream, Error> {
    let busy = |_| Error::Unavailable("the node accepts no connections; try again shortly");
    let socket = connector.connect(peer).map_err(busy)?;
    socket.set_read_timeout(Some(RESPONSE_MAX))?;
    socket.set_write_timeout(Some(RESPONSE_MAX))?;
    Ok(socket)
}

/// A socket with one deadline for a whole exchange, so that an endless reply times out too.
struct Timed {
    socket: Socket,
    deadline: Instant,
}

impl Timed {
    fn time_left(&self) -> io::Result<Duration> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.as_millis() == 0 { Err(ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

impl Read for Timed {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(self.time_left()?))?;
        self.socket.read(into)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(self.time_left()?))?;
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The connection. It is unusable after [`Error::Disconnected`].
pub struct Node {
    stream: BufReader<Stream<Timed>>,
    /// The longest time for a command and its reply.
    pub timeout: Duration,
    /// The selected database.
    pub database: u8,
    is_shard_aware: bool,
}

impl Node {
    fn new(socket: Socket, tls: Option<Session>, timeout: Duration) -> Node {
        let stream = BufReader::new(Stream::new(Timed { socket, deadline: Instant::now() }, tls));
        Node { stream, timeout, database: 0, is_shard_aware: false }
    }

    /// Connects to this node.
    pub fn connect(connector: &dyn Connector, peer: SocketAddr) -> Result<Node, Error> {
        Ok(Node::new(open_socket(connector, peer)?.into(), None, RESPONSE_MAX))
    }

    /// Connects to the client port of another node.
    pub fn connect_to(address: &str, tls: Option<&ClientFiles>) -> io::Result<Node> {
        let (host, _) = address.rsplit_once(':').unwrap_or_default();
        let config = tls.map(ClientFiles::load).transpose().map_err(io::Error::other)?;
        let tls = config.map(|config| Session::client(&config, host)).transpose()?;
        let mut socket = Err(ErrorKind::AddrNotAvailable.into());
        for address in address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, REMOTE_CONNECT_MAX));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        Ok(Node::new(socket.into(), tls, REMOTE_RESPONSE_MAX))
    }

    /// Whether the node has neither closed the idle connection nor sent anything on it.
    pub fn is_open(&self) -> bool {
        let (socket, mut byte) = (&self.stream.get_ref().socket().socket, [0; 1]);
        recv(socket, &mut byte, RecvFlags::PEEK | RecvFlags::DONTWAIT) == Err(Errno::AGAIN)
    }

    /// Names the connection, and authenticates it if there is a user with a password.
    pub fn hello(&mut self, credentials: Option<(&[u8], &[u8])>) -> Result<(), Error> {
        let mut hello: Vec<&[u8]> = vec![b"HELLO", b"2", b"SETNAME", CLIENT_NAME.as_bytes()];
        if let Some((user, password)) = credentials {
            hello.splice(2..2, [b"AUTH", user, password]);
        }
        self.call(&hello).map(drop)
    }

    /// Selects a database. In a sharded store, also allows commands on all keys of one group.
    pub fn prepare(&mut self, database: u8, is_sharded: bool) -> Result<(), Error> {
        if is_sharded && !self.is_shard_aware {
            self.call(&[b"SHARD", b"AWARE"])?;
            self.is_shard_aware = true;
        }
        if database != self.database {
            self.call(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(())
    }

    /// Returns the map of the node's group, which is empty if its cluster is not sharded.
    pub fn map(&mut self) -> Result<Map, Error> {
        Ok(Map::decode(self.call(&[b"SHARD", b"MAP"])?.bytes()).unwrap_or_default())
    }

    /// Executes a command. An error reply is an `Err`.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<Reply, Error> {
        self.call_within(command, &mut Budget::default())
    }

    /// Like [`call`](Node::call), with other limits for the reply.
    pub fn call_within(&mut self, command: &[&[u8]], budget: &mut Budget) -> Result<Reply, Error> {
        self.send([command])?;
        Reply::read(&mut self.stream, budget)?.ok()
    }

    /// Executes a command with a short reply for each key, in one round trip.
    pub fn call_each(&mut self, name: &[&[u8]], keys: &[&[u8]]) -> Result<Vec<Reply>, Error> {
        let commands = Vec::from_iter(keys.iter().map(|key| [name, &[*key]].concat()));
        self.send(commands.iter().map(|command| &command[..]))?;
        // The replies after an error reply must be read too.
        let replies = keys.iter().map(|_| Reply::read(&mut self.stream, &mut Budget::default()));
        replies.collect::<io::Result<Vec<_>>>()?.into_iter().map(Reply::ok).collect()
    }

    fn send<'a>(&mut self, commands: impl IntoIterator<Item = &'a [&'a [u8]]>) -> io::Result<()> {
        let mut out = Vec::new();
        for command in commands {
            encode_number(&mut out, b'*', command.len());
            command.iter().for_each(|word| encode_bulk(&mut out, word));
        }
        let stream = self.stream.get_mut();
        stream.socket_mut().deadline = Instant::now() + self.timeout;
        stream.write_all(&out)?;
        stream.flush()
    }
}
