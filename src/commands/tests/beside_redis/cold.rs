//! With `KVORUM_SPILL_EVERYTHING=true`, the sequences run on a server with cold values instead of
//! the model. Run `cargo build` first.

use std::net::TcpStream;

use kvorum_test_support::server::{SPILL_EVERYTHING, Server};

use crate::redis::{ask, connect};
use crate::words;

const FLAGS: [&str; 2] = ["--fsync=never", "--value-bytes-max=64mb"];

thread_local! {
    static SERVER: Server = Server::start(&FLAGS);
}

/// Empties this test's server and connects to it, if the variable is set.
pub fn connection() -> Option<TcpStream> {
    std::env::var_os(SPILL_EVERYTHING)?;
    let mut stream = SERVER.with(|server| connect(server.address()));
    assert_eq!(ask(&mut stream, &words("FLUSHALL")), b"+OK\r\n");
    Some(stream)
}
