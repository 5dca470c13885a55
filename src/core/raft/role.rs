//! Term, vote and role (Raft paper, section 5.2), with pre-vote (thesis, section 9.6).

use kvorum_protocol::facts::NodeRole;
use kvorum_protocol::{LogIndex, Lsn, NodeId, Term};

use crate::raft::quorum::majority;
use crate::raft::uncertainty::{Ballot, is_quorum};
use crate::refusal::Refusal;

/// The role of a node in its current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    /// Takes entries from a leader and never votes.
    Learner,
    /// Takes entries from a leader.
    Follower,
    /// Runs a pre-vote, without incrementing the term.
    PreCandidate,
    /// Stands for election.
    Candidate,
    /// Creates and replicates the entries of its term.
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
pub struct Election {
    id: NodeId,
    /// Sorted.
    voters: Vec<NodeId>,
    /// This node is a voter in a list that a truncation could restore. It may be the only node with
    /// the entry that removes it, and must then lead until that entry is committed, without
    /// counting itself (thesis, section 4.2.2 and figure 4.6).
    was_voter: bool,
    /// Never decreases.
    term: Term,
    /// At most one vote a term.
    voted_for: Option<NodeId>,
    /// LSN of the record of `term` and `voted_for`. No message of this term is sent before it is
    /// durable, because a vote lost in a crash could be cast twice.
    vote_lsn: Lsn,
    role: RaftRole,
    /// The last term in which this process was the leader.
    led_term: Option<Term>,
    /// The leader of the current term, if known.
    leader: Option<NodeId>,
    /// The voters that granted the (pre-)vote, including this node, with their
    /// [uncertainty](super::uncertainty). No duplicates.
    granted: Vec<(NodeId, Ballot)>,
    /// The voters that rejected the vote. No duplicates.
    refused: Vec<NodeId>,
    /// The members whose process is known to be dead. No duplicates.
    lost: Vec<NodeId>,
    /// The leader to redirect clients to once this node is removed and receives no more messages.
    successor: Option<NodeId>,
    /// This node has been removed from the cluster.
    is_retired: bool,
}

impl Election {
    /// Creates a follower or learner with the durable term and vote from its log.
    pub fn new(id: NodeId, voters: Vec<NodeId>, term: Term, voted_for: Option<NodeId>) -> Election {
        let mut election = Election {
            id,
            voters,
            was_voter: false,
            term,
            voted_for,
            vote_lsn: Lsn(0),
            role: RaftRole::Learner,
            led_term: None,
            leader: None,
            granted: Vec::new(),
            refused: Vec::new(),
            lost: Vec::new(),
            successor: None,
            is_retired: false,
        };
        election.role = election.idle_role();
        election
    }

    fn idle_role(&self) -> RaftRole {
        if self.may_campaign() { RaftRole::Follower } else { RaftRole::Learner }
    }

    /// Starts a pre-vote. `ballot` is this node's own vote.
    pub(super) fn become_pre_candidate(&mut self, ballot: Ballot) {
        assert!(self.may_campaign() && !self.is_leader());
        self.role = RaftRole::PreCandidate;
        self.leader = None;
        self.granted.clear();
        self.refused.clear();
        self.grant(self.id, ballot);
    }

    /// Starts an election: the next term, with its vote for itself. The caller writes both as the
    /// record at `vote_lsn`.
    pub(super) fn become_candidate(&mut self, vote_lsn: Lsn, ballot: Ballot) {
        assert!(self.may_campaign() && !self.is_leader());
        self.term = Term(self.term.0 + 1);
        self.voted_for = Some(self.id);
        self.vote_lsn = vote_lsn;
        self.role = RaftRole::Candidate;
        self.leader = None;
        self.granted.clear();
        self.refused.clear();
        self.grant(self.id, ballot);
    }

    /// Records a granted vote. Idempotent.
    pub fn grant(&mut self, voter: NodeId, ballot: Ballot) {
        if self.voters.contains(&voter) && !self.has_vote_of(voter) {
            self.granted.push((voter, ballot));
        }
    }

    pub(super) fn has_vote_of(&self, voter: NodeId) -> bool {
        self.granted.iter().any(|(id, _)| *id == voter)
    }

    /// Records a rejected vote. Idempotent.
    pub fn refuse(&mut self, voter: NodeId) {
        if self.voters.contains(&voter) && !self.refused.contains(&voter) {
            self.refused.push(voter);
        }
    }

    /// Records that a voter's process is dead, so it will not vote.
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

    /// Records that a voter is reachable again.
    pub fn find(&mut self, voter: NodeId) {
        self.lost.retain(|lost| *lost != voter);
    }

    /// Whether rejections and dead voters make a majority impossible.
    pub fn is_refused(&self) -> bool {
        let is_left = |voter: &&NodeId| {
            self.has_vote_of(**voter) || !self.refused.contains(voter) && !self.lost.contains(voter)
        };
        let left = self.voters.iter().filter(is_left).count();
        left < majority(self.voters.len())
    }

    /// Returns the number of granted votes.
    pub fn votes(&self) -> usize {
        self.granted.len()
    }

    /// Whether the votes prove that this node has all committed entries. Without uncertain voters,
    /// any majority does.
    pub fn has_quorum(&self) -> bool {
        is_quorum(self.granted.iter().map(|(_, ballot)| ballot.level), self.voters.len())
    }

    /// Returns the former ends of the repaired voters that have voted for a shorter log.
    pub(super) fn claims(&self) -> impl Iterator<Item = LogIndex> {
        self.granted.iter().map(|(_, it)| it.claim).filter(|claim| claim.0 > 0)
    }

    /// Whether a quorum has granted its votes, or all voters, with a minority of claims.
    pub fn is_granted(&self) -> bool {
        let all = self.voters.len();
        self.has_quorum() || self.votes() >= all.max(1) && self.claims().count() < majority(all)
    }

    /// Becomes the leader. `first_index` is the no-op that the caller appends.
    pub fn become_leader(&mut self, first_index: LogIndex) {
        assert!(self.role == RaftRole::Candidate && self.is_granted());
        self.role = RaftRole::Leader { first_index };
        self.leader = Some(self.id);
        self.led_term = Some(self.term);
    }

    /// Whether `term` is the last one in which this process was the leader.
    pub fn has_led(&self, term: Term) -> bool {
        self.led_term == Some(term)
    }

    /// Becomes a follower or learner in the current term.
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

    /// Sets the voters. A leader keeps its role; the caller decides whether it must step down. A
    /// pre-candidate abandons its pre-vote, which addressed the old voters.
    ///
    /// # Panics
    /// On a candidate, whose log must not change.
    pub fn set_voters(&mut self, voters: Vec<NodeId>, was_voter: bool) {
        assert!(self.role != RaftRole::Candidate, "a candidate's log does not change");
        self.voters = voters;
        self.was_voter = was_voter;
        if !self.is_leader() {
            self.role = self.idle_role();
        }
    }

    /// Sets the node to redirect clients to while no leader is known.
    pub fn set_successor(&mut self, successor: Option<NodeId>) {
        self.successor = successor;
    }

    /// Returns the node to redirect clients to: the leader, or else the successor.
    #[must_use]
    pub fn redirect_target(&self) -> Option<NodeId> {
        self.leader.or(self.successor)
    }

    /// Records that this node has been removed. The current leader becomes its successor.
    pub fn retire(&mut self) {
        self.successor = self.redirect_target();
        self.is_retired = true;
    }

    /// Whether this node has been removed from the cluster.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// The candidate that this node voted for in the current term.
    #[must_use]
    pub fn voted_for(&self) -> Option<NodeId> {
        self.voted_for
    }

    /// The LSN of the record of the current term and vote.
    #[must_use]
    pub fn vote_lsn(&self) -> Lsn {
        self.vote_lsn
    }

    /// The current role.
    #[must_use]
    pub fn role(&self) -> RaftRole {
        self.role
    }

    /// Whether this node is the leader.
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
    pub fn may_campaign(&self) -> bool {
        self.is_voter() || self.was_voter
    }

    /// Whether this node is a voter.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.voters.contains(&self.id)
    }

    /// Returns the refusal of a write at a node that is not the leader.
    #[cold]
    #[must_use]
    pub fn not_leader(&self) -> Refusal {
        match self.redirect_target() {
            Some(leader) => Refusal::NotLeader { leader },
            None => Refusal::NoLeader,
        }
    }

    /// Whether this node is the only voter.
    #[inline]
    #[must_use]
    pub fn is_lone_voter(&self) -> bool {
        self.voters() == [self.id]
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
            let mut election = Election::new(NodeId(1), voters(count), Term(4), None);
            election.become_candidate(Lsn(1), Ballot::default());
            assert_eq!((election.term(), election.voted_for()), (Term(5), Some(NodeId(1))));
            for voter in 2..=count {
                let votes = voter - 1;
                assert_eq!(election.is_granted(), votes >= needed, "{votes} of {count}");
                election.grant(NodeId(voter), Ballot::default());
                election.grant(NodeId(voter), Ballot::default());
            }
            assert!(election.is_granted());
        }
    }

    #[test]
    fn a_dead_voter_counts_as_a_rejection() {
        let mut election = Election::new(NodeId(1), voters(3), Term(4), None);
        election.lose(NodeId(3));
        election.become_candidate(Lsn(1), Ballot::default());
        assert!(!election.is_refused());
        election.refuse(NodeId(2));
        assert!(election.is_refused());
        election.find(NodeId(3));
        assert!(!election.is_refused());
        election.grant(NodeId(3), Ballot::default());
        election.lose(NodeId(3));
        assert!(election.is_granted() && !election.is_refused(), "its vote was given");
    }

    #[test]
    fn a_role_follows_the_list() {
        let mut election = Election::new(NodeId(3), voters(2), Term(0), None);
        assert_eq!(election.role(), RaftRole::Learner);
        election.set_voters(voters(3), false);
        assert_eq!(election.role(), RaftRole::Follower);
        election.become_candidate(Lsn(1), Ballot::default());
        election.grant(NodeId(1), Ballot::default());
        election.become_leader(LogIndex(1));
        election.set_voters(voters(2), true);
        assert!(election.is_leader() && !election.is_voter());
        election.become_follower(None);
        assert_eq!(election.role(), RaftRole::Follower);
        // It may still become the leader, with the votes of the others.
        election.become_candidate(Lsn(2), Ballot::default());
        election.grant(NodeId(1), Ballot::default());
        assert!(!election.is_granted());
        election.grant(NodeId(2), Ballot::default());
        assert!(election.is_granted());
        election.become_follower(None);
        election.set_voters(voters(2), false);
        assert_eq!(election.role(), RaftRole::Learner);
    }

    #[test]
    fn votes_of_non_members_and_learners_do_not_count() {
        let mut election = Election::new(NodeId(1), voters(3), Term(0), None);
        election.become_candidate(Lsn(1), Ballot::default());
        election.grant(NodeId(9), Ballot::default());
        assert!(!election.is_granted());
        let learner = Election::new(NodeId(9), voters(3), Term(0), None);
        assert_eq!(learner.role(), RaftRole::Learner);
    }
}
