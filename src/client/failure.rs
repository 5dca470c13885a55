//! Connection failures.

use std::io;

use kvorum_protocol::ErrorCode;
use kvorum_protocol::binary::{FrameError, PrefaceError};
use kvorum_tls as tls;

/// A server may reject a request as too large only above this size.
pub(super) const REQUEST_BYTES_SURE: u64 = 1 << 20;

/// The reason that a connection could not be opened or became unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// An operating system error.
    #[error("{0}")]
    Io(io::ErrorKind),
    /// The name could not be resolved.
    #[error("cannot resolve the host name")]
    Unresolved,
    /// The server closed the connection or exited.
    #[error("the server closed the connection")]
    Closed,
    /// The server was silent for too long, even after a ping, or connecting timed out.
    #[error("the server is not responding")]
    Silent,
    /// The TLS handshake or session failed, with this message.
    #[error("{0}")]
    Tls(String),
    /// The TCP connection was established, but the server did not answer the TLS handshake.
    #[error("the server did not answer the TLS handshake; it may not have TLS enabled")]
    NoTls,
    /// The other side does not speak this protocol.
    #[error("{0}")]
    Preface(PrefaceError),
    /// The other side sent a malformed frame.
    #[error("{0}")]
    Frame(FrameError),
    /// The other side sent an unsolicited reply.
    #[error("the server sent an unexpected reply")]
    Unasked,
    /// Too many abandoned requests are still unanswered.
    #[error("too many requests to the server are unanswered")]
    Unanswered,
    /// The server belongs to a different cluster than the client first connected to, which includes
    /// that cluster after a restore from backup. No request was sent.
    #[error(
        "the server belongs to another cluster, not that of {began_at}, to which this \
         client first connected; if the cluster was restored from a backup, restart this \
         program"
    )]
    OtherCluster {
        /// The server that the client first connected to.
        began_at: String,
    },
    /// The server's cluster is not known yet, for example because it has just started and has not
    /// contacted another member. No request was sent.
    #[error(
        "the server has not yet confirmed that it belongs to the cluster to which this \
         client first connected"
    )]
    NotIntroduced,
    /// The server rejected or closed the connection with an error.
    #[error("{}{message}", .code.map(|code| format!("{} ", code.word())).unwrap_or_default())]
    Refused {
        /// The error code; `None` if this version does not recognize it.
        code: Option<ErrorCode>,
        /// The human-readable message.
        message: String,
    },
}

impl Failure {
    /// Whether the server belongs to another cluster.
    pub(crate) fn is_of_another_cluster(&self) -> bool {
        matches!(self, Failure::OtherCluster { .. })
    }

    /// Whether the failure is permanent until something is reconfigured: a different cluster,
    /// failed authentication or a TLS error.
    #[doc(hidden)]
    pub fn is_lasting(&self) -> bool {
        self.is_of_another_cluster() || self.is_of_login() || matches!(self, Failure::Tls(_))
    }

    /// Whether authentication failed or is required.
    pub(super) fn is_of_login(&self) -> bool {
        self.refused_login().is_some()
    }

    /// Returns the code and message if authentication failed or is required.
    #[doc(hidden)]
    pub fn refused_login(&self) -> Option<(ErrorCode, String)> {
        match self {
            Failure::Refused { code: Some(code), message } if is_of_login(*code) => {
                Some((*code, message.clone()))
            }
            _ => None,
        }
    }

    /// Picks the failure to report: the later one, unless only the earlier one is
    /// [permanent](Failure::is_lasting) and therefore more informative.
    #[doc(hidden)]
    #[must_use]
    pub fn or(self, later: Failure) -> Failure {
        if self.is_lasting() && !later.is_lasting() { self } else { later }
    }
}

/// Whether this code on a new connection means that authentication failed or is required.
pub(super) fn is_of_login(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Denied | ErrorCode::LoginRequired)
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        if let Some(failure) = error.get_ref().and_then(|it| it.downcast_ref::<tls::Failure>()) {
            return Failure::Tls(failure.to_string());
        }
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Failure::Silent,
            // A close with unread data shows up as a reset.
            io::ErrorKind::UnexpectedEof
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe => Failure::Closed,
            kind => Failure::Io(kind),
        }
    }
}
