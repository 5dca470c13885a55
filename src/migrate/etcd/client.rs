//! A blocking gRPC client.
//!
//! A call is an HTTP/2 stream. Each message has a prefix of five bytes: a compression flag and the
//! length. The status arrives in the trailers, or in the headers if there is no message.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, StatusCode};
use kvorum_etcd::messages::{AuthenticateRequest, AuthenticateResponse};
use kvorum_tls::{ClientConfig, ClientFiles, Session};
use percent_encoding::percent_decode;
use prost::Message;

use super::transport::Transport;

/// The longest message that a new client accepts.
pub(super) const RESPONSE_BYTES_DEFAULT: usize = 64 << 20;

const PREFIX_BYTES: usize = 5;

/// The settings of a [`Client`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The CA and the client certificate. With `None`, the connection is plaintext.
    pub tls: Option<ClientFiles>,
    /// The name to expect in the server's certificate, if it is not the host of the address.
    pub server_name: Option<String>,
    /// The longest wait for the connection, or for one message.
    pub timeout: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options { tls: None, server_name: None, timeout: Duration::from_secs(60) }
    }
}

/// The reason that a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server ended the call with a status other than OK.
    #[error("{}", .message.replace(char::is_control, " "))]
    Status {
        /// The gRPC status code.
        code: u32,
        /// The server's text.
        message: String,
    },
    /// The connection failed, or the server does not follow the protocol.
    #[error("{0}")]
    Transport(io::Error),
    /// A message is longer than the client accepts.
    #[error("a response exceeds the client's size limit")]
    TooLarge,
    /// Nothing arrived within [`Options::timeout`].
    #[error("no response within the timeout")]
    TimedOut,
}

impl Error {
    /// Returns the code and the text, if the server sent a status.
    pub fn status(&self) -> Option<(u32, &str)> {
        match self {
            Error::Status { code, message } => Some((*code, message)),
            _ => None,
        }
    }

    /// Returns whether the server sent this error.
    pub fn is(&self, error: kvorum_etcd::Error) -> bool {
        self.status().is_some_and(|(_, message)| message == error.message())
    }

    fn protocol(reason: impl fmt::Display) -> Error {
        Error::Transport(io::Error::new(io::ErrorKind::InvalidData, reason.to_string()))
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Transport(error)
    }
}

impl From<h2::Error> for Error {
    fn from(error: h2::Error) -> Error {
        Error::Transport(io::Error::other(error))
    }
}

/// The connection, as shared by a client and its calls.
#[derive(Clone)]
struct Shared {
    transport: Arc<Mutex<Transport>>,
    timeout: Duration,
}

impl Shared {
    fn wait<T>(&self, target: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Result<T, Error> {
        let mut transport = self.transport.lock().unwrap_or_else(PoisonError::into_inner);
        transport.wait(Instant::now() + self.timeout, target)
    }

    /// Sends the queued frames, as far as the socket accepts them.
    fn flush(&self) {
        let _ = self.wait(|_| Poll::Ready(()));
    }
}

/// One connection to a gRPC server. Its calls may overlap, but a thread that waits for a message
/// blocks the other threads that use the connection.
pub struct Client {
    shared: Shared,
    requests: SendRequest<Bytes>,
    /// The scheme and the authority.
    origin: String,
    metadata: HeaderMap,
    /// The longest message that later calls accept.
    pub(super) response_bytes_max: usize,
}

impl Client {
    /// Connects to `HOST:PORT`. A failed TLS handshake is reported by the first call.
    ///
    /// # Errors
    /// The TLS files are invalid, or the server cannot be reached.
    pub fn connect(address: &str, options: &Options) -> Result<Client, Error> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = options.server_name.as_deref().unwrap_or(host);
        let tls = options.tls.as_ref().map(|files| tls_session(files, name)).transpose()?;
        let origin = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let timeout = options.timeout;
        let (transport, requests) = Transport::open(address, tls, Instant::now() + timeout)?;
        let shared = Shared { transport: Arc::new(Mutex::new(transport)), timeout };
        let (metadata, response_bytes_max) = (HeaderMap::new(), RESPONSE_BYTES_DEFAULT);
        Ok(Client { shared, requests, origin, metadata, response_bytes_max })
    }

    /// Adds metadata to all later calls.
    ///
    /// # Errors
    /// The value has characters that a header cannot have.
    pub fn set_metadata(&mut self, name: &'static str, value: &str) -> Result<(), Error> {
        self.metadata.insert(name, HeaderValue::from_str(value).map_err(Error::protocol)?);
        Ok(())
    }

    /// Requests a token from etcd's Auth service, uses it for all later calls, and returns it.
    ///
    /// # Errors
    /// The call failed.
    pub fn authenticate(&mut self, name: &str, password: &str) -> Result<String, Error> {
        self.metadata.remove("token");
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        let AuthenticateResponse { token, .. } =
            self.call("/etcdserverpb.Auth/Authenticate", &request)?;
        self.set_metadata("token", &token)?;
        Ok(token)
    }

    /// Makes a unary call. The path has the form `/etcdserverpb.KV/Range`.
    ///
    /// # Errors
    /// The call failed.
    pub fn call<Request: Message, Response: Message + Default>(
        &self,
        path: &str,
        request: &Request,
    ) -> Result<Response, Error> {
        let mut call = self.start::<Request, Response>(path)?;
        call.queue(frame(request)?, true);
        match (call.receive()?, call.receive()?) {
            (Some(response), None) => Ok(response),
            _ => Err(Error::protocol("the server did not send exactly one response")),
        }
    }

    /// Starts a streaming call. Dropping it cancels the call.
    ///
    /// # Errors
    /// The connection has failed.
    pub fn open<Request: Message, Response: Message + Default>(
        &self,
        path: &str,
    ) -> Result<Call<Request, Response>, Error> {
        self.start(path).inspect(|_| self.shared.flush())
    }

    fn start<Request, Response>(&self, path: &str) -> Result<Call<Request, Response>, Error> {
        let mut head = http::Request::post(format!("{}{path}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .map_err(Error::protocol)?;
        head.headers_mut().extend(self.metadata.clone());
        let (response, outgoing) = self.requests.clone().send_request(head, false)?;
        Ok(Call {
            outgoing,
            incoming: Incoming::Headers(response),
            received: BytesMut::new(),
            response_bytes_max: self.response_bytes_max,
            flusher: Flusher(self.shared.clone()),
            messages: PhantomData,
        })
    }
}

fn tls_session(files: &ClientFiles, name: &str) -> io::Result<Session> {
    let config = files.load().map_err(|error| io::Error::other(error.to_string()))?;
    let mut config = ClientConfig::clone(&config);
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Session::client(&Arc::new(config), name)?)
}

/// A call in progress.
pub struct Call<Request, Response> {
    outgoing: SendStream<Bytes>,
    incoming: Incoming,
    /// Bytes of messages that were not returned yet.
    received: BytesMut,
    response_bytes_max: usize,
    /// Declared after the stream's handles, because dropping those queues the cancellation.
    flusher: Flusher,
    messages: PhantomData<fn(Request) -> Response>,
}

/// Sends the queued frames when it is dropped.
struct Flusher(Shared);

impl Drop for Flusher {
    fn drop(&mut self) {
        self.0.flush();
    }
}

/// The part of the response that a call expects next.
enum Incoming {
    Headers(ResponseFuture),
    Body(RecvStream),
    Ended,
}

impl<Request: Message, Response: Message + Default> Call<Request, Response> {
    /// Queues a message, and sends as much as flow control allows. If the call has ended,
    /// [`receive`](Call::receive) returns the reason.
    ///
    /// # Errors
    /// The message is too long for gRPC.
    pub fn send(&mut self, request: &Request) -> Result<(), Error> {
        self.queue(frame(request)?, false);
        self.flusher.0.flush();
        Ok(())
    }

    /// Ends the stream of requests. Responses continue to arrive.
    pub fn close_send(&mut self) {
        self.queue(Bytes::new(), true);
        self.flusher.0.flush();
    }

    fn queue(&mut self, bytes: Bytes, is_last: bool) {
        // A server may end a call before it has read the request. Its status is the better error.
        let _ = self.outgoing.send_data(bytes, is_last);
    }

    /// Waits for the next message. Returns `None` if the call has ended with the status OK.
    ///
    /// # Errors
    /// The call failed. After [`Error::TimedOut`], it can still be used.
    pub fn receive(&mut self) -> Result<Option<Response>, Error> {
        loop {
            if let Some(message) = unframe(&mut self.received, self.response_bytes_max)? {
                return Response::decode(message).map(Some).map_err(Error::protocol);
            }
            let shared = &self.flusher.0;
            let status = match &mut self.incoming {
                Incoming::Headers(response) => {
                    let response = shared.wait(|context| Pin::new(&mut *response).poll(context))?;
                    self.incoming = Incoming::Ended;
                    let (head, body) = response?.into_parts();
                    if head.status != StatusCode::OK {
                        return Err(Error::protocol(format!("HTTP status {}", head.status)));
                    }
                    if !head.headers.contains_key("grpc-status") {
                        self.incoming = Incoming::Body(body);
                        continue;
                    }
                    head.headers
                }
                Incoming::Body(body) => {
                    if let Some(data) = shared.wait(|context| body.poll_data(context))? {
                        let data = data?;
                        body.flow_control().release_capacity(data.len())?;
                        self.received.extend_from_slice(&data);
                        continue;
                    }
                    shared.wait(|context| body.poll_trailers(context))??.unwrap_or_default()
                }
                Incoming::Ended if self.received.is_empty() => return Ok(None),
                Incoming::Ended => return Err(Error::protocol("the last message is incomplete")),
            };
            self.incoming = Incoming::Ended;
            check_status(&status)?;
        }
    }
}

fn frame(message: &impl Message) -> Result<Bytes, Error> {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(length).map_err(Error::protocol)?);
    message.encode(&mut bytes).map_err(Error::protocol)?;
    Ok(bytes.freeze())
}

/// Removes the first message from `received`, if it is complete.
fn unframe(received: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, Error> {
    let Some(&[is_compressed, a, b, c, d]) = received.first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if is_compressed != 0 {
        return Err(Error::protocol("the server sent a compressed message"));
    }
    if length > bytes_max {
        return Err(Error::TooLarge);
    }
    if received.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    received.advance(PREFIX_BYTES);
    Ok(Some(received.split_to(length).freeze()))
}

fn check_status(headers: &HeaderMap) -> Result<(), Error> {
    let code = headers.get("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
    match code.ok_or_else(|| Error::protocol("the response has no gRPC status"))? {
        0 => Ok(()),
        code => {
            let message = headers.get("grpc-message").map_or(&[][..], HeaderValue::as_bytes);
            Err(Error::Status { code, message: percent_decode(message).decode_utf8_lossy().into() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_returned_once_it_is_complete() {
        let mut received = BytesMut::from(&b"\0\0\0\0\x02a"[..]);
        assert_eq!(unframe(&mut received, 2).unwrap(), None);
        received.extend_from_slice(b"b\0");
        assert_eq!(unframe(&mut received, 2).unwrap().unwrap(), "ab");
        assert_eq!(received, "\0");
    }

    #[test]
    fn an_oversized_message_is_refused_by_its_prefix() {
        let mut received = BytesMut::from(&b"\0\xff\xff\xff\xff"[..]);
        std::assert_matches!(unframe(&mut received, RESPONSE_BYTES_DEFAULT), Err(Error::TooLarge));
    }
}
