//! A connection that never blocks, with which one thread checks many servers.

use std::net::SocketAddr;

use kvorum_protocol::Request;
use kvorum_protocol::binary::{RequestHead, encode_request};
use mio::{Registry, Token};

use super::endpoint::Endpoint;
use super::failure::Failure;
use super::greeting::Home;
use super::input::Input;
use super::reply::Reply;
use super::socket::Socket;

/// A connection with at most one small request in flight. A function that returns `None` must be
/// called again after the next event. Any error ends the connection.
#[derive(Debug)]
pub struct Probe<'a> {
    address: &'a str,
    home: Home,
    socket: Socket,
    input: Input,
    is_connected: bool,
}

impl<'a> Probe<'a> {
    /// Starts to connect to one resolved address of `HOST:PORT`. Accepts a server of any cluster.
    pub fn connect(
        address: &'a str,
        resolved: SocketAddr,
        home: &Home,
        registry: &Registry,
        token: Token,
    ) -> Result<Probe<'a>, Failure> {
        let home = home.anywhere();
        let socket = Socket::connect_soon(&Endpoint::Tcp(resolved), address, &home)?;
        socket.register(registry, token)?;
        Ok(Probe { address, home, socket, input: Input::default(), is_connected: false })
    }

    /// Advances the handshake until it is complete.
    pub fn greet(&mut self) -> Result<Option<()>, Failure> {
        if !self.is_connected {
            if !self.socket.is_connected()? {
                return Ok(None);
            }
            self.socket.begin(&self.home.opening())?;
            self.is_connected = true;
        }
        while self.home.greet(self.address, &mut self.input)?.is_none() {
            if !self.read()? {
                return Ok(None);
            }
        }
        Ok(Some(()))
    }

    /// Whether the server's host has accepted the connection.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Refines a failure or a timeout of the handshake.
    #[must_use]
    pub fn explain(&self, failure: Failure) -> Failure {
        if self.is_connected { self.socket.explain(failure) } else { failure }
    }

    /// Sends a request, which must fit into the socket's buffer.
    pub fn send(&self, request: &Request<'_>) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        encode_request(&mut bytes, &RequestHead::default(), request);
        self.socket.begin(&bytes)
    }

    /// Returns the next reply.
    pub fn receive(&mut self) -> Result<Option<Reply>, Failure> {
        loop {
            if let Some(frame) = self.input.next_answer()? {
                return Ok(Some(Reply::from(frame.response)));
            }
            if !self.read()? {
                return Ok(None);
            }
        }
    }

    /// Returns false once the socket is drained.
    fn read(&mut self) -> Result<bool, Failure> {
        Ok(self.socket.receive_now(&mut self.input)? > 0)
    }
}
