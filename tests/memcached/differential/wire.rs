//! Encodes the generator's requests, and turns the replies of all protocols into lines.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use crate::support::PATIENCE;

pub const CLOSED: &str = "(closed)";
const HEADER_BYTES: usize = 24;
const STAT: u8 = 0x10;

#[derive(Clone, Copy)]
pub enum Protocol {
    /// The text and the meta protocol.
    Lines,
    Binary,
}

impl Protocol {
    pub fn encode(self, request: &str, token: u64, opaque: u32) -> Vec<u8> {
        let request = request.replace('$', &token.to_string());
        match (self, request.split_once('~')) {
            (Protocol::Binary, _) => packet(&request, opaque),
            (Protocol::Lines, None) => format!("{request}\r\n").into(),
            (Protocol::Lines, Some((line, value))) => {
                format!("{}\r\n{value}\r\n", line.replace('#', &value.len().to_string())).into()
            }
        }
    }

    /// Returns the request that ends an exchange, and its reply.
    fn sentinel(self) -> (Vec<u8>, Vec<u8>) {
        let noop = packet("0a", u32::MAX);
        match self {
            Protocol::Lines => (b"mg end k\r\n".into(), b"EN kend\r\n".into()),
            Protocol::Binary => (noop.clone(), [&[0x81], &noop[1..]].concat()),
        }
    }

    /// Returns the lines of replies, without statistics. A packet is one line.
    fn lines(self, mut replies: &[u8]) -> Vec<String> {
        if let Protocol::Lines = self {
            let lines = str::from_utf8(replies).unwrap().split_terminator("\r\n");
            return lines.filter(|line| !line.starts_with("STAT ")).map(str::to_owned).collect();
        }
        let mut lines = Vec::new();
        while let Some(header) = replies.split_off(..HEADER_BYTES) {
            let length = u32::from_be_bytes(header[8..12].try_into().unwrap());
            let token = u64::from_be_bytes(header[16..].try_into().unwrap());
            let body = replies.split_off(..length as usize).expect("the packet is complete");
            if header[1] != STAT || header[3] == 0 {
                lines.push(format!("PACKET c{token} {:x?} {}", &header[..16], body.escape_ascii()));
            }
        }
        assert_eq!(replies, b"");
        lines
    }
}

fn packet(request: &str, opaque: u32) -> Vec<u8> {
    let mut fields = request.split(',');
    let [opcode, key, extras, value, token, damage] = [(); 6].map(|()| fields.next().unwrap_or(""));
    let number = |text: &str| {
        let (number, bytes) = text.split_once('/').unwrap();
        number.parse::<u64>().unwrap().to_be_bytes()[8 - bytes.parse::<usize>().unwrap()..].to_vec()
    };
    let extras: Vec<u8> = extras.split_whitespace().flat_map(number).collect();
    let body = [&extras, key.as_bytes(), value.as_bytes()].concat();
    let magic = if damage == "magic" { 0x81 } else { 0x80 };
    let length = if damage == "length" { 0 } else { body.len() };
    let mut packet = vec![magic, u8::from_str_radix(opcode, 16).unwrap()];
    packet.extend(u16::try_from(key.len()).unwrap().to_be_bytes());
    packet.extend([u8::try_from(extras.len()).unwrap(), 0, 0, 0]);
    packet.extend(u32::try_from(length).unwrap().to_be_bytes());
    packet.extend(opaque.to_be_bytes());
    packet.extend(token.parse().unwrap_or(0_u64).to_be_bytes());
    packet.extend(body);
    packet
}

/// A connection for each protocol, which is reopened after the server has closed it.
pub struct Client {
    address: String,
    streams: [Option<TcpStream>; 2],
}

impl Client {
    pub fn new(address: &str) -> Client {
        Client { address: address.to_owned(), streams: [None, None] }
    }

    /// Sends requests, with a new write at each of the sorted `cuts`. Returns all replies.
    pub fn exchange(&mut self, protocol: Protocol, requests: &[u8], cuts: &[usize]) -> Vec<String> {
        let slot = &mut self.streams[protocol as usize];
        let stream = slot.get_or_insert_with(|| {
            let stream = TcpStream::connect(&self.address).unwrap();
            stream.set_nodelay(true).unwrap();
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            stream.set_write_timeout(Some(PATIENCE)).unwrap();
            stream
        });
        let (sentinel, end) = protocol.sentinel();
        let bytes = [requests, &sentinel].concat();
        for range in [&[0], cuts, &[bytes.len()]].concat().windows(2) {
            // The read below detects a closed connection.
            _ = stream.write_all(&bytes[range[0]..range[1]]);
        }
        let (mut replies, mut buffer) = (Vec::new(), [0; 4096]);
        while !replies.ends_with(&end) {
            match stream.read(&mut buffer).map_err(|error| error.kind()) {
                Ok(0) | Err(ErrorKind::ConnectionReset) => {
                    *slot = None;
                    return [protocol.lines(&replies), vec![CLOSED.to_owned()]].concat();
                }
                Ok(count) => replies.extend_from_slice(&buffer[..count]),
                Err(ErrorKind::Interrupted) => {}
                Err(error) => panic!("{}: {error} after {}", self.address, requests.escape_ascii()),
            }
        }
        protocol.lines(&replies[..replies.len() - end.len()])
    }
}
