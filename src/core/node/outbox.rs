//! Holds the output that a node produces between calls of `poll` and `seal`.

use std::collections::VecDeque;

use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::{Lsn, NodeId};

use crate::output::{Answer, Fetch, Output, Record, Refusal, Reply, ReplyTo, SnapshotFetch};
use crate::values::Values;

/// Maximum number of messages waiting for the term and vote to become durable. Beyond it the oldest
/// are dropped, which Raft tolerates.
const GATED_MAX: usize = 1024;

/// The records, messages, fetches and replies that are not yet in an [`Output`].
#[derive(Default)]
pub(crate) struct Outbox {
    records: Vec<(Lsn, Record)>,
    messages: Vec<(NodeId, Message)>,
    /// Messages held, in order, until the record at the given LSN is durable.
    gated: VecDeque<(Lsn, NodeId, Message)>,
    /// Requests to read the log and snapshots from disk for lagging members.
    pub(crate) log_fetches: Fetches<Fetch>,
    pub(crate) snapshot_fetches: Fetches<SnapshotFetch>,
    /// Snapshot chunks received from the leader.
    snapshot_chunks: Vec<(NodeId, SnapshotChunk)>,
    replies: Vec<Reply>,
    /// The bytes that `replies` refer to.
    pub(crate) values: Values,
}

impl Outbox {
    /// Queues a record for the local log.
    pub(crate) fn push_record(&mut self, lsn: Lsn, record: Record) {
        self.records.push((lsn, record));
    }

    /// Returns the queued records.
    pub(crate) fn records(&self) -> &[(Lsn, Record)] {
        &self.records
    }

    /// Queues a message that may be sent once the record at `gate` is durable. `durable` is the
    /// last durable record.
    #[inline]
    pub(crate) fn send(&mut self, to: NodeId, message: Message, gate: Lsn, durable: Lsn) {
        if gate <= durable {
            self.messages.push((to, message));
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

    /// Drops the held messages, which a new term makes obsolete.
    pub(crate) fn drop_gated(&mut self) {
        self.gated.clear();
    }

    /// Queues a received snapshot chunk to be written to disk.
    pub(crate) fn push_snapshot_chunk(&mut self, from: NodeId, chunk: SnapshotChunk) {
        self.snapshot_chunks.push((from, chunk));
    }

    /// Queues a reply to a client.
    pub(crate) fn reply(&mut self, to: ReplyTo, answer: Answer) {
        self.replies.push(Reply { to, answer });
    }

    /// Queues an error reply to a client.
    pub(crate) fn refuse(&mut self, to: ReplyTo, refusal: Refusal) {
        self.reply(to, Answer::Refused(refusal));
    }

    /// Moves the records to `out`.
    #[inline]
    pub(crate) fn drain_records(&mut self, out: &mut Output) {
        out.records.append(&mut self.records);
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

    /// Moves the fetches, the snapshot chunks and the messages that may be sent to `out`. `durable`
    /// is the last durable record.
    pub(crate) fn drain_peer_output(&mut self, durable: Lsn, out: &mut Output) {
        out.messages.append(&mut self.messages);
        while let Some((_, to, message)) = self.gated.pop_front_if(|gated| gated.0 <= durable) {
            out.messages.push((to, message));
        }
        out.fetches.append(&mut self.log_fetches.queued);
        out.snapshot_fetches.append(&mut self.snapshot_fetches.queued);
        out.snapshot_parts.append(&mut self.snapshot_chunks);
    }
}

/// Disk reads of one kind, at most one outstanding per member.
pub(crate) struct Fetches<T> {
    queued: Vec<T>,
    /// The members whose fetch is queued or with the shell.
    outstanding: Vec<NodeId>,
}

impl<T> Default for Fetches<T> {
    fn default() -> Fetches<T> {
        Fetches { queued: Vec::new(), outstanding: Vec::new() }
    }
}

impl<T> Fetches<T> {
    /// Whether `member` has an outstanding fetch.
    pub(crate) fn is_outstanding(&self, member: NodeId) -> bool {
        self.outstanding.contains(&member)
    }

    /// Queues a fetch for a member that has none outstanding.
    pub(crate) fn start(&mut self, member: NodeId, fetch: T) {
        self.outstanding.push(member);
        self.queued.push(fetch);
    }

    /// Records that the shell has completed the fetch for `member`.
    pub(crate) fn finish(&mut self, member: NodeId) {
        self.outstanding.retain(|id| *id != member);
    }
}
