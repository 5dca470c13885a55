//! Raft: one file for each of its jobs. Most of them are methods of [`Node`](crate::core::Node),
//! beside the state that they alone keep.
//!
//! - [`log`]: the end of the log that is in memory, with [`terms`] and the `room` on the disk.
//! - `election`: standing, voting and giving up office; `transfer` hands it over.
//! - `leading`: replication and commit, with the `progress` of each member; `following`: the other
//!   side. `receive` looks at each message first, `install` sends snapshots and takes them.
//! - `membership`: the list in force; `member_changes`: how it changes.
//! - `versions`: what the members' programs know of each other; `clock`: what time it is.
//! - `keepalive`: staying in the cluster during a long command.
//! - [`audit`]: whether all nodes have the same state.
//!
//! Here stands who leads: terms, votes and roles (Raft paper, section 5.2), with pre-vote (thesis,
//! 9.6), the part of a node's state that elections change.

pub mod audit;
pub(in crate::core) mod clock;
mod election;
pub(in crate::core) mod following;
mod install;
pub(in crate::core) mod keepalive;
pub(in crate::core) mod leading;
pub mod log;
pub(in crate::core) mod member_changes;
pub(in crate::core) mod membership;
pub(in crate::core) mod progress;
pub mod quorum;
mod receive;
pub(in crate::core) mod room;
pub mod terms;
mod transfer;
pub(in crate::core) mod versions;

use kvorum_protocol::facts::NodeRole;
use kvorum_protocol::{LogIndex, Lsn, NodeId, Term};

/// What a node is in its current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    /// Takes entries from a leader and never votes.
    Learner,
    /// Takes entries from a leader.
    Follower,
    /// Asks whether it would be elected, still in the old term.
    PreCandidate,
    /// Stands for election.
    Candidate,
    /// Makes the entries of its term.
    Leader {
        /// The first entry of its term, a no-op. Nothing is answered from the state before it is
        /// committed (Raft paper, section 8).
        first_index: LogIndex,
    },
}

impl From<RaftRole> for NodeRole {
    fn from(role: RaftRole) -> NodeRole {
        match role {
            RaftRole::Learner => NodeRole::Learner,
            RaftRole::Follower => NodeRole::Follower,
            RaftRole::PreCandidate | RaftRole::Candidate => NodeRole::Candidate,
            RaftRole::Leader { .. } => NodeRole::Leader,
        }
    }
}

/// Term, vote and role of one node.
#[derive(Debug)]
pub struct Raft {
    id: NodeId,
    /// Sorted.
    voters: Vec<NodeId>,
    /// It is a voter by a list that may come into force again. It may be the only one to have the
    /// entry of the list that leaves it out, and then has to lead until that is committed, without
    /// counting itself (thesis, section 4.2.2 and figure 4.6).
    was_voter: bool,
    /// Never goes back.
    term: Term,
    /// At most one vote a term.
    voted_for: Option<NodeId>,
    /// The position of the record of `term` and `voted_for`. Nothing that this node says of the
    /// term leaves before it is durable: a vote that a crash can forget is a vote that can be
    /// given twice.
    vote_lsn: Lsn,
    role: RaftRole,
    /// Who leads the current term, once that is known.
    leader: Option<NodeId>,
    /// Who has said yes to this (pre-)candidate, itself included; each once.
    granted: Vec<NodeId>,
    /// Who has said no to this candidate; each once.
    refused: Vec<NodeId>,
    /// Whose process is known to be gone: no answer will come; each once.
    lost: Vec<NodeId>,
}

impl Raft {
    /// A follower or learner with the term and vote that its log remembers, all of it durable.
    pub fn new(id: NodeId, voters: Vec<NodeId>, term: Term, voted_for: Option<NodeId>) -> Raft {
        let mut raft = Raft {
            id,
            voters,
            was_voter: false,
            term,
            voted_for,
            vote_lsn: Lsn(0),
            role: RaftRole::Learner,
            leader: None,
            granted: Vec::new(),
            refused: Vec::new(),
            lost: Vec::new(),
        };
        raft.role = raft.idle_role();
        raft
    }

    fn idle_role(&self) -> RaftRole {
        if self.may_stand() { RaftRole::Follower } else { RaftRole::Learner }
    }

    /// Asks first whether an election would succeed.
    pub fn become_pre_candidate(&mut self) {
        assert!(self.may_stand() && !self.is_leader());
        self.role = RaftRole::PreCandidate;
        self.leader = None;
        self.granted.clear();
        self.refused.clear();
        self.grant(self.id);
    }

    /// Starts an election: the next term, with its vote for itself. The caller writes both as the
    /// record at `vote_lsn`.
    pub fn become_candidate(&mut self, vote_lsn: Lsn) {
        assert!(self.may_stand() && !self.is_leader());
        self.term = Term(self.term.0 + 1);
        self.voted_for = Some(self.id);
        self.vote_lsn = vote_lsn;
        self.role = RaftRole::Candidate;
        self.leader = None;
        self.granted.clear();
        self.refused.clear();
        self.grant(self.id);
    }

    /// A voter says yes; a repetition changes nothing.
    pub fn grant(&mut self, voter: NodeId) {
        if self.voters.contains(&voter) && !self.granted.contains(&voter) {
            self.granted.push(voter);
        }
    }

    /// A voter says no; a repetition changes nothing.
    pub fn refuse(&mut self, voter: NodeId) {
        if self.voters.contains(&voter) && !self.refused.contains(&voter) {
            self.refused.push(voter);
        }
    }

    /// A voter's process is gone: it will say neither yes nor no.
    pub fn lose(&mut self, voter: NodeId) {
        if !self.lost.contains(&voter) {
            self.lost.push(voter);
        }
    }

    /// Whether a member's process is known to be gone.
    #[must_use]
    pub fn is_lost(&self, member: NodeId) -> bool {
        self.lost.contains(&member)
    }

    /// It is there after all, or again.
    pub fn find(&mut self, voter: NodeId) {
        self.lost.retain(|lost| *lost != voter);
    }

    /// Whether no majority is left without those that have said no, or can say nothing.
    pub fn is_refused(&self) -> bool {
        let is_left = |voter: &&NodeId| {
            self.granted.contains(voter)
                || !self.refused.contains(voter) && !self.lost.contains(voter)
        };
        let left = self.voters.iter().filter(is_left).count();
        left < crate::core::raft::quorum::majority(self.voters.len())
    }

    /// Whether a majority has said yes.
    pub fn is_granted(&self) -> bool {
        self.granted.len() >= crate::core::raft::quorum::majority(self.voters.len())
    }

    /// Takes office; `first_index` is the no-op that the caller appends.
    pub fn become_leader(&mut self, first_index: LogIndex) {
        assert!(self.role == RaftRole::Candidate && self.is_granted());
        self.role = RaftRole::Leader { first_index };
        self.leader = Some(self.id);
    }

    /// Gives up whatever it strove for, in the same term.
    pub fn become_follower(&mut self, leader: Option<NodeId>) {
        assert!(leader != Some(self.id));
        self.role = self.idle_role();
        self.leader = leader;
    }

    /// Enters a higher term, in which it has not voted. The caller writes that as the record at
    /// `vote_lsn`.
    pub fn enter_term(&mut self, term: Term, vote_lsn: Lsn) {
        assert!(term > self.term, "terms never go back");
        self.term = term;
        self.voted_for = None;
        self.vote_lsn = vote_lsn;
        self.become_follower(None);
    }

    /// Gives its vote of this term. The caller writes that as the record at `vote_lsn`.
    pub fn vote_for(&mut self, candidate: NodeId, vote_lsn: Lsn) {
        self.voted_for = Some(candidate);
        self.vote_lsn = vote_lsn;
    }

    /// Other voters are in force. A leader stays one; whether it may, the caller decides. Who asks
    /// whether it would be elected has asked others, and gives up.
    ///
    /// # Panics
    /// When it stands for election: no log changes meanwhile.
    pub fn set_voters(&mut self, voters: Vec<NodeId>, was_voter: bool) {
        assert!(self.role != RaftRole::Candidate, "a log at rest");
        (self.voters, self.was_voter) = (voters, was_voter);
        if !self.is_leader() {
            self.role = self.idle_role();
        }
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Who got this node's vote in the current term.
    #[must_use]
    pub fn voted_for(&self) -> Option<NodeId> {
        self.voted_for
    }

    /// The position of the record that holds both.
    #[must_use]
    pub fn vote_lsn(&self) -> Lsn {
        self.vote_lsn
    }

    /// The current role.
    #[must_use]
    pub fn role(&self) -> RaftRole {
        self.role
    }

    /// Whether it leads.
    #[inline]
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, RaftRole::Leader { .. })
    }

    /// The leader of the current term, as far as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The voters, sorted.
    #[must_use]
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Whether this node may stand for election.
    #[must_use]
    pub fn may_stand(&self) -> bool {
        self.is_voter() || self.was_voter
    }

    /// Whether this node is a voter.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.voters.contains(&self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(count: u16) -> Vec<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    #[test]
    fn a_majority_elects() {
        for (count, needed) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (7, 4)] {
            let mut raft = Raft::new(NodeId(1), voters(count), Term(4), None);
            raft.become_candidate(Lsn(1));
            assert_eq!((raft.term(), raft.voted_for()), (Term(5), Some(NodeId(1))));
            for voter in 2..=count {
                let votes = voter - 1;
                assert_eq!(raft.is_granted(), votes >= needed, "{votes} of {count}");
                raft.grant(NodeId(voter));
                raft.grant(NodeId(voter));
            }
            assert!(raft.is_granted());
        }
    }

    #[test]
    fn who_is_gone_will_not_say_yes() {
        let mut raft = Raft::new(NodeId(1), voters(3), Term(4), None);
        raft.lose(NodeId(3));
        raft.become_candidate(Lsn(1));
        assert!(!raft.is_refused());
        raft.refuse(NodeId(2));
        assert!(raft.is_refused());
        raft.find(NodeId(3));
        assert!(!raft.is_refused());
        raft.grant(NodeId(3));
        raft.lose(NodeId(3));
        assert!(raft.is_granted() && !raft.is_refused(), "its vote was given");
    }

    #[test]
    fn a_role_follows_the_list() {
        let mut raft = Raft::new(NodeId(3), voters(2), Term(0), None);
        assert_eq!(raft.role(), RaftRole::Learner);
        raft.set_voters(voters(3), false);
        assert_eq!(raft.role(), RaftRole::Follower);
        raft.become_candidate(Lsn(1));
        raft.grant(NodeId(1));
        raft.become_leader(LogIndex(1));
        raft.set_voters(voters(2), true);
        assert!(raft.is_leader() && !raft.is_voter());
        raft.become_follower(None);
        assert_eq!(raft.role(), RaftRole::Follower);
        // It may still lead, by the votes of others.
        raft.become_candidate(Lsn(2));
        raft.grant(NodeId(1));
        assert!(!raft.is_granted());
        raft.grant(NodeId(2));
        assert!(raft.is_granted());
        raft.become_follower(None);
        raft.set_voters(voters(2), false);
        assert_eq!(raft.role(), RaftRole::Learner);
    }

    #[test]
    fn strangers_and_learners_do_not_elect() {
        let mut raft = Raft::new(NodeId(1), voters(3), Term(0), None);
        raft.become_candidate(Lsn(1));
        raft.grant(NodeId(9));
        assert!(!raft.is_granted());
        let learner = Raft::new(NodeId(9), voters(3), Term(0), None);
        assert_eq!(learner.role(), RaftRole::Learner);
    }
}
