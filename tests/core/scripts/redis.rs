//! A Redis that runs the same scripts.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::support::resp::encode;
use crate::support::{PATIENCE, redis};

/// The reply to the `ECHO` that follows each command, which marks the end of the command's reply.
const MARK: &[u8] = b"$18\r\nthat was the reply\r\n";

pub struct Redis {
    _server: redis::Redis,
    stream: TcpStream,
}

impl Redis {
    pub fn start() -> Redis {
        let server = redis::Redis::start(&[]);
        let stream = TcpStream::connect(server.address()).expect("it listens");
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Redis { _server: server, stream }
    }

    pub fn ask(&mut self, command: &[&[u8]]) -> Vec<u8> {
        let request = [encode(command), encode(&[b"ECHO", b"that was the reply"])].concat();
        self.stream.write_all(&request).expect("Redis reads");
        let (mut reply, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
        loop {
            let count = self.stream.read(&mut buffer).expect("Redis answers");
            assert!(count > 0, "Redis has closed the connection");
            reply.extend_from_slice(&buffer[..count]);
            if let Some(whole) = reply.strip_suffix(MARK) {
                return whole.to_vec();
            }
        }
    }
}
