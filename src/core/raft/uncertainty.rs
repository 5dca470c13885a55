//! Elections after a power failure.
//!
//! A member that starts with its [dirty flag](super::dirty_flag) is *uncertain*: it may have lost
//! entries that it has [confirmed](super::unsynced) at the flag's level. It has all synced entries,
//! its term and its vote. A member whose files are a copy gets the flag of the level `relaxed` too.
//! The votes of an uncertain member carry its level, and a candidate wins in one of two ways:
//!
//! - **With a quorum:** a majority without the voters that are uncertain at `relaxed`, of which at
//!   least one is certain. The candidate then has every committed entry. If all voters confirmed
//!   the entry, the certain one has it. If a majority synced it, or confirmed it at `relaxed`, one
//!   of that majority is in the quorum and has lost nothing of it.
//! - **Unanimously:** its log is the best that is left, so it has every entry that any voter has
//!   applied or stored. Committed entries may be lost, so it first appends a gap.
//!
//! A member becomes certain once it has synced a leader's log up to a *target*: the end of that log
//! when the leader first received a frame of this process. An earlier process confirmed no later
//! entry, and the log has all committed ones or the gap. A leader's target is its own first entry.
//!
//! A repaired voter normally votes as if it still had its lost entries. After a power failure, no
//! log may have them. So while any voter is known to be uncertain, it also votes and campaigns with
//! its actual log, which counts only towards a unanimous win. The gap then covers its former end.
//! Such votes must be a minority, so that an entry which a majority has synced is never dropped.

use std::collections::BTreeMap;

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::{Durability, Level, Message, Notice};
use kvorum_protocol::{LogIndex, NodeId, Term};

use crate::raft::Raft;
use crate::raft::event::{EventKind, EventReason};
use crate::raft::local::Local;
use crate::raft::log::EntryId;
use crate::raft::progress::Progress;
use crate::raft::quorum::majority;
use crate::raft::role::RaftRole;
use crate::raft::unsynced::SyncState;
use crate::time::Instant;

/// A voter that runs sends or answers a pre-vote within this many election timeouts.
const SILENCE_TIMEOUTS: u32 = 4;

/// The uncertainty of a member.
#[derive(Debug, Default)]
pub(super) struct Uncertainty {
    /// The level, and the random ID of this process. `None` for a certain member.
    pub since_start: Option<(Level, u64)>,
    /// When each member's last message arrived, while a vote is known to be uncertain.
    contacts: BTreeMap<NodeId, Instant>,
    /// Whether an uncertain voter has sent a frame since this member last had a leader.
    pub has_uncertain_peer: bool,
}

/// The limits of a granted vote or pre-vote. An ordinary one has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ballot {
    /// The level at which the voter may have lost entries.
    pub level: Level,
    /// The end of the voter's log before a repair, if the candidate lacks that entry. Otherwise 0.
    pub claim: LogIndex,
}

/// Whether votes with these levels of uncertainty are a quorum of this many voters.
pub(super) fn is_quorum(votes: impl Iterator<Item = Level> + Clone, voters: usize) -> bool {
    let count = |max| votes.clone().filter(|level| *level <= max).count();
    count(Level::Replicated) >= majority(voters) && count(Level::Always) > 0
}

impl Uncertainty {
    #[inline]
    pub fn level(&self) -> Level {
        self.since_start.map_or(Level::Always, |(level, _)| level)
    }

    /// Returns the ID of an uncertain process, or 0.
    #[inline]
    pub fn start(&self) -> u64 {
        self.since_start.map_or(0, |(_, start)| start)
    }

    /// Whether any voter is known to be uncertain.
    #[inline]
    pub fn exists(&self) -> bool {
        self.since_start.is_some() || self.has_uncertain_peer
    }

    #[inline]
    pub fn note_contact(&mut self, member: NodeId, now: Instant) {
        if self.exists() {
            self.contacts.insert(member, now);
        }
    }
}

impl Local {
    /// Returns the vote for a candidate whose log ends with `last`, or `None` if that log is not up
    /// to date (Raft paper, section 5.4.1).
    pub(super) fn ballot(&self, last: EntryId) -> Option<Ballot> {
        let level = self.uncertainty.level();
        inject_bug!(self, UncertainVoteCounts, level = Level::Always);
        if self.is_up_to_date(last) {
            return Some(Ballot { level, claim: LogIndex(0) });
        }
        let ballot = Ballot { level: Level::Relaxed, claim: self.log.claim().index };
        (self.uncertainty.exists() && last >= self.log.end().id()).then_some(ballot)
    }

    /// Grants a vote.
    pub(super) fn send_vote(&mut self, to: NodeId, term: Term, Ballot { level, claim }: Ballot) {
        match level {
            Level::Always => self.send(to, Message::VoteReply { term, granted: true }),
            _ => self.notify(to, Durability { term, level, notice: Notice::Vote { claim } }),
        }
    }

    /// Grants a pre-vote for `term`.
    pub(super) fn send_pre_vote(
        &mut self,
        to: NodeId,
        term: Term,
        Ballot { level, claim }: Ballot,
    ) {
        match level {
            Level::Always => self.send(to, Message::PreVoteReply { term, granted: true }),
            _ => self.notify(to, Durability { term, level, notice: Notice::PreVote { claim } }),
        }
    }

    /// On an uncertain pre-candidate, reports that uncertainty to the other voters.
    pub(super) fn announce_uncertainty(&mut self) {
        let (term, start, setting) =
            (self.election.term(), self.uncertainty.start(), self.config.fsync.level);
        let (uncertainty, none) = (self.uncertainty.level(), LogIndex(0));
        let notice = Notice::Progress { setting, uncertainty, written: none, wanted: none, start };
        for voter in self.election.voters().to_vec() {
            if start != 0 && term > Term(0) && voter != self.config.id {
                self.notify(voter, Durability { term, level: Level::Always, notice });
            }
        }
    }

    /// Whether these voters could elect a successor without this leader's vote.
    pub(super) fn could_elect(&self, voters: &[&Progress]) -> bool {
        let level = |voter: &&Progress| match voter.recovery {
            Some((_, target)) if voter.synced < target => voter.uncertainty,
            _ => Level::Always,
        };
        is_quorum(voters.iter().map(level), self.election.voters().len())
    }

    /// Returns a candidate's vote for itself.
    pub(super) fn own_ballot(&self) -> Ballot {
        self.ballot(self.log.end().id()).unwrap_or_default()
    }

    /// On a candidate that has won without a quorum, skips the versions that may have been issued.
    pub(super) fn skip_lost_entries(&mut self) {
        inject_bug!(self, NoGapAfterLoss, return);
        let (term, last) = (self.election.term(), self.log.end().index);
        let repaired = self.election.claims().max().unwrap_or_default().0.saturating_sub(last.0);
        // A leader has all entries of its term, and no voter has synced one of a later term.
        if repaired > 0 || !self.election.has_led(self.log.end().term) {
            self.events.record(term, EventKind::WritesMayBeLost(last), EventReason::PowerFailure);
        }
        let count = repaired.try_into().unwrap_or(u32::MAX);
        // A watch may start at the last index of the gap, so that one must never have been issued.
        let count = self.config.unsynced_entries_max.saturating_add(count).saturating_add(1);
        let gap = self.log.skip(term, count);
        self.keep_record(gap);
    }

    /// Returns the silent voters, if the responding ones are a majority and yet have no leader.
    pub(super) fn awaited_voters(&self) -> Vec<NodeId> {
        if !self.uncertainty.exists() || self.election.leader().is_some() {
            return Vec::new();
        }
        let (voters, contacts) = (self.election.voters(), &self.uncertainty.contacts);
        let silence = self.config.election_timeout * SILENCE_TIMEOUTS;
        let is_silent = |id: &NodeId| {
            *id != self.config.id && contacts.get(id).is_none_or(|at| self.now.since(*at) > silence)
        };
        let silent = Vec::from_iter(voters.iter().copied().filter(is_silent));
        if voters.len() - silent.len() < majority(voters.len()) { Vec::new() } else { silent }
    }
}

impl SyncState<&Raft> {
    /// Whether this member may have lost entries that it has confirmed.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        self.0.local.uncertainty.since_start.is_some()
    }

    /// Returns the voters without which no leader can be elected after a power failure.
    #[must_use]
    pub fn awaited_voters(&self) -> Vec<NodeId> {
        self.0.local.awaited_voters()
    }
}

impl SyncState<&mut Raft> {
    /// Ends the uncertainty once the target is synced.
    pub(super) fn update_certainty(&mut self) {
        let local = &mut self.0.local;
        if local.uncertainty.since_start.is_none() {
            return;
        }
        let (synced, following) = (local.log.synced(), &self.0.following);
        let has_target = match local.election.role() {
            RaftRole::Leader { first_index } => synced >= first_index,
            _ => following.target.is_some_and(|it| it <= synced.min(following.matched)),
        };
        inject_bug!(local, CertainWithoutTarget, has_target = local.election.leader().is_some());
        if has_target {
            local.uncertainty = Uncertainty::default();
            local.events.record(
                local.election.term(),
                EventKind::Recovered,
                EventReason::LogSynced,
            );
        }
    }
}
