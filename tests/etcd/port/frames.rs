//! An HTTP/2 client that sends any frames, and opens no window.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use prost::Message;

use crate::support::PATIENCE;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const CONTINUATION: u8 = 9;
pub const END_HEADERS: u8 = 4;

pub struct Frames(TcpStream);

impl Frames {
    pub fn connect(address: &str) -> Frames {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        let mut frames = Frames(socket);
        frames.send(SETTINGS, 0, 0, &[]);
        frames
    }

    /// Sends a frame, unless the server has closed the connection.
    pub fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let _ = self
            .0
            .write_all(&[&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat());
    }

    /// Begins a gRPC call.
    pub fn open(&mut self, stream: u32, path: &str) {
        let headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            ("content-type", "application/grpc"),
        ];
        let block: Vec<u8> = headers.iter().flat_map(|(name, value)| header(name, value)).collect();
        self.send(HEADERS, END_HEADERS, stream, &block);
    }

    pub fn send_message(&mut self, stream: u32, message: &impl Message) {
        let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
        self.send(DATA, 0, stream, &[&[0], &length[..], &message.encode_to_vec()].concat());
    }

    /// Skips to the next frame of this kind, and returns its stream and payload.
    #[track_caller]
    pub fn next(&mut self, kind: u8) -> (u32, Vec<u8>) {
        loop {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).unwrap();
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.0.read_exact(&mut payload).unwrap();
            if head[3] == kind {
                return (u32::from_be_bytes(*head.last_chunk().unwrap()), payload);
            }
        }
    }

    /// Waits until the server has read all earlier frames.
    pub fn ping(&mut self) {
        self.send(PING, 0, 0, &[0; 8]);
        self.next(PING);
    }
}

/// Encodes a short header as an HPACK literal.
pub fn header(name: &str, value: &str) -> Vec<u8> {
    let string = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
    [vec![0], string(name), string(value)].concat()
}
