//! Commits entries that no majority has synced, at the [levels](Level) below `always`.
//!
//! A member *confirms* an entry once its kernel has it. A power failure can take that back, which
//! Raft's proof does not allow. These rules, and those of [`uncertainty`](super::uncertainty),
//! restore leader completeness, unless all members that confirmed an entry lose it:
//!
//! 1. **A member confirms only under its [dirty flag](super::dirty_flag).** An ACK always counts
//!    synced entries. A DURABILITY frame adds the confirmed ones, so a lost frame and a member
//!    with `always` leave the commit to the usual rule.
//! 2. **Nothing is committed unsynced before a majority has synced the *barrier*.** That is the
//!    latest of these entries:
//!    - The first entry of the term. Otherwise a power failure could undo it and a follower's
//!      truncation, and the best remaining log would lack an entry that a member has applied.
//!    - A member list. All unsynced commits are thus confirmed by the voters of one list. A
//!      candidate with a later list has those entries, and one with an earlier list cannot win.
//!    - An entry that the application marks, such as a lock's token. The state after that entry
//!      may demand a sync of all entries, so the barrier must be applied too.
//! 3. **Commits are at most [`UNSYNCED_ENTRIES_MAX`] ahead of a majority's sync.** A leader that
//!    may lack committed entries skips as many indexes, so no version is issued twice.
//! 4. **A learner commits only entries that a voter has synced,** until its promotion is committed.
//!    An election compares only the voters' logs, so it could lose any other entry. For the same
//!    reason, a learner gets no entry before the leader has synced the first one of its term:
//!    otherwise the best log could belong to a member that cannot campaign.
//!
//! The leader uses the safest setting among itself and the voters that have responded to it.

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::{Durability, Level, Notice};
use kvorum_protocol::{LogIndex, Lsn, NodeId};

use crate::conditions::Condition;
use crate::raft::Raft;
use crate::raft::following::Following;
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::progress::Progress;
use crate::raft::quorum::{majority, reached_by};
use crate::raft::role::RaftRole;
use crate::raft::uncertainty::Ballot;
use crate::time::Instant;

/// The bound of rule 3. It must be equal on all members, of all releases.
pub(crate) const UNSYNCED_ENTRIES_MAX: u32 = 1 << 20;

/// A member syncs once it has this part of the bound, so that commits do not reach the bound.
const SYNCED_AT_ONE_IN: u32 = 4;

/// A member's `--fsync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncSetting {
    /// The fastest level that the member allows.
    pub level: Level,
    /// At [`Level::Relaxed`], the longest time until it syncs an entry. Otherwise it syncs at once.
    pub interval: Option<Duration>,
}

impl SyncSetting {
    /// Whether the member writes its log before it syncs it.
    #[inline]
    pub(crate) fn may_confirm(&self) -> bool {
        self.level > Level::Always
    }
}

/// A member's state of the current term.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Policy {
    /// The level at which the leader commits.
    pub level: Level,
    /// A member or a client waits for the sync of this entry.
    pub wanted: LogIndex,
    /// On a leader, the barrier of rule 2.
    pub barrier: LogIndex,
    /// On a leader, the last committed entry that a majority has synced, or that it had at its
    /// election.
    pub synced_commit: LogIndex,
}

/// The syncs that a member has requested from its log writer.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    /// The last record of the last request.
    pub requested: Lsn,
    /// When the interval of the later records ends.
    due_at: Option<Instant>,
    /// Whether the applied state demands a sync of all entries.
    is_demanded: bool,
}

impl Local {
    /// Returns the level at which this member would confirm entries if its flag were set.
    pub(super) fn wanted_level(&self) -> Level {
        let is_stalled = self.health.conditions().has(Condition::LogDiskStalled);
        match self.election.leader().is_some() && self.election.is_voter() && !is_stalled {
            true => self.policy.level.min(self.config.fsync.level),
            false => Level::Always,
        }
    }

    /// Returns the level at which this member confirms entries.
    pub(super) fn own_level(&self) -> Level {
        inject_bug!(self, ConfirmsWithoutFlag, return self.wanted_level());
        self.wanted_level().min(self.flag.level())
    }

    /// Returns the commit index for a member (rule 4).
    pub(super) fn commit_for(&self, member: NodeId) -> LogIndex {
        let committed = self.log.committed();
        inject_bug!(self, LearnerCommitsUnsynced, return committed);
        if committed <= self.policy.synced_commit {
            return committed;
        }
        let was_voter = self.membership.committed().1.voters().any(|voter| voter.id == member);
        inject_bug!(self, PromotionCommitsUnsynced, was_voter = true);
        match was_voter && self.election.voters().contains(&member) {
            true => committed,
            false => self.policy.synced_commit,
        }
    }

    /// Whether this leader sends no entries to learners yet (rule 4).
    pub(super) fn delays_learners(&self) -> bool {
        let RaftRole::Leader { first_index } = self.election.role() else { return false };
        self.is_buffered() && self.log.synced() < first_index
    }

    /// Whether this member can lose entries that it has sent or confirmed, and then be uncertain.
    #[inline]
    pub(super) fn is_buffered(&self) -> bool {
        self.config.fsync.may_confirm() || self.flag.level() > Level::Always
    }

    /// Returns the next time at which a sync or a change of the flag is due.
    #[inline]
    pub(super) fn sync_deadline(&self) -> Instant {
        if !self.is_buffered() {
            return Instant::NEVER;
        }
        let flag = self.flag.deadline(self.wanted_level(), self.now);
        self.syncs.due_at.map_or(flag, |at| at.min(flag))
    }

    /// Whether the state demands a sync of all entries, or may once the barrier is applied.
    fn syncs_everything(&self) -> bool {
        self.syncs.is_demanded || self.log.applied() < self.policy.barrier
    }

    /// Sends a frame as soon as the current term and vote are durable.
    pub(super) fn notify(&mut self, to: NodeId, frame: Durability) {
        self.outbox.notify(to, frame, self.election.vote_lsn());
    }
}

impl Progress {
    /// Returns the last entry that the member holds under a flag of at least this level, or synced.
    fn held_at(&self, level: Level) -> LogIndex {
        if level > Level::Always && self.level >= level { self.durable } else { self.synced }
    }
}

impl Leading {
    /// Returns the last entry that this many voters hold for a commit at a level.
    pub(super) fn held_at(&self, local: &Local, level: Level, voters: usize) -> LogIndex {
        let is_confirmed = level > Level::Always && local.own_level() >= level;
        let own = if is_confirmed { local.log.durable() } else { local.log.synced() };
        inject_bug!(local, CountsOwnUnsynced, own = local.log.end().index);
        let counts = |member: &&Progress| member.is_voter;
        inject_bug!(local, LearnersCount, counts = |_: &&Progress| true);
        let others = self.members.iter().filter(counts).map(|member| member.held_at(level));
        let own = std::iter::repeat_n(own, local.own_votes());
        reached_by(voters, others.chain(own)).unwrap_or_default()
    }

    /// Returns the last entry that the level commits, given the last one that a majority has
    /// synced.
    pub(super) fn unsynced_commit(&self, local: &Local, synced: LogIndex) -> LogIndex {
        let (Policy { level, barrier, .. }, all) = (local.policy, local.election.voters().len());
        let is_barred = synced < barrier || local.syncs_everything();
        inject_bug!(local, CommitsBeforeBarrier, is_barred = false);
        if level == Level::Always || is_barred {
            return synced;
        }
        let needed = all;
        inject_bug!(local, ReplicatedNeedsMajority, needed = majority(all));
        let held = self.held_at(local, Level::Replicated, needed);
        let relaxed = (level == Level::Relaxed).then(|| self.held_at(local, level, majority(all)));
        let held = held.max(relaxed.unwrap_or(synced));
        inject_bug!(local, UnsyncedCommitsUnbounded, return held);
        held.min(LogIndex(synced.0 + u64::from(local.config.unsynced_entries_max)))
    }

    /// Asserts the four rules for a commit up to `index`, while a majority has synced only the
    /// entries up to `synced`.
    pub(super) fn assert_unsynced_commit(&self, local: &Local, synced: LogIndex, index: LogIndex) {
        // The simulator must find an injected bug by its effect.
        inject_bug!(if local.bug.is_some() {
            return;
        });
        let RaftRole::Leader { first_index } = local.election.role() else {
            unreachable!("only a leader counts copies")
        };
        let voters = local.election.voters().len();
        let level = local.policy.level;
        let has_confirmed = |at, count| self.held_at(local, at, count) >= index;
        assert!(
            level > Level::Always && has_confirmed(Level::Replicated, voters)
                || level == Level::Relaxed && has_confirmed(level, majority(voters)),
            "rule 1: entry {index} is confirmed under the dirty flags that {level:?} needs"
        );
        let barrier = local.policy.barrier;
        assert!(
            synced >= first_index.max(local.membership.index()).max(barrier)
                && local.log.applied() >= barrier
                && !local.syncs.is_demanded,
            "rule 2: the barrier {barrier} is synced and applied before entry {index} is committed"
        );
        assert!(
            index.0 - synced.0 <= u64::from(local.config.unsynced_entries_max),
            "rule 3: entry {index} is within the bound after entry {synced}"
        );
        let mut learners = self.members.iter().filter(|member| !member.is_voter);
        assert!(
            learners.all(|learner| local.commit_for(learner.id) < index),
            "rule 4: a learner does not commit entry {index} before a majority has synced it"
        );
    }

    /// Chooses the level at which the leader commits.
    fn choose_level(&self, local: &Local) -> Level {
        let voters = || self.members.iter().filter(|member| member.is_voter);
        let level = voters().filter_map(|it| it.setting).fold(local.config.fsync.level, Ord::min);
        // Without all voters, the flags would cost availability, and gain nothing.
        let has_all = || voters().next().is_some() && voters().all(|it| local.is_recent(it));
        let is_possible = local.election.is_voter() && (level != Level::Replicated || has_all());
        if is_possible { level } else { Level::Always }
    }

    /// Sends the policy to the members that need it: after a change, or with `repeats` in any case.
    pub(super) fn send_policy(&mut self, local: &mut Local, repeats: bool) {
        let Policy { level, wanted, .. } = local.policy;
        // At the other levels, the members sync at once.
        let wanted = if level == Level::Relaxed { wanted } else { LogIndex(0) };
        for member in &mut self.members {
            let (start, target) = member.recovery.unwrap_or_default();
            let is_needed = start != 0 || member.setting > Some(Level::Always);
            let notice = Notice::Policy { wanted, start, target };
            let frame = Durability { term: local.election.term(), level, notice };
            if is_needed && (member.sent_policy.replace(frame) != Some(frame) || repeats) {
                local.notify(member.id, frame);
            }
        }
    }

    pub(super) fn on_progress(&mut self, local: &mut Local, from: NodeId, frame: Durability) {
        let Notice::Progress { setting, uncertainty, written, wanted, start } = frame.notice else {
            return;
        };
        let Some(member) = self.member_mut(from) else { return };
        let end = local.log.end().index;
        member.setting = Some(setting);
        member.uncertainty = uncertainty;
        member.confirm(written, frame.level, local.now);
        if member.recovery.is_none_or(|(known, _)| known != start) {
            member.recovery = (start != 0).then_some((start, end));
        }
        local.policy.wanted = local.policy.wanted.max(wanted.min(end));
    }
}

impl Following {
    /// Returns the confirmation that follows an ACK, unless the ACK suffices.
    pub(super) fn progress(&self, local: &Local) -> Option<Durability> {
        let (setting, start) = (local.config.fsync.level, local.uncertainty.start());
        if setting == Level::Always && start == 0 {
            return None;
        }
        let level = local.own_level();
        let held = if level > Level::Always { local.log.durable() } else { local.log.synced() };
        let (written, wanted) = (held.min(self.matched), local.policy.wanted);
        let uncertainty = local.uncertainty.level();
        let notice = Notice::Progress { setting, uncertainty, written, wanted, start };
        Some(Durability { term: local.election.term(), level, notice })
    }
}

/// The part of a member's interface that concerns its syncs, and power failures.
pub struct SyncState<R>(pub(super) R);

impl Raft {
    /// Returns the state of the syncs.
    #[inline]
    #[must_use]
    pub fn sync_state(&self) -> SyncState<&Raft> {
        SyncState(self)
    }

    /// Returns the state of the syncs, to pass it events and to take its requests.
    #[inline]
    pub fn sync_state_mut(&mut self) -> SyncState<&mut Raft> {
        SyncState(self)
    }
}

impl SyncState<&Raft> {
    /// Returns the level at which the leader commits, according to its last policy.
    #[must_use]
    pub fn level(&self) -> Level {
        let local = &self.0.local;
        match local.syncs.is_demanded {
            true => Level::Always,
            false => local.policy.level.min(local.config.fsync.level),
        }
    }

    /// Returns the last index that at least `voters` voters hold as durably as the level requires.
    pub(crate) fn held_by(&self, voters: usize) -> LogIndex {
        let Some(leading) = &self.0.leading else { return LogIndex(0) };
        let held_at = |level, voters| leading.held_at(&self.0.local, level, voters);
        let all = self.0.local.election.voters().len().max(voters);
        match self.0.local.policy.level {
            Level::Replicated => {
                held_at(Level::Always, voters).max(held_at(Level::Replicated, all))
            }
            level => held_at(level, voters),
        }
    }

    /// Whether this leader is writing entries that no other member has acknowledged, so that its
    /// own sync cannot commit them.
    pub(crate) fn awaits_first_ack(&self) -> bool {
        let own = self.0.local.log.durable();
        self.0.leading.as_ref().is_some_and(|leading| {
            !self.0.local.config.fsync.may_confirm()
                && leading.members.iter().any(|member| member.is_voter)
                && leading.members.iter().all(|member| member.durable <= own)
                && !leading.members.iter().any(|member| member.awaits_announcement(&self.0.local))
                && own < self.0.local.log.end().index
        })
    }
}

impl SyncState<&mut Raft> {
    /// Updates the level, the certainty and the dirty flag. It precedes every confirmation.
    pub(super) fn update_durability(&mut self) {
        let local = &mut self.0.local;
        if let Some(leading) = self.0.leading.as_ref().filter(|_| local.config.fsync.may_confirm())
        {
            local.policy.level = leading.choose_level(local);
            let has_learner = leading.members.iter().any(|it| !it.is_voter && local.is_recent(it));
            let wanted = match local.syncs_everything() {
                true => local.log.end().index.max(local.policy.barrier),
                false if has_learner => local.log.committed(),
                false => local.policy.barrier,
            };
            local.policy.wanted = local.policy.wanted.max(wanted);
        }
        self.update_certainty();
        self.0.local.update_flag();
    }

    /// Handles a DURABILITY frame. It changes neither the term nor the leader.
    pub(crate) fn receive_durability(&mut self, from: NodeId, frame: Durability) {
        let (local, Durability { term, level, notice }) = (&mut self.0.local, frame);
        local.events.on_message(local.election.term(), from);
        local.uncertainty.has_uncertain_peer |= local.election.leader().is_none()
            && !matches!(notice, Notice::Policy { .. } | Notice::Progress { start: 0, .. });
        local.uncertainty.note_contact(from, local.now);
        match (notice, &mut self.0.leading) {
            (Notice::PreVote { claim }, _) => {
                local.on_pre_vote_granted(from, term, Ballot { level, claim })
            }
            _ if term != local.election.term() => {}
            (Notice::Vote { claim }, _) => local.on_vote_granted(from, Ballot { level, claim }),
            (Notice::Progress { .. }, Some(leading)) => leading.on_progress(local, from, frame),
            (Notice::Policy { wanted, start, target }, None) => {
                local.policy.level = level;
                local.policy.wanted = local.policy.wanted.max(wanted);
                if start != 0 && start == local.uncertainty.start() {
                    self.0.following.target.get_or_insert(target);
                }
            }
            _ => {}
        }
    }

    /// Sets whether the applied state demands a sync of all entries.
    #[inline]
    pub(crate) fn set_demanded(&mut self, demands_sync: bool) {
        self.0.local.syncs.is_demanded = demands_sync;
    }

    /// On a leader, makes the last sealed entry the barrier.
    pub(crate) fn require_sync(&mut self) {
        self.0.local.policy.barrier = self.0.local.log.end().index;
    }

    /// Notes that a client waits until the members have synced the present entries.
    pub(crate) fn want_sync(&mut self) {
        self.0.local.policy.wanted = self.0.local.policy.wanted.max(self.0.local.log.end().index);
    }

    /// Takes the record up to which the log writer should sync in the background, if a sync is due.
    #[inline]
    pub fn take_sync_request(&mut self) -> Option<Lsn> {
        let local = &mut self.0.local;
        let (last, synced) = (local.log.last_lsn(), local.log.synced());
        if !local.config.fsync.may_confirm()
            || last <= local.syncs.requested.max(local.log.synced_lsn())
        {
            local.syncs.due_at = None;
            return None;
        }
        let due_at = local.config.fsync.interval.map(|interval| local.now.after(interval));
        local.syncs.due_at = local.syncs.due_at.or(due_at);
        let lag_max = local.config.unsynced_entries_max / SYNCED_AT_ONE_IN;
        let is_due = local.own_level() < Level::Relaxed
            || local.uncertainty.start() != 0
            || local.policy.wanted > synced
            || local.log.end().index.0.saturating_sub(synced.0) > lag_max.into()
            || local.syncs.due_at.is_some_and(|at| at <= local.now);
        is_due.then(|| {
            local.syncs.requested = last;
            local.syncs.due_at = None;
            last
        })
    }
}
