//! DNS over TCP: each message follows its 16-bit length.

use std::io::{self, ErrorKind, Read, Write};
use std::net::IpAddr;
use std::time::Instant;

use kvorum_consul::dns::{QUERY_BYTES_MAX, Transport};
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use socket2::SockRef;

use super::worker::Answers;

/// Bounds the work and the kernel memory for a client that does not read.
const SEND_BUFFER_BYTES: usize = 128 << 10;

pub struct Connection {
    socket: TcpStream,
    client: IpAddr,
    input: Vec<u8>,
    /// The unsent part of one reply.
    output: Vec<u8>,
    /// The time of its last complete query.
    pub used_at: Instant,
}

impl Connection {
    pub fn new(
        mut socket: TcpStream,
        client: IpAddr,
        registry: &Registry,
        token: Token,
    ) -> io::Result<Connection> {
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_send_buffer_size(SEND_BUFFER_BYTES)?;
        registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Connection {
            socket,
            client,
            input: Vec::new(),
            output: Vec::new(),
            used_at: Instant::now(),
        })
    }

    /// Answers at most one query. Any error but `WouldBlock` ends the connection.
    pub fn step(&mut self, answers: &mut Answers) -> io::Result<()> {
        if self.output.is_empty() {
            let end = self.receive()?;
            let reply = answers
                .reply(&self.input[2..end], self.client, Transport::Tcp)
                .ok_or(ErrorKind::InvalidData)?;
            self.output.extend(
                u16::try_from(reply.len()).expect("a reply fits its transport").to_be_bytes(),
            );
            self.output.extend_from_slice(reply);
            self.input.drain(..end);
            self.used_at = Instant::now();
        }
        let count = self.socket.write(&self.output)?;
        self.output.drain(..count);
        Ok(())
    }

    /// Reads until the input starts with a complete query, and returns its end.
    fn receive(&mut self) -> io::Result<usize> {
        loop {
            let length = self.input.first_chunk().map_or(0, |it| u16::from_be_bytes(*it));
            if length > QUERY_BYTES_MAX {
                return Err(ErrorKind::InvalidData.into());
            }
            let (end, mut buffer) = (2 + usize::from(length), [0; 1024]);
            if self.input.len() >= end {
                return Ok(end);
            }
            match self.socket.read(&mut buffer)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                count => self.input.extend_from_slice(&buffer[..count]),
            }
        }
    }
}
