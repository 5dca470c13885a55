//! The follower's and learner's side of replication (Raft paper, section 5.3), and what such a node
//! knows of its leader in the current term.

use std::collections::VecDeque;

use kvorum_protocol::peer::{Append, Message};
use kvorum_protocol::{Batch, LogIndex, NodeId, Term};

use crate::core::node::{Node, Violation};
use crate::core::raft::membership::list_in;
use crate::core::seeded::seeded;
use crate::core::time::Instant;

/// More than a leader has on its way at once.
const PARKED_BYTES_MAX: usize = 32 << 20;

/// Batches that the leader has sent and the log has no room for yet: consecutive ones, the first of
/// which follows the end of the log. Nobody was told that they are here.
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

    /// Whether there are any and the last one ends with this entry.
    pub fn ends_with(&self, index: LogIndex, term: Term) -> bool {
        let last = self.batches.back().map(Batch::header);
        last.is_some_and(|last| (last.last_index(), last.term) == (index, term))
    }

    /// Keeps a batch, if it is the next one. What is too much is dropped, as any message may be.
    pub fn push(&mut self, batch: Batch) {
        let last = self.batches.back().map(|last| last.header().last_index());
        let is_next = last.is_none_or(|last| batch.header().first_index == last.next());
        if is_next && self.bytes < PARKED_BYTES_MAX {
            self.bytes += batch.bytes().len();
            self.batches.push_back(batch);
        }
    }

    /// Gives out the first batch.
    pub fn pop(&mut self) -> Option<Batch> {
        let batch = self.batches.pop_front()?;
        self.bytes -= batch.bytes().len();
        Some(batch)
    }
}

/// A follower's or learner's side of replication. New in every term.
#[derive(Debug, Default)]
pub struct Following {
    /// Up to here this log is known to be the leader's: the end of a batch. Acknowledgements never
    /// go beyond.
    pub matched: LogIndex,
    /// The highest round that the leader has asked for.
    pub round: u64,
    /// When the leader was heard last.
    pub heard_at: Option<Instant>,
    /// When the leader's process was found to be gone.
    pub lost_at: Option<Instant>,
    /// The leader waits for an answer.
    pub owes_ack: bool,
    /// What waits for room in the log.
    pub parked: Parked,
    /// The checkpoint whose hash the leader wants to know, as long as it is not reached.
    pub asked_hash_at: Option<LogIndex>,
    /// The checkpoint and the hash that the leader was told last.
    pub told_hash: Option<(LogIndex, u64)>,
    /// What was durable in the last acknowledgement.
    pub acked_durable: LogIndex,
}

impl Node {
    pub(in crate::core) fn on_append(
        &mut self,
        from: NodeId,
        append: Append,
    ) -> Result<(), Violation> {
        let Append { prev, prev_term, commit, batches, term } = append;
        if batches.iter().any(|batch| batch.header().term > term) {
            return Err(Violation("it brings entries of a later term"));
        }
        // Entries that are new here are acknowledged when they are durable; all else at once.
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
        seeded!(self, TruncatesBehindAppend, self.cut_behind(matched, &batches));
        self.following.matched = self.following.matched.max(matched);
        for batch in batches {
            self.take_batch(batch)?;
        }
        self.following.owes_ack |= self.log.end().index <= end_before;
        self.commit_up_to(commit);
        Ok(())
    }

    /// Up to where this log is the leader's, if it has the leader's entry at `prev`: the end of
    /// the batch that holds it, since a batch is made and stored as a whole.
    fn matched_by(&self, prev: LogIndex, prev_term: Term) -> Option<LogIndex> {
        // What is committed is in the log of every later leader (leader completeness).
        if prev <= self.log.committed() {
            return Some(self.log.committed());
        }
        let own = self.log.terms().term_at(prev)?;
        seeded!(self, SkipsLogCheck, own = prev_term);
        if own != prev_term {
            return None;
        }
        let batch = self.log.batch_with(prev).expect("what is not committed is in memory");
        Some(batch.header().last_index())
    }

    /// Takes a batch into the log, unless it is there, as soon as there is room.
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
        if self.following.parked.first().is_some() || !self.has_room_for(batch.bytes().len()) {
            self.following.parked.push(batch);
            return Ok(());
        }
        self.append(batch)
    }

    /// Nothing is given to the log that could have to wait there, be it that the next segment is
    /// still being made: if it can not be, a vote would have to wait behind it.
    fn has_room_for(&mut self, batch_bytes: usize) -> bool {
        seeded!(self, TakesBeyondRoom && !self.room.is_last(), return true);
        self.room.ask(batch_bytes) && !self.is_backlogged()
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

    /// Takes what has waited for room into the log, as far as there is room now.
    pub(in crate::core) fn take_parked(&mut self) {
        while let Some(bytes) = self.following.parked.first().map(|batch| batch.bytes().len())
            && self.has_room_for(bytes)
        {
            let batch = self.following.parked.pop().expect("there is a first one");
            if self.append(batch).is_err() {
                // It does not fit. The leader sends it again, and then is told so.
                self.following.parked = Parked::default();
            }
        }
    }

    /// The leader has another batch at `first`: this one's, and all behind it, were never
    /// committed.
    fn replace_from(&mut self, first: LogIndex, term: Term) -> Result<(), Violation> {
        let own = self.log.batch_with(first).expect("it was found").header();
        if first <= self.log.committed() {
            return Err(Violation("it contradicts committed entries"));
        }
        if first <= self.following.matched || own.first_index != first || own.term == term {
            return Err(Violation("it contradicts what its term has said before"));
        }
        let truncated = self.log.truncate(first);
        self.keep_record(truncated);
        self.take_back_members();
        Ok(())
    }

    pub(in crate::core) fn on_heartbeat(&mut self, commit: LogIndex, round: u64) {
        self.following.owes_ack = true;
        self.following.round = self.following.round.max(round);
        self.commit_up_to(commit);
    }

    /// The leader has committed this: so has this node, as far as its log is the leader's.
    pub(in crate::core) fn commit_up_to(&mut self, commit: LogIndex) {
        let matched = self.following.matched;
        seeded!(self, CommitsUnmatched, matched = self.log.end().index);
        // `matched` is the end of a batch, and so is what a leader commits.
        let decided = commit.min(matched);
        if decided > self.log.committed() {
            self.log.commit(decided);
            self.settle_members();
        }
    }

    /// Tells the leader how far this log is, if it has asked or more is durable.
    pub(in crate::core) fn acknowledge(&mut self) {
        let Some(leader) = self.raft.leader() else { return };
        let matched = self.following.matched;
        let durable = self.log.durable().min(matched);
        seeded!(self, AcksBeforeDurable, durable = matched);
        if !self.following.owes_ack && durable == self.following.acked_durable {
            return;
        }
        self.following.owes_ack = false;
        self.following.acked_durable = durable;
        let (term, round) = (self.raft.term(), self.following.round);
        self.send(leader, Message::Ack { term, round, matched, durable });
        self.tell_clock(&[leader]);
    }
}
