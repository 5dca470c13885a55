//! Errors of requests. Each message is one line.

use std::fmt;

/// The most characters of a server's message that an error shows.
const MESSAGE_CHARS_MAX: usize = 300;

/// The kinds of failures that callers distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// Another attempt may succeed.
    Temporary,
    /// The credentials are wrong, or lack a permission.
    Denied,
    /// The object or the upload does not exist.
    NotFound,
    /// The object exists, and was left as it is.
    Exists,
    /// The server lacks this request or one of its headers.
    Unsupported,
    /// Any other failure.
    Other,
}

/// A failed request, or unusable settings.
#[derive(Clone, Debug)]
pub struct Error {
    /// The kind of failure.
    pub kind: ErrorKind,
    /// The cause, followed by the remedy.
    message: String,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Error {
        Error { kind, message: message.to_string() }
    }

    pub(crate) fn other(message: impl fmt::Display) -> Error {
        Error::new(ErrorKind::Other, message)
    }

    /// Describes a server's error, which needs `permission` if it is `AccessDenied`. S3 reports
    /// some errors with the status 200.
    pub(crate) fn of_server(status: u16, code: &str, message: &str, permission: &str) -> Error {
        use ErrorKind::{Denied, Exists, NotFound, Other, Temporary, Unsupported};
        let allow = format!("allow {permission} for these credentials");
        let (kind, remedy) = match (code, status) {
            ("NoSuchBucket", _) => (Other, "create the bucket, or check its name"),
            ("NoSuchKey" | "NoSuchUpload", _) => (NotFound, "check the address"),
            ("InvalidObjectState", _) => (Other, "restore it from its cold storage class"),
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken", _) => {
                (Denied, "check the credentials")
            }
            ("ExpiredToken" | "TokenRefreshRequired", _) => (Denied, "renew the credentials"),
            ("RequestTimeTooSkewed", _) => (Denied, "check this machine's clock"),
            ("AuthorizationQueryParametersError" | "IllegalLocationConstraintException", _)
            | (_, 300..=399) => (Other, "check AWS_REGION and AWS_ENDPOINT_URL"),
            ("NotImplemented", _) | (_, 405 | 501) => (Unsupported, "check AWS_ENDPOINT_URL"),
            ("AccessDenied", _) | (_, 401 | 403) => (Denied, &*allow),
            ("PreconditionFailed", _) | (_, 412) => (Exists, "choose another name"),
            (
                "SlowDown" | "InternalError" | "RequestTimeout" | "BadDigest" | "IncompleteBody",
                _,
            )
            | ("ConditionalRequestConflict" | "OperationAborted" | "ServiceUnavailable", _)
            | (_, 408 | 429 | 500..) => (Temporary, "check the server's health and limits"),
            _ => (Other, "check AWS_ENDPOINT_URL and the bucket's settings"),
        };
        let parts = [code, message].into_iter().filter(|part| !part.is_empty());
        let cause = parts.collect::<Vec<_>>().join(": ");
        let plain = cause.chars().map(|it| if it.is_control() { ' ' } else { it });
        let cause: String = plain.take(MESSAGE_CHARS_MAX).collect();
        Error::new(
            kind,
            match cause.trim_end_matches(['.', ' ']) {
                "" => format!("HTTP status {status}; {remedy}"),
                cause => format!("{cause} (HTTP {status}); {remedy}"),
            },
        )
    }

    /// Adds the operation that has failed.
    pub(crate) fn during(self, action: &str, object: impl fmt::Display) -> Error {
        Error { message: format!("cannot {action} {object}: {}", self.message), ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
