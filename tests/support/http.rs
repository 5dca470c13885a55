//! An HTTP client for the monitoring endpoints and the console.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::PATIENCE;

/// An HTTP response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub head: String,
    pub body: String,
}

/// Sends a GET on a new connection. Returns `None` if the server is unreachable.
pub fn try_get(address: &str, path: &str) -> Option<Answer> {
    try_send(address, &format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n"), "")
}

/// Sends a request on a connection of its own. Each line of `head` ends in CRLF.
pub fn try_send(address: &str, head: &str, body: &str) -> Option<Answer> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
    let length = body.len();
    let request = format!("{head}Content-Length: {length}\r\nConnection: close\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(Answer { status, head: head.to_owned(), body: body.to_owned() })
}

pub fn get(address: &str, path: &str) -> Answer {
    try_get(address, path).unwrap_or_else(|| panic!("{address} does not answer to {path}"))
}

/// The value of a metric, named as it is printed, with its labels.
pub fn metric(address: &str, name: &str) -> Option<f64> {
    let body = get(address, "/metrics").body;
    let line = body.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    Some(line.parse().unwrap_or_else(|_| panic!("{name} {line}")))
}
