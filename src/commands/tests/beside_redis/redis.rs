//! The reference Redis, which receives the same commands.

use std::io::{Read, Write};
use std::net::TcpStream;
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
        let stream = TcpStream::connect(server.address()).expect("it listens");
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Redis { _server: server, stream }
    }

    pub fn ask(&mut self, command: &[Vec<u8>]) -> Vec<u8> {
        self.stream.write_all(&encoded(command)).expect("Redis reads");
        let (mut reply, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
        loop {
            let count = self.stream.read(&mut buffer).expect("Redis answers");
            assert!(count > 0, "Redis has closed the connection");
            reply.extend_from_slice(&buffer[..count]);
            if let Some((_, rest)) = read_reply(&reply) {
                assert!(rest.is_empty(), "a command has two replies");
                return reply;
            }
        }
    }
}
