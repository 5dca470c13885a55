//! Decoding errors and request error codes.

/// Malformed bytes from the network or the disk. The caller closes the connection or rejects the
/// file; the error is never a reason to stop the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is shorter than its length fields declare.
    #[error("the data ends too early")]
    Truncated,
    /// Bytes are left over inside a structure of known length.
    #[error("bytes are left over after the data")]
    TrailingBytes,
    /// The checksum does not match the bytes.
    #[error("the checksum does not match")]
    Checksum,
    /// A length is over its limit; `limit` is in bytes.
    #[error("{what} is over the limit of {limit}")]
    TooLarge {
        /// The item that was too large: `"key"`, `"value"`, `"request"`, ...
        what: &'static str,
        /// The most that is accepted, in bytes (or in keys for `"keys"`).
        limit: usize,
    },
    /// A fixed field holds a value that has no meaning.
    #[error("{0} is not valid")]
    Invalid(&'static str),
    /// The operation is not known to this version.
    #[error("opcode {0:#04x} is not known")]
    UnknownOpcode(u8),
}

impl DecodeError {
    /// Returns the message for the client whose request is refused. It names the setting of a size
    /// limit.
    #[must_use]
    pub fn for_client(&self) -> String {
        match self {
            DecodeError::TooLarge { what: "key", .. } => format!("{self} bytes (--key-bytes-max)"),
            DecodeError::TooLarge { what: "value" | "request", .. } => {
                format!("{self} bytes (--value-bytes-max)")
            }
            _ => self.to_string(),
        }
    }

    /// Returns the error code for a request that fails to decode with this error.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            DecodeError::UnknownOpcode(_) => ErrorCode::UnknownCommand,
            DecodeError::TooLarge { .. } => ErrorCode::TooLarge,
            DecodeError::Truncated
            | DecodeError::TrailingBytes
            | DecodeError::Checksum
            | DecodeError::Invalid(_) => ErrorCode::BadRequest,
        }
    }
}

/// Why a request failed, as every protocol reports it. The text protocol prints [`word`].
///
/// Only [`QuorumTimeout`] and [`LeaderChanged`] leave the outcome of a write unknown. Every other
/// code guarantees that this attempt is never applied.
///
/// [`word`]: ErrorCode::word
/// [`QuorumTimeout`]: ErrorCode::QuorumTimeout
/// [`LeaderChanged`]: ErrorCode::LeaderChanged
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum ErrorCode {
    /// The verb or opcode does not exist here.
    UnknownCommand = 0x10,
    /// The verb exists, its arguments are wrong.
    BadRequest = 0x11,
    /// A key, value or request is over its limit.
    TooLarge = 0x12,
    /// No leader is known; try again soon.
    NoLeader = 0x13,
    /// W or R voters did not respond in time. **A write's outcome is unknown.**
    QuorumTimeout = 0x14,
    /// The node lost leadership before it could reply. **A write's outcome is unknown.**
    LeaderChanged = 0x15,
    /// The node has too much in flight; try again soon.
    Busy = 0x16,
    /// `--memory-max` is reached; deletes still work.
    MemoryLimit = 0x17,
    /// The disk is full; reads still work.
    DiskFull = 0x18,
    /// The write's session has expired or never existed. This attempt was not applied; the outcome
    /// of earlier attempts is unknown.
    SessionExpired = 0x19,
    /// The user lacks permission. For AUTH: unknown user or wrong password.
    Denied = 0x1a,
    /// The connection must authenticate first.
    LoginRequired = 0x1b,
}

impl ErrorCode {
    /// Every code, for tables and tests.
    pub const ALL: [ErrorCode; 12] = [
        ErrorCode::UnknownCommand,
        ErrorCode::BadRequest,
        ErrorCode::TooLarge,
        ErrorCode::NoLeader,
        ErrorCode::QuorumTimeout,
        ErrorCode::LeaderChanged,
        ErrorCode::Busy,
        ErrorCode::MemoryLimit,
        ErrorCode::DiskFull,
        ErrorCode::SessionExpired,
        ErrorCode::Denied,
        ErrorCode::LoginRequired,
    ];

    /// The word that the text protocol prints after `ERROR`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            ErrorCode::UnknownCommand => "UNKNOWN_COMMAND",
            ErrorCode::BadRequest => "BAD_REQUEST",
            ErrorCode::TooLarge => "TOO_LARGE",
            ErrorCode::NoLeader => "NO_LEADER",
            ErrorCode::QuorumTimeout => "QUORUM_TIMEOUT",
            ErrorCode::LeaderChanged => "LEADER_CHANGED",
            ErrorCode::Busy => "BUSY",
            ErrorCode::MemoryLimit => "MEMORY_LIMIT",
            ErrorCode::DiskFull => "DISK_FULL",
            ErrorCode::SessionExpired => "SESSION_EXPIRED",
            ErrorCode::Denied => "DENIED",
            ErrorCode::LoginRequired => "LOGIN_REQUIRED",
        }
    }

    /// Whether a write answered with this code may still be applied.
    #[must_use]
    pub fn outcome_is_open(self) -> bool {
        matches!(self, ErrorCode::QuorumTimeout | ErrorCode::LeaderChanged)
    }

    /// The code with this number in the binary protocol.
    #[must_use]
    pub fn from_number(number: u8) -> Option<ErrorCode> {
        ErrorCode::ALL.into_iter().find(|code| *code as u8 == number)
    }
}
