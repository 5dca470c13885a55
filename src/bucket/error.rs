//! Errors of requests. Each message is one line.

use std::fmt;

/// The most characters of a server's message that an error shows. AWS gives the reason for
/// a denial at the end, after two long ARNs.
const MESSAGE_CHARS_MAX: usize = 600;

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
    /// A concurrent request has interfered. An upload in parts has to start again.
    Conflict,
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
    /// Whether an earlier attempt may have been executed, and its response lost.
    pub(crate) is_uncertain: bool,
    /// The cause, followed by the remedy.
    message: String,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Error {
        Error { kind, is_uncertain: false, message: message.to_string() }
    }

    pub(crate) fn other(message: impl fmt::Display) -> Error {
        Error::new(ErrorKind::Other, message)
    }

    /// Describes a server's error, which needs `permission` if it is `AccessDenied`. S3 reports
    /// some errors with the status 200.
    pub(crate) fn of_server(status: u16, code: &str, message: &str, permission: &str) -> Error {
        use ErrorKind::{Conflict, Denied, Exists, NotFound, Other, Temporary, Unsupported};
        let mut allow = format!("allow {permission} for these credentials");
        if message.contains("explicit deny") {
            allow = format!("check the policy that denies {permission}");
        }
        if permission == "s3:PutObject" {
            allow += ", or set AWS_SERVER_SIDE_ENCRYPTION if a policy requires encryption";
        }
        let is_of_kms = code.to_lowercase().starts_with("kms") || message.contains("perform: kms:");
        let (kind, remedy) = match (code, status) {
            ("NoSuchBucket", _) => (Other, "create the bucket, or check its name"),
            ("NoSuchKey" | "NoSuchUpload", _) => (NotFound, "check the address"),
            ("InvalidObjectState", _) => (Other, "restore it from its cold storage class"),
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken", _) => {
                (Denied, "check the credentials")
            }
            ("ExpiredToken" | "TokenRefreshRequired", _) => (Denied, "renew the credentials"),
            ("RequestTimeTooSkewed", _) => (Denied, "check this machine's clock"),
            ("KMS.ThrottlingException", _) => (Temporary, "raise the quota of KMS"),
            (_, ..500) if is_of_kms => {
                (Denied, "check the KMS key, and allow kms:GenerateDataKey and kms:Decrypt")
            }
            ("EntityTooLarge", _) | (_, 413) => {
                (Other, "raise the size limit of the server, or of its proxy")
            }
            ("AuthorizationHeaderMalformed" | "IllegalLocationConstraintException", _)
            | (_, 300..=399) => (Other, "check AWS_REGION and AWS_ENDPOINT_URL"),
            ("NotImplemented", _) | (_, 405 | 501) => (Unsupported, "check AWS_ENDPOINT_URL"),
            ("AccessDenied", _) | (_, 401 | 403) => (Denied, &*allow),
            ("PreconditionFailed", _) | (_, 412) => (Exists, "choose another name"),
            ("ConditionalRequestConflict" | "OperationAborted", _) | ("", 409) => {
                (Conflict, "check whether another program writes to this name")
            }
            (
                "SlowDown" | "InternalError" | "RequestTimeout" | "BadDigest" | "IncompleteBody",
                _,
            )
            | ("ServiceUnavailable", _)
            | (_, 408 | 429 | 500..) => (Temporary, "check the server's health and limits"),
            _ => (Other, "check AWS_ENDPOINT_URL and the bucket's settings"),
        };
        Error::new(kind, format!("{}; {remedy}", refusal(status, code, message)))
    }

    /// Adds the operation that has failed.
    pub(crate) fn during(self, action: &str, object: impl fmt::Display) -> Error {
        Error { message: format!("cannot {action} {object}: {}", self.message), ..self }
    }
}

/// Returns a server's refusal as one line of text.
pub(crate) fn refusal(status: u16, code: &str, message: &str) -> String {
    let parts = [code, message].into_iter().filter(|part| !part.is_empty());
    let cause = parts.collect::<Vec<_>>().join(": ");
    let plain = cause.chars().map(|it| if it.is_control() { ' ' } else { it });
    let cause: String = plain.take(MESSAGE_CHARS_MAX).collect();
    match cause.trim_end_matches(['.', ' ']) {
        "" => format!("HTTP status {status}"),
        cause => format!("{cause} (HTTP {status})"),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
