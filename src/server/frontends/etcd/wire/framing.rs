//! Splits a request body into messages, and decodes them in bounded memory.
//!
//! The fuzz target `etcd` includes this file, so it depends on nothing else in the server.

use std::fmt;

use bytes::{Buf as _, Bytes, BytesMut};
use kvorum_etcd::json::{self, Json};
use kvorum_etcd::limits::Limits;
use kvorum_etcd::{Code, Error};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The length of the flag and the size before each gRPC message.
pub const GRPC_PREFIX_BYTES: usize = 5;

/// The most fields of a Txn that is decoded, for each operation that it may have. A decoded field
/// is far larger than its shortest encoding.
const FIELDS_PER_OPERATION: usize = 8;

/// A message that has both encodings.
pub trait Message: prost::Message + Json + 'static {}

impl<M: prost::Message + Json + 'static> Message for M {}

/// The encoding of a call's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Encoding {
    Grpc,
    Json,
}

/// The reason why a body is not a sequence of valid messages.
#[derive(Debug)]
pub struct Invalid(pub Code, pub String);

impl Invalid {
    fn new(code: Code, message: impl fmt::Display) -> Invalid {
        Invalid(code, message.to_string())
    }
}

impl Encoding {
    /// Returns the length of the longest message. JSON needs space for base64 and the field names.
    pub fn bytes_max(self, limits: Limits) -> usize {
        let bytes = limits.message_bytes();
        if self == Encoding::Grpc { bytes } else { bytes + bytes / 2 }
    }

    /// Decodes a message.
    pub fn decode<M: Message>(self, bytes: Bytes, limits: Limits) -> Result<M, Invalid> {
        match self {
            Encoding::Grpc => M::decode(bytes).map_err(|error| {
                Invalid(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
            }),
            Encoding::Json => json::decode(&bytes, limits)
                .map_err(|error| Invalid::new(Code::InvalidArgument, error)),
        }
    }

    /// Checks that a Txn is small enough to decode. The JSON decoder has a limit of its own.
    pub fn check_txn(self, bytes: &[u8], limits: Limits) -> Result<(), Invalid> {
        const BRANCHES: [u32; 2] = [2, 3];
        const NESTED_TXN: u32 = 4;
        let fields_max = FIELDS_PER_OPERATION * limits.txn_total_ops();
        // A field takes at least two bytes.
        if self == Encoding::Json || bytes.len() <= 2 * fields_max {
            return Ok(());
        }
        let (mut messages, mut count) = (vec![(bytes, true)], 0);
        while let Some((mut rest, is_txn)) = messages.pop() {
            // The decoder stops at the same malformed field, and reports it.
            while let Some((tag, value)) = next_field(&mut rest) {
                count += 1;
                if count > fields_max {
                    return Err(Invalid::new(Error::TooManyOps.code(), Error::TooManyOps));
                }
                if is_txn && BRANCHES.contains(&tag) || !is_txn && tag == NESTED_TXN {
                    messages.push((value, !is_txn));
                }
            }
        }
        Ok(())
    }
}

/// Consumes a protobuf field. Returns its number, and its value if that is length-delimited.
fn next_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (tag, kind) = decode_key(rest).ok()?;
    if kind != WireType::LengthDelimited {
        return skip_field(kind, tag, rest, DecodeContext::default()).ok().map(|()| (tag, &[][..]));
    }
    let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
    Some((tag, rest.split_off(..length)?))
}

/// The part of a request body that is not decoded yet.
#[derive(Debug, Default)]
pub struct Framer {
    pub bytes: BytesMut,
    /// Whether the body has no further bytes.
    pub has_ended: bool,
    /// Whether the last message that was taken is compressed.
    pub is_compressed: bool,
    json: JsonScanner,
}

impl Framer {
    /// Takes the next message if it is complete. It may have up to `bytes_max` bytes.
    pub fn take(&mut self, encoding: Encoding, bytes_max: usize) -> Result<Option<Bytes>, Invalid> {
        match encoding {
            Encoding::Grpc => self.take_grpc(bytes_max),
            Encoding::Json => self.take_json(bytes_max),
        }
    }

    fn take_grpc(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Invalid> {
        if let Some([is_compressed, length @ ..]) = self.bytes.first_chunk::<GRPC_PREFIX_BYTES>() {
            let length = u32::from_be_bytes(*length) as usize;
            self.is_compressed = *is_compressed != 0;
            if length > bytes_max {
                let text =
                    format!("grpc: received message larger than max ({length} vs. {bytes_max})");
                return Err(Invalid(Code::ResourceExhausted, text));
            }
            if self.bytes.len() >= GRPC_PREFIX_BYTES + length {
                self.bytes.advance(GRPC_PREFIX_BYTES);
                return Ok(Some(self.split(length)));
            }
        }
        match self.has_ended && !self.bytes.is_empty() {
            true => Err(Invalid::new(Code::Internal, "unexpected EOF")),
            false => Ok(None),
        }
    }

    fn take_json(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Invalid> {
        if self.json.scanned == 0 {
            self.bytes.advance(self.bytes.len() - self.bytes.trim_ascii_start().len());
        }
        let length = match self.json.find_end(&self.bytes[..self.bytes.len().min(bytes_max)]) {
            Some(length) => length,
            None if self.bytes.len() > bytes_max => {
                let text = format!(
                    "kvorum: the JSON message is longer than {bytes_max} bytes; authenticate \
                     first, or raise --etcd-request-bytes-max"
                );
                return Err(Invalid(Code::ResourceExhausted, text));
            }
            // The decoder reports the truncated message.
            None if self.has_ended && !self.bytes.is_empty() => self.bytes.len(),
            None => return Ok(None),
        };
        self.json = JsonScanner::default();
        Ok(Some(self.split(length)))
    }

    /// Removes a message. An idle stream keeps no buffer.
    fn split(&mut self, length: usize) -> Bytes {
        match length == self.bytes.len() {
            true => std::mem::take(&mut self.bytes).freeze(),
            false => self.bytes.split_to(length).freeze(),
        }
    }
}

/// Finds the end of a JSON object, looking at each byte once however the body is fragmented.
#[derive(Debug, Default)]
struct JsonScanner {
    scanned: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonScanner {
    /// Returns the length of the object. Any other first byte is a message of its own, which the
    /// decoder rejects.
    fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        for byte in bytes.get(self.scanned..)? {
            self.scanned += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                b'{' if !self.is_in_string => self.depth += 1,
                b'}' if !self.is_in_string => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if self.depth == 0 {
                return Some(self.scanned);
            }
        }
        None
    }
}
