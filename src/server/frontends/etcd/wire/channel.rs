//! The messages of one call, in gRPC's or the gateway's encoding.

use std::cell::Cell;
use std::io::Read;
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use kvorum_etcd::limits::Limits;
use kvorum_etcd::{Code, json};

use super::flow::{Buffers, Chunk, Flow};
use super::framing::{Encoding, Framer, GRPC_PREFIX_BYTES, Invalid, Message};
use super::{Received, Stream};
use crate::frontends::etcd::limits::CALL_OUTPUT_BYTES_SOFT;
use crate::frontends::etcd::status::Status;

const GRPC: &str = "application/grpc";
pub const JSON: &str = "application/json";
pub const TEXT: &str = "text/plain; charset=utf-8";

/// A call yields after it has decompressed this much.
const DECOMPRESSED_BYTES_SOFT: usize = 1 << 20;

const OUT_OF_MEMORY: Status = Status::fixed(
    Code::ResourceExhausted,
    "kvorum: the memory limit for incomplete requests is reached; try again later",
);

const UNREAD_RESPONSES: Status = Status::fixed(
    Code::ResourceExhausted,
    "kvorum: too many requests of this stream are pending; read the responses",
);

impl From<Invalid> for Status {
    fn from(Invalid(code, message): Invalid) -> Status {
        Status::new(code, message)
    }
}

/// The repeated field of a response whose items are encoded apart from the rest.
#[derive(Clone, Copy, Debug)]
pub struct List {
    /// The protobuf field number.
    pub tag: u32,
    /// The JSON field name.
    pub name: &'static str,
}

impl List {
    /// Appends an item. The encodings of consecutive items can be concatenated.
    pub fn encode(self, encoding: Encoding, item: &impl Message, out: &mut Vec<u8>) {
        match encoding {
            Encoding::Grpc => prost::encoding::message::encode(self.tag, item, out),
            Encoding::Json => {
                out.push(b',');
                json::encode(item, out);
            }
        }
    }
}

/// Receives the requests and sends the responses of one call.
pub struct Channel {
    stream: Stream,
    pub encoding: Encoding,
    limits: Limits,
    /// Whether the response is a stream of messages.
    streams: bool,
    /// The number of the call, and its waker once it has needed one.
    call: u64,
    waker: Option<Waker>,
    input: Framer,
    /// The bytes that are decompressed in this step of the call.
    decompressed_bytes: usize,
    /// Memory that the call holds besides `input`.
    held_bytes: usize,
    /// This call's part of [`Buffers::input`].
    counted_bytes: usize,
    /// Output that the stream does not have yet.
    output: Vec<u8>,
    /// The bytes of items that the current message still needs, and whether it has none yet.
    list: (usize, bool),
    has_sent: bool,
    /// The bytes of messages that are received and sent, and not counted in the metrics yet.
    traffic: (usize, usize),
    flow: Rc<Flow>,
}

impl Channel {
    /// Wraps the stream of the call with this number.
    pub fn new(
        stream: Stream,
        encoding: Encoding,
        limits: Limits,
        streams: bool,
        call: u64,
        buffers: &Rc<Buffers>,
    ) -> Channel {
        let flow =
            Flow { buffers: Rc::clone(buffers), unsent: Cell::new(0), waiter: Cell::new(None) };
        Channel {
            stream,
            encoding,
            limits,
            streams,
            call,
            waker: None,
            input: Framer::default(),
            decompressed_bytes: 0,
            held_bytes: 0,
            counted_bytes: 0,
            output: Vec::new(),
            list: (0, false),
            has_sent: false,
            traffic: (0, 0),
            flow: Rc::new(flow),
        }
    }

    fn waker(&mut self) -> Waker {
        self.waker.get_or_insert_with(|| self.flow.buffers.waker(self.call)).clone()
    }

    // Requests

    /// Buffers the input that has arrived. Further input wakes the call.
    ///
    /// # Errors
    /// The client has canceled the call, or the input exceeds a limit.
    pub fn poll_input(&mut self) -> Result<(), Status> {
        self.decompressed_bytes = 0;
        while !self.input.has_ended {
            match self.stream.poll_body(self.waker.as_ref().unwrap_or(Waker::noop())) {
                Poll::Ready(Received::Data(data)) => self.input.bytes.extend_from_slice(&data),
                Poll::Ready(Received::End) => self.input.has_ended = true,
                Poll::Ready(Received::Reset) => return Err(Status::CANCELED),
                // Most requests are complete at once, and never allocate a waker.
                Poll::Pending if self.waker.is_none() => _ = self.waker(),
                Poll::Pending => break,
            }
        }
        self.count_input();
        let Buffers { input, input_max, .. } = &*self.flow.buffers;
        if !self.input.has_ended && !self.input.bytes.is_empty() && input > input_max {
            return Err(OUT_OF_MEMORY);
        }
        Ok(())
    }

    /// Checks the input that the call has left unread.
    ///
    /// # Errors
    /// It is more than the longest message, and the beginning of another.
    pub fn check_unread(&self) -> Result<(), Status> {
        let is_excessive = self.input.bytes.len() > 2 * self.encoding.bytes_max(self.limits);
        if is_excessive { Err(UNREAD_RESPONSES) } else { Ok(()) }
    }

    /// Whether the client has canceled the call. If not, a cancellation wakes the call.
    pub fn is_canceled(&mut self) -> bool {
        let waker = self.waker();
        self.stream.is_reset(&waker)
    }

    /// Takes the next request if it is complete. It may have up to `bytes_max` bytes.
    pub fn receive(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        if self.decompressed_bytes > DECOMPRESSED_BYTES_SOFT {
            self.waker().wake();
            return Ok(None);
        }
        let bytes_max = bytes_max.min(self.encoding.bytes_max(self.limits));
        let message = self.input.take(self.encoding, bytes_max)?;
        self.count_input();
        self.traffic.0 += message.as_ref().map_or(0, Bytes::len);
        match message {
            Some(message) if self.input.is_compressed => {
                let message = decompress(&message, bytes_max)?;
                self.decompressed_bytes += message.len();
                Ok(Some(message))
            }
            message => Ok(message),
        }
    }

    /// Returns the bytes of the messages that were received and sent since the last call.
    pub fn take_traffic(&mut self) -> (usize, usize) {
        std::mem::take(&mut self.traffic)
    }

    /// Whether all requests are received.
    pub fn has_ended(&self) -> bool {
        self.input.has_ended && self.input.bytes.is_empty()
    }

    /// Counts `bytes` that the call holds toward the memory limits, in place of the last value.
    /// Returns the total of the connection.
    pub fn hold(&mut self, bytes: usize) -> usize {
        self.held_bytes = bytes;
        self.count_input();
        self.flow.buffers.input.get()
    }

    fn count_input(&mut self) {
        let bytes = self.input.bytes.len() + self.held_bytes;
        let before = std::mem::replace(&mut self.counted_bytes, bytes);
        self.flow.buffers.input.update(|input| input + bytes - before);
    }

    // Responses

    /// Whether the call must wait for the client to read. If so, it is woken afterwards.
    pub fn is_full(&mut self) -> bool {
        if self.flow.unsent.get() + self.output.len() < CALL_OUTPUT_BYTES_SOFT {
            return false;
        }
        self.flush();
        let waker = self.waker();
        self.flow.waiter.set(Some(waker));
        true
    }

    /// Sends a response.
    pub fn send(&mut self, message: &impl Message) {
        self.begin(message, None);
    }

    /// Begins a response that consists of `head` and of `bytes` of items, which the caller must
    /// then [send](Channel::send_items). `head` has a header.
    pub fn begin_list(&mut self, head: &impl Message, list: List, bytes: usize) {
        self.begin(head, (bytes > 0).then_some((list, bytes)));
    }

    fn begin(&mut self, message: &impl Message, items: Option<(List, usize)>) {
        assert_eq!(self.list.0, 0, "the previous response is complete");
        self.list = (items.map_or(0, |(_, bytes)| bytes), true);
        match self.encoding {
            Encoding::Grpc => message.encode_raw(self.begin_grpc(message.encoded_len())),
            Encoding::Json => self.begin_json(&|out| json::encode(message, out), items),
        }
    }

    /// Appends the prefix of a message whose head has `length` bytes.
    fn begin_grpc(&mut self, length: usize) -> &mut Vec<u8> {
        let total = u32::try_from(length + self.list.0).expect("a response is below 4 GiB");
        self.traffic.1 += total as usize;
        self.output.reserve(GRPC_PREFIX_BYTES + length);
        self.output.push(0);
        self.output.extend_from_slice(&total.to_be_bytes());
        &mut self.output
    }

    fn begin_json(&mut self, encode: &dyn Fn(&mut Vec<u8>), items: Option<(List, usize)>) {
        if self.streams {
            self.output.extend_from_slice(b"{\"result\":");
        }
        encode(&mut self.output);
        let Some((list, _)) = items else { return self.end_json() };
        self.output.pop();
        self.output.extend_from_slice(format!(",\"{}\":[", list.name).as_bytes());
    }

    /// Continues the current response with items from [`List::encode`].
    pub fn send_items(&mut self, items: &Bytes) {
        if items.is_empty() {
            return;
        }
        self.list.0 = self.list.0.checked_sub(items.len()).expect("the items were measured");
        let is_json = self.encoding == Encoding::Json;
        // The first item of a JSON list has no comma before it.
        let start = usize::from(std::mem::take(&mut self.list.1) && is_json);
        if is_json || items.len() < CALL_OUTPUT_BYTES_SOFT / 16 {
            self.output.extend_from_slice(&items[start..]);
        } else {
            self.flush();
            self.send_chunk(items.clone());
        }
        if is_json && self.list.0 == 0 {
            self.output.extend_from_slice(b"]}");
            self.end_json();
        }
    }

    fn end_json(&mut self) {
        if self.streams {
            self.output.extend_from_slice(b"}\n");
            // Some clients parse each HTTP chunk as one message.
            self.flush();
        }
    }

    /// Passes the output to the stream.
    pub fn flush(&mut self) {
        if !self.output.is_empty() {
            let output = std::mem::take(&mut self.output);
            self.send_chunk(output.into());
        }
    }

    fn send_chunk(&mut self, bytes: Bytes) {
        let content_type = if self.encoding == Encoding::Grpc { GRPC } else { JSON };
        self.stream.send(content_type, Chunk::new(bytes, &self.flow));
        self.has_sent = true;
    }

    /// Sends a complete response that is not a message.
    pub fn respond(&mut self, status: StatusCode, content_type: &'static str, body: Bytes) {
        self.stream.respond(status, content_type, Chunk::new(body, &self.flow));
    }

    /// Ends the response.
    pub fn finish(&mut self, result: &Result<(), Status>) {
        if self.encoding == Encoding::Grpc {
            self.flush();
            return self.stream.end(GRPC, Some(trailers(result)));
        }
        if result.is_err() && self.has_sent && self.list.0 > 0 {
            // An error cannot be appended to a part of a JSON message.
            return self.stream.abort();
        }
        let mut status = StatusCode::OK;
        if let Err(Status { code, message }) = result {
            let (code, out) = (*code as u32, &mut self.output);
            out.clear();
            if self.has_sent {
                json::encode_stream_error(code, message, out);
            } else {
                json::encode_error(code, message, out);
                status = StatusCode::from_u16(json::http_status(code).0).expect("it is a status");
            }
        }
        if self.has_sent {
            self.flush();
            return self.stream.end(JSON, None);
        }
        let body = std::mem::take(&mut self.output);
        self.respond(status, JSON, body.into());
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.flow.buffers.input.update(|input| input - self.counted_bytes);
    }
}

/// Decompresses a message of at most `bytes_max` bytes. Its first bytes show the format.
fn decompress(message: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let decoder: Box<dyn Read + '_> = match message {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(message)),
        [method, ..] if method & 0x0f == 8 => Box::new(ZlibDecoder::new(message)),
        _ => {
            let message = "kvorum does not implement this compression; use gzip or deflate";
            return Err(Status::fixed(Code::Unimplemented, message));
        }
    };
    let mut plain = Vec::new();
    if let Err(error) = decoder.take(bytes_max as u64 + 1).read_to_end(&mut plain) {
        let message = format!("grpc: failed to decompress the received message: {error}");
        return Err(Status::new(Code::Internal, message));
    }
    if plain.len() > bytes_max {
        let message =
            format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    Ok(plain.into())
}

fn trailers(result: &Result<(), Status>) -> HeaderMap {
    const STATUS: HeaderName = HeaderName::from_static("grpc-status");
    const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
    let mut trailers = HeaderMap::new();
    let Err(Status { code, message }) = result else {
        trailers.insert(STATUS, HeaderValue::from_static("0"));
        return trailers;
    };
    let escape = |byte| match byte {
        b' '..=b'~' if byte != b'%' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    let message: String = message.bytes().map(escape).collect();
    trailers.insert(STATUS, HeaderValue::from(*code as u16));
    trailers.insert(MESSAGE, message.try_into().expect("it is printable ASCII"));
    trailers
}
