//! The bodies of the JSON gateway.
//!
//! Bytes are base64, 64-bit integers are strings, and enum values are names. Output omits zero
//! values. Input may also have numbers for integers and enum values, either spelling of a field
//! name, `null` for a zero value, and unknown fields.

mod fields;
#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Deserializer, Value, json};

use crate::limits::Limits;

pub(crate) use fields::{Enumeration, bytes, bytes_list, integer, is_default, list, one_of};

/// A message that has a JSON form.
pub trait Json: Serialize + DeserializeOwned + Default {}

impl<M: Serialize + DeserializeOwned + Default> Json for M {}

/// The reason that a body is not a valid request.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

/// An error may quote the input, so its text is cut to this length.
const ERROR_CHARACTERS_MAX: usize = 200;

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Error {
        Error(error.to_string().chars().take(ERROR_CHARACTERS_MAX).collect())
    }
}

/// Decodes the body of a unary call. An empty body is the default message.
///
/// # Errors
/// The body does not begin with a valid message.
pub fn decode<M: Json>(body: &[u8], limits: Limits) -> Result<M, Error> {
    match decode_next(body, limits)? {
        Some((message, _)) => Ok(message),
        None if body.trim_ascii().is_empty() => Ok(M::default()),
        None => Err(Error("unexpected EOF".into())),
    }
}

/// Decodes the first message of a stream, and returns it with its length. Returns `None` while the
/// message is incomplete.
///
/// # Errors
/// The bytes do not begin with a valid message.
pub fn decode_next<M: Json>(bytes: &[u8], limits: Limits) -> Result<Option<(M, usize)>, Error> {
    let Some((object, length)) = next_object(bytes, limits)? else { return Ok(None) };
    Ok(Some((M::deserialize(object)?, length)))
}

/// Like [`decode_next`], for an object without its null fields.
fn next_object(bytes: &[u8], limits: Limits) -> Result<Option<(Value, usize)>, Error> {
    // This bounds the memory of the parsed form. A flat transaction has up to 40 values for each
    // operation of its longest branch.
    let values_max = (48 * limits.txn_ops).max(16_384);
    // Every value but the first follows one of these bytes. Base64 has none of them.
    let mut separators = (0..).zip(bytes).filter(|(_, byte)| matches!(byte, b'{' | b'[' | b','));
    let excess = separators.nth(values_max).map(|(offset, _)| offset);
    let mut values = Deserializer::from_slice(&bytes[..excess.unwrap_or(bytes.len())]).into_iter();
    let mut value: Value = match values.next() {
        Some(Ok(value)) => value,
        Some(Err(error)) if !error.is_eof() => return Err(error.into()),
        _ if excess.is_none() => return Ok(None),
        _ => return Err(Error(format!("the request has more than {values_max} JSON values"))),
    };
    if !value.is_object() {
        return Err(Error("the request is not a JSON object".into()));
    }
    remove_nulls(&mut value);
    Ok(Some((value, values.byte_offset())))
}

/// The parser limits the depth of this recursion.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(remove_nulls),
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}

/// Appends a message.
pub fn encode(message: &impl Serialize, body: &mut Vec<u8>) {
    serde_json::to_writer(body, message).expect("a vector accepts all bytes, and keys are strings");
}

/// Appends the error of a unary call. Clients written for etcd 3.5 or earlier read `error`.
pub fn encode_error(code: u32, message: &str, body: &mut Vec<u8>) {
    encode(&json!({ "error": message, "code": code, "message": message }), body);
}

/// Appends the line that ends a failed stream. Clients written for etcd 3.5 or earlier read
/// `grpc_code` and `http_code`.
pub fn encode_stream_error(code: u32, message: &str, body: &mut Vec<u8>) {
    let (http_code, http_status) = http_status(code);
    let error = json!({
        "code": code,
        "grpc_code": code,
        "http_code": http_code,
        "http_status": http_status,
        "message": message,
    });
    encode(&json!({ "error": error }), body);
    body.push(b'\n');
}

/// Returns the HTTP status and its reason phrase for a gRPC status code.
#[must_use]
pub fn http_status(code: u32) -> (u16, &'static str) {
    match code {
        0 => (200, "OK"),
        1 => (499, "Client Closed Request"),
        3 | 9 | 11 => (400, "Bad Request"),
        4 => (504, "Gateway Timeout"),
        5 => (404, "Not Found"),
        7 => (403, "Forbidden"),
        8 => (429, "Too Many Requests"),
        12 => (501, "Not Implemented"),
        14 => (503, "Service Unavailable"),
        16 => (401, "Unauthorized"),
        _ => (500, "Internal Server Error"),
    }
}
