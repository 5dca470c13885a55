//! The reasons for which a request fails.

use std::fmt;

use kvorum_protocol::resp::{IMPORTING, WRONG_TYPE};
use kvorum_protocol::{ErrorCode, MemberList, NodeId, Response};

use crate::delays::Delay;

/// The result of a check of a write.
pub(crate) type Verdict<T = ()> = Result<T, NotAdmitted>;

/// The reason why a write does not enter the log now.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NotAdmitted {
    /// The caller retries it.
    Delayed(Delay),
    Refuse(Refusal),
}

impl From<Delay> for NotAdmitted {
    fn from(delay: Delay) -> NotAdmitted {
        NotAdmitted::Delayed(delay)
    }
}

impl From<Refusal> for NotAdmitted {
    fn from(refusal: Refusal) -> NotAdmitted {
        NotAdmitted::Refuse(refusal)
    }
}

impl Delay {
    /// Makes a write wait if the cause holds.
    #[inline(always)]
    pub(crate) fn wait_if(self, holds: bool) -> Verdict {
        if holds { Err(self.into()) } else { Ok(()) }
    }
}

/// The reason why the core rejected or abandoned a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No leader is known; not applied.
    NoLeader,
    /// Another node is the leader; not applied here.
    NotLeader {
        /// The leader.
        leader: NodeId,
    },
    /// This member is [behind](crate::conditions::Condition::Behind) its leader; not applied.
    Behind,
    /// Leadership was lost before the write reached its quorum; it may still be applied.
    LeaderChanged,
    /// The write timed out waiting for its quorum; it may still be applied.
    QuorumTimeout,
    /// The read timed out waiting for its quorum.
    ReadTimeout,
    /// The requested quorum exceeds the number of voters.
    QuorumTooLarge {
        /// How many voters there are.
        voters: u8,
    },
    /// `--memory-max` is reached; not applied.
    MemoryLimit,
    /// The data that cannot be cold exceeds `--resident-max`; not applied.
    ResidentLimit,
    /// The database has reached its size in `--database-limits`.
    DatabaseLimit,
    /// The build of a search index may need the remaining memory; not applied.
    IndexBuild,
    /// A search index would need too much memory to add the document; not applied.
    DocumentTooLarge(DocumentBound),
    /// The disk is full; not applied.
    DiskFull,
    /// The write alone exceeds the disk limit; not applied.
    LargerThanDisk,
    /// The file system has no inodes left; not applied.
    NoInodes,
    /// The node has had too much in flight for too long; not applied.
    Busy,
    /// The write has waited for its admission until its timeout; not applied.
    Delayed(Delay),
    /// The leader has delayed a forwarded write until its timeout; it may still be applied.
    DelayedAtLeader(Delay),
    /// The write's session has expired or is unknown; this attempt is not applied.
    SessionExpired,
    /// The sequence number is below the session's window; this attempt is not applied.
    SequenceTooOld,
    /// The reply of a GET_MANY exceeds the size limit.
    ReplyTooLarge,
    /// The key of a GET or STRLEN holds a collection.
    WrongType,
    /// A member may run a release that does not know the command; not applied.
    OldMembers,
    /// One request is larger than any batch may be; not applied.
    RequestTooLarge,
    /// A requested snapshot could not be written.
    SnapshotFailed,
    /// Another group of a sharded store owns a key; not applied.
    Moved {
        /// The key's slot.
        slot: u16,
    },
    /// This group does not allow the request, for this reason; not applied.
    Sharded(&'static str),
    /// This group has no subscriber for the messages of another; not applied.
    Unread(Unread),
    /// The user was changed after the request was authorized; not applied.
    Denied,
    /// An import follows a Redis; not applied.
    ReadOnly,
}

/// The limit on the memory for indexing one document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DocumentBound {
    /// `--memory-max`.
    MemoryMax,
    /// `--resident-max`.
    ResidentMax,
    /// The physical memory.
    FreeMemory,
}

/// The refusal of pub/sub messages. It has an age instead of a time, because clocks differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unread {
    /// No present subscription is older than this many microseconds.
    pub age_us: u64,
    /// Whether the sender should pause until this group's description changes.
    pub pauses: bool,
}

impl fmt::Display for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UNREAD {} {}", self.age_us, self.pauses)
    }
}

impl Unread {
    /// Reads the error that [`Display`](fmt::Display) writes.
    #[must_use]
    pub fn parse(error: &str) -> Option<Unread> {
        let (age_us, pauses) = error.strip_prefix("UNREAD ")?.split_once(' ')?;
        Some(Unread { age_us: age_us.parse().ok()?, pauses: pauses.parse().ok()? })
    }
}

impl Refusal {
    /// The code that every protocol reports.
    #[must_use]
    pub fn code(self) -> ErrorCode {
        match self {
            Refusal::NoLeader | Refusal::NotLeader { .. } | Refusal::Behind => ErrorCode::NoLeader,
            Refusal::LeaderChanged => ErrorCode::LeaderChanged,
            Refusal::QuorumTimeout | Refusal::ReadTimeout => ErrorCode::QuorumTimeout,
            Refusal::DelayedAtLeader(_) => ErrorCode::QuorumTimeout,
            Refusal::Delayed(_) => ErrorCode::Busy,
            Refusal::QuorumTooLarge { .. } | Refusal::SequenceTooOld => ErrorCode::BadRequest,
            Refusal::OldMembers | Refusal::WrongType | Refusal::ReadOnly => ErrorCode::BadRequest,
            Refusal::Denied => ErrorCode::Denied,
            Refusal::Moved { .. } | Refusal::Sharded(_) | Refusal::Unread(_) => {
                ErrorCode::BadRequest
            }
            Refusal::SessionExpired => ErrorCode::SessionExpired,
            Refusal::Busy | Refusal::IndexBuild | Refusal::SnapshotFailed => ErrorCode::Busy,
            Refusal::MemoryLimit | Refusal::ResidentLimit | Refusal::DatabaseLimit => {
                ErrorCode::MemoryLimit
            }
            Refusal::DiskFull | Refusal::LargerThanDisk | Refusal::NoInodes => ErrorCode::DiskFull,
            Refusal::ReplyTooLarge | Refusal::RequestTooLarge | Refusal::DocumentTooLarge(_) => {
                ErrorCode::TooLarge
            }
        }
    }

    /// Returns the human-readable error message.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Refusal::NoLeader => "no leader is known, not applied; try again soon",
            Refusal::NotLeader { .. } => "this node is not the leader, not applied",
            Refusal::Behind => "this node is far behind its leader, not applied; use another node",
            Refusal::LeaderChanged => {
                "the leader changed before the reply; the write may still be applied"
            }
            Refusal::QuorumTimeout => {
                "the write did not reach its quorum in time; it may still be applied"
            }
            Refusal::ReadTimeout => "the read did not reach its quorum in time",
            Refusal::QuorumTooLarge { .. } => "the quorum is larger than the number of voters",
            Refusal::MemoryLimit => {
                "the memory limit (--memory-max) is reached or the write exceeds it, not applied; \
                 delete keys, raise the limit, or drop a search index"
            }
            Refusal::DatabaseLimit => {
                "the limit of the database (--database-limits) is reached, not applied; delete \
                 keys or raise it"
            }
            Refusal::ResidentLimit => {
                "the data that must stay in memory exceeds --resident-max, not applied; \
                 delete keys, drop a search index, or restart with a higher limit"
            }
            Refusal::IndexBuild => {
                "the build of a search index may need the remaining memory, not applied; try again \
                 later (see INFO search)"
            }
            Refusal::DocumentTooLarge(DocumentBound::MemoryMax) => {
                "the document needs more memory for its index than --memory-max, not applied; \
                 split the document, index fewer of its fields, or raise the limit"
            }
            Refusal::DocumentTooLarge(DocumentBound::ResidentMax) => {
                "the document needs more memory for its index than --resident-max, not applied; \
                 split the document, index fewer of its fields, or restart with a higher limit"
            }
            Refusal::DocumentTooLarge(DocumentBound::FreeMemory) => {
                "the document needs more memory for its index than the leader has for one \
                 document, not applied; split the document, index fewer of its fields, or add \
                 memory"
            }
            Refusal::DiskFull => {
                "the disk is full, not applied; reads still work; start any voter that is down, or \
                 else free space or delete keys (kvorum status shows the limit, which leaves space \
                 for a snapshot)"
            }
            Refusal::LargerThanDisk => {
                "the write alone exceeds the disk limit, not applied; write less at once, free \
                 space or enlarge the disk (see kvorum status)"
            }
            Refusal::NoInodes => {
                "the disk has no inodes left, not applied; reads still work; delete the files of \
                 other programs (see df -i)"
            }
            Refusal::Busy => "too many requests are pending, not applied; try again later",
            Refusal::Delayed(delay) => delay.row().not_applied,
            Refusal::DelayedAtLeader(delay) => delay.row().in_doubt,
            Refusal::SessionExpired => {
                "the session has expired or is unknown; this attempt of the write is not applied"
            }
            Refusal::SequenceTooOld => {
                "the sequence number is below the session's window; this attempt is not applied"
            }
            Refusal::OldMembers => {
                "not all members are known to run a release that has this command, not applied"
            }
            Refusal::WrongType => WRONG_TYPE,
            Refusal::ReadOnly => IMPORTING,
            Refusal::Moved { .. } => "another group of the store owns the key, not applied",
            Refusal::Sharded(cause) => cause,
            Refusal::Unread(_) => "this group has no subscriber for the messages, not applied",
            Refusal::Denied => {
                "this user was changed or deleted, and may not run the command any more"
            }
            Refusal::ReplyTooLarge => "the values together are too large for one reply",
            Refusal::RequestTooLarge => "the request is too large for one log entry",
            Refusal::SnapshotFailed => {
                "no snapshot was written; see the node's log for the cause, and try again later"
            }
        }
    }

    /// Returns the error response. `members` provides the leader's address for redirects.
    #[must_use]
    pub fn response(self, members: &MemberList) -> Response<'_> {
        if let Refusal::NotLeader { leader } = self
            && let Some(leader) = members.get(leader)
        {
            return Response::NotLeader { leader: &leader.client };
        }
        Response::Error { code: self.code(), message: self.message() }
    }
}

impl From<Refusal> for kvorum_etcd::Error {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NoLeader | Refusal::NotLeader { .. } | Refusal::Behind => Self::NoLeader,
            Refusal::LeaderChanged => Self::LeaderChanged,
            Refusal::MemoryLimit
            | Refusal::ResidentLimit
            | Refusal::DatabaseLimit
            | Refusal::DiskFull
            | Refusal::LargerThanDisk
            | Refusal::NoInodes => Self::NoSpace,
            Refusal::Denied => Self::PermissionDenied,
            Refusal::Busy | Refusal::Delayed(_) | Refusal::IndexBuild => Self::TooManyRequests,
            Refusal::OldMembers | Refusal::QuorumTooLarge { .. } => Self::NotCapable,
            Refusal::RequestTooLarge | Refusal::DocumentTooLarge(_) => Self::RequestTooLarge,
            Refusal::QuorumTimeout | Refusal::ReadTimeout | Refusal::DelayedAtLeader(_) => {
                Self::Timeout
            }
            // These concern other requests. A timeout promises nothing about the outcome.
            Refusal::SessionExpired | Refusal::SequenceTooOld | Refusal::ReplyTooLarge => {
                Self::Timeout
            }
            Refusal::WrongType | Refusal::ReadOnly | Refusal::SnapshotFailed => Self::Timeout,
            Refusal::Moved { .. } | Refusal::Sharded(_) | Refusal::Unread(_) => Self::Timeout,
        }
    }
}
