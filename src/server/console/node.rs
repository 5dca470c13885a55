//! A session's RESP connection to its node. RESP connections appear in `CLIENT LIST`, and a
//! follower forwards their writes.

use std::io::{BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use kvorum_protocol::resp::{encode_bulk, encode_number};

use super::error::Error;
use super::reply::Reply;
use crate::listener::LocalConnector;

/// A node that does not respond for this long ends the session.
const RESPONSE_MAX: Duration = Duration::from_secs(75);

/// The command after which a connection may list and watch the keys of one group.
pub const SHARD_AWARE: [&[u8]; 2] = [b"SHARD", b"AWARE"];

/// Opens a connection to the node on behalf of `peer`.
pub fn open_socket(connector: &LocalConnector, peer: SocketAddr) -> Result<UnixStream, Error> {
    let busy = |_| Error::Unavailable("the node accepts no connections; try again shortly");
    let socket = connector.connect(peer).map_err(busy)?;
    socket.set_read_timeout(Some(RESPONSE_MAX))?;
    socket.set_write_timeout(Some(RESPONSE_MAX))?;
    Ok(socket)
}

/// The connection.
pub struct Node {
    socket: BufReader<UnixStream>,
    /// The selected database.
    pub database: u8,
}

impl Node {
    /// Opens the connection.
    pub fn connect(connector: &LocalConnector, peer: SocketAddr) -> Result<Node, Error> {
        Ok(Node { socket: BufReader::new(open_socket(connector, peer)?), database: 0 })
    }

    /// Names the connection, and authenticates it if there is a user with a password.
    pub fn hello(&mut self, credentials: Option<(&[u8], &[u8])>) -> Result<(), Error> {
        let mut hello: Vec<&[u8]> =
            vec![b"HELLO", b"2", b"SETNAME", crate::request::CONSOLE_NAME.as_bytes()];
        if let Some((user, password)) = credentials {
            hello.splice(2..2, [b"AUTH", user, password]);
        }
        self.call(&hello).map(drop)
    }

    /// Selects a database, unless it is selected.
    pub fn select(&mut self, database: u8) -> Result<(), Error> {
        if database != self.database {
            self.call(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(())
    }

    /// Executes a command. An error reply is an `Err`.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<Reply, Error> {
        let mut out = Vec::new();
        encode_number(&mut out, b'*', command.len());
        command.iter().for_each(|word| encode_bulk(&mut out, word));
        self.socket.get_mut().write_all(&out)?;
        Reply::read(&mut self.socket)?.ok()
    }
}
