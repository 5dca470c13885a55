//! The output of the core in each turn.

use std::time::Duration;

use bytes::Bytes;

use crate::raft::log::LogEnd;
use crate::shards::StepRequest;
use crate::values::{Values, value_response};
use kvorum_commands::{CommandNumber, SlowCommand};
use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::resp::{IMPORTING, WRONG_TYPE};
use kvorum_protocol::{
    Batch, Copies, ErrorCode, LogIndex, Lsn, MemberList, NodeId, Response, Term, ValueList,
};
use kvorum_state::outcome::{Applied, Outcome};
use kvorum_state::shards::Route;

/// The actions that the shell must perform after a turn. **All of them may be performed immediately
/// and in any order**, except that records are written in `Lsn` order. The core holds back anything
/// that must wait for the disk. The shell owns this buffer, and clears and reuses it.
#[derive(Debug, Default)]
pub struct Output {
    /// Records for this node's own log, with consecutive positions.
    pub records: Vec<(Lsn, Record)>,
    /// Messages for other nodes, in sending order.
    pub messages: Vec<(NodeId, Message)>,
    /// Parts of the log to read back from the disk.
    pub fetches: Vec<Fetch>,
    /// Parts of snapshots to read from the disk.
    pub snapshot_fetches: Vec<SnapshotFetch>,
    /// Snapshot chunks received from the leader, to be written to disk.
    pub snapshot_parts: Vec<(NodeId, SnapshotChunk)>,
    /// Steps for the other groups of a sharded store.
    pub steps: Vec<StepRequest>,
    /// Replies to clients.
    pub replies: Vec<Reply>,
    /// The connection and the index of each forwarded write that was applied. Its reply follows.
    pub forwarded: Vec<(u64, LogIndex)>,
    /// The bytes that the replies refer to.
    pub values: Values,
    /// How long it took to apply some writes; see [`Node::time_writes`](super::Node::time_writes).
    pub timed: Vec<TimedWrite>,
}

/// The time that it took to apply one write.
#[derive(Debug)]
pub struct TimedWrite {
    /// Its command.
    pub command: CommandNumber,
    /// The duration.
    pub took: Duration,
    /// Its reply address, if a client of this node has sent it.
    pub sender: Option<ReplyTo>,
    /// Its arguments, if it was slow.
    pub slow: Option<SlowCommand>,
}

/// One record of a node's own log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// Entries of the replicated log.
    Batch(Batch),
    /// The current term, and the candidate that got this node's vote in it (Raft paper, figure 2).
    TermVote {
        /// The term.
        term: Term,
        /// The candidate voted for, if any.
        voted_for: Option<NodeId>,
    },
    /// Truncates the replicated log, so that another leader's entries can replace its tail. Logs
    /// are only truncated between batches. The record stores the complete new end, so a reader need
    /// not remember where earlier batches ended.
    Truncate {
        /// The end of the last batch that is kept.
        end: LogEnd,
    },
    /// A durable snapshot replaces the whole log. Entries before this record are obsolete, and the
    /// next batch follows `end`.
    Install {
        /// The last batch that the snapshot covers.
        end: LogEnd,
    },
}

/// A request to read entries from disk for a lagging member. The shell responds with one call of
/// [`Node::fetched`](super::Node::fetched). Each member has at most one fetch outstanding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The member that needs the entries.
    pub member: NodeId,
    /// The fetch starts with the batch that contains this entry, which is committed.
    pub from: LogIndex,
    /// The fetch stops before the batch that contains this entry.
    pub end: LogIndex,
    /// Size limit in bytes. At least one batch is returned regardless.
    pub bytes_max: usize,
    /// The first index of each term in the range, ascending, starting with the term of `from`. It
    /// identifies truncated batches that remain in a log file: those have a different term at their
    /// index.
    pub terms: Vec<(LogIndex, Term)>,
}

/// A request to read a snapshot chunk for a member that needs compacted entries. The shell responds
/// with one call of [`Node::snapshot_fetched`](super::Node::snapshot_fetched). Each member has at
/// most one such fetch outstanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFetch {
    /// The member that needs the chunk.
    pub member: NodeId,
    /// The last index of the requested snapshot, or `None` for the newest snapshot.
    pub index: Option<LogIndex>,
    /// File offset of the chunk.
    pub offset: u64,
}

/// The result of a [`SnapshotFetch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPart {
    /// The last entry that the snapshot covers.
    pub index: LogIndex,
    /// Its term.
    pub index_term: Term,
    /// Length of the whole file.
    pub total_bytes: u64,
    /// Distinguishes the file from others with the same index and length.
    pub file: u64,
    /// File offset of `bytes`.
    pub offset: u64,
    /// The part; never empty.
    pub bytes: Bytes,
}

/// The destination of a reply. Opaque to the core; the connection may close before the reply is
/// ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyTo {
    /// Connection ID, never reused.
    pub connection: u64,
    /// Request ID within the connection.
    pub tag: u32,
    /// The shell's stamp for measuring the latency of the request.
    pub stamp: u32,
    /// Whether any node may serve the request, also across a change of leader. The request must not
    /// have a session, and all requests of a connection must agree on this.
    pub forwards: bool,
}

impl ReplyTo {
    /// Creates a destination without a latency stamp or forwarding.
    #[must_use]
    pub const fn new(connection: u64, tag: u32) -> ReplyTo {
        ReplyTo { connection, tag, stamp: 0, forwards: false }
    }
}

/// A reply to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The destination.
    pub to: ReplyTo,
    /// The contents.
    pub answer: Answer,
}

/// The contents of a reply. Byte ranges refer to [`Output::values`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A SET was applied.
    Written {
        /// The entry's index.
        version: LogIndex,
    },
    /// A DELETE was applied.
    Deleted {
        /// The entry's index.
        version: LogIndex,
        /// How many of its keys existed.
        count: u32,
    },
    /// A key's value.
    Value {
        /// The key's version.
        version: LogIndex,
        /// Start in `values`.
        start: usize,
        /// End in `values`.
        end: usize,
    },
    /// A large value, shared instead of copied.
    Item {
        /// Index of the item in `values`.
        number: usize,
    },
    /// The key is absent.
    NotFound,
    /// The encoded reply of a command executed on the state.
    Reply {
        /// Index of the command's entry. For a read, the last index that it observed.
        version: LogIndex,
        /// Start in `values`.
        start: usize,
        /// End in `values`.
        end: usize,
    },
    /// The reply to a read of many elements, which the shell encodes.
    LongReply {
        /// The last index that the read observed.
        version: LogIndex,
        /// Index of the reply in `values`.
        number: usize,
    },
    /// A command reply that the core holds until the write reaches its write quorum.
    KeptReply {
        /// Index of the write's entry.
        index: LogIndex,
    },
    /// Several values: an encoded list.
    Values {
        /// Start in `values`.
        start: usize,
        /// End in `values`.
        end: usize,
    },
    /// A count or a length.
    Number(u64),
    /// How widely an entry is durably replicated.
    Copies(Copies),
    /// The request failed.
    Refused(Refusal),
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
    /// The log's disk is full; not applied.
    DiskFull,
    /// The node has had too much in flight for too long; not applied.
    Busy,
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
    /// The user was changed after the request was authorized; not applied.
    Denied,
    /// An import follows a Redis; not applied.
    ReadOnly,
}

impl Answer {
    /// Returns the answer for the client. A command's `reply` is appended to `values`.
    #[must_use]
    pub fn of(outcome: Outcome, reply: &[u8], values: &mut Vec<u8>) -> Answer {
        let version = outcome.version;
        match outcome.applied {
            Applied::RepliedOk
            | Applied::RepliedNull
            | Applied::RepliedNumber(_)
            | Applied::Replied => {
                let start = values.len();
                values.extend_from_slice(reply);
                Answer::Reply { version, start, end: values.len() }
            }
            Applied::Written | Applied::Nothing => Answer::Written { version },
            Applied::Deleted(count) => Answer::Deleted { version, count },
            Applied::SessionExpired => Answer::Refused(Refusal::SessionExpired),
            Applied::MemoryFull => Answer::Refused(Refusal::MemoryLimit),
            Applied::Fenced => Answer::Refused(Refusal::Busy),
            Applied::ReadOnly => Answer::Refused(Refusal::ReadOnly),
            Applied::Moved(slot) => Answer::Refused(Refusal::Moved { slot }),
            Applied::SequenceTooOld => Answer::Refused(Refusal::SequenceTooOld),
        }
    }
}

impl Refusal {
    /// Returns the refusal for a request that cannot wait, unless it is served.
    pub(crate) fn of_route(route: Route) -> Option<Refusal> {
        match route {
            Route::Serve => None,
            Route::Fenced => Some(Refusal::Busy),
            Route::Awaited(slot) | Route::Moved(slot) => Some(Refusal::Moved { slot }),
            Route::Refuse(cause) => Some(Refusal::Sharded(cause)),
        }
    }

    /// The code that every protocol reports.
    #[must_use]
    pub fn code(self) -> ErrorCode {
        match self {
            Refusal::NoLeader | Refusal::NotLeader { .. } => ErrorCode::NoLeader,
            Refusal::LeaderChanged => ErrorCode::LeaderChanged,
            Refusal::QuorumTimeout | Refusal::ReadTimeout => ErrorCode::QuorumTimeout,
            Refusal::QuorumTooLarge { .. } | Refusal::SequenceTooOld => ErrorCode::BadRequest,
            Refusal::OldMembers | Refusal::WrongType | Refusal::ReadOnly => ErrorCode::BadRequest,
            Refusal::Denied => ErrorCode::Denied,
            Refusal::Moved { .. } | Refusal::Sharded(_) => ErrorCode::BadRequest,
            Refusal::SessionExpired => ErrorCode::SessionExpired,
            Refusal::Busy | Refusal::SnapshotFailed => ErrorCode::Busy,
            Refusal::MemoryLimit => ErrorCode::MemoryLimit,
            Refusal::DiskFull => ErrorCode::DiskFull,
            Refusal::ReplyTooLarge | Refusal::RequestTooLarge => ErrorCode::TooLarge,
        }
    }

    /// Returns the human-readable error message.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Refusal::NoLeader => "no leader is known, not applied; try again soon",
            Refusal::NotLeader { .. } => "this node is not the leader, not applied",
            Refusal::LeaderChanged => {
                "the leader changed before the reply; the write may still be applied"
            }
            Refusal::QuorumTimeout => {
                "the write did not reach its quorum in time; it may still be applied"
            }
            Refusal::ReadTimeout => "the read did not reach its quorum in time",
            Refusal::QuorumTooLarge { .. } => "the quorum is larger than the number of voters",
            Refusal::MemoryLimit => {
                "the memory limit (--memory-max) is reached, not applied; delete keys or raise it"
            }
            Refusal::DiskFull => {
                "the log's disk is full, not applied; reads still work; free space and try again"
            }
            Refusal::Busy => "too many writes are pending, not applied; try again later",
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

impl Output {
    /// Clears all buffers and keeps their capacity.
    pub fn clear(&mut self) {
        self.records.clear();
        self.messages.clear();
        self.fetches.clear();
        self.snapshot_fetches.clear();
        self.snapshot_parts.clear();
        self.steps.clear();
        self.replies.clear();
        self.forwarded.clear();
        self.timed.clear();
        self.values.clear();
    }

    /// Converts `answer` to a protocol-independent response. `members` is the node's member list.
    ///
    /// # Panics
    /// When `answer` belongs to another output, or is an [`Answer::LongReply`].
    #[inline]
    #[must_use]
    pub fn response<'a>(&'a self, answer: &Answer, members: &'a MemberList) -> Response<'a> {
        match *answer {
            Answer::Written { version } => Response::Written { version },
            Answer::Deleted { version, count } => Response::Deleted { version, count },
            Answer::Value { version, start, end } => {
                Response::Value { version, value: &self.values.bytes[start..end] }
            }
            Answer::Reply { version, start, end } => {
                Response::Reply { version, reply: &self.values.bytes[start..end] }
            }
            Answer::Item { .. } => value_response(self.values.item(answer)),
            Answer::KeptReply { .. } => unreachable!("the core gives the reply itself"),
            Answer::LongReply { .. } => unreachable!("a long reply is not a response"),
            Answer::NotFound => Response::NotFound,
            Answer::Values { start, end } => {
                let list = ValueList::decode(&self.values.bytes[start..end]);
                Response::Values(list.expect("written by ValueListBuilder"))
            }
            Answer::Number(number) => Response::Number(number),
            Answer::Copies(copies) => Response::Copies(copies),
            Answer::Refused(refusal) => refusal.response(members),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_has_the_client_address_of_the_leader() {
        let members = MemberList::lone(NodeId(2), "10.0.0.2:6379").unwrap();
        let refusal = Refusal::NotLeader { leader: NodeId(2) };
        let leader = "10.0.0.2:6379";
        assert_eq!(refusal.response(&members), Response::NotLeader { leader });
        let output = Output::default();
        let answer = output.response(&Answer::Refused(refusal), &members);
        assert_eq!(answer, Response::NotLeader { leader });
        // A leader that is missing from the member list has no address, so it counts as none.
        let stranger = Refusal::NotLeader { leader: NodeId(3) }.response(&members);
        assert!(matches!(stranger, Response::Error { code: ErrorCode::NoLeader, .. }));
    }
}
