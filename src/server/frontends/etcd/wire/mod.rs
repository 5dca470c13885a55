//! HTTP/2 and HTTP/1.1 over a connection's buffers.
//!
//! A [`Wire`] turns input into requests, each a [`Head`] and a [`Stream`], and turns the output of
//! the streams into bytes. A [`Channel`] carries gRPC or JSON messages over a stream. So the calls
//! depend on neither the HTTP version nor the encoding.

mod authority;
mod channel;
mod flow;
mod framing;
mod head;
mod http1;
mod http2;

use std::task::{Poll, Waker};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

pub use channel::{Channel, JSON, List, TEXT};
pub use flow::Buffers;
pub use framing::{Encoding, Message};
pub use head::{Head, Probe, Route};

use flow::Chunk;
use http1::Http1;
use http2::Http2;

/// The first bytes of an HTTP/2 connection. No HTTP/1.1 request begins with them.
const HTTP2_START: &[u8] = b"PRI ";

/// The HTTP state of a connection.
#[derive(Default)]
pub enum Wire {
    /// Too few bytes have arrived to choose the version.
    #[default]
    Undetected,
    Http1(Http1),
    Http2(Box<Http2>),
}

/// The result of [`Wire::poll`].
#[derive(Clone, Copy, Debug)]
pub struct Polled {
    /// The bytes of input that are consumed.
    pub consumed: usize,
    /// Whether the connection must close after its output.
    pub is_closed: bool,
}

impl Wire {
    /// Consumes a bounded part of `input`, appends new requests to `requests`, and appends the
    /// output of the streams to `out`. Afterwards a connection that `drains` takes no new request.
    pub fn poll(
        &mut self,
        input: &[u8],
        drains: bool,
        requests: &mut Vec<(Head, Stream)>,
        out: &mut Vec<u8>,
    ) -> Polled {
        match self {
            Wire::Http1(http1) => http1.poll(input, drains, requests, out),
            Wire::Http2(http2) => http2.poll(input, drains, requests, out),
            Wire::Undetected if HTTP2_START.starts_with(input) => {
                Polled { consumed: 0, is_closed: drains }
            }
            Wire::Undetected => {
                *self = match input.starts_with(HTTP2_START) {
                    true => Wire::Http2(Box::new(Http2::new())),
                    false => Wire::Http1(Http1::default()),
                };
                self.poll(input, drains, requests, out)
            }
        }
    }
}

/// Encodes the error for a connection that is rejected before its first request, whose `first`
/// bytes may have arrived.
pub fn rejection(first: &[u8], status: StatusCode, reason: &str) -> Vec<u8> {
    match first.starts_with(HTTP2_START) {
        true => http2::rejection(reason),
        false => http1::rejection(status, reason),
    }
}

/// The body of one request, and its response.
pub struct Stream(Version);

enum Version {
    Http1(http1::Stream),
    Http2(http2::Stream),
}

/// The state of a request body.
enum Received {
    Data(Bytes),
    End,
    /// The client has canceled the request.
    Reset,
}

impl Stream {
    /// Returns the next part of the request body. `waker` is woken when there is one.
    fn poll_body(&mut self, waker: &Waker) -> Poll<Received> {
        match &mut self.0 {
            Version::Http1(stream) => stream.poll_body(waker),
            Version::Http2(stream) => stream.poll_body(waker),
        }
    }

    /// Whether the client has canceled the request. If not, `waker` is woken when it does. An
    /// HTTP/1.1 client cancels by closing its connection, which ends the call in another way.
    fn is_reset(&mut self, waker: &Waker) -> bool {
        match &mut self.0 {
            Version::Http1(_) => false,
            Version::Http2(stream) => stream.is_reset(waker),
        }
    }

    /// Sends a complete response.
    fn respond(&mut self, status: StatusCode, content_type: &'static str, body: Chunk) {
        match &mut self.0 {
            Version::Http1(stream) => stream.respond(status, content_type, &body),
            Version::Http2(stream) => stream.respond(status, content_type, body),
        }
    }

    /// Sends a part of a successful response, after its head if it is the first part.
    fn send(&mut self, content_type: &'static str, part: Chunk) {
        match &mut self.0 {
            Version::Http1(stream) => stream.send(content_type, part),
            Version::Http2(stream) => stream.send(content_type, part),
        }
    }

    /// Ends a response so that the client cannot take it for complete.
    fn abort(&mut self) {
        match &mut self.0 {
            Version::Http1(stream) => stream.abort(),
            Version::Http2(stream) => stream.abort(),
        }
    }

    /// Ends a response that is sent in parts. Only HTTP/2 carries trailers.
    fn end(&mut self, content_type: &'static str, trailers: Option<HeaderMap>) {
        match &mut self.0 {
            Version::Http1(stream) => stream.end(content_type),
            Version::Http2(stream) => stream.end(content_type, trailers),
        }
    }
}
