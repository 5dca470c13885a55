//! Rebuilds the state from a snapshot and the log.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_crash as crash;
use kvorum_crash::{Suspect, inject_bug};
use kvorum_protocol::peer::Level;
use kvorum_protocol::{
    Batch, BatchHeader, DecodeError, LogIndex, Lsn, Member, MemberList, NodeId, Op, Request, Term,
    batch,
};
use kvorum_state::State;
use kvorum_state::apply::{apply, for_each_entry};
use kvorum_state::sessions::SessionBounds;
use kvorum_state::store::HashSecret;
use kvorum_state::store::tier::{self, Tier, Tiering};

use crate::raft::{DirtyFlag, EntryId, LogEnd, LogStart};
use crate::requests::authorization::UndecidedUsers;
use crate::shards::Gap;
use crate::snapshot::SnapshotHead;

/// The state of a log replay. Records arrive in LSN order, and the WAL has checked that they are
/// consistent with each other.
///
/// In a cluster, only entries known to be committed are applied. The rest stay in memory, because
/// another leader may replace them. A node that has always been the only member is its own
/// majority, so its entries are committed and applied as they are read.
///
/// With a snapshot, the log may start anywhere before the snapshot's end, or with later entries
/// that it goes on to truncate. Nothing is applied until the snapshot's last batch has been read. A
/// log that never reaches that batch is discarded and continues after the snapshot
/// (`Record::Install`).
pub struct Recovery {
    pub(super) state: State,
    pub(super) log: LogStart,
    pub(super) term: Term,
    pub(super) voted_for: Option<NodeId>,
    /// The dirty flag that the start has found.
    pub flag: DirtyFlag,
    /// Whether the files are a copy that may lack entries.
    pub(super) is_copy: bool,
    /// The last gap that was applied.
    pub(super) last_gap: Option<Gap>,
    /// The node that owns the log.
    own: Option<NodeId>,
    /// Member lists by entry index: the last one known to be committed, and all later ones.
    pub(super) lists: Vec<(LogIndex, MemberList)>,
    /// Every member list so far contained only this node.
    was_always_alone: bool,
    /// Where the snapshot ends; index 0 without one.
    base: LogEnd,
    /// The log read so far passes through `base`.
    reached: bool,
    /// The highest commit index found in a record.
    commit_hint: LogIndex,
    /// The entries that a restore treats as no-ops, each with its description once it was skipped.
    pub(super) skipped: BTreeMap<LogIndex, Option<String>>,
    /// The injected bug, if any.
    #[cfg(feature = "seeded-bugs")]
    pub bug: Option<kvorum_crash::injected_bugs::Bug>,
}

/// An intact record that this version cannot replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// A member list cannot be decoded.
    #[error("the member list: {0}")]
    Members(DecodeError),
    /// A truncation removes committed entries or splits a batch.
    #[error("it truncates committed entries")]
    Truncation,
    /// The log continues after a snapshot that is missing.
    #[error("it continues after the snapshot at index {0}, which is missing")]
    SnapshotMissing(LogIndex),
}

impl Recovery {
    /// Starts with an empty state. `secret` keys the store's hash function.
    #[must_use]
    pub fn new(secret: impl Into<HashSecret>) -> Recovery {
        Recovery::with_session_bounds(secret, SessionBounds::default())
    }

    /// Like `new`, with custom session limits. For tests.
    #[must_use]
    pub fn with_session_bounds(secret: impl Into<HashSecret>, bounds: SessionBounds) -> Recovery {
        Recovery {
            state: State::new(secret, bounds),
            log: LogStart::default(),
            term: Term(0),
            voted_for: None,
            flag: DirtyFlag::default(),
            is_copy: false,
            last_gap: None,
            own: None,
            lists: Vec::new(),
            was_always_alone: true,
            base: LogEnd::default(),
            reached: true,
            commit_hint: LogIndex(0),
            skipped: BTreeMap::new(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }

    /// Lets an empty state have cold values.
    #[must_use]
    pub fn with_tiering(mut self, tiering: Option<Tiering>) -> Recovery {
        tier::enable(&mut self.state.store, tiering);
        self
    }

    /// Sets the node that owns the log, which is needed to detect a single-node cluster.
    #[must_use]
    pub fn of(self, own: NodeId) -> Recovery {
        let is_own = |(_, list): &(LogIndex, MemberList)| is_alone_in(list, own);
        let was_always_alone = self.lists.iter().all(is_own);
        Recovery { own: Some(own), was_always_alone, ..self }
    }

    /// Starts from the state of a snapshot, before any log record is read.
    #[must_use]
    pub fn from_snapshot(head: SnapshotHead, state: State) -> Recovery {
        let terms = head.log_terms();
        let SnapshotHead { end, members, members_index, .. } = head;
        Recovery {
            state,
            log: LogStart { committed: end, terms, ..LogStart::default() },
            term: Term(0),
            voted_for: None,
            flag: DirtyFlag::default(),
            is_copy: false,
            last_gap: None,
            own: None,
            lists: vec![(members_index, members)],
            was_always_alone: false,
            base: end,
            reached: false,
            commit_hint: LogIndex(0),
            skipped: BTreeMap::new(),
            #[cfg(feature = "seeded-bugs")]
            bug: None,
        }
    }

    /// Maps the memory of the script interpreter, which the node then keeps.
    ///
    /// # Errors
    /// When the address space is too small.
    pub fn reserve_script_memory(&mut self) -> Result<(), rustix::io::Errno> {
        self.state.scripts.reserve()
    }

    /// Makes the node start as after a power failure, unless its cluster version is too old for
    /// that, or it has not run since a restore. Returns whether it does. Call it after the replay.
    pub fn become_uncertain(&mut self) -> bool {
        let is_unused = self.state.metadata.is_restored() && self.term == self.base.term;
        let is_possible = self.state.metadata.rules().commits_unsynced && !is_unused;
        if is_possible {
            self.flag = DirtyFlag { level: Level::Relaxed, is_certain: false };
            self.is_copy = true;
        }
        is_possible
    }

    /// Starts the replay after `lsn`, given the term, vote and log end at that position.
    ///
    /// # Panics
    /// When a record has already been replayed.
    pub fn start(&mut self, lsn: Lsn, term: Term, voted_for: Option<NodeId>, end: LogEnd) {
        assert_eq!(self.log.last_lsn, Lsn(0), "the beginning comes first");
        self.term = term;
        self.voted_for = voted_for;
        self.log.last_lsn = lsn;
        self.log.floor = end.index;
        self.reached &= end.index <= self.base.index;
        self.continue_after(end);
    }

    /// Records that the log ended at `former_end` before a repair.
    pub fn set_former_end(&mut self, former_end: EntryId) {
        self.log.former_end = self.log.former_end.max(former_end);
    }

    /// Sets the end of the log read so far.
    fn continue_after(&mut self, end: LogEnd) {
        self.log.end = end;
        self.reached |= end == self.base;
    }

    /// Replays the batch at `lsn`, which [`batch::check`] has accepted.
    ///
    /// # Errors
    /// When it contains something that this version cannot replay.
    ///
    /// # Panics
    /// When it does not continue the log.
    pub fn batch(
        &mut self,
        lsn: Lsn,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(), ReplayError> {
        assert_eq!(header.first_index, self.log.end.index.next(), "the log was checked");
        self.log.last_lsn = lsn;
        self.continue_after(LogEnd::of(header));
        self.log.end.reach(&mut self.log.former_end);
        if header.last_index() <= self.base.index {
            return Ok(());
        }
        if !self.reached {
            // The batch follows entries that conflict with the snapshot, so it is obsolete or about
            // to be truncated.
            return Ok(());
        }
        self.learn_members(header, bytes)?;
        self.log.terms.push_batch(header, batch::is_gap(bytes));
        if self.log.uncommitted.is_empty() && (self.is_alone() || self.is_decided(header)) {
            self.apply(header, bytes);
        } else {
            let copy = Batch::decode(Bytes::copy_from_slice(bytes));
            self.log.uncommitted.push_back(copy.expect("the bytes were checked"));
        }
        Ok(())
    }

    /// A member list takes effect as soon as it is in the log (Raft paper, section 6). It is always
    /// the only entry of its batch.
    fn learn_members(&mut self, header: &BatchHeader, bytes: &[u8]) -> Result<(), ReplayError> {
        if header.count > 1 {
            return Ok(());
        }
        for (_, command) in batch::entries(header.first_index, bytes) {
            if let Op::Membership(members) = command.op {
                let list = MemberList::decode(members).map_err(ReplayError::Members)?;
                self.was_always_alone &= self.own.is_some_and(|own| is_alone_in(&list, own));
                self.lists.push((header.first_index, list));
            }
        }
        Ok(())
    }

    fn is_alone(&self) -> bool {
        inject_bug!(self, RecoveryAppliesAll, return true);
        self.was_always_alone && !self.lists.is_empty()
    }

    fn is_decided(&self, header: &BatchHeader) -> bool {
        header.last_index() <= self.commit_hint
    }

    fn apply(&mut self, header: &BatchHeader, bytes: &[u8]) {
        let (offset, first) = (batch::BATCH_HEADER_BYTES, header.first_index);
        if let Some(tier) = Tier::of(&self.state.store) {
            tier.load_now(&|each| {
                for (_, command) in batch::entries(first, bytes) {
                    self.state.needed_items(&Request::Write(command), each);
                }
            });
        }
        let _ = for_each_entry(
            bytes,
            offset,
            first,
            &mut self.state,
            |state| &state.store,
            |state, entry| {
                let suspect =
                    || Suspect { index: entry.index, command: entry.command, connection: None };
                if let Some(description) = self.skipped.get_mut(&entry.index) {
                    *description = Some(suspect().to_string());
                    state.store.clock.advance(entry.index, header.log_time);
                } else {
                    crash::applying(&suspect, || apply(state, header.log_time, entry));
                }
                ControlFlow::Continue(())
            },
        );
        if batch::is_gap(bytes) {
            self.last_gap = Some((header.term, first..header.last_index()));
        }
        // A gap has no entry that would do this.
        self.state.store.clock.advance(header.last_index(), header.log_time);
        tier::catch_up(&mut self.state.store);
        self.log.committed = LogEnd::of(header);
        let decided = self.lists.partition_point(|(index, _)| *index <= header.last_index());
        self.lists.drain(..decided.saturating_sub(1));
    }

    /// Replays the term and vote record at `lsn`.
    pub fn term_vote(&mut self, lsn: Lsn, term: Term, voted_for: Option<NodeId>) {
        self.term = term;
        self.voted_for = voted_for;
        self.log.last_lsn = lsn;
    }

    /// Replays the repair record at `lsn`. It replaces a damaged log tail, and preserves that
    /// tail's term, vote and last entry.
    pub fn repair(&mut self, lsn: Lsn, term: Term, voted_for: Option<NodeId>, former_end: EntryId) {
        self.set_former_end(former_end);
        inject_bug!(self, RepairForgetsVote, return self.term_vote(lsn, self.term, self.voted_for));
        self.term_vote(lsn, term, voted_for);
    }

    /// Replays the record at `lsn`, which truncates the log after `end`.
    ///
    /// # Errors
    /// When it removes committed entries or splits a batch.
    pub fn truncate(&mut self, lsn: Lsn, end: LogEnd) -> Result<(), ReplayError> {
        if !self.reached || end.index < self.base.index {
            // The entries that the snapshot covers were still uncommitted when this record was
            // written.
            self.log.last_lsn = lsn;
            self.leave_snapshot();
            self.log.floor = self.log.floor.min(end.index);
            self.continue_after(end);
            return Ok(());
        }
        let uncommitted = &mut self.log.uncommitted;
        while uncommitted.pop_back_if(|last| last.header().last_index() > end.index).is_some() {}
        let last = uncommitted.back().map_or(self.log.committed, |last| LogEnd::of(last.header()));
        if last != end {
            return Err(ReplayError::Truncation);
        }
        self.log.end = end;
        self.log.terms.truncate(end.index);
        self.log.last_lsn = lsn;
        self.lists.retain(|(index, _)| *index <= end.index);
        Ok(())
    }

    /// Replays the record at `lsn`, which replaces the log up to `end` with a snapshot.
    ///
    /// # Errors
    /// When that snapshot is neither the loaded one nor an older one.
    pub fn install(&mut self, lsn: Lsn, end: LogEnd) -> Result<(), ReplayError> {
        if end.index > self.base.index || end.index == self.base.index && end != self.base {
            return Err(ReplayError::SnapshotMissing(end.index));
        }
        inject_bug!(self, VoteLostAtInstall, (self.term, self.voted_for) = (end.term, None));
        self.log.last_lsn = lsn;
        self.leave_snapshot();
        self.log.floor = end.index;
        self.continue_after(end);
        self.log.end.reach(&mut self.log.former_end);
        Ok(())
    }

    /// Discards the entries read after the snapshot's end.
    fn leave_snapshot(&mut self) {
        self.reached = false;
        self.log.uncommitted.clear();
        self.lists.truncate(1);
        self.log.terms.truncate(self.base.index);
    }

    /// Discards a log that does not reach the snapshot. Returns the snapshot's end in that case,
    /// for which the caller must write an install record.
    pub(super) fn void_log(&mut self) -> Option<LogEnd> {
        if self.reached {
            return None;
        }
        self.log.floor = self.base.index;
        self.continue_after(self.base);
        Some(self.base)
    }

    /// Returns the history ID of the snapshot, if the log does not pass through the snapshot.
    #[must_use]
    pub fn detached_history_id(&self) -> Option<u64> {
        (!self.reached).then_some(self.state.metadata.history_id)
    }

    /// Whether the log has committed other entries than those of the snapshot.
    #[must_use]
    pub fn contradicts_snapshot(&self) -> bool {
        !self.reached && self.commit_hint.min(self.log.end.index) > self.base.index
    }

    /// Applies the entries up to `commit`, which are known to be committed.
    pub fn committed(&mut self, commit: LogIndex) {
        self.commit_hint = self.commit_hint.max(commit);
        while let Some(first) = self.log.uncommitted.front() {
            if !self.is_decided(first.header()) {
                break;
            }
            let batch = self.log.uncommitted.pop_front().expect("there is a first");
            self.apply(batch.header(), batch.bytes());
        }
    }

    /// Index of the last entry read.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.log.end.index.max(self.base.index)
    }

    /// Returns the log's end before a repair, until the log reaches it again.
    #[must_use]
    pub fn former_end(&self) -> Option<EntryId> {
        let end = if self.reached { self.log.end } else { self.base };
        Some(self.log.former_end).filter(|former| end.id() < *former)
    }

    /// Returns the last index that this node ever held, on which other members may rely.
    #[must_use]
    pub fn claimed_index(&self) -> LogIndex {
        let former = self.former_end().map_or(LogIndex(0), |former| former.index);
        self.last_index().max(former)
    }

    /// The current term, as far as it was read.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Returns the hash of the state after the last applied entry.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        self.state.hash()
    }

    /// How many keys there are.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.state.store.keys()
    }

    /// Looks up a member in the earlier member lists, provided that the latest list is not known to
    /// be committed.
    #[must_use]
    pub fn earlier_member(&self, id: NodeId) -> Option<&Member> {
        let (last, earlier) = self.lists.split_last()?;
        let is_open = last.0 > self.log.committed.index;
        earlier.iter().rev().find_map(|(_, list)| list.get(id)).filter(|_| is_open)
    }

    /// Returns the user changes that are not known to be committed, if there are any.
    #[must_use]
    pub fn undecided_users(&self) -> Option<UndecidedUsers> {
        UndecidedUsers::find(&self.state.store, self.log.uncommitted.iter())
    }

    /// Returns the highest cluster version among the entries not known to be committed, or 0.
    pub(crate) fn unapplied_version(&self) -> u16 {
        let entries = self.log.uncommitted.iter().flat_map(Batch::entries);
        entries.fold(0, |highest, (_, command)| match command.op {
            Op::Raise { version, .. } => highest.max(version),
            _ => highest,
        })
    }

    /// The last member list in the log; `None` on first boot.
    #[must_use]
    pub fn members(&self) -> Option<&MemberList> {
        self.lists.last().map(|(_, list)| list)
    }
}

/// Whether the list contains only this node.
fn is_alone_in(list: &MemberList, own: NodeId) -> bool {
    list.members().len() == 1 && list.members()[0].id == own
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{BatchBuilder, Command, LogTimeMs};

    use super::*;
    use kvorum_state::metadata::StateMetadata;
    use kvorum_state::store::Tombstones;

    /// Builds a log with one SET per batch, in the terms that `term_of` returns.
    fn log(length: u64, term_of: impl Fn(u64) -> u64) -> Vec<Batch> {
        let mut batches: Vec<Batch> = Vec::new();
        for index in 1..=length {
            let prev_crc = batches.last().map_or(0, |batch| batch.header().crc);
            let mut builder = BatchBuilder::new(LogIndex(index));
            let value = format!("{index}");
            builder.push(&Command::new(Op::Set { key: b"k", value: value.as_bytes() }));
            let sealed = builder.seal(Term(term_of(index)), LogTimeMs(index), prev_crc);
            batches.push(sealed.expect("it holds an entry"));
        }
        batches
    }

    /// Returns the recovery of a node that has loaded a snapshot of the first `covered` entries.
    fn loaded(log: &[Batch], covered: usize) -> Recovery {
        let mut recovery = Recovery::new(1);
        recovery.committed(LogIndex(covered as u64));
        for (lsn, batch) in (1..).zip(&log[..covered]) {
            recovery.batch(Lsn(lsn), batch.header(), batch.bytes()).unwrap();
        }
        let head = SnapshotHead {
            end: recovery.log.committed,
            members: MemberList::lone(NodeId(1), "a:1").unwrap(),
            members_index: LogIndex(1),
            terms: recovery.log.terms.between(LogIndex(1), LogIndex(covered as u64 + 1)),
            hash_seed: 1,
            metadata: StateMetadata::default(),
            tombstones: Tombstones::default(),
            term_crcs: Default::default(),
            state_hash: 0,
            keys: 1,
        };
        Recovery::from_snapshot(head, recovery.state)
    }

    fn end_of(batch: &Batch) -> LogEnd {
        LogEnd::of(batch.header())
    }

    fn read(recovery: &mut Recovery, lsn: u64, batches: &[Batch]) {
        for (lsn, batch) in (lsn..).zip(batches) {
            recovery.batch(Lsn(lsn), batch.header(), batch.bytes()).unwrap();
        }
    }

    fn version(recovery: &Recovery) -> Option<LogIndex> {
        recovery.state.store.get(b"k").map(|(version, _)| version)
    }

    #[test]
    fn an_uncommitted_gap_changes_no_users() {
        let mut gap = BatchBuilder::new(LogIndex(1));
        gap.skip(u32::MAX);
        let mut recovery = Recovery::new(1);
        read(&mut recovery, 1, &[gap.seal(Term(1), LogTimeMs(1), 0).unwrap()]);
        assert_eq!(recovery.log.uncommitted.len(), 1);
        assert!(recovery.undecided_users().is_none());
    }

    #[test]
    fn entries_in_the_snapshot_are_skipped_and_later_ones_wait_for_their_commit() {
        let log = log(9, |index| 1 + index / 5);
        let mut recovery = loaded(&log, 6);
        recovery.start(Lsn(3), Term(1), None, end_of(&log[2]));
        read(&mut recovery, 4, &log[3..]);
        assert_eq!(recovery.log.end, end_of(&log[8]));
        assert_eq!(recovery.log.uncommitted.len(), 3);
        recovery.committed(LogIndex(8));
        assert_eq!((recovery.log.uncommitted.len(), version(&recovery)), (1, Some(LogIndex(8))));
        assert_eq!(recovery.log.terms.term_at(LogIndex(9)), Some(Term(2)));
        assert_eq!((recovery.log.last_lsn, recovery.log.floor), (Lsn(9), LogIndex(3)));
        assert_eq!(recovery.void_log(), None);
    }

    #[test]
    fn a_log_may_begin_right_after_the_snapshot() {
        let log = log(4, |_| 1);
        let mut recovery = loaded(&log, 2);
        recovery.start(Lsn(2), Term(1), Some(NodeId(3)), end_of(&log[1]));
        assert_eq!((recovery.term, recovery.voted_for), (Term(1), Some(NodeId(3))));
        read(&mut recovery, 3, &log[2..]);
        assert_eq!((recovery.log.end, recovery.void_log()), (end_of(&log[3]), None));
    }

    #[test]
    fn truncated_entries_below_the_snapshot_are_never_applied() {
        let (good, void) = (log(9, |index| 1 + index / 5), log(8, |_| 1));
        let mut recovery = loaded(&good, 7);
        recovery.start(Lsn(0), Term(1), None, LogEnd::default());
        // Until another leader came, the log went another way, and further than the snapshot.
        recovery.committed(LogIndex(4));
        read(&mut recovery, 1, &void);
        assert_eq!(recovery.log.uncommitted.len(), 0);
        recovery.truncate(Lsn(9), end_of(&void[3])).unwrap();
        read(&mut recovery, 10, &good[4..]);
        recovery.committed(LogIndex(9));
        assert_eq!((recovery.log.end, version(&recovery)), (end_of(&good[8]), Some(LogIndex(9))));
        assert_eq!(recovery.void_log(), None);
    }

    #[test]
    fn a_log_may_begin_beyond_the_snapshot_with_entries_that_it_truncates() {
        let (good, void) = (log(9, |index| 1 + index / 5), log(12, |_| 1));
        for covered in [4, 7] {
            let mut recovery = loaded(&good, covered);
            recovery.start(Lsn(10), Term(1), None, end_of(&void[9]));
            read(&mut recovery, 11, &void[10..]);
            recovery.truncate(Lsn(13), end_of(&void[3])).unwrap();
            read(&mut recovery, 14, &good[4..]);
            recovery.committed(LogIndex(9));
            assert_eq!((recovery.log.floor, recovery.log.end), (LogIndex(4), end_of(&good[8])));
            assert_eq!((version(&recovery), recovery.void_log()), (Some(LogIndex(9)), None));
        }
    }

    #[test]
    fn a_log_that_does_not_reach_the_snapshot_is_void() {
        let (good, void) = (log(9, |index| 1 + index / 5), log(8, |_| 1));
        for batches in [&good[..5], &void[..]] {
            let mut recovery = loaded(&good, 7);
            recovery.start(Lsn(0), Term(1), None, LogEnd::default());
            read(&mut recovery, 1, batches);
            recovery.committed(LogIndex(5));
            assert_eq!(recovery.void_log(), Some(end_of(&good[6])));
            assert_eq!(
                (recovery.log.end, version(&recovery)),
                (end_of(&good[6]), Some(LogIndex(7)))
            );
            assert!(recovery.log.uncommitted.is_empty());
        }
    }

    #[test]
    fn an_install_needs_its_snapshot() {
        let log = log(9, |_| 1);
        let mut recovery = loaded(&log, 7);
        recovery.start(Lsn(0), Term(1), None, LogEnd::default());
        read(&mut recovery, 1, &log[..2]);
        // An older snapshot, which the loaded one replaces.
        recovery.install(Lsn(3), end_of(&log[3])).unwrap();
        read(&mut recovery, 4, &log[4..5]);
        recovery.install(Lsn(5), end_of(&log[6])).unwrap();
        read(&mut recovery, 6, &log[7..]);
        recovery.committed(LogIndex(9));
        assert_eq!((recovery.log.end, version(&recovery)), (end_of(&log[8]), Some(LogIndex(9))));
        let missing = ReplayError::SnapshotMissing(LogIndex(9));
        assert_eq!(loaded(&log, 7).install(Lsn(1), end_of(&log[8])), Err(missing));
    }

    #[test]
    fn entries_in_the_snapshot_may_be_truncated_and_appended_again() {
        let log = log(9, |_| 1);
        let mut recovery = loaded(&log, 5);
        recovery.start(Lsn(0), Term(1), None, LogEnd::default());
        // Undecided at that time, it was cut by one leader and brought again by another.
        read(&mut recovery, 1, &log[..7]);
        assert_eq!(recovery.truncate(Lsn(8), end_of(&log[3])), Ok(()));
        assert!(recovery.log.uncommitted.is_empty());
        read(&mut recovery, 9, &log[4..]);
        recovery.committed(LogIndex(8));
        assert_eq!((recovery.log.end, version(&recovery)), (end_of(&log[8]), Some(LogIndex(8))));
        assert_eq!(recovery.void_log(), None);
        assert_eq!(recovery.truncate(Lsn(15), end_of(&log[6])), Err(ReplayError::Truncation));
    }
}
