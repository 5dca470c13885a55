//! A minimal gRPC client for etcd's Put, Range and Watch.
//!
//! gRPC over HTTP/2: <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

use std::fmt;
use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use http::{HeaderMap, Request, StatusCode};
use prost::Message;
use tokio::net::TcpStream;

use crate::messages::{PutRequest, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest};

/// The flow control window of a stream and of a connection. The Go client grows its own to this.
const WINDOW_BYTES: u32 = 16 << 20;

const PREFIX_BYTES: usize = 5;

/// Why a call has no answer.
#[derive(Debug)]
pub enum CallError {
    /// The connection, or HTTP/2 on it.
    Http(h2::Error),
    /// The response is not gRPC.
    Status(StatusCode),
    /// etcd's error: `grpc-status` and `grpc-message`.
    Refused(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Http(error) => error.fmt(f),
            CallError::Status(status) => write!(f, "HTTP status {status}"),
            CallError::Refused(words) => f.write_str(words),
        }
    }
}

impl std::error::Error for CallError {}

impl From<h2::Error> for CallError {
    fn from(error: h2::Error) -> CallError {
        CallError::Http(error)
    }
}

/// One HTTP/2 connection; clones share it.
#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Bytes>,
    authority: String,
}

impl Connection {
    /// Connects. A task drives the connection until it ends.
    pub async fn open(endpoint: SocketAddr) -> Result<Connection, Box<dyn std::error::Error>> {
        let stream = TcpStream::connect(endpoint).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(stream)
            .await?;
        // An error shows in every call too.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Connection { sender, authority: endpoint.to_string() })
    }

    /// Stores a value.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<(), CallError> {
        let request = PutRequest { key: key.to_vec(), value: value.to_vec() };
        self.start("/etcdserverpb.KV/Put", &request).await?.only().await.map(drop)
    }

    /// Reads a value, linearizably.
    pub async fn get(&self, key: &[u8]) -> Result<(), CallError> {
        self.range(&RangeRequest { key: key.to_vec(), ..RangeRequest::default() }).await.map(drop)
    }

    /// Reads a range of keys.
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, CallError> {
        let response = self.start("/etcdserverpb.KV/Range", request).await?.only().await?;
        RangeResponse::decode(response).map_err(|error| CallError::Refused(error.to_string()))
    }

    /// Watches a key on a stream of its own. The first response confirms the watch.
    pub async fn watch(&self, key: &[u8]) -> Result<Responses, CallError> {
        let request = WatchRequest { create: Some(WatchCreateRequest { key: key.to_vec() }) };
        self.start("/etcdserverpb.Watch/Watch", &request).await
    }

    /// Starts a call with one request.
    async fn start(&self, path: &str, message: &impl Message) -> Result<Responses, CallError> {
        let request = Request::post(format!("http://{}{path}", self.authority))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("the parts are constants and an address");
        let mut sender = self.sender.clone().ready().await?;
        let (response, mut body) = sender.send_request(request, false)?;
        body.send_data(frame(message), true)?;
        let (head, body) = response.await?.into_parts();
        if head.status != StatusCode::OK {
            return Err(CallError::Status(head.status));
        }
        Ok(Responses { headers: head.headers, body, received: BytesMut::new() })
    }
}

/// The messages that a call receives.
pub struct Responses {
    headers: HeaderMap,
    body: RecvStream,
    received: BytesMut,
}

impl Responses {
    /// Returns the next message, or `None` if the call has succeeded.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            if let Some(&[_, a, b, c, d]) = self.received.first_chunk() {
                let end = PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize;
                if self.received.len() >= end {
                    return Ok(Some(self.received.split_to(end).freeze().slice(PREFIX_BYTES..)));
                }
                self.received.reserve(end - self.received.len());
            }
            let Some(data) = self.body.data().await.transpose()? else {
                // A call without a message has its status in the headers.
                let trailers = self.body.trailers().await?;
                return status(trailers.as_ref().unwrap_or(&self.headers)).map(|()| None);
            };
            self.body.flow_control().release_capacity(data.len())?;
            self.received.extend_from_slice(&data);
        }
    }

    /// Returns the message of a unary call, once the call has succeeded.
    async fn only(mut self) -> Result<Bytes, CallError> {
        let message = self.next().await?;
        self.next().await?;
        Ok(message.unwrap_or_default())
    }
}

fn status(headers: &HeaderMap) -> Result<(), CallError> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("missing");
    match text("grpc-status") {
        "0" => Ok(()),
        code => Err(CallError::Refused(format!("grpc-status {code}: {}", text("grpc-message")))),
    }
}

/// Encodes a message after its prefix: a zero byte for "not compressed", and the length.
fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(length).expect("keys and values are short"));
    message.encode(&mut bytes).expect("the buffer grows");
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_framed_and_its_fields_are_numbered() {
        let request = PutRequest { key: b"k".to_vec(), value: b"vw".to_vec() };
        assert_eq!(frame(&request)[..], *b"\x00\x00\x00\x00\x07\x0a\x01k\x12\x02vw");
    }
}
