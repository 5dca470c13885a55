//! Responses and their encoding.

use bytes::Bytes;
use http::StatusCode;
use kvorum_state::consul::{INVALID, NOT_FOUND, TOO_LARGE};
use serde::Serialize;

/// The error is the response to send instead.
pub(crate) type Checked<T = Response> = Result<T, Response>;

/// Returns a value that serializes as a JSON object with these fields.
macro_rules! object {
    ($($name:ident: $value:expr),* $(,)?) => {{
        #[derive(serde::Serialize)]
        #[allow(non_snake_case, clippy::upper_case_acronyms)]
        struct Object<$($name),*> { $($name: $name),* }
        Object { $($name: $value),* }
    }};
}
pub(crate) use object;

/// A response that is not encoded yet.
#[derive(Clone, Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// `X-Consul-Index`.
    pub index: Option<u64>,
    /// `X-Consul-KnownLeader`, which is sent with the index.
    pub has_leader: bool,
    /// `X-Consul-LastContact`, which is sent with the index: the age of a stale result.
    pub age_ms: u64,
    /// A further header line.
    pub(crate) header: Option<Box<str>>,
    /// A short body. A long one is in `pieces`, which the clones of a response share.
    body: Vec<u8>,
    pieces: Vec<Bytes>,
    is_json: bool,
}

impl Response {
    /// Creates a response in plain text.
    pub fn text(status: u16, body: impl Into<Vec<u8>>) -> Response {
        Response {
            status,
            index: None,
            has_leader: false,
            age_ms: 0,
            header: None,
            body: body.into(),
            pieces: Vec::new(),
            is_json: false,
        }
    }

    /// Creates the response to an unauthorized request.
    #[must_use]
    pub fn denied(cause: &str) -> Response {
        Response::text(403, format!("Permission denied: {cause}"))
    }

    pub(crate) fn invalid(cause: impl Into<Vec<u8>>) -> Response {
        Response::text(400, cause)
    }

    pub(crate) fn json(value: impl Serialize) -> Response {
        Response { is_json: true, ..Response::text(200, to_json(value)) }
    }

    /// Converts the text of an error reply.
    pub(crate) fn of_error(error: impl AsRef<str>) -> Response {
        match error.as_ref().split_once(' ').unwrap_or_default() {
            (INVALID, cause) => Response::invalid(cause),
            (NOT_FOUND, cause) => Response::text(404, cause),
            (TOO_LARGE, cause) => Response::text(413, cause),
            ("NOPERM", cause) => Response::denied(cause),
            (_, cause) => Response::text(500, cause),
        }
    }

    /// Sets the index.
    #[must_use]
    pub fn with_index(self, index: u64) -> Response {
        Response { index: Some(index), ..self }
    }

    /// Returns the length of the body.
    #[must_use]
    pub fn body_len(&self) -> usize {
        match &self.pieces[..] {
            [] => self.body.len(),
            [full @ .., last] => full.len() * Sequence::PIECE_BYTES + last.len(),
        }
    }

    /// Returns a copy of the body.
    #[must_use]
    pub fn body(&self) -> Vec<u8> {
        if self.pieces.is_empty() { self.body.clone() } else { self.pieces.concat() }
    }

    /// Indents a JSON body of a size that a person could read.
    pub fn indent(&mut self) {
        if self.is_json
            && self.body_len() <= 1 << 20
            && let Ok(value) = serde_json::from_slice::<serde_json::Value>(&self.body())
        {
            self.body = format!("{value:#}\n").into();
            self.pieces.clear();
        }
    }

    /// Appends the response, except for the pieces of a long body, which it returns. Without
    /// `keeps_alive`, it announces that the connection closes.
    pub fn encode(self, keeps_alive: bool, out: &mut Vec<u8>) -> Vec<Bytes> {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut digits = itoa::Buffer::new();
        let mut put =
            |parts: &[&str]| parts.iter().for_each(|it| out.extend_from_slice(it.as_bytes()));
        put(&["HTTP/1.1 ", status.as_str(), " ", status.canonical_reason().unwrap_or_default()]);
        put(&[
            "\r\nContent-Type: ",
            if self.is_json { "application/json" } else { "text/plain; charset=utf-8" },
        ]);
        // A browser must not run a raw value as a script.
        put(&[
            "\r\nX-Content-Type-Options: nosniff\r\nContent-Length: ",
            digits.format(self.body_len()),
        ]);
        if let Some(index) = self.index {
            put(&["\r\nX-Consul-Index: ", digits.format(index)]);
            put(&["\r\nX-Consul-LastContact: ", digits.format(self.age_ms)]);
            put(&["\r\nX-Consul-KnownLeader: ", if self.has_leader { "true" } else { "false" }]);
        }
        self.header.iter().for_each(|line| put(&["\r\n", line]));
        put(&["\r\nConnection: ", if keeps_alive { "keep-alive" } else { "close" }, "\r\n\r\n"]);
        out.extend_from_slice(&self.body);
        self.pieces
    }
}

pub(crate) fn to_json(value: impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&value).expect("all maps have string keys")
}

/// Builds a JSON body of bounded size from the elements of an array or an object.
pub(crate) struct Sequence {
    pieces: Vec<Bytes>,
    /// The bytes after the full pieces.
    rest: Vec<u8>,
    has_elements: bool,
}

impl Sequence {
    /// Values grow by a third in base64.
    const BYTES_MAX: usize = 2 * kvorum_protocol::limits::REPLY_BYTES_MAX;

    /// A body grows in pieces of this size, each of which is freed once it is sent.
    const PIECE_BYTES: usize = 128 << 10;

    pub fn new(start: impl Into<Vec<u8>>) -> Sequence {
        Sequence { pieces: Vec::new(), rest: start.into(), has_elements: false }
    }

    pub fn check_size(bytes: usize) -> Checked<()> {
        if bytes <= Sequence::BYTES_MAX {
            return Ok(());
        }
        let limit = Sequence::BYTES_MAX >> 20;
        Err(Response::text(413, format!("the response exceeds {limit} MiB; narrow the query")))
    }

    pub fn push(&mut self, json: &[u8]) -> Checked<()> {
        self.rest.extend(std::mem::replace(&mut self.has_elements, true).then_some(b','));
        self.rest.extend_from_slice(json);
        let (full, _) = self.rest.as_chunks::<{ Sequence::PIECE_BYTES }>();
        self.pieces.extend(full.iter().map(|piece| Bytes::copy_from_slice(piece)));
        self.rest.drain(..full.len() * Sequence::PIECE_BYTES);
        Sequence::check_size(self.pieces.len() * Sequence::PIECE_BYTES + self.rest.len())
    }

    pub fn finish(self, end: &str) -> Response {
        let Sequence { mut pieces, mut rest, .. } = self;
        rest.extend_from_slice(end.as_bytes());
        if !pieces.is_empty() {
            pieces.push(Bytes::copy_from_slice(&std::mem::take(&mut rest)));
        }
        Response { is_json: true, pieces, ..Response::text(200, rest) }
    }
}
