//! Log replication on followers and learners (Raft paper, section 5.3), and their per-term state.

use std::collections::VecDeque;

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::{Append, Durability, Lease, Message};
use kvorum_protocol::{Batch, LogIndex, NodeId, Term};

use crate::conditions::Condition;
use crate::raft::Raft;
use crate::raft::holding::Holding;
use crate::raft::local::Local;
use crate::raft::membership::list_in;
use crate::raft::receive::Violation;
use crate::time::Instant;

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

    /// Whether any parked batch ends with this entry. After a probe, the leader resends them all.
    /// A rejection would cause another probe, and would interrupt the snapshot that this node may
    /// need.
    pub fn has_batch_ending_with(&self, index: LogIndex, term: Term) -> bool {
        let found = self.batches.binary_search_by_key(&index, |it| it.header().last_index());
        found.is_ok_and(|at| self.batches[at].header().term == term)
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
    /// The leader's request for a promise, until it is made.
    pub lease_request: Option<Lease>,
    pub(super) holding: Holding,
    /// When the leader's last message arrived.
    pub last_contact: Option<Instant>,
    /// When the leader's process was found to be gone.
    pub lost_at: Option<Instant>,
    /// The leader is waiting for an acknowledgement.
    pub owes_ack: bool,
    /// Batches waiting for log capacity.
    pub parked: Parked,
    /// The durable index in the last acknowledgement.
    pub acked_durable: LogIndex,
    /// The [confirmation](super::unsynced) that has followed it.
    pub confirmed: Option<Durability>,
    /// An [uncertain](super::uncertainty) member's target.
    pub target: Option<LogIndex>,
    /// The leader's commit index, which may be ahead of `matched`.
    pub leader_commit: LogIndex,
    /// The leader's durable index, as it has last [announced](super::announcing) it.
    pub announced: LogIndex,
    /// The first commit index that the leader has sent.
    pub first_leader_commit: Option<LogIndex>,
}

impl Following {
    pub(super) fn on_leader_contact(&mut self, local: &mut Local) {
        self.last_contact = Some(local.now);
        local.postpone_election();
    }

    pub(super) fn on_append(
        &mut self,
        local: &mut Local,
        from: NodeId,
        append: Append,
    ) -> Result<(), Violation> {
        let Append { prev, prev_term, commit, batches, term, .. } = append;
        if batches.iter().any(|batch| batch.header().term > term) {
            return Err(Violation("it contains entries of a later term"));
        }
        // New entries are acknowledged once they are durable, everything else immediately.
        let end_before = local.log.end().index;
        let Some(matched) = local.matched_by(prev, prev_term) else {
            if self.parked.has_batch_ending_with(prev, prev_term) {
                batches.into_iter().for_each(|batch| self.parked.push(batch));
                self.owes_ack = true;
                return Ok(());
            }
            let (hint, hint_term) = local.log.terms().last_up_to(prev, prev_term);
            let is_repaired = local.log.lacks_former_end();
            local.send(from, Message::AppendReject { term, prev, hint, hint_term, is_repaired });
            return Ok(());
        };
        inject_bug!(local, TruncatesBehindAppend, self.truncate_after(local, matched, &batches));
        self.matched = self.matched.max(matched);
        for batch in batches {
            self.take_batch(local, batch)?;
        }
        self.owes_ack |= local.log.end().index <= end_before;
        self.commit_up_to(local, commit);
        Ok(())
    }

    /// Appends a batch unless it is already in the log. Parks it if the log has no capacity.
    fn take_batch(&mut self, local: &mut Local, batch: Batch) -> Result<(), Violation> {
        let header = *batch.header();
        if header.last_index() <= local.log.committed() {
            return Ok(());
        }
        if let Some(own) = local.log.batch_with(header.first_index) {
            if *own.header() == header {
                self.matched = self.matched.max(header.last_index());
                return Ok(());
            }
            self.replace_from(local, header.first_index, header.term)?;
        }
        if self.parked.first().is_some() || !local.has_capacity_for(batch.bytes().len()) {
            self.parked.push(batch);
            return Ok(());
        }
        self.append(local, batch)
    }

    fn append(&mut self, local: &mut Local, batch: Batch) -> Result<(), Violation> {
        let last = batch.header().last_index();
        let list = list_in(&batch).map_err(Violation)?;
        let staged = local.log.append(batch).map_err(Violation)?;
        local.keep_record(staged);
        self.matched = last;
        // A commit waits until a holder has the entry, but not for its sync.
        self.owes_ack |= self.holding.may_hold();
        if let Some(list) = list {
            local.membership.append(last, list);
            local.follow_members();
        }
        Ok(())
    }

    /// Appends parked batches while the log has capacity.
    fn take_parked(&mut self, local: &mut Local) {
        while let Some(bytes) = self.parked.first().map(|batch| batch.bytes().len())
            && local.has_capacity_for(bytes)
        {
            let batch = self.parked.pop().expect("there is a first one");
            if self.append(local, batch).is_err() {
                // The batch is invalid. The leader resends it, and the violation is reported then.
                self.parked = Parked::default();
            }
            // A snapshot frees only the committed part of the log.
            self.commit_up_to(local, self.leader_commit);
        }
    }

    /// Truncates the log from `first`, where it conflicts with the leader's. These entries were
    /// never committed.
    fn replace_from(
        &self,
        local: &mut Local,
        first: LogIndex,
        term: Term,
    ) -> Result<(), Violation> {
        let own = local.log.batch_with(first).expect("it was found").header();
        if first <= local.log.committed() {
            return Err(Violation("it contradicts committed entries"));
        }
        if first <= self.matched || own.first_index != first || own.term == term {
            return Err(Violation("it contradicts earlier entries of its term"));
        }
        let truncated = local.log.truncate(first);
        local.keep_record(truncated);
        local.revert_members();
        Ok(())
    }

    pub(super) fn on_heartbeat(&mut self, local: &mut Local, commit: LogIndex, round: u64) {
        self.owes_ack = true;
        self.round = self.round.max(round);
        self.commit_up_to(local, commit);
    }

    /// Advances the commit index to the leader's, as far as the logs are known to match.
    fn commit_up_to(&mut self, local: &mut Local, commit: LogIndex) {
        let matched = self.matched;
        inject_bug!(local, CommitsUnmatched, matched = local.log.end().index);
        self.first_leader_commit.get_or_insert(commit);
        // A heartbeat can overtake the entries that it commits.
        self.leader_commit = self.leader_commit.max(commit);
        // `matched` is the end of a batch, and so is what a leader commits.
        let committed = self.leader_commit.min(matched);
        if committed > local.log.committed() {
            local.log.commit(committed);
            local.settle_members();
        }
    }

    /// Returns the round for an acknowledgement. It is 0 while that may omit entries which only
    /// this node has [committed](super::announcing), before a repair or a restart.
    pub(super) fn confirmed_round(&self, local: &Local) -> u64 {
        let (term, log) = (local.election.term(), &local.log);
        let is_short = log.durable_claim().term == term && log.lost_until() > log.synced();
        // Even entries of this term count only once an Append has compared their checksums.
        let is_unmatched =
            log.end().term == term && log.end().index > self.matched.max(self.leader_commit);
        if is_short || is_unmatched { 0 } else { self.round }
    }

    /// Sends an acknowledgement if the leader expects one or more entries are durable.
    fn acknowledge(&mut self, local: &mut Local) {
        let Some(leader) = local.election.leader() else { return };
        let matched = self.matched;
        let durable = local.log.synced().min(matched);
        inject_bug!(local, AcksBeforeDurable, durable = matched);
        let confirmed = self.progress(local);
        if !self.owes_ack && durable == self.acked_durable && confirmed == self.confirmed {
            return;
        }
        self.owes_ack = false;
        self.acked_durable = durable;
        self.confirmed = confirmed;
        let (term, round) = (local.election.term(), self.confirmed_round(local));
        local.send(leader, Message::Ack { term, round, matched, durable });
        confirmed.into_iter().for_each(|frame| local.notify(leader, frame));
        local.send_clock(&[leader]);
    }
}

impl Local {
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

    /// Whether the log can take a batch without blocking. A segment still being created does not
    /// count: if its creation failed, vote records would be stuck after the batch.
    fn has_capacity_for(&mut self, batch_bytes: usize) -> bool {
        inject_bug!(self, TakesBeyondRoom && !self.log.capacity.is_last(), return true);
        // A stopped member does not request a larger segment, which would lower its limit.
        !self.health.conditions().has(Condition::DiskTooSmall)
            && self.log.request_capacity(batch_bytes)
            && !self.log.awaits_apply_or_snapshot()
            && self.health.space.accept_batch(batch_bytes)
    }
}

impl Raft {
    /// On a follower, appends the parked batches that fit, and acknowledges the durable entries.
    pub(crate) fn acknowledge(&mut self) {
        self.following.take_parked(&mut self.local);
        self.following.acknowledge(&mut self.local);
    }

    /// Returns the commit index in the leader's first message. A leader returns its last entry.
    #[must_use]
    pub fn first_known_commit(&self) -> Option<LogIndex> {
        if self.is_leader() {
            Some(self.log().end().index)
        } else {
            self.following.first_leader_commit
        }
    }

    /// Whether the log has all entries that were committed at the leader's first message.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.following.first_leader_commit.is_some_and(|commit| commit <= self.following.matched)
    }
}
