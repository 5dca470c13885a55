//! The reference Redis, which receives the same commands.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use kvorum_test_support::redis as server;

use crate::node::encoded;
use crate::resp_support::read_reply;

/// Far longer than any command takes.
const PATIENCE: Duration = Duration::from_secs(30);

pub struct Redis {
    _server: server::Redis,
    stream: TcpStream,
}

impl Redis {
    /// Starts a server with the longest value that kvorum can have.
    pub fn start() -> Redis {
        Redis::start_program("redis-server")
    }

    /// Like `start`, with another build of Redis.
    pub fn start_program(program: &str) -> Redis {
        let options = ["--proto-max-bulk-len", "67108864", "--enable-debug-command", "yes"];
        let server = server::Redis::start_program(program, &options);
        Redis { stream: connect(server.address()), _server: server }
    }

    pub fn ask(&mut self, command: &[Vec<u8>]) -> Vec<u8> {
        ask(&mut self.stream, command)
    }
}

pub fn connect(address: impl ToSocketAddrs) -> TcpStream {
    let stream = TcpStream::connect(address).expect("it listens");
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

pub fn ask(stream: &mut TcpStream, command: &[Vec<u8>]) -> Vec<u8> {
    stream.write_all(&encoded(command)).expect("the server reads");
    let (mut reply, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
    loop {
        let count = stream.read(&mut buffer).expect("the server replies");
        assert!(count > 0, "the server has closed the connection");
        reply.extend_from_slice(&buffer[..count]);
        if let Some((_, rest)) = read_reply(&reply) {
            assert!(rest.is_empty(), "a command has two replies");
            return reply;
        }
    }
}
