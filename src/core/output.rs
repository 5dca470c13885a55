//! The output of the core in each turn.

use std::time::Duration;

use kvorum_commands::{CommandNumber, SlowCommand, Work};
use kvorum_protocol::limits::LONG_REPLY_BYTES_MIN;
use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::resp::SharedLongReply;
use kvorum_protocol::{Copies, LogIndex, Lsn, MemberList, NodeId, Response, ValueList};
use kvorum_state::outcome::{Applied, ApplyResult};
use kvorum_state::shards::Route;
use kvorum_state::store::{Item, SharedItem};

use crate::raft::{Fetch, Ready, Record, SnapshotFetch};
use crate::refusal::Refusal;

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
    /// The connection and the index of each forwarded write that was applied, and of each write
    /// that was appended after its dry run. Its reply follows.
    pub forwarded: Vec<(u64, LogIndex)>,
    /// The writes of this node's clients that have added to the backlog of a search index.
    pub document_writes: Vec<ReplyTo>,
    /// The bytes that the replies refer to.
    pub values: Values,
    /// How long it took to execute some requests; see
    /// [`time_writes`](crate::SettingEvents::time_writes) and [`ReplyTo::is_timed`].
    pub timed: Vec<TimedRequest>,
}

/// The time that it took to apply a write, or to execute a read that had to wait.
#[derive(Debug)]
pub struct TimedRequest {
    /// Its command.
    pub command: CommandNumber,
    /// The part of the command that was timed.
    pub work: Work,
    /// The duration.
    pub took: Duration,
    /// Its reply address, if a client of this node has sent it.
    pub sender: Option<ReplyTo>,
    /// Its arguments, if it was slow.
    pub slow: Option<SlowCommand>,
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
    /// Whether the core times a read whose reply comes later. The shell times the other reads.
    pub is_timed: bool,
    /// Whether a read leaves the use of its keys unchanged.
    pub is_no_touch: bool,
}

impl ReplyTo {
    /// The first of the reserved connection IDs, which no client has.
    pub const INTERNAL: u64 = u64::MAX << 17;

    /// Creates a destination without a latency stamp or forwarding.
    #[must_use]
    pub const fn new(connection: u64, tag: u32) -> ReplyTo {
        ReplyTo { connection, tag, stamp: 0, forwards: false, is_timed: false, is_no_touch: false }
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

impl Answer {
    /// Whether the request has succeeded, and the answer shares nothing with the store.
    #[inline(always)]
    #[must_use]
    pub fn is_copied(&self) -> bool {
        !matches!(self, Answer::Item { .. } | Answer::LongReply { .. } | Answer::Refused(_))
    }

    /// Returns the answer for the client. A command's `reply` is appended to `values`, and
    /// `limit` returns the limit that has refused it.
    #[inline]
    pub(crate) fn of(
        outcome: ApplyResult,
        reply: &[u8],
        values: &mut Vec<u8>,
        limit: impl FnOnce() -> Refusal,
    ) -> Answer {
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
            Applied::MemoryFull => Answer::Refused(limit()),
            Applied::Fenced => Answer::Refused(Refusal::Busy),
            Applied::ReadOnly => Answer::Refused(Refusal::ReadOnly),
            Applied::Moved(slot) => Answer::Refused(Refusal::Moved { slot }),
            Applied::SequenceTooOld => Answer::Refused(Refusal::SequenceTooOld),
        }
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
        self.document_writes.clear();
        self.timed.clear();
        self.values.clear();
    }

    /// Converts `answer` to a protocol-independent response. `members` is the node's member list.
    ///
    /// # Panics
    /// When `answer` belongs to another output, or is an [`Answer::LongReply`].
    #[inline(always)]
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

    /// Takes Raft's output, except for the records.
    pub(crate) fn take_peer_output(&mut self, ready: &mut Ready) {
        self.messages.append(&mut ready.messages);
        self.fetches.append(&mut ready.fetches);
        self.snapshot_fetches.append(&mut ready.snapshot_fetches);
        self.snapshot_parts.append(&mut ready.snapshot_chunks);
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
}

/// The replies that arise between two polls.
#[derive(Default)]
pub(crate) struct Replies {
    replies: Vec<Reply>,
    /// The bytes that `replies` refer to.
    pub(crate) values: Values,
}

impl Replies {
    /// Queues a reply to a client.
    pub(crate) fn reply(&mut self, to: ReplyTo, answer: Answer) {
        self.replies.push(Reply { to, answer });
    }

    /// Queues an error reply to a client.
    pub(crate) fn refuse(&mut self, to: ReplyTo, refusal: Refusal) {
        self.reply(to, Answer::Refused(refusal));
    }

    /// Moves the replies to `out`.
    #[inline]
    pub(crate) fn drain_replies(&mut self, out: &mut Output) {
        if !self.replies.is_empty() {
            let moved = out.values.append(&mut self.values);
            let replies = self.replies.drain(..);
            out.replies.extend(replies.map(|it| Reply { answer: moved(it.answer), ..it }));
        }
    }
}

/// The values that [`Answer`]s refer to.
#[derive(Debug, Default)]
pub struct Values {
    /// Copied values, concatenated.
    pub bytes: Vec<u8>,
    /// Large values, which are not copied.
    items: Vec<SharedItem>,
    long_replies: Vec<SharedLongReply>,
    /// Total size of the values in `items`, and the minimum size of `long_replies`.
    item_bytes: usize,
}

impl Values {
    /// Captures the current value of an item.
    #[inline]
    pub(super) fn keep(&mut self, item: &Item) -> Answer {
        if let Some(shared) = item.share() {
            self.item_bytes += item.value().len();
            self.items.push(shared);
            return Answer::Item { number: self.items.len() - 1 };
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(item.value());
        Answer::Value { version: item.version(), start, end: self.bytes.len() }
    }

    /// Returns the shared item that holds the value of `answer`, or `None` if the value was copied.
    #[inline]
    #[must_use]
    pub fn item(&self, answer: &Answer) -> Option<&Item> {
        let Answer::Item { number } = *answer else { return None };
        Some(&self.items[number])
    }

    /// Keeps a long reply that was read at `version`.
    #[cold]
    pub(super) fn keep_long_reply(&mut self, version: LogIndex, reply: SharedLongReply) -> Answer {
        self.item_bytes += LONG_REPLY_BYTES_MIN;
        self.long_replies.push(reply);
        Answer::LongReply { version, number: self.long_replies.len() - 1 }
    }

    /// Returns the reply of an [`Answer::LongReply`].
    #[must_use]
    pub fn long_reply(&self, number: usize) -> &SharedLongReply {
        &self.long_replies[number]
    }

    /// Returns the total size of copied and shared values.
    #[inline]
    pub(super) fn total_bytes(&self) -> usize {
        self.bytes.len() + self.item_bytes
    }

    /// Moves all values out of `other`. Returns a function that rebases its answers onto `self`.
    pub(super) fn append(&mut self, other: &mut Values) -> impl Fn(Answer) -> Answer + use<> {
        let (offset, items) = (self.bytes.len(), self.items.len());
        let long_replies = self.long_replies.len();
        self.long_replies.append(&mut other.long_replies);
        self.bytes.append(&mut other.bytes);
        self.items.append(&mut other.items);
        self.item_bytes += std::mem::take(&mut other.item_bytes);
        move |mut answer| {
            match &mut answer {
                Answer::Value { start, end, .. }
                | Answer::Values { start, end }
                | Answer::Reply { start, end, .. } => {
                    *start += offset;
                    *end += offset;
                }
                Answer::Item { number } => *number += items,
                Answer::LongReply { number, .. } => *number += long_replies,
                _ => {}
            }
            answer
        }
    }

    /// Clears the buffers and keeps up to 1 MiB of capacity for copied values.
    pub(super) fn clear(&mut self) {
        const KEPT_BYTES: usize = 1 << 20;
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
        self.items.clear();
        self.long_replies.clear();
        self.item_bytes = 0;
    }
}

/// Returns the response to a GET.
#[inline]
pub(super) fn value_response(found: Option<&Item>) -> Response<'_> {
    match found {
        Some(item) => Response::Value { version: item.version(), value: item.value() },
        None => Response::NotFound,
    }
}
/// A step for another group. Its outcome must be passed to
/// [`Node::step_replied`](crate::Node::step_replied).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepRequest {
    /// Identifies the request.
    pub id: u64,
    /// The number of the group, whose addresses are in the map.
    pub group: u32,
    /// The lane. Each lane of each group has at most one request in flight.
    pub lane: Lane,
    /// The encoded [`Call`](kvorum_protocol::command::Call), which is a write.
    pub call: Vec<u8>,
}

/// A sequence of steps to one group that does not wait for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Announcements.
    Announce,
    /// The steps of a move.
    Move,
    /// Pub/sub messages. Unlike other steps, these must not be applied twice.
    Publish,
    /// The outcomes of earlier moves, the secret and probes.
    Upkeep,
}

/// `poll` stops once its replies hold this many bytes of values. The shell then polls again.
pub(super) const POLL_VALUES_BYTES_SOFT: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use kvorum_protocol::ErrorCode;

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
        std::assert_matches!(stranger, Response::Error { code: ErrorCode::NoLeader, .. });
    }
}
