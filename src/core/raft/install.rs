//! Snapshots: cutting one, giving up the log that it covers, and handing it to members that lack
//! what was given up (Raft paper, section 7).
//!
//! The core says when a snapshot can be cut and walks the table for it; the shell writes the file.
//! It travels to a member in parts, each read from the leader's disk and written to the member's.
//! When the member's shell has the whole file and has checked every byte, [`Node::install`] gives
//! up the old state, and only then is the new one built: the two never take memory together. Until
//! it is [loaded](Node::loaded) the member votes and takes entries, but neither applies, answers
//! reads nor stands for election.

use kvorum_protocol::peer::{Message, SnapshotChunk};
use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::core::node::{Node, Violation};
use crate::core::output::{Record, SnapshotFetch, SnapshotPart};
use crate::core::raft::RaftRole;
use crate::core::raft::following::Parked;
use crate::core::raft::log::LogEnd;
use crate::core::raft::terms::Terms;
use crate::core::seeded::seeded;
use crate::core::state::State;
use crate::core::state::sessions::{SessionBounds, SessionSlice};
use crate::core::state::snapshot::SnapshotHead;
use crate::core::state::store::WalkSlice;
use crate::core::time::Now;

/// A member that was heard within this many election timeouts is within reach: the log is kept for
/// it.
const REACH_ELECTION_TIMEOUTS: u32 = 20;

impl Node {
    // Cutting

    /// Begins a snapshot of the state as it is now. `None` at a moment when the state is not that
    /// of the end of a batch: try again after the next [`poll`](Node::poll).
    ///
    /// # Panics
    /// While another one is going on.
    pub fn begin_snapshot(&mut self) -> Option<SnapshotHead> {
        if self.is_loading() {
            return None;
        }
        self.applying.awaits_cut = self.log.applied() != self.log.committed();
        if self.applying.awaits_cut || !self.state.store.is_settled() {
            return None;
        }
        let end = *self.log.committed_end();
        seeded!(self, SnapshotOfLaterIndex, end = *self.log.end());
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
            charter: self.state.charter,
        })
    }

    /// Appends the next sessions of the snapshot, about `bytes_max` of them, from at most
    /// `places_max` places of their table. To be called until there are no more.
    pub fn walk_snapshot_sessions(
        &mut self,
        places_max: usize,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> SessionSlice {
        seeded!(self, SnapshotLosesSessions, return self.state.sessions.skip_walk());
        seeded!(self, SnapshotOfUsedSessions, self.state.sessions.forget_cut());
        self.state.sessions.walk(places_max, bytes_max, out)
    }

    /// Appends the next items of the snapshot, about `bytes_max` of them, from at most
    /// `buckets_max` places of the table.
    pub fn walk_snapshot(
        &mut self,
        buckets_max: usize,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> WalkSlice {
        self.state.store.walk(buckets_max, bytes_max, out)
    }

    /// Bytes of items that were changed before the walk has come to them, and are kept for it.
    #[must_use]
    pub fn stray_bytes(&self) -> usize {
        self.state.store.stray_bytes()
    }

    /// Takes some of these items: how many, and their encoding; `None` when there are none left.
    pub fn take_strays(&mut self) -> Option<(u32, Vec<u8>)> {
        seeded!(self, SnapshotMissesPreImage, return None);
        self.state.store.take_strays()
    }

    /// The snapshot is complete, or given up. Answers what was kept for it, which may take long to
    /// drop.
    pub fn end_snapshot(&mut self) -> impl Send + use<> {
        (self.state.sessions.end_walk(), self.state.store.end_walk())
    }

    // Giving up the log

    /// Snapshots cover everything up to `snapshot`, durably. Answers up to where the log may be
    /// given up: less, as long as members within reach need it, unless there is no room for that.
    pub fn compact(&mut self, snapshot: LogIndex, spares_members: bool) -> LogIndex {
        let reach = self.config.election_timeout * REACH_ELECTION_TIMEOUTS;
        seeded!(self, CompactsBeyondSnapshot, snapshot = self.log.committed());
        let mut upto = snapshot.min(self.log.committed());
        if let Some(leading) = self.leading.as_ref().filter(|_| spares_members) {
            for member in &leading.members {
                let is_within_reach = member.heard_at.is_some_and(|at| self.now.since(at) < reach);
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

    /// Has the next part of a snapshot read for a member, if one is due.
    pub(in crate::core) fn fetch_snapshot_for(&mut self, at: usize) {
        let member = &mut self.leading.as_mut().expect("a leader sends").members[at];
        let id = member.id;
        if self.fetching_snapshot.contains(&id) {
            return;
        }
        if let Some((index, offset)) = member.snapshot_part_due() {
            self.fetching_snapshot.push(id);
            self.snapshot_fetches.push(SnapshotFetch { member: id, index, offset });
        }
    }

    /// What a [`SnapshotFetch`] has brought; `None` when it can not be read.
    pub fn snapshot_fetched(&mut self, now: &Now, member: NodeId, part: Option<SnapshotPart>) {
        self.now = now.monotonic;
        self.fetching_snapshot.retain(|waits| *waits != member);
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

    pub(in crate::core) fn on_snapshot_ack(
        &mut self,
        from: NodeId,
        index: LogIndex,
        file: u64,
        offset: u64,
    ) {
        let now = self.now;
        let Some(leading) = &mut self.leading else { return };
        let Some(member) = leading.member_mut(from) else { return };
        member.heard_at = Some(now);
        member.snapshot_acknowledged(index, file, offset, now);
    }

    // The member's side

    pub(in crate::core) fn on_snapshot_chunk(
        &mut self,
        from: NodeId,
        chunk: SnapshotChunk,
    ) -> Result<(), Violation> {
        let SnapshotChunk { index, index_term, .. } = chunk;
        if self.has(index, index_term) {
            // It came late, or for another's sake. The acknowledgement says what is here.
            self.following.owes_ack = true;
            return Ok(());
        }
        if index <= self.log.committed() {
            return Err(Violation("its snapshot contradicts committed entries"));
        }
        self.snapshot_parts.push((from, chunk));
        Ok(())
    }

    /// The `file` of a leader's snapshot up to `index`, of which a part has come, is on the disk up
    /// to `offset`.
    pub fn snapshot_kept(&mut self, index: LogIndex, file: u64, offset: u64) {
        let Some(leader) = self.raft.leader().filter(|leader| *leader != self.config.id) else {
            return;
        };
        let term = self.raft.term();
        self.send(leader, Message::SnapshotAck { term, index, file, offset });
    }

    /// Whether a committed entry is in this log, so that all before it are the leader's too.
    fn has(&mut self, index: LogIndex, term: Term) -> bool {
        if self.log.terms().term_at(index) != Some(term) {
            return false;
        }
        if index > self.log.committed() {
            // A snapshot holds what is committed, and so the log up to there is every leader's.
            let batch = self.log.batch_with(index).expect("what is not committed is in memory");
            let end = batch.header().last_index();
            self.following.matched = self.following.matched.max(end);
        }
        true
    }

    /// Puts a snapshot, whose file is durable here, in the place of state and log. Answers the old
    /// state, which is to be dropped before the snapshot is loaded; `None` when it has come too
    /// late.
    pub fn install(&mut self, now: &Now, head: SnapshotHead) -> Option<State> {
        self.now = now.monotonic;
        let SnapshotHead { end, terms, members, members_index, .. } = head;
        self.following.owes_ack = true;
        // No leader that was heard has cut one in a term to come.
        let is_foreign = end.term > self.raft.term() || self.raft.is_leader();
        if is_foreign || end.index <= self.log.committed() || self.has(end.index, end.term) {
            seeded!(self, LateSnapshotReplacesState && !is_foreign, return Some(self.unload()));
            return None;
        }
        if matches!(self.raft.role(), RaftRole::PreCandidate | RaftRole::Candidate) {
            // Whoever stands for election does so with the log that it had.
            self.raft.become_follower(None);
        }
        self.install_log(end, terms);
        self.adopt_members(members_index, members);
        Some(self.unload())
    }

    /// Takes the state out, and leaves an empty one.
    fn unload(&mut self) -> State {
        let State { store, charter, .. } = &self.state;
        let mut rest = State::with_charter(*charter, store.secret(), SessionBounds::default());
        rest.history = self.state.history.restarted();
        rest.scripts.inherit(&mut self.state.scripts);
        (self.applying.is_loading, self.applying.awaits_cut) = (true, false);
        let former = std::mem::replace(&mut self.state, rest);
        seeded!(self, HistorySurvivesInstall, former = self.with_history_of(former));
        former
    }

    /// This is the state of the snapshot that was installed last.
    ///
    /// # Panics
    /// When the node waits for none.
    pub fn loaded(&mut self, mut state: State) {
        assert!(std::mem::take(&mut self.applying.is_loading), "a snapshot was installed");
        state.scripts.inherit(&mut self.state.scripts);
        state.history = std::mem::take(&mut self.state.history);
        // All nodes of a cluster order their keys alike, so that a SCAN can go on at any of them.
        state.store.rekey(self.state.store.secret());
        self.state = state;
        self.set_notices(self.notices());
        seeded!(self.seed_state());
    }

    /// Whether the state is empty because that of an installed snapshot is being loaded.
    #[inline]
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.applying.is_loading
    }

    /// The snapshot that this node has started from knows more than its log.
    pub(in crate::core) fn go_on_behind_snapshot(&mut self, end: LogEnd) {
        if self.raft.term() < end.term {
            // Entered before the crash, in a record that was not durable yet: no vote was given.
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
