//! The handshake that a mock server must complete before a client sends it requests.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

use kvorum_protocol::binary::{PREFACE, RequestHead, encode_request, encode_response};
use kvorum_protocol::{ClusterMark, Request, Response};

use super::server::Server;

/// The mark of some cluster.
pub const MARK: &str = "cluster=0000000000000001";

/// The mark of the cluster that a real server belongs to.
pub fn mark_of(server: &Server) -> String {
    ClusterMark::parse(&server.text().ask("MEMBERS")).expect("a mark").to_string()
}

/// Reads a client's greeting, and replies with this cluster mark.
pub fn greet(stream: &mut TcpStream, mark: &str) -> io::Result<()> {
    let head = RequestHead::default();
    let mut opening = PREFACE.to_vec();
    encode_request(&mut opening, &head, &Request::Members);
    stream.read_exact(&mut opening)?;
    let mut answer = PREFACE.to_vec();
    encode_response(&mut answer, head.id, &Response::Members(mark));
    stream.write_all(&answer)
}
