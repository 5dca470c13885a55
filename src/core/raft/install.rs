//! Log compaction, and snapshots for members that need compacted entries (Raft paper, section 7).
//!
//! A snapshot is an opaque file, sent in chunks from the leader's disk to the member's. Until it is
//! loaded, the member votes and appends entries, but does not apply them or campaign.

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::{LogIndex, MemberList, NodeId, Term};

use crate::raft::Raft;
use crate::raft::event::EventReason;
use crate::raft::following::{Following, Parked};
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::log::LogEnd;
use crate::raft::outbox::{Record, SnapshotFetch, SnapshotPart};
use crate::raft::receive::Violation;
use crate::raft::role::RaftRole;
use crate::raft::terms::Terms;
use crate::time::Now;

/// A member that has responded within this many election timeouts counts as reachable, and the log
/// is retained for it.
const REACH_ELECTION_TIMEOUTS: u32 = 20;

impl Raft {
    /// Reports that durable snapshots cover the log up to `snapshot`, and returns the index up to
    /// which the log may be dropped. With `retains_for_members`, entries that reachable members
    /// need are retained.
    pub fn compact(&mut self, snapshot: LogIndex, retains_for_members: bool) -> LogIndex {
        let reach = self.local.config.election_timeout * REACH_ELECTION_TIMEOUTS;
        inject_bug!(self.local, CompactsBeyondSnapshot, snapshot = self.local.log.committed());
        let mut upto = snapshot.min(self.local.log.committed());
        if let Some(leading) = self.leading.as_ref().filter(|_| retains_for_members) {
            for member in &leading.members {
                let is_within_reach =
                    member.last_contact.is_some_and(|at| self.local.now.since(at) < reach);
                if is_within_reach {
                    upto = upto.min(member.spares());
                }
            }
        }
        self.local.log.raise_floor(upto);
        self.local.log.floor()
    }

    /// Sends a member the newest snapshot, in place of entries for which it has no space.
    pub fn send_snapshot(&mut self, member: NodeId) {
        inject_bug!(self.local, StoppedMemberGetsNoSnapshot, return);
        if let Some(progress) = self.leading.as_mut().and_then(|it| it.member_mut(member)) {
            progress.install_newest(self.local.now);
        }
    }

    /// Delivers the result of a [`SnapshotFetch`]; `None` if the read failed.
    pub fn snapshot_fetched(&mut self, now: &Now, member: NodeId, part: Option<SnapshotPart>) {
        self.local.now = now.monotonic;
        self.local.outbox.snapshot_fetches.remove(&member);
        let term = self.local.election.term();
        let Some(leading) = &mut self.leading else { return };
        let Some(progress) = leading.member_mut(member) else { return };
        let Some(part) = part else {
            if progress.is_installing() {
                progress.install_fails(self.local.now);
            }
            return;
        };
        if progress.snapshot_part_sent(&part, self.local.now) {
            let SnapshotPart { index, index_term, total_bytes, file, offset, bytes } = part;
            let chunk = SnapshotChunk { term, index, index_term, total_bytes, file, offset, bytes };
            self.local.send(member, Message::SnapshotChunk(chunk));
        }
    }

    /// Reports that the received snapshot (`index`, `file`) is on disk up to `offset`.
    pub fn snapshot_kept(&mut self, index: LogIndex, file: u64, offset: u64) {
        let Some(leader) =
            self.local.election.leader().filter(|leader| *leader != self.local.config.id)
        else {
            return;
        };
        let term = self.local.election.term();
        self.local.send(leader, Message::SnapshotAck { term, index, file, offset });
    }

    /// Replaces the log with a durable snapshot that ends at `end`. Returns false if the snapshot
    /// is obsolete.
    pub(crate) fn install(
        &mut self,
        end: LogEnd,
        terms: Terms,
        members_index: LogIndex,
        members: MemberList,
    ) -> bool {
        self.following.owes_ack = true;
        // A snapshot from a known leader cannot end in a future term.
        let is_foreign = end.term > self.local.election.term() || self.local.election.is_leader();
        if is_foreign
            || end.index <= self.local.log.committed()
            || self.following.has(&self.local, end.index, end.term)
        {
            return false;
        }
        if matches!(self.local.election.role(), RaftRole::PreCandidate | RaftRole::Candidate) {
            // A candidacy is only valid for the log with which it started.
            self.local.become_leaderless(EventReason::SnapshotInstalled);
        }
        self.following.install_log(&mut self.local, end, terms);
        self.local.adopt_members(members_index, members);
        true
    }
}

impl Leading {
    /// Requests the next snapshot chunk for a member, if one is due.
    pub(super) fn fetch_snapshot_for(&mut self, local: &mut Local, at: usize) {
        let member = &mut self.members[at];
        let id = member.id;
        // A transfer keeps its file open, and so takes this node's disk space.
        let is_futile = local.health.conditions_of(id).lack_space() && !member.installs_fitting();
        if is_futile || local.outbox.snapshot_fetches.contains(&id) {
            return;
        }
        if let Some((index, offset)) = member.snapshot_part_due() {
            local.outbox.snapshot_fetches.insert(id);
            local.outbox.ready.snapshot_fetches.push(SnapshotFetch { member: id, index, offset });
        }
    }

    pub(super) fn on_snapshot_ack(
        &mut self,
        local: &Local,
        from: NodeId,
        index: LogIndex,
        file: u64,
        offset: u64,
    ) {
        let now = local.now;
        let Some(member) = self.member_mut(from) else { return };
        member.last_contact = Some(now);
        member.snapshot_acknowledged(index, file, offset, now);
    }
}

impl Following {
    pub(super) fn on_snapshot_chunk(
        &mut self,
        local: &mut Local,
        from: NodeId,
        chunk: SnapshotChunk,
    ) -> Result<(), Violation> {
        let SnapshotChunk { index, index_term, .. } = chunk;
        if self.has(local, index, index_term) {
            // The log already contains the snapshot's last entry. The acknowledgement tells the
            // leader so.
            self.owes_ack = true;
            return Ok(());
        }
        if index <= local.log.committed() {
            return Err(Violation("its snapshot contradicts committed entries"));
        }
        if local.health.space.accept_snapshot(chunk.total_bytes) {
            local.outbox.ready.snapshot_chunks.push((from, chunk));
        }
        Ok(())
    }

    /// Whether the log contains this committed entry, which implies that all earlier ones match
    /// too.
    fn has(&mut self, local: &Local, index: LogIndex, term: Term) -> bool {
        if local.log.terms().term_at(index) != Some(term) {
            return false;
        }
        if index > local.log.committed() {
            // A snapshot contains only committed entries, so every leader's log matches up to
            // there.
            let batch = local.log.batch_with(index).expect("uncommitted entries are in memory");
            let end = batch.header().last_index();
            self.matched = self.matched.max(end);
        }
        true
    }

    fn install_log(&mut self, local: &mut Local, end: LogEnd, terms: Terms) {
        let record = local.log.install(end, terms);
        local.keep_record(record);
        self.parked = Parked::default();
        self.matched = end.index;
    }
}

impl Local {
    /// Continues the log after the startup snapshot, which the log does not reach.
    pub(super) fn continue_after_snapshot(&mut self, end: LogEnd) {
        if self.election.term() < end.term {
            // The term was entered before the crash but not yet durable, so no vote was sent in it.
            let vote_lsn = self.log.take_lsn();
            self.election.enter_term(end.term, vote_lsn);
            self.write_vote();
        }
        let record = (self.log.take_lsn(), Record::Install { end });
        self.keep_record(record);
    }
}
