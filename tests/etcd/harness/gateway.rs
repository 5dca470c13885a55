//! An HTTP/1.1 client for the JSON gateway.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use crate::support::PATIENCE;

/// A response whose body has not been read yet.
pub struct Response {
    pub status: u16,
    reader: BufReader<TcpStream>,
    /// The length of the body, unless it is chunked.
    length: Option<usize>,
    unread: Vec<u8>,
}

/// Sends a request on a new connection.
pub fn post(address: &str, path: &str, body: &str) -> Response {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("POST {path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}", body.len());
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut reader = BufReader::new(socket);
    let head: Vec<String> =
        (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let status = head[0].split(' ').nth(1).unwrap().parse().unwrap();
    let length = (head.iter())
        .find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    Response { status, reader, length, unread: Vec::new() }
}

impl Response {
    /// Returns the body of a unary call, or the next line of a stream.
    pub fn next_value(&mut self) -> Value {
        loop {
            let mut values = serde_json::Deserializer::from_slice(&self.unread).into_iter();
            match values.next() {
                Some(Ok(value)) => {
                    self.unread.drain(..values.byte_offset());
                    return value;
                }
                Some(Err(error)) if !error.is_eof() => panic!("{}", self.unread.escape_ascii()),
                _ => self.read_chunk(),
            }
        }
    }

    fn read_chunk(&mut self) {
        let length = self.length.take().unwrap_or_else(|| {
            let mut lines = (&mut self.reader).lines().map(Result::unwrap);
            usize::from_str_radix(&lines.find(|line| !line.is_empty()).unwrap(), 16).unwrap()
        });
        assert!(length > 0, "the body has ended");
        let read = (&mut self.reader).take(length as u64).read_to_end(&mut self.unread).unwrap();
        assert_eq!(read, length);
    }
}
