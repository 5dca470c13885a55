//! The retry rules for error codes, shared by single calls and pipelines.

use kvorum_protocol::ErrorCode;

/// The retry policy for a server's error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    /// Not applied. Another server may have the leader's address.
    NoLeader,
    /// Not applied. Retry on the same server after a backoff.
    Busy,
    /// A write may have been applied, or may yet be.
    Open {
        /// The server is no longer the leader.
        leads_not: bool,
    },
    /// Not applied, because the session expired. No other write in it will be applied.
    SessionOver,
    /// Not applied. Retrying would not help.
    Final,
}

impl From<ErrorCode> for Advice {
    fn from(code: ErrorCode) -> Advice {
        match code {
            ErrorCode::NoLeader => Advice::NoLeader,
            ErrorCode::Busy => Advice::Busy,
            ErrorCode::QuorumTimeout => Advice::Open { leads_not: false },
            ErrorCode::LeaderChanged => Advice::Open { leads_not: true },
            ErrorCode::SessionExpired => Advice::SessionOver,
            ErrorCode::UnknownCommand
            | ErrorCode::BadRequest
            | ErrorCode::TooLarge
            | ErrorCode::MemoryLimit
            | ErrorCode::DiskFull
            | ErrorCode::Denied
            | ErrorCode::LoginRequired => Advice::Final,
        }
    }
}
