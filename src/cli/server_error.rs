//! The failure of a request on a connection to one server.

use std::fmt;

use kvorum_client::{ConnectionError, Reason};
use kvorum_protocol::ErrorCode;
use kvorum_protocol::detail::split_code;

/// An error reply, an unexpected reply, or a failed connection.
#[derive(Debug)]
pub(super) struct ServerError {
    /// The server, if the description names it.
    address: Option<String>,
    pub code: Option<ErrorCode>,
    pub message: String,
}

impl ServerError {
    /// Returns a failure without an error code.
    pub fn other(message: impl fmt::Display) -> ServerError {
        ServerError { address: None, code: None, message: message.to_string() }
    }

    pub fn refused(code: ErrorCode, message: String) -> ServerError {
        ServerError { address: None, code: Some(code), message }
    }

    /// Names the server in the description.
    pub fn at(self, address: &str) -> ServerError {
        ServerError { address: Some(address.to_owned()), ..self }
    }

    /// Whether the store has been split since its map was read.
    pub fn is_split(&self) -> bool {
        self.code == Some(ErrorCode::BadRequest) && self.prefix() == Some("SHARDED")
    }

    /// Whether the server's group is suspended.
    pub fn is_suspended(&self) -> bool {
        self.prefix() == Some("CLUSTERDOWN")
    }

    fn prefix(&self) -> Option<&str> {
        Some(self.message.split_once(' ')?.0)
    }
}

impl From<ConnectionError> for ServerError {
    fn from(error: ConnectionError) -> ServerError {
        use ConnectionError::{Lost, Unreachable};
        let (Unreachable { address, reason } | Lost { address, reason }) = &error else {
            return ServerError::other(error);
        };
        if let Reason::Refused(text) = reason
            && let Some((code, message)) = split_code(text)
        {
            return ServerError::refused(code, message.to_owned()).at(address);
        }
        ServerError::other(reason).at(address)
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(address) = &self.address {
            write!(f, "{address}: ")?;
        }
        if let Some(code) = self.code {
            write!(f, "{} ", code.word())?;
        }
        f.write_str(&self.message)
    }
}
