//! Messages between nodes: Raft, reads and state hash checks.

use bytes::Bytes;

use super::durability::Durability;
use super::forward::{Forward, ForwardReport};
use super::grant::Grant;
use crate::batch::Batch;
use crate::types::{LogIndex, LogTimeMs, Term};

/// A message from one node to another. The connection identifies both.
///
/// The network may lose, duplicate, delay and reorder messages. A receiver with a higher term than
/// `term` replies, if at all, with its own term, and a receiver with a lower one adopts it (Raft
/// paper, section 5.1). The exceptions are [`PreVoteRequest`](Message::PreVoteRequest) and granted
/// [`PreVoteReply`](Message::PreVoteReply) messages, whose term no node has entered yet, and a
/// `VoteRequest` that arrives while a leader is alive. `Lease`, `Durability` and `Time` change
/// neither the term nor the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would grant a vote (Raft thesis, section 9.6). Changes no state.
    PreVoteRequest {
        /// The term that the sender would enter.
        term: Term,
        /// Index of the sender's last entry.
        last: LogIndex,
        /// Term of that entry.
        last_term: Term,
    },
    /// The reply to a pre-vote request.
    PreVoteReply {
        /// The term asked about when granted, else the receiver's own.
        term: Term,
        /// Whether it would.
        granted: bool,
    },
    /// Requests a vote (Raft paper, section 5.2).
    VoteRequest {
        /// The candidate's term.
        term: Term,
        /// Index of the candidate's last entry.
        last: LogIndex,
        /// Term of that entry.
        last_term: Term,
        /// The election is a leadership transfer, so voters ignore the live leader.
        is_transfer: bool,
    },
    /// The reply to a vote request, sent once the vote is durable.
    VoteReply {
        /// The voter's term.
        term: Term,
        /// Whether the vote is given.
        granted: bool,
    },
    /// AppendEntries (Raft paper, section 5.3). Without entries, it probes for `prev`.
    Append(Append),
    /// The entry at `prev` of an Append is not in the receiver's log.
    AppendReject {
        /// The receiver's term.
        term: Term,
        /// `prev` of the Append.
        prev: LogIndex,
        /// The last entry of the receiver that may be in the leader's log: the highest index up to
        /// `prev` whose term is at most the term asked for.
        hint: LogIndex,
        /// The term of that entry.
        hint_term: Term,
        /// A repair truncated the receiver's log, so its earlier acknowledgements no longer count.
        is_repaired: bool,
    },
    /// The leader is alive.
    Heartbeat {
        /// The leader's term.
        term: Term,
        /// The leader's commit index.
        commit: LogIndex,
        /// The leadership confirmation round (Raft paper, section 8; thesis 6.4). It increases
        /// within a term, and its acknowledgement confirms all earlier reads.
        round: u64,
    },
    /// A follower's progress. One Ack answers all Heartbeats and Appends of an event loop
    /// iteration, and another follows when a sync advances `durable`.
    Ack {
        /// The follower's term.
        term: Term,
        /// The highest round seen in this term.
        round: u64,
        /// The last index known to match the leader's log.
        matched: LogIndex,
        /// The last durable index, `durable <= matched`. Commit and W count this index.
        durable: LogIndex,
    },
    /// The sender's wall clock, sent along with heartbeats, their replies and votes. The leader
    /// derives log time from the clocks of a majority of voters.
    Clock {
        /// The sender's term.
        term: Term,
        /// Its wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
    },
    /// Stand for election now (thesis, section 3.10).
    TimeoutNow {
        /// The leader's term.
        term: Term,
    },
    /// Asks the leader for the index that a linearizable read must wait for.
    ReadIndexRequest {
        /// The sender's term.
        term: Term,
        /// A request id, which the sender never reuses while it runs.
        id: u64,
    },
    /// The read index, sent after the leader has confirmed its leadership.
    ReadIndexReply {
        /// The leader's term.
        term: Term,
        /// From the request.
        id: u64,
        /// The commit index when the request arrived.
        index: LogIndex,
        /// The leader's log time, for a member that accepts cluster version 12.
        time: Option<LeaderTime>,
    },
    /// Asks for the receiver's last durable entry, for reads with an explicit R.
    DurableRequest {
        /// The sender's term.
        term: Term,
        /// A request id, which the sender never reuses while it runs.
        id: u64,
    },
    /// The reply to a `DurableRequest`.
    DurableReply {
        /// The voter's term.
        term: Term,
        /// From the request.
        id: u64,
        /// Index of its last durable entry.
        last: LogIndex,
        /// Term of that entry.
        last_term: Term,
    },
    /// Asks for the state hash at `index`. The leader sends it periodically to all other members.
    StateHashRequest {
        /// The leader's term.
        term: Term,
        /// A multiple of the number of entries between two hashes.
        index: LogIndex,
    },
    /// The state hash. Not sent if the member no longer has it.
    StateHashReply {
        /// The member's term.
        term: Term,
        /// From the request.
        index: LogIndex,
        /// The hash.
        hash: u64,
    },
    /// Members have applied the same entries and have different states. From the leader.
    StateDiffers {
        /// The leader's term.
        term: Term,
        /// The applied index at which the hashes differ.
        index: LogIndex,
        /// The hash of a majority of voters; a member with another hash must stop. If no hash has a
        /// majority, the leader's hash.
        hash: u64,
        /// Whether `hash` has a majority.
        is_majority: bool,
    },
    /// Forwards clients' writes.
    Forward(Forward),
    /// The leader's progress with forwarded writes.
    ForwardReport(ForwardReport),
    /// The use of keys, for eviction. Sent only to a member that accepts cluster version 12.
    Usage {
        /// The sender's term.
        term: Term,
        /// The purpose of the message.
        step: UsageStep,
        /// The records, which only the store decodes.
        records: Bytes,
    },
    /// A snapshot chunk, for a member that needs entries that the leader has compacted.
    SnapshotChunk(SnapshotChunk),
    /// A member's snapshot progress. The leader resumes from `offset`.
    SnapshotAck {
        /// The member's term.
        term: Term,
        /// The last entry that the snapshot covers.
        index: LogIndex,
        /// The file id from [`SnapshotChunk::file`].
        file: u64,
        /// The length of the file's prefix that is on the member's disk.
        offset: u64,
    },
    /// Obtains or grants the leader's read lease.
    Lease(Lease),
    /// Lends a part of that lease. Sent only between members that accept cluster version 12.
    Grant(Grant),
    /// Confirms entries before they are synced.
    Durability(Durability),
    /// The leader's log time. Sent only to a member that accepts cluster version 12.
    Time {
        /// The leader's term.
        term: Term,
        /// The leader's latest reading.
        time: LeaderTime,
    },
}

/// The purpose of a [`Message::Usage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageStep {
    /// The message has records, and needs no reply.
    Report,
    /// The sender requests the records of all keys.
    Request {
        /// The first bucket of the table that the sender lacks.
        first: u16,
    },
    /// The message has the last records for a request.
    Reply {
        /// From the request.
        first: u16,
        /// The bucket after the last one that was sent.
        end: u16,
    },
}

/// A reading of the leader's log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTime {
    /// The log time that a batch would have got when the leader sent the message.
    pub log: LogTimeMs,
    /// The leader's monotonic clock at that moment. It orders the readings of one term.
    pub monotonic_ns: u64,
}

/// A chunk of a snapshot file. The file's own checksums protect the bytes, and the receiver
/// verifies the whole file before using any of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The leader's term.
    pub term: Term,
    /// The last entry that the snapshot covers.
    pub index: LogIndex,
    /// Its term.
    pub index_term: Term,
    /// Length of the whole file.
    pub total_bytes: u64,
    /// Distinguishes this file from other nodes' snapshots with the same index and length.
    /// Identical files have the same id, so another node can resume the transfer.
    pub file: u64,
    /// The offset of `bytes` in the file.
    pub offset: u64,
    /// The part; never empty.
    pub bytes: Bytes,
}

/// Entries of the leader's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The leader's term.
    pub term: Term,
    /// The entry right before the first of `batches`.
    pub prev: LogIndex,
    /// Its term.
    pub prev_term: Term,
    /// The checksum of the batch that contains `prev`. Only an Append without batches can have it,
    /// because each batch has that of its predecessor.
    pub prev_crc: Option<u32>,
    /// Likewise, the checksum of the first batch with entries in `prev_term`.
    pub term_crc: Option<u32>,
    /// The leader's commit index.
    pub commit: LogIndex,
    /// Consecutive batches, starting after `prev`. May be empty.
    pub batches: Vec<Batch>,
}

/// A leader's request for a promise, or a member's promise, not to elect another leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Whether this is the promise.
    pub is_promise: bool,
    /// The leader's term.
    pub term: Term,
    /// The leader's monotonic clock before it sent the request. The promise repeats it.
    pub monotonic_ns: u64,
    /// The leader's wall clock at that time. The promise repeats it.
    pub wall_ms: u64,
    /// The duration of the promise, which may be shorter than the requested one.
    pub duration_ms: u64,
}

/// One of two connections to a peer, so that heartbeats never queue behind bulk data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Small messages that elections, reads and acknowledgements wait for.
    Control,
    /// Entries and snapshots.
    Bulk,
}

impl Message {
    /// The term that the message names.
    #[must_use]
    pub fn term(&self) -> Term {
        match *self {
            Message::PreVoteRequest { term, .. }
            | Message::PreVoteReply { term, .. }
            | Message::VoteRequest { term, .. }
            | Message::VoteReply { term, .. }
            | Message::Append(Append { term, .. })
            | Message::AppendReject { term, .. }
            | Message::Heartbeat { term, .. }
            | Message::Ack { term, .. }
            | Message::Clock { term, .. }
            | Message::TimeoutNow { term }
            | Message::ReadIndexRequest { term, .. }
            | Message::ReadIndexReply { term, .. }
            | Message::DurableRequest { term, .. }
            | Message::DurableReply { term, .. }
            | Message::SnapshotChunk(SnapshotChunk { term, .. })
            | Message::SnapshotAck { term, .. }
            | Message::Lease(Lease { term, .. })
            | Message::Grant(Grant { term, .. })
            | Message::Durability(Durability { term, .. })
            | Message::Time { term, .. }
            | Message::StateHashRequest { term, .. }
            | Message::StateHashReply { term, .. }
            | Message::Forward(Forward { term, .. })
            | Message::ForwardReport(ForwardReport { term, .. })
            | Message::Usage { term, .. }
            | Message::StateDiffers { term, .. } => term,
        }
    }

    /// Returns the lane that carries the message.
    #[must_use]
    pub fn lane(&self) -> Lane {
        match self {
            Message::Append(_) | Message::SnapshotChunk(_) | Message::Forward(_) => Lane::Bulk,
            Message::Usage { .. } => Lane::Bulk,
            _ => Lane::Control,
        }
    }
}
