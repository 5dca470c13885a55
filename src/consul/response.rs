//! Responses and their encoding.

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
    /// `X-Consul-Index`, and whether the member knows a leader.
    pub index: Option<(u64, bool)>,
    /// The body.
    pub body: Vec<u8>,
    is_json: bool,
}

impl Response {
    /// Creates a response in plain text.
    pub fn text(status: u16, body: impl Into<Vec<u8>>) -> Response {
        Response { status, index: None, body: body.into(), is_json: false }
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
        let mut body = Vec::new();
        put_json(&mut body, value);
        Response { is_json: true, ..Response::text(200, body) }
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

    /// Indents a JSON body of a size that a person could read.
    pub fn indent(&mut self) {
        if self.is_json
            && self.body.len() <= 1 << 20
            && let Ok(value) = serde_json::from_slice::<serde_json::Value>(&self.body)
        {
            self.body = format!("{value:#}\n").into();
        }
    }

    /// Appends the response. Without `keeps_alive`, it announces that the connection closes.
    pub fn encode(&self, keeps_alive: bool, out: &mut Vec<u8>) {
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
            digits.format(self.body.len()),
        ]);
        if let Some((index, has_leader)) = self.index {
            put(&["\r\nX-Consul-Index: ", digits.format(index), "\r\nX-Consul-LastContact: 0"]);
            put(&["\r\nX-Consul-KnownLeader: ", if has_leader { "true" } else { "false" }]);
        }
        put(&["\r\nConnection: ", if keeps_alive { "keep-alive" } else { "close" }, "\r\n\r\n"]);
        out.extend_from_slice(&self.body);
    }
}

fn put_json(out: &mut Vec<u8>, value: impl Serialize) {
    serde_json::to_writer(out, &value).expect("all maps have string keys");
}

/// Builds a JSON array of bounded size.
#[derive(Default)]
pub(crate) struct Array(Vec<u8>);

impl Array {
    /// Values grow by a third in base64.
    const BYTES_MAX: usize = 2 * kvorum_protocol::limits::REPLY_BYTES_MAX;

    pub(crate) fn push(&mut self, element: impl Serialize) -> Checked<()> {
        self.0.push(if self.is_empty() { b'[' } else { b',' });
        put_json(&mut self.0, element);
        if self.0.len() > Array::BYTES_MAX {
            let limit = Array::BYTES_MAX >> 20;
            return Err(Response::text(
                413,
                format!("the response exceeds {limit} MiB; use a longer prefix or a filter"),
            ));
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn finish(mut self) -> Response {
        self.0.extend_from_slice(if self.is_empty() { b"[]" } else { b"]" });
        Response { is_json: true, ..Response::text(200, self.0) }
    }
}
