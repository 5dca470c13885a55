//! Drives the `h2` crate without a runtime.
//!
//! `h2` reads from and writes to a [`Pipe`], which is lent the connection's buffers for one poll.
//! Writes never block: the connection layer stops serving a client that does not read.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use h2::server::{Builder, Connection, Handshake, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use kvorum_http::HEAD_BYTES_MAX;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::authority::AuthorityMask;
use super::flow::Chunk;
use super::{Head, Polled, Received, Version};
use crate::frontends::etcd::limits::STREAMS_MAX;

/// The input of one poll, which bounds its time: about two hundred short requests.
const STEP_BYTES: usize = 16 << 10;

/// The receive windows. They limit only input that no call has taken yet.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// The memory for the overhead of short DATA frames, such as lease renewals.
const DATA_FRAME_BUDGET_BYTES: usize = 8 << 20;

/// The bytes that `h2` reads and writes during a poll.
#[derive(Default)]
struct PipeBuffers {
    input: Vec<u8>,
    /// How much of `input` is read.
    position: usize,
    output: Vec<u8>,
}

#[derive(Clone, Default)]
struct Pipe(Rc<RefCell<PipeBuffers>>, AuthorityMask);

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Pipe(buffers, mask) = self.get_mut();
        let PipeBuffers { input, position, .. } = &mut *buffers.borrow_mut();
        let count = into.remaining().min(input.len() - *position);
        mask.apply(&mut input[*position..][..count]);
        into.put_slice(&input[*position..][..count]);
        *position += count;
        if count == 0 { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let output = &mut self.0.borrow_mut().output;
        parts.iter().for_each(|part| output.extend_from_slice(part));
        Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

enum State {
    Handshake(Handshake<Pipe, Chunk>),
    Open(Connection<Pipe, Chunk>),
    Closed,
}

/// The server's side of an HTTP/2 connection.
pub struct Http2 {
    pipe: Pipe,
    state: State,
}

impl Http2 {
    pub(super) fn new() -> Http2 {
        let pipe = Pipe::default();
        let handshake = Builder::new()
            .max_concurrent_streams(STREAMS_MAX.into())
            .max_header_list_size(HEAD_BYTES_MAX.into())
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .data_frame_budget(DATA_FRAME_BUDGET_BYTES)
            // Clients cancel calls in bursts. A stream that is reset before it is accepted costs
            // no more than its frames, and the session limits the calls that have started.
            .max_pending_accept_reset_streams(STREAMS_MAX.into())
            .handshake(pipe.clone());
        Http2 { pipe, state: State::Handshake(handshake) }
    }

    /// See [`Wire::poll`](super::Wire::poll).
    pub(super) fn poll(
        &mut self,
        input: &[u8],
        drains: bool,
        requests: &mut Vec<(Head, super::Stream)>,
        out: &mut Vec<u8>,
    ) -> Polled {
        let input = input[..input.len().min(STEP_BYTES)].to_vec();
        self.pipe.0.replace(PipeBuffers { input, position: 0, output: std::mem::take(out) });
        self.accept(drains, requests);
        let PipeBuffers { position, output, .. } = self.pipe.0.take();
        *out = output;
        Polled { consumed: position, is_closed: matches!(self.state, State::Closed) }
    }

    fn accept(&mut self, drains: bool, requests: &mut Vec<(Head, super::Stream)>) {
        // The session polls after all input and output, so the connection needs no waker.
        let context = &mut Context::from_waker(Waker::noop());
        if let State::Handshake(handshake) = &mut self.state {
            self.state = match Pin::new(handshake).poll(context) {
                Poll::Ready(Ok(connection)) => State::Open(connection),
                Poll::Pending if !drains => return,
                _ => State::Closed,
            };
        }
        let State::Open(connection) = &mut self.state else { return };
        if drains {
            connection.graceful_shutdown();
        }
        while let Poll::Ready(next) = connection.poll_accept(context) {
            match next {
                Some(Ok((request, responder))) => requests.push(open(request, responder)),
                Some(Err(_)) | None => return self.state = State::Closed,
            }
        }
    }
}

fn open(request: Request<RecvStream>, responder: SendResponse<Chunk>) -> (Head, super::Stream) {
    let headers = request.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
    let head = Head::new(request.method().as_str(), path, query, headers, true);
    let stream = Stream { body: request.into_body(), responder, sender: None };
    (head, super::Stream(Version::Http2(stream)))
}

/// Encodes the server's preface and a GOAWAY whose debug data is `reason`.
pub(super) fn rejection(reason: &str) -> Vec<u8> {
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    let frame = |kind, payload: &[u8]| {
        let length = payload.len().to_be_bytes();
        [&length[length.len() - 3..], &[kind, 0, 0, 0, 0, 0], payload].concat()
    };
    let (last_stream, code) = ([0; 4], u32::from(Reason::REFUSED_STREAM).to_be_bytes());
    [frame(SETTINGS, &[]), frame(GOAWAY, &[&last_stream, &code, reason.as_bytes()].concat())]
        .concat()
}

/// One HTTP/2 stream. Its methods ignore errors of sending: they mean that the stream is reset,
/// which the call notices by itself.
pub(super) struct Stream {
    body: RecvStream,
    responder: SendResponse<Chunk>,
    /// `None` until the head of the response is sent.
    sender: Option<SendStream<Chunk>>,
}

impl Stream {
    pub(super) fn poll_body(&mut self, waker: &Waker) -> Poll<Received> {
        self.body.poll_data(&mut Context::from_waker(waker)).map(|data| match data {
            Some(Ok(data)) => {
                // The channel bounds its own buffer. Withholding the window instead would deadlock
                // a client that interleaves more large requests than the window holds.
                let _ = self.body.flow_control().release_capacity(data.len());
                Received::Data(data)
            }
            Some(Err(_)) => Received::Reset,
            None => Received::End,
        })
    }

    pub(super) fn is_reset(&mut self, waker: &Waker) -> bool {
        let context = &mut Context::from_waker(waker);
        match &mut self.sender {
            Some(sender) => sender.poll_reset(context).is_ready(),
            None => self.responder.poll_reset(context).is_ready(),
        }
    }

    fn send_head(&mut self, status: StatusCode, content_type: &'static str) {
        let response = head(status, content_type, HeaderMap::new());
        self.sender = self.responder.send_response(response, false).ok();
    }

    pub(super) fn respond(&mut self, status: StatusCode, content_type: &'static str, body: Chunk) {
        self.send_head(status, content_type);
        let _ = self.sender.as_mut().map(|sender| sender.send_data(body, true));
    }

    pub(super) fn send(&mut self, content_type: &'static str, part: Chunk) {
        if self.sender.is_none() {
            self.send_head(StatusCode::OK, content_type);
        }
        let _ = self.sender.as_mut().map(|sender| sender.send_data(part, false));
    }

    pub(super) fn abort(&mut self) {
        self.sender.iter_mut().for_each(|sender| sender.send_reset(Reason::INTERNAL_ERROR));
    }

    pub(super) fn end(&mut self, content_type: &'static str, trailers: Option<HeaderMap>) {
        let trailers = trailers.unwrap_or_default();
        let _ = match &mut self.sender {
            Some(sender) => sender.send_trailers(trailers),
            // gRPC's "Trailers-Only" response.
            None => {
                let response = head(StatusCode::OK, content_type, trailers);
                self.responder.send_response(response, true).map(drop)
            }
        };
    }
}

fn head(status: StatusCode, content_type: &'static str, mut headers: HeaderMap) -> Response<()> {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}
