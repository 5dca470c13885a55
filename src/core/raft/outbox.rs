//! The output of Raft: records for the local log, messages, and requests for disk reads.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use kvorum_protocol::peer::{Durability, Message, SnapshotChunk};
use kvorum_protocol::{Batch, LogIndex, Lsn, NodeId, Term};

use crate::raft::log::LogEnd;

/// Maximum number of messages waiting for the term and vote to become durable. Beyond it the oldest
/// are dropped, which Raft tolerates.
const GATED_MAX: usize = 1024;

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
/// [`Raft::fetched`](super::Raft::fetched). Each member has at most one fetch outstanding.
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
/// with one call of [`Raft::snapshot_fetched`](super::Raft::snapshot_fetched). Each member has at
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

/// The I/O that may be performed now.
#[derive(Default)]
pub(crate) struct Ready {
    pub(crate) records: Vec<(Lsn, Record)>,
    pub(crate) messages: Vec<(NodeId, Message)>,
    pub(crate) fetches: Vec<Fetch>,
    pub(crate) snapshot_fetches: Vec<SnapshotFetch>,
    /// Snapshot chunks received from the leader.
    pub(crate) snapshot_chunks: Vec<(NodeId, SnapshotChunk)>,
}

/// The output that has not been taken yet.
#[derive(Default)]
pub(super) struct Outbox {
    pub(super) ready: Ready,
    /// Messages held, in order, until the record at the given LSN is durable.
    gated: VecDeque<(Lsn, NodeId, Message)>,
    /// DURABILITY frames, which are held in the same way.
    notices: VecDeque<(Lsn, NodeId, Durability)>,
    /// The members with an outstanding [`Fetch`].
    pub(super) log_fetches: BTreeSet<NodeId>,
    /// The members with an outstanding [`SnapshotFetch`].
    pub(super) snapshot_fetches: BTreeSet<NodeId>,
}

impl Outbox {
    /// Queues a message that may be sent once the record at `gate` is durable. `durable` is the
    /// last durable record.
    #[inline]
    pub(super) fn send(&mut self, to: NodeId, message: Message, gate: Lsn, durable: Lsn) {
        if gate <= durable {
            self.ready.messages.push((to, message));
            return;
        }
        // Acknowledgements are cumulative, so only the latest one is kept.
        if matches!(message, Message::Ack { .. }) {
            self.gated.retain(|(_, _, held)| !matches!(held, Message::Ack { .. }));
        }
        if self.gated.len() == GATED_MAX {
            self.gated.pop_front();
        }
        self.gated.push_back((gate, to, message));
    }

    /// Queues a frame that may be sent once the record at `gate` is durable.
    pub(super) fn notify(&mut self, to: NodeId, frame: Durability, gate: Lsn) {
        if self.notices.len() == GATED_MAX {
            self.notices.pop_front();
        }
        self.notices.push_back((gate, to, frame));
    }

    /// Drops the held messages, which a new term makes obsolete.
    pub(super) fn drop_gated(&mut self) {
        self.gated.clear();
        self.notices.clear();
    }

    /// Releases the messages that have waited for a record up to `durable`.
    pub(super) fn release(&mut self, durable: Lsn) {
        while let Some((_, to, message)) = self.gated.pop_front_if(|gated| gated.0 <= durable) {
            self.ready.messages.push((to, message));
        }
        while let Some((_, to, frame)) = self.notices.pop_front_if(|held| held.0 <= durable) {
            self.ready.messages.push((to, Message::Durability(frame)));
        }
    }
}
