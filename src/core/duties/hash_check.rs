//! Detects diverged replicas. The leader periodically requests each member's state hash at one
//! index and compares the replies.
//!
//! Hashes are only comparable at the same index, and a node cannot rewind its state. Each node
//! therefore records its hash at *checkpoints*, the multiples of a fixed interval, while applying
//! entries. A checkpoint skipped by a snapshot is not recorded and never counts. Only committed
//! entries are applied, so elections and truncations cannot invalidate a recorded hash.
//!
//! A node whose hash differs from that of a majority of the voters must stop. If no hash has a
//! majority, the correct state is unknown and the mismatch is only reported.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId};

use crate::raft::{Violation, majority};
use crate::replicated::ReplicatedState;
use crate::time::Instant;

/// Number of checkpoints kept, which limits how far a node may be ahead of a hash request.
const CHECKPOINTS_KEPT: usize = 16;

/// Minimum interval between hash requests.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of hash checks that a leader keeps open, for members that lag by as many intervals.
const CHECKS_KEPT: usize = 16;

/// The state hash at the last checkpoints.
#[derive(Debug)]
pub struct Checkpoints {
    /// Number of entries between checkpoints.
    interval: u64,
    /// The next checkpoint index.
    next: LogIndex,
    kept: VecDeque<(LogIndex, u64)>,
}

impl Checkpoints {
    /// Creates the record for a node that has applied the entries up to `applied`.
    ///
    /// # Panics
    /// When `interval` is 0.
    pub fn new(interval: u64, applied: LogIndex) -> Checkpoints {
        let kept = VecDeque::with_capacity(CHECKPOINTS_KEPT);
        let mut checkpoints = Checkpoints { interval, next: applied, kept };
        checkpoints.advance_past(applied);
        checkpoints
    }

    /// Notes that the entry at `index` was applied. Calls `hash` only at a checkpoint.
    #[inline]
    pub fn pass(&mut self, index: LogIndex, hash: impl FnOnce() -> u64) {
        if index >= self.next {
            self.reach(index, hash);
        }
    }

    #[cold]
    fn reach(&mut self, index: LogIndex, hash: impl FnOnce() -> u64) {
        if index.0.is_multiple_of(self.interval) {
            if self.kept.len() == CHECKPOINTS_KEPT {
                self.kept.pop_front();
            }
            self.kept.push_back((index, hash()));
        }
        self.advance_past(index);
    }

    fn advance_past(&mut self, index: LogIndex) {
        self.next = LogIndex((index.0 / self.interval + 1) * self.interval);
    }

    /// Returns the latest checkpoint and its hash.
    pub fn last(&self) -> Option<(LogIndex, u64)> {
        self.kept.back().copied()
    }

    /// Returns the hash at `index`, if it was recorded and is still kept.
    pub fn at(&self, index: LogIndex) -> Option<u64> {
        self.kept.iter().find(|(at, _)| *at == index).map(|(_, hash)| *hash)
    }
}

/// The result of a hash check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The hash of a majority of the voters. Other members may still reply.
    Majority(u64),
    /// Too few voters have replied.
    Open,
    /// No hash can reach a majority, whatever the remaining voters reply.
    Split,
}

/// One hash check: a checkpoint and the hashes reported for it.
#[derive(Debug)]
pub struct Check {
    /// The checkpoint index.
    pub index: LogIndex,
    /// The leader's own hash there.
    pub own: u64,
    /// The hash of each member that has replied, including the leader.
    pub answers: Vec<(NodeId, u64)>,
    /// The members have been notified of a split.
    is_split_announced: bool,
}

impl Check {
    fn note(&mut self, from: NodeId, hash: u64) {
        match self.answers.iter_mut().find(|(id, _)| *id == from) {
            Some((_, known)) => *known = hash,
            None => self.answers.push((from, hash)),
        }
    }

    /// Evaluates the voters' replies so far.
    pub fn verdict(&self, voters: &[NodeId]) -> Verdict {
        let hashes: Vec<u64> = self.answers_of(voters).collect();
        let count_of = |hash: u64| hashes.iter().filter(|other| **other == hash).count();
        let most = hashes.iter().map(|hash| (count_of(*hash), *hash)).max();
        let Some((count, hash)) = most else { return Verdict::Open };
        let needed = majority(voters.len());
        match count + (voters.len() - hashes.len()) {
            _ if count >= needed => Verdict::Majority(hash),
            reachable if reachable >= needed => Verdict::Open,
            _ => Verdict::Split,
        }
    }

    /// Whether two voters have reported different hashes.
    pub fn is_disputed(&self, voters: &[NodeId]) -> bool {
        let mut answers = self.answers_of(voters);
        let first = answers.next();
        answers.any(|hash| Some(hash) != first)
    }

    fn answers_of(&self, voters: &[NodeId]) -> impl Iterator<Item = u64> {
        let counts = |(id, _): &&(NodeId, u64)| voters.contains(id);
        self.answers.iter().filter(counts).map(|(_, hash)| *hash)
    }

    /// Removes and returns the voters and learners whose hash differs from the majority's.
    pub fn take_outvoted(&mut self, majority: u64) -> Vec<NodeId> {
        let outvoted = self.answers.extract_if(.., |(_, hash)| *hash != majority);
        outvoted.map(|(id, _)| id).collect()
    }
}

/// A leader's hash checks.
#[derive(Debug, Default)]
pub struct HashCheck {
    /// The most recent checks, in index order.
    checks: VecDeque<Check>,
    /// The earliest time for the next check.
    next_at: Instant,
}

impl HashCheck {
    /// Whether a check of this checkpoint is due.
    pub fn is_due(&self, index: LogIndex, now: Instant) -> bool {
        let is_new = self.last().is_none_or(|last| last.index < index);
        is_new && now >= self.next_at
    }

    /// Returns the most recent check.
    pub fn last(&self) -> Option<&Check> {
        self.checks.back()
    }

    /// Starts a check of a checkpoint at which the leader, `own`, has `hash`.
    pub fn start(&mut self, index: LogIndex, own: NodeId, hash: u64, now: Instant) {
        if self.checks.len() == CHECKS_KEPT {
            self.checks.pop_front();
        }
        let answers = vec![(own, hash)];
        let check = Check { index, own: hash, answers, is_split_announced: false };
        self.checks.push_back(check);
        self.next_at = now.after(CHECK_INTERVAL);
    }

    /// Marks the check at `index` as an announced split. Returns it only the first time, and only
    /// if it is still kept.
    pub fn mark_split(&mut self, index: LogIndex) -> Option<&Check> {
        let check = self.checks.iter_mut().find(|check| check.index == index)?;
        (!std::mem::replace(&mut check.is_split_announced, true)).then_some(check)
    }

    /// Records a member's reply. Returns the check if it is still kept.
    pub fn answer(&mut self, from: NodeId, index: LogIndex, hash: u64) -> Option<&mut Check> {
        let check = self.checks.iter_mut().find(|check| check.index == index)?;
        check.note(from, hash);
        Some(check)
    }
}

/// Two nodes have different states at the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disagreement {
    /// This node's hash differs from that of a majority of the voters. It must stop immediately.
    Outvoted {
        /// The index.
        index: LogIndex,
        /// This node's hash of its state there.
        own: u64,
        /// The majority's hash.
        majority: u64,
    },
    /// The leader lacks entries of this node that may be acknowledged. This node must stop at once.
    Forked {
        /// The leader.
        leader: NodeId,
    },
    /// No hash has a majority, so the correct state is unknown.
    Split {
        /// The index.
        index: LogIndex,
        /// This node's hash of its state there.
        own: u64,
        /// Another node's hash.
        other: u64,
    },
}

impl std::fmt::Display for Disagreement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Disagreement::Outvoted { index, own, majority } => write!(
                f,
                "the state of this node differs from that of the majority: at index {index} its \
                 hash is {own:016x}, theirs {majority:016x}"
            ),
            Disagreement::Forked { leader } => write!(
                f,
                "leader {leader} lacks writes that this node has, because a voter has lost data \
                 (an old copy, or a disk that has lost synced writes); first copy this \
                 directory, from which kvorum recover can copy those writes"
            ),
            Disagreement::Split { index, own, other } => write!(
                f,
                "the nodes have different states, and no hash has a majority: at index {index} \
                 that of this node is {own:016x}, another's is {other:016x}; compare their data \
                 (kvorum export), and rebuild the one that is wrong from the other"
            ),
        }
    }
}

/// A node's own state hashes, and the mismatches found with them.
#[derive(Debug)]
pub(crate) struct StateHashes {
    checkpoints: Checkpoints,
    /// A mismatch not yet reported to the shell.
    disagreement: Option<Disagreement>,
    /// A mismatch without a majority has been reported. It is reported only once.
    has_reported_split: bool,
    /// The checks of the current leadership.
    checks: HashCheck,
    /// The checkpoint whose hash the leader has requested, until it is applied.
    requested_hash_at: Option<LogIndex>,
    /// The last checkpoint and hash sent to the leader.
    sent_hash: Option<(LogIndex, u64)>,
}

impl StateHashes {
    /// Creates the state for a node that has applied the entries up to `applied`, with a checkpoint
    /// every `interval` entries.
    pub(crate) fn new(interval: u64, applied: LogIndex) -> StateHashes {
        let checkpoints = Checkpoints::new(interval, applied);
        StateHashes {
            checkpoints,
            disagreement: None,
            has_reported_split: false,
            checks: HashCheck::default(),
            requested_hash_at: None,
            sent_hash: None,
        }
    }

    /// Notes that the entry at `index` was applied. Calls `hash` only at a checkpoint.
    #[inline]
    pub(crate) fn on_applied(&mut self, index: LogIndex, hash: impl FnOnce() -> u64) {
        self.checkpoints.pass(index, hash);
    }

    fn report_outvoted(&mut self, index: LogIndex, own: u64, majority: u64) {
        self.disagreement = Some(Disagreement::Outvoted { index, own, majority });
    }

    fn report_split(&mut self, index: LogIndex, own: u64, other: u64) {
        if !std::mem::replace(&mut self.has_reported_split, true) {
            self.disagreement = Some(Disagreement::Split { index, own, other });
        }
    }

    /// Forgets the requests of the previous term's leader.
    pub(crate) fn begin_term(&mut self) {
        self.requested_hash_at = None;
        self.sent_hash = None;
    }

    /// Forgets the checks of this node's leadership.
    pub(crate) fn end_leadership(&mut self) {
        self.checks = HashCheck::default();
    }

    /// Records that the leader's log contradicts this node's.
    pub(crate) fn on_fork(&mut self, leader: NodeId) {
        self.disagreement = Some(Disagreement::Forked { leader });
    }

    /// Takes the unreported state mismatch, if any.
    pub(crate) fn take_disagreement(&mut self) -> Option<Disagreement> {
        self.disagreement.take()
    }

    /// Periodically requests all members' hashes at the last checkpoint.
    pub(crate) fn request_hashes(&mut self, replicated: &mut ReplicatedState) {
        let Some((index, own_hash)) = self.checkpoints.last() else { return };
        let (now, own) = (replicated.raft.now(), replicated.config.id);
        if replicated.raft.progress().next().is_none() || !self.checks.is_due(index, now) {
            return;
        }
        let voters = replicated.raft.voters();
        let unsettled = self.checks.last().filter(|last| {
            last.is_disputed(voters) && !matches!(last.verdict(voters), Verdict::Majority(_))
        });
        let unsettled = unsettled.map(|check| check.index);
        self.checks.start(index, own, own_hash, now);
        send_to_others(
            replicated,
            &Message::StateHashRequest { term: replicated.raft.term(), index },
        );
        if let Some(index) = unsettled {
            self.announce_split(replicated, index);
        }
    }

    pub(crate) fn on_state_hash_reply(
        &mut self,
        replicated: &mut ReplicatedState,
        from: NodeId,
        index: LogIndex,
        hash: u64,
    ) {
        let Some(check) = self.checks.answer(from, index, hash) else { return };
        match check.verdict(replicated.raft.voters()) {
            Verdict::Majority(majority) => {
                let (own, outvoted) = (check.own, check.take_outvoted(majority));
                outvoted
                    .into_iter()
                    .for_each(|id| self.outvote(replicated, id, index, own, majority));
            }
            Verdict::Split => self.announce_split(replicated, index),
            Verdict::Open => {}
        }
    }

    fn outvote(
        &mut self,
        replicated: &mut ReplicatedState,
        id: NodeId,
        index: LogIndex,
        own: u64,
        majority: u64,
    ) {
        if id == replicated.config.id {
            self.report_outvoted(index, own, majority);
            return;
        }
        let term = replicated.raft.term();
        let message = Message::StateDiffers { term, index, hash: majority, is_majority: true };
        replicated.raft.send(id, message);
    }

    /// Notifies all members that no hash has a majority, so that each reports it.
    fn announce_split(&mut self, replicated: &mut ReplicatedState, index: LogIndex) {
        let Some(check) = self.checks.mark_split(index) else { return };
        let own = check.own;
        let other = check.answers.iter().map(|(_, hash)| *hash).find(|hash| *hash != own);
        let other = other.expect("not all of them agree");
        let term = replicated.raft.term();
        send_to_others(
            replicated,
            &Message::StateDiffers { term, index, hash: own, is_majority: false },
        );
        self.report_split(index, own, other);
    }

    /// A lagging member keeps the first request and ignores later ones. Otherwise it would never
    /// reply until it had caught up.
    pub(crate) fn on_state_hash_request(&mut self, index: LogIndex) {
        self.requested_hash_at.get_or_insert(index);
    }

    /// Replies to the leader's hash request once the checkpoint has been applied.
    pub(crate) fn send_state_hash(&mut self, replicated: &mut ReplicatedState) {
        let applied = replicated.raft.log().applied();
        let Some(index) = self.requested_hash_at.take_if(|index| *index <= applied) else {
            return;
        };
        let (Some(leader), Some(hash)) = (replicated.raft.leader(), self.checkpoints.at(index))
        else {
            return;
        };
        self.sent_hash = Some((index, hash));
        let term = replicated.raft.term();
        replicated.raft.send(leader, Message::StateHashReply { term, index, hash });
    }

    pub(crate) fn on_state_differs(
        &mut self,
        index: LogIndex,
        hash: u64,
        is_majority: bool,
    ) -> Result<(), Violation> {
        // Without its own hash, this node has nothing to report.
        let Some(own) = self.own_hash_at(index) else { return Ok(()) };
        match is_majority {
            true if own == hash => {
                return Err(Violation("it reports a mismatch although the hashes are equal"));
            }
            true => self.report_outvoted(index, own, hash),
            false => self.report_split(index, own, hash),
        }
        Ok(())
    }

    /// Returns the hash that this node has reported, or would report, for `index`.
    fn own_hash_at(&self, index: LogIndex) -> Option<u64> {
        let sent = self.sent_hash.filter(|(at, _)| *at == index);
        sent.map(|(_, hash)| hash).or_else(|| self.checkpoints.at(index))
    }
}

fn send_to_others(replicated: &mut ReplicatedState, message: &Message) {
    let others: Vec<NodeId> = replicated.raft.progress().map(|member| member.id).collect();
    others.into_iter().for_each(|id| replicated.raft.send(id, message.clone()));
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 4] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4)];

    fn verdict(voters: usize, answers: &[(u16, u64)]) -> Verdict {
        let mut hash_check = HashCheck::default();
        let index = LogIndex(4096);
        let (own, own_hash) = answers[0];
        hash_check.start(index, NodeId(own), own_hash, Instant(0));
        for (id, hash) in answers {
            hash_check.answer(NodeId(*id), index, *hash);
        }
        hash_check.last().expect("it was asked").verdict(&VOTERS[..voters])
    }

    #[test]
    fn a_majority_of_all_voters_decides() {
        use Verdict::{Majority, Open, Split};
        assert_eq!(verdict(1, &[(1, 7)]), Majority(7));
        assert_eq!(verdict(2, &[(1, 7)]), Open);
        assert_eq!(verdict(2, &[(1, 7), (2, 7)]), Majority(7));
        assert_eq!(verdict(2, &[(1, 7), (2, 8)]), Split);
        assert_eq!(verdict(3, &[(1, 7), (2, 8)]), Open);
        assert_eq!(verdict(3, &[(1, 7), (2, 8), (3, 8)]), Majority(8));
        assert_eq!(verdict(3, &[(1, 7), (2, 8), (3, 9)]), Split);
        assert_eq!(verdict(4, &[(1, 7), (2, 8), (3, 7)]), Open);
        assert_eq!(verdict(4, &[(1, 7), (2, 8), (3, 7), (4, 8)]), Split);
    }

    #[test]
    fn learners_and_repetitions_do_not_count() {
        assert_eq!(verdict(3, &[(1, 7), (4, 7), (9, 7)]), Verdict::Open);
        assert_eq!(verdict(3, &[(1, 7), (2, 8), (2, 8)]), Verdict::Open);
        assert_eq!(verdict(3, &[(1, 7), (2, 8), (2, 7)]), Verdict::Majority(7));
    }

    #[test]
    fn only_checkpoints_that_were_passed_are_known() {
        let mut checkpoints = Checkpoints::new(10, LogIndex(10));
        for index in (11..=35).chain(48..=65) {
            checkpoints.pass(LogIndex(index), || index);
        }
        let known: Vec<u64> = checkpoints.kept.iter().map(|(index, _)| index.0).collect();
        assert_eq!(known, [20, 30, 50, 60]);
        assert_eq!(checkpoints.at(LogIndex(40)), None, "a snapshot was installed there");
        for index in 66..=1000 {
            checkpoints.pass(LogIndex(index), || index);
        }
        assert_eq!(checkpoints.kept.len(), CHECKPOINTS_KEPT);
        assert_eq!(checkpoints.last(), Some((LogIndex(1000), 1000)));
    }
}
