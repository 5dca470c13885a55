//! Snapshots: taking one, compacting the log that it covers, and sending it to members that need
//! compacted entries (Raft paper, section 7).
//!
//! The core chooses the snapshot point and walks the table; the shell writes the file. The file is
//! sent in chunks, from the leader's disk to the member's. Once the member's shell has received and
//! verified it, [`Node::install`] releases the old state. The new state is built afterwards, so the
//! two are never in memory together. Until it is [loaded](Node::loaded), the member votes and
//! appends entries, but does not apply them, serve reads or campaign.

use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::node::{Node, Violation};
use crate::output::{Record, SnapshotFetch, SnapshotPart};
use crate::raft::RaftRole;
use crate::raft::event::EventReason;
use crate::raft::following::Parked;
use crate::raft::log::LogEnd;
use crate::raft::terms::Terms;
use crate::snapshot::SnapshotHead;
use crate::time::Now;
use kvorum_crash::inject_bug;
use kvorum_state::State;
use kvorum_state::sessions::{SessionBounds, SessionSlice};
use kvorum_state::store::WalkSlice;

/// A member that has responded within this many election timeouts counts as reachable, and the log
/// is retained for it.
const REACH_ELECTION_TIMEOUTS: u32 = 20;

impl Node {
    // Taking a snapshot

    /// Starts a snapshot of the current state. Returns `None` if the state is not ready, for
    /// example in the middle of a batch; retry after the next [`poll`](Node::poll).
    ///
    /// # Panics
    /// When another snapshot is in progress.
    pub fn begin_snapshot(&mut self) -> Option<SnapshotHead> {
        if self.is_loading() {
            return None;
        }
        let is_behind = self.log.applied() != self.log.committed();
        self.applying.set_snapshot_waiting(is_behind);
        if is_behind || !self.state.store.is_settled() {
            return None;
        }
        let end = *self.log.committed_end();
        inject_bug!(self, SnapshotOfLaterIndex, end = *self.log.end());
        self.state.sessions.begin_walk(end.index);
        self.state.store.begin_walk(end.index);
        let (members_index, members) = self.membership.committed();
        Some(SnapshotHead {
            end,
            members: members.clone(),
            members_index,
            terms: self.log.terms().between(LogIndex(1), end.index.next()),
            hash_seed: 0,
            state_hash: self.state.hash(),
            keys: self.state.store.len() as u64,
            metadata: self.state.metadata,
        })
    }

    /// Appends about `bytes_max` bytes of the snapshot's sessions, visiting at most `slots_max`
    /// table slots. Must be called until all sessions are written.
    pub fn walk_snapshot_sessions(
        &mut self,
        slots_max: usize,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> SessionSlice {
        inject_bug!(self, SnapshotLosesSessions, return self.state.sessions.skip_walk());
        inject_bug!(self, SnapshotOfUsedSessions, self.state.sessions.forget_cut());
        self.state.sessions.walk(slots_max, bytes_max, out)
    }

    /// Appends about `bytes_max` bytes of the snapshot's items, visiting at most `buckets_max`
    /// buckets.
    pub fn walk_snapshot(
        &mut self,
        buckets_max: usize,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> WalkSlice {
        self.state.store.walk(buckets_max, bytes_max, out)
    }

    /// Returns the size of the pre-images: old versions of items that changed before the walk
    /// reached them.
    #[must_use]
    pub fn stray_bytes(&self) -> usize {
        self.state.store.stray_bytes()
    }

    /// Takes some pre-images and returns their count and encoding, or `None` if none are left.
    pub fn take_strays(&mut self) -> Option<(u32, Vec<u8>)> {
        inject_bug!(self, SnapshotMissesPreImage, return None);
        self.state.store.take_strays()
    }

    /// Ends a completed or aborted snapshot. Returns its buffers, which may be slow to drop.
    pub fn end_snapshot(&mut self) -> impl Send + use<> {
        (self.state.sessions.end_walk(), self.state.store.end_walk())
    }

    // Log compaction

    /// Reports that durable snapshots cover the log up to `snapshot`, and returns the index up to
    /// which the log may be dropped. With `retains_for_members`, entries that reachable members
    /// need are retained.
    pub fn compact(&mut self, snapshot: LogIndex, retains_for_members: bool) -> LogIndex {
        let reach = self.config.election_timeout * REACH_ELECTION_TIMEOUTS;
        inject_bug!(self, CompactsBeyondSnapshot, snapshot = self.log.committed());
        let mut upto = snapshot.min(self.log.committed());
        if let Some(leading) = self.leading.as_ref().filter(|_| retains_for_members) {
            for member in &leading.members {
                let is_within_reach =
                    member.last_contact.is_some_and(|at| self.now.since(at) < reach);
                if is_within_reach {
                    upto = upto.min(member.spares());
                }
            }
        }
        self.log.raise_floor(upto);
        self.log.floor()
    }

    /// Entries up to here may be gone from the disk.
    #[must_use]
    pub fn log_floor(&self) -> LogIndex {
        self.log.floor()
    }

    // The leader's side of an install

    /// Requests the next snapshot chunk for a member, if one is due.
    pub(crate) fn fetch_snapshot_for(&mut self, at: usize) {
        let member = &mut self.leading.as_mut().expect("this node is the leader").members[at];
        let id = member.id;
        if self.outbox.snapshot_fetches.is_outstanding(id) {
            return;
        }
        if let Some((index, offset)) = member.snapshot_part_due() {
            self.outbox.snapshot_fetches.start(id, SnapshotFetch { member: id, index, offset });
        }
    }

    /// Delivers the result of a [`SnapshotFetch`]; `None` if the read failed.
    pub fn snapshot_fetched(&mut self, now: &Now, member: NodeId, part: Option<SnapshotPart>) {
        self.now = now.monotonic;
        self.outbox.snapshot_fetches.finish(member);
        let term = self.raft.term();
        let Some(leading) = &mut self.leading else { return };
        let Some(progress) = leading.member_mut(member) else { return };
        let Some(part) = part else {
            if progress.is_installing() {
                progress.install_fails(self.now);
            }
            return;
        };
        if progress.snapshot_part_sent(&part, self.now) {
            let SnapshotPart { index, index_term, total_bytes, file, offset, bytes } = part;
            let chunk = SnapshotChunk { term, index, index_term, total_bytes, file, offset, bytes };
            self.send(member, Message::SnapshotChunk(chunk));
        }
    }

    pub(crate) fn on_snapshot_ack(
        &mut self,
        from: NodeId,
        index: LogIndex,
        file: u64,
        offset: u64,
    ) {
        let now = self.now;
        let Some(leading) = &mut self.leading else { return };
        let Some(member) = leading.member_mut(from) else { return };
        member.last_contact = Some(now);
        member.snapshot_acknowledged(index, file, offset, now);
    }

    // The member's side

    pub(crate) fn on_snapshot_chunk(
        &mut self,
        from: NodeId,
        chunk: SnapshotChunk,
    ) -> Result<(), Violation> {
        let SnapshotChunk { index, index_term, .. } = chunk;
        if self.has(index, index_term) {
            // The log already contains the snapshot's last entry. The acknowledgement tells the
            // leader so.
            self.following.owes_ack = true;
            return Ok(());
        }
        if index <= self.log.committed() {
            return Err(Violation("its snapshot contradicts committed entries"));
        }
        self.outbox.push_snapshot_chunk(from, chunk);
        Ok(())
    }

    /// Reports that the received snapshot (`index`, `file`) is on disk up to `offset`.
    pub fn snapshot_kept(&mut self, index: LogIndex, file: u64, offset: u64) {
        let Some(leader) = self.raft.leader().filter(|leader| *leader != self.config.id) else {
            return;
        };
        let term = self.raft.term();
        self.send(leader, Message::SnapshotAck { term, index, file, offset });
    }

    /// Whether the log contains this committed entry, which implies that all earlier ones match
    /// too.
    fn has(&mut self, index: LogIndex, term: Term) -> bool {
        if self.log.terms().term_at(index) != Some(term) {
            return false;
        }
        if index > self.log.committed() {
            // A snapshot contains only committed entries, so every leader's log matches up to
            // there.
            let batch = self.log.batch_with(index).expect("uncommitted entries are in memory");
            let end = batch.header().last_index();
            self.following.matched = self.following.matched.max(end);
        }
        true
    }

    /// Replaces the state and the log with a snapshot whose file is durable. Returns the old state,
    /// which must be dropped before loading the snapshot, or `None` if the snapshot is obsolete.
    pub fn install(&mut self, now: &Now, head: SnapshotHead) -> Option<State> {
        self.now = now.monotonic;
        let SnapshotHead { end, terms, members, members_index, .. } = head;
        self.following.owes_ack = true;
        // A snapshot from a known leader cannot end in a future term.
        let is_foreign = end.term > self.raft.term() || self.raft.is_leader();
        if is_foreign || end.index <= self.log.committed() || self.has(end.index, end.term) {
            inject_bug!(self, LateSnapshotReplacesState && !is_foreign, return Some(self.unload()));
            return None;
        }
        if matches!(self.raft.role(), RaftRole::PreCandidate | RaftRole::Candidate) {
            // A candidacy is only valid for the log with which it started.
            self.become_leaderless(EventReason::SnapshotInstalled);
        }
        self.fail_overtaken(end.term);
        self.install_log(end, terms);
        self.adopt_members(members_index, members);
        Some(self.unload())
    }

    /// Takes the state and leaves an empty one.
    fn unload(&mut self) -> State {
        let State { store, metadata, .. } = &self.state;
        let mut rest = State::with_metadata(*metadata, store.secret(), SessionBounds::default());
        rest.history = self.state.history.restarted();
        rest.scripts.inherit(&mut self.state.scripts);
        self.applying.begin_loading();
        let former = std::mem::replace(&mut self.state, rest);
        inject_bug!(self, HistorySurvivesInstall, former = self.with_history_of(former));
        former
    }

    /// Sets the state loaded from the most recently installed snapshot.
    ///
    /// # Panics
    /// When no snapshot is being loaded.
    pub fn loaded(&mut self, mut state: State) {
        self.applying.end_loading();
        state.scripts.inherit(&mut self.state.scripts);
        state.history = std::mem::take(&mut self.state.history);
        // All nodes must order their keys identically, so that a SCAN can resume on any of them.
        state.store.rekey(self.state.store.secret());
        self.state = state;
        inject_bug!(self, EtcdIndexLostAtInstall, self.state.store.etcd = Default::default());
        self.set_notices(self.notices());
        inject_bug!(self.seed_state());
    }

    /// Whether the state is empty because that of an installed snapshot is being loaded.
    #[inline]
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.applying.is_loading()
    }

    /// Continues the log after the startup snapshot, which the log does not reach.
    pub(crate) fn continue_after_snapshot(&mut self, end: LogEnd) {
        if self.raft.term() < end.term {
            // The term was entered before the crash but not yet durable, so no vote was sent in it.
            let vote_lsn = self.log.take_lsn();
            self.raft.enter_term(end.term, vote_lsn);
            self.write_vote();
        }
        let record = (self.log.take_lsn(), Record::Install { end });
        self.keep_record(record);
    }

    fn install_log(&mut self, end: LogEnd, terms: Vec<(LogIndex, Term)>) {
        let terms = Terms::from_firsts(terms, end.index).expect("a snapshot's head is checked");
        let record = self.log.install(end, terms);
        self.keep_record(record);
        self.following.parked = Parked::default();
        self.following.matched = end.index;
    }
}
