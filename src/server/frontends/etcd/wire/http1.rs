//! HTTP/1.1 for the JSON gateway: one request at a time, whose body and response may both stream.

use std::cell::RefCell;
use std::io::Write as _;
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::{Buf as _, BytesMut};
use http::StatusCode;
use httparse::{EMPTY_HEADER, Status};

use super::flow::Chunk;
use super::{Head, Polled, Received, Version};
use crate::frontends::etcd::limits::HEAD_BYTES_MAX;

const HEADERS_MAX: usize = 100;

/// The longest line of a chunk's size or of a trailer.
const LINE_BYTES_MAX: usize = 1 << 10;

/// No more of a body is consumed while its call has not taken this much.
const UNTAKEN_BYTES_SOFT: usize = 1 << 20;

const MEMORY: &str = "writing to a Vec cannot fail";

/// The reason for closing a connection with an error.
type Refusal = (StatusCode, &'static str);

const MALFORMED: Refusal = (
    StatusCode::BAD_REQUEST,
    "malformed HTTP request; this port (--etcd-listen) serves etcd clients only",
);

/// The part of a request body that the next input belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    /// Bytes of a body with a `Content-Length`, or of a chunk.
    Data {
        left: u64,
        is_chunk: bool,
    },
    ChunkSize,
    ChunkEnd,
    Trailers,
    Complete,
}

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
        let is_closed = self.advance(&mut rest, drains, requests, out).unwrap_or_else(|refusal| {
            if !self.current.as_ref().is_some_and(|(exchange, _)| exchange.borrow().has_head) {
                out.extend(rejection(refusal.0, refusal.1));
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
    ) -> Result<bool, Refusal> {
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
            if !exchange.is_answered || !exchange.keeps_alive || *body != Body::Complete {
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
) -> Result<Option<(Head, Exchange, Body)>, Refusal> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let length = match request.parse(&input[..input.len().min(HEAD_BYTES_MAX.into())]) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) if input.len() < HEAD_BYTES_MAX.into() => return Ok(None),
        Ok(Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            return Err((status, "the request head exceeds 16 KiB or 100 headers"));
        }
        Err(_) => return Err(MALFORMED),
    };
    *input = &input[length..];
    let headers = request.headers.iter().map(|it| (it.name.to_ascii_lowercase(), it.value));
    let headers: Vec<_> = headers.collect();
    let is_http_1_0 = request.version == Some(0);
    let (mut body, mut keeps_alive, mut expects) = (None, !is_http_1_0, false);
    for (name, value) in &headers {
        let has = |word: &[u8]| {
            value.split(|byte| *byte == b',').any(|it| it.trim_ascii().eq_ignore_ascii_case(word))
        };
        match &name[..] {
            // A proxy could frame a request with two lengths differently.
            "content-length" | "transfer-encoding" if body.is_some() => return Err(MALFORMED),
            "content-length" if value.iter().all(u8::is_ascii_digit) => {
                let left = str::from_utf8(value).ok().and_then(|digits| digits.parse().ok());
                body = Some(Body::Data { left: left.ok_or(MALFORMED)?, is_chunk: false });
            }
            "transfer-encoding" if value.eq_ignore_ascii_case(b"chunked") => {
                body = Some(Body::ChunkSize);
            }
            "content-length" | "transfer-encoding" => return Err(MALFORMED),
            "connection" => keeps_alive &= !has(b"close"),
            "expect" => expects = has(b"100-continue") && !is_http_1_0,
            _ => {}
        }
    }
    if expects {
        out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
    }
    let (verb, target) = (request.method.unwrap_or_default(), request.path.unwrap_or_default());
    let target: http::Uri = target.parse().map_err(|_| MALFORMED)?;
    let headers = headers.iter().map(|(name, value)| (&name[..], *value));
    let is_head = verb == "HEAD";
    let exchange = Exchange { keeps_alive, is_http_1_0, is_head, ..Exchange::default() };
    let head = Head::new(verb, &target, headers, false);
    Ok(Some((head, exchange, body.unwrap_or(Body::Complete))))
}

/// Consumes a line if it is complete, and returns it without its end.
fn take_line<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Refusal> {
    let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(LINE_BYTES_MAX)]) else {
        return if input.len() < LINE_BYTES_MAX { Ok(None) } else { Err(MALFORMED) };
    };
    let line = input[..end].strip_suffix(b"\r").ok_or(MALFORMED)?;
    *input = &input[end + 1..];
    Ok(Some(line))
}

fn parse_chunk_size(line: &[u8]) -> Option<u64> {
    let digits = line.split(|byte| *byte == b';').next()?.trim_ascii_end();
    let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
    u64::from_str_radix(digits, 16).ok()
}

impl Exchange {
    /// Consumes the available part of the request body. After the response it is discarded.
    fn receive(&mut self, body: &mut Body, input: &mut &[u8]) -> Result<(), Refusal> {
        let (length, was_complete) = (self.input.len(), self.is_input_complete);
        loop {
            *body = match *body {
                Body::Complete => break,
                Body::Data { left: 0, is_chunk: true } => Body::ChunkEnd,
                Body::Data { left: 0, is_chunk: false } => Body::Complete,
                Body::Data { .. } if input.is_empty() => break,
                Body::Data { .. } if length > UNTAKEN_BYTES_SOFT && !self.is_answered => break,
                Body::Data { left, is_chunk } => {
                    let count = usize::try_from(left).unwrap_or(usize::MAX).min(input.len());
                    if !self.is_answered {
                        self.input.extend_from_slice(&input[..count]);
                    }
                    input.advance(count);
                    Body::Data { left: left - count as u64, is_chunk }
                }
                expected => match (expected, take_line(input)?) {
                    (_, None) => break,
                    (Body::ChunkSize, Some(line)) => match parse_chunk_size(line) {
                        Some(0) => Body::Trailers,
                        size => Body::Data { left: size.ok_or(MALFORMED)?, is_chunk: true },
                    },
                    (Body::ChunkEnd, Some([])) => Body::ChunkSize,
                    (Body::Trailers, Some([])) => Body::Complete,
                    (Body::Trailers, Some(_)) => Body::Trailers,
                    _ => return Err(MALFORMED),
                },
            };
        }
        self.is_input_complete = *body == Body::Complete;
        if self.input.len() > length || self.is_input_complete != was_complete {
            self.reader.take().into_iter().for_each(Waker::wake);
        }
        Ok(())
    }

    /// Appends the head of the response, unless it has one. A `length` of `None` means chunks.
    fn put_head(&mut self, status: StatusCode, content_type: &str, length: Option<usize>) {
        if std::mem::replace(&mut self.has_head, true) {
            return;
        }
        let out = &mut self.output;
        write!(out, "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\n").expect(MEMORY);
        match length {
            Some(length) => write!(out, "Content-Length: {length}\r\n").expect(MEMORY),
            None if self.is_http_1_0 => {}
            None => out.extend_from_slice(b"Transfer-Encoding: chunked\r\n"),
        }
        out.extend_from_slice(if self.keeps_alive {
            b"\r\n"
        } else {
            b"Connection: close\r\n\r\n"
        });
    }

    fn put_chunk(&mut self, content_type: &str, bytes: &[u8]) {
        self.put_head(StatusCode::OK, content_type, None);
        if self.is_http_1_0 {
            return self.output.extend_from_slice(bytes);
        }
        write!(self.output, "{:x}\r\n", bytes.len()).expect(MEMORY);
        self.output.extend_from_slice(bytes);
        self.output.extend_from_slice(b"\r\n");
    }
}

/// Encodes an error response, after which the connection closes.
pub(super) fn rejection(status: StatusCode, reason: &str) -> Vec<u8> {
    let mut exchange = Exchange::default();
    exchange.put_head(status, super::TEXT, Some(reason.len() + 1));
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
        exchange.put_head(status, content_type, Some(body.remaining()));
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
