//! HTTP/1.1 for the JSON gateway: one request at a time, whose body and response may both stream.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::{Buf as _, BytesMut};
use http::StatusCode;
use kvorum_http::{Body, Framing, Refused, Request};

use super::flow::Chunk;
use super::{Head, Polled, Received, Version};

/// No more of a body is consumed while its call has not taken this much.
const UNTAKEN_BYTES_SOFT: usize = 1 << 20;

/// The state that the connection shares with the stream of its current request.
#[derive(Default)]
struct Exchange {
    input: BytesMut,
    is_input_complete: bool,
    /// Woken when there is more input.
    reader: Option<Waker>,
    /// The response, as far as the connection has not taken it.
    output: Vec<u8>,
    /// The chunks in `output`, which count for their call until the connection takes it.
    chunks: Vec<Chunk>,
    has_head: bool,
    /// Whether the stream is dropped, so that the response is complete.
    is_answered: bool,
    keeps_alive: bool,
    /// Whether the client speaks HTTP/1.0, which has no chunks.
    is_http_1_0: bool,
    /// Whether the request is a HEAD, whose response has no body.
    is_head: bool,
}

/// The server's side of an HTTP/1.1 connection.
#[derive(Default)]
pub struct Http1 {
    current: Option<(Rc<RefCell<Exchange>>, Body)>,
}

impl Http1 {
    /// See [`Wire::poll`](super::Wire::poll).
    pub(super) fn poll(
        &mut self,
        input: &[u8],
        drains: bool,
        requests: &mut Vec<(Head, super::Stream)>,
        out: &mut Vec<u8>,
    ) -> Polled {
        let mut rest = input;
        let is_closed = self.advance(&mut rest, drains, requests, out).unwrap_or_else(|refused| {
            if !self.current.as_ref().is_some_and(|(exchange, _)| exchange.borrow().has_head) {
                out.extend(refusal(refused));
            }
            true
        });
        Polled { consumed: input.len() - rest.len(), is_closed }
    }

    /// Continues the current request, and begins at most one more. Returns whether to close.
    fn advance(
        &mut self,
        input: &mut &[u8],
        drains: bool,
        requests: &mut Vec<(Head, super::Stream)>,
        out: &mut Vec<u8>,
    ) -> Result<bool, Refused> {
        loop {
            let Some((exchange, body)) = &mut self.current else {
                let Some((head, exchange, body)) = parse_head(input, out)? else {
                    return Ok(drains);
                };
                let exchange = Rc::new(RefCell::new(exchange));
                requests.push((head, super::Stream(Version::Http1(Stream(Rc::clone(&exchange))))));
                self.current = Some((exchange, body));
                continue;
            };
            let mut exchange = exchange.borrow_mut();
            out.append(&mut exchange.output);
            exchange.chunks.clear();
            exchange.keeps_alive &= !drains;
            exchange.receive(body, input)?;
            if !exchange.is_answered || !exchange.keeps_alive || !body.is_complete() {
                return Ok(exchange.is_answered && !exchange.keeps_alive);
            }
            drop(exchange);
            self.current = None;
        }
    }
}

/// Consumes a request head if it is complete, and answers its `Expect` in `out`.
fn parse_head(
    input: &mut &[u8],
    out: &mut Vec<u8>,
) -> Result<Option<(Head, Exchange, Body)>, Refused> {
    let Some((request, length)) = Request::parse(input)? else { return Ok(None) };
    *input = &input[length..];
    let Request { method, path, query, headers, is_http_1_0, .. } = &request;
    if request.lists("expect", "100-continue") && !is_http_1_0 {
        out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
    }
    let exchange = Exchange {
        keeps_alive: request.keeps_alive && !is_http_1_0,
        is_http_1_0: *is_http_1_0,
        is_head: method == "HEAD",
        ..Exchange::default()
    };
    let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    Ok(Some((Head::new(method, path, query, headers, false), exchange, Body::of(&request))))
}

impl Exchange {
    /// Consumes the available part of the request body. After the response it is discarded.
    fn receive(&mut self, body: &mut Body, input: &mut &[u8]) -> Result<(), Refused> {
        let (length, was_complete) = (self.input.len(), self.is_input_complete);
        if self.is_answered {
            body.decode(input, |_| {})?;
        } else if length <= UNTAKEN_BYTES_SOFT {
            body.decode(input, |data| self.input.extend_from_slice(data))?;
        }
        self.is_input_complete = body.is_complete();
        if self.input.len() > length || self.is_input_complete != was_complete {
            self.reader.take().into_iter().for_each(Waker::wake);
        }
        Ok(())
    }

    /// Appends the head of the response, unless it has one.
    fn put_head(&mut self, status: StatusCode, content_type: &str, framing: Framing) {
        if !std::mem::replace(&mut self.has_head, true) {
            let headers = if self.keeps_alive { "" } else { "Connection: close\r\n" };
            framing.put_head(status, content_type, headers, &mut self.output);
        }
    }

    fn put_chunk(&mut self, content_type: &str, bytes: &[u8]) {
        let framing = if self.is_http_1_0 { Framing::Close } else { Framing::Chunks };
        self.put_head(StatusCode::OK, content_type, framing);
        framing.put_part(bytes, &mut self.output);
    }
}

fn refusal(refused: Refused) -> Vec<u8> {
    match refused {
        Refused::TooLarge => rejection(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "the request head exceeds 16 KiB or 100 headers",
        ),
        _ => rejection(
            StatusCode::BAD_REQUEST,
            "malformed HTTP request; this port (--etcd-listen) serves etcd clients only",
        ),
    }
}

/// Encodes an error response, after which the connection closes.
pub(super) fn rejection(status: StatusCode, reason: &str) -> Vec<u8> {
    let mut exchange = Exchange::default();
    exchange.put_head(status, super::TEXT, Framing::Length(reason.len() + 1));
    [&exchange.output[..], reason.as_bytes(), b"\n"].concat()
}

/// The call's side of an [`Exchange`].
pub(super) struct Stream(Rc<RefCell<Exchange>>);

impl Stream {
    pub(super) fn poll_body(&mut self, waker: &Waker) -> Poll<Received> {
        let mut exchange = self.0.borrow_mut();
        if !exchange.input.is_empty() {
            return Poll::Ready(Received::Data(std::mem::take(&mut exchange.input).freeze()));
        }
        if exchange.is_input_complete {
            return Poll::Ready(Received::End);
        }
        exchange.reader = Some(waker.clone());
        Poll::Pending
    }

    pub(super) fn respond(&mut self, status: StatusCode, content_type: &str, body: &Chunk) {
        let mut exchange = self.0.borrow_mut();
        exchange.put_head(status, content_type, Framing::Length(body.remaining()));
        if !exchange.is_head {
            exchange.output.extend_from_slice(body.chunk());
        }
    }

    /// Sends `part`, which is not empty, as one chunk.
    pub(super) fn send(&mut self, content_type: &str, part: Chunk) {
        let mut exchange = self.0.borrow_mut();
        exchange.put_chunk(content_type, part.chunk());
        exchange.chunks.push(part);
    }

    /// Closes the connection without the last chunk.
    pub(super) fn abort(&mut self) {
        self.0.borrow_mut().keeps_alive = false;
    }

    pub(super) fn end(&mut self, content_type: &str) {
        self.0.borrow_mut().put_chunk(content_type, &[]);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.0.borrow_mut().is_answered = true;
    }
}
