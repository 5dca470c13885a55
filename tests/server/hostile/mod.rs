//! Malicious and broken clients cannot crash the server, exhaust its memory or CPU, or disrupt
//! other clients.

mod bytes;
mod commands;
mod crowds;
mod readers;
mod replies;
mod watchers;

use std::thread;
use std::time::Instant;

use kvorum_protocol::binary::{
    CONNECTION_ID, PREFACE, RequestHead, decode_response, encode_request,
};
use kvorum_protocol::{Command, ErrorCode, Op, Read, Request, Response};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::client::Raw;
use crate::support::deadline;
use crate::support::server::Server;

const MIB: usize = 1 << 20;

/// The allowance for retained buffers and allocator overhead.
const SLACK_BYTES: usize = 24 * MIB;

/// A frame of the binary protocol.
fn frame(id: u32, request: &Request<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_request(&mut bytes, &RequestHead { id, ..RequestHead::default() }, request);
    bytes
}

fn get(id: u32, key: &str) -> Vec<u8> {
    frame(id, &Request::Read(Read::Get(key.as_bytes())))
}

fn set(id: u32, key: &str, value: &[u8]) -> Vec<u8> {
    frame(id, &Request::Write(Command::new(Op::Set { key: key.as_bytes(), value })))
}

/// Returns the ids of a binary client's replies, and the error that closed its connection.
fn read_until_closed(connection: &mut Raw) -> (Vec<u32>, Option<ErrorCode>) {
    let bytes = connection.rest();
    let mut rest = bytes.strip_prefix(&PREFACE[..]).expect("the server says what it speaks");
    let mut answered = Vec::new();
    while let Some((frame, length)) = decode_response(rest).expect("sound responses") {
        rest = &rest[length..];
        match frame.response {
            Response::Error { code, .. } if frame.id == CONNECTION_ID => {
                assert!(rest.is_empty(), "data follows the closing error");
                return (answered, Some(code));
            }
            _ => answered.push(frame.id),
        }
    }
    assert!(rest.is_empty(), "half a response");
    (answered, None)
}

fn assert_serves(server: &Server) {
    assert_eq!(server.text().ask("PING"), "PONG");
}

/// Waits until the server has the expected number of clients, besides the observer.
fn wait_for_clients(server: &Server, expected: usize) {
    let mut observer = server.raw();
    let deadline = deadline();
    loop {
        observer.send_if_possible(b"*2\r\n$4\r\nINFO\r\n$7\r\nclients\r\n");
        let Some(info) = observer.resp_reply().ok().and_then(|reply| reply.bulk) else {
            // The server is still at its connection limit.
            assert!(Instant::now() < deadline, "the crowd does not go away");
            observer = server.raw();
            continue;
        };
        let info = String::from_utf8(info).unwrap();
        let found = info.lines().find_map(|line| line.strip_prefix("connected_clients:"));
        let found = found.expect("INFO has the field").parse::<usize>().expect("a number");
        if found == expected + 1 {
            return;
        }
        assert!(Instant::now() < deadline, "{found} clients and not {expected} + 1");
        thread::yield_now();
    }
}

/// Raises this process's descriptor limit, for connection floods.
fn allow_many_files() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("up to the maximum");
}
