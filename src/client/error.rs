//! Errors that a program can act on.

use std::fmt;
use std::time::Duration;

use kvorum_protocol::detail::Detail;
use kvorum_protocol::shards::parse_moved;
use kvorum_protocol::{DecodeError, ErrorCode};

use super::failure::{Failure, is_of_login};
use super::route::{End, EndReason, is_too_late};

/// The error of a failed call. Branch on [`kind`](Error::kind), which states whether the call took
/// effect; [`cause`](Error::cause) gives the reason. There is no need to parse the message.
///
/// `{:?}` prints the same sentence as `{}`, so that an error returned from `main` is readable.
#[derive(Clone, PartialEq, Eq)]
pub struct Error(Box<Parts>);

#[derive(Clone, PartialEq, Eq)]
struct Parts {
    /// Set only for an attempt at a group of a sharded store.
    reserves_time: bool,
    kind: ErrorKind,
    cause: Cause,
    /// The group of a store that was unavailable.
    group: Option<u32>,
    server: Option<String>,
    /// The server's error message.
    message: Option<String>,
}

/// Whether a failed call took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// Nothing was or will be applied, so a retry is safe. Failed reads have this kind too, except
    /// for wrong usage.
    NotApplied,
    /// A write was sent, and may have been applied, or may yet be.
    OutcomeUnknown,
    /// Nothing was applied, and the same call would fail again.
    WrongUsage,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// No server was reachable before the timeout. Holds the last failure.
    NoServer(Failure),
    /// There is no leader, or the servers disagree on the leader.
    NoLeader,
    /// The connection broke before the answer came.
    Lost(Failure),
    /// The call timed out before a reply arrived.
    Timeout,
    /// W or R voters did not answer in time.
    Quorum,
    /// The leader lost leadership before it replied.
    LeaderChanged,
    /// The servers were overloaded until the timeout.
    Busy,
    /// The servers' `--memory-max` is reached; deletes still work.
    MemoryLimit,
    /// The leader's disk is full; reads still work.
    DiskFull,
    /// A key, a value or the whole request is over its limit.
    TooLarge,
    /// The request is invalid, for example because W exceeds the number of voters.
    BadRequest,
    /// The server is too old or too new to support the request.
    UnknownCommand,
    /// The session of a write expired while its outcome was unknown.
    SessionExpired,
    /// The user lacks permission, or the user name or password is wrong.
    Denied,
    /// The server requires authentication.
    LoginRequired,
    /// The reply does not match the request.
    WrongAnswer,
    /// A command returned an error, such as `INCR` on a non-integer, and changed nothing.
    /// [`Error::message`] has the text.
    CommandFailed,
    /// A retried write had already been applied, and its reply is no longer cached.
    ReplyGone,
}

impl Error {
    pub(super) fn new(kind: ErrorKind, cause: Cause) -> Error {
        Error(Box::new(Parts {
            reserves_time: false,
            kind,
            cause,
            group: None,
            server: None,
            message: None,
        }))
    }

    /// Attaches the server's address.
    pub(super) fn at(mut self, server: &str) -> Error {
        self.0.server = Some(server.to_owned());
        self
    }

    /// Records whether the request reserves time for its last reply, as a write does.
    pub(super) fn reserving_time(mut self, reserves_time: bool) -> Error {
        self.0.reserves_time = reserves_time;
        self
    }

    /// Whether too little of the call's timeout is left to repeat the request.
    pub(super) fn is_too_late(&self, left: Duration, timeout: Duration) -> bool {
        left.is_zero() || self.0.reserves_time && is_too_late(left, timeout)
    }

    /// Attaches the number of the group, if the error is about its availability.
    pub(super) fn in_group(mut self, number: u32) -> Error {
        if self.is_unavailable() || self.0.cause == Cause::Timeout {
            self.0.group = Some(number);
        }
        self
    }

    /// Creates the error for a group without addresses, as after a restore.
    pub(super) fn no_members(group: u32) -> Error {
        let message = format!("group {group} has no known members; add it with `kvorum shard add`");
        Error::new(ErrorKind::NotApplied, Cause::NoServer(Failure::NotIntroduced))
            .with_message(message)
    }

    /// Returns the error of an earlier attempt at the same group if this attempt has tried no
    /// server, and so has no cause of its own.
    pub(super) fn or_earlier(self, earlier: Option<Error>) -> Error {
        let is_blank = self.is_unavailable() && self.0.server.is_none();
        let is_better = |it: &Error| it.is_unavailable() && it.0.group == self.0.group;
        earlier.filter(|it| is_blank && it.0.server.is_some() && is_better(it)).unwrap_or(self)
    }

    /// Attaches the server's message.
    pub(super) fn with_message(mut self, message: String) -> Error {
        self.0.message = Some(message);
        if self.0.kind == ErrorKind::WrongUsage && self.refusal().is_some_and(is_read_only) {
            self.0.kind = ErrorKind::NotApplied;
        }
        self
    }

    /// Marks the error as having occurred before the request was sent, so nothing was applied.
    pub(super) fn before_sending(mut self) -> Error {
        if self.0.kind == ErrorKind::OutcomeUnknown {
            self.0.kind = ErrorKind::NotApplied;
            // The server's message states that the preparing request may still be applied.
            self.0.message = self
                .0
                .message
                .map(|_| "the cluster did not reply in time, before the call was sent".to_owned());
        }
        self
    }

    /// Marks the error as having occurred after a part of the call was applied.
    pub(super) fn after_applying(mut self) -> Error {
        self.0.kind = ErrorKind::OutcomeUnknown;
        self
    }

    /// Creates the redirect for a slot that a group has not shown.
    pub(super) fn moved(slot: u16) -> Error {
        Error::wrong_usage(&format!("MOVED {slot} "))
    }

    /// Returns the message with which the server, and not a script, has refused the request.
    fn refusal(&self) -> Option<&str> {
        self.message().filter(|_| self.0.cause == Cause::BadRequest)
    }

    /// Returns the slot of a `MOVED` error.
    pub(super) fn moved_slot(&self) -> Option<u16> {
        Some(parse_moved(self.refusal()?)?.0)
    }

    /// Whether the request was refused because the store is sharded.
    pub(super) fn is_sharded(&self) -> bool {
        self.0.kind == ErrorKind::WrongUsage
            && self.refusal().is_some_and(|message| message.starts_with("SHARDED "))
    }

    /// Whether nothing was applied because the cluster is unreachable or has no leader.
    pub(super) fn is_unavailable(&self) -> bool {
        self.0.kind == ErrorKind::NotApplied
            && matches!(self.0.cause, Cause::NoServer(_) | Cause::NoLeader | Cause::Lost(_))
    }

    /// Creates the error for a request that is rejected before sending.
    pub(super) fn wrong_usage(message: &str) -> Error {
        Error::new(ErrorKind::WrongUsage, Cause::BadRequest).with_message(message.to_owned())
    }

    /// Converts a command's error reply, whose first word is the error code.
    #[doc(hidden)]
    pub fn failed(words: &str) -> Error {
        let (code, rest) = words.split_once(' ').unwrap_or((words, ""));
        let (kind, cause, message) = match code {
            "REPLYGONE" => (ErrorKind::OutcomeUnknown, Cause::ReplyGone, rest),
            "TRYAGAIN" => (ErrorKind::NotApplied, Cause::Busy, rest),
            "ERR" => (ErrorKind::WrongUsage, Cause::CommandFailed, rest),
            _ => (ErrorKind::WrongUsage, Cause::CommandFailed, words),
        };
        Error::new(kind, cause).with_message(message.to_owned())
    }

    /// Converts the end of a failed call. `failure` is its last connection failure.
    pub(super) fn of(end: End, failure: Option<Failure>) -> Error {
        let mut message = None;
        let cause = match end.reason {
            EndReason::Unreachable => match failure.unwrap_or(Failure::Silent) {
                Failure::Refused { code: Some(code), message: words } if is_of_login(code) => {
                    message = Some(words);
                    Cause::from(code)
                }
                failure => Cause::NoServer(failure),
            },
            EndReason::NoLeaderFound => Cause::NoLeader,
            EndReason::Lost => Cause::Lost(failure.unwrap_or(Failure::Closed)),
            EndReason::Late => Cause::Timeout,
            EndReason::Refused(code) => {
                if let Some(Failure::Refused { code: Some(refused), message: words }) = failure
                    && refused == code
                {
                    message = Some(words);
                }
                Cause::from(code)
            }
        };
        let kind = match cause {
            _ if end.is_open => ErrorKind::OutcomeUnknown,
            Cause::TooLarge | Cause::BadRequest | Cause::UnknownCommand => ErrorKind::WrongUsage,
            Cause::Denied | Cause::LoginRequired => ErrorKind::WrongUsage,
            _ => ErrorKind::NotApplied,
        };
        let error = Error::new(kind, cause);
        match message {
            Some(message) => error.with_message(message),
            None => error,
        }
    }

    /// Returns whether the call took effect.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Why it failed.
    #[must_use]
    pub fn cause(&self) -> &Cause {
        &self.0.cause
    }

    /// Returns whether the key holds another type than the call needs: Redis's `WRONGTYPE`. The
    /// cause is then [`Cause::CommandFailed`], or [`Cause::BadRequest`] for [`get`].
    ///
    /// [`get`]: super::Calls::get
    #[must_use]
    pub fn is_wrong_type(&self) -> bool {
        matches!(self.0.cause, Cause::CommandFailed | Cause::BadRequest)
            && self.message().is_some_and(|message| message.starts_with("WRONGTYPE "))
    }

    /// Returns the reason for a server's error, where the cause is not specific enough.
    #[doc(hidden)]
    pub fn detail(&self) -> Option<Detail> {
        match self.0.cause {
            Cause::UnknownCommand => Some(Detail::UnknownCommand),
            _ => Detail::of(self.message()?),
        }
    }

    /// Whether the remaining servers all reject this client, so that retrying cannot help.
    #[doc(hidden)]
    pub fn is_lasting(&self) -> bool {
        match &self.0.cause {
            Cause::NoServer(failure) => failure.is_lasting(),
            Cause::BadRequest => self.refusal().is_some_and(is_read_only),
            cause => matches!(cause, Cause::Denied | Cause::LoginRequired),
        }
    }

    /// Whether the only servers that were left belong to another cluster than the client's.
    #[doc(hidden)]
    pub fn is_of_another_cluster(&self) -> bool {
        matches!(&self.0.cause, Cause::NoServer(failure) if failure.is_of_another_cluster())
    }

    /// Returns the server that reported the error or failed, if any.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        self.0.server.as_deref()
    }

    /// Returns the server's human-readable message.
    #[must_use]
    pub fn message(&self) -> Option<&str> {
        self.0.message.as_deref()
    }
}

/// Whether a `BAD_REQUEST` refuses a valid write, because an import follows a Redis.
pub(super) fn is_read_only(message: &str) -> bool {
    message.starts_with("READONLY ")
}

impl From<ErrorCode> for Cause {
    fn from(code: ErrorCode) -> Cause {
        match code {
            ErrorCode::UnknownCommand => Cause::UnknownCommand,
            ErrorCode::BadRequest => Cause::BadRequest,
            ErrorCode::TooLarge => Cause::TooLarge,
            ErrorCode::NoLeader => Cause::NoLeader,
            ErrorCode::QuorumTimeout => Cause::Quorum,
            ErrorCode::LeaderChanged => Cause::LeaderChanged,
            ErrorCode::Busy => Cause::Busy,
            ErrorCode::MemoryLimit => Cause::MemoryLimit,
            ErrorCode::DiskFull => Cause::DiskFull,
            ErrorCode::SessionExpired => Cause::SessionExpired,
            ErrorCode::Denied => Cause::Denied,
            ErrorCode::LoginRequired => Cause::LoginRequired,
        }
    }
}

/// A request that no server accepts, and that was not sent.
impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Error {
        Error::new(ErrorKind::WrongUsage, Cause::from(error.code()))
            .with_message(error.for_client())
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = match self {
            Cause::NoServer(failure)
                if failure.is_lasting() || *failure == Failure::NotIntroduced =>
            {
                return failure.fmt(f);
            }
            // One silent server can use up the timeout before the others are tried.
            Cause::NoServer(failure @ Failure::Silent) => {
                return write!(f, "cannot connect in time: {failure}");
            }
            Cause::NoServer(failure) => return write!(f, "no server is reachable: {failure}"),
            Cause::Lost(failure) => return write!(f, "the connection was lost: {failure}"),
            Cause::NoLeader => "NO_LEADER the servers do not agree on a leader",
            Cause::Timeout => "timed out waiting for a reply",
            Cause::Quorum => "QUORUM_TIMEOUT",
            Cause::LeaderChanged => "LEADER_CHANGED",
            Cause::Busy => "BUSY",
            Cause::MemoryLimit => "MEMORY_LIMIT",
            Cause::DiskFull => "DISK_FULL",
            Cause::TooLarge => "TOO_LARGE",
            Cause::BadRequest => "BAD_REQUEST",
            Cause::UnknownCommand => "UNKNOWN_COMMAND",
            Cause::SessionExpired => "SESSION_EXPIRED",
            Cause::Denied => "DENIED",
            Cause::LoginRequired => "LOGIN_REQUIRED",
            Cause::WrongAnswer => "the server's reply does not match the request",
            Cause::CommandFailed => "the command failed",
            Cause::ReplyGone => "the reply is no longer available",
        };
        f.write_str(words)
    }
}

/// Prints one line: the group, the server, the cause, the message and, except for wrong usage,
/// whether the call took effect.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Parts { kind, cause, group, server, message, .. } = &*self.0;
        if let Some(group) = group {
            write!(f, "group {group}: ")?;
        }
        if let Some(server) = server {
            write!(f, "{server}: ")?;
        }
        match (cause, message) {
            // No server was contacted, and the message has the reason.
            (Cause::NoServer(Failure::NotIntroduced), Some(message)) => f.write_str(message)?,
            (_, Some(message)) => write!(f, "{cause}: {message}")?,
            (_, None) => cause.fmt(f)?,
        }
        match kind {
            ErrorKind::NotApplied => f.write_str("; nothing was applied"),
            ErrorKind::OutcomeUnknown => {
                f.write_str("; the write may or may not have been applied")
            }
            ErrorKind::WrongUsage => Ok(()),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_never_reported_as_not_applied() {
        for code in ErrorCode::ALL {
            let open = End { reason: EndReason::Refused(code), is_open: true };
            assert_eq!(Error::of(open, None).kind(), ErrorKind::OutcomeUnknown, "{code:?}");
            let closed = End { is_open: false, ..open };
            assert_ne!(Error::of(closed, None).kind(), ErrorKind::OutcomeUnknown, "{code:?}");
        }
    }

    #[test]
    fn an_unsent_write_has_one_outcome_in_its_message() {
        let error = Error::new(ErrorKind::OutcomeUnknown, Cause::Quorum);
        let line =
            error.with_message("it may still be applied".into()).before_sending().to_string();
        assert!(line.ends_with("nothing was applied") && !line.contains("may"), "{line}");
    }

    #[test]
    fn only_a_read_follows_a_move_just_before_the_deadline() {
        for (reserves_time, expected) in
            [(true, [false, true, true]), (false, [false, false, true])]
        {
            let (error, timeout) =
                (Error::moved(1).reserving_time(reserves_time), Duration::from_secs(5));
            assert_eq!(
                [300, 1, 0].map(|ms| error.is_too_late(Duration::from_millis(ms), timeout)),
                expected
            );
        }
    }

    #[test]
    fn an_error_names_the_server_the_cause_and_the_effect() {
        let end = End { reason: EndReason::Lost, is_open: true };
        let error = Error::of(end, Some(Failure::Closed)).at("a:1");
        assert_eq!(format!("{error:?}"), error.to_string());
        assert_eq!(error.server(), Some("a:1"));
        assert_eq!(error.cause(), &Cause::Lost(Failure::Closed));
        assert_eq!(
            error.to_string(),
            "a:1: the connection was lost: the server closed the connection; the write may or may \
             not have been applied"
        );
        let wrong = Error::from(DecodeError::TooLarge { what: "key", limit: 7 });
        assert_eq!(
            wrong.to_string(),
            "TOO_LARGE: key is over the limit of 7 bytes (--key-bytes-max)"
        );
        assert_eq!(wrong.kind(), ErrorKind::WrongUsage);
    }
}
