//! Keys and values in JSON, which has no type for arbitrary bytes.

use std::ops::Deref;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvorum_protocol::limits::KEY_BYTES_MAX;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::reply::Reply;

/// Bytes that a request has in base64.
#[derive(Default, Deserialize)]
#[serde(try_from = "String")]
pub struct Bytes(pub Vec<u8>);

impl TryFrom<String> for Bytes {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Bytes, Self::Error> {
        BASE64_STANDARD.decode(text).map(Bytes)
    }
}

impl Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// A key or a prefix, within the length limit of keys.
#[derive(Default, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct Key(pub Bytes);

impl TryFrom<Bytes> for Key {
    type Error = String;

    fn try_from(bytes: Bytes) -> Result<Key, String> {
        match bytes.len() <= KEY_BYTES_MAX {
            true => Ok(Key(bytes)),
            false => Err(format!("a key has at most {KEY_BYTES_MAX} bytes")),
        }
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// Encodes bytes for a response.
pub fn encode(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// Encodes a string that may have been cut, with its whole length.
pub fn encode_start(reply: &Reply) -> Value {
    let length = if let Reply::String(_, length) = reply { *length } else { 0 };
    json!({ "bytes": encode(reply.bytes()), "length": length })
}
