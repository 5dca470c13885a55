//! The failures of an API request, and their HTTP responses.

use std::io;

use kvorum_http::Response;
use kvorum_protocol::detail::Detail;
use kvorum_protocol::shards::parse_moved;
use serde_json::json;

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The request is malformed.
    Invalid(String),
    /// The credentials are wrong, or the session has ended.
    Unauthenticated(&'static str),
    /// The console refuses the request.
    Forbidden(String),
    /// The key no longer has the stamp that the page has shown.
    Conflict,
    /// Another key has the new name of a key.
    Exists,
    /// The request was not executed, and may succeed later.
    Unavailable(&'static str),
    /// Another group or the etcd API cannot serve the request now.
    Unreachable(String),
    /// A write has no reply.
    InDoubt(String),
    /// The node has replied with this error.
    Reply(String),
    /// A connection to the node is unusable, which ends the session.
    Disconnected,
}

/// The error for a request without a live session.
pub const SESSION_ENDED: Error = Error::Unauthenticated("the session has ended; log in again");

impl From<io::Error> for Error {
    fn from(_: io::Error) -> Error {
        Error::Disconnected
    }
}

impl From<Error> for Response {
    fn from(error: Error) -> Response {
        let (status, message) = error.describe();
        Response::json(status, &json!({ "error": message }))
    }
}

impl Error {
    /// Returns the text for the page.
    pub fn message(&self) -> &str {
        self.describe().1
    }

    /// Returns the HTTP status and the text.
    fn describe(&self) -> (&'static str, &str) {
        match self {
            Error::Invalid(message) => ("400 Bad Request", message.as_str()),
            Error::Unauthenticated(message) => ("401 Unauthorized", *message),
            Error::Forbidden(message) => ("403 Forbidden", message.as_str()),
            Error::Conflict => ("409 Conflict", "the key has changed; nothing was saved"),
            Error::Unavailable(message) => ("503 Service Unavailable", *message),
            Error::Exists => ("412 Precondition Failed", "a key with this name already exists"),
            Error::Unreachable(message) => ("503 Service Unavailable", message.as_str()),
            Error::InDoubt(message) => ("504 Gateway Timeout", message.as_str()),
            Error::Reply(message) if parse_moved(message).is_some() => {
                ("503 Service Unavailable", "the key has moved to another node; try again")
            }
            Error::Reply(message) => (status_of_reply(message), message.as_str()),
            Error::Disconnected => (
                "502 Bad Gateway",
                "the connection to the node was closed; a change may or may not have been applied",
            ),
        }
    }
}

fn status_of_reply(message: &str) -> &'static str {
    match message.split(' ').next() {
        Some("NOPERM") => "403 Forbidden",
        Some("TRYAGAIN") => "503 Service Unavailable",
        // A client port in cluster mode sends this in place of TRYAGAIN.
        _ if Detail::of(message) == Some(Detail::ClusterDown) => "503 Service Unavailable",
        Some("INDOUBT") => "504 Gateway Timeout",
        _ => "422 Unprocessable Content",
    }
}
