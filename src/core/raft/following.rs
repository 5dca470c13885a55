//! Log replication on followers and learners (Raft paper, section 5.3), and their per-term state.

use std::collections::VecDeque;

use kvorum_protocol::peer::{Append, ForwardReport, Message};
use kvorum_protocol::{Batch, LogIndex, NodeId, Term};

use crate::node::{Node, Violation};
use crate::raft::membership::list_in;
use crate::time::Instant;
use kvorum_crash::inject_bug;

/// Larger than the leader's window of bytes in flight.
const PARKED_BYTES_MAX: usize = 32 << 20;

/// Received batches that wait for log capacity. They are consecutive, start at the end of the log,
/// and have not been acknowledged.
#[derive(Debug, Default)]
pub struct Parked {
    batches: VecDeque<Batch>,
    bytes: usize,
}

impl Parked {
    /// The first batch.
    pub fn first(&self) -> Option<&Batch> {
        self.batches.front()
    }

    /// Whether the last parked batch ends with this entry.
    pub fn ends_with(&self, index: LogIndex, term: Term) -> bool {
        let last = self.batches.back().map(Batch::header);
        last.is_some_and(|last| (last.last_index(), last.term) == (index, term))
    }

    /// Parks a batch if it is the next one. Drops it if the buffer is full, which Raft tolerates.
    pub fn push(&mut self, batch: Batch) {
        let last = self.batches.back().map(|last| last.header().last_index());
        let is_next = last.is_none_or(|last| batch.header().first_index == last.next());
        if is_next && self.bytes < PARKED_BYTES_MAX {
            self.bytes += batch.bytes().len();
            self.batches.push_back(batch);
        }
    }

    /// Removes and returns the first batch.
    pub fn pop(&mut self) -> Option<Batch> {
        let batch = self.batches.pop_front()?;
        self.bytes -= batch.bytes().len();
        Some(batch)
    }
}

/// The replication state of a follower or learner. Reset in every term.
#[derive(Debug, Default)]
pub struct Following {
    /// The last index known to match the leader's log, always the end of a batch. Acknowledgements
    /// never exceed it.
    pub matched: LogIndex,
    /// The highest round that the leader has asked for.
    pub round: u64,
    /// When the leader's last message arrived.
    pub last_contact: Option<Instant>,
    /// When the leader's process was found to be gone.
    pub lost_at: Option<Instant>,
    /// The leader is waiting for an acknowledgement.
    pub owes_ack: bool,
    /// Batches waiting for log capacity.
    pub parked: Parked,
    /// The checkpoint whose hash the leader has requested, until it is applied.
    pub requested_hash_at: Option<LogIndex>,
    /// The last checkpoint and hash sent to the leader.
    pub sent_hash: Option<(LogIndex, u64)>,
    /// The durable index in the last acknowledgement.
    pub acked_durable: LogIndex,
    /// The leader's commit index, which may be ahead of `matched`.
    pub leader_commit: LogIndex,
    /// The first commit index that the leader has sent.
    pub first_leader_commit: Option<LogIndex>,
    /// The leader's latest report on forwarded writes.
    pub report: Option<ForwardReport>,
}

impl Following {
    /// Whether the log has all entries that were committed when the leader was first heard from.
    pub fn has_caught_up(&self) -> bool {
        self.first_leader_commit.is_some_and(|commit| commit <= self.matched)
    }
}

impl Node {
    pub(crate) fn on_append(&mut self, from: NodeId, append: Append) -> Result<(), Violation> {
        let Append { prev, prev_term, commit, batches, term } = append;
        if batches.iter().any(|batch| batch.header().term > term) {
            return Err(Violation("it contains entries of a later term"));
        }
        // New entries are acknowledged once they are durable, everything else immediately.
        let end_before = self.log.end().index;
        let Some(matched) = self.matched_by(prev, prev_term) else {
            if self.following.parked.ends_with(prev, prev_term) {
                batches.into_iter().for_each(|batch| self.following.parked.push(batch));
                self.following.owes_ack = true;
                return Ok(());
            }
            let (hint, hint_term) = self.log.terms().last_up_to(prev, prev_term);
            let is_repaired = self.log.lacks_former_end();
            self.send(from, Message::AppendReject { term, prev, hint, hint_term, is_repaired });
            return Ok(());
        };
        inject_bug!(self, TruncatesBehindAppend, self.truncate_after(matched, &batches));
        self.following.matched = self.following.matched.max(matched);
        for batch in batches {
            self.take_batch(batch)?;
        }
        self.following.owes_ack |= self.log.end().index <= end_before;
        self.commit_up_to(commit);
        Ok(())
    }

    /// Runs the log consistency check for `prev`. Returns the last index known to match the
    /// leader's log: the end of the batch that contains `prev`, because batches are atomic.
    fn matched_by(&self, prev: LogIndex, prev_term: Term) -> Option<LogIndex> {
        // Committed entries are in the log of every later leader (leader completeness).
        if prev <= self.log.committed() {
            return Some(self.log.committed());
        }
        let own = self.log.terms().term_at(prev)?;
        inject_bug!(self, SkipsLogCheck, own = prev_term);
        if own != prev_term {
            return None;
        }
        let batch = self.log.batch_with(prev).expect("uncommitted entries are in memory");
        Some(batch.header().last_index())
    }

    /// Appends a batch unless it is already in the log. Parks it if the log has no capacity.
    fn take_batch(&mut self, batch: Batch) -> Result<(), Violation> {
        let header = *batch.header();
        if header.last_index() <= self.log.committed() {
            return Ok(());
        }
        if let Some(own) = self.log.batch_with(header.first_index) {
            if *own.header() == header {
                self.following.matched = self.following.matched.max(header.last_index());
                return Ok(());
            }
            self.replace_from(header.first_index, header.term)?;
        }
        if self.following.parked.first().is_some() || !self.has_capacity_for(batch.bytes().len()) {
            self.following.parked.push(batch);
            return Ok(());
        }
        self.append(batch)
    }

    /// Whether the log can take a batch without blocking. A segment still being created does not
    /// count: if its creation failed, vote records would be stuck after the batch.
    fn has_capacity_for(&mut self, batch_bytes: usize) -> bool {
        inject_bug!(self, TakesBeyondRoom && !self.capacity.is_last(), return true);
        self.capacity.request(batch_bytes) && !self.is_backlogged()
    }

    fn append(&mut self, batch: Batch) -> Result<(), Violation> {
        let last = batch.header().last_index();
        let list = list_in(&batch).map_err(Violation)?;
        let staged = self.log.append(batch).map_err(Violation)?;
        self.keep_record(staged);
        self.following.matched = last;
        if let Some(list) = list {
            self.membership.append(last, list);
            self.follow_members();
        }
        Ok(())
    }

    /// Appends parked batches while the log has capacity.
    pub(crate) fn take_parked(&mut self) {
        while let Some(bytes) = self.following.parked.first().map(|batch| batch.bytes().len())
            && self.has_capacity_for(bytes)
        {
            let batch = self.following.parked.pop().expect("there is a first one");
            if self.append(batch).is_err() {
                // The batch is invalid. The leader resends it, and the violation is reported then.
                self.following.parked = Parked::default();
            }
        }
    }

    /// Truncates the log from `first`, where it conflicts with the leader's. These entries were
    /// never committed.
    fn replace_from(&mut self, first: LogIndex, term: Term) -> Result<(), Violation> {
        let own = self.log.batch_with(first).expect("it was found").header();
        if first <= self.log.committed() {
            return Err(Violation("it contradicts committed entries"));
        }
        if first <= self.following.matched || own.first_index != first || own.term == term {
            return Err(Violation("it contradicts earlier entries of its term"));
        }
        let truncated = self.log.truncate(first);
        self.keep_record(truncated);
        self.revert_members();
        Ok(())
    }

    pub(crate) fn on_heartbeat(&mut self, commit: LogIndex, round: u64) {
        self.following.owes_ack = true;
        self.following.round = self.following.round.max(round);
        self.commit_up_to(commit);
    }

    /// Advances the commit index to the leader's, as far as the logs are known to match.
    pub(crate) fn commit_up_to(&mut self, commit: LogIndex) {
        let matched = self.following.matched;
        inject_bug!(self, CommitsUnmatched, matched = self.log.end().index);
        self.following.first_leader_commit.get_or_insert(commit);
        // A heartbeat can overtake the entries that it commits.
        self.following.leader_commit = self.following.leader_commit.max(commit);
        // `matched` is the end of a batch, and so is what a leader commits.
        let committed = self.following.leader_commit.min(matched);
        if committed > self.log.committed() {
            self.log.commit(committed);
            self.settle_members();
        }
    }

    /// Sends an acknowledgement if the leader expects one or more entries are durable.
    pub(crate) fn acknowledge(&mut self) {
        let Some(leader) = self.raft.leader() else { return };
        let matched = self.following.matched;
        let durable = self.log.durable().min(matched);
        inject_bug!(self, AcksBeforeDurable, durable = matched);
        if !self.following.owes_ack && durable == self.following.acked_durable {
            return;
        }
        self.following.owes_ack = false;
        self.following.acked_durable = durable;
        let (term, round) = (self.raft.term(), self.following.round);
        self.send(leader, Message::Ack { term, round, matched, durable });
        self.send_clock(&[leader]);
    }
}
